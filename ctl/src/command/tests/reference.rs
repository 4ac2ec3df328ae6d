//! Generates the manual's reference of commands from the trees of both tools, and fails if the page is stale.

use kvorum_testkit::reference::{compare, row};

use crate::command::{Action, Command, Flag};

const INTRODUCTION: &str = "\
# All commands of the tools

[`kvorumctl`](#kvorumctl) talks to a running cluster, like `etcdctl`.
[`kvorumutl`](#kvorumutl) works on files, like `etcdutl`.
Add `--help` to a command to see its full description, the meaning and default of each flag, and examples.
`kvorumctl options` explains the flags that all its commands accept.
[Differences from etcd](../differences.md#kvorumctl) lists where the tools behave differently from etcd's.
";

#[test]
fn commands_reference_page() {
    let mut page = INTRODUCTION.to_owned();
    for root in [&crate::ctl::PROGRAM.root, &crate::utl::PROGRAM.root] {
        page.push_str(&format!("\n## {}\n\nEvery command accepts {}.\n", root.name, flag_names(root.flags)));
        page.push_str("\n| command | purpose | further flags |\n|---|---|---|\n");
        add_subcommands(&mut page, "", root, &[]);
    }
    compare("commands.md", &page);
}

/// Adds a row for each command below `group`. Each of them also accepts `group_flags`.
fn add_subcommands(page: &mut String, group_name: &str, group: &Command, group_flags: &[Flag]) {
    let Action::Group(commands) = group.action else { return };
    for command in commands {
        let name = format!("{group_name} {}", command.name);
        let flags = [group_flags, command.flags].concat();
        if matches!(command.action, Action::Group(_)) {
            add_subcommands(page, &name, command, &flags);
        } else {
            let usage = format!("{name} {}", command.operands);
            page.push_str(&row(&[&format!("`{}`", usage.trim()), command.about, &flag_names(&flags)]));
        }
    }
}

fn flag_names(flags: &[Flag]) -> String {
    let mut names: Vec<&str> = flags.iter().map(|flag| flag.name).collect();
    names.sort_unstable();
    names.iter().map(|name| format!("`--{name}`")).collect::<Vec<_>>().join(", ")
}

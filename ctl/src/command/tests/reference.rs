//! Generates the manual's reference of commands from the trees of both tools, and fails if the page is stale.

use kvorum_testkit::reference::{compare, row};

use crate::command::{Action, Command, Flag};

const INTRODUCTION: &str = "\
# All commands of the tools

[`kvorumctl`](#kvorumctl) talks to a running cluster, like `etcdctl`.
[`kvorumutl`](#kvorumutl) works on files, like `etcdutl`.
Add `--help` to a command to see its full description, the meaning and default of each flag, and examples.
[Differences from etcd](../differences.md#kvorumctl) lists where the tools behave differently from etcd's.
";

#[test]
fn commands_reference_page() {
    let mut page = INTRODUCTION.to_owned();
    for root in [&crate::ctl::PROGRAM.root, &crate::utl::PROGRAM.root] {
        page.push_str(&format!("\n## {0}\n\nEvery command of `{0}` accepts these flags:\n", root.name));
        add_flags(&mut page, root.flags);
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
        let mut flags = [group_flags, command.flags].concat();
        flags.sort_by_key(|flag| flag.name);

        if matches!(command.action, Action::Group(_)) {
            add_subcommands(page, &name, command, &flags);
        } else {
            let usage = format!("{name} {}", command.operands);
            let names: Vec<String> = flags.iter().map(|flag| format!("`--{}`", flag.name)).collect();
            page.push_str(&row(&[&format!("`{}`", usage.trim()), command.about, &names.join(", ")]));
        }
    }
}

fn add_flags(page: &mut String, flags: &[Flag]) {
    let mut flags = flags.to_vec();
    flags.sort_by_key(|flag| flag.name);

    page.push_str("\n| flag | default | meaning |\n|---|---|---|\n");
    for flag in flags {
        let short = flag.short.map_or(String::new(), |letter| format!("-{letter}, "));
        let value = flag.value.map_or(String::new(), |kind| format!(" {kind}"));
        let default = if flag.default.is_empty() { String::new() } else { format!("`{}`", flag.default) };
        page.push_str(&row(&[&format!("`{short}--{}{value}`", flag.name), &default, flag.about]));
    }
}

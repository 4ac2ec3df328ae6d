//! Generates the manual's reference of commands from the trees of both tools, and fails if the page is stale.

use kvorum_testkit::reference::{compare, row};

use crate::command::{Action, Command, Flag};

const INTRODUCTION: &str = "\
# All commands of the tools

[`kvorumctl`](#kvorumctl) talks to a running cluster, like `etcdctl`.
[`kvorumutl`](#kvorumutl) works on files, like `etcdutl`.
Add `--help` to a command to see its full description and examples.
[Differences from etcd](../differences.md#kvorumctl) lists where the tools behave differently from etcd's.
";

#[test]
fn commands_reference_page() {
    let mut page = INTRODUCTION.to_owned();
    for root in [&crate::ctl::PROGRAM.root, &crate::utl::PROGRAM.root] {
        page.push_str(&format!("\n## {0}\n\nEvery command of `{0}` accepts these flags:\n", root.name));
        add_flags(&mut page, root.flags);
        add_subcommands(&mut page, root.name, root);
    }
    compare("commands.md", &page);
}

/// Adds a section for each command below `group`. A nested group gets a section only if it has flags of its own.
fn add_subcommands(page: &mut String, group_name: &str, group: &Command) {
    let Action::Group(commands) = group.action else { return };
    for command in commands {
        let name = format!("{group_name} {}", command.name);
        if !matches!(command.action, Action::Group(_)) {
            let usage = format!("{name} {}", command.operands);
            page.push_str(&format!("\n### {name}\n\n`{}`: {}.\n", usage.trim_end(), command.about));
        } else if !command.flags.is_empty() {
            page.push_str(&format!("\n### {name}\n\nEvery subcommand of `{name}` accepts these flags:\n"));
        }
        add_flags(page, command.flags);
        add_subcommands(page, &name, command);
    }
}

fn add_flags(page: &mut String, flags: &[Flag]) {
    if flags.is_empty() {
        return;
    }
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

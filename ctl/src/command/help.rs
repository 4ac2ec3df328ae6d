//! Generates the help of a tool from its tree of commands, formatted like the help of etcd's tools.

use std::fmt::Write as _;

use super::{Action, Command, Flag, HELP, HELP_COMMAND, HELP_COMMAND_ABOUT, Program, usage_of_flags};

/// The heading above all commands of a tool without groups.
const UNGROUPED_HEADING: &str = "Available Commands:";

/// If an example and its description do not fit into a line of this length, the examples are written below their
/// descriptions.
const EXAMPLE_COLUMNS_MAX: usize = 118;

/// Commands within this edit distance of an unknown name are suggested.
const SUGGESTION_DISTANCE_MAX: usize = 2;

/// What `--help` prints.
pub(super) fn help(program: &Program, path: &[&'static Command]) -> String {
    let command = path.last().expect("the path begins with the root");
    let about = if command.long.is_empty() { command.about } else { command.long };
    let footer = program.footer;
    // The help of a group ends with a similar line, so no blank line separates the two.
    let gap = if matches!(command.action, Action::Group(_)) { "" } else { "\n" };
    let end = if footer.is_empty() { String::new() } else { format!("{gap}{footer}\n") };
    format!("{about}\n\n{}{end}", usage_text(program, path, command.examples))
}

/// The usage text after an error in the command line.
pub(super) fn usage(program: &Program, path: &[&'static Command]) -> String {
    usage_text(program, path, &[])
}

fn usage_text(program: &Program, path: &[&'static Command], examples: &[(&str, &str)]) -> String {
    let command = path.last().expect("the path begins with the root");
    let full_name = path.iter().map(|command| command.name).collect::<Vec<_>>().join(" ");
    let is_root = path.len() == 1;
    let mut text = "Usage:\n".to_owned();
    match command.action {
        Action::Group(commands) => {
            let _ = writeln!(text, "  {full_name} [command]");
            add_examples(&mut text, examples);
            add_commands(&mut text, commands, if is_root { program.groups } else { &[] }, is_root);
        }
        Action::Run(_) | Action::Perform(_) => {
            let operands = command.operands;
            let _ = writeln!(text, "  {full_name}{}{operands} [flags]", if operands.is_empty() { "" } else { " " });
            add_examples(&mut text, examples);
        }
    }
    let has_common_flags = !program.common_flags.is_empty();
    if is_root && has_common_flags {
        let _ = writeln!(text, "\nCommon Flags:\n{}", usage_of_flags(program.common_flags).trim_end());
    } else {
        let own: Vec<Flag> = command.flags.iter().copied().chain([HELP]).collect();
        let _ = writeln!(text, "\nFlags:\n{}", usage_of_flags(&own).trim_end());
    }
    let skipped = usize::from(has_common_flags);
    let inherited = path[..path.len() - 1].iter().skip(skipped).flat_map(|command| command.flags);
    let inherited: Vec<Flag> = inherited.copied().collect();
    if !inherited.is_empty() {
        let _ = writeln!(text, "\nGlobal Flags:\n{}", usage_of_flags(&inherited).trim_end());
    }
    if matches!(command.action, Action::Group(_)) {
        let _ = writeln!(text, "\nUse \"{full_name} [command] --help\" for more information about a command.");
    }
    text
}

fn add_examples(text: &mut String, examples: &[(&str, &str)]) {
    if examples.is_empty() {
        return;
    }
    let _ = writeln!(text, "\nExamples:");
    let width = examples.iter().map(|(purpose, _)| purpose.len() + 1).max().unwrap_or(0);
    let fits = |(_, line): &(&str, &str)| !line.contains('\n') && width + line.len() + 4 <= EXAMPLE_COLUMNS_MAX;
    let is_in_columns = examples.iter().all(fits);
    for (purpose, line) in examples {
        let purpose = format!("{purpose}:");
        if is_in_columns {
            let _ = writeln!(text, "  {purpose:<width$}  {line}");
        } else {
            let _ = writeln!(text, "  {purpose}");
            for line in line.split('\n') {
                let _ = writeln!(text, "{}{line}", if line.is_empty() { "" } else { "    " });
            }
        }
    }
}

/// Lists the commands under the headings of their groups, in the order of `groups`.
fn add_commands(text: &mut String, commands: &[Command], groups: &[(&str, &[&str])], is_root: bool) {
    let width = commands.iter().map(|command| command.name.len()).max().unwrap_or(0).max(11);
    let all: Vec<&str> = commands.iter().map(|command| command.name).collect();
    let one_group = [(UNGROUPED_HEADING, &all[..])];
    for (title, names) in if groups.is_empty() { &one_group[..] } else { groups } {
        let _ = writeln!(text, "\n{title}");
        for command in names.iter().filter_map(|name| commands.iter().find(|command| command.name == *name)) {
            let _ = writeln!(text, "  {:<width$} {}", command.name, command.about);
        }
    }
    if is_root {
        let _ = writeln!(text, "  {HELP_COMMAND:<width$} {HELP_COMMAND_ABOUT}");
    }
}

/// Suggests the commands whose names are similar to the typed one.
pub(super) fn suggestions(root: &Command, typed: &str) -> String {
    let Action::Group(commands) = root.action else { return String::new() };
    let typed = typed.to_lowercase();
    let mut names: Vec<&str> = commands.iter().map(|command| command.name).collect();
    names.retain(|name| edit_distance(&typed, name) <= SUGGESTION_DISTANCE_MAX || name.starts_with(&typed));
    // Every short word is near a name such as `ls`, which would change etcdctl's suggestions for them.
    names.retain(|name| name.len() > SUGGESTION_DISTANCE_MAX || typed.starts_with(name));
    if names.is_empty() {
        return String::new();
    }
    let lines: String = names.iter().map(|name| format!("\t{name}\n")).collect();
    format!("\n\nDid you mean this?\n{lines}")
}

/// The Levenshtein distance: how many letters must be inserted, removed or replaced to turn one word into the other.
fn edit_distance(left: &str, right: &str) -> usize {
    let right: Vec<char> = right.chars().collect();
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (index, letter) in left.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = index + 1;
        for (column, other) in right.iter().enumerate() {
            let changed = diagonal + usize::from(letter != *other);
            diagonal = row[column + 1];
            row[column + 1] = changed.min(row[column] + 1).min(diagonal + 1);
        }
    }
    row[right.len()]
}

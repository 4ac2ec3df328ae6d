//! Derives command lines from the commands and flags in the release's list. Each derived line must end like the plain
//! line that it stands for: with the same exit code, output and error. The derived lines try the shortest abbreviation
//! of every command, and repeat every flag: the last value must count.
//!
//! | first lines of the file | meaning |
//! |---|---|
//! | `unabbreviated: why, top` | These commands have no abbreviations. |
//! | `ignoring arguments: kvorumctl defrag, …` | These commands ignore a further argument, also an empty one. |

use std::collections::{BTreeMap, BTreeSet};

use kvorum_interop::programs::Programs;
use kvorum_testkit::{Folder, command};

use super::program;
use crate::lists;

/// Repetitions of these flags add up, so they get the same value twice.
const ADDING_FLAGS: [&str; 4] = ["--archive-identity=", "--clients=", "--members=", "--users="];

/// The first lines of a release's file, which say what its tools accept.
#[derive(Default)]
pub struct Kinds {
    /// The names of the commands that have no abbreviations.
    unabbreviated: Vec<String>,
    /// The commands that ignore an argument, each with its program.
    ignoring_arguments: Vec<String>,
}

impl Kinds {
    pub fn parse(text: &str) -> Self {
        let mut kinds = Self::default();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let items = |list: &str| list.split(", ").map(str::to_owned).collect::<Vec<_>>();
            match line.split_once(": ") {
                Some(("unabbreviated", list)) => kinds.unabbreviated.extend(items(list)),
                Some(("ignoring arguments", list)) => kinds.ignoring_arguments.extend(items(list)),
                _ => panic!("unknown line: {line}"),
            }
        }
        kinds
    }

    /// Runs the derived lines, and returns the failures.
    pub fn check(&self, programs: &Programs) -> Vec<String> {
        let mut commands = Commands::new();
        let is_of_tool = |subject: &str| subject.starts_with("kvorumctl") || subject.starts_with("kvorumutl");
        for (subject, item) in lists::of_last_release().into_iter().filter(|(subject, _)| is_of_tool(subject)) {
            commands.entry(subject).or_default().insert(item);
        }
        assert!(!commands.is_empty(), "the list has no commands");

        let mut pairs = abbreviations(&commands, &self.unabbreviated);
        pairs.extend(self.ignoring_arguments.iter().flat_map(|command| ignored_arguments(command)));
        pairs.extend(repeated_flags(&commands));

        let failure = |(plain, derived): &Pair| {
            let [expected, actual] = [plain, derived].map(|line| ending(programs, line));
            (expected != actual).then(|| format!("{derived:?} ends with {actual:?}\n{plain:?} ends with {expected:?}"))
        };
        pairs.iter().filter_map(failure).collect()
    }
}

/// The subcommands and flags of each command of the tools.
type Commands = BTreeMap<String, BTreeSet<String>>;

/// A plain line, and a line that must end like it.
type Pair = (Vec<String>, Vec<String>);

/// The shortest abbreviation of each command.
fn abbreviations(commands: &Commands, unabbreviated: &[String]) -> Vec<Pair> {
    let mut pairs = Vec::new();
    for (group, items) in commands {
        let names: Vec<_> = subcommands(items).filter(|name| !unabbreviated.contains(name)).collect();
        for name in names.iter().filter(|name| **name != "help") {
            let is_unique = |beginning: &&str| names.iter().filter(|other| other.starts_with(beginning)).count() == 1;
            let shortest = (1..name.len()).map(|length| &name[..length]).find(is_unique);
            let help = |word: &str| words(&format!("{group} {word} --help"));
            pairs.extend(shortest.map(|beginning| (help(name), help(beginning))));
        }
    }
    pairs
}

fn ignored_arguments(command: &str) -> [Pair; 2] {
    let plain = unconnected(command);
    ["extra", ""].map(|argument| (plain.clone(), [&plain[..], &[argument.to_owned()]].concat()))
}

/// Each command with all its flags that take a value, once and twice.
fn repeated_flags(commands: &Commands) -> impl Iterator<Item = Pair> {
    let is_leaf = |command: &str, items| command != "kvorumctl options" && subcommands(items).next().is_none();
    commands.iter().filter(move |(command, items)| is_leaf(command, items)).filter_map(|(command, items)| {
        let flags: Vec<_> = items.iter().filter(|item| item.starts_with("--") && item.ends_with('=')).collect();
        let given = |turn: usize| flags.iter().map(move |flag| format!("{flag}{}", values(flag)[turn]));

        let plain = unconnected(command).into_iter().chain(given(1)).collect();
        let repeated = unconnected(command).into_iter().chain(given(0)).chain(given(1)).collect();
        (!flags.is_empty()).then_some((plain, repeated))
    })
}

/// Two values that have the type of a flag.
fn values(flag: &str) -> [&'static str; 2] {
    match flag {
        "--timeout=" => ["1s", "2s"],
        "--write-out=" => ["json", "simple"],
        _ if ADDING_FLAGS.contains(&flag) => ["2", "2"],
        _ => ["1", "2"],
    }
}

fn subcommands(items: &BTreeSet<String>) -> impl Iterator<Item = &String> {
    items.iter().filter(|item| item.starts_with(char::is_lowercase))
}

/// The words of a command, with a flag that ends `kvorumctl` just before it would connect.
fn unconnected(command: &str) -> Vec<String> {
    let flag = if command.starts_with("kvorumctl") { " --cacert=" } else { "" };
    words(&format!("{command}{flag}"))
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// The exit code, the output and the error of a line in an empty folder.
fn ending(programs: &Programs, line: &[String]) -> (i32, String, Option<String>) {
    let folder = Folder::new();
    let mut tool = command::of(program(programs, &line[0]));
    tool.args(&line[1..]).current_dir(&folder);

    let outcome = command::finish(tool, "");
    let error = outcome.errors.lines().find(|line| line.starts_with("Error: ")).map(str::to_owned);
    (outcome.code, outcome.output, error)
}

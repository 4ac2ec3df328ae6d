//! Parses command lines in two steps, like the library of etcd's tools: it first finds the command among the words that
//! are not flags, then parses the flags of that command, which may be anywhere in the line.

use super::help::{help, suggestions, usage};
use super::{Action, Command, EXIT_ERROR, Failure, Flag, HELP, HELP_COMMAND, Parsed, Program, Word};
use kvorum_base::flags::{FlagError, parse as parse_words};
use kvorum_base::golang::quote;

/// Runs a command line. Returns the output that the command has not printed itself.
///
/// # Errors
/// If the command line is invalid or the command fails.
pub fn execute(program: &'static Program, arguments: &[Word]) -> Result<String, Failure> {
    let (path, rest) = find_command(program, arguments)?;
    let command = *path.last().expect("the path begins with the root");
    if path.len() == 1 && first_positional(&path, &rest) == Some(HELP_COMMAND) {
        return run_help_command(program, &rest);
    }
    let flags: Vec<&Flag> = path.iter().flat_map(|command| command.flags).collect();
    let parsed = parse_words(&flags, &rest)
        .map_err(|text| Failure::new(EXIT_ERROR, format!("{text}\n{}", usage(program, &path))))?;
    if parsed.is_set(&HELP) {
        return Ok(help(program, &path));
    }

    let outcome = match command.action {
        Action::Run(action) => check_unused(program, &path, &parsed).and_then(|()| action(&parsed)),
        Action::Perform(action) => {
            check_unused(program, &path, &parsed).and_then(|()| action(&parsed)).map(|()| String::new())
        }
        Action::Group(_) => match parsed.operands.first() {
            Some(word) => Err(unknown_command(&path, word)),
            None => Ok(help(program, &path)),
        },
    };
    outcome.map_err(|failure| (program.explain)(&parsed, failure))
}

/// Refuses a further argument, and warns of a repeated flag, unless etcd's tool ignores them too.
fn check_unused(program: &'static Program, path: &[&'static Command], parsed: &Parsed) -> Result<(), Failure> {
    let is_among = |names: &[&str]| path.iter().any(|command| names.contains(&command.name));
    // `snapshot status` is a later command, but `endpoint status` is etcd's.
    let is_later = path.get(1).is_some_and(|command| program.later_commands.contains(&command.name));
    let is_own_command = is_among(program.own_commands) || is_later;

    let command = path.last().expect("the path begins with the root");
    // An empty argument, as from "$EXTRA" in a script, means nothing.
    let further = parsed.operands.iter().find(|word| !word.is_empty());
    if let Some(word) = further.filter(|_| is_own_command && ["", "[options]"].contains(&command.operands)) {
        // After a command such as `why` or `console`, an argument is most likely meant as the cluster's address.
        let has_endpoints = path.len() == 2 && program.root.flags.iter().any(|flag| flag.name == "endpoints");
        let hint = if has_endpoints { ". Name the cluster with --endpoints" } else { "" };
        let word = quote(kvorum_client::without_password(word).as_bytes());
        let failure = Failure::usage(format!("unexpected argument {word}: {} takes only flags{hint}", command.name));
        return Err(failure.with_detail(usage(program, path).trim()));
    }

    // A flag with a default is a setting, which a later flag may override. A flag without one says what to work on.
    let flags = path[1..].iter().flat_map(|command| command.flags);
    let subjects = flags.filter(|flag| is_own_command || program.own_flags.contains(&flag.name));
    for flag in subjects.filter(|flag| flag.value.is_some() && flag.default.is_empty() && parsed.is_overridden(flag)) {
        eprintln!("Warning: --{} is given twice, but takes one value: only the last one counts", flag.name);
    }
    Ok(())
}

/// The path from the root to the command that the words name, and the remaining words.
pub(super) fn find_command(
    program: &'static Program,
    arguments: &[Word],
) -> Result<(Vec<&'static Command>, Vec<Word>), Failure> {
    let root = &program.root;
    let mut path = vec![root];
    let mut rest = arguments.to_vec();
    loop {
        let command = *path.last().expect("the path begins with the root");
        let Action::Group(commands) = command.action else { break };
        let Some(position) = first_positional_index(&path, &rest) else { break };
        if path.len() == 1 && &*rest[position] == HELP_COMMAND {
            break;
        }
        let Some(next) = by_name(program, commands, &rest[position], path.len() == 1) else {
            return Err(unknown_command(&path, &rest[position]));
        };
        rest.remove(position);
        path.push(next);
    }
    Ok((path, rest))
}

/// etcd's tools fail only at the root. Below it they print the help and exit with 0, which a script takes for success.
fn unknown_command(path: &[&'static Command], word: &str) -> Failure {
    let group = path.last().expect("the path begins with the root");
    let name = path.iter().map(|command| command.name).collect::<Vec<_>>().join(" ");
    let text =
        format!("unknown command {word:?} for {name:?}{}\nRun '{name} --help' for usage.", suggestions(group, word));
    Failure::new(EXIT_ERROR, text).with_detail(if path.len() > 1 { group.long } else { "" })
}

fn by_name(program: &Program, commands: &'static [Command], name: &str, is_root: bool) -> Option<&'static Command> {
    if let Some(command) = commands.iter().find(|command| command.name == name) {
        return Some(command);
    }

    let fits = |command: &&Command| command.name.starts_with(name) && !program.own_commands.contains(&command.name);
    let (later, older): (Vec<_>, Vec<_>) =
        commands.iter().filter(fits).partition(|command| program.later_commands.contains(&command.name));
    let mut matches = if older.is_empty() { later } else { older }.into_iter();
    match (matches.next(), matches.next()) {
        // `help` is a command too, so its prefixes are ambiguous.
        (Some(command), None) if !(is_root && HELP_COMMAND.starts_with(name)) => Some(command),
        _ => None,
    }
}

fn first_positional<'a>(path: &[&'static Command], words: &'a [Word]) -> Option<&'a str> {
    first_positional_index(path, words).map(|position| &*words[position])
}

/// The position of the first word that is neither a flag nor a flag's value.
pub(super) fn first_positional_index(path: &[&'static Command], words: &[Word]) -> Option<usize> {
    let flags = || path.iter().flat_map(|command| command.flags).chain([&HELP]);
    let mut position = 0;
    while let Some(word) = words.get(position) {
        let takes_next = if &**word == "--" {
            return None;
        } else if word.contains('=') {
            false
        } else if let Some(name) = word.strip_prefix("--") {
            // An unknown flag is assumed to have a value.
            !flags().any(|flag| flag.name == name && flag.value.is_none())
        } else if let Some(letters) = word.strip_prefix('-').filter(|letters| !letters.is_empty()) {
            let mut letters = letters.chars();
            let letter = letters.next();
            letters.next().is_none() && !flags().any(|flag| flag.short == letter && flag.value.is_none())
        } else if word.is_empty() {
            false
        } else {
            return Some(position);
        };
        position += if takes_next { 2 } else { 1 };
    }
    None
}

/// `help a b` prints the same as `a b --help`.
fn run_help_command(program: &'static Program, words: &[Word]) -> Result<String, Failure> {
    let words: Vec<Word> = words.iter().filter(|word| !word.starts_with('-')).skip(1).cloned().collect();
    find_command(program, &words).map(|(path, _)| help(program, &path))
}

/// Parses the arguments of one command, which may contain only its own flags. For commands that are read line by line.
pub fn parse_flags(command: &'static Command, words: &[Word]) -> Result<Parsed, FlagError> {
    parse_words(&command.flags.iter().collect::<Vec<_>>(), words)
}

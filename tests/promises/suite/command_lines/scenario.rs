//! Runs one scenario of a release's file: command lines in one folder, beside one member.
//!
//! A scenario begins with `== TITLE`, and has an empty folder and a member of its own, which `kvorumctl` calls.
//!
//! | step | meaning |
//! |---|---|
//! | `$ LINE` | Runs a command line, which may begin with variables. No shell reads it; single quotes make one word. |
//! | `~ LINE` | Repeats a command line until it ends as expected. |
//! | `& LINE` | Restarts the member with this line, and flags for the name `default`, the directory `data` and URLs. |
//! | `> FILE` | Writes the indented lines below to a file. |
//!
//! The indented lines below a command line say what is expected:
//!
//! | line | meaning |
//! |---|---|
//! | `? 10 11` | The exit code is one of these. Without this line, it is 0. |
//! | `\| TEXT` | These lines together are the standard output. `…` stands for any text. |
//! | `+ PATH`, `- PATH` | The file exists afterwards, or does not exist. |
//! | `! TEXT` | Standard error has this warning. The release itself need not have printed it. |
//!
//! Lines may contain `$FOLDER`, the member's `$URL` and `$PEER_URL`, an `$UNUSED_URL`, and `$SERVER`, the path of
//! `kvorum`.

use std::process::Command;

use kvorum_interop::programs::Programs;
use kvorum_testkit::command::{self, Outcome};
use kvorum_testkit::process::Member;
use kvorum_testkit::{ports, wait};

use super::program;

/// Whether the lines with `!` count. A release need not have printed the warning that its input deserves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Warnings {
    Required,
    Optional,
}

/// Returns the failures. The first line of the text is the scenario's title.
pub fn run(text: &str, programs: &Programs, warnings: Warnings) -> Vec<String> {
    let (title, steps) = text.split_once('\n').expect("a scenario has a title");
    // The server's flags decide whether the member's URLs have TLS.
    let flags = steps.lines().filter_map(|line| line.strip_prefix("& kvorum ")).flat_map(|line| line.split(' '));
    let member = Member::prepare(&programs.server, &flags.collect::<Vec<_>>());
    let mut site = Site { programs, warnings, member, unused_url: ports::free_url() };

    let mut failures = Vec::new();
    let mut lines = steps.lines().filter(|line| !line.is_empty()).peekable();
    while let Some(line) = lines.next() {
        let details: Vec<_> = std::iter::from_fn(|| lines.next_if(|line| line.starts_with("  "))).collect();
        let details: Vec<_> = details.iter().map(|detail| site.expand(&detail[2..])).collect();
        let (mark, rest) = line.split_once(' ').expect("a step has a mark");
        let Err(failure) = site.step(mark, &site.expand(rest), &details) else { continue };

        failures.push(format!("{title}\n{line}\n{failure}"));
        if mark == "&" {
            // The further steps would wait for the member.
            break;
        }
    }
    failures
}

struct Site<'a> {
    programs: &'a Programs,
    warnings: Warnings,
    member: Member,
    unused_url: String,
}

impl Site<'_> {
    fn expand(&self, text: &str) -> String {
        text.replace("$FOLDER", &self.member.folder().path().to_string_lossy())
            .replace("$URL", self.member.url())
            .replace("$PEER_URL", self.member.peer_url())
            .replace("$UNUSED_URL", &self.unused_url)
            .replace("$SERVER", &self.programs.server.to_string_lossy())
    }

    fn step(&mut self, mark: &str, line: &str, details: &[String]) -> Result<(), String> {
        match mark {
            "$" => self.check(line, details),
            "~" => {
                wait::run(wait::until(line, async || self.check(line, details)));
                Ok(())
            }
            "&" => self.start_member(line),
            ">" => {
                std::fs::write(self.member.folder().join(line), details.join("\n")).map_err(|error| error.to_string())
            }
            _ => panic!("{mark} begins no step"),
        }
    }

    fn start_member(&mut self, line: &str) -> Result<(), String> {
        if self.member.is_running() {
            self.member.stop();
        }

        let words = words(line);
        let (name, arguments) = words.split_first().expect("the line names a program");
        if name == "kvorum" {
            self.member.set_program(&self.programs.server, &[]);
            self.member.set_flags(arguments.to_vec());
        } else {
            let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
            self.member.set_program(program(self.programs, name), &arguments);
            self.member.set_flags(Vec::new());
        }
        self.member.restart().map(drop)
    }

    fn command(&self, line: &str) -> Command {
        let words = words(line);
        let variables: Vec<_> = words.iter().map_while(|word| word.split_once('=')).collect();
        let (name, arguments) = words[variables.len()..].split_first().expect("the line names a program");

        let mut command = command::of(program(self.programs, name));
        command.current_dir(self.member.folder()).env("XDG_STATE_HOME", self.member.folder().path());
        command.envs([("KVORUMCTL_COMMAND_TIMEOUT", "150s"), ("KVORUMCTL_DIAL_TIMEOUT", "150s")]);
        command.env("KVORUMCTL_ENDPOINTS", self.member.url()).envs(variables).args(arguments);
        command
    }

    fn check(&self, line: &str, details: &[String]) -> Result<(), String> {
        let outcome = command::finish(self.command(line), "");
        let marked = |mark| details.iter().filter_map(move |detail| detail.strip_prefix(mark));
        let exists = |path: &str| self.member.folder().join(path).exists();
        let Outcome { code, output, errors } = &outcome;

        let codes = marked("? ").next().unwrap_or("0");
        let printed: Vec<_> = details.iter().filter_map(|detail| detail.strip_prefix('|')).map(str::trim).collect();
        let is_as_expected = codes.split(' ').any(|expected| expected == code.to_string())
            && (printed.is_empty() || fits(&printed.join("\n"), output.trim_end()))
            && marked("+ ").all(exists)
            && !marked("- ").any(exists)
            && (self.warnings == Warnings::Optional || marked("! ").all(|warning| errors.contains(warning)));

        let is_known = |detail: &String| ["? ", "|", "+ ", "- ", "! "].iter().any(|mark| detail.starts_with(mark));
        assert!(details.iter().all(is_known), "unknown mark in {details:?}");
        if is_as_expected { Ok(()) } else { Err(format!("expected {details:?}, but got {outcome:?}")) }
    }
}

/// Splits a line at spaces, except between single quotes.
fn words(line: &str) -> Vec<String> {
    let mut is_quoted = false;
    let is_separator = |character| {
        is_quoted ^= character == '\'';
        character == ' ' && !is_quoted
    };
    line.split(is_separator).map(|word| word.replace('\'', "")).collect()
}

/// Whether a text fits a pattern, in which `…` stands for any text.
fn fits(pattern: &str, text: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('…') else { return pattern == text };
    let Some(rest) = text.strip_prefix(head) else { return false };
    rest.char_indices().map(|(start, _)| start).chain([rest.len()]).any(|start| fits(tail, &rest[start..]))
}

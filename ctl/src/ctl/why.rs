//! `why`: says in sentences what is wrong in the cluster, and what to do.

pub mod asking;
mod outside;
mod separate;
mod unexamined;

use std::time::Duration;

use kvorum_api::Cause;
use kvorum_api::kvorumpb::{ExamineRequest, ExamineResponse};
use kvorum_base::golang::printable;
use kvorum_base::units;
use kvorum_client::diagnostics::{Finding, MemberView, Severity, SlowRequest};
use kvorum_client::{Error, ErrorKind};
use kvorum_gateway::json_of;
use prost::Message as _;

use super::global::Settings;
use super::output::{Answer, Style, Text};
use super::{session, terminal};
use crate::command::{Action, Command, EXIT_BAD_FEATURE, EXIT_ERROR, Failure, Parsed};

/// Exit codes for scripts. They differ from those of etcdctl's errors, so that `1` always means that nobody could be
/// asked.
const EXIT_WARNING: u8 = 10;
const EXIT_CRITICAL: u8 = 11;

/// Longer lines are hard to read.
const LINE_CHARACTERS_MAX: usize = 100;

pub const COMMAND: Command = Command {
    name: "why",
    about: "Say what is wrong in the cluster, why it is slow, and what to do",
    long: "Say what is wrong in the cluster, why it is slow, and what to do, most important first, followed by the \
        slowest\nrequests of the last minutes. All endpoints are asked, and the members ask each other; a member that \
        the others\ndo not reach is asked at its advertised client URL. With authentication, this needs the role \
        root.\nIf no member answers, it says what it saw at each endpoint.\n\nThe exit code is 0 if nothing is wrong \
        (there may be notices), 10 after a warning, 11 if something critical is\nwrong, such as no leader, and 1 or 2 \
        if no member could be asked.",
    examples: &[
        ("Find out why the cluster is slow", "kvorumctl why"),
        ("Print only the names of the causes", "kvorumctl why -w json | jq -r '.findings[].cause'"),
    ],
    action: Action::Perform(run),
    ..Command::EMPTY
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let settings = Settings::read(parsed)?;
    session::block_on(async {
        let answer = asking::examine(&settings, &ExamineRequest::default()).await?;
        settings.printer.print(&answer)?;
        if answer.findings.iter().any(|finding| Cause::of(finding) == Some(Cause::NoReport)) {
            return Err(Failure::silent(EXIT_ERROR));
        }
        match answer.findings.iter().map(Finding::severity).max() {
            Some(Severity::Critical) => Err(Failure::silent(EXIT_CRITICAL)),
            Some(Severity::Warning) => Err(Failure::silent(EXIT_WARNING)),
            Some(Severity::Notice) | None => Ok(()),
        }
    })
}

/// The failure for an error of the diagnostics, which members of etcd do not have.
pub fn failure(error: &Error) -> Failure {
    if error.kind() != ErrorKind::Unimplemented {
        return session::failure(EXIT_ERROR, error);
    }
    let message = "this member runs etcd, and cannot diagnose itself";
    Failure::new(EXIT_BAD_FEATURE, message).with_detail(
        "ask a member that runs Kvorum, directly if this is a proxy of etcd. With etcd, use `endpoint status \
         --cluster -w table`, `endpoint health --cluster`, and the lines \"apply request took too long\" in the \
         members' logs",
    )
}

impl Answer for ExamineResponse {
    fn simple(&self, _style: Style, text: &mut Text) {
        let layout = Layout::of_terminal();
        if self.findings.is_empty() {
            layout.paragraph(text, &format!("Nothing is wrong. {}", self.summary), "", "");
        }
        let (present, ended) = self.findings.split_at(present_findings(self));
        for finding in present {
            layout.finding(text, finding);
        }
        layout.ended_findings(text, ended, present);
        if !self.findings.is_empty() {
            layout.paragraph(text, &self.summary, "", "");
        }
        if self.members.len() > 1 {
            text.line("\nMembers:");
            self.members
                .iter()
                .for_each(|member| layout.paragraph(text, &place(member, &self.members), "  ", "      "));
        }
        let is_well = self.findings.iter().all(|finding| finding.severity() == Severity::Notice);
        for (title, list) in
            [("Checked", if is_well { &self.checked[..] } else { &[] }), ("Not checked", &self.not_checked)]
        {
            if !list.is_empty() {
                text.line("");
                layout.paragraph(text, &format!("{title}: {}.", list.join("; ")), "", "  ");
            }
        }
        if !self.slow_requests.is_empty() {
            text.line("\nSlowest requests of the last minutes:");
        }
        for request in &self.slow_requests {
            layout.request(text, request);
        }
    }

    fn json(&self, _style: Style) -> Option<String> {
        Some(json_of(self))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

/// How many of the first findings are about what is wrong now.
fn present_findings(answer: &ExamineResponse) -> usize {
    answer.findings.len().saturating_sub(answer.ended_findings as usize)
}

/// `m2 follows m1; reaches m1; cannot reach m3`
fn place(member: &MemberView, all: &[MemberView]) -> String {
    let name_of =
        |id: u64| all.iter().find(|other| other.member_id == id).map_or("an unknown member", |other| &other.name);
    let role = match member.leader {
        _ if member.has_no_diagnostics => "answers, but has no diagnostics".to_owned(),
        _ if !member.unavailable.is_empty() => "does not answer".to_owned(),
        0 => "has no leader".to_owned(),
        leader if leader == member.member_id => "leads".to_owned(),
        leader => format!("follows {}", name_of(leader)),
    };
    let mut line = format!("{}{} {role}", member.name, if member.is_learner { " (learner)" } else { "" });
    for (words, works) in [("reaches", true), ("cannot reach", false)] {
        let contacts = member.contacts.iter().filter(|contact| contact.failure.is_empty() == works);
        let names: Vec<&str> = contacts.map(|contact| name_of(contact.member_id)).collect();
        if !names.is_empty() {
            line += &format!("; {words} {}", names.join(", "));
        }
    }
    line
}

/// Splits a text at the spaces outside of backquotes for which `is_break` accepts the text that follows. So a command
/// stays on one line, from which it can be copied.
fn split_between_commands(text: &str, mut is_break: impl FnMut(&str) -> bool) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut is_in_command = false;
    for (at, character) in text.char_indices() {
        if character == '`' {
            is_in_command = !is_in_command && text[at + 1..].contains('`');
        } else if character == ' ' && !is_in_command && is_break(&text[at + 1..]) {
            parts.push(&text[start..at]);
            start = at + 1;
        }
    }
    parts.push(&text[start..]);
    parts
}

/// Splits [`Finding::advice`] before the number of each step.
fn steps(advice: &str) -> Vec<&str> {
    split_between_commands(advice, |rest| matches!(rest.as_bytes(), [b'(', b'1'..=b'9', b')', b' ', ..]))
}

/// How text is shown. Files and pipes get each paragraph on one line, without colours.
struct Layout {
    columns: Option<usize>,
    has_colours: bool,
}

impl Layout {
    fn of_terminal() -> Self {
        let columns = terminal::window().map(|(columns, _)| columns.min(LINE_CHARACTERS_MAX));
        Self { columns, has_colours: terminal::has_colours() }
    }

    /// `WARNING slow-disk`
    fn title(&self, finding: &Finding) -> String {
        let (word, colour) = match finding.severity() {
            Severity::Critical => ("CRITICAL", "\x1b[1;31m"),
            Severity::Warning => ("WARNING", "\x1b[1;33m"),
            Severity::Notice => ("NOTICE", "\x1b[1;36m"),
        };
        let word = if self.has_colours { format!("{colour}{word}\x1b[0m") } else { word.to_owned() };
        format!("{word} {}", printable(&finding.cause))
    }

    fn finding(&self, text: &mut Text, finding: &Finding) {
        text.line(self.title(finding));
        self.paragraph(text, &finding.summary, "  ", "  ");
        self.advice(text, finding);
        text.line("");
    }

    /// One line for each. Advice about the past would distract from a present warning. Otherwise the operator has
    /// probably come for the latest problem, or for one that has raised an alert.
    fn ended_findings(&self, text: &mut Text, ended: &[Finding], present: &[Finding]) {
        if ended.is_empty() {
            return;
        }
        let is_notice = |finding: &Finding| finding.severity() == Severity::Notice;
        let is_well = present.iter().all(is_notice);

        text.line("Problems that have ended, latest first:");
        for (index, finding) in ended.iter().enumerate() {
            text.line(format!("{}  {}", self.title(finding), printable(&finding.summary)));
            if is_well && (index == 0 || !is_notice(finding)) {
                self.advice(text, finding);
            }
        }
        text.line("");
    }

    fn advice(&self, text: &mut Text, finding: &Finding) {
        for (index, step) in steps(&finding.advice).into_iter().enumerate() {
            self.paragraph(text, step, if index == 0 { "  → " } else { "    " }, "    ");
        }
    }

    fn request(&self, text: &mut Text, request: &SlowRequest) {
        let took = units::time(Duration::from_micros(request.microseconds));
        let method = request.method.rsplit('/').next().unwrap_or_default();
        let user = if request.user.is_empty() { String::new() } else { format!(" as {}", request.user) };
        let line = format!("{took} {method} {} from {}{user}: {}", request.content, request.client, request.reason);
        self.paragraph(text, &line, "  ", "      ");
    }

    /// Writes text from the server, which may contain names that an attacker has chosen.
    fn paragraph(&self, text: &mut Text, words: &str, first_indent: &str, indent: &str) {
        let mut line = first_indent.to_owned();
        let mut is_empty = true;
        for word in split_between_commands(&printable(words), |_| true) {
            let length = line.chars().count() + 1 + word.chars().count();
            if !is_empty && self.columns.is_some_and(|columns| length > columns) {
                text.line(&line);
                indent.clone_into(&mut line);
                is_empty = true;
            }
            if !is_empty {
                line.push(' ');
            }
            line.push_str(word);
            is_empty = false;
        }
        text.line(line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(columns: Option<usize>, words: &str) -> String {
        let mut text = Text::default();
        Layout { columns, has_colours: false }.paragraph(&mut text, words, "* ", "  ");
        String::from_utf8(text.0).expect("text")
    }

    #[test]
    fn paragraphs_fit_the_window_and_cannot_control_it() {
        assert_eq!(shown(None, "one two three"), "* one two three\n");
        assert_eq!(shown(Some(10), "one two three four"), "* one two\n  three\n  four\n");
        assert_eq!(shown(Some(5), "incomprehensible words"), "* incomprehensible\n  words\n");
        assert_eq!(shown(None, "user \x1b]0;title\x07 or \u{202e}"), "* user \\x1b]0;title\\a or \\u202e\n");
    }

    #[test]
    fn steps_get_their_own_lines_and_commands_stay_whole() {
        assert_eq!(steps("If so: (1) Run `a (2) b`. (2) Go."), ["If so:", "(1) Run `a (2) b`.", "(2) Go."]);
        assert_eq!(shown(Some(10), "run `one two three` a ` b c d"), "* run\n  `one two three`\n  a ` b c\n  d\n");
    }

    #[test]
    fn ended_problems_take_a_line_each_and_have_advice_only_if_nothing_is_wrong_now() {
        let finding = |severity: Severity, cause: &str| Finding {
            severity: severity.into(),
            cause: cause.to_owned(),
            summary: "Text.".to_owned(),
            advice: "Step.".to_owned(),
            member_id: 1,
        };
        let shown = |present: Severity| {
            let ended = [(Severity::Notice, "b"), (Severity::Notice, "c"), (Severity::Warning, "d")];
            let findings = [(present, "a")].into_iter().chain(ended).map(|(one, cause)| finding(one, cause)).collect();
            let mut text = Text::default();
            ExamineResponse { findings, ended_findings: 3, ..Default::default() }.simple(Style::default(), &mut text);
            String::from_utf8(text.0).expect("text")
        };
        let middle = " a\n  Text.\n  → Step.\n\nProblems that have ended, latest first:\n";
        let brief = "NOTICE b  Text.\nNOTICE c  Text.\nWARNING d  Text.\n\n\n";
        assert_eq!(shown(Severity::Warning), format!("WARNING{middle}{brief}"));
        let advised = "NOTICE b  Text.\n  → Step.\nNOTICE c  Text.\nWARNING d  Text.\n  → Step.\n\n\n";
        assert_eq!(shown(Severity::Notice), format!("NOTICE{middle}{advised}"));
    }

    #[test]
    fn findings_come_with_advice_and_slow_requests_with_their_reason() {
        let finding = Finding {
            severity: Severity::Warning.into(),
            cause: "slow-disk".to_owned(),
            summary: "The disk of m1 is slow.".to_owned(),
            advice: "Use another one.".to_owned(),
            member_id: 1,
        };
        let slow = SlowRequest {
            microseconds: 312_000,
            method: "/etcdserverpb.KV/Put".to_owned(),
            content: r#"key:"a""#.to_owned(),
            client: "10.0.0.7".to_owned(),
            reason: "300ms waiting for the disk (fdatasync of the log)".to_owned(),
            ..SlowRequest::default()
        };
        let summary = "All 3 members answer.".to_owned();
        let mut answer =
            ExamineResponse { findings: vec![finding], slow_requests: vec![slow], summary, ..Default::default() };
        let mut text = Text::default();
        answer.simple(Style::default(), &mut text);
        let expected = "\
WARNING slow-disk
  The disk of m1 is slow.
  → Use another one.

All 3 members answer.

Slowest requests of the last minutes:
  312 ms Put key:\"a\" from 10.0.0.7: 300ms waiting for the disk (fdatasync of the log)
";
        assert_eq!(String::from_utf8_lossy(&text.0), expected);
        answer.findings.clear();
        answer.slow_requests.clear();
        answer.checked = vec!["the leader".to_owned(), "disks".to_owned()];
        answer.not_checked = vec!["the clients".to_owned()];
        let mut text = Text::default();
        answer.simple(Style::default(), &mut text);
        assert_eq!(
            String::from_utf8_lossy(&text.0),
            "Nothing is wrong. All 3 members answer.\n\nChecked: the leader; disks.\n\nNot checked: the clients.\n"
        );
    }
}

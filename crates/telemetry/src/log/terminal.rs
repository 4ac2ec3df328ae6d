//! Log lines for a person at a terminal: the local time, warnings and errors in colour, and the most important thing
//! first. Used for standard error and standard output if they are terminals and `--log-format` is not given, unless the
//! program is started under etcd's name. Messages keep their words, so people can search for them.

use std::fmt::Write as _;
use std::io::{self, IsTerminal};
use std::time::SystemTime;

use super::{Level, Value};
use crate::escapes::needs_escape;
use crate::rotating_file::local_time;
use kvorum_base::calendar::utc_text;

/// Lines at start whose content [`super::show`] presents, or that only programs need. Shown with `--log-level=debug`.
const REPLACED: &[&str] = &[
    "Running: ",
    "Initialize and start etcd server",
    "server has already been initialized",
    "configuring peer listeners",
    "configuring client listeners",
    "starting an etcd server",
    "enabled backend quota with default value",
    "now serving peer/client/metrics",
    "the default name is in use; set --name in a cluster, whose members must have different names",
    "'data-dir' was empty; using default",
    "starting local member",
    "ready to serve client requests",
    "any etcd client can use this member",
    "serving client traffic securely",
    "serving client traffic insecurely; this is strongly discouraged!",
];

/// etcd logs this with level warn, and ends.
const REFUSED: &str = "failed to verify flags";

/// Continuation lines begin below the message.
const INDENT: &str = "\n         ";

/// A terminal that shows the log.
pub(super) struct Terminal {
    pub style: Style,
}

impl Terminal {
    pub fn find(is_stdout: bool) -> Option<Terminal> {
        let is_terminal = if is_stdout { io::stdout().is_terminal() } else { io::stderr().is_terminal() };
        (is_terminal && !is_started_as_etcd()).then(|| Terminal { style: Style::of_environment() })
    }

    /// `None` for a line that is not shown.
    pub fn line<N: AsRef<str>>(
        &self,
        lowest: Level,
        level: Level,
        time: SystemTime,
        message: &str,
        fields: &[(N, Value)],
    ) -> Option<String> {
        let is_shown = lowest == Level::Debug || !REPLACED.contains(&message);
        is_shown.then(|| line(self.style, level, &utc_text(local_time(time))[11..19], message, fields))
    }
}

/// Whether the program stands in for etcd, through a link or as a copy. What starts it then expects etcd's output, even
/// on a terminal: `docker run -t`, or a test harness.
pub fn is_started_as_etcd() -> bool {
    let program = std::path::PathBuf::from(std::env::args_os().next().unwrap_or_default());
    program.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"etcd"))
}

/// How parts of a text stand out: by colours, or not at all.
#[derive(Clone, Copy)]
pub struct Style {
    is_colored: bool,
}

impl Style {
    /// No colours if `NO_COLOR` is set or the terminal has none.
    pub fn of_environment() -> Style {
        let is_refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let has_none = std::env::var_os("TERM").is_none_or(|name| name.is_empty() || name == "dumb");
        Style { is_colored: !is_refused && !has_none }
    }

    /// Without colours.
    pub fn plain() -> Style {
        Style { is_colored: false }
    }

    pub fn strong(self, text: &str) -> String {
        self.with("1", text)
    }

    pub fn warning(self, text: &str) -> String {
        self.with("1;33", text)
    }

    pub fn error(self, text: &str) -> String {
        self.with("1;31", text)
    }

    pub fn faint(self, text: &str) -> String {
        self.with("2", text)
    }

    fn with(self, code: &str, text: &str) -> String {
        if self.is_colored { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }
}

fn line<N: AsRef<str>>(style: Style, level: Level, time: &str, message: &str, fields: &[(N, Value)]) -> String {
    let mut text = readable(message);
    let field = |name: &str| fields.iter().find(|(found, _)| found.as_ref() == name).map(|(_, value)| shown(value));
    // Only our own explanations have several lines. In other fields, a further line would look like a hint.
    let one_line = |value| shown(value).replace(INDENT, "\\n");
    if let Some(error) = field("error") {
        let _ = write!(text, ": {error}");
    }
    let mut line = match level {
        _ if message == REFUSED => format!("{time} {}", style.error(&format!("ERROR {text}"))),
        Level::Debug | Level::Info => format!("{} {text}", style.faint(time)),
        Level::Warn => format!("{time} {}", style.warning(&format!("WARNING {text}"))),
        Level::Error | Level::Panic | Level::Fatal => format!("{time} {}", style.error(&format!("ERROR {text}"))),
    };
    let others = fields.iter().filter(|(name, _)| !matches!(name.as_ref(), "error" | "hint"));
    let others: Vec<String> =
        others.map(|(name, value)| format!("{}={}", readable(name.as_ref()), one_line(value))).collect();
    if !others.is_empty() {
        let _ = write!(line, "  {}", style.faint(&others.join(" ")));
    }
    if let Some(hint) = field("hint") {
        line.push_str(INDENT);
        line.push_str(&hint);
    }
    line.push('\n');
    line
}

fn shown(value: &Value) -> String {
    match value {
        Value::Text(text) => readable(text),
        Value::List(items) => readable(&items.join(",")),
        Value::Duration(duration) => kvorum_base::golang::duration_text(*duration),
        Value::Signed(number) => number.to_string(),
        Value::Unsigned(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Bool(flag) => flag.to_string(),
    }
}

/// Clients choose some of the text: it must neither control the terminal nor look like another line.
fn readable(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    for letter in text.trim_end().chars() {
        match letter {
            '\n' => clean.push_str(INDENT),
            _ if needs_escape(letter) => clean.extend(letter.escape_default()),
            _ => clean.push(letter),
        }
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLORED: Style = Style { is_colored: true };

    #[test]
    fn errors_and_hints_come_first() {
        let fields =
            [("member", Value::text("m2")), ("error", Value::text("timeout")), ("hint", Value::text("try it"))];
        let text = line(Style::plain(), Level::Fatal, "07:35:52", "failed to start", &fields);
        assert_eq!(text, "07:35:52 ERROR failed to start: timeout  member=m2\n         try it\n");
        let text = line(COLORED, Level::Warn, "07:35:52", "no leader", &[("since", Value::Unsigned(3))]);
        assert_eq!(text, "07:35:52 \x1b[1;33mWARNING no leader\x1b[0m  \x1b[2msince=3\x1b[0m\n");
        let refused = line(COLORED, Level::Warn, "07:35:52", REFUSED, &[("error", Value::text("x"))]);
        assert!(refused.starts_with("07:35:52 \x1b[1;31mERROR failed"), "{refused}");
        assert_eq!(
            line::<&str>(Style::plain(), Level::Info, "07:35:52", "alarm raised", &[]),
            "07:35:52 alarm raised\n"
        );
    }

    #[test]
    fn text_from_clients_does_not_control_the_terminal() {
        let hostile = "\x1b]0;x\x07\r\u{9b}2J\n07:35:52 ERROR forged\u{202e}\u{61c}";
        let text = line(COLORED, Level::Info, "07:35:52", "slow", &[("key", Value::text(hostile))]);
        let shown = text.replace("\x1b[2m", "").replace("\x1b[0m", "");
        assert!(
            !shown.contains(|letter: char| (letter.is_control() && letter != '\n') || !letter.is_ascii()),
            "{shown:?}"
        );
        assert_eq!(shown.lines().count(), 1, "{shown:?}");
    }
}

//! Writes manual pages in the format of `man`. The programs derive them from the tables that their help texts are
//! derived from, and print them if their first argument is [`REQUEST`].

use std::fmt::Write as _;

use crate::flags::{self, Flag};

/// The first argument when a package asks a program for its manual page.
pub const REQUEST: &str = "__manual";

/// A page that grows from top to bottom.
pub struct Page {
    text: String,
}

impl Page {
    /// Begins a page of section 1, programs. `about` is one line without a full stop.
    #[must_use]
    pub fn new(program: &str, version: &str, about: &str) -> Self {
        let mut page = Self { text: String::new() };
        let _ = writeln!(page.text, ".TH {} 1 \"\" \"Kvorum {}\"", program.to_uppercase(), escape(version));
        page.section("NAME");
        let _ = writeln!(page.text, "{program} \\- {}", escape(about));
        page
    }

    pub fn section(&mut self, title: &str) {
        let _ = writeln!(self.text, ".SH {}", quote(title));
    }

    pub fn subsection(&mut self, title: &str) {
        let _ = writeln!(self.text, ".SS {}", quote(title));
    }

    /// Adds text. An empty line separates paragraphs. Lines are filled again, except in paragraphs that contain
    /// indented ones.
    pub fn text(&mut self, text: &str) {
        for paragraph in text.split("\n\n") {
            if paragraph.lines().any(|line| line.starts_with(' ')) {
                self.verbatim(paragraph);
            } else {
                let _ = writeln!(self.text, ".PP\n{}", lines(paragraph));
            }
        }
    }

    /// Adds lines as they are, such as examples.
    pub fn verbatim(&mut self, text: &str) {
        let _ = writeln!(self.text, ".PP\n.nf\n{}\n.fi", lines(text));
    }

    /// Adds an entry of a list: a term, and its description below it, indented.
    pub fn entry(&mut self, term: &str, about: &str) {
        let _ = writeln!(self.text, ".TP\n.B {}\n{}", quote(term), lines(about));
    }

    /// Adds a list of flags, sorted by name.
    pub fn flags(&mut self, flags: &[Flag]) {
        let mut flags = flags.to_vec();
        flags.sort_by_key(|flag| flag.name);
        for flag in flags {
            self.entry(flags::name_and_type(&flag).trim_start(), &flags::description(&flag));
        }
    }

    #[must_use]
    pub fn finish(self) -> String {
        self.text
    }
}

/// The text so that `man` prints it as it is. Dashes stay ASCII, so that flags can be copied.
fn escape(text: &str) -> String {
    text.replace('\\', "\\e").replace('-', "\\-").replace('\'', "\\(aq").replace('`', "\\(ga")
}

/// The text as one argument of a macro.
fn quote(text: &str) -> String {
    format!("\"{}\"", escape(text).replace('"', "\\(dq"))
}

/// Lines of text. A dot at the beginning would otherwise begin a macro.
fn lines(text: &str) -> String {
    let line = |line: &str| if line.starts_with('.') { format!("\\&{}", escape(line)) } else { escape(line) };
    text.lines().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_contains_what_man_would_read_as_commands() {
        let mut page = Page::new("tool", "0.1", "do it");
        page.section("COMMANDS");
        page.subsection("tool do \"x\"");
        page.text("Done\n.twice or 'thrice'\n\nAs here:\n  a\\b");
        page.flags(&[Flag::switch("z-last", "end"), Flag::text("first", "begin").short('f').or("x")]);
        let expected = r#".TH TOOL 1 "" "Kvorum 0.1"
.SH "NAME"
tool \- do it
.SH "COMMANDS"
.SS "tool do \(dqx\(dq"
.PP
Done
\&.twice or \(aqthrice\(aq
.PP
.nf
As here:
  a\eb
.fi
.TP
.B "\-f, \-\-first string"
begin (default "x")
.TP
.B "\-\-z\-last"
end
"#;
        assert_eq!(page.finish(), expected);
    }
}

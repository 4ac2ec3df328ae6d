//! What a page of the book asks for, in order. A console session needs no mark:
//!
//! ````text
//! ```console
//! $ kvorumctl put greeting hello
//! OK
//! ```
//! ````
//!
//! A command continues after a line that ends with a backslash. Other blocks, and sessions with special needs, follow a
//! comment that readers do not see, with one or more of these, separated by `;`:
//!
//! | `<!-- test: … -->` | meaning |
//! |---|---|
//! | `file NAME` | the block is a file, which the next commands use |
//! | `copy of PATH` | the block is a program that is built with the tests; `cargo xtask book` compares it with that file |
//! | `script` | each command of the block must succeed; its output is not compared, and its variables are not kept |
//! | `needs go` | skipped without this program |
//! | `numbers vary` | the numbers that are shown are examples |
//! | `soon` | the output appears after some seconds: until then, each command is repeated |
//! | `under systemd` | `tests/packages/recipes` executes the block, on machines with the Debian package |
//! | `not run, REASON` | nothing executes the block; the test prints the reason |
//! | `setup COMMAND` | no block follows: runs a command that readers do not see, for example to cause a problem |
//! | `also with three members` | no block follows: the page is typed a second time, on a cluster with three endpoints |
//! | `after the setup of production.md` | no block follows: the page begins with the machines of that page running |
//! | `the setup ends here` | in production.md: the pages that continue it begin with the state at this line |
//! | `Ctrl-C` or `Ctrl-C WORD` | no block follows: stops the last server, or the last one with this word in its command |

/// Blocks in these languages explain something, and there is nothing to execute.
const SHOWN_ONLY: [&str; 2] = ["", "text"];

pub const THREE_MEMBERS: &str = "<!-- test: also with three members -->";
pub const AFTER_SETUP: &str = "<!-- test: after the setup of production.md -->";

#[derive(Clone, Debug, PartialEq)]
pub struct Part {
    /// The line of the page, from 1.
    pub line: usize,
    /// A program without which this part is skipped.
    pub needs: Option<String>,
    pub action: Action,
}

impl Part {
    /// What is typed and shown.
    pub fn text(&self) -> String {
        match &self.action {
            Action::Run { command, output, .. } => format!("{command}\n{output}"),
            Action::Write { text, .. } => text.clone(),
            Action::Stop { .. } | Action::NotRun { .. } => String::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Run { command: String, output: String, tolerance: Tolerance },
    Write { file: String, text: String },
    Stop { word: String },
    NotRun { reason: String },
}

/// How the output of a command may differ from the page.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Tolerance {
    pub numbers_vary: bool,
    pub is_repeated: bool,
}

#[derive(Default)]
struct Marks {
    needs: Option<String>,
    file: Option<String>,
    tolerance: Tolerance,
    not_run: Option<String>,
    is_tested_elsewhere: bool,
    is_script: bool,
}

/// Reads a page. The error names a line.
pub fn read(text: &str) -> Result<Vec<Part>, String> {
    let mut parts = Vec::new();
    let mut marks = Marks::default();
    let mut lines = text.lines().enumerate().map(|(index, line)| (index + 1, line));
    while let Some((line, content)) = lines.next() {
        let indent = content.len() - content.trim_start().len();
        let content = content.trim_start();
        if let Some(comment) = content.strip_prefix("<!-- test: ") {
            let comment = comment.strip_suffix(" -->").ok_or(format!("line {line}: the comment does not end"))?;
            if let Some(word) = comment.strip_prefix("Ctrl-C") {
                parts.push(Part { line, needs: None, action: Action::Stop { word: word.trim().to_owned() } });
            } else if let Some(command) = comment.strip_prefix("setup ") {
                let tolerance = Tolerance::default();
                let action = Action::Run { command: command.to_owned(), output: String::new(), tolerance };
                parts.push(Part { line, needs: None, action });
            } else if ![THREE_MEMBERS, AFTER_SETUP].contains(&content) {
                marks = read_marks(comment).map_err(|error| format!("line {line}: {error}"))?;
            }
            continue;
        }
        let Some(language) = content.strip_prefix("```") else {
            if !content.is_empty() {
                marks = Marks::default();
            }
            continue;
        };
        let block = lines.by_ref().take_while(|(_, line)| line.trim_start() != "```");
        let block: Vec<(usize, &str)> =
            block.map(|(number, line)| (number, line.get(indent..).unwrap_or(""))).collect();
        read_block(line, language, &block, std::mem::take(&mut marks), &mut parts)?;
    }
    Ok(parts)
}

fn read_marks(comment: &str) -> Result<Marks, String> {
    let mut marks = Marks::default();
    if let Some(reason) = comment.strip_prefix("not run, ") {
        marks.not_run = Some(reason.to_owned());
        return Ok(marks);
    }
    if comment.starts_with("copy of ") || comment == "under systemd" {
        marks.is_tested_elsewhere = true;
        return Ok(marks);
    }
    for mark in comment.split(';').map(str::trim) {
        match mark.split_once(' ') {
            Some(("file", name)) => marks.file = Some(name.to_owned()),
            Some(("needs", program)) => marks.needs = Some(program.to_owned()),
            Some(("numbers", "vary")) => marks.tolerance.numbers_vary = true,
            None if mark == "script" => marks.is_script = true,
            None if mark == "soon" => marks.tolerance.is_repeated = true,
            _ => return Err(format!("unknown mark {mark:?}")),
        }
    }
    Ok(marks)
}

fn read_block(
    line: usize,
    language: &str,
    block: &[(usize, &str)],
    marks: Marks,
    parts: &mut Vec<Part>,
) -> Result<(), String> {
    let Marks { needs, file, tolerance, not_run, is_tested_elsewhere, is_script } = marks;
    let text = || block.iter().map(|(_, line)| format!("{line}\n")).collect::<String>();
    if let Some(reason) = not_run {
        parts.push(Part { line, needs, action: Action::NotRun { reason } });
    } else if let Some(file) = file {
        parts.push(Part { line, needs, action: Action::Write { file, text: text() } });
    } else if is_script {
        // The shell ignores `set -e` in a list with `||`, so the status is tested on a line of its own.
        let command = format!("( set -eo pipefail\n{}) >.script 2>&1\n[[ $? == 0 ]] || ! cat .script", text());
        parts.push(Part { line, needs, action: Action::Run { command, output: String::new(), tolerance } });
    } else if language == "console" {
        read_session(block, &needs, tolerance, parts)?;
    } else if !SHOWN_ONLY.contains(&language) && !is_tested_elsewhere {
        return Err(format!(
            "line {line}: nothing runs this block; tests/interop/tests/suite/book/page.rs lists the marks"
        ));
    }
    Ok(())
}

fn read_session(
    block: &[(usize, &str)],
    needs: &Option<String>,
    tolerance: Tolerance,
    parts: &mut Vec<Part>,
) -> Result<(), String> {
    let first = parts.len();
    for (line, text) in block {
        let is_first = parts.len() == first;
        let last = parts.last_mut().filter(|_| !is_first).map(|part| &mut part.action);
        match (text.strip_prefix("$ "), last) {
            (Some(command), _) => {
                let action = Action::Run { command: command.to_owned(), output: String::new(), tolerance };
                parts.push(Part { line: *line, needs: needs.clone(), action });
            }
            (None, Some(Action::Run { command, .. })) if command.ends_with('\\') => {
                command.push('\n');
                command.push_str(text);
            }
            (None, Some(Action::Run { output, .. })) => {
                output.push_str(text);
                output.push('\n');
            }
            _ => return Err(format!("line {line}: a session begins with \"$ \"")),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_read_in_order() {
        let page = "# Page\n\n```console\n$ echo \\\n  a\na\n$ true\n```\n\n<!-- test: needs go; file a.go -->\n```go\n\
            x\n```\n<!-- test: Ctrl-C infra1 -->\n<!-- test: setup true -->\n<!-- test: not run, it takes minutes -->\n\
            ```sh\nx\n```\n```text\nx\n```\n<!-- test: copy of a.rs -->\n```rust\nx\n```\n";
        let parts = read(page).expect("a valid page");
        let run = |command: &str, output: &str| Action::Run {
            command: command.to_owned(),
            output: output.to_owned(),
            tolerance: Tolerance::default(),
        };
        let actions: Vec<&Action> = parts.iter().map(|part| &part.action).collect();
        let expected = [
            run("echo \\\n  a", "a\n"),
            run("true", ""),
            Action::Write { file: "a.go".to_owned(), text: "x\n".to_owned() },
            Action::Stop { word: "infra1".to_owned() },
            run("true", ""),
            Action::NotRun { reason: "it takes minutes".to_owned() },
        ];
        assert_eq!(actions, expected.iter().collect::<Vec<_>>());
        assert_eq!((parts[1].line, parts[2].needs.as_deref()), (7, Some("go")));
    }

    #[test]
    fn a_block_that_nothing_runs_is_an_error() {
        assert!(read("```sh\nkvorum\n```\n").is_err());
        assert!(read("```rust\n{{#include a.rs}}\n```\n").is_err());
        assert!(read("```console\nkvorum\n```\n").is_err());
        assert!(read("<!-- test: unknown -->\n").is_err());
    }
}

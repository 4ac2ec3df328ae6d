//! `/bin/sh` of the container image. Docker runs a health check that is given as one text with `/bin/sh -c`, and
//! Compose files for Bitnami's image have such checks. This is no shell: it runs one command, with quotes and
//! variables, and refuses pipes, lists and substitutions.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

/// Endings that do not change whether a check succeeds.
const IGNORED_ENDINGS: [&str; 4] = ["|| exit 1", "2>&1", " >/dev/null", " > /dev/null"];

const REFUSAL: &str = "this image has no shell. `sh -c` runs one command, such as `etcdctl endpoint health`";

pub fn is_requested() -> bool {
    std::env::args_os().next().is_some_and(|program| Path::new(&program).ends_with("sh"))
}

/// Replaces the process by the command. The exit codes of failures are those of a shell.
pub fn run(arguments: &[String]) -> ExitCode {
    let words = match arguments {
        [flag, line] if flag == "-c" => split(line, |name| std::env::var(name).unwrap_or_default()),
        _ => None,
    };
    let words = words.unwrap_or_default();
    let assignments: Vec<_> = words.iter().map_while(|word| word.split_once('=')).collect();
    let Some((program, arguments)) = words[assignments.len()..].split_first() else {
        eprintln!("sh: {REFUSAL}");
        return ExitCode::from(2);
    };

    let error = Command::new(program).args(arguments).envs(assignments).exec();
    eprintln!("sh: {program}: {error}");
    ExitCode::from(127)
}

/// The words of a command. `None` if the line needs a real shell.
fn split(line: &str, variable: impl Fn(&str) -> String) -> Option<Vec<String>> {
    let mut rest = line.trim();
    for ending in IGNORED_ENDINGS {
        rest = rest.strip_suffix(ending).unwrap_or(rest).trim_end();
    }

    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    while let Some(letter) = rest.chars().next() {
        rest = &rest[letter.len_utf8()..];
        match (quote, letter) {
            (Some(open), _) if open == letter => quote = None,
            (None, '"' | '\'') => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            (None | Some('"'), '$') => {
                let value = variable(take_name(&mut rest)?);
                if quote.is_none() && value.contains(char::is_whitespace) {
                    return None;
                }
                value.chars().for_each(|letter| word.get_or_insert_default().push(letter));
            }
            (None | Some('"'), '`' | '\\') | (None, '|' | '&' | ';' | '<' | '>' | '(' | ')' | '\n') => return None,
            (None, '#' | '~') if word.is_none() => return None,
            (None, ' ' | '\t') => words.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

/// Removes `NAME` or `{NAME}` from the beginning of a text.
fn take_name<'a>(text: &mut &'a str) -> Option<&'a str> {
    let (inner, end) = text.strip_prefix('{').map_or((*text, ""), |inner| (inner, "}"));
    let length = inner.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(inner.len());
    *text = inner[length..].strip_prefix(end)?;
    (length > 0).then_some(&inner[..length])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_read_as_by_a_shell_or_refused() {
        let read = |line| split(line, |name| if name == "WORD" { "a; b".to_owned() } else { String::new() });
        for (line, words) in [
            ("etcdctl  endpoint health >/dev/null 2>&1 || exit 1\n", &["etcdctl", "endpoint", "health"][..]),
            (
                r#"A=3 x --user="root:${WORD}" "$WORD"! '$WORD' $NONE ''"#,
                &["A=3", "x", "--user=root:a; b", "a; b!", "$WORD", ""],
            ),
        ] {
            assert_eq!(read(line).expect(line), words);
        }
        for line in ["a | b", "a && b", "a; b", "a\nb", "a || exit 0", "a >b", "$(a)", "a ${B:-c}", "a $WORD", "a 'b"] {
            assert_eq!(read(line), None, "{line}");
        }
    }
}

//! Compares a command's output with the one that a page shows. Pages show real output, with real ids and times, so what
//! differs between any two runs is recognized by its form:
//!
//! - The first time that a page shows an id, a port or the number of a process, the real one is remembered. Later
//!   output must agree, and later commands use the real one.
//! - Durations (`1.2ms`) and sizes (`25 kB`) may have other values, and spaces and lines in tables other lengths.
//! - `…` stands for any text, and on a line of its own for any lines.

use std::collections::HashMap;

/// What a page shows, and what it is in this run.
pub type Names = HashMap<String, String>;

const UNITS: [&str; 9] = ["ns", "µs", "ms", "s", "B", "kB", "MB", "GB", "KB"];

/// Ids have at least this many digits.
const ID_LENGTH_MIN: usize = 8;

const ANY: &str = "…";

/// Whether `found` is what the page shows. `any_numbers` allows all numbers to differ. Names learned on the way are
/// added to `names` if so.
pub fn is_shown(shown: &str, found: &str, any_numbers: bool, names: &mut Names) -> bool {
    let shown = tokens(shown);
    let found = tokens(found);
    let mut learned = names.clone();
    // The last `…` that was passed, what it has absorbed so far, and the names known then.
    let mut retry: Option<(usize, usize, Names)> = None;
    let mut at = 0;
    let mut next = 0;
    loop {
        if at < shown.len() && shown[at] == ANY {
            at += 1;
            retry = Some((at, next, learned.clone()));
        } else if at == shown.len() && next == found.len() {
            *names = learned;
            return true;
        } else if at < shown.len() && next < found.len() && is_same(&shown, at, found[next], any_numbers, &mut learned)
        {
            at += 1;
            next += 1;
        } else {
            // Let the last `…` absorb one token more. Within a line it does not go beyond that line.
            let Some((after, absorbed, known)) = &mut retry else { return false };
            let ends = [after.checked_sub(2).map(|before| shown[before]), shown.get(*after).copied()];
            let is_whole_line = ends.iter().all(|end| end.is_none_or(|end| end == "\n"));
            if *absorbed == found.len() || (found[*absorbed] == "\n" && !is_whole_line) {
                return false;
            }
            *absorbed += 1;
            at = *after;
            next = *absorbed;
            learned = known.clone();
        }
    }
}

/// A command of a page, with the names of this run.
pub fn translate(command: &str, names: &Names) -> String {
    let mut text = String::new();
    let mut rest = command;
    while !rest.is_empty() {
        let word = word_length(rest);
        let length = if word > 0 { word } else { rest.chars().next().map_or(1, char::len_utf8) };
        let (token, after) = rest.split_at(length);
        text.push_str(names.get(token).map_or(token, String::as_str));
        rest = after;
    }
    text
}

fn is_same(shown: &[&str], at: usize, found: &str, any_numbers: bool, names: &mut Names) -> bool {
    let expected = shown[at];
    if let Some(name) = names.get(expected) {
        return name == found;
    }
    let before = at.checked_sub(2).map_or("", |word| shown[word]);
    let is_name = (is_id(expected) && is_id(found)) || (before == "process" && is_number(expected) && is_number(found));
    if is_name {
        names.insert(expected.to_owned(), found.to_owned());
        return true;
    }
    let has_unit = shown.get(at + 2).is_some_and(|unit| UNITS.contains(unit));
    expected == found
        || (is_quantity(expected) && is_quantity(found))
        || (UNITS.contains(&expected) && UNITS.contains(&found))
        || (is_number(expected) && is_number(found) && (any_numbers || has_unit))
}

fn is_id(word: &str) -> bool {
    word.len() >= ID_LENGTH_MIN
        && word.bytes().all(|letter| matches!(letter, b'0'..=b'9' | b'a'..=b'f'))
        && word.bytes().any(|letter| letter.is_ascii_digit())
}

fn is_number(word: &str) -> bool {
    word.starts_with(|letter: char| letter.is_ascii_digit()) && word.parse::<f64>().is_ok()
}

/// A number with its unit, or several: `1.2ms`, `1m30s`.
fn is_quantity(word: &str) -> bool {
    let unit = word.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
    unit.len() < word.len() && UNITS.contains(&unit)
}

/// Words, and everything between them. Equal characters in a row count once, except in words.
fn tokens(text: &str) -> Vec<&str> {
    let mut found: Vec<&str> = Vec::new();
    for line in text.trim_end().lines() {
        if !found.is_empty() {
            found.push("\n");
        }
        let mut rest = line.trim_end();
        while let Some(first) = rest.chars().next() {
            let word = word_length(rest);
            let length = if word > 0 { word } else { rest.len() - rest.trim_start_matches(first).len() };
            let (token, after) = rest.split_at(length);
            found.push(if word > 0 { token } else { &token[..first.len_utf8()] });
            rest = after;
        }
    }
    found
}

/// The length of the word at the beginning. A dot between two digits belongs to it.
fn word_length(text: &str) -> usize {
    let bytes = text.as_bytes();
    let is_digit = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_digit);
    let is_part = |&(at, letter): &(usize, char)| {
        letter.is_alphanumeric() || (letter == '.' && at > 0 && is_digit(at - 1) && is_digit(at + 1))
    };
    text.char_indices().take_while(is_part).map(|(at, letter)| at + letter.len_utf8()).last().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(shown: &str, found: &str) -> bool {
        is_shown(shown, found, false, &mut Names::from([("2379".to_owned(), "13000".to_owned())]))
    }

    #[test]
    fn what_varies_may_differ() {
        for (shown, found) in [
            ("OK", "OK\n"),
            ("8e9e05c52164694d, started, localhost:2379", "91bc3c398fb3c146, started, localhost:13000"),
            ("took = 1.5ms", "took = 12µs"),
            ("| 20 kB |  2 |\n+-------+", "| 1.6 MB | 2 |\n+--------+"),
            ("infra1 process 20176", "infra1 process 7"),
            ("{…\"msg\":\"no leader\"…}", "{\"ts\":\"2026\",\"msg\":\"no leader\",\"x\":1}"),
            ("one\n…\nfour", "one\ntwo\nthree\nfour"),
        ] {
            assert!(check(shown, found), "{shown}");
        }
    }

    #[test]
    fn everything_else_must_be_equal() {
        for (shown, found) in [
            ("OK", "ok"),
            ("OK", ""),
            ("revision 2", "revision 3"),
            ("3.7.1", "3.7.2"),
            ("8e9e05c52164694d 8e9e05c52164694d", "91bc3c398fb3c146 8e9e05c52164694d"),
            ("localhost:2379", "localhost:2379"),
            ("a … d", "a b\nc d"),
            ("one\n…\nfour", "one\ntwo"),
        ] {
            assert!(!check(shown, found), "{shown}");
        }
    }

    #[test]
    fn commands_use_the_names_of_this_run() {
        let mut names = Names::new();
        assert!(is_shown("lease 694d8c8e1a1a1f04 granted", "lease 111111111111 granted", false, &mut names));
        assert_eq!(translate("put --lease=694d8c8e1a1a1f04 a 1.5", &names), "put --lease=111111111111 a 1.5");
    }
}

//! Parts of sentences. What users have chosen, such as names and keys, is quoted if it could be confused with the
//! sentence.

use std::time::Duration;

use kvorum_api::kvorumpb::{FailedCalls, PrefixShare};
use kvorum_base::golang::quote;
use kvorum_base::quotation::first_sentence;
use kvorum_base::units;

/// Smaller prefixes are not worth naming.
const PREFIX_PERCENT_MIN: u32 = 5;
const PREFIXES_MAX: usize = 3;

/// `a, b and c`
pub fn listed(items: &[String]) -> String {
    match items {
        [most @ .., last] if !most.is_empty() => format!("{} and {last}", most.join(", ")),
        _ => items.concat(),
    }
}

/// Joins those that are not empty.
pub fn sentences(parts: &[&str]) -> String {
    parts.iter().copied().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Numbers the steps that are not empty, if there are several. `kvorumctl` and the console show these as a list.
pub fn steps(parts: &[&str]) -> String {
    let parts: Vec<&str> = parts.iter().copied().filter(|part| !part.is_empty()).collect();
    match parts[..] {
        [only] => only.to_owned(),
        _ => (1..).zip(parts).map(|(number, step)| format!("({number}) {step}")).collect::<Vec<_>>().join(" "),
    }
}

/// Shortens an error message to its first sentence, and to at most `words_max` words.
pub fn excerpt(error: &str, words_max: usize) -> String {
    let error = first_sentence(error);
    match error.match_indices(' ').nth(words_max - 1) {
        Some((end, _)) => format!("{}…", &error[..end]),
        None => error.to_owned(),
    }
}

/// A name as it is if it has only ordinary characters, otherwise quoted. A backquote would make it look like a command.
pub fn plain(name: &str) -> String {
    let is_ordinary = |character: char| character.is_ascii_graphic() && !"\"'\\`".contains(character);
    if !name.is_empty() && name.chars().all(is_ordinary) { name.to_owned() } else { quote(name).replace('`', r"\x60") }
}

/// `the user alice from 10.0.0.7`, as far as they are known.
pub fn who(user: &str, client: &str) -> String {
    match (user, client) {
        ("", "") => "an unknown client".to_owned(),
        ("", client) => format!("the client {}", plain(client)),
        (user, "") => format!("the user {}", plain(user)),
        (user, client) => format!("the user {} from {}", plain(user), plain(client)),
    }
}

/// `ERROR, mostly from 10.0.0.7, in Put`
pub fn failed_calls(FailedCalls { error, client, user, method, .. }: &FailedCalls) -> String {
    let caller = match (&**user, &**client) {
        ("", "") => String::new(),
        ("", client) => format!(", mostly from {}", plain(client)),
        (user, client) => format!(", mostly for {}", who(user, client)),
    };
    let method = method.rsplit_once('/').map_or(String::new(), |(_, name)| format!(", in {}", plain(name)));
    format!("{}{caller}{method}", plain(error))
}

/// `most space is used by "/a/" (61 %) and "/b/" (20 %)`; `None` if that is not known.
pub fn largest(prefixes: &[PrefixShare]) -> Option<String> {
    let (first, others) = prefixes.split_first().filter(|(first, _)| first.percent > 0)?;
    let shown = std::iter::once(first).chain(others.iter().filter(|share| share.percent >= PREFIX_PERCENT_MIN));
    let described = |share: &PrefixShare| format!("{} ({} %)", quote(&*share.prefix), share.percent);
    Some(format!("most space is used by {}", listed(&shown.take(PREFIXES_MAX).map(described).collect::<Vec<_>>())))
}

/// [`largest`] after a semicolon, or nothing.
pub fn largest_clause(prefixes: &[PrefixShare]) -> String {
    largest(prefixes).map_or(String::new(), |clause| format!("; {clause}"))
}

pub fn took(microseconds: u64) -> String {
    units::time(Duration::from_micros(microseconds))
}

/// At least a second, because members observe no more often.
pub fn lasted(milliseconds: u64) -> String {
    units::time(Duration::from_millis(milliseconds.max(1000)))
}

pub fn bytes(number: i64) -> String {
    units::size(number.max(0).unsigned_abs())
}

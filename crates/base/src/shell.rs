//! Quotes text for a POSIX shell, so that a printed command can be pasted, and removes quotes that no shell has seen.

use std::borrow::Cow;

/// Returns `text` as one word of a command line. Text without special characters stays as it is.
#[must_use]
pub fn word(text: &str) -> Cow<'_, str> {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "%+,-./:=@_".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(format!("'{}'", text.replace('\'', r"'\''")))
}

/// Joins a program and its arguments to a command line.
#[must_use]
pub fn command_line<S: AsRef<str>>(words: &[S]) -> String {
    words.iter().map(|text| word(text.as_ref())).collect::<Vec<_>>().join(" ")
}

/// Returns `text` as the value in `NAME=value`. The value has double quotes, like the settings that etcdctl prints,
/// unless a shell would expand something between those.
#[must_use]
pub fn variable_value(text: &str) -> String {
    let is_special = |character: char| character.is_control() || "\"$\\`!".contains(character);
    if text.contains(is_special) { word(text).into_owned() } else { format!("\"{text}\"") }
}

/// The text between the quotes, if `text` is in quotes. `docker run --env-file` keeps the quotes of `NAME="value"`.
#[must_use]
pub fn between_quotes(text: &str) -> Option<&str> {
    ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote))
}

/// Returns `text` without quotes around it.
#[must_use]
pub fn unquoted(text: &str) -> &str {
    between_quotes(text).unwrap_or(text)
}

/// Explains a value that is in quotes.
pub const KEPT_QUOTES: &str =
    "the quotes are part of the value: remove them. `docker run --env-file` keeps the quotes of a file";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_with_special_characters_are_quoted() {
        let words = ["kvorum", "--name=a", "", "two words", "$HOME", "it's", "http://[::1]:2380"];
        assert_eq!(command_line(&words), r"kvorum --name=a '' 'two words' '$HOME' 'it'\''s' 'http://[::1]:2380'");
    }

    #[test]
    fn a_value_has_single_quotes_if_double_quotes_would_expand_it() {
        let values = ["m 1", "", "${HOSTNAME}", "`id`", "a\\b", "it's!"].map(variable_value);
        assert_eq!(values, [r#""m 1""#, r#""""#, "'${HOSTNAME}'", "'`id`'", r"'a\b'", r"'it'\''s!'"]);
    }

    #[test]
    fn only_a_pair_of_quotes_is_removed() {
        assert_eq!(["\"a\"", "'a'", "\"a'", "\"", "a\"b\""].map(unquoted), ["a", "a", "\"a'", "\"", "a\"b\""]);
    }
}

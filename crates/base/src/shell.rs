//! Quotes text for a POSIX shell, so that a printed command can be pasted.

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_with_special_characters_are_quoted() {
        let words = ["kvorum", "--name=a", "", "two words", "$HOME", "it's", "http://[::1]:2380"];
        assert_eq!(command_line(&words), r"kvorum --name=a '' 'two words' '$HOME' 'it'\''s' 'http://[::1]:2380'");
    }
}

//! Join tokens: what a machine needs to find a cluster, to recognize it, and to be admitted.

use std::fmt;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::Digest;
use crate::issuing::{IssueError, random};

/// Enough to set up a few machines by hand. A token gives all rights, so it should not lie around for longer.
pub const DEFAULT_LIFETIME: Duration = Duration::from_hours(2);

/// Begins every token, with the number of its format.
const PREFIX: &str = "kvorum1-";

/// Tells a token that was cut off or mistyped from one that a cluster rejects.
const CHECKSUM_BYTES: usize = 4;

/// A text with this many digits after the prefix shows more than half of the secret. With the prefix, that is longer
/// than any label of a host name.
const REVEALING_DIGITS_MIN: usize = 56;

pub type Secret = [u8; 16];

/// `Display` is the text that operators copy. It has the secret, so it belongs in no log.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// The fingerprint of the cluster's authority.
    pub authority: Digest,
    pub secret: Secret,
    /// The members' peer ports, as `host:port`.
    pub addresses: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("that is no join token, which begins with {PREFIX}. `kvorumctl token create` on a member prints one")]
    Missing,
    #[error("the join token is incomplete or mistyped: copy it again")]
    Damaged,
}

impl Token {
    pub fn new(authority: Digest, addresses: Vec<String>) -> Result<Self, IssueError> {
        Ok(Self { authority, secret: random()?, addresses })
    }

    /// Reads the token in a text. The text may be a whole `kvorum join` command, broken into lines, or in UTF-16.
    pub fn find_in(text: &str) -> Result<Self, TokenError> {
        let text = text.replace('\0', "");
        let (_, rest) = text.split_once(PREFIX).ok_or(TokenError::Missing)?;

        // A terminal or a mail may have wrapped the token, so only the checksum shows which word is its last.
        let mut digits = String::new();
        let mut with_word = |word: &str| {
            digits.extend(word.chars().take_while(is_digit));
            Self::decode(&digits)
        };
        rest.split_whitespace().find_map(&mut with_word).ok_or(TokenError::Damaged)
    }

    /// Whether `text` has a token, or enough of one that it must not be printed.
    pub fn is_revealed_by(text: &str) -> bool {
        let digits_from = |start: usize| text[start + PREFIX.len()..].chars().take_while(is_digit).count();
        let has_beginning = text.match_indices(PREFIX).any(|(start, _)| digits_from(start) >= REVEALING_DIGITS_MIN);
        has_beginning || Self::find_in(text).is_ok()
    }

    fn decode(digits: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(digits).ok()?;
        let (content, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        let (authority, rest) = content.split_first_chunk()?;
        let (secret, addresses) = rest.split_first_chunk()?;
        let addresses = str::from_utf8(addresses).ok()?.split(',').map(str::to_owned).collect();
        let is_intact = Digest::of(content).0.starts_with(checksum);
        is_intact.then_some(Self { authority: Digest(*authority), secret: *secret, addresses })
    }
}

fn is_digit(letter: &char) -> bool {
    letter.is_ascii_alphanumeric() || "-_".contains(*letter)
}

impl fmt::Display for Token {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [&self.authority.0[..], &self.secret, self.addresses.join(",").as_bytes()].concat();
        bytes.extend(&Digest::of(&bytes).0[..CHECKSUM_BYTES]);
        write!(formatter, "{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> Token {
        Token::new(Digest::of(b"a"), vec!["10.0.0.1:2380".to_owned(), "[::1]:2380".to_owned()]).expect("made")
    }

    #[test]
    fn a_token_is_read_as_people_save_it() {
        let token = token();
        let text = token.to_string();
        let (start, end) = text.split_at(60);
        let utf16: String = text.chars().flat_map(|letter| [letter, '\0']).collect();
        for saved in [
            format!("\u{feff}{text}\r\n"),
            format!("Run this:\n\n  kvorum join {text}\n\nThe token expires."),
            format!("\"{text}\""),
            format!("{start}\n  {end}"),
            format!("\u{fffd}\u{fffd}{utf16}"),
        ] {
            assert!(Token::find_in(&saved) == Ok(token.clone()), "{saved:?}");
        }
    }

    #[test]
    fn the_beginning_of_a_token_reveals_it_but_a_host_name_does_not() {
        assert!(Token::is_revealed_by(&format!("--name={}", &token().to_string()[..70])));
        assert!(!Token::is_revealed_by(&format!("https://{PREFIX:a<63}.example.com:2380")));
    }

    #[test]
    fn a_token_that_is_broken_into_short_lines_is_revealed() {
        let text = token().to_string();
        let (start, end) = text.split_at(40);
        assert!(Token::is_revealed_by(&format!("{start}\n{end}")));
    }

    #[test]
    fn a_token_that_is_cut_or_mistyped_is_not_used() {
        let text = token().to_string();
        for position in PREFIX.len()..text.len() {
            let (start, rest) = text.split_at(position);
            let mistyped = format!("{start}{}{}", if rest.starts_with('A') { 'B' } else { 'A' }, &rest[1..]);
            assert_eq!(
                [start, &mistyped].map(|text| Token::find_in(text).err()),
                [const { Some(TokenError::Damaged) }; 2]
            );
        }
        assert_eq!(Token::find_in("").err(), Some(TokenError::Missing));
    }
}

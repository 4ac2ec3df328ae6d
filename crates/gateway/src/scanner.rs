//! Finds the end of a JSON value in data that arrive in chunks. Invalid JSON causes the same error texts as Go's
//! `encoding/json`, which reads request bodies in etcd.
//!
//! A [`Token`] reads one string, number or word. Between tokens, a [`Slot`] for each open array or object says what may
//! follow.

use kvorum_base::golang::printable;

/// Go's limit for nested objects and arrays.
const DEPTH_MAX: usize = 10_000;

/// Result of scanning one chunk.
#[derive(Debug, PartialEq, Eq)]
pub enum Scanned {
    /// The value is not complete, or has not started yet.
    More,
    /// The value ends before this byte of the chunk.
    End(usize),
    Invalid(SyntaxError),
}

/// Why text is not JSON, in Go's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    /// A byte, and where it was found.
    #[error("invalid character {} {context}", quoted(*.0), context = .1)]
    Character(u8, &'static str),
    #[error("invalid character {} in literal {word} (expecting {})", quoted(*.byte), quoted(*.letter))]
    Literal { byte: u8, word: &'static str, letter: u8 },
    #[error("unexpected EOF")]
    IncompleteStream,
    #[error("unexpected end of JSON input")]
    IncompleteText,
}

/// What the grammar allows next in one array or object.
#[derive(Clone, Copy)]
enum Slot {
    FirstElement,
    Element,
    AfterElement,
    FirstName,
    Name,
    Colon,
    MemberValue,
    AfterMember,
}

impl Slot {
    /// How an error describes an unexpected byte in this slot.
    fn context(self) -> &'static str {
        match self {
            Self::FirstElement | Self::Element | Self::MemberValue => "looking for beginning of value",
            Self::FirstName | Self::Name => "looking for beginning of object key string",
            Self::Colon => "after object key",
            Self::AfterElement => "after array element",
            Self::AfterMember => "after object key:value pair",
        }
    }
}

/// A token whose first byte has been read. It may continue in the next chunk.
enum Token {
    Text(Text),
    Number(Number),
    /// `true`, `false` or `null`, and the number of its letters that have been read.
    Word(&'static str, usize),
}

impl Token {
    fn beginning_with(byte: u8) -> Option<Self> {
        match byte {
            b'"' => Some(Self::Text(Text::default())),
            b'-' | b'0'..=b'9' => Some(Self::Number(Number { last: byte, ..Number::default() })),
            _ => ["true", "false", "null"]
                .into_iter()
                .find(|word| word.as_bytes()[0] == byte)
                .map(|word| Self::Word(word, 1)),
        }
    }

    /// Returns how many of `bytes` belong to the token, or `None` if the token continues after them.
    fn read(&mut self, bytes: &[u8]) -> Result<Option<usize>, SyntaxError> {
        match self {
            Self::Text(text) => text.read(bytes),
            Self::Number(number) => number.read(bytes),
            Self::Word(word, length) => {
                let missing = &word.as_bytes()[*length..];
                if let Some((&byte, &letter)) = bytes.iter().zip(missing).find(|(byte, letter)| byte != letter) {
                    return Err(SyntaxError::Literal { byte, word, letter });
                }
                *length += bytes.len();
                Ok((bytes.len() >= missing.len()).then_some(missing.len()))
            }
        }
    }
}

/// The progress within a string.
#[derive(Default)]
struct Text {
    after_backslash: bool,
    /// The hexadecimal digits that a `\u` escape still needs.
    digits_missing: u8,
}

impl Text {
    fn read(&mut self, bytes: &[u8]) -> Result<Option<usize>, SyntaxError> {
        let mut index = 0;
        loop {
            if !self.after_backslash && self.digits_missing == 0 {
                // Nearly all of a long body is plain text in strings.
                index += bytes[index..].iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | 0..b' ')).count();
            }
            let Some(&byte) = bytes.get(index) else { return Ok(None) };
            index += 1;

            let (is_valid, context) = if self.digits_missing > 0 {
                self.digits_missing -= 1;
                (byte.is_ascii_hexdigit(), "in \\u hexadecimal character escape")
            } else if std::mem::take(&mut self.after_backslash) {
                self.digits_missing = if byte == b'u' { 4 } else { 0 };
                (br#""\/bfnrtu"#.contains(&byte), "in string escape code")
            } else if byte == b'"' {
                return Ok(Some(index));
            } else {
                self.after_backslash = true;
                (byte == b'\\', "in string literal")
            };
            if !is_valid {
                return Err(SyntaxError::Character(byte, context));
            }
        }
    }
}

/// The progress within a number.
#[derive(Default)]
struct Number {
    last: u8,
    /// Whether two digits have followed each other. Before that, an integer part that ends with 0 is a leading zero.
    has_several_digits: bool,
    has_fraction: bool,
    has_exponent: bool,
}

impl Number {
    fn read(&mut self, bytes: &[u8]) -> Result<Option<usize>, SyntaxError> {
        for (index, &byte) in bytes.iter().enumerate() {
            if !self.continues_with(byte) {
                return if self.is_complete() { Ok(Some(index)) } else { Err(self.missing_digit(byte)) };
            }
            self.has_several_digits |= byte.is_ascii_digit() && self.last.is_ascii_digit();
            self.has_fraction |= byte == b'.';
            self.has_exponent |= byte.eq_ignore_ascii_case(&b'e');
            self.last = byte;
        }
        Ok(None)
    }

    fn continues_with(&self, byte: u8) -> bool {
        let is_integer = !self.has_fraction && !self.has_exponent;
        match byte {
            b'0'..=b'9' => !is_integer || self.has_several_digits || self.last != b'0',
            b'.' => is_integer && self.is_complete(),
            b'e' | b'E' => !self.has_exponent && self.is_complete(),
            b'+' | b'-' => self.last.eq_ignore_ascii_case(&b'e'),
            _ => false,
        }
    }

    fn is_complete(&self) -> bool {
        self.last.is_ascii_digit()
    }

    fn missing_digit(&self, found: u8) -> SyntaxError {
        let context = match (self.has_exponent, self.has_fraction) {
            (true, _) => "in exponent of numeric literal",
            (false, true) => "after decimal point in numeric literal",
            (false, false) => "in numeric literal",
        };
        SyntaxError::Character(found, context)
    }
}

/// Scans one value at a time, and is ready for the next value after each.
#[derive(Default)]
pub struct Scanner {
    /// One slot for each open array or object, the innermost last.
    open: Vec<Slot>,
    token: Option<Token>,
}

impl Scanner {
    /// Scans the next chunk up to the end of a value.
    pub fn scan(&mut self, chunk: &[u8]) -> Scanned {
        self.find_end(chunk).map_or_else(Scanned::Invalid, |end| end.map_or(Scanned::More, Scanned::End))
    }

    /// Call at the end of the body, which completes a number. Returns false if there was no value.
    pub fn finish(&mut self) -> Result<bool, SyntaxError> {
        match (&self.open[..], &self.token) {
            ([], None) => Ok(false),
            ([], Some(Token::Number(number))) if number.is_complete() => Ok(self.token.take().is_some()),
            _ => Err(SyntaxError::IncompleteStream),
        }
    }

    fn find_end(&mut self, chunk: &[u8]) -> Result<Option<usize>, SyntaxError> {
        let mut rest = chunk;
        loop {
            if let Some(token) = &mut self.token {
                let Some(length) = token.read(rest)? else { return Ok(None) };
                rest = &rest[length..];
                self.token = None;
            } else {
                let Some(start) = rest.iter().position(|byte| !is_space(*byte)) else { return Ok(None) };
                self.follow_grammar(rest[start])?;
                rest = &rest[start + 1..];
            }
            if self.open.is_empty() && self.token.is_none() {
                return Ok(Some(chunk.len() - rest.len()));
            }
        }
    }

    /// Takes a punctuation mark, or the first byte of a token.
    fn follow_grammar(&mut self, byte: u8) -> Result<(), SyntaxError> {
        let Some(slot) = self.open.last_mut() else { return self.enter(byte) };
        let (next, begins_value) = match (*slot, byte) {
            (Slot::FirstElement | Slot::AfterElement, b']') | (Slot::FirstName | Slot::AfterMember, b'}') => {
                self.open.pop();
                return Ok(());
            }
            (Slot::FirstElement | Slot::Element, _) => (Slot::AfterElement, true),
            (Slot::AfterElement, b',') => (Slot::Element, false),
            (Slot::FirstName | Slot::Name, b'"') => (Slot::Colon, true),
            (Slot::Colon, b':') => (Slot::MemberValue, false),
            (Slot::MemberValue, _) => (Slot::AfterMember, true),
            (Slot::AfterMember, b',') => (Slot::Name, false),
            _ => return Err(SyntaxError::Character(byte, slot.context())),
        };
        *slot = next;
        if begins_value { self.enter(byte) } else { Ok(()) }
    }

    /// Opens the array, object or token that begins with `byte`.
    fn enter(&mut self, byte: u8) -> Result<(), SyntaxError> {
        let invalid = |context| SyntaxError::Character(byte, context);
        match byte {
            b'[' | b'{' if self.open.len() >= DEPTH_MAX => return Err(invalid("exceeded max depth")),
            b'[' => self.open.push(Slot::FirstElement),
            b'{' => self.open.push(Slot::FirstName),
            _ => self.token = Some(Token::beginning_with(byte).ok_or(invalid(Slot::Element.context()))?),
        }
        Ok(())
    }
}

fn is_space(byte: u8) -> bool {
    b" \t\r\n".contains(&byte)
}

/// Checks that `text` is one JSON value, as Go's `json.Unmarshal` does first.
pub fn check(text: &[u8]) -> Result<(), SyntaxError> {
    let mut scanner = Scanner::default();
    let end = match scanner.scan(text) {
        Scanned::Invalid(reason) => return Err(reason),
        Scanned::End(end) => end,
        Scanned::More => match scanner.finish() {
            Ok(true) => return Ok(()),
            _ => return Err(SyntaxError::IncompleteText),
        },
    };
    match text[end..].iter().find(|byte| !is_space(**byte)) {
        Some(byte) => Err(SyntaxError::Character(*byte, "after top-level value")),
        None => Ok(()),
    }
}

/// Splits `text` after the JSON number with which it begins.
pub fn split_number(text: &str) -> Option<(&str, &str)> {
    let (first, rest) = text.as_bytes().split_first()?;
    let Token::Number(mut number) = Token::beginning_with(*first)? else { return None };
    let length = 1 + number.read(rest).ok()?.unwrap_or(rest.len());
    number.is_complete().then(|| text.split_at(length))
}

/// A byte as the error texts show it: in single quotes, with Go's escapes.
fn quoted(byte: u8) -> String {
    let backslash = if br"'\".contains(&byte) { "\\" } else { "" };
    format!("'{backslash}{}'", printable(&char::from(byte).to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result of Go's `json.Decoder` for a complete body: the first value, or an error.
    fn first(body: &str) -> Result<&str, SyntaxError> {
        let mut scanner = Scanner::default();
        match scanner.scan(body.as_bytes()) {
            Scanned::End(end) => Ok(body[..end].trim_start()),
            Scanned::Invalid(error) => Err(error),
            Scanned::More => scanner.finish().map(|_| body.trim()),
        }
    }

    #[test]
    fn values_end_where_go_ends_them() {
        for (body, value) in [
            ("", ""),
            (" \n", ""),
            (r#" {"a":[1,-0.5e+3,true,null,"\"}\u00e9"]} x"#, r#"{"a":[1,-0.5e+3,true,null,"\"}\u00e9"]}"#),
            ("12 34", "12"),
            ("12", "12"),
            ("[]{}", "[]"),
            (r#""a"b"#, r#""a""#),
        ] {
            assert_eq!(first(body), Ok(value));
        }
    }

    /// The expected texts are from Go's decoder.
    #[test]
    fn error_texts_are_those_of_go() {
        for (body, error) in [
            ("{", "unexpected EOF"),
            ("tru", "unexpected EOF"),
            ("-", "unexpected EOF"),
            ("x", "invalid character 'x' looking for beginning of value"),
            ("\u{e9}", "invalid character '\u{c3}' looking for beginning of value"),
            ("{a", "invalid character 'a' looking for beginning of object key string"),
            (r#"{"a",1}"#, "invalid character ',' after object key"),
            (r#"{"a":1 "b""#, r#"invalid character '"' after object key:value pair"#),
            ("[1;", "invalid character ';' after array element"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            (r#"{"a":1,}"#, "invalid character '}' looking for beginning of object key string"),
            ("\"a\n\"", r"invalid character '\n' in string literal"),
            (r#""\x""#, "invalid character 'x' in string escape code"),
            (r#""\u00g0""#, r"invalid character 'g' in \u hexadecimal character escape"),
            ("trux", "invalid character 'x' in literal true (expecting 'e')"),
            ("-a", "invalid character 'a' in numeric literal"),
            ("1.a", "invalid character 'a' after decimal point in numeric literal"),
            ("1ea", "invalid character 'a' in exponent of numeric literal"),
            ("'a'", r"invalid character '\'' looking for beginning of value"),
        ] {
            assert_eq!(first(body).map_err(|error| error.to_string()), Err(error.to_owned()), "{body}");
        }
        assert_eq!(first(&"[".repeat(10_000)), Err(SyntaxError::IncompleteStream));
        assert_eq!(
            first(&"[".repeat(10_001)).map_err(|error| error.to_string()),
            Err("invalid character '[' exceeded max depth".to_owned())
        );
    }

    #[test]
    fn chunk_boundaries_make_no_difference() {
        let body = br#" {"a":[{},[],"x\\",1.5e3,false]} "#;
        for cut in 0..body.len() {
            let mut scanner = Scanner::default();
            let (first, second) = body.split_at(cut);
            match scanner.scan(first) {
                Scanned::End(end) => assert_eq!(end, body.len() - 1),
                Scanned::More => assert_eq!(scanner.scan(second), Scanned::End(body.len() - 1 - cut)),
                Scanned::Invalid(error) => panic!("{error}"),
            }
        }
    }

    #[test]
    fn a_whole_text_must_be_one_value() {
        for valid in ["{}", " [1, 2] \n", "7", "null"] {
            assert_eq!(check(valid.as_bytes()), Ok(()), "{valid}");
        }
        for (invalid, reason) in [
            ("", "unexpected end of JSON input"),
            (r#"{"a""#, "unexpected end of JSON input"),
            ("-", "unexpected end of JSON input"),
            ("{} x", "invalid character 'x' after top-level value"),
            ("{x}", "invalid character 'x' looking for beginning of object key string"),
        ] {
            assert_eq!(
                check(invalid.as_bytes()).map_err(|error| error.to_string()),
                Err(reason.to_owned()),
                "{invalid}"
            );
        }
    }
}

//! Finds the end of a JSON value in data that arrive in chunks. Invalid JSON causes the same error texts as Go's
//! `encoding/json`, which reads request bodies in etcd.

use kvorum_base::golang::quote;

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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Within {
    ObjectKey,
    ObjectValue,
    Array,
}

#[derive(Clone, Copy)]
enum Expected {
    Value,
    /// After `[`.
    ValueOrEnd,
    Key,
    /// After `{`.
    KeyOrEnd,
    /// A comma, a colon, or the end of the array or object.
    Next,
    InString,
    Escape,
    /// This number of hexadecimal digits.
    EscapeDigits(u8),
    /// The remaining letters of `true`, `false` or `null`.
    Literal(&'static str, usize),
    Minus,
    /// After a leading zero.
    Zero,
    Digits,
    Point,
    FractionDigits,
    Exponent,
    ExponentSign,
    ExponentDigits,
}

/// Scans one value at a time; ready for the next one after each.
pub struct Scanner {
    expected: Expected,
    open: Vec<Within>,
    has_begun: bool,
}

impl Default for Scanner {
    fn default() -> Self {
        Self { expected: Expected::Value, open: Vec::new(), has_begun: false }
    }
}

impl Scanner {
    /// Scans the next chunk up to the end of a value.
    pub fn scan(&mut self, chunk: &[u8]) -> Scanned {
        let mut index = 0;
        while let Some(byte) = chunk.get(index) {
            match self.step(*byte) {
                Ok(Step::Continue) => index += 1,
                Ok(Step::EndBefore) => return self.end(index),
                Ok(Step::EndWith) => return self.end(index + 1),
                Err(error) => return Scanned::Invalid(error),
            }
            if matches!(self.expected, Expected::InString) {
                // Nearly all of a long body is in strings.
                let is_plain = |byte: &&u8| !matches!(byte, b'"' | b'\\' | 0..b' ');
                index += chunk[index..].iter().take_while(is_plain).count();
            }
        }
        Scanned::More
    }

    /// Call at the end of the body, which completes a number. Returns false if there was no value.
    pub fn finish(&mut self) -> Result<bool, SyntaxError> {
        if !self.has_begun {
            return Ok(false);
        }
        match self.step(b' ') {
            Ok(Step::EndBefore) => Ok(true),
            _ => Err(SyntaxError::IncompleteStream),
        }
    }

    fn end(&mut self, index: usize) -> Scanned {
        *self = Self::default();
        Scanned::End(index)
    }

    fn step(&mut self, byte: u8) -> Result<Step, SyntaxError> {
        use Expected as E;
        let is_space = matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
        match self.expected {
            E::Value | E::ValueOrEnd | E::Key | E::KeyOrEnd | E::Next if is_space => return Ok(Step::Continue),
            E::ValueOrEnd if byte == b']' => return Ok(self.close()),
            E::Value | E::ValueOrEnd => return self.begin_value(byte),
            E::KeyOrEnd if byte == b'}' => return Ok(self.close()),
            E::Key | E::KeyOrEnd if byte == b'"' => self.expected = E::InString,
            E::Key | E::KeyOrEnd => {
                return Err(SyntaxError::Character(byte, "looking for beginning of object key string"));
            }
            E::Next => return self.after_value(byte),
            E::InString => match byte {
                b'"' => return Ok(self.end_value()),
                b'\\' => self.expected = E::Escape,
                0..b' ' => return Err(SyntaxError::Character(byte, "in string literal")),
                _ => {}
            },
            E::Escape => match byte {
                b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"' => self.expected = E::InString,
                b'u' => self.expected = E::EscapeDigits(4),
                _ => return Err(SyntaxError::Character(byte, "in string escape code")),
            },
            E::EscapeDigits(_) if !byte.is_ascii_hexdigit() => {
                return Err(SyntaxError::Character(byte, "in \\u hexadecimal character escape"));
            }
            E::EscapeDigits(1) => self.expected = E::InString,
            E::EscapeDigits(left) => self.expected = E::EscapeDigits(left - 1),
            E::Literal(word, at) => {
                let letter = word.as_bytes()[at];
                if byte != letter {
                    return Err(SyntaxError::Literal { byte, word, letter });
                }
                if at + 1 == word.len() {
                    return Ok(self.end_value());
                }
                self.expected = E::Literal(word, at + 1);
            }
            E::Minus => match byte {
                b'0' => self.expected = E::Zero,
                b'1'..=b'9' => self.expected = E::Digits,
                _ => return Err(SyntaxError::Character(byte, "in numeric literal")),
            },
            E::Digits if byte.is_ascii_digit() => {}
            E::Zero | E::Digits if byte == b'.' => self.expected = E::Point,
            E::Point if !byte.is_ascii_digit() => {
                return Err(SyntaxError::Character(byte, "after decimal point in numeric literal"));
            }
            E::Point => self.expected = E::FractionDigits,
            E::FractionDigits if byte.is_ascii_digit() => {}
            E::Zero | E::Digits | E::FractionDigits if matches!(byte, b'e' | b'E') => self.expected = E::Exponent,
            E::Exponent if matches!(byte, b'+' | b'-') => self.expected = E::ExponentSign,
            E::Exponent | E::ExponentSign if !byte.is_ascii_digit() => {
                return Err(SyntaxError::Character(byte, "in exponent of numeric literal"));
            }
            E::Exponent | E::ExponentSign => self.expected = E::ExponentDigits,
            E::ExponentDigits if byte.is_ascii_digit() => {}
            E::Zero | E::Digits | E::FractionDigits | E::ExponentDigits => return self.after_number(byte),
        }
        Ok(Step::Continue)
    }

    fn begin_value(&mut self, byte: u8) -> Result<Step, SyntaxError> {
        self.has_begun = true;
        self.expected = match byte {
            b'{' => self.open(byte, Within::ObjectKey, Expected::KeyOrEnd)?,
            b'[' => self.open(byte, Within::Array, Expected::ValueOrEnd)?,
            b'"' => Expected::InString,
            b'-' => Expected::Minus,
            b'0' => Expected::Zero,
            b'1'..=b'9' => Expected::Digits,
            b't' => Expected::Literal("true", 1),
            b'f' => Expected::Literal("false", 1),
            b'n' => Expected::Literal("null", 1),
            _ => return Err(SyntaxError::Character(byte, "looking for beginning of value")),
        };
        Ok(Step::Continue)
    }

    fn open(&mut self, byte: u8, within: Within, expected: Expected) -> Result<Expected, SyntaxError> {
        self.open.push(within);
        if self.open.len() > DEPTH_MAX { Err(SyntaxError::Character(byte, "exceeded max depth")) } else { Ok(expected) }
    }

    fn close(&mut self) -> Step {
        self.open.pop();
        self.end_value()
    }

    fn end_value(&mut self) -> Step {
        self.expected = Expected::Next;
        if self.open.is_empty() { Step::EndWith } else { Step::Continue }
    }

    /// A number ends at the first byte that is not part of it.
    fn after_number(&mut self, byte: u8) -> Result<Step, SyntaxError> {
        self.expected = Expected::Next;
        if self.open.is_empty() {
            return Ok(Step::EndBefore);
        }
        if matches!(byte, b' ' | b'\t' | b'\r' | b'\n') { Ok(Step::Continue) } else { self.after_value(byte) }
    }

    fn after_value(&mut self, byte: u8) -> Result<Step, SyntaxError> {
        let Some(within) = self.open.last_mut() else { return Ok(Step::EndBefore) };
        match (*within, byte) {
            (Within::ObjectKey, b':') => {
                *within = Within::ObjectValue;
                self.expected = Expected::Value;
            }
            (Within::ObjectValue, b',') => {
                *within = Within::ObjectKey;
                self.expected = Expected::Key;
            }
            (Within::Array, b',') => self.expected = Expected::Value,
            (Within::ObjectValue, b'}') | (Within::Array, b']') => return Ok(self.close()),
            (Within::ObjectKey, _) => return Err(SyntaxError::Character(byte, "after object key")),
            (Within::ObjectValue, _) => return Err(SyntaxError::Character(byte, "after object key:value pair")),
            (Within::Array, _) => return Err(SyntaxError::Character(byte, "after array element")),
        }
        Ok(Step::Continue)
    }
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
    match text[end..].iter().find(|byte| !matches!(byte, b' ' | b'\t' | b'\r' | b'\n')) {
        Some(byte) => Err(SyntaxError::Character(*byte, "after top-level value")),
        None => Ok(()),
    }
}

enum Step {
    Continue,
    /// The value ended before this byte.
    EndBefore,
    /// The value ended with this byte.
    EndWith,
}

/// Quotes a byte like Go in these errors.
fn quoted(byte: u8) -> String {
    match byte {
        b'\'' => r"'\''".to_owned(),
        b'"' => "'\"'".to_owned(),
        _ => {
            let text = quote(char::from(byte).to_string());
            format!("'{}'", &text[1..text.len() - 1])
        }
    }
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

//! JSON as Go's `encoding/json` writes it: fields in the order they are added, zero values omitted, bytes in base64,
//! HTML characters escaped.

use core::fmt::NumBuffer;
use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Room for a key with its revisions and a short value, so that most objects need one allocation.
const USUAL_OBJECT_BYTES: usize = 128;

/// Builder for a JSON object. Zero and empty values are omitted unless the method's name begins with `always_`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Object(String);

impl Object {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a field whose value is already JSON text.
    #[must_use]
    pub fn raw(self, name: &str, json: &str) -> Self {
        self.field(name, |text| text.push_str(json))
    }

    fn field(mut self, name: &str, push_value: impl FnOnce(&mut String)) -> Self {
        if self.0.is_empty() {
            self.0.reserve(USUAL_OBJECT_BYTES);
        } else {
            self.0.push(',');
        }
        push_string(&mut self.0, name, true);
        self.0.push(':');
        push_value(&mut self.0);
        self
    }

    #[must_use]
    pub fn number(self, name: &str, value: impl Into<i128>) -> Self {
        match value.into() {
            0 => self,
            value => self.always_number(name, value),
        }
    }

    #[must_use]
    pub fn always_number(self, name: &str, value: impl Into<i128>) -> Self {
        self.raw(name, value.into().format_into(&mut NumBuffer::new()))
    }

    #[must_use]
    pub fn truth(self, name: &str, value: bool) -> Self {
        if value { self.raw(name, "true") } else { self }
    }

    #[must_use]
    pub fn always_truth(self, name: &str, value: bool) -> Self {
        self.raw(name, if value { "true" } else { "false" })
    }

    #[must_use]
    pub fn text(self, name: &str, value: &str) -> Self {
        if value.is_empty() { self } else { self.always_text(name, value) }
    }

    #[must_use]
    pub fn always_text(self, name: &str, value: &str) -> Self {
        self.field(name, |text| push_string(text, value, true))
    }

    #[must_use]
    pub fn bytes(self, name: &str, value: &[u8]) -> Self {
        if value.is_empty() { self } else { self.field(name, |text| push_bytes(text, value)) }
    }

    #[must_use]
    pub fn object(self, name: &str, value: Option<Object>) -> Self {
        match value {
            Some(value) => self.raw(name, &value.finish()),
            None => self,
        }
    }

    #[must_use]
    pub fn list(self, name: &str, items: impl IntoIterator<Item = String>) -> Self {
        let mut items = items.into_iter().peekable();
        if items.peek().is_none() { self } else { self.field(name, |text| push_list(text, items)) }
    }

    /// Adds the fields of another object, as Go does for an embedded struct.
    #[must_use]
    pub fn embed(mut self, other: Option<Object>) -> Self {
        if let Some(Object(fields)) = other
            && !fields.is_empty()
        {
            if !self.0.is_empty() {
                self.0.push(',');
            }
            self.0.push_str(&fields);
        }
        self
    }

    #[must_use]
    pub fn finish(mut self) -> String {
        self.0.insert(0, '{');
        self.0 + "}"
    }
}

#[must_use]
pub fn list(items: impl IntoIterator<Item = String>) -> String {
    let mut text = String::new();
    push_list(&mut text, items);
    text
}

fn push_list(text: &mut String, items: impl IntoIterator<Item = String>) {
    text.push('[');
    for (position, item) in items.into_iter().enumerate() {
        if position > 0 {
            text.push(',');
        }
        text.push_str(&item);
    }
    text.push(']');
}

/// Formats a JSON string.
#[must_use]
pub fn text(value: &str) -> String {
    let mut text = String::new();
    push_string(&mut text, value, true);
    text
}

/// Formats bytes as a base64 string.
#[must_use]
pub fn bytes(value: &[u8]) -> String {
    let mut text = String::new();
    push_bytes(&mut text, value);
    text
}

fn push_bytes(text: &mut String, value: &[u8]) {
    text.push('"');
    STANDARD.encode_string(value, text);
    text.push('"');
}

/// Appends a string. `encoding/json` escapes what could be markup, `protojson` does not.
pub fn push_string(text: &mut String, value: &str, escapes_markup: bool) {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let (plain, rest) = value.split_at(value.bytes().take_while(is_plain).count());
    text.push('"');
    text.push_str(plain);
    for character in rest.chars() {
        match character {
            '\x08' => text.push_str("\\b"),
            '\x0c' => text.push_str("\\f"),
            _ if escapes_markup && is_markup(character) => push_unicode_escape(text, character),
            _ => push_escaped(text, character),
        }
    }
    text.push('"');
}

/// Adds the escapes of `encoding/json` to JSON from another encoder.
#[must_use]
pub fn escape_markup(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for character in json.chars() {
        if is_markup(character) { push_unicode_escape(&mut text, character) } else { text.push(character) }
    }
    text
}

fn is_markup(character: char) -> bool {
    matches!(character, '<' | '>' | '&' | '\u{2028}' | '\u{2029}')
}

/// Appends the contents of a JSON string, escaping only what JSON requires, as in etcd's log.
pub fn escape_into(text: &mut String, value: &str) {
    value.chars().for_each(|character| push_escaped(text, character));
}

fn push_escaped(text: &mut String, character: char) {
    match character {
        '"' | '\\' => text.extend(['\\', character]),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\t' => text.push_str("\\t"),
        '\0'..' ' => push_unicode_escape(text, character),
        _ => text.push(character),
    }
}

fn push_unicode_escape(text: &mut String, character: char) {
    let _ = write!(text, "\\u{:04x}", u32::from(character));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_match_the_output_of_go() {
        let inner = Object::new().number("x", 1);
        let object = Object::new()
            .number("zero", 0)
            .always_number("none", 0)
            .number("big", u64::MAX)
            .text("empty", "")
            .text("markup", "<a&b>\u{2028}\"\\\n\x01\x08")
            .bytes("value", b"hello")
            .truth("no", false)
            .object("inner", Some(inner.clone()))
            .list("nothing", [])
            .list("two", [inner.clone().finish(), text("t")])
            .embed(Some(inner));
        let expected = r#"{"none":0,"big":18446744073709551615,"markup":"\u003ca\u0026b\u003e\u2028\"\\\n\u0001\b","#
            .to_owned()
            + r#""value":"aGVsbG8=","inner":{"x":1},"two":[{"x":1},"t"],"x":1}"#;
        assert_eq!(object.finish(), expected);
    }

    #[test]
    fn bytes_are_base64() {
        for (value, expected) in [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg==")] {
            assert_eq!(bytes(value.as_bytes()), format!("\"{expected}\""));
        }
        assert_eq!(bytes(&[0xff, 0xfe, 0xfd]), "\"//79\"");
    }
}

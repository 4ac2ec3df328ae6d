//! Writes one line of the audit file: a JSON object without nesting except for lists of changes. Keys are bytes that a
//! client chose; the line is valid JSON whatever they are, and its length is limited.
//!
//! Every write has a line, so the common fields avoid `std::fmt`, which takes several times as long.

use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::escapes::escape_controls;
use crate::limits::AUDITED_KEY_BYTES_MAX;

/// An object that is being written. [`Self::end`] completes it.
#[must_use = "the object has no end yet"]
pub struct Object<'a> {
    out: &'a mut Vec<u8>,
    has_fields: bool,
}

impl<'a> Object<'a> {
    pub fn begin(out: &'a mut Vec<u8>) -> Self {
        out.push(b'{');
        Self { out, has_fields: false }
    }

    pub fn end(self) {
        self.out.push(b'}');
    }

    #[inline]
    fn name(&mut self, name: &str) -> &mut Vec<u8> {
        if std::mem::replace(&mut self.has_fields, true) {
            self.out.push(b',');
        }
        self.out.push(b'"');
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b"\":");
        self.out
    }

    pub fn text(&mut self, name: &str, text: &str) {
        if is_plain(text.as_bytes()) {
            return self.word(name, text);
        }
        let json = serde_json::to_string(text).expect("any text has a JSON form");
        self.name(name).extend_from_slice(escape_controls(&json).as_bytes());
    }

    /// A text of our own that needs no escapes.
    #[inline]
    pub fn word(&mut self, name: &str, word: &str) {
        quote(self.name(name), word.as_bytes());
    }

    #[inline]
    pub fn number(&mut self, name: &str, number: impl itoa::Integer) {
        push_number(self.name(name), number);
    }

    pub fn flag(&mut self, name: &str, flag: bool) {
        self.name(name).extend_from_slice(if flag { b"true" } else { b"false" });
    }

    /// The id of a member or a lease, as `kvorumctl` prints it.
    #[inline]
    pub fn id(&mut self, name: &str, id: u64) {
        let digits: [u8; 16] = std::array::from_fn(|place| b"0123456789abcdef"[(id >> (60 - 4 * place)) as usize & 15]);
        quote(self.name(name), &digits[(id | 1).leading_zeros() as usize / 4..]);
    }

    #[inline]
    pub fn address(&mut self, name: &str, address: SocketAddr) {
        let SocketAddr::V4(address) = address else { return self.word(name, &address.to_string()) };
        let out = self.name(name);
        out.push(b'"');
        for (octet, end) in address.ip().octets().into_iter().zip(*b"...:") {
            push_number(out, octet);
            out.push(end);
        }
        push_number(out, address.port());
        out.push(b'"');
    }

    /// Something that a client chose and that may be long: its beginning, and then its length as `NAME_bytes`. Bytes
    /// that are no UTF-8 are written as `NAME_base64`.
    pub fn bytes(&mut self, name: &str, bytes: &[u8]) {
        if bytes.len() <= AUDITED_KEY_BYTES_MAX && is_plain(bytes) {
            return quote(self.name(name), bytes);
        }
        let shown = &bytes[..bytes.len().min(AUDITED_KEY_BYTES_MAX)];
        match std::str::from_utf8(shown) {
            Ok(text) => self.text(name, text),
            // Cut within a character.
            Err(error) if error.error_len().is_none() && shown.len() < bytes.len() => {
                self.text(name, &String::from_utf8_lossy(&shown[..error.valid_up_to()]));
            }
            Err(_) => self.text(&format!("{name}_base64"), &STANDARD.encode(shown)),
        }
        if shown.len() < bytes.len() {
            self.number(&format!("{name}_bytes"), bytes.len());
        }
    }

    /// A list with one object for each item.
    pub fn list<T>(&mut self, name: &str, items: impl Iterator<Item = T>, write: impl Fn(T, &mut Object<'_>)) {
        self.name(name).push(b'[');
        for (index, item) in items.enumerate() {
            if index > 0 {
                self.out.push(b',');
            }
            let mut object = Object::begin(self.out);
            write(item, &mut object);
            object.end();
        }
        self.out.push(b']');
    }
}

/// Whether no byte needs an escape. Without an early exit, many are checked at once.
#[inline]
fn is_plain(bytes: &[u8]) -> bool {
    bytes.iter().fold(true, |all, byte| all & matches!(byte, b' '..=b'~') & (*byte != b'"') & (*byte != b'\\'))
}

#[inline]
fn quote(out: &mut Vec<u8>, plain: &[u8]) {
    out.push(b'"');
    out.extend_from_slice(plain);
    out.push(b'"');
}

#[inline]
fn push_number(out: &mut Vec<u8>, number: impl itoa::Integer) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn key(bytes: &[u8]) -> serde_json::Value {
        written(|object| object.bytes("key", bytes))
    }

    fn written(write: impl FnOnce(&mut Object<'_>)) -> serde_json::Value {
        let mut out = Vec::new();
        let mut object = Object::begin(&mut out);
        write(&mut object);
        object.end();
        assert!(!out.contains(&b'\n'));
        serde_json::from_slice(&out).expect("valid JSON")
    }

    #[test]
    fn ids_and_addresses_have_their_usual_form() {
        for id in [0, 1, 15, 16, 0x0e9e_05c5_2164_694d, u64::MAX] {
            assert_eq!(written(|object| object.id("id", id)), json!({ "id": format!("{id:x}") }));
        }
        for text in ["0.0.0.0:0", "10.255.0.7:65535", "[fe80::1]:2379"] {
            let address = text.parse().expect("an address");
            assert_eq!(written(|object| object.address("client", address)), json!({ "client": text }));
        }
    }

    #[test]
    fn any_key_is_valid_json() {
        for text in ["", "plain", "new\nline", "\"quoted\\\"", "\0\u{1}\u{7f}", "schlüssel 鍵"] {
            assert_eq!(key(text.as_bytes()), json!({ "key": text }));
        }
        assert_eq!(key(b"\xff\x00a"), json!({ "key_base64": "/wBh" }));
        // An incomplete character that was not cut here.
        assert_eq!(key(b"a\xc3"), json!({ "key_base64": "YcM=" }));
    }

    #[test]
    fn long_keys_are_cut_between_characters() {
        let long = format!("a{}", "ü".repeat(AUDITED_KEY_BYTES_MAX));
        let shown = &long[..AUDITED_KEY_BYTES_MAX - 1];
        assert_eq!(key(long.as_bytes()), json!({ "key": shown, "key_bytes": long.len() }));
        let longest = "k".repeat(1024);
        assert_eq!(key(longest.as_bytes()), json!({ "key": longest }));
        assert_eq!(key(&[b'k'; 1025]), json!({ "key": longest, "key_bytes": 1025 }));
        let odd = vec![0xff; 1 << 20];
        let shown = STANDARD.encode(&odd[..AUDITED_KEY_BYTES_MAX]);
        assert_eq!(key(&odd), json!({ "key_base64": shown, "key_bytes": 1 << 20 }));
    }
}

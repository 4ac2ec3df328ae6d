//! Writes and reads quoted text like Go's `%q`.

use std::io::Write as _;
use std::sync::OnceLock;

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

use crate::ids::hex_digits;

/// Quotes text like Go's `strconv.Quote`: invalid UTF-8 becomes `\xNN`, and unprintable characters are escaped.
#[must_use]
pub fn quote(bytes: impl AsRef<[u8]>) -> String {
    let mut text = Vec::new();
    append_quoted(&mut text, bytes.as_ref());
    String::from_utf8(text).expect("invalid bytes are escaped")
}

/// Appends what [`quote`] returns.
pub fn append_quoted(text: &mut Vec<u8>, bytes: &[u8]) {
    text.push(b'"');
    for chunk in bytes.utf8_chunks() {
        append_escaping(text, chunk.valid(), |character| matches!(character, '"' | '\\') || !is_printable(character));
        append_hex_escaped(text, chunk.invalid());
    }
    text.push(b'"');
}

/// Appends `\xNN` for each byte.
pub fn append_hex_escaped(text: &mut Vec<u8>, bytes: &[u8]) {
    text.extend(bytes.iter().map(|byte| hex_digits(*byte)).flat_map(|[high, low]| [b'\\', b'x', high, low]));
}

/// Escapes unprintable characters like [`quote`], and keeps all others: text from elsewhere, which must not control a
/// terminal.
#[must_use]
pub fn printable(text: &str) -> String {
    let mut printable = Vec::with_capacity(text.len());
    append_escaping(&mut printable, text, |character| !is_printable(character));
    String::from_utf8(printable).expect("whole characters are replaced")
}

fn append_escaping(text: &mut Vec<u8>, source: &str, needs_escape: impl Fn(char) -> bool) {
    let mut copied = 0;
    for (position, character) in source.char_indices().filter(|(_, character)| needs_escape(*character)) {
        text.extend_from_slice(&source.as_bytes()[copied..position]);
        append_escape(text, character);
        copied = position + character.len_utf8();
    }
    text.extend_from_slice(&source.as_bytes()[copied..]);
}

fn append_escape(text: &mut Vec<u8>, character: char) {
    let letter = match character {
        '"' | '\\' => character as u8,
        '\x07' => b'a',
        '\x08' => b'b',
        '\x0c' => b'f',
        '\n' => b'n',
        '\r' => b'r',
        '\t' => b't',
        '\x0b' => b'v',
        ..='\x7f' => return append_hex_escaped(text, &[character as u8]),
        ..='\u{ffff}' => return write!(text, "\\u{:04x}", u32::from(character)).expect("a vector takes every byte"),
        _ => return write!(text, "\\U{:08x}", u32::from(character)).expect("a vector takes every byte"),
    };
    text.extend([b'\\', letter]);
}

/// Go's `IsPrint`: letters, marks, numbers, punctuation, symbols and the ASCII space.
#[inline]
fn is_printable(character: char) -> bool {
    /// One bit for each character of Unicode's first two planes, which hold most scripts and the emoji. A search in
    /// Unicode's table would take most of the time of quoting, so each word is computed at its first use.
    static PRINTABLE: [OnceLock<u64>; 0x2_0000 / 64] = [const { OnceLock::new() }; _];

    if character.is_ascii() {
        return !character.is_ascii_control();
    }
    let (word, bit) = (u32::from(character) / 64, u32::from(character) % 64);
    let Some(bits) = PRINTABLE.get(word as usize) else { return is_visible(character) };
    let visible = (0..64).filter(|bit| char::from_u32(word * 64 + bit).is_some_and(is_visible));
    bits.get_or_init(|| visible.map(|bit| 1 << bit).sum()) & (1 << bit) != 0
}

fn is_visible(character: char) -> bool {
    !matches!(character.general_category_group(), GeneralCategoryGroup::Separator | GeneralCategoryGroup::Other)
}

/// Why quoted text cannot be read, in Go's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnquoteError {
    #[error("expected quoted string")]
    NotQuoted,
    #[error("unexpected EOF")]
    Unterminated,
    #[error("invalid syntax")]
    Syntax,
}

/// Parses the quoted text at the start of `text`, as `%q` in Go's `Sscanf` does, and returns it with the remaining
/// text. Accepts double quotes with escapes, and backquotes without.
pub fn unquote_first(text: &str) -> Result<(Vec<u8>, &str), UnquoteError> {
    if let Some(rest) = text.strip_prefix('`') {
        let (raw, after) = rest.split_once('`').ok_or(UnquoteError::Unterminated)?;
        return Ok((raw.replace('\r', "").into_bytes(), after));
    }
    let rest = text.strip_prefix('"').ok_or(UnquoteError::NotQuoted)?;
    let mut bytes = Vec::new();
    let mut characters = rest.char_indices();
    while let Some((position, character)) = characters.next() {
        match character {
            '"' => return Ok((bytes, &rest[position + 1..])),
            '\n' => return Err(UnquoteError::Syntax),
            '\\' => unescape(&mut characters, &mut bytes).ok_or(UnquoteError::Syntax)?,
            _ => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    Err(UnquoteError::Unterminated)
}

fn unescape(characters: &mut std::str::CharIndices<'_>, bytes: &mut Vec<u8>) -> Option<()> {
    let (_, character) = characters.next()?;
    let simple = match character {
        'a' => 0x07,
        'b' => 0x08,
        'f' => 0x0c,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 0x0b,
        '\\' => b'\\',
        '"' => b'"',
        'x' => u8::try_from(digits(characters, 2, 16, 0)?).ok()?,
        '0'..='7' => u8::try_from(digits(characters, 2, 8, character.to_digit(8)?)?).ok()?,
        'u' | 'U' => {
            let count = if character == 'u' { 4 } else { 8 };
            let character = char::from_u32(digits(characters, count, 16, 0)?)?;
            bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
            return Some(());
        }
        _ => return None,
    };
    bytes.push(simple);
    Some(())
}

fn digits(characters: &mut std::str::CharIndices<'_>, count: usize, radix: u32, first: u32) -> Option<u32> {
    let mut value = first;
    for _ in 0..count {
        value = value.checked_mul(radix)? + characters.next()?.1.to_digit(radix)?;
    }
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_quoted_like_in_go() {
        let cases: [(&[u8], &str); 9] = [
            (b"plain", r#""plain""#),
            (b"a\"b\\c", r#""a\"b\\c""#),
            (b"\x00\x07\n\t\x1b\x7f", r#""\x00\a\n\t\x1b\x7f""#),
            (b"\xff\xc3", r#""\xff\xc3""#),
            ("käse €".as_bytes(), "\"käse €\""),
            ("e\u{301}\u{301}".as_bytes(), "\"e\u{301}\u{301}\""),
            ("\u{a0}\u{200b}\u{fffd}".as_bytes(), "\"\\u00a0\\u200b\u{fffd}\""),
            ("\u{e000}\u{10ffff}".as_bytes(), "\"\\ue000\\U0010ffff\""),
            ("\u{80}'".as_bytes(), "\"\\u0080'\""),
        ];
        for (bytes, text) in cases {
            assert_eq!(quote(bytes), text);
        }
    }

    #[test]
    fn the_remembered_verdicts_are_those_of_unicodes_table() {
        for character in '\0'..'\u{20100}' {
            assert_eq!(is_printable(character), character == ' ' || is_visible(character), "{character:?}");
        }
    }

    #[test]
    fn printable_text_cannot_control_a_terminal() {
        assert_eq!(printable("a\"b\\c käse"), "a\"b\\c käse");
        assert_eq!(printable("\x1b[2J\r\n\u{9b}31m\u{202e}"), r"\x1b[2J\r\n\u009b31m\u202e");
    }

    #[test]
    fn quoted_text_round_trips() {
        for bytes in [&b"plain"[..], b"a\"b\\c", b"\x00\x07\n\xff", "käse\u{200b}\u{10ffff}".as_bytes()] {
            let quoted = quote(bytes) + " rest";
            assert_eq!(unquote_first(&quoted), Ok((bytes.to_vec(), " rest")));
        }
        assert_eq!(unquote_first("`a\\n`) x"), Ok((b"a\\n".to_vec(), ") x")));
        assert_eq!(unquote_first("\"\\101\\x41\""), Ok((b"AA".to_vec(), "")));
        for text in ["", "plain", "\"open", "\"\\q\"", "\"\\x4\"", "\"\\u12\"", "\"\\400\"", "`open"] {
            assert!(unquote_first(text).is_err(), "{text}");
        }
    }
}

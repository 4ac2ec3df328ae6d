//! Reads the fields of an encoded message without decoding or copying it, for code that needs few of them.

use prost::encoding::{DecodeContext, WireType, decode_varint, skip_field};

use crate::descriptors::{Fields, Kind};

/// The content of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content<'a> {
    Number(u64),
    /// Bytes, a string or a nested message.
    Bytes(&'a [u8]),
    /// The beginning of such bytes: the message ends before they do.
    Truncated(&'a [u8]),
    /// Four or eight bytes. etcd's messages have no such fields.
    Fixed,
    /// etcd's messages have no groups either.
    Group,
}

/// Removes the first field from `message`, and returns its number and content. None at the end, and if it is malformed.
#[inline]
pub fn take_field<'a>(message: &mut &'a [u8]) -> Option<(u64, Content<'a>)> {
    if message.is_empty() {
        return None;
    }
    let tag = decode_varint(message).ok()?;
    let number = tag >> 3;
    let content = match WireType::try_from(tag & 7).ok()? {
        WireType::Varint => Content::Number(decode_varint(message).ok()?),
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(message).ok()?).ok()?;
            message.split_off(..length).map_or_else(|| Content::Truncated(std::mem::take(message)), Content::Bytes)
        }
        WireType::SixtyFourBit => message.split_off(..8).map(|_| Content::Fixed)?,
        WireType::ThirtyTwoBit => message.split_off(..4).map(|_| Content::Fixed)?,
        group @ (WireType::StartGroup | WireType::EndGroup) => {
            skip_field(group, u32::try_from(number).ok()?, message, DecodeContext::default()).ok()?;
            Content::Group
        }
    };
    Some((number, content))
}

/// The bytes of each field with this number, as far as the message goes.
pub fn bytes_fields(mut message: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_field(&mut message)).filter_map(move |field| match field {
        (found, Content::Bytes(bytes) | Content::Truncated(bytes)) if found == number => Some(bytes),
        _ => None,
    })
}

/// The bytes of a field that is not a list. If a client sends it twice, the last one counts, as in every decoder.
#[must_use]
pub fn bytes_field(message: &[u8], number: u64) -> Option<&[u8]> {
    bytes_fields(message, number).last()
}

/// An upper bound for the strings, bytes and messages in all repeated fields of a message, including nested ones. An
/// item may take two bytes on the wire, and hundreds when it is decoded. The message's type must not be recursive.
#[must_use]
pub fn count_list_items(mut message: &[u8], fields: Fields) -> usize {
    let mut count = 0;
    while !message.is_empty() {
        let rest_bytes = message.len();
        // A more lenient decoder may still read the rest.
        let Some((number, content)) = take_field(&mut message) else { return count + rest_bytes / 2 };
        let field = fields.iter().find(|field| u64::from(field.number) == number);
        if let (Some(field), Content::Bytes(bytes)) = (field, content) {
            count += usize::from(field.is_list);
            if let Kind::Message(nested) = field.kind {
                count += count_list_items(bytes, nested);
            }
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::Content::*;
    use super::*;

    #[test]
    fn every_kind_of_field_is_read() {
        let mut message = &b"\x08\x81\x01\x12\x02ab\x1d1234\x2112345678\x2b\x08\x01\x2c\x32\x09cut"[..];
        let fields: Vec<_> = std::iter::from_fn(|| take_field(&mut message)).collect();
        assert_eq!(
            fields,
            [(1, Number(129)), (2, Bytes(b"ab")), (3, Fixed), (4, Fixed), (5, Group), (6, Truncated(b"cut"))]
        );
    }

    #[test]
    fn malformed_fields_are_refused() {
        for mut message in [&b"\x08"[..], b"\x0d123", b"\x0c", b"\x0e", &[0x0b; 100_000]] {
            assert_eq!(take_field(&mut message), None);
        }
    }

    #[test]
    fn a_group_does_not_hide_the_key_that_counts() {
        assert_eq!(bytes_field(b"\x0a\x05decoy\x7b\x7c\x0a\x03key", 1), Some(&b"key"[..]));
    }
}

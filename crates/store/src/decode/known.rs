//! Removes the fields that etcd's decoder treats as unknown, so that prost can decode the rest with the same meaning.
//!
//! For etcd, a known field number with an unexpected wire type is an unknown field. etcd also skips nested groups to a
//! far greater depth than prost does.
//!
//! The work is linear in the size of the message, and nothing here is recursive: the sender chooses how deeply a
//! message is nested.

use kvorum_api::descriptors::{FieldDescriptor, Fields, Kind};
use kvorum_api::nested;
use prost::encoding::encode_varint;

/// Which rules decide what is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rules {
    /// The rules of etcd 3.7, for client requests.
    Strict,
    /// For log entries: accepts whatever etcd 3.6 or 3.7 accepts. etcd 3.6 also accepts unknown fields with numbers out
    /// of range, groups whose end tag has another field number, and strings that are not UTF-8.
    Lenient,
}

/// Maximum nesting depth of messages, as in etcd.
const MESSAGES_MAX: usize = 10_000;

/// Maximum nesting depth of groups, as in etcd 3.7.
const GROUPS_MAX: usize = 10_001;

/// The largest field number in a message. Inside an unknown group etcd accepts numbers up to `i32::MAX`.
const NUMBER_MAX: u64 = (1 << 29) - 1;
const NUMBER_IN_GROUP_MAX: u64 = i32::MAX as u64;

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH: u64 = 2;
const GROUP: u64 = 3;
const GROUP_END: u64 = 4;
const FIXED_32: u64 = 5;

/// A message that is being filtered.
struct Level<'a> {
    fields: Fields,
    rest: &'a [u8],
    /// The offset in the output at which this message's content starts; `None` for the outermost message.
    content: Option<usize>,
}

/// Copies the known fields of a message. `None` if etcd could not decode the message either.
pub(super) fn known_fields(message: &[u8], fields: Fields, rules: Rules) -> Option<Vec<u8>> {
    let mut known = Vec::with_capacity(message.len());
    let mut levels = vec![Level { fields, rest: message, content: None }];
    while let Some(level) = levels.last_mut() {
        if level.rest.is_empty() {
            if let Some(content) = level.content {
                nested::end(content, &mut known);
            }
            levels.pop();
            continue;
        }

        let begin = level.rest;
        let (number, wire_type) = read_tag(&mut level.rest, NUMBER_MAX, rules)?;
        let field = level.fields.iter().find(|field| u64::from(field.number) == number);
        match (field.map(|field| field.kind), wire_type) {
            (Some(Kind::Message(fields)), LENGTH) => {
                let rest = read_bytes(&mut level.rest, rules)?;
                let content = Some(nested::begin(number as u32, &mut known));
                levels.push(Level { fields, rest, content });
                if levels.len() > MESSAGES_MAX {
                    return None;
                }
            }
            (Some(Kind::Text), LENGTH) if rules == Rules::Lenient => {
                let text = String::from_utf8_lossy(read_bytes(&mut level.rest, rules)?);
                encode_varint(number << 3 | LENGTH, &mut known);
                encode_varint(text.len() as u64, &mut known);
                known.extend(text.as_bytes());
            }
            _ => {
                skip(&mut level.rest, number, wire_type, rules)?;
                if field.is_some_and(|field| is_encoded_as(field, wire_type)) {
                    known.extend(&begin[..begin.len() - level.rest.len()]);
                }
            }
        }
    }
    Some(known)
}

fn is_encoded_as(field: &FieldDescriptor, wire_type: u64) -> bool {
    match field.kind {
        Kind::Text | Kind::Bytes | Kind::Message(_) => wire_type == LENGTH,
        // A list of numbers may be packed.
        _ => wire_type == VARINT || (field.is_list && wire_type == LENGTH),
    }
}

/// Skips the value after a tag; a group is skipped up to its end.
fn skip(rest: &mut &[u8], mut number: u64, mut wire_type: u64, rules: Rules) -> Option<()> {
    let mut groups = Vec::new();
    loop {
        match wire_type {
            VARINT => drop(read_varint(rest, rules)?),
            FIXED_64 => *rest = rest.get(8..)?,
            FIXED_32 => *rest = rest.get(4..)?,
            LENGTH => drop(read_bytes(rest, rules)?),
            GROUP if rules == Rules::Lenient || groups.len() < GROUPS_MAX => groups.push(number),
            GROUP_END if groups.pop().is_some_and(|open| rules == Rules::Lenient || open == number) => {}
            _ => return None,
        }

        if groups.is_empty() {
            return Some(());
        }
        (number, wire_type) = read_tag(rest, NUMBER_IN_GROUP_MAX, rules)?;
    }
}

/// Reads a tag: field number and wire type.
fn read_tag(rest: &mut &[u8], number_max: u64, rules: Rules) -> Option<(u64, u64)> {
    let tag = read_varint(rest, rules)?;
    let number = tag >> 3;
    let wire_type = tag & 7;
    (rules == Rules::Lenient || (1..=number_max).contains(&number)).then_some((number, wire_type))
}

fn read_bytes<'a>(rest: &mut &'a [u8], rules: Rules) -> Option<&'a [u8]> {
    let length = usize::try_from(read_varint(rest, rules)?).ok()?;
    let (bytes, after) = rest.split_at_checked(length)?;
    *rest = after;
    Some(bytes)
}

fn read_varint(rest: &mut &[u8], rules: Rules) -> Option<u64> {
    const BYTES_MAX: usize = 10;
    let mut value = 0;
    for (position, byte) in rest.iter().take(BYTES_MAX).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * position);
        if *byte < 0x80 {
            let overflows = position + 1 == BYTES_MAX && *byte > 1;
            *rest = &rest[position + 1..];
            return (rules == Rules::Lenient || !overflows).then_some(value);
        }
    }
    None
}

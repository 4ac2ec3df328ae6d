//! Generates protobuf messages that a hostile client could send, from a seed: repeated fields, fields with another
//! encoding, unknown fields, nested groups, numbers of any length, and sometimes bytes that are not valid protobuf.
//! Different decoders must agree on them. This module does not know what a message means.

use bytes::BufMut;
use kvorum_api::descriptors::{Fields, Kind};
use prost::encoding::encode_varint;

use crate::random::Random;

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH: u64 = 2;
const GROUP: u64 = 3;
const GROUP_END: u64 = 4;
const FIXED_32: u64 = 5;

const NUMBER_MAX: u64 = (1 << 29) - 1;

/// Fields with this number are Kvorum's own. etcd neither writes nor reads them, so there is nothing to compare.
const OWN_NUMBER: u32 = 100_001;

/// Maximum number of odd fields between two regular ones, and half the maximum in a generated message.
const ODD_FIELDS_MAX: usize = 3;

/// Maximum nesting depth of generated messages.
const LEVELS_MAX: usize = 6;

/// How many odd fields are invalid, in percent.
const BROKEN_PERCENT: usize = 4;

/// Generates a message that may contain any of these fields that etcd has.
pub fn random_message(random: &mut Random, fields: Fields) -> Vec<u8> {
    random_message_within(random, fields, LEVELS_MAX)
}

fn random_message_within(random: &mut Random, fields: Fields, levels: usize) -> Vec<u8> {
    let mut message = Vec::new();
    for _ in 0..random.below(2 * ODD_FIELDS_MAX) {
        odd_field(random, fields, levels, &mut message);
    }
    message
}

/// Inserts odd fields between the fields of a message and of the messages in it. The meaning does not change, unless
/// one of the odd fields is known.
pub fn with_odd_fields(random: &mut Random, message: &[u8], fields: Fields) -> Vec<u8> {
    let mut rest = message;
    let mut odd = Vec::new();
    loop {
        for _ in 0..random.below(ODD_FIELDS_MAX) {
            odd_field(random, fields, 0, &mut odd);
        }
        if rest.is_empty() {
            return odd;
        }
        let field = rest;
        let tag = varint(&mut rest);
        let within = fields.iter().find(|field| u64::from(field.number) == tag >> 3);
        match tag & 7 {
            VARINT => drop(varint(&mut rest)),
            LENGTH => {
                let length = varint(&mut rest) as usize;
                let (content, after) = rest.split_at(length);
                rest = after;
                if let Some(Kind::Message(within)) = within.map(|field| field.kind) {
                    encode_varint(tag, &mut odd);
                    put_bytes(&with_odd_fields(random, content, within), &mut odd);
                    continue;
                }
            }
            other => unreachable!("etcd has no field of wire type {other}"),
        }
        odd.extend(&field[..field.len() - rest.len()]);
    }
}

fn varint(rest: &mut &[u8]) -> u64 {
    prost::encoding::decode_varint(rest).expect("the message is well-formed")
}

fn odd_field(random: &mut Random, fields: Fields, levels: usize, message: &mut Vec<u8>) {
    if random.chance(BROKEN_PERCENT) {
        return broken_field(random, message);
    }
    let known = if fields.is_empty() { None } else { Some(random.pick(fields)) };
    let wire_type = random.pick(&[VARINT, FIXED_64, LENGTH, GROUP, FIXED_32]);
    match known {
        Some(field) if field.number != OWN_NUMBER && random.chance(30 + 10 * levels) => {
            let number = u64::from(field.number);
            match field.kind {
                Kind::Message(within) if levels > 0 => {
                    encode_varint(number << 3 | LENGTH, message);
                    put_bytes(&random_message_within(random, within, levels - 1), message);
                }
                Kind::Bytes | Kind::Text if levels > 0 => put_field(random, number, LENGTH, message),
                _ if levels > 0 && !field.is_list => put_field(random, number, VARINT, message),
                // Often with the wrong wire type.
                _ => put_field(random, number, wire_type, message),
            }
        }
        _ => {
            let number = random.pick(&[2, 15, 16, 99, 2047, 2048, 19_000, NUMBER_MAX]);
            put_field(random, number, wire_type, message);
        }
    }
}

fn put_field(random: &mut Random, number: u64, wire_type: u64, message: &mut Vec<u8>) {
    encode_varint(number << 3 | wire_type, message);
    match wire_type {
        VARINT => put_varint(random, message),
        FIXED_64 => message.put_u64(random.bits()),
        FIXED_32 => message.put_u32(random.bits() as u32),
        LENGTH => {
            let content: Vec<u8> = (0..random.below(12)).map(|_| random.pick(b"ab\0\x01\x08z")).collect();
            put_bytes(&content, message);
        }
        _ => {
            let depth = random.pick(&[0, 1, 5, 97, 99, 100, 101, 300, 2_000]);
            message.extend(std::iter::repeat_n((15 << 3 | GROUP) as u8, depth));
            put_field(random, 1, VARINT, message);
            message.extend(std::iter::repeat_n((15 << 3 | GROUP_END) as u8, depth));
            encode_varint(number << 3 | GROUP_END, message);
        }
    }
}

/// Writes a varint, sometimes with more bytes than necessary.
fn put_varint(random: &mut Random, message: &mut Vec<u8>) {
    let number = random.pick(&[0, 1, 2, 3, 127, 300, 1 << 31, u64::from(u32::MAX), 1 << 32, 1 << 63, u64::MAX]);
    encode_varint(number, message);
    let length = prost::encoding::encoded_len_varint(number);
    if length < 10 && random.chance(20) {
        *message.last_mut().expect("it was written") |= 0x80;
        message.extend(std::iter::repeat_n(0x80, random.below(10 - length)));
        message.push(0);
    }
}

fn put_bytes(content: &[u8], message: &mut Vec<u8>) {
    encode_varint(content.len() as u64, message);
    message.extend(content);
}

/// Writes bytes that a strict decoder rejects.
fn broken_field(random: &mut Random, message: &mut Vec<u8>) {
    let broken: &[u8] = random.pick(&[
        // Field 0, unknown wire types, the end of a group that did not begin.
        &[0x00, 0x01][..],
        &[0x7e],
        &[0x7f],
        &[0x7c],
        // Field numbers above the maximum, at the top level and within a group, where larger numbers are allowed.
        &[0x80, 0x80, 0x80, 0x80, 0x10, 0x01],
        &[0x7b, 0x80, 0x80, 0x80, 0x80, 0x10, 0x01, 0x7c],
        &[0x7b, 0x80, 0x80, 0x80, 0x80, 0x80, 0x01, 0x01, 0x7c],
        // A group that ends with another group's number, and one without an end.
        &[0x7b, 0x84, 0x01],
        &[0x7b],
        // A varint that is too long, one that exceeds 64 bits, a length without its content.
        &[0x78, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x00],
        &[0x78, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x02],
        &[0x7a, 0x7f],
        // Field 1 with invalid UTF-8.
        &[0x0a, 0x02, 0xc3, 0x28],
    ]);
    message.extend(broken);
}

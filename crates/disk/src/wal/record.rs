//! Encoding and decoding of log records and their contents. Records are encoded by hand, directly into the caller's
//! buffer.
//!
//! ```text
//! length word, 8 bytes LE: low 56 bits length of the record, top byte 0x80 | padding, or 0 without padding
//! record: 08 <type> 10 <crc> 1a <length of data> <data>   (walpb.Record; crc covers all data in the log so far)
//! padding: zeros up to a multiple of 8
//! ```

use kvorum_api::raftpb::{ConfState, EntryType};
use kvorum_api::{HardState, LogEntry, LogIndex, MemberId, Term};
use prost::Message;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

pub(super) const TYPE_METADATA: u8 = 1;
pub(super) const TYPE_ENTRY: u8 = 2;
pub(super) const TYPE_STATE: u8 = 3;
pub(super) const TYPE_CRC: u8 = 4;
pub(super) const TYPE_SNAPSHOT: u8 = 5;

/// Size of the length word, the header that precedes each record with its length and padding.
pub(super) const LENGTH_WORD_BYTES: usize = 8;

const PADDING_MARK: u8 = 0x80;

/// The member and cluster that a log belongs to. Stored at the head of every segment (etcd's `Metadata`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalMetadata {
    pub node_id: MemberId,
    pub cluster_id: u64,
}

/// Whether a batch must be durable before raft may continue (raft's `MustSync`). That is so if the batch contains
/// entries, or changes the term or the vote. Losing a mere update of the commit index is harmless.
pub(super) fn must_sync(state: &HardState, previous: &HardState, entries: usize) -> bool {
    entries != 0 || state.vote != previous.vote || state.term != previous.term
}

/// An entry that borrows its data from the log's bytes, since most entries are only skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoredEntry<'a> {
    pub entry_type: EntryType,
    pub term: Term,
    pub index: LogIndex,
    pub data: &'a [u8],
}

/// A snapshot recorded in the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WalSnapshot {
    pub index: LogIndex,
    pub term: Term,
    /// Required for every snapshot except the empty one at the beginning (etcd since 3.5).
    pub conf_state: Option<ConfState>,
}

/// Appends a record whose data is `head` followed by `body`, and adds that data to `chain`, the log's running checksum.
pub(super) fn push_record(buffer: &mut Vec<u8>, chain: &mut u32, record_type: u8, head: &[u8], body: &[u8]) {
    *chain = crc32c::crc32c_append(*chain, head);
    if !body.is_empty() {
        *chain = crc32c::crc32c_append(*chain, body);
    }

    let data_length = head.len() + body.len();
    let record_length = 3
        + encoded_len_varint(u64::from(*chain))
        + if data_length == 0 { 0 } else { 1 + encoded_len_varint(data_length as u64) + data_length };
    let padding = padding_of(record_length);

    buffer.reserve(LENGTH_WORD_BYTES + record_length + padding);
    buffer.extend_from_slice(&length_word(record_length).to_le_bytes());
    buffer.extend_from_slice(&[0x08, record_type, 0x10]);
    encode_varint(u64::from(*chain), buffer);
    if data_length != 0 {
        buffer.push(0x1a);
        encode_varint(data_length as u64, buffer);
        buffer.extend_from_slice(head);
        buffer.extend_from_slice(body);
    }
    buffer.extend_from_slice(&[0; LENGTH_WORD_BYTES][..padding]);
}

/// Appends the checksum record that begins a segment. The record has no data; it repeats the log's running checksum, so
/// that the segment can be verified without the earlier ones.
pub(super) fn push_crc(buffer: &mut Vec<u8>, chain: &mut u32) {
    push_record(buffer, chain, TYPE_CRC, &[], &[]);
}

/// Appends an entry. All proto2 fields are written, even zeros, as in etcd up to 3.6; empty data is omitted, as in
/// every etcd version.
pub(super) fn push_entry(buffer: &mut Vec<u8>, chain: &mut u32, entry: &LogEntry) {
    let mut head = FieldBuffer::new();
    head.field(0x08, entry.kind as u64);
    head.field(0x10, entry.term.0);
    head.field(0x18, entry.index.0);
    if !entry.data.is_empty() {
        head.field(0x22, entry.data.len() as u64);
    }
    push_record(buffer, chain, TYPE_ENTRY, head.bytes(), &entry.data);
}

pub(super) fn push_state(buffer: &mut Vec<u8>, chain: &mut u32, state: &HardState) {
    let mut data = FieldBuffer::new();
    data.field(0x08, state.term.0);
    data.field(0x10, MemberId::to_wire(state.vote));
    data.field(0x18, state.commit.0);
    push_record(buffer, chain, TYPE_STATE, data.bytes(), &[]);
}

pub(super) fn push_metadata(buffer: &mut Vec<u8>, chain: &mut u32, metadata: &WalMetadata) {
    let mut data = FieldBuffer::new();
    data.field(0x08, metadata.node_id.0);
    data.field(0x10, metadata.cluster_id);
    push_record(buffer, chain, TYPE_METADATA, data.bytes(), &[]);
}

pub(super) fn push_snapshot(buffer: &mut Vec<u8>, chain: &mut u32, snapshot: &WalSnapshot) {
    let mut head = FieldBuffer::new();
    head.field(0x08, snapshot.index.0);
    head.field(0x10, snapshot.term.0);
    let mut body = Vec::new();
    if let Some(conf_state) = &snapshot.conf_state {
        let mut conf_state = conf_state.clone();
        conf_state.auto_leave.get_or_insert(false);
        body = conf_state.encode_to_vec();
        head.field(0x1a, body.len() as u64);
    }
    push_record(buffer, chain, TYPE_SNAPSHOT, head.bytes(), &body);
}

/// The 8-byte header for a record of this length: the length, with the amount of padding in the top byte.
pub(super) fn length_word(record_length: usize) -> u64 {
    let padding = padding_of(record_length);
    let mark = if padding == 0 { 0 } else { PADDING_MARK | padding as u8 };
    record_length as u64 | u64::from(mark) << 56
}

/// Number of padding bytes after a record of this length.
pub(super) fn padding_of(record_length: usize) -> usize {
    record_length.wrapping_neg() % LENGTH_WORD_BYTES
}

/// A small protobuf message on the stack: at most four fields, each with a one-byte tag and a varint.
struct FieldBuffer {
    content: [u8; 44],
    length: usize,
}

impl FieldBuffer {
    fn new() -> Self {
        Self { content: [0; 44], length: 0 }
    }

    fn field(&mut self, tag: u8, value: u64) {
        self.content[self.length] = tag;
        self.length += 1;
        let mut rest = value;
        while rest >= 0x80 {
            self.content[self.length] = rest as u8 | 0x80;
            self.length += 1;
            rest >>= 7;
        }
        self.content[self.length] = rest as u8;
        self.length += 1;
    }

    fn bytes(&self) -> &[u8] {
        &self.content[..self.length]
    }
}

/// A decoded `walpb.Record` that borrows its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RawRecord<'a> {
    pub record_type: u8,
    pub crc: u32,
    pub data: &'a [u8],
}

/// Parses the record at the beginning of `bytes`, and returns it with its length. Accepts only the exact encoding that
/// etcd's writers produce. A record in that encoding shows its own end, so it can be parsed even if its length word is
/// damaged.
pub(super) fn parse_record(bytes: &[u8]) -> Option<(RawRecord<'_>, usize)> {
    let mut rest = bytes;
    let record_type = match rest {
        [0x08, record_type @ TYPE_METADATA..=TYPE_SNAPSHOT, 0x10, ..] => *record_type,
        _ => return None,
    };
    rest = &rest[3..];
    let crc = u32::try_from(canonical_varint(&mut rest)?).ok()?;
    if record_type == TYPE_CRC {
        return Some((RawRecord { record_type, crc, data: &[] }, bytes.len() - rest.len()));
    }

    if rest.first() != Some(&0x1a) {
        return None;
    }
    rest = &rest[1..];
    let length = usize::try_from(canonical_varint(&mut rest)?).ok()?;
    let data = rest.get(..length)?;
    Some((RawRecord { record_type, crc, data }, bytes.len() - rest.len() + length))
}

fn canonical_varint(bytes: &mut &[u8]) -> Option<u64> {
    let before = bytes.len();
    let value = decode_varint(bytes).ok()?;
    (encoded_len_varint(value) == before - bytes.len()).then_some(value)
}

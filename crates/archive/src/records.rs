//! Encodes and decodes the records in a body: database operations and, in segments, a record that ends each entry. A
//! record is a tag byte followed by varints and length-prefixed byte strings.

use kvorum_api::{LogIndex, Term};
use kvorum_store::{Bucket, Operation, Revision};
use prost::encoding::{decode_varint, encode_varint};

use crate::point::{Point, from_microseconds, to_microseconds};

const VALUE: u8 = 1;
const TOMBSTONE: u8 = 2;
const PUT: u8 = 3;
const DELETE: u8 = 4;
const END: u8 = 5;

const IS_EXACT: u64 = 1;
const IS_LATE: u64 = 2;
const REPLACES_BUCKETS: u64 = 4;

/// The highest revision that a record may hold. No cluster reaches it, and adding one to it does not overflow.
const REVISION_MAX: u64 = i64::MAX as u64 - 1;

/// The record that ends an entry. The entry's operations count only once this record is read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    pub(crate) point: Point,
    /// True if the entry's time is only an upper bound: it may have been committed at any time since the previous
    /// entry.
    pub(crate) is_late: bool,
    /// True for the last entry of a catch-up, in which the leader archived revisions from its database instead of log
    /// entries. This entry's puts replace the whole content of all buckets except `Key`.
    pub(crate) replaces_buckets: bool,
}

pub(crate) enum Record {
    Operation(Operation),
    End(End),
}

pub(crate) fn put_revision(revision: Revision, tombstone: bool, value: &[u8], body: &mut Vec<u8>) {
    body.push(if tombstone { TOMBSTONE } else { VALUE });
    encode_varint(revision.main as u64, body);
    encode_varint(revision.sub as u64, body);
    put_bytes(value, body);
}

/// Appends the record of an operation to `body`. Skips the operations of the member's own compaction, which are not
/// archived.
pub(crate) fn put_operation(operation: &Operation, body: &mut Vec<u8>) {
    if let Operation::AppendRevision { revision, tombstone, value } = operation {
        put_revision(*revision, *tombstone, value, body);
    } else if let Operation::Put { bucket, key, value } = operation {
        body.push(PUT);
        [bucket.name().as_bytes(), key, value].into_iter().for_each(|bytes| put_bytes(bytes, body));
    } else if let Operation::Delete { bucket, key } = operation {
        body.push(DELETE);
        [bucket.name().as_bytes(), key].into_iter().for_each(|bytes| put_bytes(bytes, body));
    }
}

pub(crate) fn put_end(End { point, is_late, replaces_buckets }: &End, body: &mut Vec<u8>) {
    let flags = (u64::from(point.is_exact) * IS_EXACT)
        | (u64::from(*is_late) * IS_LATE)
        | (u64::from(*replaces_buckets) * REPLACES_BUCKETS);
    body.push(END);
    for number in [flags, point.index.0, point.term.0, point.revision as u64, point.stored_microseconds] {
        encode_varint(number, body);
    }
}

/// Removes the first record from `body` and decodes it. Returns `None` if the record is malformed.
pub(crate) fn take_record(body: &mut &[u8], timeline: u32) -> Option<Record> {
    let tag = *body.split_off_first()?;
    Some(Record::Operation(match tag {
        VALUE | TOMBSTONE => {
            let revision = Revision::new(take_revision(body)?, take_revision(body)?);
            Operation::AppendRevision { revision, tombstone: tag == TOMBSTONE, value: take_bytes(body)?.into() }
        }
        PUT => Operation::Put {
            bucket: take_bucket(body)?,
            key: take_bytes(body)?.into(),
            value: take_bytes(body)?.into(),
        },
        DELETE => Operation::Delete { bucket: take_bucket(body)?, key: take_bytes(body)?.into() },
        END => return take_end(body, timeline).map(Record::End),
        _ => return None,
    }))
}

fn take_end(body: &mut &[u8], timeline: u32) -> Option<End> {
    let flags = take_number(body).filter(|flags| flags & !(IS_EXACT | IS_LATE | REPLACES_BUCKETS) == 0)?;
    let index = take_number(body)?;
    let term = take_number(body)?;
    let revision = take_revision(body)?;
    let time = from_microseconds(take_number(body)?);
    let is_exact = flags & IS_EXACT != 0;
    let point = Point {
        timeline,
        index: LogIndex(index),
        term: Term(term),
        revision,
        time,
        stored_microseconds: to_microseconds(time),
        is_exact,
    };
    Some(End { point, is_late: flags & IS_LATE != 0, replaces_buckets: flags & REPLACES_BUCKETS != 0 })
}

fn put_bytes(bytes: &[u8], body: &mut Vec<u8>) {
    encode_varint(bytes.len() as u64, body);
    body.extend_from_slice(bytes);
}

fn take_number(body: &mut &[u8]) -> Option<u64> {
    decode_varint(body).ok()
}

fn take_revision(body: &mut &[u8]) -> Option<i64> {
    take_number(body).filter(|number| *number <= REVISION_MAX).map(|number| number as i64)
}

fn take_bytes<'a>(body: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_number(body)?).ok()?;
    body.split_off(..length)
}

fn take_bucket(body: &mut &[u8]) -> Option<Bucket> {
    let name = take_bytes(body)?;
    Bucket::ALL.into_iter().find(|bucket| bucket.name().as_bytes() == name && *bucket != Bucket::Key)
}

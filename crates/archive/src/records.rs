//! The content of a body: operations, and in segments a record that ends each entry. A record is a tag followed by
//! varints and byte strings with their lengths.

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

/// Far above any revision that a cluster reaches, and far enough below the end of the type to count on.
const REVISION_MAX: u64 = i64::MAX as u64 - 1;

/// The end of an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    pub(crate) point: Point,
    /// The entry may have been committed at any time since the one before it.
    pub(crate) is_late: bool,
    /// The entry's puts are the whole content of the small buckets.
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

/// Operations that only a member's own compaction makes are left out.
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

/// Takes the first record of a body; `None` if it is malformed.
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

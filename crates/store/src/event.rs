//! Events for watchers: the changes of each revision, in order, encoded once.

use smallvec::SmallVec;

use crate::keyspace::key_value::KeyValueParts;
use crate::revision::{KvBytes, Revision};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Put,
    Delete,
}

/// The value that an event's key had at the previous main revision, for watchers that ask for `prev_kv`. As in etcd, an
/// earlier change in the same transaction does not count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Previous {
    /// The key did not exist before, or the event was read from history. For the latter, `Reader::value_before` tells.
    None,
    Known(KvBytes),
    /// The key existed, but the event does not carry its value. `Reader::fetch` reads the value that is stored under
    /// this revision.
    Stored(Revision),
}

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub kind: EventKind,
    pub revision: Revision,
    /// The encoded `KeyValue` of the event; for a deletion it contains only the key and the mod revision.
    pub kv: KvBytes,
    /// Whether the put's revision created the key (etcd's `IsCreate`); false for deletions.
    pub created: bool,
    pub previous: Previous,
}

impl Event {
    /// The key, read out of the encoded `KeyValue`.
    pub fn key(&self) -> &[u8] {
        key_of(&self.kv)
    }

    /// The lease to which the put attached the key; 0 if there is none.
    pub fn lease(&self) -> i64 {
        KeyValueParts::parse(&self.kv).map_or(0, |parts| parts.lease)
    }
}

/// The events of a revision. Most revisions have one, which needs no allocation.
pub type Events = SmallVec<Event, 1>;

/// All changes of one main revision. Watchers receive a batch completely or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventBatch {
    pub revision: i64,
    pub events: Events,
    /// Set if the revision deleted so many keys that `events` lacks the events for some of them (a bulk deletion).
    /// Watchers of those keys must read the revision from history, where batches are always complete.
    pub omitted: Option<Box<OmittedDeletions>>,
}

/// Describes the keys that a log entry deleted in bulk, without creating events for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OmittedDeletions {
    pub count: usize,
    pub lowest_key: Box<[u8]>,
    pub highest_key: Box<[u8]>,
}

/// The first byte of an encoded `KeyValue`: field 1, length-delimited.
pub(crate) const KEY_TAG: u8 = 0x0a;

/// The key of an encoded `KeyValue`. Only for bytes that this crate wrote, in which the key is the first field.
#[inline]
pub fn key_of(kv: &[u8]) -> &[u8] {
    assert_eq!(kv.first(), Some(&KEY_TAG), "a stored KeyValue begins with its key");
    let mut length = 0usize;
    let mut shift = 0;
    let mut position = 1;
    loop {
        let byte = kv[position];
        length |= usize::from(byte & 0x7f) << shift;
        position += 1;
        if byte & 0x80 == 0 {
            return &kv[position..position + length];
        }
        shift += 7;
    }
}

/// Like [`key_of`], but returns `None` instead of panicking, for bytes that may have been damaged on disk.
pub(crate) fn checked_key_of(kv: &[u8]) -> Option<&[u8]> {
    let mut rest = kv.strip_prefix(&[KEY_TAG])?;
    let length = prost::encoding::decode_varint(&mut rest).ok()?;
    rest.get(..usize::try_from(length).ok()?)
}

#[cfg(test)]
mod tests {
    use super::{checked_key_of, key_of};
    use kvorum_api::mvccpb::KeyValue;
    use prost::Message;

    #[test]
    fn damaged_bytes_have_no_key() {
        assert_eq!(checked_key_of(&[0x0a, 2, b'a', b'b', 0x10]), Some(&b"ab"[..]));
        for damaged in [&b""[..], &[0x0a], &[0x0b, 1, b'a'], &[0x0a, 3, b'a', b'b'], &[0x0a, 0xff, 0xff]] {
            assert_eq!(checked_key_of(damaged), None, "{damaged:?}");
        }
    }

    #[test]
    fn key_is_read_from_the_encoding() {
        for length in [1, 127, 128, 20_000] {
            let key = vec![b'k'; length];
            let kv = KeyValue { key: key.clone().into(), mod_revision: 7, ..KeyValue::default() };
            assert_eq!(key_of(&kv.encode_to_vec()), key);
        }
    }
}

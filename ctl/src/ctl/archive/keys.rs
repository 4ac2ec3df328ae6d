//! Some keys as they were at a point of an archive, in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_archive::{Error, Point, Step};
use kvorum_base::{golang, units};
use kvorum_client::{Client, Get, Kv};
use kvorum_store::Operation;
use kvorum_store::keyspace::key_value::KeyValueParts;

use crate::archive::{self, Source};
use crate::command::{Failure, Flag, Parsed};
use crate::progress::Progress;

pub const EXACT: Flag = Flag::switch("exact", "only this key, not all that begin with it");

/// Keys and values that are held for one point.
const HELD_BYTES_MAX: usize = 2_000_000_000;

/// What a key takes in memory apart from its name and value.
const KEY_OVERHEAD_BYTES: usize = 200;

/// The keys that the operand names.
pub struct Selection {
    key: Bytes,
    is_prefix: bool,
}

impl Selection {
    /// Without an operand, all keys.
    pub fn read(parsed: &Parsed) -> Result<Self, Failure> {
        let key = match &parsed.operands[..] {
            [] => Bytes::new(),
            [key] => Bytes::copy_from_slice(key.bytes()),
            _ => return Err(Failure::usage("expected one prefix: put a time that contains a space in quotes")),
        };
        if key.is_empty() && parsed.is_set(&EXACT) {
            return Err(Failure::usage("--exact needs a key"));
        }
        Ok(Self { key, is_prefix: !parsed.is_set(&EXACT) })
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_prefix { key.starts_with(&self.key) } else { key == self.key }
    }

    pub fn get(&self, client: &Client) -> Get<Kv> {
        let get = client.get(self.key.clone());
        if self.is_prefix { get.prefix() } else { get }
    }

    pub fn text(&self) -> String {
        format!("{}{}", if self.is_prefix { "that begins with " } else { "" }, golang::quote(&self.key))
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct Archived {
    pub value: Bytes,
    /// 0 for none.
    pub lease: i64,
}

#[derive(Default)]
pub struct Keys {
    pub by_name: BTreeMap<Bytes, Archived>,
    bytes: usize,
}

impl Keys {
    pub async fn at(source: &Source, point: &Point, is_wanted: impl Fn(&[u8]) -> bool + Sync) -> Result<Self, Error> {
        let mut keys = Self::default();
        let mut progress = Progress::new(units::size).with_lines();
        let mut receive = |step| {
            match step {
                Step::Operations(operations) => {
                    operations.iter().try_for_each(|operation| keys.apply(operation, &is_wanted).map(drop))?;
                }
                Step::Progress(done) => progress.set(done.done_bytes, done.total_bytes),
                Step::Restart(error) => {
                    archive::warn_of_restart(&error);
                    keys = Self::default();
                }
            }
            Ok(())
        };
        source.archive.restore(point, &mut receive).await?;
        Ok(keys)
    }

    /// Returns the key, if the operation puts or deletes one that is wanted.
    pub fn apply(&mut self, operation: &Operation, is_wanted: impl Fn(&[u8]) -> bool) -> Result<Option<Bytes>, String> {
        let Operation::AppendRevision { revision, tombstone, value } = operation else { return Ok(None) };
        let parts = KeyValueParts::parse(value).ok_or_else(|| format!("revision {} holds no key", revision.main))?;
        // A raised revision has the empty key.
        if parts.key.is_empty() || !is_wanted(parts.key) {
            return Ok(None);
        }
        let key = Bytes::copy_from_slice(parts.key);
        let bytes = |value: &[u8]| key.len() + value.len() + KEY_OVERHEAD_BYTES;
        self.bytes -= self.by_name.remove(&key).map_or(0, |old| bytes(&old.value));
        if !tombstone {
            self.bytes += bytes(parts.value);
            self.by_name
                .insert(key.clone(), Archived { value: Bytes::copy_from_slice(parts.value), lease: parts.lease });
        }
        if self.bytes > HELD_BYTES_MAX {
            let limit = units::size(HELD_BYTES_MAX as u64);
            return Err(format!("these keys need more than {limit} of memory: use longer prefixes, one after another"));
        }
        Ok(Some(key))
    }
}

//! Puts and deletions: the operations that change the key space.
//!
//! A log entry makes all its changes within one [`WriteSession`]. The new revision is published only when the session
//! ends, so readers see all of the changes or none.
//!
//! The session holds the index lock, but releases it regularly, so that an entry with a million deletions does not
//! block reads. The index and the overlay may therefore hold changes beyond the last complete revision, which readers
//! must ignore.

pub(crate) mod bulk;

use std::ops::Bound;
use std::sync::Arc;

use kvorum_api::LeaseId;
use parking_lot::RwLockWriteGuard;

use super::index::{Index, Interval, Overwritten, Stamp};
use super::pending::{EntryReads, ReplyField};
use super::range::View;
use crate::apply::Pauses;
use crate::backend::{BackendError, Operation};
use crate::event::{Event, EventBatch, EventKind, Events, OmittedDeletions, Previous};
use crate::keyspace::key_value::KeyValueParts;
use crate::lease::{LeaseChanges, LeaseMove, MovedKeys};
use crate::operations::OperationCounts;
use crate::revision::{KvBytes, Revision};
use crate::shared::SharedStore;

/// How many keys are collected at a time when a range or the keys of a lease are deleted.
const SCAN_KEYS: usize = 128;

/// Applied changes that wait for the next backend commit.
pub(crate) struct Uncommitted {
    pub(crate) operations: Vec<Operation>,
    /// The approximate size of `operations`: the sum of [`Operation::bytes`].
    pub(crate) bytes: usize,
    /// The sequence number of the next backend commit.
    pub(crate) sequence: u64,
    scratch: Vec<u8>,
    /// What the last log entry has decided, for its [`Receipt`](super::receipt::Receipt).
    pub(crate) decisions: Vec<u8>,
    /// The lease changes of the log entry that is being applied. Kept here so that all entries reuse one allocation.
    lease_changes: LeaseChanges,
}

impl Uncommitted {
    pub(crate) fn decide(&mut self, number: i64) {
        prost::encoding::encode_varint(number.cast_unsigned(), &mut self.decisions);
    }

    pub(crate) fn new() -> Self {
        Self {
            operations: Vec::new(),
            bytes: 0,
            sequence: 1,
            scratch: Vec::new(),
            decisions: Vec::new(),
            lease_changes: LeaseChanges::default(),
        }
    }

    pub(crate) fn push(&mut self, operation: Operation) {
        self.bytes += operation.bytes();
        self.operations.push(operation);
    }

    pub(crate) fn take(&mut self) -> Vec<Operation> {
        debug_assert_eq!(
            self.bytes,
            self.operations.iter().map(Operation::bytes).sum::<usize>(),
            "each uncommitted operation is counted once"
        );
        self.bytes = 0;
        std::mem::take(&mut self.operations)
    }
}

/// The changes that one log entry makes to keys. They get one main revision, and become visible together in `finish`.
pub(crate) struct WriteSession<'a> {
    pub(crate) shared: &'a SharedStore,
    pub(crate) index: RwLockWriteGuard<'a, Index>,
    uncommitted: &'a mut Uncommitted,
    pauses: &'a mut Pauses,
    /// How many more keys may be changed before the session releases the index lock for readers.
    slice_left: usize,
    pub(crate) reads: &'a mut EntryReads,
    /// The store's revision before this session. The session's changes get the main revision `begin + 1`.
    begin: i64,
    changes: i64,
    /// The size of the keys that were deleted one by one.
    deleted_key_bytes: usize,
    pub(crate) operations: OperationCounts,
    events: Events,
    omitted: Option<Box<OmittedDeletions>>,
    /// The id of the lease that this log entry revokes, or `NONE`. The lease still lists its keys until `finish`
    /// publishes the entry's changes.
    revoked: LeaseId,
}

impl<'a> WriteSession<'a> {
    pub(crate) fn begin(
        shared: &'a SharedStore,
        uncommitted: &'a mut Uncommitted,
        pauses: &'a mut Pauses,
        reads: &'a mut EntryReads,
    ) -> Self {
        assert!(uncommitted.lease_changes.is_empty(), "the previous entry has published its changes to leases");

        let index = shared.index.write();
        let begin = shared.revision();
        let slice_left = pauses.slice_keys;
        Self {
            shared,
            index,
            uncommitted,
            pauses,
            slice_left,
            reads,
            begin,
            changes: 0,
            deleted_key_bytes: 0,
            operations: OperationCounts::default(),
            events: Events::new(),
            omitted: None,
            revoked: LeaseId::NONE,
        }
    }

    /// Counts keys that are about to be visited or changed. After `Pauses::slice_keys` keys, briefly releases the index
    /// lock so that readers can run.
    #[inline]
    pub(crate) fn spend(&mut self, keys: usize) {
        match self.slice_left.checked_sub(keys) {
            Some(left) => self.slice_left = left,
            None => self.pause(),
        }
    }

    #[cold]
    fn pause(&mut self) {
        let keys = self.pauses.slice_keys;
        // A fair unlock hands the lock to waiting readers. Otherwise this thread would usually take it again before
        // them.
        RwLockWriteGuard::unlocked_fair(&mut self.index, || {
            (self.pauses.pause)();
            // Reserve space for the next keys while no lock is held, because reallocating a large vector takes long.
            self.events.reserve(keys + 1);
            self.uncommitted.operations.reserve(keys + 1);
            self.uncommitted.lease_changes.moves.reserve(keys + 1);
        });
        self.slice_left = keys;
    }

    /// The point in history at which the transaction's next operation reads, which includes the log entry's changes so
    /// far. `place` is the field of the reply that the read fills in.
    pub(crate) fn view(&self, place: ReplyField) -> View {
        View::within_entry(Revision::new(self.begin + 1, self.changes), place.field())
    }

    /// The store's revision if the log entry made no further change: `begin`, or `begin + 1` once it has changed a key.
    pub(crate) fn revision(&self) -> i64 {
        if self.changes == 0 { self.begin } else { self.begin + 1 }
    }

    /// Records the branch of a transaction or the count of a deletion.
    pub(crate) fn decide(&mut self, number: i64) {
        self.uncommitted.decide(number);
    }

    fn next_revision(&mut self) -> Revision {
        let revision = Revision::new(self.begin + 1, self.changes);
        self.changes += 1;
        revision
    }

    /// Puts a key. Returns the key's previous state, if the key existed.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8], lease: LeaseId) -> Option<Overwritten> {
        self.spend(1);
        let revision = self.next_revision();

        // With `ignore_lease`, `lease` may name a lease that does not exist any more. The id is then stored in the
        // `KeyValue`, but the key is attached to no lease.
        let attached =
            if lease != LeaseId::NONE && self.shared.leases.read().contains(lease) { lease } else { LeaseId::NONE };
        let scratch = &mut self.uncommitted.scratch;
        let (kv, overwritten) = self.index.put(key, revision, attached, |stamp: &Stamp| {
            let parts = KeyValueParts {
                key,
                create_revision: stamp.create_revision,
                mod_revision: revision.main,
                version: stamp.version,
                value,
                lease: lease.0,
            };
            encode(&parts, scratch)
        });

        let old_lease = overwritten.as_ref().map_or(LeaseId::NONE, |old| old.lease);
        if old_lease != attached {
            self.uncommitted.lease_changes.moves.push(LeaseMove { key: key.into(), from: old_lease, to: attached });
        }
        self.append(revision, false, kv.clone());

        let replaced = overwritten.as_ref().filter(|old| old.stamp.create_revision != revision.main);
        let created = replaced.is_none();
        let previous = replaced.map_or(Previous::None, |old| self.previous_of(key, old));
        self.events.push(Event { kind: EventKind::Put, revision, kv, created, previous });
        overwritten
    }

    /// Deletes all keys of the interval and returns their number. `on_deleted` receives the previous state of each key,
    /// in key order, but is not called once the log entry has made so many changes that it deletes the remaining keys
    /// in bulk.
    pub(crate) fn delete(&mut self, interval: &Interval<'_>, on_deleted: &mut dyn FnMut(Overwritten)) -> i64 {
        if interval.is_single() {
            return i64::from(self.delete_key(interval.from).map(on_deleted).is_some());
        }
        let before = self.changes;
        let mut next_key = Some(interval.from.to_vec());
        while let Some(from) = next_key.take() {
            let mut keys: Vec<Box<[u8]>> = Vec::new();
            for (seen, entry) in self.index.range(&Interval { from: &from, ..*interval }).enumerate() {
                if seen == SCAN_KEYS {
                    next_key = Some(entry.key().to_vec());
                    break;
                }
                if entry.is_live() {
                    keys.push(entry.key().into());
                }
            }

            // Count the scan even if it found no key to delete, because skipping tombstones takes time too.
            self.spend(1);
            for key in &keys {
                if self.deletes_in_bulk() {
                    self.delete_in_bulk(&Interval { from: key, ..*interval });
                    return self.changes - before;
                }
                self.delete_key(key).map(&mut *on_deleted);
            }
        }
        self.changes - before
    }

    /// Deletes the keys of a lease in key order. The lease itself is removed later, in `finish`.
    pub(crate) fn revoke(&mut self, id: LeaseId) {
        self.revoked = id;
        let mut last: Option<Box<[u8]>> = None;
        'keys: loop {
            let from = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let keys = self.shared.leases.read().keys_from(id, from, SCAN_KEYS);
            for key in &keys {
                if self.deletes_in_bulk() {
                    self.revoke_in_bulk(key);
                    break 'keys;
                }
                self.delete_key(key);
            }
            last = keys.into_iter().next_back();
            if last.is_none() {
                break;
            }
        }

        self.operations.deletes += self.changes as u64;
        self.decide(self.changes);
    }

    fn delete_key(&mut self, key: &[u8]) -> Option<Overwritten> {
        self.spend(1);
        let revision = Revision::new(self.begin + 1, self.changes);
        let scratch = &mut self.uncommitted.scratch;
        let (stored, overwritten) = self.index.delete(key, revision, || {
            let stored = KeyValueParts { key, ..KeyValueParts::default() };
            encode(&stored, scratch)
        })?;
        self.changes += 1;
        self.deleted_key_bytes += key.len();

        if overwritten.lease != LeaseId::NONE && overwritten.lease != self.revoked {
            self.uncommitted.lease_changes.moves.push(LeaseMove {
                key: key.into(),
                from: overwritten.lease,
                to: LeaseId::NONE,
            });
        }
        self.append(revision, true, stored);

        let event_parts = KeyValueParts { key, mod_revision: revision.main, ..KeyValueParts::default() };
        let kv = encode(&event_parts, &mut self.uncommitted.scratch);
        let previous = self.previous_of(key, &overwritten);
        self.events.push(Event { kind: EventKind::Delete, revision, kv, created: false, previous });
        Some(overwritten)
    }

    /// The `prev_kv` of an event: the key's value before this log entry. That differs from `overwritten`, the state
    /// that the change has just replaced, if the same entry had already changed the key.
    fn previous_of(&self, key: &[u8], overwritten: &Overwritten) -> Previous {
        if overwritten.stamp.revision.main > self.begin {
            let before = self.index.entry(key).and_then(|entry| entry.live_at(self.begin));
            return before.map_or(Previous::None, |stamp| Previous::Stored(stamp.revision));
        }
        overwritten.value.clone().map_or(Previous::Stored(overwritten.stamp.revision), Previous::Known)
    }

    /// The current encoded `KeyValue` of a key, or `None` if the key does not exist. Releases the index lock while it
    /// fetches a value that the index does not hold.
    pub(crate) fn current(&mut self, key: &[u8]) -> Result<Option<KvBytes>, BackendError> {
        let Some(entry) = self.index.entry(key) else { return Ok(None) };
        if !entry.is_live() {
            return Ok(None);
        }
        match entry.value() {
            Some(value) => Ok(Some(value.clone())),
            None => {
                let shared = self.shared;
                let revision = entry.latest().revision;
                RwLockWriteGuard::unlocked(&mut self.index, || shared.fetch_known(revision)).map(Some)
            }
        }
    }

    /// Ends the log entry's changes: publishes the new revision to readers together with the changes to leases, and
    /// appends one batch to `events` if any key has changed.
    pub(crate) fn finish(mut self, events: &mut Vec<EventBatch>) {
        assert_eq!(self.shared.revision(), self.begin, "the revision has changed while an entry was applied");
        let omitted = self.omitted.as_ref().map_or(0, |omitted| omitted.count);
        assert_eq!(
            self.events.len() + omitted,
            self.changes as usize,
            "each change has an event, or is reported as omitted"
        );

        let revision = self.revision();
        self.shared.operations.add(&self.operations);
        self.index.complete();
        if self.uncommitted.lease_changes.is_empty() && self.revoked == LeaseId::NONE {
            self.shared.publish_revision(revision);
        } else {
            drop(self.index);
            publish_with_leases(self.shared, revision, self.revoked, &mut self.uncommitted.lease_changes, self.pauses);
        }
        if self.changes > 0 {
            events.push(EventBatch { revision, events: self.events, omitted: self.omitted });
        }
    }

    fn append(&mut self, revision: Revision, tombstone: bool, value: KvBytes) {
        self.shared.overlay.write().push(revision, tombstone, value.clone(), self.uncommitted.sequence);
        self.uncommitted.push(Operation::AppendRevision { revision, tombstone, value });
    }
}

/// Applies a log entry's lease changes, and publishes its revision under the same hold of the leases' lock, so that
/// readers see both together. Empties `changes`.
fn publish_with_leases(
    shared: &SharedStore,
    revision: i64,
    revoked: LeaseId,
    changes: &mut LeaseChanges,
    pauses: &mut Pauses,
) {
    let moves = &mut changes.moves;
    let many = (moves.len() > pauses.slice_keys).then(|| MovedKeys::new(std::mem::take(moves).into_iter()));
    let is_large = many.is_some();

    let mut leases = shared.leases.write();
    leases.remove(revoked, pauses.slice_keys);
    leases.apply(changes, revision);
    if let Some(many) = many {
        leases.apply_many(many);
    }
    shared.publish_revision(revision);
    drop(leases);

    // Readers already see the keys that a large entry has attached or detached, through `Leases::unmerged`. Merging
    // those keys into their leases in steps keeps each hold of the lock short.
    while is_large && shared.leases.write().merge(pauses.slice_keys, revision) {
        (pauses.pause)();
    }
}

fn encode(parts: &KeyValueParts<'_>, scratch: &mut Vec<u8>) -> KvBytes {
    scratch.clear();
    parts.encode(scratch);
    Arc::from(scratch.as_slice())
}

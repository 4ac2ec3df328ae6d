//! The tail: an in-memory buffer of the last entries that a member applied, with the changes that they made.
//!
//! Followers keep a tail too, so that a new leader can continue where the archive ends. Recording an entry never waits
//! for the archive: a full tail drops its oldest entries.

use std::collections::VecDeque;
use std::time::SystemTime;

use kvorum_api::LogIndex;
use kvorum_store::{EntryChanges, Operation, Position};
use parking_lot::Mutex;

pub const TAIL_BYTES_DEFAULT: usize = 64 << 20;

/// Trimming leaves this many bytes of entries in memory, however old the entries are. A new leader of an idle cluster
/// needs their fingerprints (checksums) to prove that a timeline is its own history.
const KEPT_BYTES_MIN: usize = 1 << 20;

/// The most entries that are copied or removed each time the tail's lock is taken.
const SLICE_ENTRIES: usize = 64;

/// A checksum that identifies a log entry, because the entry's data contain a unique request id. An entry without data
/// has the fingerprint 0.
pub fn fingerprint(entry_data: &[u8]) -> u32 {
    crc32c::crc32c(entry_data)
}

#[derive(Clone)]
pub(crate) struct Applied {
    pub(crate) position: Position,
    pub(crate) revision: i64,
    pub(crate) fingerprint: u32,
    pub(crate) time: SystemTime,
    /// What the entry wrote. `None` if the changes were too large to keep in the tail.
    pub(crate) changes: Option<EntryChanges>,
    bytes: usize,
}

impl Applied {
    pub(crate) fn has_changes(&self) -> bool {
        self.changes.as_ref().is_none_or(|changes| !changes.is_empty())
    }
}

pub struct Tail {
    bytes_max: usize,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// Applied entries with consecutive indexes, oldest first.
    entries: VecDeque<Applied>,
    bytes: usize,
    summary: Summary,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Summary {
    pub(crate) bytes: usize,
    pub(crate) last_index: LogIndex,
    /// The last entry that wrote something.
    pub(crate) last_change: Position,
    /// When the oldest change was applied that is not marked as archived.
    pub(crate) unarchived_since: Option<SystemTime>,
}

impl Tail {
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, inner: Mutex::default() }
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Adds an applied entry to the tail. Call this for every entry, in log order. `time` must not be earlier than the
    /// entry's commit. The caller must still hold the store's writer.
    pub fn record(&self, changes: EntryChanges, fingerprint: u32, time: SystemTime) {
        let position = changes.position;
        let revision = changes.revision;
        let bytes = changes.bytes() + changes.len() * size_of::<Operation>();
        // Drop the changes of a huge entry, so that they do not evict the earlier entries. Those entries may hold the
        // last state before a large deletion.
        let (changes, bytes) = if bytes <= self.bytes_max / 2 { (Some(changes.detached()), bytes) } else { (None, 0) };
        let applied = Applied { position, revision, fingerprint, time, changes, bytes: bytes + size_of::<Applied>() };

        // The tail's indexes must be consecutive, so the tail starts over if an index was skipped.
        let mut inner = self.inner.lock();
        if position.index != inner.summary.last_index + 1 {
            inner.entries.clear();
            inner.bytes = 0;
        }

        inner.summary.last_index = position.index;
        if applied.has_changes() {
            inner.summary.last_change = position;
            inner.summary.unarchived_since.get_or_insert(time);
        }

        inner.bytes += applied.bytes;
        inner.entries.push_back(applied);
        while inner.bytes > self.bytes_max && inner.pop().is_some() {}
    }

    pub(crate) fn summary(&self) -> Summary {
        let inner = self.inner.lock();
        Summary { bytes: inner.bytes, ..inner.summary }
    }

    /// Returns up to `SLICE_ENTRIES` entries, beginning at `index`. The result is empty if the tail lacks that index.
    pub(crate) fn slice(&self, index: LogIndex) -> Vec<Applied> {
        self.inner.lock().from(index).take(SLICE_ENTRIES).cloned().collect()
    }

    pub(crate) fn mark_archived(&self, index: LogIndex) {
        let mut inner = self.inner.lock();
        let next = inner.from(LogIndex(index.0.saturating_add(1))).next().map(|applied| applied.time);
        if index >= inner.summary.last_change.index {
            inner.summary.unarchived_since = None;
        } else if next.is_some() {
            inner.summary.unarchived_since = next;
        }
    }

    /// Removes entries from the old end of the tail until `is_needed` accepts an entry or only `KEPT_BYTES_MIN` remain.
    /// The entries are freed outside the lock.
    pub(crate) fn trim(&self, is_needed: impl Fn(&Applied) -> bool) {
        let mut removed = Vec::with_capacity(SLICE_ENTRIES);
        loop {
            let mut inner = self.inner.lock();
            while removed.len() < SLICE_ENTRIES
                && inner.entries.front().is_some_and(|old| inner.bytes - old.bytes >= KEPT_BYTES_MIN && !is_needed(old))
            {
                removed.extend(inner.pop());
            }
            drop(inner);
            if removed.len() < SLICE_ENTRIES {
                return;
            }
            removed.clear();
        }
    }
}

impl Inner {
    fn from(&self, index: LogIndex) -> impl Iterator<Item = &Applied> {
        let offset = self.entries.front().and_then(|first| index.0.checked_sub(first.position.index.0));
        let length = self.entries.len();
        self.entries.range(offset.map_or(length, |offset| offset.min(length as u64) as usize)..)
    }

    fn pop(&mut self) -> Option<Applied> {
        self.entries.pop_front().inspect(|oldest| self.bytes -= oldest.bytes)
    }
}

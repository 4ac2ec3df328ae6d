//! Raft's view of the log. The *window* of newest entries is in memory, limited in number, bytes and age. When a slow
//! peer needs older entries, the caller reads them from the write-ahead log and supplies them with
//! [`LogWindow::provide`].

use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::limits::{LOG_WINDOW_BYTES_MAX, LOG_WINDOW_ENTRIES_MAX};

pub(crate) struct LogWindow {
    initial: RaftState,
    /// Index and term of the entry right before the first one in `entries`.
    before: (u64, u64),
    entries: VecDeque<Entry>,
    bytes: usize,
    entries_max: usize,
    bytes_max: usize,
    /// The first entry that the write-ahead log still holds.
    first_available: u64,
    /// The first index of each term as (index, term), ascending. The list starts with the entry before
    /// `first_available`.
    terms: Vec<(u64, u64)>,
    /// The applied index, at which a snapshot for a peer would be taken now.
    applied: u64,
    /// The applied index when `age` last dropped old entries. Its next drop goes up to this index.
    applied_earlier: u64,
    /// The ticks since `age` last dropped old entries.
    ticks: usize,
    conf_state: ConfState,
    /// Entries older than the window that were read from the write-ahead log: about one run of consecutive entries for
    /// each lagging follower.
    older: Vec<Vec<Entry>>,
    /// A follower is catching up. The limit on the number of entries is then suspended, so that the follower can reach
    /// the window.
    has_lagging: bool,
}

impl LogWindow {
    pub(crate) fn new(hard_state: HardState, conf_state: ConfState, before: (u64, u64), entries: Vec<Entry>) -> Self {
        let mut window = Self {
            initial: RaftState::new(hard_state, conf_state.clone()),
            before,
            entries: VecDeque::new(),
            bytes: 0,
            entries_max: LOG_WINDOW_ENTRIES_MAX,
            bytes_max: LOG_WINDOW_BYTES_MAX,
            first_available: before.0 + 1,
            terms: vec![before],
            applied: before.0,
            applied_earlier: before.0,
            ticks: 0,
            conf_state,
            older: Vec::new(),
            has_lagging: false,
        };
        window.append(&entries);
        window
    }

    /// Appends entries that raft is about to persist. An entry whose index exists already replaces that entry and all
    /// later ones: a new leader has overwritten them.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.before.0, "an applied entry is never replaced");
        assert!(first.index <= self.last() + 1, "the log has no gap");

        while self.last() >= first.index {
            let dropped = self.entries.pop_back().expect("last() counted it");
            self.bytes -= entry_bytes(&dropped);
        }
        while self.terms.len() > 1 && self.terms.last().is_some_and(|(index, _)| *index >= first.index) {
            self.terms.pop();
        }

        for entry in entries {
            self.bytes += entry_bytes(entry);
            if self.terms.last().is_none_or(|(_, term)| *term != entry.term) {
                self.terms.push((entry.index, entry.term));
            }
            self.entries.push_back(entry.clone());
        }
    }

    /// Records that the entries up to `applied` are applied, and drops the oldest of them from memory while the window
    /// exceeds its limits.
    pub(crate) fn trim(&mut self, applied: u64) {
        self.applied = self.applied.max(applied);
        self.drop_while(applied, |window| {
            (window.entries.len() > window.entries_max && !window.has_lagging) || window.bytes > window.bytes_max
        });
    }

    /// Records that the entries up to `applied` are applied, and drops them all from memory. They stay available in the
    /// write-ahead log.
    pub(crate) fn unload_until(&mut self, applied: u64) {
        self.trim(applied);
        self.drop_while(applied, |_| true);
    }

    /// Counts a tick. Once every `period` ticks, drops the entries that were already applied one period ago, but none
    /// after the index `replicated`.
    pub(crate) fn age(&mut self, period: usize, replicated: u64) {
        self.ticks += 1;
        if self.ticks >= period {
            self.drop_while(self.applied_earlier.min(replicated), |_| true);
            self.entries.shrink_to(2 * self.entries.len());
            self.ticks = 0;
            self.applied_earlier = self.applied;
        }
    }

    /// Drops the oldest entries from memory, at most up to `last`.
    fn drop_while(&mut self, last: u64, condition: impl Fn(&Self) -> bool) {
        assert!(!self.entries.is_empty() || self.bytes == 0, "only entries in memory count towards the window");
        while let Some(entry) = self.entries.front().filter(|entry| entry.index <= last && condition(self)) {
            self.before = (entry.index, entry.term);
            self.bytes -= entry_bytes(entry);
            self.entries.pop_front();
        }
    }

    /// Drops all applied entries. A peer that lacks one of them gets a snapshot from now on.
    pub(crate) fn release_applied(&mut self) {
        self.drop_while(self.applied, |_| true);
        self.release_before(self.before.0 + 1);
    }

    /// Records that the write-ahead log does not hold the entries before `first` any more. Entries in memory stay
    /// available.
    pub(crate) fn release_before(&mut self, first: u64) {
        assert!(self.first_available <= self.first_in_memory(), "all entries in memory are available");
        assert_eq!(self.terms[0].0 + 1, self.first_available, "the terms begin just before the first available entry");

        let first = first.min(self.before.0 + 1);
        if first <= self.first_available {
            return;
        }

        let term = self.term_of(first - 1).expect("inside the known terms");
        let later = self.terms.partition_point(|(index, _)| *index < first);
        self.terms.drain(..later);
        self.terms.insert(0, (first - 1, term));
        self.first_available = first;
    }

    /// Sets how many entries to keep in memory, instead of [`LOG_WINDOW_ENTRIES_MAX`].
    pub(crate) fn set_entries_max(&mut self, entries_max: usize) {
        self.entries_max = entries_max;
    }

    pub(crate) fn lower_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = self.bytes_max.min(bytes_max);
    }

    pub(crate) fn set_conf_state(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
    }

    /// Discards all entries, and lets the log continue after a snapshot from the leader. `snapshot` is its (index,
    /// term).
    pub(crate) fn restore(&mut self, snapshot: (u64, u64), conf_state: ConfState) {
        self.before = snapshot;
        self.entries.clear();
        self.bytes = 0;
        self.first_available = snapshot.0 + 1;
        self.terms = vec![snapshot];
        self.applied = snapshot.0;
        self.conf_state = conf_state;
        self.older.clear();
    }

    pub(crate) fn first_in_memory(&self) -> u64 {
        self.before.0 + 1
    }

    pub(crate) fn first_available(&self) -> u64 {
        self.first_available
    }

    pub(crate) fn terms(&self) -> &[(u64, u64)] {
        &self.terms
    }

    /// Whether the entry at `index` is not in memory but can be read from the write-ahead log.
    pub(crate) fn must_read(&self, index: u64) -> bool {
        (self.first_available..self.first_in_memory()).contains(&index) && self.older_from(index).is_none()
    }

    /// Supplies entries that were read from the write-ahead log, from `low` on. `entries` is empty if the log does not
    /// hold them any more.
    pub(crate) fn provide(&mut self, low: u64, entries: Vec<Entry>) {
        let known: Vec<Entry> =
            entries.into_iter().take_while(|entry| self.term_of(entry.index) == Some(entry.term)).collect();
        // Drop the entries of an earlier read that end just before `low`: their follower has been sent all of them.
        self.older.retain(|run| run.last().is_some_and(|last| last.index + 1 != low));
        if known.is_empty() { self.release_before(low + 1) } else { self.older.push(known) }
    }

    /// Drops each batch of entries read from the write-ahead log that no lagging follower needs next. `next` has the
    /// next index of each follower that is catching up.
    pub(crate) fn keep_for_lagging(&mut self, next: &[u64]) {
        self.has_lagging = !next.is_empty();
        self.older.retain(|run| next.iter().any(|index| run_from(run, *index).is_some()));
    }

    fn older_from(&self, index: u64) -> Option<&[Entry]> {
        self.older.iter().find_map(|run| run_from(run, index))
    }

    fn older_entries(&self, low: u64, high: u64, max_size: u64, can_wait: bool) -> raft::Result<Vec<Entry>> {
        match self.older_from(low) {
            _ if low < self.first_available => Err(StorageError::Compacted.into()),
            Some(run) => Ok(clone_up_to(run.iter().take_while(|entry| entry.index < high), max_size)),
            None if can_wait => Err(StorageError::LogTemporarilyUnavailable.into()),
            None => Err(StorageError::Compacted.into()),
        }
    }

    fn term_of(&self, index: u64) -> Option<u64> {
        if index + 1 < self.first_available || index > self.last() {
            return None;
        }
        let later = self.terms.partition_point(|(begins, _)| *begins <= index);
        Some(self.terms[later.checked_sub(1)?].1)
    }

    fn last(&self) -> u64 {
        self.before.0 + self.entries.len() as u64
    }

    fn position(&self, index: u64) -> usize {
        usize::try_from(index - self.before.0 - 1).expect("the window fits into memory")
    }
}

/// The entries of `run`, which are consecutive, from `index` on. `None` if `run` lacks that entry.
fn run_from(run: &[Entry], index: u64) -> Option<&[Entry]> {
    let skipped = usize::try_from(index.checked_sub(run.first()?.index)?).ok()?;
    run.get(skipped..).filter(|rest| !rest.is_empty())
}

fn entry_bytes(entry: &Entry) -> usize {
    entry.data.len() + size_of::<Entry>()
}

/// Clones the first entry, and as many more as fit into `max_size` bytes.
fn clone_up_to<'a>(entries: impl Iterator<Item = &'a Entry>, max_size: u64) -> Vec<Entry> {
    let mut found = Vec::new();
    let mut size = 0u64;
    for entry in entries {
        size = size.saturating_add(entry_bytes(entry) as u64);
        if size > max_size && !found.is_empty() {
            break;
        }
        found.push(entry.clone());
    }
    found
}

impl Storage for LogWindow {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let max_size = max_size.into().unwrap_or(u64::MAX);
        if low <= self.before.0 {
            return self.older_entries(low, high, max_size, context.can_async());
        }
        assert!(high <= self.last() + 1, "raft asks only for what it appended");
        Ok(clone_up_to(self.entries.range(self.position(low)..self.position(high)), max_size))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.term_of(index) {
            Some(term) => Ok(term),
            None if index > self.last() => Err(StorageError::Unavailable.into()),
            None => Err(StorageError::Compacted.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first_available)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// The position of a snapshot taken now. The sender adds the contents, and may put in a later position.
    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let Some(term) = self.term_of(self.applied).filter(|_| self.applied >= request_index.max(1)) else {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        };
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = self.applied;
        snapshot.mut_metadata().term = term;
        snapshot.mut_metadata().set_conf_state(self.conf_state.clone());
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applied_entries_can_be_released() {
        let entries = (1..=4).map(|index| entry(index, 1)).collect();
        let mut window = LogWindow::new(HardState::default(), ConfState::default(), (0, 0), entries);
        window.trim(3);
        assert_eq!(window.first_index(), Ok(1));
        window.release_applied();
        assert_eq!((window.first_index(), window.last_index()), (Ok(4), Ok(4)));
        assert_eq!(window.term(3), Ok(1));
    }

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, data: vec![0; 100].into(), ..Entry::default() }
    }

    fn empty() -> LogWindow {
        LogWindow::new(HardState::default(), ConfState::default(), (0, 0), Vec::new())
    }

    #[test]
    fn a_new_leader_replaces_the_tail_and_trim_keeps_what_is_not_applied() {
        let mut window = empty();
        window.append(&[entry(1, 1), entry(2, 1), entry(3, 1)]);
        window.append(&[entry(2, 2)]);
        assert_eq!(window.last_index().expect("in memory"), 2);
        assert_eq!(window.term(1).expect("present"), 1);
        assert_eq!(window.term(2).expect("present"), 2);
        let many: Vec<Entry> = (3..=LOG_WINDOW_ENTRIES_MAX as u64 + 50).map(|index| entry(index, 2)).collect();
        window.append(&many);
        window.trim(10);
        assert_eq!(window.before.0, 10);
        window.trim(u64::MAX);
        assert_eq!(window.before.0, 50);
        assert_eq!(window.first_index().expect("still in the write-ahead log"), 1);
        assert_eq!(window.term(1).expect("terms outlive their entries"), 1);
    }

    #[test]
    fn older_entries_are_unavailable_until_they_are_supplied() {
        let mut window = empty();
        let all: Vec<Entry> = (1..=LOG_WINDOW_ENTRIES_MAX as u64 + 100).map(|index| entry(index, 3)).collect();
        window.append(&all);
        window.trim(u64::MAX);
        for _ in 0..1_000 {
            let requested = window.entries(5, 200, None, GetEntriesContext::empty(true));
            assert_eq!(requested, Err(StorageError::LogTemporarilyUnavailable.into()));
        }
        assert_eq!([5, 100, 101].map(|index| window.must_read(index)), [true, true, false]);
        window.provide(5, all[4..80].to_vec());
        assert_eq!([4, 5, 80, 81].map(|index| window.must_read(index)), [true, false, false, true]);
        let served = window.entries(5, 200, None, GetEntriesContext::empty(true)).expect("supplied above");
        assert_eq!((served[0].index, served.len()), (5, 76));
        // The log has another term at this index, so this entry was overwritten and must not be served.
        window.entries(90, 101, None, GetEntriesContext::empty(true)).expect_err("not in memory");
        window.provide(90, vec![entry(90, 2)]);
        assert_eq!(window.first_index().expect("known"), 91);
        assert_eq!(window.term(90).expect("the entry before the first one"), 3);
        assert_eq!(window.entries(90, 101, None, GetEntriesContext::empty(true)), Err(StorageError::Compacted.into()));
    }

    #[test]
    fn a_snapshot_is_taken_at_the_applied_index() {
        let mut window = empty();
        assert!(window.snapshot(0, 2).is_err());
        window.append(&[entry(1, 1), entry(2, 4)]);
        window.trim(2);
        let snapshot = window.snapshot(0, 2).expect("something is applied");
        assert_eq!((snapshot.get_metadata().index, snapshot.get_metadata().term), (2, 4));
        window.restore((9, 5), ConfState::default());
        assert_eq!((window.first_index().expect("known"), window.last_index().expect("known")), (10, 9));
        assert_eq!(window.term(9).expect("the snapshot's own"), 5);
    }
}

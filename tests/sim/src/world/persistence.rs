//! What a member makes durable: log writes with a sync that takes time, backend commits and snapshot records; and what
//! is lost in a power failure.

use std::path::Path;

use bytes::Bytes;
use kvorum_api::{LogIndex, Term};
use kvorum_node::limits::LOG_FETCH_BYTES_MAX;
use kvorum_node::{LogEntry, WantedEntries};
use kvorum_replica::durable::{
    self, Append, Appended, Commit, Committed, Install, Lagging, Purge, Record, SaveFile, Write,
};
use kvorum_store::CompactionStep;
use kvorum_store::backend::{Backend, Bucket};
use kvorum_store::memory::MemoryBackend;

use super::faults::Moment;
use super::machine::{DATABASE_BACKLOG_BYTES_MAX, LOG_FOLDER, consistent_index};
use super::{Event, Step, World};
use crate::bug::Bug;
use crate::invariants::durable_first::Ballot;
use kvorum_history::Violation;

/// Entries between two snapshots of a member.
const SNAPSHOT_ENTRIES: u64 = 40;

/// Some reads of the log end after this many bytes, so that the next one continues them.
const FETCH_BYTES_SMALL: usize = 4 * 1024;

/// How often, in thousandths, a machine loses power between two steps that follow each other at once.
const CRASH_BETWEEN_STEPS_CHANCE: u64 = 30;

impl World {
    /// Appends to the log what raft wants written, unless a write is under way.
    pub(super) fn begin_write(&mut self, machine: usize) -> Result<(), Violation> {
        let Some(running) = self.machines[machine].running.as_mut() else { return Ok(()) };
        if running.writing.is_some() || !running.raft.has_writes() {
            return Ok(());
        }
        let writes = running.raft.take_writes();
        let is_leader = running.leads();
        let term_before = running.written.term;
        let mut appended: Option<Appended> = None;
        let mut last = 0;
        let mut has_installed = false;
        for write in writes {
            let persist = write.persist();
            last = persist.number;
            has_installed |= persist.snapshot.is_some();
            let running = self.running(machine);
            running.record_persist(persist);
            let term_before = persist.entries.first().and_then(|first| running.term_of(first.index - 1));
            self.record_entries(machine, &persist.entries, term_before.unwrap_or(Term(0)))?;
            if self.has(Bug::VoteNotPersisted) && persist.entries.is_empty() && persist.snapshot.is_none() {
                continue;
            }
            self.running(machine).record_written(persist);
            if let Some(state) = persist.hard_state.filter(|_| !persist.entries.is_empty()) {
                self.machines[machine].lazy_commit_index = state.commit;
            }
            let append = match write {
                Write::Append(append) => append,
                Write::Install(install) => match self.install_snapshot(machine, install)? {
                    Some(append) => append,
                    None => return Ok(()),
                },
            };
            let written = append.append(&mut self.running(machine).wal);
            let Some(next) = self.unless_disk_failed(machine, written) else { return Ok(()) };
            appended = Some(next.after(appended));
        }
        let Some(appended) = appended else {
            return self.step_raft(machine, |raft, _, _| raft.consensus_mut().handle_persisted(last));
        };
        // A write that ends a segment has synced already, which takes as long.
        let delay = self.sync_delay(machine);
        self.step_after(delay, machine, Step::Synced);
        let now = self.now;
        let bug = self.options.bug;
        let running = self.running(machine);
        running.writing = Some(appended);
        running.write_began = now;
        let is_reported_early = match bug {
            Some(Bug::AckBeforeSync | Bug::ApplyOutrunsLog) => !is_leader && running.written.term == term_before,
            Some(Bug::LeaderCountsItself) => is_leader && running.written.term == term_before,
            Some(Bug::LeadsBeforeTermIsDurable) => {
                running.written.term > term_before && running.raft.consensus().progress().len() > 1
            }
            _ => false,
        };
        if is_reported_early && !has_installed {
            return self.step_raft(machine, |raft, _, _| raft.consensus_mut().handle_persisted(last));
        }
        Ok(())
    }

    fn sync_delay(&mut self, machine: usize) -> u64 {
        let (shortest, longest) = self.machines[machine].sync_delay;
        let faults = &self.machines[machine].faults;
        let extra = if faults.disk_slow_until > self.now { faults.extra_sync_delay } else { 0 };
        let pause = faults.pauses.map_or(0, |pauses| pauses.left_at(self.now));
        self.random.between(shortest, longest + 1) + extra + pause
    }

    /// Installs a snapshot that raft accepted: replaces the store, saves the snapshot file and records it in the log.
    /// Returns `None` if the machine fails on the way.
    fn install_snapshot(&mut self, machine: usize, install: Install) -> Result<Option<Append>, Violation> {
        let index = install.position().index;
        let file = self.replace_store(machine, install)?;
        if self.loses_power_between_steps(machine) {
            return Ok(None);
        }
        let saved = file.save(&self.running(machine).snap, Bytes::new());
        let Some(record) = self.unless_disk_failed(machine, saved) else { return Ok(None) };
        if self.loses_power_between_steps(machine) {
            return Ok(None);
        }
        let running = self.running(machine);
        running.snapshot_newest = index;
        let recorded = record.record(&mut running.wal);
        let Some(append) = self.unless_disk_failed(machine, recorded) else { return Ok(None) };
        Ok((!self.loses_power_between_steps(machine)).then_some(append))
    }

    /// Loses power with a raised probability, since these moments are short.
    fn loses_power_between_steps(&mut self, machine: usize) -> bool {
        let loses = self.has_crashes() && self.random.chance(CRASH_BETWEEN_STEPS_CHANCE);
        if loses {
            self.lose_power(machine);
        }
        loses
    }

    /// Stops a member whose disk failed, as the server does.
    fn unless_disk_failed<T>(&mut self, machine: usize, result: Result<T, impl std::fmt::Display>) -> Option<T> {
        match result {
            Ok(done) => Some(done),
            Err(error) => {
                self.trace("disk failed", machine, error.to_string().len() as u64);
                self.lose_power(machine);
                None
            }
        }
    }

    fn record_entries(&mut self, machine: usize, entries: &[LogEntry], term_before: Term) -> Result<(), Violation> {
        let id = self.machines[machine].id;
        let mut before = term_before;
        // Nobody else sees what a sole voter appends before its term is durable, and a crash may undo both.
        let is_alone = self.running(machine).raft.consensus().is_single_voter();
        let durable_term = self.invariants.durable_first.synced(id).term;
        for entry in entries.iter().take_while(|entry| !is_alone || entry.term <= durable_term) {
            self.invariants.logs_match.record(id, entry.index, entry.term, super::hash_of(entry), before)?;
            before = entry.term;
        }
        Ok(())
    }

    pub(super) fn synced(&mut self, machine: usize) -> Result<(), Violation> {
        let running = self.running(machine);
        let Some(appended) = running.writing.take() else { return Ok(()) };
        let synced = appended.sync(&mut running.wal);
        let last_index = running.wal.last_index();
        let Some(synced) = self.unless_disk_failed(machine, synced) else { return Ok(()) };
        self.trace("synced", machine, last_index.0);
        if synced.has_installed() {
            self.machines[machine].has_received_mark = false;
        }

        let id = self.machines[machine].id;
        let written = self.running(machine).written;
        self.invariants.durable_first.record_synced(id, written);
        let state = self.running(machine).wal.hard_state();
        if self.invariants.durable_first.record_ballot(id, Ballot { term: state.term, vote: state.vote }) {
            self.aim_at(Moment::FirstSync, machine);
        }
        let held = std::mem::take(&mut self.running(machine).planted.held_messages);
        self.send(machine, held)?;
        self.step_raft(machine, |raft, _, _| raft.handle_synced(&synced))
    }

    pub(super) fn commit_due(&mut self, machine: usize) -> Result<(), Violation> {
        // A server commits seldom while it has little to do, and often under load.
        let again =
            if self.random.chance(100) { self.random.between(1_000, 5_000) } else { self.random.between(40, 250) };
        self.step_after(again, machine, Step::CommitDue);
        let running = self.running(machine);
        if running.writing.is_none() {
            let recorded = durable::record_applied(&mut running.wal, running.reader.applied_index());
            let Some(()) = self.unless_disk_failed(machine, recorded) else { return Ok(()) };
        }
        self.begin_commit(machine);
        Ok(())
    }

    /// Whether a commit is due because of the size of the applied changes.
    pub(super) fn has_backlog(&mut self, machine: usize) -> bool {
        self.running(machine).store.writer().pending_bytes() > DATABASE_BACKLOG_BYTES_MAX / 4
    }

    /// Starts to commit applied entries to the backend; the commit ends some time later.
    pub(super) fn begin_commit(&mut self, machine: usize) {
        // The server starts its backend's thread once the bootstrap is durable.
        let founders = self.machines[machine].initial_members.len() as u64;
        let is_bootstrapping =
            self.invariants.durable_first.synced(self.machines[machine].id).index < LogIndex(founders);
        let running = self.running(machine);
        if is_bootstrapping || running.is_committing || running.is_snapshotting {
            return;
        }
        let commit = running.store.take_commit();
        if commit.is_empty() {
            return;
        }
        let generation = running.generation;
        running.is_committing = true;
        running.commits += 1;
        let delay = if self.random.chance(50) { self.random.below(800) } else { self.random.below(15) };
        self.step_after(delay, machine, Step::Committed { generation, commit: Box::new(commit) });
    }

    pub(super) fn committed(&mut self, machine: usize, generation: u64, commit: Commit) -> Result<(), Violation> {
        if self.running(machine).generation != generation {
            // A snapshot replaced the store in the meantime.
            return Ok(());
        }
        if self.has_crashes() && self.random.chance(2) {
            self.trace("backend failed", machine, generation);
            self.lose_power(machine);
            return Ok(());
        }
        let committed = self.commit_now(machine, commit)?;
        let running = self.running(machine);
        running.is_committing = false;
        if committed.index() >= running.snapshot_newest + SNAPSHOT_ENTRIES {
            running.is_snapshotting = true;
            let file = committed.snapshot();
            self.next_durable_step(machine, Step::SaveFile(Box::new(file)));
        }
        Ok(())
    }

    /// Schedules the next durable step, unless the machine loses power first.
    fn next_durable_step(&mut self, machine: usize, step: Step) {
        let delay = if self.random.chance(100) { self.random.below(500) } else { self.random.below(5) };
        if !self.loses_power_between_steps(machine) {
            self.step_after(delay, machine, step);
        }
    }

    pub(super) fn save_file(&mut self, machine: usize, file: SaveFile<Purge>) -> Result<(), Violation> {
        let saved = file.save(&self.running(machine).snap, Bytes::new());
        if let Some(record) = self.unless_disk_failed(machine, saved) {
            self.next_durable_step(machine, Step::Record(Box::new(record)));
        }
        Ok(())
    }

    pub(super) fn record(&mut self, machine: usize, record: Record<Purge>) -> Result<(), Violation> {
        let recorded = record.record(&mut self.running(machine).wal);
        if let Some(purge) = self.unless_disk_failed(machine, recorded) {
            self.next_durable_step(machine, Step::Purge(purge));
        }
        Ok(())
    }

    pub(super) fn purge(&mut self, machine: usize, purge: Purge) -> Result<(), Violation> {
        let index = purge.index();
        let disk = self.machines[machine].disk.clone();
        let kept = self.machines[machine].files_kept;
        let running = self.running(machine);
        let needed = running.raft.consensus().first_entry_needed();
        let lagging = needed.map(|first_entry| Lagging { first_entry, database_bytes: 0, free_bytes: u64::MAX });
        // Files that could not be removed are tried again after the next snapshot.
        let purged = purge.purge(&disk, Path::new(LOG_FOLDER), &running.snap, kept, lagging);
        running.snapshot_newest = running.snapshot_newest.max(index);
        running.is_snapshotting = false;
        let first = purged.first_index.unwrap_or(LogIndex(0));
        running.first_in_log = running.first_in_log.max(first);
        self.trace("snapshot", machine, index.0);
        self.step_raft(machine, |raft, _, _| raft.consensus_mut().release_log_before(first))
    }

    pub(super) fn commit_now(&mut self, machine: usize, commit: Commit) -> Result<Committed, Violation> {
        let backend = self.machines[machine].backend.clone();
        let before = kvorum_node::restart::read_position(&*backend).expect("memory can be read");
        let committed = commit.commit(&*backend, &self.running(machine).reader);
        let committed = committed.map_err(|error| Violation::new("members keep running", error.to_string()))?;
        self.corrupt_consistent_index(&backend, &before);
        let in_use = backend.size_in_use_bytes();
        self.running(machine).store.writer().set_backend_size(in_use);
        Ok(committed)
    }

    fn corrupt_consistent_index(&self, backend: &MemoryBackend, before: &kvorum_store::Restored) {
        let corrupted = match self.options.bug {
            Some(Bug::DuplicateApply) => {
                // With the newer term, a start would refuse the database.
                backend.put(Bucket::Meta, b"term", &before.consistent_term.0.to_be_bytes());
                before.consistent_index
            }
            Some(Bug::SkippedEntry) => consistent_index(backend) + 1,
            _ => return,
        };
        backend.put(Bucket::Meta, b"consistent_index", &corrupted.0.to_be_bytes());
    }

    pub(super) fn fetched(&mut self, machine: usize, wanted: &WantedEntries) -> Result<(), Violation> {
        let disk = self.machines[machine].disk.clone();
        let bytes_max = if self.random.chance(300) { FETCH_BYTES_SMALL } else { LOG_FETCH_BYTES_MAX };
        let running = self.running(machine);
        running.is_fetching = false;
        let low = wanted.low;
        let term_of = |index| wanted.term_of(index);
        let read = running.log_reader.read(&disk, Path::new(LOG_FOLDER), low..wanted.high, bytes_max, term_of);
        if read.is_err() {
            running.first_in_log = running.first_in_log.max(low + 1);
        }
        // A purge may have removed the entries; then the peer gets a snapshot, as after an error.
        let entries = read.unwrap_or_default();
        self.trace("fetched", machine, entries.len() as u64);
        self.step_raft(machine, |raft, _, _| raft.consensus_mut().provide_entries(low, &entries))
    }

    pub(super) fn compaction_step(&mut self, machine: usize) -> Result<(), Violation> {
        let writer = self.running(machine).store.writer();
        let failed = |error: kvorum_store::BackendError| Violation::new("members keep running", error.to_string());
        if let Some(mut job) = writer.take_hash_job() {
            while job.step(100).map_err(failed)? {}
            writer.finish_hash_job(&job);
        }
        match writer.compaction_step(5).map_err(failed)? {
            CompactionStep::Finished => {}
            CompactionStep::Blocked => self.wait_for_readers(machine),
            _ => self.step_after(7, machine, Step::Compact),
        }
        Ok(())
    }

    /// Ends the process; what it did not sync is still in the machine's memory.
    pub(super) fn kill(&mut self, machine: usize) {
        if self.machines[machine].inquiry.take().is_none() {
            return;
        }
        self.machines[machine].running = None;
        self.trace("killed", machine, 0);
        self.machines[machine].refuses_from = self.now;
        self.redial_from_others(machine);
        self.close_watches_of(machine);
        if self.machines[machine].is_removed {
            return;
        }
        let delay = self.random.between(100, 4_000);
        self.impair(machine, self.now + delay);
        self.after(delay, Event::Restart { machine });
    }

    /// Cuts a machine's power; chance decides which unsynced writes survive.
    pub(super) fn lose_power(&mut self, machine: usize) {
        if self.machines[machine].inquiry.is_none() {
            return;
        }
        self.kill(machine);
        let seed = self.random.number();
        self.trace("power lost", machine, seed);
        // The port refuses connections only once the machine is up, which may be after the process has restarted.
        self.machines[machine].refuses_from = self.now + self.random.below(2_000);
        let left = self.machines[machine].disk.crash(seed);
        self.machines[machine].disk = left;
    }
}

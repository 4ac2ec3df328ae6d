//! The steps that drive the member: they advance raft, write the log and apply entries.
//!
//! Raft's lock is never held while an entry is applied. The log thread and the thread for peers apply entries
//! themselves if the entries are few and fast, and no other thread uses the store. The apply thread applies the rest.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kvorum_admission::parameters::SMALL_HOLDING_BYTES;
use kvorum_api::{EtcdError, MemberId, raftpb};
use kvorum_base::clock::MemberTime;
use kvorum_base::golang::duration_text;
use kvorum_base::repeats::NEVER_OMITTED;
use kvorum_disk::Wal;
use kvorum_node::DataLoss;
use kvorum_replica::durable::{Appended, Synced, Write};
use kvorum_replica::requests::Proposal;
use kvorum_replica::{ApplyBudget, InDoubt, Raft, RaftOutput};
use kvorum_telemetry::slow_requests::ApplyTiming;
use kvorum_telemetry::timeline::Stage;
use kvorum_telemetry::unix_now;

use super::commit_schedule::{self, AppliedWork};
use super::delivery::Outputs;
use super::{Core, Waiter};
use crate::core::fatal::Fatal;
use crate::limits::UNCOMMITTED_BYTES_MAX;

/// The most entries that a thread applies before it delivers their replies.
pub(super) const ENTRIES_APPLIED_MAX: usize = 1_000;

/// The most proposals that raft takes while its lock is held once. Heartbeats and votes wait for that lock, and one
/// turn of a connection thread can gather thousands of writes. The cost of a step is small beside this many.
const PROPOSALS_PER_STEP_MAX: usize = 128;

/// With cores to spare, the threads of the log and of the peers leave all but this many entries to the apply thread.
/// A small batch is answered sooner without waking that thread.
const ENTRIES_APPLIED_INLINE_MAX: usize = 32;

/// With at most this many connection threads, the apply thread would have no core of its own. On two cores, handing
/// entries over to it takes a tenth more CPU time.
const FEW_CONNECTION_THREADS: usize = 2;

impl Core {
    /// Passes all proposals to raft. The waiter of each proposal gets an answer by the proposal's deadline.
    pub fn propose_all(&self, proposals: &mut Vec<Proposal<Waiter>>) {
        let steps = proposals.len().div_ceil(PROPOSALS_PER_STEP_MAX);
        let mut left = proposals.drain(..);
        for _ in 0..steps {
            self.with_raft(|raft, _, output| raft.propose(left.by_ref().take(PROPOSALS_PER_STEP_MAX), output));
        }

        // Proposals are left over if the member has failed, because it then runs no raft step.
        if left.len() > 0 {
            let mut outputs = Outputs::default();
            outputs.raft.in_doubt.extend(left.map(|proposal| (proposal.waiter, InDoubt::Stopped)));
            self.deliver(outputs);
        }
    }

    /// Cancels the requests whose clients have left, so that they are not proposed to a later leader. This concerns
    /// requests that wait for a leader, and requests that would be proposed again after a failover.
    pub fn withdraw(
        &self,
        raft: &mut Raft<Waiter>,
        has_left: impl Fn(&Waiter) -> bool,
        output: &mut RaftOutput<Waiter>,
    ) {
        raft.withdraw(&has_left, output);
        if raft.may_propose_later() {
            self.shared.abandon(&has_left);
        }
    }

    /// Passes messages from a peer to raft, in order. If a message shows that a member has lost data, returns the
    /// sender of that message and the loss.
    pub(crate) fn receive(&self, messages: Vec<raftpb::Message>) -> Option<(MemberId, DataLoss)> {
        if self.is_stopping() {
            return None;
        }
        // An isolated member drops all messages. It counts heartbeats, to learn whether the others have a leader.
        if self.status.is_isolated() {
            if messages.iter().any(|message| message.r#type() == raftpb::MessageType::MsgHeartbeat) {
                self.files.count_leader_message();
            }
            return None;
        }

        let mut loss = None;
        // With an audit file, leave the entries to the apply thread: applying writes that file, and heartbeats, which
        // this thread handles too, must not wait for a disk.
        self.drive(self.audit.is_none().then(|| self.inline_budget()), |raft, _, output| {
            for message in messages {
                self.status.record_message(&message);
                raft.handle_message(message, output);
            }
            loss = output.data_loss.take();
        });
        loss
    }

    /// What a thread with other duties applies itself.
    pub(super) fn inline_budget(&self) -> ApplyBudget {
        let has_spare_cores = self.mailboxes.len() > FEW_CONNECTION_THREADS;
        ApplyBudget::Inline(if has_spare_cores { ENTRIES_APPLIED_INLINE_MAX } else { ENTRIES_APPLIED_MAX })
    }

    /// Runs `act` on raft, and delivers the results. The calling thread neither writes the log nor applies entries.
    pub fn with_raft(&self, act: impl FnOnce(&mut Raft<Waiter>, MemberTime, &mut RaftOutput<Waiter>)) {
        self.drive(None, act);
    }

    /// Runs `act` on raft, applies committed entries within `budget`, and delivers the results. Entries beyond the
    /// budget, or all if there is no budget, are left to the apply thread.
    pub(super) fn drive(
        &self,
        budget: Option<ApplyBudget>,
        act: impl FnOnce(&mut Raft<Waiter>, MemberTime, &mut RaftOutput<Waiter>),
    ) {
        let mut outputs = Outputs::default();
        let applied = self.step(&mut outputs.raft, act).and_then(|has_new_work| match budget {
            Some(budget) => self.apply(budget, &mut outputs),
            None => Ok(has_new_work),
        });
        match applied {
            Ok(true) => self.clock.apply_wanted.set(),
            Ok(false) => {}
            Err(failure) => self.fail(failure.to_string()),
        }
        self.deliver(outputs);
    }

    /// Runs one step of raft under its lock, wakes the log thread if necessary, and sends raft's messages. Returns
    /// whether the state machine has new work.
    fn step(
        &self,
        output: &mut RaftOutput<Waiter>,
        act: impl FnOnce(&mut Raft<Waiter>, MemberTime, &mut RaftOutput<Waiter>),
    ) -> Result<bool, Fatal> {
        // A panic in raft must stop the member, even if the caller is a task whose panic would only end a connection.
        let _guard = self.guard();
        let mut raft = self.locks.raft.lock();
        if self.lifecycle.failure().is_some() {
            return Ok(false);
        }

        let moment = self.clock.exact_time(Instant::now());
        let now = moment.rounded_down();
        raft.record_database_backlog(self.backend.backlog_bytes());
        raft.step(now, &self.shared, output, |raft, output| act(raft, now, output))?;

        // Publish raft's new state. Messages are queued under raft's lock, which fixes their order.
        let consensus = raft.consensus();
        self.status.update(consensus, raft.leader_contact());
        self.records.timeline.record(
            moment,
            &[
                (Stage::Appended, consensus.last_index()),
                (Stage::Synced, consensus.persisted_index()),
                (Stage::Committed, consensus.commit_index()),
            ],
        );
        let wanted_entries = consensus.wanted_entries();
        let must_write = raft.has_writes();
        self.outgoing.push(&mut output.messages);
        drop(raft);

        // Wake other threads and use the network only after the lock is released.
        if must_write {
            self.clock.write_wanted.set();
        }
        self.send(output);
        if let (Some(wanted), Some(peers)) = (wanted_entries, self.peers.get()) {
            peers.fetch_entries(wanted);
        }
        Ok(output.machine_has_work)
    }

    /// Applies committed entries within `budget`. Returns whether work is left for which the apply thread must be
    /// woken.
    fn apply(&self, budget: ApplyBudget, outputs: &mut Outputs) -> Result<bool, Fatal> {
        if !self.shared.has_work() {
            return Ok(false);
        }
        let may_wait = !budget.is_inline();
        // If another thread holds the `applying` lock, that thread checks for new work after it releases the lock.
        let Some(applying) = self.locks.applying.lock_if(may_wait) else { return Ok(false) };
        self.apply_now(budget, outputs)?;
        drop(applying);
        Ok(self.can_apply())
    }

    fn can_apply(&self) -> bool {
        self.shared.has_work() && !self.backend.is_awaited_by_entry()
    }

    /// Lets the proposals and entries continue that have waited for the database's backlog. A commit has just taken it.
    pub(crate) fn resume_after_backlog(&self) {
        self.with_raft(|_, _, _| {});
        self.clock.apply_wanted.set();
    }

    /// Applies committed entries; the caller holds the `applying` lock. Watch events are published under the machine's
    /// lock, so that every connection thread sees them in order of revision.
    fn apply_now(&self, budget: ApplyBudget, outputs: &mut Outputs) -> Result<(), Fatal> {
        // A panic would leave the store half changed.
        let _guard = self.guard();
        let Some(mut machine) = self.locks.machine.lock_if(!budget.is_inline()) else { return Ok(()) };
        if self.lifecycle.failure().is_some() {
            return Ok(());
        }

        // Apply the entries. After each one, record what the metrics, the archive and the audit file need.
        let now = self.now();
        let output = &mut outputs.machine;
        let mut timing = ApplyTiming::new(&self.metrics, self.config.requests.warning_apply_duration);
        let mut fingerprints = Vec::new();
        let began = timing.last();
        let bytes_before = machine.writer().pending_bytes();
        let mut is_urgent = false;
        let applied = machine.apply_each(
            || self.now(),
            &self.shared,
            budget,
            output,
            |machine, entry, output| {
                is_urgent |= commit_schedule::is_urgent(machine.last_request().map(|(kind, _)| kind));
                timing.record(machine.last_request(), &entry.data);
                fingerprints.extend(self.archive.as_ref().map(|_| kvorum_archive::fingerprint(&entry.data)));
                if let Some(audit) = &self.audit {
                    audit.record(machine, entry, &output.events, timing.last());
                }
                output.tokens.last().inspect(|change| self.authenticator.record_change_early(change));
                // Large entries fill the index faster than the memory thread looks.
                if entry.data.len() >= SMALL_HOLDING_BYTES {
                    self.budget.record_store(self.store_memory());
                }
            },
        );
        let progress = applied?;

        // Pass the effects on while the machine is still locked.
        if let Some(archive) = &self.archive {
            archive.record(machine.writer().take_changes(), &fingerprints);
        }
        let moment = self.clock.exact_time(Instant::now());
        self.records.timeline.record(moment, &[(Stage::Applied, self.reader.applied_index())]);
        self.authenticator.record_applied(now, &self.reader, std::mem::take(&mut output.tokens));
        if output.membership_changed {
            // Update the cached learner flag before any reply is sent. A starting learner begins to serve clients when
            // its request to publish its name and URLs is answered, and must know by then that it is a learner.
            self.update_learner_status(&machine);
        }
        if output.auth_changed {
            self.publisher.permissions_changed();
        }
        if !output.events.is_empty() {
            self.publisher.publish_pinned(std::mem::take(&mut output.events), &self.reader);
        }

        let operations = machine.writer().pending_operations();
        let bytes = machine.writer().pending_bytes() - bytes_before;
        // Report the backlog under the machine's lock: a commit that begins afterwards takes all of it, and resets the
        // count.
        self.backend.record_backlog(operations, machine.writer().pending_bytes());
        self.backend.set_awaited_by_entry(progress.waits_for_commit);
        drop(machine);

        // Commit promptly near the quota, because the quota is checked against the database's size at the last commit.
        is_urgent |= !self.quota().has_room(2 * UNCOMMITTED_BYTES_MAX)
            || self.backend.is_snapshot_due(self.reader.applied_index());
        let work = AppliedWork { bytes: bytes as u64, time: timing.last() - began, operations, is_urgent };
        self.backend.record_applied(timing.last(), work);
        timing.log_slow(moment, &self.records.timeline);

        if progress.raft_waits {
            self.step(&mut outputs.raft, |_, _, _| {})?;
        }
        Ok(())
    }

    /// Writes and syncs what raft wants persisted. Then applies committed entries within `budget`, and delivers the
    /// replies.
    pub(crate) fn write_round(&self, budget: ApplyBudget) {
        let _guard = self.guard();
        let mut log = self.locks.log.lock();
        if !self.may_write_log() {
            return;
        }

        let writes = self.raft().take_writes();
        match self.write(&mut log, writes) {
            Ok(synced) => {
                drop(log);
                self.drive(Some(budget), |raft, _, _| synced.iter().for_each(|synced| raft.handle_synced(synced)));
            }
            // The write failed because the log's folder is gone, so that no new segment can be created. Keep running,
            // so that the operator can save a snapshot. If the folder comes back, the next write fails with the same
            // error.
            Err(Fatal::Log(_)) if self.files.check().is_err() => {}
            Err(failure) => self.fail(failure.to_string()),
        }
    }

    pub(super) fn may_write_log(&self) -> bool {
        self.lifecycle.failure().is_none() && !self.files.are_lost()
    }

    /// Writes everything that raft wants persisted, with a single fsync.
    fn write(&self, log: &mut Wal, writes: Vec<Write>) -> Result<Option<Synced>, Fatal> {
        let mut appended: Option<Appended> = None;
        let began = Instant::now();
        let before = log.statistics().record_bytes;

        for write in writes {
            let bytes: usize = write.persist().entries.iter().map(|entry| entry.data.len()).sum();
            self.backend.add_log_bytes(bytes as u64);
            let append = match write {
                Write::Append(append) => append,
                Write::Install(install) => {
                    let peers = self.peers.get().ok_or(Fatal::SnapshotTooEarly)?;
                    self.metrics.snapshot_apply_in_progress_total.set(1);
                    let installed = peers.install_snapshot(log, install);
                    self.metrics.snapshot_apply_in_progress_total.set(0);
                    installed?
                }
            };
            appended = Some(append.append(log).map_err(Fatal::Log)?.after(appended));
        }

        let Some(appended) = appended else { return Ok(None) };
        self.metrics.wal_write_seconds.observe_duration(began.elapsed());
        let written = log.statistics().record_bytes - before;
        self.metrics.wal_write_bytes_total.add(i64::try_from(written).unwrap_or(i64::MAX));

        let synced = appended.sync(log).map_err(Fatal::Log)?;
        if let Some(took) = synced.took() {
            self.metrics.wal_fsync_seconds.observe_duration(took);
            self.record_sync(took);
            self.records.outlook.record_sync(took, unix_now);
        }
        if let (true, Some(peers)) = (synced.has_installed(), self.peers.get()) {
            peers.snapshot_installed()?;
        }
        Ok(Some(synced))
    }

    /// Logs a slow fsync, and updates the moving average, which paces defragmentation and appears in the member's
    /// reports.
    fn record_sync(&self, took: Duration) {
        /// As in etcd.
        const LOGGED_SYNC_MIN: Duration = Duration::from_secs(1);
        if took > LOGGED_SYNC_MIN {
            tracing::warn!(
                for_why = false,
                took = duration_text(took).as_str(),
                "expected-duration" = duration_text(LOGGED_SYNC_MIN).as_str(),
                repeated = NEVER_OMITTED,
                "slow fdatasync"
            );
        }

        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let before = self.clock.sync_microseconds.load(Ordering::Relaxed);
        self.clock.sync_microseconds.store((before * 15 + took) / 16, Ordering::Relaxed);
    }

    /// Runs raft, the log and the store on the calling thread until nothing is left to do, or an entry waits for a
    /// commit of the database. Used during a start, before the other threads run, and during shutdown.
    pub(crate) fn run_until_idle(&self) {
        loop {
            self.write_round(ApplyBudget::All);
            let has_writes = self.raft().has_writes();
            if !self.may_write_log() || !(has_writes || self.can_apply()) {
                return;
            }
        }
    }

    pub(super) fn refuse_read(&self, waiter: Waiter) {
        let mut outputs = Outputs::default();
        outputs.raft.reads.push((waiter, Err(EtcdError::Stopped)));
        self.deliver(outputs);
    }
}

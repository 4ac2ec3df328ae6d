//! Drives the member: steps raft, writes the log, applies entries, and delivers replies and messages.
//!
//! Raft's lock is never held while an entry is applied. A thread that finds committed entries applies them itself if
//! they are few and fast and no other thread is applying; the apply thread does the rest.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::AlarmType;
use kvorum_base::repeats::NEVER_OMITTED;
use kvorum_disk::{DiskError, Wal};
use kvorum_replica::durable::{Appended, Synced, Write};
use kvorum_replica::requests::Proposal;
use kvorum_replica::{Answer, ApplyAmount, MachineOutput, Raft, RaftOutput};

use super::turns::CountedThread;
use super::{Core, Waiter};
use crate::limits::{INLINE_PROPOSALS_MAX, INLINE_SYNC_MICROSECONDS_MAX};
use crate::member::mailbox::{Mail, Reply};
use crate::member::slow_requests::ApplyTiming;
use crate::member::timeline::Stage;
use kvorum_base::golang::duration_text;
use kvorum_base::ids::to_hex;
use kvorum_base::repeats::RepeatLimit;

/// Rounds in which a thread with other duties keeps applying new entries, before it leaves them to the apply thread.
const INLINE_APPLY_ROUNDS_MAX: usize = 4;

/// Entries after which the apply thread delivers replies.
const ENTRIES_APPLIED_MAX: usize = 1_000;

/// Results to be handled once no lock is held.
#[derive(Default)]
pub(super) struct Outputs {
    pub raft: RaftOutput<Waiter>,
    pub machine: MachineOutput<Waiter>,
}

/// Whether the caller of a step holds the log and writes what raft needs written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HoldsLog {
    Yes,
    No,
}

impl Core {
    /// Commits a small batch on the calling connection thread if the disk is fast and no other thread is driving raft.
    /// Otherwise returns false, with the batch untouched, and the log thread should commit it. Replies for `worker` are
    /// added to `own`. On a follower, proposals are forwarded to the leader at once, without waiting for the local
    /// disk.
    pub fn drive_inline(&self, proposals: &mut Vec<Proposal<Waiter>>, worker: usize, own: &mut Vec<Reply>) -> bool {
        if self.leader() != self.config.member_id {
            self.with_raft(|raft, now, output| self.propose_gathered(raft, now, proposals, output));
            let refused = proposals.drain(..).map(|proposal| proposal.waiter);
            self.refuse(refused, EtcdError::NoLeader);
            return true;
        }
        if proposals.len() > INLINE_PROPOSALS_MAX
            || self.clock.sync_microseconds.load(Ordering::Relaxed) > INLINE_SYNC_MICROSECONDS_MAX
        {
            return false;
        }
        let Some(mut log) = self.locks.log.try_lock() else { return false };
        let outputs = self.drive(&mut log, proposals, ApplyAmount::Along);
        drop(log);
        self.deliver(outputs, Some((worker, own)));
        true
    }

    /// Runs raft until it has nothing left to persist. The caller holds the log. Every proposal is accepted or
    /// answered; a failed member refuses them all.
    fn drive(&self, log: &mut Wal, proposals: &mut Vec<Proposal<Waiter>>, amount: ApplyAmount) -> Outputs {
        let _guard = self.guard();
        let mut outputs = Outputs::default();
        if let Err(failure) = self.drive_into(&mut outputs, log, proposals, amount) {
            self.fail(failure);
        }
        let refused = proposals.drain(..).map(|proposal| (proposal.waiter, EtcdError::Stopped));
        outputs.raft.refused_requests.extend(refused);
        outputs
    }

    fn drive_into(
        &self,
        outputs: &mut Outputs,
        log: &mut Wal,
        proposals: &mut Vec<Proposal<Waiter>>,
        amount: ApplyAmount,
    ) -> Result<(), String> {
        let mut synced = None;
        loop {
            let writes = self.step(&mut outputs.raft, HoldsLog::Yes, |raft, now, output| {
                if let Some(synced) = synced.take() {
                    raft.handle_synced(&synced);
                }
                self.propose_gathered(raft, now, proposals, output);
            })?;
            // Messages to peers are sent before the disk is touched.
            self.send(&mut outputs.raft);
            self.apply(amount, outputs)?;
            if writes.is_empty() {
                return Ok(());
            }
            synced = self.write(log, writes)?;
        }
    }

    /// Passes proposals to raft, or refuses them if the member is about to stop. Called with raft's lock, see
    /// [`Core::refuse_proposals`].
    fn propose_gathered(
        &self,
        raft: &mut Raft<Waiter>,
        now: u64,
        proposals: &mut Vec<Proposal<Waiter>>,
        output: &mut RaftOutput<Waiter>,
    ) {
        if proposals.is_empty() {
            return;
        }
        if self.lifecycle.refuses_proposals() {
            let refused = proposals.drain(..).map(|proposal| (proposal.waiter, EtcdError::NoLeader));
            return output.refused_requests.extend(refused);
        }
        raft.propose(now, proposals.drain(..), output);
    }

    /// Runs one step of raft between two disk calls, under raft's lock. Returns the pending writes if the caller holds
    /// the log; otherwise wakes the log thread to make them.
    fn step(
        &self,
        output: &mut RaftOutput<Waiter>,
        holds_log: HoldsLog,
        act: impl FnOnce(&mut Raft<Waiter>, u64, &mut RaftOutput<Waiter>),
    ) -> Result<Vec<Write>, String> {
        // Needed here because some callers' panics would otherwise only end a connection.
        let _guard = self.guard();
        let mut raft = self.locks.raft.lock();
        if self.lifecycle.failure().is_some() {
            return Ok(Vec::new());
        }
        let moment = self.now_microseconds();
        let now = moment / 1_000;
        raft.step(now, &self.shared, output, |raft, output| act(raft, now, output))?;
        let consensus = raft.consensus();
        self.status.update(consensus);
        self.records.timeline.note(
            moment,
            &[
                (Stage::Appended, consensus.last_index()),
                (Stage::Synced, consensus.persisted_index()),
                (Stage::Committed, consensus.commit_index()),
            ],
        );
        let wanted_entries = consensus.wanted_entries();
        let writes = if holds_log == HoldsLog::Yes { raft.take_writes() } else { Vec::new() };
        let must_write = raft.has_writes();
        self.outgoing.push(&mut output.messages);
        drop(raft);
        if must_write {
            self.queue.note_writes();
        }
        if let (Some((low, high)), Some(peers)) = (wanted_entries, self.outgoing.peers()) {
            peers.fetch_entries(low, high);
        }
        Ok(writes)
    }

    /// Runs `act` on raft, without any disk access, and handles the results.
    pub fn with_raft(&self, act: impl FnOnce(&mut Raft<Waiter>, u64, &mut RaftOutput<Waiter>)) {
        let mut outputs = Outputs::default();
        let stepped = self.step(&mut outputs.raft, HoldsLog::No, act);
        self.send(&mut outputs.raft);
        if let Err(failure) = stepped.and_then(|_| self.apply(ApplyAmount::Along, &mut outputs)) {
            self.fail(failure);
        }
        self.deliver(outputs, None);
    }

    /// Advances raft's clock, and leaves all committed entries to other threads.
    pub(super) fn tick(&self) {
        let mut outputs = Outputs::default();
        let root = (self.reader.auth_generation() != 0).then(|| self.reader.auth().revision());
        // The clock rounds down. Without this correction, a lease renewed late in a millisecond could expire a fraction
        // of a millisecond too early.
        let stepped = self.step(&mut outputs.raft, HoldsLog::No, |raft, now, output| {
            raft.handle_tick(now.saturating_sub(1), &self.shared, root, output);
        });
        if let Err(failure) = stepped {
            self.fail(failure);
        }
        if self.shared.has_work() {
            self.clock.apply_wanted.set();
        }
        self.deliver(outputs, None);
    }

    /// Applies committed entries. If another thread is already applying, it picks up the new ones too.
    fn apply(&self, amount: ApplyAmount, outputs: &mut Outputs) -> Result<(), String> {
        let mut rounds = 0;
        while self.shared.has_work() {
            let applying = match amount {
                ApplyAmount::Along => self.locks.applying.try_lock(),
                ApplyAmount::All | ApplyAmount::Entries(_) => Some(self.locks.applying.lock()),
            };
            let Some(applying) = applying else { return Ok(()) };
            let is_left = self.apply_now(amount, outputs)?;
            drop(applying);
            rounds += 1;
            if is_left || (amount == ApplyAmount::Along && rounds == INLINE_APPLY_ROUNDS_MAX) {
                self.clock.apply_wanted.set();
                return Ok(());
            }
        }
        Ok(())
    }

    /// Applies entries; the caller holds the `applying` lock. Returns true if more entries remain than `amount` allows.
    /// Events are published under the machine's lock, so that every thread sees them in order of revision.
    fn apply_now(&self, amount: ApplyAmount, outputs: &mut Outputs) -> Result<bool, String> {
        // A panic would leave the store half changed.
        let _guard = self.guard();
        let mut machine = self.locks.machine.lock();
        if self.lifecycle.failure().is_some() {
            return Ok(true);
        }
        let (now, output) = (self.now(), &mut outputs.machine);
        let mut timing = ApplyTiming::new(&self.metrics, self.config.warning_apply_duration);
        let applied = machine.apply_each(now, &self.shared, amount, output, |machine, entry, output| {
            timing.note(machine.last_request(), &entry.data);
            if let Some(audit) = &self.audit {
                audit.note(machine, entry, &output.events, timing.last());
            }
        });
        let progress = applied.map_err(|failure| failure.to_string())?;
        let moment = self.now_microseconds();
        self.records.timeline.note(moment, &[(Stage::Applied, self.reader.applied_index())]);
        if !output.tokens.is_empty() {
            self.authenticator.note(now, std::mem::take(&mut output.tokens));
        }
        self.authenticator.note_applied(self.reader.applied_index());
        if output.membership_changed {
            // Before anybody gets a reply: a learner that has published itself begins to serve clients.
            self.update_learner_status(&machine);
        }
        if output.auth_changed {
            self.publisher.permissions_changed();
        }
        if !output.events.is_empty() {
            self.publisher.publish(Arc::from(std::mem::take(&mut output.events)));
        }
        let backlog = machine.writer().pending_operations();
        // Updated before the next commit can begin, because that one takes the whole backlog.
        self.backend.note_backlog(backlog);
        drop(machine);
        timing.log_slow(moment, &self.records.timeline);
        if backlog >= self.config.backend_batch_limit {
            self.backend.request_commit();
        }
        if progress.raft_waits {
            self.step(&mut outputs.raft, HoldsLog::No, |_, _, _| {})?;
            self.send(&mut outputs.raft);
        }
        Ok(progress.is_left)
    }

    /// Runs the apply thread: applies long-running entries, and those that other threads left.
    pub fn run_apply_thread(&self) {
        while !self.is_stopping() {
            self.clock.apply_wanted.wait(Duration::from_secs(1));
            let mut is_left = true;
            while is_left && !self.is_stopping() {
                let mut outputs = Outputs::default();
                let applying = self.locks.applying.lock();
                let applied = self.apply_now(ApplyAmount::Entries(ENTRIES_APPLIED_MAX), &mut outputs);
                drop(applying);
                is_left = applied.unwrap_or_else(|failure| {
                    self.fail(failure);
                    false
                }) || self.shared.has_work();
                self.deliver(outputs, None);
            }
        }
    }

    /// Sends messages to peers, as soon as they may leave.
    fn send(&self, output: &mut RaftOutput<Waiter>) {
        let Some(peers) = self.outgoing.peers() else { return };
        self.outgoing.flush(|messages| peers.send(messages));
        for message in output.snapshots.drain(..) {
            peers.send_snapshot(message);
        }
    }

    /// Writes everything that raft wants persisted, with a single fsync.
    fn write(&self, log: &mut Wal, writes: Vec<Write>) -> Result<Option<Synced>, String> {
        let failed = |error: DiskError| format!("write-ahead log: {error}");
        let mut appended: Option<Appended> = None;
        let (began, before) = (Instant::now(), log.statistics().record_bytes);
        for write in writes {
            let bytes: usize = write.persist().entries.iter().map(|entry| entry.data.len()).sum();
            self.backend.add_log_bytes(bytes as u64);
            let append = match write {
                Write::Append(append) => append,
                Write::Install(install) => {
                    let peers = self
                        .outgoing
                        .peers()
                        .ok_or("a database snapshot arrived before the peer port was opened; this is a bug")?;
                    self.metrics.snapshot_apply_in_progress_total.set(1);
                    let installed = peers.install_snapshot(log, install);
                    self.metrics.snapshot_apply_in_progress_total.set(0);
                    installed?
                }
            };
            appended = Some(append.append(log).map_err(failed)?.after(appended));
        }
        let Some(appended) = appended else { return Ok(None) };
        self.metrics.wal_write_seconds.observe_duration(began.elapsed());
        let written = log.statistics().record_bytes - before;
        self.metrics.wal_write_bytes_total.add(i64::try_from(written).unwrap_or(i64::MAX));
        let synced = appended.sync(log).map_err(failed)?;
        if let Some(took) = synced.took() {
            self.metrics.wal_fsync_seconds.observe_duration(took);
            self.note_sync(took);
        }
        if let (true, Some(peers)) = (synced.has_installed(), self.outgoing.peers()) {
            peers.snapshot_installed()?;
        }
        Ok(Some(synced))
    }

    /// Updates the moving average of fsync times, which decides whether connection threads may write the log.
    fn note_sync(&self, took: Duration) {
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let before = self.clock.sync_microseconds.load(Ordering::Relaxed);
        self.clock.sync_microseconds.store((before * 15 + took) / 16, Ordering::Relaxed);
    }

    /// Delivers replies: to the caller's own thread directly, to other threads through their mailboxes, once per batch.
    pub(super) fn deliver(&self, mut outputs: Outputs, mut own: Option<(usize, &mut Vec<Reply>)>) {
        self.send(&mut outputs.raft);
        let Outputs { raft, machine } = outputs;
        // Schedule this before sending replies: a client that requested a physical compaction waits for it after the
        // reply.
        if machine.compaction_scheduled {
            self.backend.schedule_compaction();
        }
        let mut mail: Vec<Mail> = Vec::new();
        let refused = raft.refused_requests.into_iter();
        let refused = refused.map(|(waiter, error)| Answer { waiter, outcome: Err(error), entry_index: 0 });
        for Answer { waiter, outcome, entry_index } in machine.replies.into_iter().chain(refused) {
            match waiter {
                Waiter::Slot { worker, key } => match &mut own {
                    Some((own_worker, replies)) if *own_worker == worker => {
                        replies.push(Reply { key, outcome, entry_index });
                    }
                    _ => {
                        mail.resize_with(self.mailboxes.len(), Mail::default);
                        mail[worker].replies.push(Reply { key, outcome, entry_index });
                    }
                },
                // Sending fails if the receiver has given up waiting.
                Waiter::Channel(sender) => drop(sender.send((outcome, entry_index))),
                Waiter::Read(_) | Waiter::Reads { .. } => {
                    unreachable!("linearizable reads are answered through `raft.reads`")
                }
                Waiter::Nobody => {}
            }
        }
        self.metrics.lease_expired_total.add(raft.expired_leases as u64);
        for (waiter, confirmed) in raft.reads {
            if confirmed.is_err() {
                self.metrics.read_indexes_failed_total.increment();
            }
            match waiter {
                // Sending fails if the receiver has given up waiting.
                Waiter::Read(sender) => drop(sender.send(confirmed)),
                Waiter::Reads { worker, batch } => {
                    mail.resize_with(self.mailboxes.len(), Mail::default);
                    mail[worker].reads.push((batch, confirmed));
                }
                _ => unreachable!("`raft.reads` only contains linearizable reads"),
            }
        }
        for (worker, mail) in mail.into_iter().enumerate() {
            if !mail.is_empty() {
                self.mailboxes[worker].put(mail);
            }
        }
        self.note_messages(&raft.refused_messages, &raft.withheld_messages);
        if raft.leader_changed {
            self.note_leader_change();
        }
        self.handle_machine_output(&MachineOutput { replies: Vec::new(), ..machine });
    }

    fn note_messages(&self, refused: &[(u64, String)], withheld: &[String]) {
        static REFUSED: RepeatLimit = RepeatLimit::per_minute(10);
        for (from, reason) in refused {
            REFUSED.report(|repeated| {
                tracing::warn!(
                    member_id = %to_hex(*from),
                    member = self.reader.members().describe(*from),
                    reason = %reason,
                    repeated,
                    "ignored an invalid raft message; if it happens again, check the log of the member that sent it"
                );
            });
        }
        for reason in withheld {
            tracing::error!(reason = %reason, "did not send an invalid raft message; this is a bug, please report it");
        }
    }

    /// Passes the effects of applied entries on to other parts of the member.
    fn handle_machine_output(&self, output: &MachineOutput<Waiter>) {
        if output.snapshot_forced {
            self.backend.force_snapshot();
        }
        if output.leases_changed {
            self.leases_changed.notify_waiters();
            self.metrics.lease_granted_total.add(output.granted_ttls.len() as u64);
            output.granted_ttls.iter().for_each(|ttl| self.metrics.lease_ttl_total.observe(*ttl as f64));
            self.metrics.lease_revoked_total.add(output.revoked_leases);
        }
        if let (true, Some(peers)) = (output.membership_changed, self.outgoing.peers()) {
            peers.membership_changed();
        }
        for alarm in &output.alarms_raised {
            self.quota_alarm.note_raised(alarm, self.config.member_id, self.now());
        }
        for (alarms, what) in [(&output.alarms_raised, "raised"), (&output.alarms_lifted, "disarmed")] {
            for alarm in alarms {
                let kind = AlarmType::try_from(alarm.alarm).ok();
                let effect = match kind.filter(|_| what == "raised") {
                    Some(AlarmType::Nospace) => {
                        Some("the cluster refuses puts until space is freed: delete keys and compact")
                    }
                    Some(AlarmType::Corrupt) => {
                        Some("the cluster refuses writes until the alarm is disarmed: members hold different data")
                    }
                    _ => None,
                };
                tracing::warn!(
                    alarm = kind.map_or("UNKNOWN", |kind| kind.as_str_name()),
                    from = %to_hex(alarm.member_id),
                    member = self.reader.members().describe(alarm.member_id),
                    effect,
                    repeated = NEVER_OMITTED,
                    "alarm {what}"
                );
            }
        }
        if output.space_exceeded {
            let (id, data) = self.number(self.no_space_request());
            self.enqueue(std::iter::once(Proposal { id, data, waiter: Waiter::Nobody }));
        }
    }

    /// Runs raft and the store on the calling thread until nothing is left to do: at start, before other threads run,
    /// during shutdown, and to install a received snapshot.
    pub fn run_until_idle(&self, requests: impl Iterator<Item = Bytes>) {
        let mut proposals: Vec<Proposal<Waiter>> =
            requests.map(|data| Proposal { id: 0, data, waiter: Waiter::Nobody }).collect();
        loop {
            let mut log = self.locks.log.lock();
            let outputs = self.drive(&mut log, &mut proposals, ApplyAmount::All);
            drop(log);
            self.deliver(outputs, None);
            // Applied entries may have caused new writes.
            if self.lifecycle.failure().is_some() || !self.locks.raft.lock().has_writes() {
                return;
            }
        }
    }

    /// Runs the raft thread, which is raft's clock. It never waits for the disk or the store.
    pub fn run_raft_thread(&self) {
        let mut next_tick = Instant::now() + self.config.heartbeat_interval;
        while !self.is_stopping() {
            #[cfg(test)]
            self.panic_points.strike(crate::member::panic_points::PanicPoint::RaftThread);
            self.clock.tick.wait(next_tick.saturating_duration_since(Instant::now()));
            let late = Instant::now().checked_duration_since(next_tick);
            let Some(late) = late else { continue };
            self.note_late_heartbeats(late);
            next_tick = (next_tick + self.config.heartbeat_interval).max(Instant::now());
            self.tick();
            self.records.turns.count(CountedThread::Raft);
        }
    }

    /// Counts and logs heartbeats that were sent more than one interval late: followers may start an election.
    fn note_late_heartbeats(&self, late: Duration) {
        static LIMIT: RepeatLimit = RepeatLimit::per_minute(10);
        let interval = self.config.heartbeat_interval;
        if late <= interval || self.status.is_alone() || self.leader() != self.config.member_id {
            return;
        }
        let followers = self.reader.members().members.len() - 1;
        self.metrics.heartbeat_send_failures_total.add(followers as u64);
        LIMIT.report(|repeated| {
            tracing::warn!(
                "heartbeat-interval" = duration_text(interval).as_str(),
                "expected-duration" = duration_text(2 * interval).as_str(),
                "exceeded-duration" = duration_text(late - interval).as_str(),
                repeated,
                "leader failed to send out heartbeat on time; the machine is overloaded, or the process was stopped"
            );
        });
    }

    /// Runs the log thread: commits the batches that connection threads did not commit themselves, and everything else
    /// that raft wants persisted.
    pub fn run_log_thread(&self) {
        let mut batch = Vec::new();
        while !self.is_stopping() {
            self.queue.wait(|| self.is_stopping());
            #[cfg(test)]
            self.panic_points.strike(crate::member::panic_points::PanicPoint::LogThread);
            let mut log = self.locks.log.lock();
            self.queue.take(&mut batch);
            let outputs = self.drive(&mut log, &mut batch, ApplyAmount::Along);
            drop(log);
            self.deliver(outputs, None);
        }
        self.finish_log();
    }

    /// Finishes the log thread: commits the proposals that were accepted, and refuses the rest because the member is
    /// stopping.
    fn finish_log(&self) {
        self.run_until_idle(std::iter::empty());
        let mut log = self.locks.log.lock();
        let last = self.locks.raft.lock().take_last_write();
        if let (Some(append), None) = (last, self.lifecycle.failure()) {
            let written = append.append(&mut log).and_then(|appended| appended.sync(&mut log));
            if let Err(error) = written {
                self.fail(format!("write-ahead log: {error}"));
            }
        }
        drop(log);
        let waiting = self.queue.close();
        let (held, reads) = {
            let mut raft = self.locks.raft.lock();
            (raft.take_held(), raft.take_reads())
        };
        let proposed = self.locks.machine.lock().take_waiting(&self.shared);
        self.refuse(proposed.into_iter(), EtcdError::Stopped);
        // These requests were never proposed. Of the errors that a client may get during shutdown, this one says so.
        let waiting = waiting.into_iter().map(|proposal| proposal.waiter);
        self.refuse(waiting.chain(held), EtcdError::NoLeader);
        self.refuse_reads(reads);
    }

    pub(super) fn refuse(&self, waiters: impl Iterator<Item = Waiter>, error: EtcdError) {
        let mut outputs = Outputs::default();
        outputs.raft.refused_requests.extend(waiters.map(|waiter| (waiter, error)));
        self.deliver(outputs, None);
    }

    pub(super) fn refuse_reads(&self, reads: Vec<Waiter>) {
        let mut outputs = Outputs::default();
        outputs.raft.reads.extend(reads.into_iter().map(|waiter| (waiter, Err(EtcdError::Stopped))));
        self.deliver(outputs, None);
    }
}

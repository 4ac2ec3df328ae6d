//! The half of a member that never waits for the store: it runs consensus, admits proposals, and confirms reads and
//! renewals. All input comes through [`Raft::step`], and all output leaves as values.

mod changes;
mod proposing;
mod tickets;
mod transfers;

use std::sync::Arc;

use kvorum_api::{EtcdError, LeaseId, LogIndex, MemberId, Term, WhileUndecided, raftpb};
use kvorum_base::clock::MemberTime;
use kvorum_node::{
    Consensus, DataLoss, InvalidMessage, LeaseExtensions, MessageError, Persist, RaftError, ReadIndex, RequestIds, Role,
};
use kvorum_store::{Caller, auth};

use self::changes::Change;
use self::proposing::Admission;
pub use self::proposing::RemovalNotice;
use self::tickets::Tickets;
use self::transfers::Transfer;
use crate::durable::{Append, Synced, Write};
use crate::failover::LeaderContact;
use crate::handover::{Handover, Resignation};
use crate::leases::{LeaseKeeper, RemainingTimes};
use crate::limits::UNSYNCED_BYTES_MAX;
use crate::proposals::{InDoubt, NotExecuted};
use crate::reads::Reads;
use crate::restore::OwedJump;
use crate::shared::{Decision, SharedReplica, Work};
use crate::stalls::{Stalls, Stuck};
use crate::{Answer, Confirmed, Renewed, ReplicaConfig};

/// What the caller must do after a step.
#[derive(Debug)]
pub struct RaftOutput<W> {
    /// Proposals that were discarded and will never be applied.
    pub not_executed: Vec<(W, NotExecuted)>,
    /// Proposals whose result is unknown: they may still be applied.
    pub in_doubt: Vec<(W, InDoubt)>,
    /// Writes of which another attempt is applied.
    pub replies: Vec<Answer<W>>,
    pub renewals: Vec<(W, Renewed)>,
    pub reads: Vec<(W, Confirmed)>,
    pub transfers: Vec<(W, Result<(), EtcdError>)>,
    /// Messages to peers. They may be sent at once, in this order.
    pub messages: Vec<raftpb::Message>,
    /// Snapshots that peers need. The caller adds the contents and their position.
    pub snapshots: Vec<raftpb::Message>,
    /// The step has queued work for the state machine, such as committed entries.
    pub machine_has_work: bool,
    /// The leader changed or was lost.
    pub leader_changed: bool,
    /// Set if this leader has begun to resign by itself: its successor, and the reason.
    pub handed_over: Option<(MemberId, Resignation)>,
    /// The number of expired leases whose revocation was proposed.
    pub expired_leases: usize,
    /// Messages from peers that were refused: sender and reason.
    pub refused_messages: Vec<(MemberId, InvalidMessage)>,
    /// Set if a refused message proved data loss on this member or its leader: the message's sender, and the loss.
    pub data_loss: Option<(MemberId, DataLoss)>,
    /// This member's messages that failed validation and were not sent: recipient and reason.
    pub withheld_messages: Vec<(MemberId, InvalidMessage)>,
}

impl<W> Default for RaftOutput<W> {
    fn default() -> Self {
        Self {
            not_executed: Vec::new(),
            in_doubt: Vec::new(),
            replies: Vec::new(),
            renewals: Vec::new(),
            reads: Vec::new(),
            transfers: Vec::new(),
            messages: Vec::new(),
            snapshots: Vec::new(),
            machine_has_work: false,
            leader_changed: false,
            handed_over: None,
            expired_leases: 0,
            refused_messages: Vec::new(),
            data_loss: None,
            withheld_messages: Vec::new(),
        }
    }
}

pub struct Raft<W> {
    consensus: Consensus,
    ids: Arc<RequestIds>,
    admission: Admission<W>,
    tickets: Tickets,
    changes: Vec<Change<W>>,
    transfers: Vec<Transfer<W>>,
    /// The leader's lease state; `None` unless this member leads.
    leases: Option<LeaseKeeper<W>>,
    /// After this member has transferred leadership: the lease deadlines for the successor, which are sent only if a
    /// new leader is known before the given time.
    remaining_times: Option<(RemainingTimes, MemberTime)>,
    stalls: Stalls,
    handover: Handover,
    reads: Reads<W>,
    writes: Vec<Write>,
    /// Committed entries and changes of leadership that were not handed to the state machine yet.
    work: Vec<Work>,
    /// The time of the current step.
    now: MemberTime,
    leader: Option<MemberId>,
    leader_contact: LeaderContact,
    /// The term in which this member is the leader; `None` while it does not lead.
    leading_term: Option<Term>,
    ticks_as_leader: u64,
    /// The index of the last snapshot that replaced the log. Configuration changes that the state machine reports up to
    /// this index are obsolete.
    restored_index: LogIndex,
    /// Set until the first request of a restored cluster is committed.
    owed_jump: Option<OwedJump>,
    /// The committed entries that the state machine has yet to apply, as of the last step.
    unapplied_bytes: usize,
    /// This member has asked for any successor, because it stops or cannot serve. It does not want to lead.
    is_retiring: bool,
    is_stopped: bool,
    config: ReplicaConfig,
}

impl<W> Raft<W> {
    pub fn new(mut consensus: Consensus, ids: Arc<RequestIds>, config: ReplicaConfig) -> Self {
        consensus.set_avoids_leadership(config.avoids_leadership);

        // Request ids are based on the clock, which may step back. The multiplication scatters them, so that the read
        // contexts of two runs do not overlap.
        let reads = Reads::new(ids.next_id().wrapping_mul(0x9e37_79b9_7f4a_7c15));
        Self {
            tickets: Tickets::new(consensus.applied_index()),
            consensus,
            ids,
            admission: Admission::default(),
            changes: Vec::new(),
            transfers: Vec::new(),
            leases: None,
            remaining_times: None,
            stalls: Stalls::default(),
            handover: Handover::default(),
            reads,
            writes: Vec::new(),
            work: Vec::new(),
            now: MemberTime::START,
            leader: None,
            leader_contact: LeaderContact::AT_START,
            leading_term: None,
            ticks_as_leader: 0,
            restored_index: LogIndex::default(),
            owed_jump: None,
            unapplied_bytes: 0,
            is_retiring: false,
            is_stopped: false,
            config,
        }
    }

    /// Runs `act`, and then all work that follows from it. Afterwards [`Self::take_writes`] returns what must be made
    /// durable, and the newly committed entries are queued for the state machine.
    pub fn step(
        &mut self,
        now: MemberTime,
        shared: &SharedReplica<W>,
        output: &mut RaftOutput<W>,
        act: impl FnOnce(&mut Self, &mut RaftOutput<W>),
    ) -> Result<(), RaftError> {
        self.now = now;
        self.handle_apply_feedback(shared, output)?;
        act(self, output);

        // Run until nothing is left to do. Repeat if the state machine has meanwhile applied an index that raft waits
        // for.
        loop {
            while self.run_round(now, shared, output) {}
            let awaited = [
                self.reads.first_confirmed(),
                self.index_that_reveals_losses(),
                self.leases.as_ref().and_then(|leases| leases.awaited_index(&self.consensus)),
            ];
            if shared.report_when_applied(awaited.into_iter().flatten().min()) {
                break;
            }
            let applied = self.consensus.applied_index();
            self.handle_apply_feedback(shared, output)?;
            if self.consensus.applied_index() == applied {
                // A received database has replaced the store, but the log has not recorded that yet. Raft learns the
                // applied index once that record is durable.
                break;
            }
        }

        self.consensus.assert_invariants();
        assert_eq!(self.leases.is_some(), self.leading_term.is_some(), "leases are kept by the leader, and only by it");
        for mut message in self.consensus.take_messages() {
            self.handover.mark_order(&mut message);
            self.announce_floor_min(&mut message);
            let is_snapshot = message.r#type() == raftpb::MessageType::MsgSnap;
            if is_snapshot { output.snapshots.push(message) } else { output.messages.push(message) }
        }
        output.withheld_messages.append(&mut self.consensus.take_withheld());

        if !self.admission.proposed.is_empty() {
            let mut waiters = shared.waiters();
            self.admission.proposed.drain(..).for_each(|proposed| waiters.insert(proposed, output));
        }
        output.machine_has_work |= !self.work.is_empty();
        shared.send_work(&mut self.work);
        if self.is_stopped {
            self.answer_all(shared, output);
        }
        Ok(())
    }

    /// Makes one pass over proposals, writes, renewals, reads and committed entries. Returns whether the pass produced
    /// anything that may need another pass.
    fn run_round(&mut self, now: MemberTime, shared: &SharedReplica<W>, output: &mut RaftOutput<W>) -> bool {
        self.track_leader(now, shared, output);
        self.take_back_lost(shared, output);
        self.propose_kept(now, shared, output);
        self.propose_changes(now, output);
        self.advance_transfers(now, output);
        if self.consensus.leader().is_some() && self.reads.needs_batch() {
            self.reads.begin();
            self.request_read_index();
        }

        let mut made_progress = false;
        while let Some(persist) = self.consensus.poll_persist() {
            self.queue_write(persist, shared);
            made_progress = true;
        }
        if let Some(leases) = &mut self.leases {
            made_progress |= leases.advance(now, &mut self.consensus, &self.ids, shared, &mut output.renewals);
        }

        for state in self.consensus.take_read_states() {
            self.reads.confirm(state.context, state.index);
            made_progress = true;
        }
        while let Some(entry) = self.consensus.next_committed() {
            self.owed_jump.take_if(|_| entry.kind == raftpb::EntryType::EntryNormal && !entry.data.is_empty());
            self.work.push(Work::Apply(entry));
            made_progress = true;
        }
        self.reads.take_applied(self.consensus.applied_index(), |waiter| output.reads.push((waiter, Ok(()))));
        made_progress
    }

    fn queue_write(&mut self, persist: Persist, shared: &SharedReplica<W>) {
        if let Some(position) = &persist.snapshot {
            assert!(position.index >= self.restored_index, "no database replaces a newer one");
            self.restored_index = position.index;
            self.owed_jump = None;
            // The snapshot may contain this member's proposals, whose entries it will never apply. They must not be
            // taken for lost and proposed again.
            shared.waiters().forget_terms();
        }
        let separate = match self.writes.last_mut() {
            Some(last) => last.absorb(persist),
            None => Some(persist),
        };
        self.writes.extend(separate.map(Write::new));
    }

    /// Takes what the state machine has reported (its applied index, membership changes and downgrades), and passes
    /// that to consensus.
    fn handle_apply_feedback(
        &mut self,
        shared: &SharedReplica<W>,
        output: &mut RaftOutput<W>,
    ) -> Result<(), RaftError> {
        let (applied, decisions) = shared.take_report();
        for decision in decisions {
            match decision {
                // A snapshot has replaced the log, and has a newer configuration than this entry.
                Decision::Reconfigured { index, .. } if index <= self.restored_index => {}
                Decision::Reconfigured { index, change, state } => {
                    let removal = change
                        .as_ref()
                        .filter(|change| change.r#type() == raftpb::ConfChangeType::ConfChangeRemoveNode);
                    if removal.is_some_and(|removal| MemberId(removal.node_id()) == self.consensus.id()) {
                        self.close(output);
                    }
                    let known = self.consensus.apply_conf_change(change.as_ref())?;
                    assert_eq!(known, state, "raft and the machine agree on the configuration after entry {index}");
                }
                Decision::LogReleased => {
                    self.consensus.handle_applied(applied);
                    self.consensus.release_applied_log();
                }
            }
        }

        self.consensus.handle_applied(applied);
        self.unapplied_bytes = shared.unapplied_bytes();

        // Applied entries stay in memory only in case this member becomes the leader, which it cannot while it lacks
        // committed entries.
        if self.consensus.last_index() < self.stalls.leader_commit {
            self.consensus.unload_applied_entries();
        }
        Ok(())
    }

    /// Handles a message from a peer.
    pub fn handle_message(&mut self, message: raftpb::Message, output: &mut RaftOutput<W>) {
        if message.r#type() == raftpb::MessageType::MsgApp && Term(message.term()) >= self.consensus.term() {
            self.stalls.leader_commit = LogIndex(message.commit());
        }

        let is_log_full = self.consensus.unpersisted_bytes() > UNSYNCED_BYTES_MAX;
        // A follower whose disk or store is too far behind drops appends silently. A rejection would make the leader
        // send the entries again.
        let needs_room = || !message.entries.is_empty() || LogIndex(message.index()) > self.consensus.last_index();
        match message.r#type() {
            raftpb::MessageType::MsgProp if is_log_full => {}
            raftpb::MessageType::MsgProp => self.handle_proposal(message, output),
            raftpb::MessageType::MsgApp if (is_log_full || self.is_store_behind()) && needs_room() => {}
            raftpb::MessageType::MsgTimeoutNow if Term(message.term()) < self.consensus.term() => {
                if let Some(leases) = &mut self.leases {
                    leases.inherit(message);
                }
            }
            raftpb::MessageType::MsgTimeoutNow => {
                self.handover.record_order(self.now, &message);
                self.pass_to_consensus(message, output);
            }
            raftpb::MessageType::MsgHeartbeat | raftpb::MessageType::MsgHeartbeatResp => {
                self.handle_heartbeat(message, output);
            }
            _ => self.pass_to_consensus(message, output),
        }
    }

    /// Checks whether this member needs the database that a `MsgSnap` announces. If not, handles the message at once.
    /// If so, returns the message, which the caller passes to [`Self::handle_message`] once the database is ready to be
    /// installed.
    pub fn offer_database(&mut self, message: raftpb::Message, output: &mut RaftOutput<W>) -> Option<raftpb::Message> {
        if self.consensus.needs_database(&message) {
            return Some(message);
        }
        self.handle_message(message, output);
        None
    }

    fn is_store_behind(&self) -> bool {
        self.unapplied_bytes > self.config.unapplied_bytes_max || self.stalls.is_database_full
    }

    fn pass_to_consensus(&mut self, message: raftpb::Message, output: &mut RaftOutput<W>) {
        let from = message.sender();
        match self.consensus.handle_message(message) {
            Ok(()) => {}
            Err(MessageError::DataLoss(loss)) => output.data_loss = Some((from, loss)),
            Err(MessageError::Invalid(reason)) => output.refused_messages.push((from, reason)),
        }
    }

    /// Whether a linearizable read may be served without asking raft. That holds only for a single voter that has
    /// applied everything it has committed.
    pub fn is_linearized(&self, applied: LogIndex) -> bool {
        self.consensus.read_index_alone().is_some_and(|index| applied >= index)
    }

    /// Requests a linearizable read; `waiter` is returned in [`RaftOutput::reads`].
    pub fn read(&mut self, now: MemberTime, waiter: W) {
        self.reads.push(now + self.config.request_timeout, waiter);
    }

    /// Requests a read index for the batch of reads in flight, if there is one. Also used to retry that request.
    fn request_read_index(&mut self) {
        if let Some(context) = self.reads.take_context()
            && let ReadIndex::At(index) = self.consensus.read_index(context)
        {
            self.reads.confirm(context, index);
        }
    }

    /// Queues a renewal of the leases `ids`, or fails with "no leader" if this member does not lead. `waiter` is
    /// returned in [`RaftOutput::renewals`]. The caller limits `ids` to
    /// [`RENEWALS_PER_STEP_MAX`](crate::limits::RENEWALS_PER_STEP_MAX).
    pub fn renew(&mut self, ids: &[LeaseId], sender: WhileUndecided, waiter: W, output: &mut RaftOutput<W>) {
        match &mut self.leases {
            Some(leases) => leases.renew(ids, sender, waiter),
            None => output.renewals.push((waiter, Err(EtcdError::NoLeader))),
        }
    }

    /// Reacts to a change of the leader, or of this member's own leadership.
    fn track_leader(&mut self, now: MemberTime, shared: &SharedReplica<W>, output: &mut RaftOutput<W>) {
        let leading_term = (self.consensus.role() == Role::Leader).then(|| self.consensus.term());
        if self.leading_term != leading_term {
            self.leading_term = leading_term;
            self.ticks_as_leader = 0;
            if let Some(leases) = self.leases.take() {
                self.remaining_times = leases.end(now, &self.consensus, shared, &mut output.renewals);
            }
            self.leases = leading_term.map(|_| LeaseKeeper::new(now, &self.consensus, self.config));
            let extensions = LeaseExtensions::new(self.config.election_timeout);
            let lease_grace = extensions.after_election(self.consensus.may_succeed_hasty_leader());
            self.work.push(leading_term.map_or(Work::StepDown, |term| Work::BecomeLeader { term, lease_grace }));
            self.track_logged_writes(shared);
            if let Some(owed) = self.owed_jump.filter(|_| leading_term.is_some()) {
                self.consensus.propose_first_jump(owed.request(now));
            }
        }

        self.leader_contact = self.leader_contact.next(now, &self.consensus, self.config.election_timeout);
        if self.leader != self.consensus.leader() {
            self.leader = self.consensus.leader();
            output.leader_changed = true;
            self.request_read_index();
        }

        // After a transfer, pass the lease deadlines to the new leader, which may be this member again.
        if let Some((times, until)) = self.remaining_times.take_if(|_| self.leader.is_some())
            && now < until
        {
            let message = times.to_message(now, &self.consensus);
            match &mut self.leases {
                Some(leases) => leases.inherit(message),
                None => output.messages.push(message),
            }
        }
    }

    /// Takes the writes that must be made durable, in order.
    #[must_use = "raft waits for them"]
    pub fn take_writes(&mut self) -> Vec<Write> {
        std::mem::take(&mut self.writes)
    }

    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Reports that this write and all earlier writes are durable.
    pub fn handle_synced(&mut self, synced: &Synced) {
        self.consensus.handle_persisted(synced.number);
    }

    /// Called once per heartbeat interval. Advances raft's clock, times out reads and requests, and on the leader
    /// proposes revocations and checkpoints of leases.
    ///
    /// `root` is the auth revision, or `None` while authentication is off. Expired leases are revoked as the user root,
    /// because an expiry must delete all of a lease's keys regardless of permissions.
    pub fn handle_tick(
        &mut self,
        now: MemberTime,
        shared: &SharedReplica<W>,
        root: Option<u64>,
        output: &mut RaftOutput<W>,
    ) {
        let led = self.consensus.role() == Role::Leader;
        // Retry the read index request before the tick, so that this tick's heartbeats confirm it.
        self.request_read_index();
        self.update_floor_min(shared);
        self.consensus.tick();
        self.track_leader(now, shared, output);

        self.reads.take_expired(now, |waiter| output.reads.push((waiter, Err(EtcdError::Timeout))));
        self.discard_expired(now, output);
        output.in_doubt.extend(shared.waiters().take_expired(now).map(|waiter| (waiter, InDoubt::TimedOut)));

        let can_propose = self.can_propose();
        self.ticks_as_leader += 1;
        self.stalls.observe(now, &self.consensus, can_propose, &self.config);
        self.update_avoidance();
        output.handed_over = self.handover.handle_tick(now, &self.stalls, &mut self.consensus, &self.config);

        let Some(leases) = self.leases.as_mut().filter(|_| led) else { return };
        leases.handle_tick(now, &self.consensus, &mut output.renewals);
        if can_propose && output.handed_over.is_none() {
            let root = root.map_or(Caller::NOBODY, |revision| Caller { user: auth::ROOT, revision });
            output.expired_leases +=
                leases.propose_due(now, &mut self.consensus, &self.ids, &mut shared.leases(), root);
        }
    }

    /// Tells the other members whether this member should lead only if nobody else can.
    fn update_avoidance(&mut self) {
        let is_stalled = matches!(self.stuck(), Some(Stuck::Log | Stuck::Database | Stuck::Apply));
        let is_leaving = self.is_retiring || self.admission.is_closed;
        self.consensus.set_avoids_leadership(self.config.avoids_leadership || is_stalled || is_leaving);
    }

    /// Reports the number of the database commit that is running, or `None`. Call this before each tick, so that a
    /// stalled commit is detected.
    pub fn record_database_commit(&mut self, number: Option<u64>) {
        self.stalls.database_commit = number;
    }

    /// Reports the bytes of applied changes that wait for the next commit of the database. Call this before a step.
    pub fn record_database_backlog(&mut self, bytes: usize) {
        self.stalls.is_database_full = bytes > self.config.database_backlog_bytes_max;
    }

    /// Why this member has not been able to take writes for a while, as of the last tick.
    pub fn stuck(&self) -> Option<Stuck> {
        self.stalls.stuck(&self.config)
    }

    /// Whether this member's disk is stuck while the cluster commits without it, as of the last tick. The member's
    /// watches then get no events, and other members would serve them better.
    pub fn is_left_behind(&self) -> bool {
        self.stalls.is_left_behind(&self.config)
    }

    /// Whether this member is in contact with a leader, as of the last step.
    pub fn leader_contact(&self) -> LeaderContact {
        self.leader_contact
    }

    pub fn config(&self) -> &ReplicaConfig {
        &self.config
    }

    /// Advances raft's clock at startup, so that the first election comes sooner.
    pub fn skip_ticks(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.consensus.tick_timers();
        }
    }

    /// Makes this member begin with the jump if it becomes the first leader of its restored cluster. Call it at
    /// startup.
    pub fn owe_jump(&mut self, owed: OwedJump) {
        self.owed_jump = Some(owed);
    }

    pub fn owes_jump(&self) -> bool {
        self.owed_jump.is_some()
    }

    /// Starts an election at once if this member is the only voter.
    pub fn campaign_if_alone(&mut self) {
        if self.consensus.is_single_voter() && self.consensus.role() != Role::Leader {
            self.consensus.campaign();
        }
    }

    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// Direct access to consensus, for transport reports and for entries that were read from the log.
    pub fn consensus_mut(&mut self) -> &mut Consensus {
        &mut self.consensus
    }

    /// The write of the final hard state at a clean shutdown; `None` if the log already has that state.
    pub fn take_last_write(&mut self) -> Option<Append> {
        self.consensus.take_unwritten_hard_state().map(Append::last)
    }

    /// Fails every pending request at shutdown, and makes later requests fail at once. This works outside of
    /// `Raft::step`, so also after a step has failed.
    pub fn stop(&mut self, shared: &SharedReplica<W>, output: &mut RaftOutput<W>) {
        self.is_stopped = true;
        self.answer_all(shared, output);
    }

    fn answer_all(&mut self, shared: &SharedReplica<W>, output: &mut RaftOutput<W>) {
        self.close(output);
        self.advance_transfers(self.now, output);
        output.in_doubt.extend(shared.waiters().take_expired(MemberTime::END).map(|waiter| (waiter, InDoubt::Stopped)));
        self.reads.take_expired(MemberTime::END, |waiter| output.reads.push((waiter, Err(EtcdError::Stopped))));
        if let Some(leases) = &mut self.leases {
            leases.fail(EtcdError::Stopped, &mut output.renewals);
        }
    }
}

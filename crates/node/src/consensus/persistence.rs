//! Raft's output and the disk: what must be written, and which messages and entries wait until that is durable.

use kvorum_api::{LogIndex, Term, raftpb};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::convert::{from_raft_conf_state, from_raft_entry, from_raft_message};
use super::pending_changes::PendingChanges;
use super::{Consensus, HardState, LogEntry, Persist, SnapshotPosition, binding, fences};

/// One batch of raft's output. Its messages may be sent once everything up to `number` is durable.
pub(super) struct Unpersisted {
    number: u64,
    term: Term,
    /// The batch has nothing to write, so it counts as durable as soon as all earlier batches are.
    is_empty: bool,
    /// The hard state that becomes durable with this batch; `None` if it is unchanged.
    hard_state: Option<HardState>,
    entry_bytes: usize,
    snapshot: Option<LogIndex>,
    messages: Vec<Message>,
}

/// The number under which bootstrap entries are persisted; raft's own numbers begin at 1.
pub(super) const BOOTSTRAP_NUMBER: u64 = 0;

impl Consensus {
    /// The next write that must become durable, if any. This also makes committed entries available to
    /// [`Self::next_committed`] and messages to [`Self::take_messages`].
    pub fn poll_persist(&mut self) -> Option<Persist> {
        if let Some(persist) = self.bootstrap.take() {
            return Some(persist);
        }

        self.send_backlog();
        self.tell_commit();
        self.begin_requested_round();
        self.answer_read_requests();

        while self.raw.has_ready() {
            if let Some(persist) = self.next_ready() {
                return Some(persist);
            }
        }

        assert!(self.written.term.max(self.durable.term) >= self.term(), "each new term is handed out for writing");
        None
    }

    /// Takes one `Ready` from raft, and queues its messages until they may be sent. Returns the write, or `None` if the
    /// `Ready` has nothing to write.
    fn next_ready(&mut self) -> Option<Persist> {
        let mut ready = self.raw.ready();
        let number = ready.number();
        assert!(number > BOOTSTRAP_NUMBER, "no write of raft is taken for the bootstrap");
        assert!(self.unpersisted.back().is_none_or(|last| last.number < number), "writes are numbered in order");

        self.committed.extend(ready.take_committed_entries());
        for state in ready.take_read_states() {
            self.record_read_state(&state.request_ctx, LogIndex(state.index));
        }

        let entries: Vec<LogEntry> = ready.entries().iter().map(from_raft_entry).collect();
        debug_assert!(
            entries.is_sorted_by(|one, next| one.index + 1 == next.index),
            "the entries of a write have no gap"
        );
        let snapshot = (!ready.snapshot().is_empty()).then(|| {
            let metadata = ready.snapshot().get_metadata();
            let state = metadata.get_conf_state().clone();
            self.raw.mut_store().restore((metadata.index, metadata.term), state.clone());
            self.committed.clear();
            self.pending_changes = PendingChanges::default();
            SnapshotPosition {
                index: LogIndex(metadata.index),
                term: Term(metadata.term),
                conf_state: from_raft_conf_state(&state),
            }
        });
        self.raw.mut_store().append(ready.entries());
        self.pending_changes.record_appended(&entries);

        let mut deferred = Vec::new();
        // Raft returns only a leader's messages from `take_messages`; those of other roles are in
        // `take_persisted_messages`.
        for mut message in ready.take_messages() {
            if !self.admit(&message) {
                continue;
            }
            self.complete_leader_message(&mut message);
            let may_send = self.may_lead_before_persisted(&message);
            if may_send { self.outbox.push(from_raft_message(message)) } else { deferred.push(message) }
        }
        for message in ready.take_persisted_messages() {
            let may_send = self.may_send_before_persisted(&message);
            if may_send { self.outbox.push(from_raft_message(message)) } else { deferred.push(message) }
        }
        self.raw.advance_append_async(ready);

        let is_empty = entries.is_empty() && snapshot.is_none() && !self.must_write_hard_state();
        let hard_state = if is_empty { None } else { self.take_unwritten_hard_state() };
        let entry_bytes = entries.iter().map(|entry| entry.data.len()).sum();
        self.unpersisted_bytes += entry_bytes;
        self.unpersisted.push_back(Unpersisted {
            number,
            term: self.term(),
            is_empty,
            hard_state,
            entry_bytes,
            snapshot: snapshot.as_ref().map(|position| position.index),
            messages: deferred,
        });

        if is_empty {
            self.release_persisted(None);
            return None;
        }
        Some(Persist { number, snapshot, entries, hard_state })
    }

    /// Whether the leader may send this message before its own write is durable.
    ///
    /// A leader may send entries while it writes them, but its term must be durable. The only voter wins an election
    /// without a write, and after a crash it could otherwise lead the same term again.
    ///
    /// While the only voter changes the configuration, its entries must be durable too. Otherwise, after a crash, a new
    /// second voter could have the longer log and refuse its vote. That second voter would not campaign either, unless
    /// it knew that the change is committed.
    fn may_lead_before_persisted(&self, message: &Message) -> bool {
        self.is_term_durable() && (!self.may_gain_voter() || message.entries.is_empty())
    }

    pub(super) fn may_gain_voter(&self) -> bool {
        !self.pending_changes.is_empty() && self.is_single_voter()
    }

    fn complete_leader_message(&self, message: &mut Message) {
        message.commit = message.commit.min(self.announced_commit_index().0);
        if message.msg_type == MessageType::MsgHeartbeat {
            message.context = self.rounds.context();
            binding::offer(message);
        }
    }

    /// Whether the hard state must be written even without entries: the term or vote has changed, or a configuration
    /// change was committed.
    ///
    /// Any other commit index need not be durable, because a quorum can recover it. After a configuration change,
    /// however, the former quorum may never meet again.
    fn must_write_hard_state(&self) -> bool {
        let HardState { term, vote, commit } = self.hard_state();
        let change = self.pending_changes.first_after(self.written.commit.max(self.durable.commit));
        (term, vote) != (self.written.term, self.written.vote) || change.is_some_and(|index| index <= commit)
    }

    /// The commit index that the store and other members may be told. It stays before a committed configuration change
    /// until this member has durably stored that the change is committed.
    pub(super) fn announced_commit_index(&self) -> LogIndex {
        let change = self.pending_changes.first_after(self.durable.commit);
        change.map_or(LogIndex::MAX, |index| index - 1).min(self.commit_index())
    }

    /// Whether a follower or candidate may send this message before its writes are durable, so that a slow disk does
    /// not delay the message. Most messages promise something that must be on disk; some need only a durable term, and
    /// pre-votes and proposals need nothing.
    fn may_send_before_persisted(&self, message: &Message) -> bool {
        match message.get_msg_type() {
            MessageType::MsgRequestPreVote | MessageType::MsgPropose => true,
            MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgReadIndex
            | MessageType::MsgTransferLeader => self.is_term_durable(),
            _ => false,
        }
    }

    pub(super) fn is_term_durable(&self) -> bool {
        self.durable.term == self.term()
    }

    /// The latest term that is on disk, so that no crash can undo it.
    pub fn durable_term(&self) -> Term {
        self.durable.term
    }

    /// The number of the oldest write that is not durable yet.
    pub fn oldest_unpersisted(&self) -> Option<u64> {
        self.unpersisted.front().map(|unpersisted| unpersisted.number)
    }

    /// Bytes of entries that are not durable yet.
    pub fn unpersisted_bytes(&self) -> usize {
        self.unpersisted_bytes
    }

    /// Broadcasts the commit index once every entry is committed. While entries are in flight, no extra message is
    /// needed: the next append carries the commit index, or the commit of those entries triggers this broadcast.
    fn tell_commit(&mut self) {
        let raft = &mut self.raw.raft;
        let committed = raft.raft_log.committed;
        if raft.state == StateRole::Leader
            && committed > self.sent_commit_index
            && committed == raft.raft_log.last_index()
        {
            self.sent_commit_index = committed;
            raft.bcast_append();
        }
    }

    /// Takes the messages to peers that may be sent now. An invalid message is withheld, as if it were lost in transit,
    /// because a member of etcd would write its contents to the log.
    pub fn take_messages(&mut self) -> Vec<raftpb::Message> {
        let mut messages = std::mem::take(&mut self.outbox);
        messages.retain(|message| match fences::check_outgoing(message, &self.raw) {
            Ok(()) => true,
            Err(reason) => {
                self.withheld.push((message.recipient(), reason));
                false
            }
        });
        messages.retain(|message| !self.holds_back_jump(message));
        messages.iter().for_each(|message| self.assert_promise_is_durable(message));
        messages.iter_mut().for_each(|message| self.add_marks(message));
        self.add_history(&mut messages);
        messages
    }

    /// The hard state, if it changed since it was last returned. A clean shutdown writes it without entries.
    pub fn take_unwritten_hard_state(&mut self) -> Option<HardState> {
        let hard_state = self.hard_state();
        if hard_state == self.written {
            return None;
        }
        self.written = hard_state;
        Some(hard_state)
    }

    /// Reports that the write `number` and all earlier writes are durable. If a write had a snapshot, the snapshot must
    /// also be installed in the store.
    pub fn handle_persisted(&mut self, number: u64) {
        if number == BOOTSTRAP_NUMBER {
            return;
        }

        let is_change_withheld = self.announced_commit_index() < self.commit_index();
        self.release_persisted(Some(number));
        // Announce the commit of the change at once: a member that the change removes gets no message after the change
        // is applied.
        if is_change_withheld && self.raw.raft.state == StateRole::Leader {
            self.raw.raft.bcast_append();
        }
        self.follow_term_and_role();
    }

    /// Releases the messages of the batches that are durable: those up to write `number`, and the empty batches that
    /// follow them. With `None`, releases only the empty batches at the front.
    fn release_persisted(&mut self, number: Option<u64>) {
        let mut last = None;
        let mut snapshot_index = None;
        while let Some(front) = self.unpersisted.front() {
            if !front.is_empty && number.is_none_or(|number| front.number > number) {
                break;
            }

            let mut done = self.unpersisted.pop_front().expect("front() returned it");
            if done.term != self.term() {
                // A `MsgReadIndex` carries no term, but tells its leader that the sender has not voted in a later term.
                // After a change of term that may be false.
                done.messages.retain(|message| message.msg_type != MessageType::MsgReadIndex);
            }
            self.outbox.extend(done.messages.into_iter().map(from_raft_message));
            let durable = done.hard_state.unwrap_or(self.durable);
            assert!(durable.term >= self.durable.term, "the term on disk never falls");
            self.durable = durable;
            self.unpersisted_bytes -= done.entry_bytes;
            snapshot_index = done.snapshot.or(snapshot_index);
            last = Some(done.number);
        }

        assert!(
            !self.unpersisted.is_empty() || self.unpersisted_bytes == 0,
            "only unfinished writes count as unpersisted bytes"
        );

        let Some(last) = last else { return };
        self.raw.on_persist_ready(last);
        if let Some(index) = snapshot_index {
            assert!(index >= self.applied, "a snapshot never takes back applied entries");
            self.applied = index;
            self.last_write = self.applied_position();
            self.raw.advance_apply_to(index.0);
        }
    }

    /// The next committed entry to apply. Once the entry is applied, call [`Self::handle_applied`].
    pub fn next_committed(&mut self) -> Option<LogEntry> {
        let index = LogIndex(self.committed.front()?.index);
        if index > self.announced_commit_index() || self.is_too_early_to_leave(index) {
            return None;
        }
        assert!(index <= self.persisted_index(), "entry {index} is durable here before it is applied");
        self.committed.pop_front().map(|entry| from_raft_entry(&entry))
    }

    /// Whether the entry at `index` removes this member and must not be applied yet, because applying it stops the
    /// member.
    ///
    /// One of two voters applies its own removal only after the other voter, as the leader, has announced the commit.
    /// If that announcement never arrives, the member keeps running until the other voter rejects it as removed.
    fn is_too_early_to_leave(&self, index: LogIndex) -> bool {
        let is_announced_by_other =
            || self.leader().is_some_and(|leader| leader != self.id()) && self.has_committed_in_term();
        self.pending_changes.removal_of(self.id()) == Some(index)
            && self.is_leaving_one_voter()
            && !is_announced_by_other()
    }

    /// Whether a snapshot from the leader is being written and is not durable yet.
    pub(super) fn is_restoring(&self) -> bool {
        self.unpersisted.iter().any(|unpersisted| unpersisted.snapshot.is_some())
    }
}

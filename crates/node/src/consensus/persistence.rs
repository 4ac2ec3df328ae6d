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
    /// Nothing to write: the batch is complete as soon as all earlier ones are.
    is_empty: bool,
    /// What becomes durable with this batch, if it has changed.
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
        None
    }

    fn next_ready(&mut self) -> Option<Persist> {
        let mut ready = self.raw.ready();
        let number = ready.number();
        self.committed.extend(ready.take_committed_entries());
        for state in ready.take_read_states() {
            self.note_read_state(&state.request_ctx, LogIndex(state.index));
        }
        let entries: Vec<LogEntry> = ready.entries().iter().map(from_raft_entry).collect();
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
        self.pending_changes.note_appended(&entries);
        let mut deferred = Vec::new();
        // Only a leader has messages here.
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

    /// A leader's messages need not wait for its entries, but for its term: the only voter wins without a write, and could
    /// otherwise lead the same term again after a crash.
    ///
    /// While the only voter changes the configuration, its entries wait too. After a crash, a second voter with a longer
    /// log would refuse its vote, and would not campaign itself unless it knew that the change is committed.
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

    /// A new commit index alone is not worth a write: a quorum can recover it. That does not hold for the commit of a
    /// configuration change, after which the former quorum may never meet again.
    fn must_write_hard_state(&self) -> bool {
        let HardState { term, vote, commit } = self.hard_state();
        let change = self.pending_changes.first_after(self.written.commit.max(self.durable.commit));
        (term, vote) != (self.written.term, self.written.vote) || change.is_some_and(|index| index <= commit)
    }

    /// The commit index that the store and other members may know: it stays before a configuration change until this
    /// member cannot forget that the change is committed.
    pub(super) fn announced_commit_index(&self) -> LogIndex {
        let change = self.pending_changes.first_after(self.durable.commit);
        change.map_or(LogIndex::MAX, |index| index - 1).min(self.commit_index())
    }

    /// Whether a follower may send the message before its writes are durable, so that a slow disk does not delay it.
    /// Most messages promise something that must be on disk. Some promise only the term, and a few nothing.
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

    /// The last term that no crash can take back.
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

    /// Sends the commit index to the followers once every entry is committed. Before that no separate message is
    /// needed: the next append carries the index, and the commit of the entries in flight will cover it soon.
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

    /// Messages to peers that may be sent now. Invalid messages are withheld, as if they were lost in transit: Go
    /// members would write their contents to their logs.
    pub fn take_messages(&mut self) -> Vec<raftpb::Message> {
        let mut messages = std::mem::take(&mut self.outbox);
        messages.retain(|message| match fences::check_outgoing(message, &self.raw) {
            Ok(()) => true,
            Err(reason) => {
                self.withheld.push((message.recipient(), reason));
                false
            }
        });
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

    /// The write with this number and all earlier ones are durable; so is the store, if a snapshot was to be installed.
    pub fn handle_persisted(&mut self, number: u64) {
        if number == BOOTSTRAP_NUMBER {
            return;
        }
        let is_change_withheld = self.announced_commit_index() < self.commit_index();
        self.release_persisted(Some(number));
        // At once: a member that the change removes gets no message after it is applied.
        if is_change_withheld && self.raw.raft.state == StateRole::Leader {
            self.raw.raft.bcast_append();
        }
        self.follow_term_and_role();
    }

    fn release_persisted(&mut self, number: Option<u64>) {
        let mut last = None;
        let mut snapshot_index = None;
        while let Some(front) = self.unpersisted.front() {
            if !front.is_empty && number.is_none_or(|number| front.number > number) {
                break;
            }
            let mut done = self.unpersisted.pop_front().expect("front() returned it");
            if done.term != self.term() {
                // Such a request carries no term, but tells its leader that the sender has not voted in a later one.
                done.messages.retain(|message| message.msg_type != MessageType::MsgReadIndex);
            }
            self.outbox.extend(done.messages.into_iter().map(from_raft_message));
            self.durable = done.hard_state.unwrap_or(self.durable);
            self.unpersisted_bytes -= done.entry_bytes;
            snapshot_index = done.snapshot.or(snapshot_index);
            last = Some(done.number);
        }
        let Some(last) = last else { return };
        self.raw.on_persist_ready(last);
        if let Some(index) = snapshot_index {
            self.applied = index;
            self.raw.advance_apply_to(index.0);
        }
    }

    /// The next committed entry to apply. Once it is applied, call [`Self::handle_applied`].
    pub fn next_committed(&mut self) -> Option<LogEntry> {
        let index = LogIndex(self.committed.front()?.index);
        if index > self.announced_commit_index() || self.is_too_early_to_leave(index) {
            return None;
        }
        self.committed.pop_front().map(|entry| from_raft_entry(&entry))
    }

    /// A member stops once it applies its removal. One of two voters does so only if the other, as the leader, has announced
    /// the commit. Otherwise it stays until the other refuses it as removed.
    fn is_too_early_to_leave(&self, index: LogIndex) -> bool {
        let is_announced_by_other =
            || self.leader().is_some_and(|leader| leader != self.id()) && self.has_committed_in_term();
        self.pending_changes.removal_of(self.id()) == Some(index)
            && self.is_leaving_one_voter()
            && !is_announced_by_other()
    }

    /// Whether a snapshot is being written.
    pub(super) fn is_restoring(&self) -> bool {
        self.unpersisted.iter().any(|unpersisted| unpersisted.snapshot.is_some())
    }
}

//! Raft's output and the disk: what must be written, and which messages and entries wait until that is durable.

use kvorum_api::raftpb;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::convert::{from_raft_conf_state, from_raft_entry, from_raft_message};
use super::{Consensus, HardState, LogEntry, Persist, ReadState, SnapshotPosition, fences};

/// One batch of raft's output. Its messages may be sent once everything up to `number` is durable.
pub(super) struct Unpersisted {
    number: u64,
    /// Nothing to write: the batch is complete as soon as all earlier ones are.
    is_empty: bool,
    /// The term and vote that become durable with this batch.
    vote: (u64, u64),
    snapshot: Option<u64>,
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
        self.tell_commit();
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
        self.read_states.extend(ready.take_read_states().into_iter().filter_map(from_raft_read_state));
        let entries: Vec<LogEntry> = ready.entries().iter().map(from_raft_entry).collect();
        let snapshot = (!ready.snapshot().is_empty()).then(|| {
            let metadata = ready.snapshot().get_metadata();
            let state = metadata.get_conf_state().clone();
            self.raw.mut_store().restore((metadata.index, metadata.term), state.clone());
            SnapshotPosition { index: metadata.index, term: metadata.term, conf_state: from_raft_conf_state(&state) }
        });
        self.raw.mut_store().append(ready.entries());
        // Only a leader has messages here. They may be sent before its own write is durable.
        self.outbox.extend(ready.take_messages().into_iter().map(from_raft_message));
        let (immediate, deferred): (Vec<Message>, Vec<Message>) =
            ready.take_persisted_messages().into_iter().partition(|message| self.may_send_before_persisted(message));
        self.outbox.extend(immediate.into_iter().map(from_raft_message));
        self.raw.advance_append_async(ready);
        let hard_state = self.hard_state();
        let vote = (hard_state.term, hard_state.vote);
        // A new commit index alone is not worth a write: it can be recovered, and is written with the next entries.
        let vote_changed = vote != (self.written.term, self.written.vote);
        let is_empty = entries.is_empty() && !vote_changed && snapshot.is_none();
        self.unpersisted.push_back(Unpersisted {
            number,
            is_empty,
            vote,
            snapshot: snapshot.as_ref().map(|position| position.index),
            messages: deferred,
        });
        if is_empty {
            self.release_persisted(None);
            return None;
        }
        let hard_state = self.take_unwritten_hard_state();
        Some(Persist { number, snapshot, entries, hard_state })
    }

    /// Whether a follower may send the message before its writes are durable, so that a slow disk does not delay it.
    /// Most messages promise something that must be on disk. Heartbeat responses and forwarded requests promise only
    /// the term; pre-votes promise nothing.
    fn may_send_before_persisted(&self, message: &Message) -> bool {
        match message.get_msg_type() {
            MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgTransferLeader => true,
            MessageType::MsgHeartbeatResponse | MessageType::MsgPropose | MessageType::MsgReadIndex => {
                self.durable.0 == self.raw.raft.term
            }
            _ => false,
        }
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
                self.withheld.push(format!("to member {:x}: {reason}", message.to()));
                false
            }
        });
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
        self.release_persisted(Some(number));
        self.reapply_election_timeout();
    }

    fn release_persisted(&mut self, number: Option<u64>) {
        let mut last = None;
        let mut snapshot_index = None;
        while let Some(front) = self.unpersisted.front() {
            if !front.is_empty && number.is_none_or(|number| front.number > number) {
                break;
            }
            let done = self.unpersisted.pop_front().expect("front() returned it");
            self.outbox.extend(done.messages.into_iter().map(from_raft_message));
            self.durable = done.vote;
            snapshot_index = done.snapshot.or(snapshot_index);
            last = Some(done.number);
        }
        let Some(last) = last else { return };
        self.raw.on_persist_ready(last);
        if let Some(index) = snapshot_index {
            self.applied = index;
            self.raw.advance_apply_to(index);
        }
    }

    /// The next committed entry to apply. Once it is applied, call [`Self::handle_applied`].
    pub fn next_committed(&mut self) -> Option<LogEntry> {
        self.committed.pop_front().map(|entry| from_raft_entry(&entry))
    }

    /// Whether a snapshot is being written.
    pub(super) fn is_restoring(&self) -> bool {
        self.unpersisted.iter().any(|unpersisted| unpersisted.snapshot.is_some())
    }
}

fn from_raft_read_state(state: raft::ReadState) -> Option<ReadState> {
    let context = u64::from_be_bytes(state.request_ctx.as_slice().try_into().ok()?);
    Some(ReadState { context, index: state.index })
}

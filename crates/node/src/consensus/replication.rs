//! What a leader sends to each member, where the raft crate would send too much or too little.
//!
//! - The entries that a member has not confirmed are bounded in bytes.
//! - Entries are sent again only once the member has answered that it lacks them. Heartbeats need no disk, so an answer
//!   to one only leads to a question: an append without entries.
//! - Entries that have left memory are read from the log, however long that takes. While a member catches up, the log
//!   keeps what it needs.
//! - A member gets a database only for entries that it lacks, and one at a time. However a transfer ends, the member is then
//!   asked what it has.

use std::collections::VecDeque;

use kvorum_api::{LogIndex, MemberId, Term};
use raft::eraftpb::{Message, MessageType};
use raft::{Progress, ProgressState, SnapshotStatus};

use super::convert::to_raft_entry;
use super::{Consensus, LogEntry, Role, fences};
use crate::limits::{
    APPEND_BYTES_INFLIGHT_MAX, APPEND_MESSAGE_BYTES_MAX, APPEND_MESSAGES_INFLIGHT_MAX, LAGGING_ELECTION_TIMEOUTS_MAX,
    TRANSFER_PAUSE_ELECTION_TIMEOUTS_MAX,
};

/// The raft crate allocates whenever its limit on messages changes, so that limit follows their number in steps.
const INFLIGHT_STEP_MESSAGES: usize = 16;

/// Entries that a member needs and that are no longer in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedEntries {
    pub low: LogIndex,
    /// The first entry that is not wanted.
    pub high: LogIndex,
    /// The first index of each term, and the term.
    terms: Vec<(u64, u64)>,
}

impl WantedEntries {
    /// The log's files may also hold entries with this index that were overwritten.
    pub fn term_of(&self, index: LogIndex) -> Term {
        let later = self.terms.partition_point(|(first, _)| *first <= index.0);
        Term(later.checked_sub(1).map_or(0, |position| self.terms[position].1))
    }
}

/// The appends to one member in one term.
#[derive(Default)]
pub(super) struct Flow {
    /// Those that are not confirmed: the last entry of each, and its bytes.
    inflight: VecDeque<(u64, usize)>,
    inflight_bytes: usize,
    /// The last entry of the last append.
    sent_until: u64,
    /// The highest entry that was sent since the member last rejected an append.
    may_have: u64,
    /// Index and term of the entry that the member offered to continue from, when it last rejected an append.
    offered: (u64, u64),
    /// Each happens at most once in a tick.
    was_asked: bool,
    was_repeated: bool,
    /// For how many more ticks the member counts as catching up without a word from it.
    lagging_ticks: usize,
}

/// The transfers of the database to one member. Unlike a [`Flow`], they outlast a term.
#[derive(Default)]
pub(super) struct Transfers {
    is_running: bool,
    /// The pause after the last failure, and the ticks until the member is asked what it has.
    pause_ticks: usize,
    pause_ticks_left: usize,
}

impl Flow {
    /// Forgets the appends that are confirmed, or that raft will send again. Then limits raft to the messages that fit
    /// even if each is full.
    fn limit(&mut self, progress: &mut Progress, confirmed: u64) {
        while let Some((_, bytes)) = self.inflight.front().filter(|(last, _)| *last <= confirmed) {
            self.inflight_bytes -= bytes;
            self.inflight.pop_front();
        }
        self.forget_from(progress.next_idx);
        let room = APPEND_BYTES_INFLIGHT_MAX.saturating_sub(self.inflight_bytes);
        let counted = self.inflight.len() - self.inflight.len() % INFLIGHT_STEP_MESSAGES;
        let messages = counted + room.div_ceil(APPEND_MESSAGE_BYTES_MAX as usize);
        progress.ins.set_cap(messages.min(APPEND_MESSAGES_INFLIGHT_MAX));
    }

    fn forget_from(&mut self, index: u64) {
        while let Some((_, bytes)) = self.inflight.back().filter(|(last, _)| *last >= index) {
            self.inflight_bytes -= bytes;
            self.inflight.pop_back();
        }
    }

    /// The entry that the member has if nothing was lost. Raft does not advance `next_idx` for a probe.
    fn expected(&self, progress: &Progress) -> u64 {
        let probed = if progress.state == ProgressState::Probe { self.sent_until } else { 0 };
        probed.max(progress.next_idx - 1)
    }
}

impl Consensus {
    /// The entries to read from the write-ahead log for a member, if any. Of several members, the one that lacks least is
    /// served first. The range reaches into memory, because that moves on while the disk is read.
    pub fn wanted_entries(&self) -> Option<WantedEntries> {
        let window = self.raw.store();
        let waiting = self.peers().filter(|(_, peer)| !peer.is_paused() && window.must_read(peer.next_idx));
        let low = waiting.map(|(_, peer)| peer.next_idx).max()?;
        Some(WantedEntries { low: LogIndex(low), high: self.applied + 1, terms: window.terms().to_vec() })
    }

    /// Supplies the entries that were read for [`Self::wanted_entries`], from `low` on. An empty slice says that the
    /// write-ahead log no longer holds them.
    pub fn provide_entries(&mut self, LogIndex(low): LogIndex, entries: &[LogEntry]) {
        self.raw.mut_store().provide(low, entries.iter().map(to_raft_entry).collect());
        let served = low..=low + entries.len() as u64;
        let waiting = self.peers().filter(|(_, peer)| served.contains(&peer.next_idx));
        for id in waiting.map(|(id, _)| id).collect::<Vec<_>>() {
            self.raw.raft.send_append(id);
        }
    }

    /// The first entry that the log should keep for members that are catching up.
    pub fn first_entry_needed(&self) -> Option<LogIndex> {
        let first = self.raw.store().first_available();
        let needed = self.lagging_peers().map(|peer| match peer.state {
            // What is in flight may be purged already.
            ProgressState::Replicate => first.clamp(peer.matched + 1, peer.next_idx.max(peer.matched + 1)),
            ProgressState::Probe => peer.next_idx,
            ProgressState::Snapshot => peer.pending_snapshot + 1,
        });
        needed.filter(|index| *index >= first).min().map(LogIndex)
    }

    /// A transfer of the database has ended. Each must be reported, once. One that failed may have arrived nevertheless.
    pub fn report_snapshot(&mut self, member_id: MemberId, arrived: bool) {
        let Some(transfers) = self.transfers.get_mut(&member_id.0).filter(|transfers| transfers.is_running) else {
            return;
        };
        let longest = TRANSFER_PAUSE_ELECTION_TIMEOUTS_MAX * self.election_ticks;
        let pause_ticks = if arrived { 0 } else { (2 * transfers.pause_ticks).clamp(1, longest) };
        // A member that has the database says so by itself, after its answers to the appends from before. One of those would
        // look like the answer to a question that is asked at once.
        let pause_ticks_left = if arrived { self.election_ticks } else { pause_ticks };
        *transfers = Transfers { is_running: false, pause_ticks, pause_ticks_left };
    }

    /// Whether this follower would replace its store by the database of a `MsgSnap`. It takes none of another history.
    pub fn needs_database(&self, message: &kvorum_api::raftpb::Message) -> bool {
        let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
        metadata.is_some_and(|metadata| {
            Term(message.term()) >= self.term()
                && LogIndex(metadata.index()) >= self.commit_index()
                && self.term_of_entry(LogIndex(metadata.index())) != Some(Term(metadata.term()))
                && self.check_history(message).is_ok()
        })
    }

    /// Counts a message of this leader. Returns false if it must not be sent.
    pub(super) fn admit(&mut self, message: &Message) -> bool {
        let first_available = self.raw.store().first_available();
        let Some(progress) = self.raw.raft.mut_prs().get_mut(message.to) else { return true };
        let flow = self.flows.entry(message.to).or_default();
        match (message.msg_type, message.entries.last()) {
            (MessageType::MsgAppend, Some(last)) => {
                let bytes = message.entries.iter().map(|entry| entry.data.len()).sum();
                flow.forget_from(message.index + 1);
                flow.inflight.push_back((last.index, bytes));
                flow.inflight_bytes += bytes;
                flow.sent_until = last.index;
                flow.may_have = flow.may_have.max(last.index);
                flow.limit(progress, progress.matched);
                true
            }
            (MessageType::MsgSnapshot, _) => {
                flow.lagging_ticks = LAGGING_ELECTION_TIMEOUTS_MAX * self.election_ticks;
                // After a broken link, raft goes back to the last confirmed entry, although later ones may have arrived.
                let next = flow.may_have.max(progress.matched) + 1;
                if next >= first_available {
                    progress.become_probe();
                    progress.next_idx = next;
                    return false;
                }
                // A member discards a database that ends with an entry of its log. A blank founder of a restored cluster would
                // get such a one from a leader that has applied only the bootstrap. It is asked again instead.
                let position = message.get_snapshot().get_metadata();
                if (position.index, position.term) == flow.offered {
                    progress.become_probe();
                    return false;
                }
                // If it is held back, raft waits for the end of the other transfer or of the pause instead.
                let transfers = self.transfers.entry(message.to).or_default();
                transfers.pause_ticks_left == 0 && !std::mem::replace(&mut transfers.is_running, true)
            }
            _ => true,
        }
    }

    /// Sends what did not fit, or was not in memory, when raft last tried.
    pub(super) fn send_backlog(&mut self) {
        let last = self.raw.raft.raft_log.last_index();
        let is_due =
            |peer: &Progress| peer.state == ProgressState::Replicate && peer.next_idx <= last && !peer.is_paused();
        let due: Vec<u64> = self.peers().filter(|(_, peer)| is_due(peer)).map(|(id, _)| id).collect();
        for id in due {
            while self.raw.raft.prs().get(id).is_some_and(is_due) {
                let queued = self.raw.raft.msgs.len();
                self.raw.raft.send_append(id);
                if self.raw.raft.msgs.len() == queued {
                    break;
                }
            }
        }
    }

    /// A member has answered an append of this leader.
    pub(super) fn step_append_response(&mut self, response: Message) {
        let id = response.from;
        let Some(progress) = self.raw.raft.mut_prs().get_mut(id) else { return };
        let flow = self.flows.entry(id).or_default();
        if response.reject {
            flow.may_have = 0;
            flow.offered = (response.reject_hint, response.log_term);
        } else {
            flow.limit(progress, response.index);
            // It has caught up, so earlier failures say nothing about the next transfer.
            if response.index >= self.applied.0 {
                flow.lagging_ticks = 0;
                self.transfers.retain(|member, transfers| *member != id || transfers.is_running);
            }
        }
        let is_probe_lost = response.reject
            && progress.state == ProgressState::Probe
            && response.index >= progress.next_idx
            && response.index == flow.sent_until;
        if !is_probe_lost {
            drop(self.raw.step(response));
        } else if !std::mem::replace(&mut flow.was_repeated, true) {
            progress.resume();
            self.raw.raft.send_append(id);
        }
    }

    /// A member has answered a heartbeat of this leader. If it lacks entries, it is asked whether they have arrived.
    pub(super) fn follow_heartbeat_response(&mut self, id: u64) {
        let last = self.raw.raft.raft_log.last_index();
        let first_in_memory = self.raw.store().first_in_memory();
        // The question would overtake entries that wait for this leader's disk, and its answer would have them sent again.
        let are_entries_held = self.may_gain_voter() && !self.is_log_persisted();
        let Some(progress) = self.raw.raft.mut_prs().get_mut(id) else { return };
        progress.recent_active = true;
        let flow = self.flows.entry(id).or_default();
        if flow.lagging_ticks > 0 || progress.next_idx < first_in_memory {
            flow.lagging_ticks = LAGGING_ELECTION_TIMEOUTS_MAX * self.election_ticks;
        }
        if progress.matched >= last
            || are_entries_held
            || progress.state == ProgressState::Snapshot
            || std::mem::replace(&mut flow.was_asked, true)
        {
            return;
        }
        let index = flow.expected(progress);
        let is_paused = progress.is_paused();
        if let Some(log_term) = fences::LogView::term(&self.raw, index).filter(|_| is_paused) {
            let raft = &mut self.raw.raft;
            let header = Message { from: raft.id, to: id, term: raft.term, ..Message::default() };
            let commit = raft.raft_log.committed;
            raft.msgs.push(Message { msg_type: MessageType::MsgAppend, index, log_term, commit, ..header });
            return;
        }
        // If it is paused, the log has been purged beyond what the member was sent.
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(id).filter(|_| is_paused) {
            progress.become_probe();
        }
        self.raw.raft.send_append(id);
    }

    pub(super) fn tick_replication(&mut self) {
        let members = self.raw.raft.prs();
        self.transfers.retain(|id, _| members.get(*id).is_some());
        self.flows.retain(|id, flow| {
            let Some(peer) = members.get(*id) else { return false };
            flow.was_asked = false;
            flow.was_repeated = false;
            // A member of etcd answers no heartbeat while it installs a database.
            if peer.state != ProgressState::Snapshot {
                flow.lagging_ticks = flow.lagging_ticks.saturating_sub(1);
            }
            true
        });
        for (id, transfers) in self.transfers.iter_mut().filter(|(_, transfers)| transfers.pause_ticks_left > 0) {
            transfers.pause_ticks_left -= 1;
            if transfers.pause_ticks_left == 0 {
                self.raw.report_snapshot(*id, SnapshotStatus::Finish);
            }
        }
        let next: Vec<u64> = self.lagging_peers().map(|peer| peer.next_idx).collect();
        self.raw.mut_store().keep_for_lagging(&next);
    }

    /// The other members, if this one leads.
    fn peers(&self) -> impl Iterator<Item = (u64, &Progress)> {
        let leads = self.role() == Role::Leader;
        let members = self.raw.raft.prs().iter().map(|(id, progress)| (*id, progress));
        members.filter(move |(id, _)| leads && *id != self.raw.raft.id)
    }

    fn lagging_peers(&self) -> impl Iterator<Item = &Progress> {
        let is_lagging = |id: &u64| self.flows.get(id).is_some_and(|flow| flow.lagging_ticks > 0);
        self.peers().filter(move |(id, _)| is_lagging(id)).map(|(_, progress)| progress)
    }
}

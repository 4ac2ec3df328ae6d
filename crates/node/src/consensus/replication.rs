//! The leader's flow control for each follower, where the raft crate would send too much or too little.
//!
//! - The unacknowledged entries for a follower are limited in bytes.
//! - Entries are sent again only after the follower has responded that it lacks them. A heartbeat response needs no
//!   disk and may overtake an acknowledgement, so it triggers only a *query*: an append without entries.
//! - Entries that have left memory are read from the write-ahead log, however long that takes. While a follower catches
//!   up, the log keeps the entries that the follower needs.
//! - A follower gets the database only if it needs entries that the log has dropped, and only one transfer runs at a
//!   time. However a transfer ends, the leader then probes which entries the follower has.
//!
//! The log is not kept for a follower that went down while it was up to date. A new leader does not continue its
//! predecessor's transfer of the database, but begins its own.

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

/// The step in which the raft crate's limit on messages in flight is adjusted. The crate allocates whenever the limit
/// changes, so the limit does not follow every single message.
const INFLIGHT_STEP_MESSAGES: usize = 16;

/// A range of entries that a follower needs, and that must be read from the write-ahead log because they have left
/// memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedEntries {
    pub low: LogIndex,
    /// The end of the range, exclusive.
    pub high: LogIndex,
    /// For each term of the log: the index of its first entry, and the term.
    terms: Vec<(u64, u64)>,
}

impl WantedEntries {
    /// The term that the entry at `index` must have. The log's files may also hold overwritten entries with the same
    /// index and other terms.
    pub fn term_of(&self, index: LogIndex) -> Term {
        let later = self.terms.partition_point(|(first, _)| *first <= index.0);
        Term(later.checked_sub(1).map_or(0, |position| self.terms[position].1))
    }
}

/// The leader's record of the appends to one follower in one term.
#[derive(Default)]
pub(super) struct Flow {
    /// The unacknowledged appends: the index of each append's last entry, and the append's bytes.
    inflight: VecDeque<(u64, usize)>,
    inflight_bytes: usize,
    /// The index of the last entry in the latest append.
    sent_until: u64,
    /// The highest index that was sent since the follower last rejected an append.
    may_have: u64,
    /// The hint in the follower's last rejection: index and term of the entry from which it can continue.
    offered: (u64, u64),
    /// A heartbeat response has triggered an append in this tick. At most one does per tick.
    was_asked: bool,
    /// A lost probe was sent again in this tick. At most one is per tick.
    was_repeated: bool,
    /// For how many more ticks the follower counts as catching up if it stays silent. Meanwhile the log keeps the
    /// entries that the follower needs.
    lagging_ticks: usize,
}

/// The state of the database transfers to one follower. Unlike a [`Flow`], this state outlasts a term.
#[derive(Default)]
pub(super) struct SnapshotSendState {
    is_running: bool,
    /// The backoff after the last failed transfer. It doubles with each failure.
    pause_ticks: usize,
    /// The ticks until the leader probes the follower again after a transfer. No new transfer starts before then.
    pause_ticks_left: usize,
}

impl Flow {
    /// Forgets the appends that are acknowledged up to `confirmed`, or that raft will send again. Then caps raft's
    /// messages in flight, so that they stay within the byte limit even if every further message is full.
    fn limit(&mut self, progress: &mut Progress, confirmed: u64, bytes_max: usize) {
        while let Some((_, bytes)) = self.inflight.front().filter(|(last, _)| *last <= confirmed) {
            self.inflight_bytes -= bytes;
            self.inflight.pop_front();
        }
        self.forget_from(progress.next_idx);
        assert!(
            !self.inflight.is_empty() || self.inflight_bytes == 0,
            "only unacknowledged appends count as in flight"
        );

        let room = bytes_max.saturating_sub(self.inflight_bytes);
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

    /// The index of the follower's last entry if no append was lost. While raft probes, it does not advance `next_idx`,
    /// so `sent_until` is used too.
    fn expected(&self, progress: &Progress) -> u64 {
        let probed = if progress.state == ProgressState::Probe { self.sent_until } else { 0 };
        probed.max(progress.next_idx - 1)
    }
}

impl Consensus {
    /// Lowers the bytes of entries in flight to each follower, for a member with little memory. The entries stay in
    /// memory while their follower is silent.
    pub fn limit_inflight_bytes(&mut self, bytes_max: usize) {
        let bytes_min = INFLIGHT_STEP_MESSAGES * APPEND_MESSAGE_BYTES_MAX as usize;
        self.inflight_bytes_max = bytes_max.clamp(bytes_min, APPEND_BYTES_INFLIGHT_MAX);
    }

    /// The entries to read from the write-ahead log for a lagging follower, if any. Of several followers, the one that
    /// lacks the fewest entries is served first.
    ///
    /// The range includes applied entries that are still in memory, because they may leave memory while the disk is
    /// read.
    pub fn wanted_entries(&self) -> Option<WantedEntries> {
        let window = self.raw.store();
        let waiting = self.peers().filter(|(_, peer)| !peer.is_paused() && window.must_read(peer.next_idx));
        let low = waiting.map(|(_, peer)| peer.next_idx).max()?;
        Some(WantedEntries { low: LogIndex(low), high: self.applied + 1, terms: window.terms().to_vec() })
    }

    /// Supplies the entries that were read for [`Self::wanted_entries`], from `low` on. An empty slice means that the
    /// write-ahead log does not hold them any more.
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
            // Entries in flight may already be purged from the log, so start at the first one that is still there.
            ProgressState::Replicate => first.clamp(peer.matched + 1, peer.next_idx.max(peer.matched + 1)),
            ProgressState::Probe => peer.next_idx,
            ProgressState::Snapshot => peer.pending_snapshot + 1,
        });
        needed.filter(|index| *index >= first).min().map(LogIndex)
    }

    /// Reports the end of a database transfer. The caller must report each transfer exactly once. A transfer that is
    /// reported as failed may still have arrived.
    pub fn report_snapshot(&mut self, member_id: MemberId, arrived: bool) {
        let Some(transfers) = self.transfers.get_mut(&member_id.0).filter(|transfers| transfers.is_running) else {
            return;
        };

        let longest = TRANSFER_PAUSE_ELECTION_TIMEOUTS_MAX * self.election_ticks;
        let pause_ticks = if arrived { 0 } else { (2 * transfers.pause_ticks).clamp(1, longest) };
        // After a successful transfer, wait before probing: the follower acknowledges the database by itself. Before
        // that, it may still respond to older appends, and such a response would look like the response to an immediate
        // probe.
        let pause_ticks_left = if arrived { self.election_ticks } else { pause_ticks };
        *transfers = SnapshotSendState { is_running: false, pause_ticks, pause_ticks_left };
    }

    /// Whether this follower would replace its store by the database of this `MsgSnap`. A database whose history
    /// conflicts with this member's, for example after a partial restore, is never needed.
    pub fn needs_database(&self, message: &kvorum_api::raftpb::Message) -> bool {
        let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
        metadata.is_some_and(|metadata| {
            Term(message.term()) >= self.term()
                && LogIndex(metadata.index()) >= self.commit_index()
                && self.term_of_entry(LogIndex(metadata.index())) != Some(Term(metadata.term()))
                && self.check_history(message).is_ok()
        })
    }

    /// Records an outgoing message of this leader for flow control. Returns false if the message must not be sent.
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
                flow.limit(progress, progress.matched, self.inflight_bytes_max);
                true
            }
            (MessageType::MsgSnapshot, _) => {
                flow.lagging_ticks = LAGGING_ELECTION_TIMEOUTS_MAX * self.election_ticks;

                // After a broken link, raft goes back to the last acknowledged entry, although later entries may have
                // arrived. If the log can continue after those, probe there instead of sending the database.
                let next = flow.may_have.max(progress.matched) + 1;
                if next >= first_available {
                    progress.become_probe();
                    progress.next_idx = next;
                    return false;
                }

                // A follower discards a database whose last entry is already in its log. An initial member of a
                // restored cluster that started on an empty disk (see `history`) would get such a database from a
                // leader that has applied only the bootstrap. Probe that follower again instead.
                let position = message.get_snapshot().get_metadata();
                if (position.index, position.term) == flow.offered {
                    progress.become_probe();
                    return false;
                }

                // Hold the message back while another transfer or the backoff is running. Raft stays in its snapshot
                // state until that has ended.
                let transfers = self.transfers.entry(message.to).or_default();
                transfers.pause_ticks_left == 0 && !std::mem::replace(&mut transfers.is_running, true)
            }
            _ => true,
        }
    }

    /// Sends the entries that raft could not send earlier, because flow control blocked them or they were not in
    /// memory.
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

    /// Handles a follower's response to an append of this leader.
    pub(super) fn step_append_response(&mut self, response: Message) {
        let id = response.from;
        let Some(progress) = self.raw.raft.mut_prs().get_mut(id) else { return };
        let flow = self.flows.entry(id).or_default();

        if response.reject {
            flow.may_have = 0;
            flow.offered = (response.reject_hint, response.log_term);
        } else {
            flow.limit(progress, response.index, self.inflight_bytes_max);
            // The follower has caught up, so reset the backoff: earlier failures say nothing about the next transfer.
            if response.index >= self.applied.0 {
                flow.lagging_ticks = 0;
                self.transfers.retain(|member, transfers| *member != id || transfers.is_running);
            }
        }

        // An append without entries asks whether the follower has the last entry of a probe. If the follower rejects
        // that append, the probe was lost and is sent again.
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

    /// Handles a follower's response to a heartbeat of this leader. If the follower has not acknowledged all entries,
    /// sends it an append that finds out whether they have arrived.
    pub(super) fn follow_heartbeat_response(&mut self, id: u64) {
        let last = self.raw.raft.raft_log.last_index();
        let first_in_memory = self.raw.store().first_in_memory();
        // While entries wait for this leader's disk, an append without entries would overtake them, and its rejection
        // would cause the entries to be sent twice.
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

        // If flow control has paused the follower, send a query: an append without entries.
        let index = flow.expected(progress);
        let is_paused = progress.is_paused();
        if let Some(log_term) = fences::LogView::term(&self.raw, index).filter(|_| is_paused) {
            let raft = &mut self.raw.raft;
            let header = Message { from: raft.id, to: id, term: raft.term, ..Message::default() };
            let commit = raft.raft_log.committed;
            raft.msgs.push(Message { msg_type: MessageType::MsgAppend, index, log_term, commit, ..header });
            return;
        }

        // A follower that is paused here expects an entry that the log has purged, so raft must probe it again.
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
            assert!(!transfers.is_running, "no transfer of the database runs during a backoff");
            transfers.pause_ticks_left -= 1;
            if transfers.pause_ticks_left == 0 {
                self.raw.report_snapshot(*id, SnapshotStatus::Finish);
            }
        }

        let next: Vec<u64> = self.lagging_peers().map(|peer| peer.next_idx).collect();
        self.raw.mut_store().keep_for_lagging(&next);
    }

    /// The ids and progress of the other members. Empty unless this member leads.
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

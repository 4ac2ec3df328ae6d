//! What a restarted member has learned about another member from its messages.

use std::collections::BTreeSet;

use kvorum_api::{LogIndex, MemberId, Position, Term, raftpb};

/// What a message's `history` field says about its sender. etcd says nothing.
#[derive(Default)]
pub(in crate::consensus) struct SenderState {
    /// The sender's voters. Empty while its log has a change of them that is not applied yet.
    voters: BTreeSet<MemberId>,
    committed: Position,
    pub(super) last_index: Option<LogIndex>,
    pub(super) skipped_to: Option<Term>,
}

impl SenderState {
    pub(in crate::consensus) fn of(message: &raftpb::Message) -> Option<Self> {
        let history = message.history.as_ref()?;
        Some(Self {
            committed: Position { index: LogIndex(history.commit_index?), term: Term(history.commit_term()) },
            last_index: history.last_index.map(LogIndex),
            skipped_to: history.skipped_to.map(Term),
            voters: history.voters.iter().copied().map(MemberId).collect(),
        })
    }
}

#[derive(Default)]
pub(super) struct Peer {
    pub heard_at: usize,
    /// When the peer last spoke as a leader. `None` if it has campaigned since.
    pub led_at: Option<usize>,
    /// An upper bound for the peer's last log entry. `None` if no bound is known.
    pub log_end: Option<Position>,
    /// The peer knows that the cluster has committed an entry at this position or a later one.
    pub committed: Position,
    /// Empty if the peer has not named its voters.
    pub voters: BTreeSet<MemberId>,
}

impl Peer {
    pub(super) fn record_state(&mut self, state: SenderState) {
        self.voters = state.voters;
        self.committed = state.committed;
    }

    pub(super) fn has_led_since(&self, time: usize) -> bool {
        self.led_at.is_some_and(|at| at >= time)
    }

    /// Whether the peer, whose id is given, has said that it is no voter.
    pub(super) fn is_learner(&self, id: &MemberId) -> bool {
        !self.voters.is_empty() && !self.voters.contains(id)
    }

    pub(super) fn may_be_newer_than(&self, log_end: Position) -> bool {
        self.log_end.is_none_or(|end| log_end.is_older_than(end))
    }

    /// Whether the peer's log proves that a later leader has followed the leader of `term`.
    pub(super) fn has_entry_after(&self, term: Term) -> bool {
        self.committed.term > term || self.log_end.is_some_and(|end| end.term > term)
    }
}

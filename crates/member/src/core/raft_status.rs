//! Raft's status after its last step, readable by every thread without raft's lock.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kvorum_api::raftpb::{Message, MessageType};
use kvorum_api::{LogIndex, MemberId, Term};
use kvorum_base::clock::MemberTime;
use kvorum_node::Consensus;
use kvorum_node::consensus::is_vote_of_transfer;
use kvorum_peer::metrics::RecentEvents;
use kvorum_replica::failover::LeaderContact;
use tokio::sync::watch;

use super::outages::ClientTreatment;

/// Why a running member can complete no write and no linearizable read, although other members may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detachment {
    /// The member's disk is stalled, and the cluster goes on without it.
    LeftBehind,
    /// The member has had no leader for longer than a failover may take. It cannot know whether the others have one.
    NoLeader,
}

pub struct RaftStatus {
    /// The last term that is synced to the log. Clients must not see a term that a crash could take back.
    term: AtomicU64,
    leader: AtomicU64,
    commit_index: AtomicU64,
    /// Whether this member is the only voter, so that a linearizable read may need no other member. Raft makes the
    /// final decision.
    is_alone: AtomicBool,
    is_learner: AtomicBool,
    /// A copy of `is_learner`, for tasks that wait for a promotion.
    learner_seen: watch::Sender<bool>,
    /// Whether the member is cut off from peers and clients because its files are lost. See `Core::isolate`.
    is_isolated: AtomicBool,
    /// Whether this member's disk is stalled while the cluster goes on without it. See `Raft::is_left_behind`.
    left_behind: watch::Sender<bool>,
    /// Calls read this copy of `left_behind`, which needs no lock.
    is_left_behind: AtomicBool,
    /// The leader as last announced, for tasks that wait for a change of leader.
    leader_seen: watch::Sender<Option<MemberId>>,
    leader_contact: watch::Sender<LeaderContact>,
    /// Whether this member leads or hears from its leader. Calls and raft steps read this copy of `leader_contact`,
    /// which needs no lock.
    has_live_leader: AtomicBool,
    /// When the current leader was first seen.
    leader_elected_milliseconds: AtomicU64,
    /// When the last leader was lost; `u64::MAX` while there is a leader.
    leader_lost_milliseconds: AtomicU64,
    /// The recent leadership transfers that this member has seen.
    pub transfers: RecentEvents,
    /// The term that the latest leadership transfer began.
    transfer_term: AtomicU64,
    /// The last term in which this member has seen a leader.
    led_term: AtomicU64,
    /// The number of terms in which this member has seen a leader.
    elections: AtomicU64,
    unplanned_elections: AtomicU64,
}

impl Default for RaftStatus {
    fn default() -> Self {
        Self {
            term: AtomicU64::new(0),
            leader: AtomicU64::new(0),
            commit_index: AtomicU64::new(0),
            is_alone: AtomicBool::new(true),
            is_learner: AtomicBool::new(false),
            learner_seen: watch::Sender::new(false),
            is_isolated: AtomicBool::new(false),
            left_behind: watch::Sender::new(false),
            is_left_behind: AtomicBool::new(false),
            leader_seen: watch::Sender::new(None),
            leader_contact: watch::Sender::new(LeaderContact::AT_START),
            has_live_leader: AtomicBool::new(false),
            leader_elected_milliseconds: AtomicU64::new(0),
            leader_lost_milliseconds: AtomicU64::new(0),
            transfers: RecentEvents::default(),
            transfer_term: AtomicU64::new(0),
            led_term: AtomicU64::new(0),
            elections: AtomicU64::new(0),
            unplanned_elections: AtomicU64::new(0),
        }
    }
}

impl RaftStatus {
    /// Updates the status. The caller holds raft's lock.
    pub fn update(&self, consensus: &Consensus, contact: LeaderContact) {
        self.term.store(consensus.durable_term().0, Ordering::Relaxed);
        self.leader.store(MemberId::to_wire(consensus.leader()), Ordering::Relaxed);
        // Set the contact after the leader: this wakes tasks, which then read the leader.
        self.set_leader_contact(contact);
        self.commit_index.store(consensus.commit_index().0, Ordering::Relaxed);
        self.is_alone.store(consensus.is_single_voter(), Ordering::Relaxed);
    }

    fn set_leader_contact(&self, contact: LeaderContact) {
        if self.leader_contact() != contact {
            self.leader_contact.send_replace(contact);
            self.has_live_leader.store(contact == LeaderContact::Present, Ordering::Release);
        }
    }

    pub fn leader_contact(&self) -> LeaderContact {
        if self.has_live_leader.load(Ordering::Acquire) {
            LeaderContact::Present
        } else {
            *self.leader_contact.borrow()
        }
    }

    pub fn watch_leader_contact(&self) -> watch::Receiver<LeaderContact> {
        self.leader_contact.subscribe()
    }

    pub fn term(&self) -> Term {
        Term(self.term.load(Ordering::Relaxed))
    }

    pub fn leader(&self) -> Option<MemberId> {
        MemberId::from_wire(self.leader.load(Ordering::Relaxed)).filter(|_| !self.is_isolated())
    }

    pub fn is_isolated(&self) -> bool {
        self.is_isolated.load(Ordering::Relaxed)
    }

    pub fn set_isolated(&self, is_isolated: bool) {
        self.is_isolated.store(is_isolated, Ordering::Relaxed);
    }

    /// Sets whether this member's disk is stalled while the cluster goes on without it. Returns whether the value has
    /// changed.
    pub fn set_left_behind(&self, is_left_behind: bool) -> bool {
        self.is_left_behind.store(is_left_behind, Ordering::Relaxed);
        self.left_behind.send_if_modified(|known| std::mem::replace(known, is_left_behind) != is_left_behind)
    }

    pub fn watch_left_behind(&self) -> watch::Receiver<bool> {
        self.left_behind.subscribe()
    }

    /// Every call asks this, so `now` is read only while the member has no leader.
    #[inline]
    pub fn detachment(&self, now: impl FnOnce() -> MemberTime) -> Option<Detachment> {
        match self.leader_contact() {
            LeaderContact::Awaited { until } if until <= now() => Some(Detachment::NoLeader),
            _ => self.is_left_behind.load(Ordering::Relaxed).then_some(Detachment::LeftBehind),
        }
    }

    /// Completes once the member has a leader and is not left behind.
    pub async fn until_attached(&self) {
        // The senders live as long as `self`.
        drop(self.watch_left_behind().wait_for(|is_left_behind| !is_left_behind).await);
        drop(self.watch_leader_contact().wait_for(|contact| *contact == LeaderContact::Present).await);
    }

    pub fn commit_index(&self) -> LogIndex {
        LogIndex(self.commit_index.load(Ordering::Relaxed))
    }

    pub fn is_alone(&self) -> bool {
        self.is_alone.load(Ordering::Relaxed)
    }

    /// How this member refuses clients that it cannot serve. The only voter has nobody to send them to.
    pub(crate) fn refusal_of_clients(&self) -> ClientTreatment {
        if self.is_alone() { ClientTreatment::Error } else { ClientTreatment::LookDead }
    }

    /// Whether this member is a learner, which has no vote.
    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Relaxed)
    }

    pub fn set_learner(&self, is_learner: bool) {
        if self.is_learner.swap(is_learner, Ordering::Relaxed) != is_learner {
            self.learner_seen.send_replace(is_learner);
        }
    }

    /// Completes once [`Self::is_learner`] has another result than `known`.
    pub async fn until_role_changes(&self, known: bool) {
        drop(self.learner_seen.subscribe().wait_for(|is_learner| *is_learner != known).await);
    }

    /// Records when the leader changed, and notifies tasks that wait for a change. Returns the previous leader.
    pub fn record_leader_change(&self, now: MemberTime) -> Option<MemberId> {
        let leader = self.leader();
        if leader.is_some() {
            self.leader_elected_milliseconds.store(now.as_millis(), Ordering::Relaxed);
        }
        self.leader_lost_milliseconds
            .store(if leader.is_none() { now.as_millis() } else { u64::MAX }, Ordering::Relaxed);
        self.leader_seen.send_replace(leader)
    }

    /// Returns the leader and 0. Without a leader, returns `None` and the milliseconds without one, which are at least
    /// 1.
    pub fn leader_or_time_without(&self, now: MemberTime) -> (Option<MemberId>, u64) {
        match self.leader() {
            None => {
                (None, now.as_millis().saturating_sub(self.leader_lost_milliseconds.load(Ordering::Relaxed)).max(1))
            }
            leader => (leader, 0),
        }
    }

    /// Records a leadership transfer if `message` belongs to one. The successor receives `MsgTimeoutNow`, and the other
    /// voters receive its vote request.
    pub fn record_message(&self, message: &Message) {
        let term = match message.r#type() {
            MessageType::MsgTimeoutNow => message.term().saturating_add(1),
            MessageType::MsgVote if is_vote_of_transfer(message) => message.term(),
            _ => return,
        };
        self.transfers.record();
        self.transfer_term.store(term, Ordering::Relaxed);
    }

    /// Counts an election when this member learns the leader of a new term. Regaining contact with the leader of the
    /// same term does not count.
    pub fn record_election(&self, Term(term): Term) {
        if self.led_term.swap(term, Ordering::Relaxed) == term {
            return;
        }
        self.elections.fetch_add(1, Ordering::Relaxed);
        if term != self.transfer_term.load(Ordering::Relaxed) {
            self.unplanned_elections.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn elections(&self) -> u64 {
        self.elections.load(Ordering::Relaxed)
    }

    /// The number of elections that this member has seen, without leadership transfers.
    pub fn unplanned_elections(&self) -> u64 {
        self.unplanned_elections.load(Ordering::Relaxed)
    }

    pub fn watch_leader(&self) -> watch::Receiver<Option<MemberId>> {
        self.leader_seen.subscribe()
    }

    pub fn leader_elected_at(&self) -> MemberTime {
        MemberTime::from_millis(self.leader_elected_milliseconds.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_leader_that_is_found_again_was_not_elected_again() {
        let status = super::RaftStatus::default();
        [2, 2, 2, 3, 3].into_iter().for_each(|term| status.record_election(super::Term(term)));
        assert_eq!((status.elections(), status.unplanned_elections()), (2, 2));
    }
}

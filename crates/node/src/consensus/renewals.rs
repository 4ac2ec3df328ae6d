//! How long a former leader may still acknowledge lease renewals.
//!
//! A leader that runs Kvorum answers a renewal only after a quorum has confirmed it. etcd is *hasty*: its leader
//! answers until it notices that it has lost its quorum, for up to two election timeouts. etcd's next leader waits one
//! of these for its election, and adds the other to each lease. Our elections may not wait at all, so a leader adds
//! both if a hasty member may have led before it.

use std::collections::BTreeSet;

use kvorum_api::{MemberId, raftpb};

use super::Consensus;
use super::history::is_from_leader;

/// The members whose last message came from a program that acknowledges renewals without a quorum.
#[derive(Default)]
pub(super) struct HastyPeers {
    pub(super) members: BTreeSet<MemberId>,
    /// The members whose last message came from Kvorum. A member that is in neither set has not been heard.
    pub(super) others: BTreeSet<MemberId>,
    /// The last leader was such a member. It may have been removed since.
    has_led: bool,
}

impl Consensus {
    /// Whether a former leader may acknowledge renewals although this member has been elected. Any hasty voter counts,
    /// because several leaders can follow each other within milliseconds.
    pub fn may_succeed_hasty_leader(&self) -> bool {
        let HastyPeers { members, has_led, .. } = &self.hasty_peers;
        *has_led || self.voters().iter().any(|voter| members.contains(voter))
    }

    pub(super) fn record_program_of_sender(&mut self, message: &raftpb::Message) {
        let Some(is_hasty) = message.history.as_ref().map(raftpb::History::not_kept) else { return };
        if is_from_leader(message.r#type()) && message.term() >= self.term().0 {
            self.hasty_peers.has_led = is_hasty;
        }

        let HastyPeers { members, others, .. } = &mut self.hasty_peers;
        let (joined, left) = if is_hasty { (members, others) } else { (others, members) };
        left.remove(&message.sender());
        if self.raw.raft.prs().get(message.from()).is_some() {
            joined.insert(message.sender());
        }
    }
}

//! Which members a restarted member takes for voters, and whether they have answered. Its own list may be
//! outdated.

use std::collections::BTreeSet;

use kvorum_api::{LogIndex, MemberId};

use super::{Consensus, Helped, LogComparison, Peer, TIMEOUTS_BETWEEN_CAMPAIGNS};

impl Consensus {
    /// Whether one of the helped member's voters has not answered. With what this member has forgotten, that voter may
    /// have committed a write, or may be about to win an election.
    pub(super) fn is_any_voter_silent(&self, helped: Helped) -> bool {
        // A joining member has just asked the other members whether it has run before.
        if matches!(helped, Helped::Leader { .. }) && self.last_index() == LogIndex(0) {
            return false;
        }

        let Some(voters) = self.voters_of(helped) else { return true };
        voters.contains(&self.id()) && voters.iter().any(|voter| *voter != self.id() && self.peer(*voter).is_none())
    }

    /// The voters among which the helped member seeks its majority; `None` if they are not known.
    ///
    /// They need not be this member's voters. Suppose that A and B promote the learner C, that B and C store a write,
    /// and that B's disk then loses both. B must wait for C, although its log names only A and B.
    pub(super) fn voters_of(&self, helped: Helped) -> Option<BTreeSet<MemberId>> {
        let (Helped::Candidate { id, .. } | Helped::Leader { id, .. }) = helped;
        let own_voters = self.known_voters();
        let is_own_list_valid = match self.peer(id) {
            Some(peer) if !peer.voters.is_empty() => return Some(peer.voters.clone()),
            // A joining member has got its list a moment ago. Only voters are asked to vote, so it must be in the list.
            _ if !self.raw.raft.promotable() => own_voters.contains(&self.id()),
            Some(peer) if peer.may_be_newer_than(self.last_position()) => false,
            _ => !self.has_pending_change(),
        };
        is_own_list_valid.then(|| own_voters.into_iter().collect())
    }

    /// Whether this member and the voters that it has heard recently are a majority. A member that does not know the
    /// voters assumes so as soon as it hears anybody.
    pub(super) fn hears_quorum(&self) -> bool {
        let Some(LogComparison { now, round, .. }) = &self.log_comparison else { return false };
        let is_recent = |peer: &Peer| now - peer.heard_at < TIMEOUTS_BETWEEN_CAMPAIGNS * self.election_ticks;
        let voters = self.known_voters();
        if !voters.contains(&self.id()) {
            return round.peers.values().any(is_recent);
        }

        let heard = voters.iter().filter(|voter| **voter == self.id() || self.peer(**voter).is_some_and(is_recent));
        heard.count() > voters.len() / 2
    }

    /// The voters that this member knows. Until its log names it as a voter, they come from the member list that it got
    /// when it joined. Without such a list, it knows none.
    pub(super) fn known_voters(&self) -> Vec<MemberId> {
        match &self.log_comparison {
            Some(comparison) if !self.raw.raft.promotable() => comparison.voters_at_join.clone(),
            _ => self.voters(),
        }
    }

    /// The learners, which may have been promoted, and the unknown members that have connected.
    pub(super) fn possibly_forgotten_voters(&self) -> impl Iterator<Item = MemberId> {
        let callers = self.log_comparison.iter().flat_map(|comparison| &comparison.round.unknown_callers);
        self.conf_state().learners.into_iter().map(MemberId).chain(callers.copied())
    }

    /// This member's voters, those of the list with which it has joined, and those that its peers have named.
    pub(super) fn named_voters(&self) -> BTreeSet<MemberId> {
        let peers = self.log_comparison.iter().flat_map(|comparison| comparison.round.peers.values());
        peers.flat_map(|peer| &peer.voters).copied().chain(self.voters()).chain(self.known_voters()).collect()
    }
}

//! Binds a proposal to a term, so that its proposer can tell when the proposal is lost and may safely be retried.
//!
//! In etcd, a forwarded proposal has no term. It may linger in the network or at a former leader, and any later leader
//! may append it, so its proposer can only wait. A *bound* proposal carries a term, and is appended by the leader of
//! that term or not at all. Terms never decrease along a log. So a proposer that has applied an entry of a later term,
//! but not its proposal, knows that the proposal will never be applied.
//!
//! etcd does not bind a proposal to its term. So a leader announces in its heartbeats that it accepts bound
//! proposals: it repeats its term in the field `logTerm`, which etcd neither sets nor reads in heartbeats.
//!
//! A bound proposal is also dropped if another program has replaced the leader's process meanwhile. etcd's raft ignores
//! messages of earlier terms, and a restarted leader knows no leader of its own term to forward the proposal to.

use kvorum_api::Term;
use raft::eraftpb::{Message, MessageType};

use super::{Consensus, Role};

impl Consensus {
    /// The term to which a request is bound if this member [proposes](Self::propose) it now. `None` if the request
    /// would be unbound, so that the leader of any term could append it.
    pub fn proposal_term(&self) -> Option<Term> {
        // A message must not reveal a term that is not durable, because a crash could undo that term.
        let may_send_term = self.bindable_term == Some(self.term()) && self.is_term_durable();
        (self.role() == Role::Leader || may_send_term).then(|| self.term())
    }

    /// Sets the term on the proposal that this follower has just queued for the leader. The term can be set only
    /// afterwards, because the raft crate panics when it forwards a proposal that has a term.
    pub(super) fn bind_last_proposal(&mut self) {
        if let Some(Term(term)) = self.proposal_term().filter(|_| self.role() != Role::Leader) {
            let forwarded = self.raw.raft.msgs.last_mut().filter(|last| last.msg_type == MessageType::MsgPropose);
            forwarded.expect("a follower that takes a proposal forwards it").term = term;
        }
    }

    /// Whether a proposal from a peer may be appended only in a given term, and this member is not that term's leader.
    pub(super) fn is_for_other_leader(&self, proposal: &Message) -> bool {
        proposal.term != 0 && (self.role() != Role::Leader || proposal.term != self.raw.raft.term)
    }

    /// Learns from a heartbeat whether its sender accepts proposals that are bound to its term, so that no later leader
    /// can append them.
    pub(super) fn record_binding_offer(&mut self, heartbeat: &Message) {
        if heartbeat.log_term == heartbeat.term && heartbeat.term >= self.raw.raft.term {
            self.bindable_term = Some(Term(heartbeat.term));
        }
    }
}

/// Marks a heartbeat to announce that this leader accepts proposals bound to its term, which no later leader may
/// append.
pub(super) fn offer(heartbeat: &mut Message) {
    heartbeat.log_term = heartbeat.term;
}

//! Binds a proposal to a term, so that its proposer can tell when the proposal is lost.
//!
//! In etcd, a forwarded proposal has no term. It may wait in a network or at a former leader, and be appended by any later
//! leader, so its proposer can only wait for it. A proposal that carries a term is appended by the leader of that term or
//! not at all. Terms never fall in a log: a proposer that has applied an entry of a later term, but not its proposal, knows
//! that the proposal will never be applied.
//!
//! Earlier releases refuse a proposal with a term. So a leader says in its heartbeats that it takes them: it repeats its
//! term in the field `logTerm`, which etcd neither sets nor reads there. If such a proposal reaches another program that
//! has replaced the leader, it is dropped too: etcd's raft ignores messages of earlier terms, and a restarted leader knows
//! no leader of its own term to whom it could forward.

use kvorum_api::Term;
use raft::eraftpb::{Message, MessageType};

use super::{Consensus, Role};

impl Consensus {
    /// The only term in which requests that this member [proposes](Self::propose) now can be appended.
    /// `None` if they can be appended in any.
    pub fn proposal_term(&self) -> Option<Term> {
        // No message may tell a term that a crash could take back.
        let may_send_term = self.bindable_term == Some(self.term()) && self.is_term_durable();
        (self.role() == Role::Leader || may_send_term).then(|| self.term())
    }

    /// Binds the proposal that this member has just made, if it was forwarded. The raft crate would panic if the term were
    /// set before.
    pub(super) fn bind_last_proposal(&mut self) {
        if let Some(Term(term)) = self.proposal_term().filter(|_| self.role() != Role::Leader) {
            let forwarded = self.raw.raft.msgs.last_mut().filter(|last| last.msg_type == MessageType::MsgPropose);
            forwarded.expect("a follower that takes a proposal forwards it").term = term;
        }
    }

    /// Whether a proposal from a peer is bound to a term in which this member does not lead.
    pub(super) fn is_for_other_leader(&self, proposal: &Message) -> bool {
        proposal.term != 0 && (self.role() != Role::Leader || proposal.term != self.raw.raft.term)
    }

    /// Learns from a heartbeat whether its sender takes bound proposals.
    pub(super) fn note_binding_offer(&mut self, heartbeat: &Message) {
        if heartbeat.log_term == heartbeat.term && heartbeat.term >= self.raw.raft.term {
            self.bindable_term = Some(Term(heartbeat.term));
        }
    }
}

/// Says in a heartbeat that this leader takes bound proposals.
pub(super) fn offer(heartbeat: &mut Message) {
    heartbeat.log_term = heartbeat.term;
}

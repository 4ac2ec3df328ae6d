//! Leadership transfers that are requested by an operator, by a shutdown, or by the leader's own removal.
//!
//! Writes are blocked during an attempt, so an attempt begins only when the successor responds and has caught up.
//! Attempts are repeated until the request's deadline.

use kvorum_api::{EtcdError, MemberId};
use kvorum_base::clock::MemberTime;
use kvorum_node::Role;

use super::{Raft, RaftOutput};
use crate::handover::{Proof, Wanted, successor};

pub(super) struct Transfer<W> {
    /// The requested successor; `None` if any voter will do.
    target: Option<MemberId>,
    proof: Proof,
    deadline: MemberTime,
    waiter: Option<W>,
}

impl<W> Raft<W> {
    /// Requests a leadership transfer to `target`, or to any voter if `target` is `None`. `waiter` is returned in
    /// [`RaftOutput::transfers`] once that member leads, or with an error if this member does not lead or the transfer
    /// fails. After a request without a target, this member is the last choice until [`Self::end_retirement`].
    pub fn move_leader(&mut self, now: MemberTime, target: Option<MemberId>, waiter: W, output: &mut RaftOutput<W>) {
        self.is_retiring |= target.is_none();
        self.update_avoidance();
        if self.consensus.role() == Role::Leader {
            self.begin_transfer(target, now + self.config.request_timeout, Some(waiter));
        } else {
            output.transfers.push((waiter, Err(EtcdError::NotLeader)));
        }
    }

    /// Records that this member can serve again, after it had asked for any successor.
    pub fn end_retirement(&mut self) {
        self.is_retiring = false;
    }

    pub(super) fn begin_transfer(&mut self, target: Option<MemberId>, deadline: MemberTime, waiter: Option<W>) {
        let next_round = self.consensus.request_round();
        // A requested successor only needs to have answered one of the last three rounds of heartbeats.
        let round = if target.is_some() { next_round.saturating_sub(3) } else { next_round };
        let proof = Proof { index: self.consensus.commit_index(), round };
        self.transfers.push(Transfer { target, proof, deadline, waiter });
    }

    /// Answers the transfers that have ended, and begins an attempt if one is due.
    pub(super) fn advance_transfers(&mut self, now: MemberTime, output: &mut RaftOutput<W>) {
        for mut transfer in std::mem::take(&mut self.transfers) {
            if let Some(result) = self.result_of(now, &transfer) {
                output.transfers.extend(transfer.waiter.map(|waiter| (waiter, result)));
                continue;
            }

            let consensus = &mut self.consensus;
            let wanted = transfer.target.map_or(Wanted::Any, Wanted::Member);
            if consensus.role() != Role::Leader || consensus.transferee().is_some() {
                // An attempt is running, or this member does not lead. Before another attempt, the successor must again
                // have stored the whole log and answered a new heartbeat.
                transfer.proof = Proof { index: consensus.last_index(), round: consensus.current_round() + 1 };
            } else if let Some(successor) = successor(consensus, wanted, transfer.proof) {
                consensus.transfer_leader(successor);
            }
            self.transfers.push(transfer);
        }
    }

    fn result_of(&self, now: MemberTime, transfer: &Transfer<W>) -> Option<Result<(), EtcdError>> {
        let consensus = &self.consensus;
        let leader = consensus.leader();
        let has_moved = leader.is_some_and(|leader| leader != consensus.id());
        // While a change is pending, the target may be a voter already: another member may have acknowledged a
        // promotion that this member has not applied.
        let is_no_voter = |id| !consensus.has_pending_change() && !consensus.voters().contains(&id);
        match transfer.target {
            Some(target) if is_no_voter(target) => Some(Err(EtcdError::BadLeaderTransferee)),
            Some(target) if Some(target) == leader => Some(Ok(())),
            Some(_) if has_moved => Some(Err(EtcdError::NotLeader)),
            None if has_moved => Some(Ok(())),
            _ if self.is_stopped => Some(Err(EtcdError::Stopped)),
            _ => (transfer.deadline <= now).then_some(Err(EtcdError::TimeoutLeaderTransfer)),
        }
    }
}

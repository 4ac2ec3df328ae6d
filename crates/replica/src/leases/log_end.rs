//! Decides the outcome of a renewal from the lease's timer and from the entries that the leader has not applied yet.

use std::collections::BTreeSet;

use kvorum_api::{LeaseId, LogIndex, RenewalOutcome};
use kvorum_node::lease_timers::TimerRenewal;
use kvorum_store::LeaseRules;

use super::unapplied::{Change, Unapplied};

/// The unapplied end of the leader's log. The timers reflect only applied entries, so this corrects their answers.
pub(super) struct LogEnd<'a> {
    pub(super) unapplied: &'a Unapplied,
    pub(super) commit_index: LogIndex,
    /// The last entry that a client can know of: the commit index. `LogIndex::MAX` until this leader has committed an
    /// entry, because it does not know yet what its predecessors have committed.
    pub(super) known_until: LogIndex,
    /// The store's rules for accepting grants and revocations. `None` if the result of an unapplied grant or revocation
    /// cannot be predicted.
    pub(super) lease_rules: Option<LeaseRules>,
    /// Renewed leases whose checkpoints must be cleared.
    pub(super) to_clear: BTreeSet<LeaseId>,
}

impl LogEnd<'_> {
    /// The outcome of a renewal of lease `id`, given what the renewal did to the lease's timer.
    pub(super) fn outcome(&mut self, id: LeaseId, renewal: TimerRenewal) -> RenewalOutcome {
        // An uncommitted revocation, which no client can know of yet, is ordered after this renewal, and ignored here.
        // If an expiry caused that revocation, the timer reports `Expired` below.
        if self.unapplied.first_revocation(id).is_some_and(|index| index <= self.known_until) {
            return if self.is_revoked(id) { RenewalOutcome::NotFound } else { RenewalOutcome::Undecided };
        }

        match renewal {
            TimerRenewal::Renewed { ttl_seconds, has_checkpoint } if self.clear_checkpoint(id, has_checkpoint) => {
                RenewalOutcome::Renewed { ttl_seconds }
            }
            TimerRenewal::Renewed { .. } | TimerRenewal::Expired => RenewalOutcome::Undecided,
            TimerRenewal::NotFound => self.outcome_without_timer(id),
        }
    }

    /// Whether a committed revocation is certain to end the lease, and no grant of the same id follows in the log.
    fn is_revoked(&self, id: LeaseId) -> bool {
        let Some(rules) = self.lease_rules else { return false };
        let mut after_last_grant =
            self.unapplied.changes(id).rev().take_while(|(_, change)| !matches!(change, Change::Grant(_)));
        after_last_grant.any(|(index, change)| {
            index <= self.commit_index
                && matches!(change, Change::Revoke { is_by_root } if rules.accepts_revocation(is_by_root))
        })
    }

    /// The outcome for a lease that has no timer, which depends on whether the log has a grant that will succeed.
    ///
    /// A committed grant counts as renewed, because its timer starts later, when the grant is applied.
    fn outcome_without_timer(&self, id: LeaseId) -> RenewalOutcome {
        for (index, change) in self.unapplied.changes(id) {
            let Change::Grant(grant) = change else { continue };
            match self.lease_rules.map(|rules| rules.ttl_seconds(&grant)) {
                Some(Ok(ttl_seconds)) if index <= self.commit_index => return RenewalOutcome::Renewed { ttl_seconds },
                // The grant is not committed, or its result cannot be predicted.
                Some(Ok(_)) | None => return RenewalOutcome::Undecided,
                Some(Err(_)) => {}
            }
        }
        RenewalOutcome::NotFound
    }

    /// Whether the renewal may be acknowledged: no checkpoint can make a later leader restart the lease with less than
    /// its TTL. If a checkpoint still needs an entry that clears it, adds the lease to `to_clear`.
    fn clear_checkpoint(&mut self, id: LeaseId, has_checkpoint: bool) -> bool {
        match self
            .unapplied
            .changes(id)
            .rfind(|(_, change)| !matches!(change, Change::Grant(_) | Change::Revoke { .. }))
        {
            Some((index, Change::ClearCheckpoint)) => index <= self.commit_index,
            None if !has_checkpoint => true,
            _ if self.unapplied.revokes(id) => false,
            _ => {
                self.to_clear.insert(id);
                false
            }
        }
    }
}

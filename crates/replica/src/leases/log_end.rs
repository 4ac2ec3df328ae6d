//! Decides the outcome of a renewal from the lease's timer and from the entries that the leader has not applied yet.

use std::collections::BTreeSet;

use kvorum_api::LogIndex;
use kvorum_node::lease_timers::Renewal;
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
    pub(super) to_clear: BTreeSet<i64>,
}

impl LogEnd<'_> {
    /// Turns the timer's result into the answer for lease `id`, as in [`Renewed`]: the TTL in seconds, 0 if the lease
    /// does not exist, or `None` if it is undecided.
    pub(super) fn ttl_seconds(&mut self, id: i64, renewal: Renewal) -> Option<i64> {
        // A revocation that no client can know of yet is ordered after this renewal, and ignored here. If an expiry
        // caused that revocation, the timer reports `Expired` below.
        if self.unapplied.first_revocation(id).is_some_and(|index| index <= self.known_until) {
            return self.is_revoked(id).then_some(0);
        }
        match renewal {
            Renewal::Expired => None,
            Renewal::NotFound => self.granted_ttl_seconds(id),
            Renewal::Renewed { ttl_seconds, has_checkpoint } => {
                self.clear_checkpoint(id, has_checkpoint).then_some(ttl_seconds)
            }
        }
    }

    /// Whether a committed revocation is certain to end the lease, and no grant of the same id follows in the log.
    fn is_revoked(&self, id: i64) -> bool {
        let Some(rules) = self.lease_rules else { return false };
        let mut after_last_grant =
            self.unapplied.changes(id).rev().take_while(|(_, change)| !matches!(change, Change::Grant(_)));
        after_last_grant.any(|(index, change)| {
            index <= self.commit_index
                && matches!(change, Change::Revoke { is_by_root } if rules.accepts_revocation(is_by_root))
        })
    }

    /// The answer for a lease without a timer: the TTL if the log has a committed grant, `None` if the grant is
    /// uncommitted or its result unpredictable, and 0 if there is no valid grant.
    ///
    /// A committed grant needs no renewal, because its timer starts later, when the grant is applied.
    fn granted_ttl_seconds(&self, id: i64) -> Option<i64> {
        for (index, change) in self.unapplied.changes(id) {
            if let Change::Grant(grant) = change
                && let Ok(ttl_seconds) = self.lease_rules?.ttl_seconds(&grant)
            {
                return (index <= self.commit_index).then_some(ttl_seconds);
            }
        }
        Some(0)
    }

    /// Whether the renewal may be acknowledged: no checkpoint can make a later leader restart the lease with less than
    /// its TTL. If a checkpoint still needs an entry that clears it, adds the lease to `to_clear`.
    fn clear_checkpoint(&mut self, id: i64, has_checkpoint: bool) -> bool {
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

//! Leases never end early: a lease that no client revoked lives for its TTL from the last acknowledged grant or
//! renewal. How long it lives after that is not guaranteed.
//!
//! The TTL began at the call of the acknowledged request or later, so no client may see the lease gone before the time
//! of that call plus the TTL.

use std::collections::BTreeMap;

use super::model::{Reply, Request};
use super::witness::Witness;
use super::{History, NANOSECONDS_PER_SECOND, Outcome, StoreError, Time, Violation};

const GUARANTEE: &str = "lease not early";

#[derive(Default)]
struct LeasePromises {
    /// The call of each acknowledged grant or renewal, and the time until which it promises the lease.
    promises: Vec<(Time, Time)>,
    /// When a client first asked to revoke the lease: after this nothing is promised.
    revoked: Option<Time>,
}

/// The promises that acknowledged requests made for all leases.
pub(super) struct Promises {
    leases: BTreeMap<i64, LeasePromises>,
    tolerance: Time,
}

impl Promises {
    pub(super) fn new(history: &History, tolerance: Time) -> Self {
        let mut leases: BTreeMap<i64, LeasePromises> = BTreeMap::new();
        for operation in &history.operations {
            match &operation.request {
                Request::LeaseGrant { id, .. } | Request::LeaseKeepAlive { id } => {
                    if let Outcome::Done {
                        reply: Reply::LeaseGrant { ttl_seconds } | Reply::LeaseKeepAlive { ttl_seconds },
                        ..
                    } = operation.outcome
                    {
                        let until = operation.call + ttl_seconds.max(0) as Time * NANOSECONDS_PER_SECOND;
                        leases.entry(*id).or_default().promises.push((operation.call, until));
                    }
                }
                Request::LeaseRevoke { id } if operation.outcome != Outcome::NotTaken => {
                    let promised = leases.entry(*id).or_default();
                    promised.revoked =
                        Some(promised.revoked.map_or(operation.call, |revoked| revoked.min(operation.call)));
                }
                _ => {}
            }
        }
        Self { leases, tolerance }
    }

    /// The call and the end of a promise that is broken if the lease was gone at time `seen`.
    pub(super) fn broken(&self, lease: i64, seen: Time) -> Option<(Time, Time)> {
        let promised = self.leases.get(&lease)?;
        if promised.revoked.is_some_and(|revoked| revoked <= seen) {
            return None;
        }
        promised.promises.iter().copied().find(|(_, until)| seen.saturating_add(self.tolerance) < *until)
    }
}

/// Checks all leases of a history. `tolerance` is how much of a TTL the fastest clock may take away.
pub fn check(history: &History, witness: &Witness, tolerance: Time) -> Result<(), Violation> {
    let promises = Promises::new(history, tolerance);
    let check_promise = |lease: i64, seen: Time, how: &str| match promises.broken(lease, seen) {
        Some((call, until)) => {
            let text = format!("lease {lease} was gone at {seen} ({how}), promised at {call} until {until}");
            Err(Violation::new(GUARANTEE, text))
        }
        None => Ok(()),
    };
    for expiry in &witness.expiries {
        let how = expiry.revision.map_or("it was not found".to_owned(), |revision| format!("revision {revision}"));
        check_promise(expiry.lease, expiry.seen, &how)?;
    }
    for operation in &history.operations {
        if let (Request::LeaseKeepAlive { id }, Outcome::Refused(StoreError::LeaseNotFound)) =
            (&operation.request, &operation.outcome)
            && was_granted_before(history, *id, operation.call)
        {
            check_promise(*id, operation.end, "a keep-alive did not find it")?;
        }
    }
    Ok(())
}

/// A keep-alive sent before the grant was acknowledged may rightly find no lease.
fn was_granted_before(history: &History, lease: i64, time: Time) -> bool {
    history.operations.iter().any(|operation| {
        operation.request.grants(lease) && matches!(operation.outcome, Outcome::Done { .. }) && operation.end < time
    })
}

impl Request {
    pub(super) fn grants(&self, lease: i64) -> bool {
        matches!(self, Self::LeaseGrant { id, .. } if *id == lease)
    }
}

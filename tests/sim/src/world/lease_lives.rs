//! Leases whose ids are used again, and whose renewals often come too late. Clients alone cannot tell which lease of an
//! id answered them, so their answers are compared with the log instead: with the *lives* of each id.

use std::collections::BTreeMap;

use kvorum_api::LogIndex;
use kvorum_api::etcdserverpb::InternalRaftRequest;

use super::{LEASE_TOLERANCE, NANOSECONDS_PER_MILLISECOND, World};
use kvorum_history::{Operation, Outcome, Reply, Request, Time, Violation};

/// The client number of these leases in the history. They have no keys.
const CARELESS: u32 = 102;

/// More leases than a member has requests for renewals.
const IDS: std::ops::Range<i64> = 20_000_000..20_000_020;

#[derive(Default)]
pub struct Lives {
    by_id: BTreeMap<i64, Vec<Life>>,
    /// When the highest commit index of any member became this one.
    commits: BTreeMap<LogIndex, Time>,
}

impl Lives {
    /// A revocation counts from its commit: a leader answers renewals by it before any member has applied it.
    pub fn revoked_at(&self, index: LogIndex, applied: Time) -> Time {
        self.commits.range(index..).next().map_or(applied, |(_, committed)| applied.min(*committed))
    }
}

/// A lease from when the first member applied its grant, until its revocation.
#[derive(Debug)]
struct Life {
    ttl_seconds: i64,
    requested: Time,
    granted: Time,
    ended: Time,
    has_expired: bool,
}

impl World {
    /// Grants or renews all leases through one member, or revokes one.
    pub(super) fn use_leases_carelessly(&mut self, machine: usize) {
        match self.random.below(12) {
            0 => IDS.for_each(|id| self.grant_again(machine, id)),
            1..=3 => IDS.for_each(|id| _ = self.call(CARELESS, machine, Request::LeaseKeepAlive { id })),
            _ => {
                let id = IDS.start + self.random.below(3) as i64;
                self.call(CARELESS, machine, Request::LeaseRevoke { id });
            }
        }
    }

    /// A revocation may be followed at once by a renewal or a grant, and a grant by a renewal.
    pub(super) fn record_careless_reply(&mut self, operation: usize) {
        let operation = &self.history.operations[operation];
        if operation.client != CARELESS || self.progress.is_quiet {
            return;
        }
        let (Request::LeaseRevoke { id } | Request::LeaseGrant { id, .. }) = operation.request else { return };
        let was_revocation = matches!(operation.request, Request::LeaseRevoke { .. });
        let machine = self.any_machine();
        if self.random.chance(if was_revocation { 500 } else { 200 }) {
            self.call(CARELESS, machine, Request::LeaseKeepAlive { id });
        }
        if was_revocation && self.random.chance(700) {
            self.grant_again(machine, id);
        }
    }

    fn grant_again(&mut self, machine: usize, id: i64) {
        let ttl_seconds = self.random.between(2, 4) as i64;
        self.call(CARELESS, machine, Request::LeaseGrant { id, ttl_seconds });
    }

    pub(super) fn record_commit(&mut self, index: LogIndex) {
        if self.leases.lives.commits.range(index..).next().is_none() {
            let now = self.stamp();
            self.leases.lives.commits.insert(index, now);
        }
    }

    /// The first member has applied this request, which began or ended the lease.
    pub(super) fn record_life(&mut self, id: i64, request: &InternalRaftRequest) {
        let request_id = request.header.as_ref().map(|header| header.id);
        let proposed = self.proposed.iter().rev().find(|(_, id)| Some(**id) == request_id);
        let requested = proposed.map(|(operation, _)| self.history.operations[*operation].call);
        let now = self.stamp();
        let committed = self.leases.lives.revoked_at(self.applied_index, now);
        let lives = self.leases.lives.by_id.entry(id).or_default();
        if let Some(grant) = &request.lease_grant {
            let requested = requested.expect("only clients grant leases");
            lives.push(Life { ttl_seconds: grant.ttl, requested, granted: now, ended: Time::MAX, has_expired: false });
        } else if let Some(life) = lives.last_mut() {
            life.ended = committed;
            life.has_expired = requested.is_none();
        }
    }

    /// Checks the grants and renewals of all clients, and hides the ids that were used again from the other checks.
    pub(super) fn check_lives(&mut self) -> Result<(), Violation> {
        for (id, lives) in &self.leases.lives.by_id {
            lives.iter().try_for_each(|life| life.check_promise(*id, life.requested))?;
        }
        for operation in &mut self.history.operations {
            if let Request::LeaseKeepAlive { id } = operation.request {
                check_renewal(id, operation, self.leases.lives.by_id.get(&id).map_or(&[], Vec::as_slice))?;
            }
            if operation.client == CARELESS {
                operation.outcome = Outcome::NotTaken;
            }
        }
        Ok(())
    }
}

fn check_renewal(id: i64, renewal: &Operation, lives: &[Life]) -> Result<(), Violation> {
    let Operation { call, end, outcome, .. } = renewal;
    let is_right = match outcome {
        Outcome::Done { reply: Reply::LeaseKeepAlive { ttl_seconds }, .. } => {
            let fits = |life: &&Life| life.requested < *end && *call < life.ended && life.ttl_seconds == *ttl_seconds;
            if let Some(life) = lives.iter().rfind(fits) {
                return life.check_promise(id, *call);
            }
            false
        }
        Outcome::Refused(_) => !lives.iter().any(|life| life.granted < *call && *end < life.ended),
        _ => true,
    };
    let stale = || Violation::new("renewals are current", format!("{renewal:?} does not fit {lives:?}"));
    is_right.then_some(()).ok_or_else(stale)
}

impl Life {
    fn check_promise(&self, id: i64, call: Time) -> Result<(), Violation> {
        let until = call + self.ttl_seconds.unsigned_abs() * 1_000 * NANOSECONDS_PER_MILLISECOND;
        if self.has_expired && self.ended + LEASE_TOLERANCE < until {
            let text = format!("lease {id} was promised at {call} until {until}: {self:?}");
            return Err(Violation::new("lease not early", text));
        }
        Ok(())
    }
}

//! Leases last as long as they should: one that is renewed on time is kept while a healthy majority exists, and one
//! that is abandoned ends on time.
//!
//! The holders here renew as Go's client does: after a third of the TTL, and then twice a second until one renewal is
//! acknowledged.

use std::collections::BTreeMap;

use kvorum_api::etcdserverpb::InternalRaftRequest;

use super::timing::ELECTION_MILLISECONDS;
use super::{Event, World, milliseconds};
use crate::history::{Outcome, Request, Violation};

/// The holders' client number in the history, and the id of their first lease.
const HOLDER: u32 = 100;
const FIRST_HELD_LEASE: i64 = 10_000_000;

const HELD_LEASES: usize = 2;
const HELD_TTL_MILLISECONDS: u64 = 5_000;
const HOLDER_INTERVAL_MILLISECONDS: u64 = 500;

#[derive(Default)]
pub struct Leases {
    /// The leases that exist after the last entry that any member applied.
    live: BTreeMap<i64, LiveLease>,
    /// The holders' leases, each with the time at which its last acknowledged grant or renewal was sent.
    held: BTreeMap<i64, u64>,
}

struct LiveLease {
    ttl_milliseconds: u64,
    /// When it was granted, or a leader last renewed it.
    renewed: u64,
}

impl Leases {
    pub fn have_all_ended(&self) -> bool {
        self.live.is_empty()
    }
}

impl World {
    pub(super) fn hold_leases(&mut self) {
        if self.progress.is_quiet {
            return self.leases.held.clear();
        }
        self.after(HOLDER_INTERVAL_MILLISECONDS, Event::HoldLeases);
        // A client leaves a member that does not answer or has no leader. It cannot know of a slow disk.
        let mut reachable = self.members();
        reachable
            .retain(|machine| self.is_awake(*machine) && self.machines[*machine].faults.isolated_until <= self.now);
        let due = self.leases.held.iter().filter(|(_, renewed)| **renewed + HELD_TTL_MILLISECONDS / 3 <= self.now);
        let mut requests: Vec<Request> = due.map(|(id, _)| Request::LeaseKeepAlive { id: *id }).collect();
        if self.leases.held.len() < HELD_LEASES {
            let id = FIRST_HELD_LEASE + self.now as i64;
            requests.push(Request::LeaseGrant { id, ttl_seconds: HELD_TTL_MILLISECONDS as i64 / 1_000 });
        }
        for request in requests {
            if let Some(&machine) = self.random.pick(&reachable) {
                self.call(HOLDER, machine, request);
            }
        }
    }

    pub(super) fn note_holder_reply(&mut self, operation: usize) {
        let operation = &self.history.operations[operation];
        if operation.client != HOLDER || !matches!(operation.outcome, Outcome::Done { .. }) {
            return;
        }
        let call = milliseconds(operation.call);
        match operation.request {
            // After a slower grant it is too late to renew on time.
            Request::LeaseGrant { id, .. } if self.now <= call + HELD_TTL_MILLISECONDS / 3 => {
                self.leases.held.insert(id, call);
            }
            Request::LeaseKeepAlive { id } => {
                self.leases.held.entry(id).and_modify(|renewed| *renewed = call.max(*renewed));
            }
            _ => {}
        }
    }

    pub(super) fn note_renewed(&mut self, id: i64) {
        self.leases.live.entry(id).and_modify(|lease| lease.renewed = self.now);
    }

    /// The first member has applied this request.
    pub(super) fn note_lease_request(&mut self, request: &InternalRaftRequest) -> Result<(), Violation> {
        if let Some(grant) = &request.lease_grant {
            let lease = LiveLease { ttl_milliseconds: grant.ttl.unsigned_abs() * 1_000, renewed: self.now };
            self.leases.live.insert(grant.id, lease);
        }
        let Some(id) = request.lease_revoke.map(|revoke| revoke.id) else { return Ok(()) };
        self.leases.live.remove(&id);
        match self.leases.held.remove(&id) {
            Some(renewed) if self.has_healthy_majority_since(renewed) => {
                let text = format!("lease {id} ends; the last renewal that was acknowledged was sent at {renewed}");
                Err(Violation::new("renewed leases are kept", text))
            }
            _ => Ok(()),
        }
    }

    /// A new leader gives every lease its TTL and an election timeout. After that only a renewal extends it.
    pub(super) fn check_abandoned_leases(&self, steady_since: u64) -> Result<(), Violation> {
        let slack = self.reply_milliseconds_max();
        for (id, lease) in &self.leases.live {
            let due = lease.renewed.max(steady_since + ELECTION_MILLISECONDS) + lease.ttl_milliseconds;
            if due + slack < self.now {
                return Err(Violation::new("abandoned leases end", format!("lease {id} was due at {due}")));
            }
        }
        Ok(())
    }
}

//! Leases last as long as they should: one that is renewed on time is kept while a healthy majority exists, and one
//! that is abandoned ends on time.
//!
//! The holders here renew as Go's client does: after a third of the TTL, and then twice a second until one renewal is
//! acknowledged.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_api::etcdserverpb::InternalRaftRequest;
use kvorum_api::{LeaseId, Term};
use kvorum_base::random::Random;
use kvorum_node::LeaseExtensions;

use super::faults::Fault;
use super::lease_lives::Lives;
use super::timing::ELECTION_MILLISECONDS;
use super::{Event, World, milliseconds};
use crate::options::Theme;
use kvorum_history::{Outcome, Request, Violation};

/// The holders' client number in the history, and the id of their first lease.
const HOLDER: u32 = 100;
const FIRST_HELD_LEASE: i64 = 10_000_000;

const HELD_LEASES: usize = 2;
const HELD_TTL_MILLISECONDS: u64 = 5_000;
const HOLDER_INTERVAL_MILLISECONDS: u64 = 500;

/// How often, in thousandths, a run without slowness has careless clients, and how often any run ends with handovers.
const CARELESS_CHANCE: u64 = 300;
const HANDOVERS_CHANCE: u64 = 250;

/// How late an abandoned lease may end while leadership keeps moving, apart from the time of messages.
const HANDOVERS_DELAY_MILLISECONDS_MAX: u64 = 3 * ELECTION_MILLISECONDS;

#[derive(Default)]
pub struct Leases {
    pub lives: Lives,
    has_careless_clients: bool,
    ends_with_handovers: bool,
    /// When leadership began to move.
    handovers_since: Option<u64>,
    /// The last term whose leader was seen with a commit of its own, and since when.
    established: (Term, u64),
    /// Since when that leader's timers have run, and its store has had each of the holders' leases.
    timers_since: Option<u64>,
    stored_since: BTreeMap<i64, u64>,
    /// The end of the last wait that held up other renewals.
    waited_until: u64,
    /// The leases that exist after the last entry that any member applied.
    live: BTreeMap<i64, LiveLease>,
    /// The holders' leases, each with the time at which its last acknowledged grant or renewal was sent.
    held: BTreeMap<i64, u64>,
}

struct LiveLease {
    ttl_milliseconds: u64,
    /// When it was granted, or a leader last renewed it.
    renewed: u64,
    /// How long renewals have held up others since.
    waited: u64,
}

impl Leases {
    /// A wait lasts a fifth of an election timeout beyond its answer, in which the caller asks again.
    pub fn record_wait(&mut self, began: u64, answered: u64) {
        let until = answered + ELECTION_MILLISECONDS / 5;
        let new = until - began.max(std::mem::replace(&mut self.waited_until, until));
        self.live.values_mut().for_each(|lease| lease.waited += new);
    }

    pub fn new(random: &mut Random, theme: Theme) -> Self {
        let has_careless_clients = theme == Theme::Slowness || random.chance(CARELESS_CHANCE);
        Self { has_careless_clients, ends_with_handovers: random.chance(HANDOVERS_CHANCE), ..Self::default() }
    }

    pub fn have_all_ended(&self) -> bool {
        self.live.is_empty()
    }
}

impl World {
    pub(super) fn hold_leases(&mut self) -> Result<(), Violation> {
        if self.progress.is_quiet {
            self.leases.held.clear();
            return self.keep_handing_over();
        }
        self.after(HOLDER_INTERVAL_MILLISECONDS, Event::HoldLeases);
        self.check_holders_are_answered()?;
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
        if let Some(&machine) = self.random.pick(&reachable) {
            if self.leases.has_careless_clients {
                self.use_leases_carelessly(machine);
            }
            requests.into_iter().for_each(|request| _ = self.call(HOLDER, machine, request));
        }
        Ok(())
    }

    /// Runs an idle cluster until the holders have taken their last turn. No handovers follow.
    pub(super) fn dismiss_holders(&mut self) -> Result<(), Violation> {
        self.leases.ends_with_handovers = false;
        self.run_for(self.reply_milliseconds_max() + ELECTION_MILLISECONDS)
    }

    /// An operator moves leadership again and again, until the leases that clients have abandoned are gone.
    fn keep_handing_over(&mut self) -> Result<(), Violation> {
        if !self.leases.ends_with_handovers || self.leases.have_all_ended() {
            return Ok(());
        }
        let since = *self.leases.handovers_since.get_or_insert(self.now);
        let pause = self.reply_milliseconds_max() + self.random.below(ELECTION_MILLISECONDS);
        self.after(pause, Event::HoldLeases);
        self.check_abandoned_leases(since + HANDOVERS_DELAY_MILLISECONDS_MAX + self.reply_milliseconds_max())?;
        self.leader().map_or(Ok(()), |leader| self.inject(Fault::Transfer, leader))
    }

    /// Under an established leader, no disk, no store and no other renewal delays that of a holder.
    fn check_holders_are_answered(&mut self) -> Result<(), Violation> {
        let Some(leader) = self.leader() else { return Ok(()) };
        let consensus = self.running(leader).raft.consensus();
        let term = consensus.term();
        let has_committed = consensus.has_committed_in_term();
        if self.leases.established.0 != term || !has_committed {
            self.leases.established = (term, self.now);
            self.leases.stored_since.clear();
            self.leases.timers_since = None;
        }
        let has_timers = self.running(leader).shared.leases().run_in(term);
        for &id in self.leases.held.keys() {
            if self.running_has_lease(leader, id) {
                self.leases.stored_since.entry(id).or_insert(self.now);
            }
        }
        if has_timers {
            self.leases.timers_since.get_or_insert(self.now);
        }
        let overdue = self.now.saturating_sub(self.reply_milliseconds_max());
        let since = overdue.saturating_sub(HOLDER_INTERVAL_MILLISECONDS);
        let settled = since.saturating_sub(2 * ELECTION_MILLISECONDS);
        // A member confirms a leader only once it has stored the term.
        let is_connected = |machine: &super::Machine| {
            let follows = |running: &super::machine::Running| {
                let consensus = running.raft.consensus();
                running.started < settled && consensus.durable_term() == term && consensus.term() == term
            };
            machine.faults.paused_until.max(machine.faults.isolated_until) < settled
                && machine.running.as_ref().is_some_and(follows)
        };
        let needs_no_disk = self.options.fast_lease_keep_alive && self.options.checkpoint_interval.is_none();
        if !needs_no_disk
            || self.options.theme != Theme::Slowness
            || self.leases.established.1 > settled
            || self.network.is_slow_since(settled)
            || !self.machines.iter().all(is_connected)
        {
            return Ok(());
        }
        // The grant of a lease from an earlier term may still wait for this leader's store.
        let granted_after = FIRST_HELD_LEASE + self.leases.established.1 as i64;
        let is_decidable = |id: i64| {
            let has_lease = self.leases.stored_since.get(&id).is_some_and(|known| *known <= overdue);
            has_lease || (id > granted_after && self.leases.timers_since.is_some_and(|known| known <= overdue))
        };
        let recent = self.history.operations.iter().rev().take_while(|one| milliseconds(one.call) >= since);
        for operation in recent.filter(|one| one.client == HOLDER && milliseconds(one.call) < overdue) {
            if let Request::LeaseKeepAlive { id } = operation.request
                && operation.outcome == Outcome::Unknown
                && self.leases.held.get(&id).is_some_and(|renewed| self.now < renewed + HELD_TTL_MILLISECONDS)
                && is_decidable(id)
            {
                return Err(Violation::new("renewals wait for no other", format!("{operation:?} has no answer")));
            }
        }
        Ok(())
    }

    fn running_has_lease(&self, machine: usize, id: i64) -> bool {
        self.machines[machine].running.as_ref().is_some_and(|running| running.reader.lease(LeaseId(id)).is_some())
    }

    pub(super) fn record_holder_reply(&mut self, operation: usize) {
        self.record_careless_reply(operation);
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

    pub(super) fn record_renewed(&mut self, id: i64) {
        self.leases.live.entry(id).and_modify(|lease| *lease = LiveLease { renewed: self.now, waited: 0, ..*lease });
    }

    /// A grant of one of their ids is refused, whatever its TTL.
    pub(super) fn record_restored_leases(&mut self) {
        let stores = self.machines.iter().filter_map(|machine| Some(&machine.running.as_ref()?.reader));
        let store = stores.max_by_key(|store| store.lease_ids().len()).expect("a restored member runs").clone();
        for id in store.lease_ids() {
            let ttl_milliseconds = store.lease(id).expect("it is listed").ttl_seconds.unsigned_abs() * 1_000;
            self.leases.live.insert(id.0, LiveLease { ttl_milliseconds, renewed: self.now, waited: 0 });
        }
    }

    /// The first member has applied this request.
    pub(super) fn record_lease_request(&mut self, request: &InternalRaftRequest) -> Result<(), Violation> {
        if let Some(grant) = request.lease_grant.filter(|grant| !self.leases.live.contains_key(&grant.id)) {
            self.record_life(grant.id, request);
            let lease = LiveLease { ttl_milliseconds: grant.ttl.unsigned_abs() * 1_000, renewed: self.now, waited: 0 };
            self.leases.live.insert(grant.id, lease);
        }
        let Some(id) = request.lease_revoke.map(|revoke| revoke.id) else { return Ok(()) };
        if self.leases.live.remove(&id).is_some() {
            self.record_life(id, request);
        }
        match self.leases.held.remove(&id) {
            Some(renewed) if self.has_healthy_majority_since(renewed) => {
                let text = format!("lease {id} ends; the last renewal that was acknowledged was sent at {renewed}");
                Err(Violation::new("renewed leases are kept", text))
            }
            _ => Ok(()),
        }
    }

    /// A new leader gives every lease its TTL and an election timeout. After that only a renewal extends it, or a
    /// wait of other renewals.
    pub(super) fn check_abandoned_leases(&self, steady_since: u64) -> Result<(), Violation> {
        let slack = self.reply_milliseconds_max();
        let credit_max = LeaseExtensions::new(Duration::from_millis(ELECTION_MILLISECONDS)).credit_max();
        for (id, lease) in &self.leases.live {
            let due = lease.renewed.max(steady_since + ELECTION_MILLISECONDS) + lease.ttl_milliseconds;
            let due = due + lease.waited.min(credit_max.as_millis() as u64);
            if due + slack < self.now {
                return Err(Violation::new("abandoned leases end", format!("lease {id} was due at {due}")));
            }
        }
        Ok(())
    }
}

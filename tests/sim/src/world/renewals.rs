//! Lease renewals, driven as by the server: a [`LeaderCall`] says whom a member asks and for how long, and the leader's
//! replica answers.

use kvorum_replica::leader_call::{Attempt, LeaderCall};

use super::timing::{ELECTION_MILLISECONDS, REQUEST_TIMEOUT_MILLISECONDS};
use super::waiters::{Asker, Purpose, Waiter};
use super::{Event, Step, World, milliseconds};
use crate::bug::Bug;
use crate::history::{Outcome, Refusal, Reply, Time, Violation};

/// More attempts and pauses than this in one call are a busy loop.
const ATTEMPTS_MAX: u64 = 1_000;

/// A client's renewal, in the member that received it.
pub struct Call {
    policy: LeaderCall,
    operation: usize,
    /// The current attempt. Answers to earlier ones are lost, since their connections were closed.
    asker: Asker,
    /// The leader when that attempt began.
    leader: u64,
}

pub enum RenewalStep {
    /// The question reaches the member that was asked.
    Asked(Asker),
    /// The attempt ends, with the TTL if it succeeded.
    Ended(Asker, Option<i64>),
}

impl World {
    pub(super) fn renew(&mut self, machine: usize, operation: usize, lease: i64) -> Result<(), Violation> {
        let (now, start) = (self.machines[machine].local_time(self.now), self.machines[machine].start);
        let id = self.running(machine).ids.next_id();
        let call = self.register(machine, id, Purpose::LeaderCall, REQUEST_TIMEOUT_MILLISECONDS);
        let answers_itself = self.has(Bug::RenewalByFollower) && !self.running(machine).leads();
        let running = self.running(machine);
        let asker = Asker { machine, start, call, attempt: 0, lease };
        let policy = LeaderCall::new(now, running.raft.config());
        running.calls.insert(call, Call { policy, operation, asker, leader: 0 });
        let known = running.reader.lease(lease).filter(|_| answers_itself);
        self.attempt_ended(asker, known.map(|lease| lease.ttl_seconds))
    }

    pub(super) fn renewal_step(&mut self, machine: usize, step: RenewalStep) -> Result<(), Violation> {
        match step {
            RenewalStep::Asked(asker) if self.has(Bug::RenewalNeedsRecentRead) && self.running(machine).leads() => {
                self.linearize(machine, Purpose::Renewal(asker))
            }
            RenewalStep::Asked(asker) => self.renew_as_leader(machine, asker),
            RenewalStep::Ended(asker, ttl_seconds) => self.attempt_ended(asker, ttl_seconds),
        }
    }

    /// Ends the attempts of a member that has learned of another leader.
    pub(super) fn redirect_calls(&mut self, machine: usize) {
        let running = self.running(machine);
        let leader = running.raft.consensus().leader();
        let outdated = running.calls.values().filter(|call| leader != 0 && call.leader != leader);
        for asker in outdated.map(|call| call.asker).collect::<Vec<_>>() {
            self.after(0, asker.ended(None));
        }
    }

    /// The replica has answered a renewal.
    pub(super) fn renewal_ended(&mut self, machine: usize, waiter: Waiter, ttl: Option<i64>) -> Result<(), Violation> {
        if let Some(Purpose::Renewal(asker)) = self.take_waiter(machine, waiter)?.map(|waiting| waiting.purpose) {
            self.note_renewed(asker.lease);
            self.carry(machine, asker.machine, asker.ended(ttl));
        }
        Ok(())
    }

    /// For [`Bug::RenewalNeedsRecentRead`]: the read that began at `began` is confirmed.
    pub(super) fn renew_after_read(&mut self, machine: usize, asker: Asker, began: Time) -> Result<(), Violation> {
        if self.now > milliseconds(began) + ELECTION_MILLISECONDS / 2 {
            return self.renewal_step(machine, RenewalStep::Asked(asker));
        }
        self.renew_as_leader(machine, asker)
    }

    fn renew_as_leader(&mut self, machine: usize, asker: Asker) -> Result<(), Violation> {
        self.trace("renewal", machine, asker.lease.unsigned_abs());
        self.note_renewed(asker.lease);
        let id = self.running(machine).ids.next_id();
        let waiter = self.register(machine, id, Purpose::Renewal(asker), REQUEST_TIMEOUT_MILLISECONDS);
        self.step_raft(machine, |raft, now, output| raft.renew(now, &[asker.lease], waiter, output))
    }

    fn attempt_ended(&mut self, asker: Asker, ttl_seconds: Option<i64>) -> Result<(), Violation> {
        let (machine, may_spin) = (asker.machine, self.has(Bug::RenewalSpins));
        let now = self.machines[machine].local_time(self.now);
        let running = self.running(machine);
        let spins = may_spin && running.leads() && !running.shared.leases().run_in(running.raft.consensus().term());
        let Some(call) = running.calls.get_mut(&asker.call).filter(|call| call.asker == asker) else { return Ok(()) };
        if ttl_seconds.is_some() {
            return self.end_call(asker, ttl_seconds);
        }
        let asker = Asker { attempt: asker.attempt + 1, ..asker };
        (call.asker, call.leader) = (asker, running.raft.consensus().leader());
        if asker.attempt > ATTEMPTS_MAX {
            return Err(Violation::new("retries pause", format!("{asker:?} is a busy loop")));
        }
        let until = match call.policy.next(now, call.leader) {
            _ if spins => now,
            Attempt::GiveUp(_) => return self.end_call(asker, None),
            Attempt::Wait { until } => until,
            Attempt::Ask { leader, until } => {
                self.ask(self.machine_of(leader).expect("every leader has a machine"), asker);
                until
            }
        };
        if until > self.running(machine).waiters[&asker.call].deadline {
            return Err(Violation::new(super::waiters::GUARANTEE, format!("{asker:?} waits beyond its deadline")));
        }
        self.after(until - now, asker.ended(None));
        Ok(())
    }

    fn ask(&mut self, leader: usize, asker: Asker) {
        let asked = &self.machines[leader];
        if asked.running.is_some() {
            let step = Step::Renewal(RenewalStep::Asked(asker));
            self.carry(asker.machine, leader, Event::Process { machine: leader, start: asked.start, step });
        } else if asked.refuses_from <= self.now {
            self.carry(leader, asker.machine, asker.ended(None));
        }
    }

    fn end_call(&mut self, asker: Asker, ttl_seconds: Option<i64>) -> Result<(), Violation> {
        let running = self.running(asker.machine);
        let call = running.calls.remove(&asker.call).expect("the call is open");
        let waiting = running.waiters.remove(&asker.call).expect("an open call waits");
        let revision = running.reader.revision();
        let outcome = match ttl_seconds {
            Some(0) => Outcome::Refused(Refusal::LeaseNotFound),
            Some(ttl_seconds) => Outcome::Done { revision, reply: Reply::LeaseKeepAlive { ttl_seconds } },
            None => self.check_failure(asker.machine, &waiting).map(|()| Outcome::Unknown)?,
        };
        self.answer(call.operation, outcome);
        Ok(())
    }
}

impl Asker {
    fn ended(self, ttl_seconds: Option<i64>) -> Event {
        let step = Step::Renewal(RenewalStep::Ended(self, ttl_seconds));
        Event::Process { machine: self.machine, start: self.start, step }
    }
}

//! Lease renewals, driven as by the server: a member's [`Renewer`] says what it asks the leader and when, and the
//! leader's replica answers. Leaders that behave like Go's etcd take no lists, and answer a request only once it is
//! decided.

use std::collections::BTreeMap;

use kvorum_api::{EtcdError, LeaseId, RenewalOutcome, WhileUndecided};
use kvorum_base::clock::MemberTime;
use kvorum_replica::leader_call::PAUSE;
use kvorum_replica::leases::renewer::{RenewalRequest, Renewer, RenewerOutput, Response, StreamId};
use kvorum_replica::{Renewed, ReplicaConfig};

use super::timing::{ELECTION_MILLISECONDS, REQUEST_TIMEOUT_MILLISECONDS};
use super::waiters::{Asker, Purpose, Waiter, Waiting};
use super::{Event, Step, World, milliseconds};
use crate::bug::Bug;
use kvorum_history::{Outcome, Reply, StoreError, Time, Violation};

/// More steps than this in one millisecond are a busy loop.
const STEPS_MAX: u64 = 1_000;

/// How often, in thousandths, a renewal is read together with the next one of the same millisecond.
const READ_TOGETHER_CHANCE: u64 = 800;

/// The renewals at a member arrive on this many streams.
const STREAMS: u64 = 3;

pub struct Renewals {
    /// Its waiters also have their position in the history.
    renewer: Renewer<(Waiter, usize)>,
    /// When the renewer is called next.
    wake_at: Option<MemberTime>,
    /// The requests that this member's replica is answering.
    asked: BTreeMap<Asker, RenewalRequest>,
    /// A millisecond, and the number of steps in it.
    steps: (MemberTime, u64),
}

pub enum RenewalStep {
    /// The request reaches the member that was asked.
    Asked(Asker, RenewalRequest),
    Answered(u64, Response),
    Wake(MemberTime),
}

impl Renewals {
    pub fn new(config: ReplicaConfig) -> Self {
        Self { renewer: Renewer::new(config), wake_at: None, asked: BTreeMap::new(), steps: (MemberTime::START, 0) }
    }
}

impl World {
    pub(super) fn renew(&mut self, machine: usize, operation: usize, lease: i64) -> Result<(), Violation> {
        let now = self.machines[machine].local_time(self.now);
        let id = self.running(machine).ids.next_id();
        let waiter = (self.register(machine, id, Purpose::LeaderCall, REQUEST_TIMEOUT_MILLISECONDS), operation);
        let answers_itself = self.has(Bug::RenewalByFollower) && !self.running(machine).leads();
        let running = self.running(machine);
        let mut output = RenewerOutput::default();
        match running.reader.lease(LeaseId(lease)).filter(|_| answers_itself) {
            Some(known) => output.answers.push((waiter, Ok(known.ttl_seconds))),
            None => running.renewals.renewer.renew(now, StreamId(operation as u64 % STREAMS), LeaseId(lease), waiter),
        }
        if output.answers.is_empty() && self.random.chance(READ_TOGETHER_CHANCE) {
            self.wake_renewer(machine, now);
            return Ok(());
        }
        self.advance_renewer(machine, output)
    }

    pub(super) fn renewal_step(&mut self, machine: usize, step: RenewalStep) -> Result<(), Violation> {
        let now = self.machines[machine].local_time(self.now);
        let renewals = &mut self.running(machine).renewals;
        renewals.steps = (now, if renewals.steps.0 == now { renewals.steps.1 + 1 } else { 1 });
        if renewals.steps.1 > STEPS_MAX {
            return Err(Violation::new("retries pause", format!("the renewals of machine {machine} are a busy loop")));
        }
        let mut output = RenewerOutput::default();
        match step {
            RenewalStep::Asked(asker, request) => return self.take_renewal_request(machine, asker, request),
            RenewalStep::Answered(number, response) => {
                renewals.renewer.handle_response(now, number, response, &mut output);
            }
            RenewalStep::Wake(time) if renewals.wake_at == Some(time) => renewals.wake_at = None,
            RenewalStep::Wake(_) => return Ok(()),
        }
        self.advance_renewer(machine, output)
    }

    /// A member has learned of another leader.
    pub(super) fn redirect_calls(&mut self, machine: usize) {
        self.wake_renewer(machine, MemberTime::START);
    }

    fn wake_renewer(&mut self, machine: usize, time: MemberTime) {
        let now = self.machines[machine].local_time(self.now);
        let wake_at = &mut self.running(machine).renewals.wake_at;
        if wake_at.is_none_or(|planned| time < planned) {
            *wake_at = Some(time);
            self.step_after((time - now).as_millis() as u64, machine, Step::Renewal(RenewalStep::Wake(time)));
        }
    }

    fn advance_renewer(&mut self, machine: usize, mut output: RenewerOutput<(Waiter, usize)>) -> Result<(), Violation> {
        let now = self.machines[machine].local_time(self.now);
        let running = self.running(machine);
        if let Some(time) = running.renewals.renewer.advance(now, running.raft.consensus().leader(), &mut output) {
            self.wake_renewer(machine, time);
        }
        output.requests.into_iter().for_each(|request| self.ask(machine, request));
        for ((waiter, operation), renewed) in output.answers {
            let waiting = self.take_waiter(machine, waiter)?.expect("the member runs");
            let revision = self.running(machine).reader.revision();
            let outcome = match renewed {
                Err(EtcdError::LeaseNotFound) => Outcome::Refused(StoreError::LeaseNotFound),
                Ok(ttl_seconds) => Outcome::Done { revision, reply: Reply::LeaseKeepAlive { ttl_seconds } },
                Err(_) => self.check_failure(machine, &waiting).map(|()| Outcome::Unknown)?,
            };
            self.answer(operation, outcome);
        }
        Ok(())
    }

    fn ask(&mut self, machine: usize, request: RenewalRequest) {
        let asker = Asker { machine, start: self.machines[machine].start, request: request.number };
        let leader = self.machine_of(request.leader).expect("every leader has a machine");
        let asked = &self.machines[leader];
        if asked.running.is_some() {
            let step = Step::Renewal(RenewalStep::Asked(asker, request));
            self.carry(machine, leader, Event::Process { machine: leader, start: asked.start, step });
        } else if asked.refuses_from <= self.now {
            self.respond(leader, asker, Response::Failed);
        }
    }

    fn respond(&mut self, machine: usize, asker: Asker, response: Response) {
        let step = Step::Renewal(RenewalStep::Answered(asker.request, response));
        self.carry(machine, asker.machine, Event::Process { machine: asker.machine, start: asker.start, step });
    }

    fn take_renewal_request(&mut self, machine: usize, asker: Asker, request: RenewalRequest) -> Result<(), Violation> {
        let running = self.running(machine);
        let leads = running.leads();
        let has_timers = running.shared.leases().run_in(running.raft.consensus().term());
        if self.has(Bug::RenewalSpins) && leads && !has_timers {
            self.step_after(0, machine, Step::Renewal(RenewalStep::Asked(asker, request)));
            return Ok(());
        }
        if self.machines[machine].is_go && request.is_list && asker.machine != machine {
            self.respond(machine, asker, Response::TakesNoLists);
            return Ok(());
        }
        self.running(machine).renewals.asked.insert(asker, request);
        if self.has(Bug::RenewalNeedsRecentRead) && leads {
            return self.linearize(machine, Purpose::Renewal(asker));
        }
        self.renew_as_leader(machine, asker)
    }

    /// For [`Bug::RenewalNeedsRecentRead`]: the read that began at `began` is confirmed.
    pub(super) fn renew_after_read(&mut self, machine: usize, asker: Asker, began: Time) -> Result<(), Violation> {
        if self.now > milliseconds(began) + ELECTION_MILLISECONDS / 2 {
            return self.linearize(machine, Purpose::Renewal(asker));
        }
        self.renew_as_leader(machine, asker)
    }

    fn caller_of(&self, asker: Asker, is_list: bool) -> WhileUndecided {
        if is_list && !self.machines[asker.machine].is_go { WhileUndecided::Continues } else { WhileUndecided::Blocks }
    }

    fn renew_as_leader(&mut self, machine: usize, asker: Asker) -> Result<(), Violation> {
        let RenewalRequest { ids, is_list, .. } = self.running(machine).renewals.asked[&asker].clone();
        let caller = self.caller_of(asker, is_list);
        for LeaseId(id) in &ids {
            self.trace("renewal", machine, id.unsigned_abs());
            self.record_renewed(*id);
        }
        let id = self.running(machine).ids.next_id();
        let waiter = self.register(machine, id, Purpose::Renewal(asker), REQUEST_TIMEOUT_MILLISECONDS);
        self.step_raft(machine, |raft, _, output| raft.renew(&ids, caller, waiter, output))
    }

    /// The replica has answered a request.
    pub(super) fn renewal_ended(&mut self, machine: usize, waiter: Waiter, renewed: Renewed) -> Result<(), Violation> {
        let waiting = self.take_waiter(machine, waiter)?;
        let Some(Waiting { purpose: Purpose::Renewal(asker), began, .. }) = waiting else { return Ok(()) };
        let request = self.running(machine).renewals.asked.remove(&asker).expect("the question is open");
        let is_undecided = renewed.as_ref().is_ok_and(|outcomes| outcomes.contains(&RenewalOutcome::Undecided));
        let may_await_store =
            !self.options.fast_lease_keep_alive && self.now >= milliseconds(began) + ELECTION_MILLISECONDS / 10;
        if may_await_store || (is_undecided && self.caller_of(asker, request.is_list) == WhileUndecided::Blocks) {
            self.leases.record_wait(milliseconds(began), self.now);
        }
        if !request.is_list && is_undecided {
            self.step_after(PAUSE.as_millis() as u64, machine, Step::Renewal(RenewalStep::Asked(asker, request)));
        } else {
            self.respond(machine, asker, renewed.map_or(Response::Failed, Response::Outcomes));
        }
        Ok(())
    }
}

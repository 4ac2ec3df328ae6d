//! Carries out the actions of the server's [`Start`] on simulated files and links. Every process begins this way.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_api::{LogIndex, MemberId};
use kvorum_base::clock::MemberTime;
use kvorum_cluster::bootstrap::{BootstrapError, BootstrapPlan};
use kvorum_cluster::repair::Room;
use kvorum_disk::{Marker, MemberFiles, SnapDirectory, reopen};
use kvorum_history::Violation;
use kvorum_node::restart::read_position;
use kvorum_start::actions::{Exit, Permit};
use kvorum_start::log::{JudgedLog, StoredDatabase};
use kvorum_start::reading::{self, Contents, Database, Fault, Reading};
use kvorum_start::{Action, Event as StartEvent, Settings, Start, notes};
use kvorum_store::Restored;

use super::inquiry_state::Inquiry;
use super::machine::{CLUSTER_ID, Machine};
use super::questions::InquiryStep;
use super::{Event, World};
use crate::bug::Bug;

/// Time between two looks at the answers, and between two calls of a member that is not connected.
const POLL_MILLISECONDS: u64 = 50;

/// As in the server: how long a peer may take to answer a starting member.
const ANSWER_MILLISECONDS_MAX: u64 = 3_000;

/// A member that its supervisor has restarted this often without a run counts as refused for good.
const EXITS_MAX: u64 = 60;

/// The database of a simulated machine. It has no checksums, so its damage is a fact that the run has chosen.
struct SimulatedDatabase<'a> {
    machine: &'a Machine,
    bug: Option<Bug>,
    judged: Option<JudgedLog>,
}

impl Database for SimulatedDatabase<'_> {
    fn check_format(&self) -> Result<(), Fault> {
        Ok(())
    }

    fn examine(&mut self, settings: &Settings) -> Result<Option<&JudgedLog>, Fault> {
        let position = self.position_if_sound().ok_or_else(|| Fault::Database("the database is damaged".to_owned()))?;
        let database = StoredDatabase { position: Some(position), is_received: self.machine.has_received_mark };
        let files = self.machine.files();
        let MemberFiles { file_system, places } = &files;
        self.judged = reading::check_log(&files, settings, &database, |applied| {
            let options = self.machine.wal_options();
            let (unopened, inspected) =
                reopen::examine(file_system, &places.wal, &places.snapshots(), applied, options)?;
            if self.bug == Some(Bug::LogOpenedBeforeVerdict) {
                unopened.open(&SnapDirectory::open(file_system.clone(), &places.snapshots()).expect("it exists"))?;
            }
            Ok(inspected)
        })?;
        Ok(self.judged.as_ref())
    }

    fn exists(&self) -> bool {
        self.position_if_sound().is_none_or(|position| position.consistent_index > LogIndex(0))
    }

    fn position_if_sound(&self) -> Option<Restored> {
        read_position(&*self.machine.backend).ok().filter(|_| !self.machine.has_bad_database)
    }

    fn room(&self) -> Room {
        Room::default()
    }
}

impl World {
    /// Starts a process, which reads its disk, and then does what its start decides.
    pub(super) fn boot(&mut self, machine: usize) -> Result<(), Violation> {
        let host = &self.machines[machine];
        if host.inquiry.is_some()
            || host.is_removed
            || self.strangers.contains_key(&machine)
            || self.has_recovered(machine)
        {
            return Ok(());
        }

        if self.has(Bug::ClusterForgotten) {
            drop(host.files().remove(Marker::ClusterExists));
        }

        let mut settings = Settings { nonce: self.random.number(), ..self.machines[machine].settings(&self.options) };
        settings.flags.is_forced = self.options.has_leftover_force_flag();
        let (start, action) = Start::new(settings, MemberTime::START);
        self.begin_process(machine, Some(start));
        self.carry_out_start(machine, action)?;
        self.keep_starting(machine);
        Ok(())
    }

    /// `start` is `None` for a process that runs raft already.
    pub(super) fn begin_process(&mut self, machine: usize, start: Option<Start>) {
        self.sequence += 1;
        let inquiry = Inquiry {
            process: self.sequence,
            began: self.now,
            start,
            waits_until: self.now,
            callers: BTreeMap::new(),
            reached_as: BTreeSet::new(),
            round: None,
            is_polling: false,
            reachable_since: BTreeMap::new(),
        };
        self.host_mut(machine).inquiry = Some(inquiry);
        self.receive_calls(machine);
    }

    pub(super) fn poll_start(&mut self, machine: usize) -> Result<(), Violation> {
        self.inquiry(machine).is_polling = false;
        self.receive_calls(machine);

        let now = self.now;
        let inquiry = self.inquiry(machine);
        let event = match inquiry.round {
            Some(_) => self.end_round(machine).map(|heard| StartEvent::Heard(Box::new(heard))),
            None => (now >= inquiry.waits_until).then_some(StartEvent::Done),
        };
        if let Some(event) = event {
            let action = self.tell_start(machine, event);
            self.carry_out_start(machine, action)?;
        }
        self.keep_starting(machine);
        Ok(())
    }

    pub(super) fn poll_later(&mut self, machine: usize) {
        let inquiry = self.inquiry(machine);
        inquiry.is_polling = true;
        let process = inquiry.process;
        self.after(POLL_MILLISECONDS, Event::Inquiry { machine, process, step: InquiryStep::Poll });
    }

    /// A member that is still starting is no part of a healthy majority. But its wait is no fault, and so does not
    /// extend the time in which the cluster must recover.
    fn keep_starting(&mut self, machine: usize) {
        let host = &mut self.machines[machine];
        if host.inquiry.as_ref().is_some_and(|inquiry| inquiry.start.is_some()) {
            host.faults.impaired_until = host.faults.impaired_until.max(self.now + POLL_MILLISECONDS);
            self.poll_later(machine);
        }
    }

    fn tell_start(&mut self, machine: usize, event: StartEvent) -> Action {
        let now = self.now;
        let Inquiry { start, began, .. } = self.inquiry(machine);
        start.as_mut().expect("it is starting").handle(MemberTime::from_millis(now - *began), event)
    }

    /// Carries out actions until one takes time, or the start has ended.
    fn carry_out_start(&mut self, machine: usize, mut action: Action) -> Result<(), Violation> {
        loop {
            let event = match action {
                Action::Read { with_contents } => StartEvent::Read(Box::new(self.read_disk(machine, with_contents))),
                Action::Plan => StartEvent::Planned(self.plan(machine).map(|plan| (plan, None))),
                Action::Send(letter) => StartEvent::Sent(self.send_letter(machine, &letter)),
                Action::Change(change) => {
                    self.make_change(machine, &change)?;
                    if self.machines[machine].inquiry.as_ref().is_none_or(|inquiry| inquiry.start.is_none()) {
                        return Ok(());
                    }
                    StartEvent::Done
                }
                Action::Ask(questions) => {
                    self.begin_round(machine, questions, ANSWER_MILLISECONDS_MAX);
                    return Ok(());
                }
                Action::Wait { pause, reason } => {
                    self.wait_in_start(machine, pause.as_millis() as u64, reason);
                    return Ok(());
                }
                Action::Run(Permit::Recover(_)) => return self.recover(machine),
                Action::Run(Permit::Force) => {
                    let text = format!("member {:x} forces a new cluster", self.machines[machine].id);
                    return Err(Violation::new("a leftover flag splits nothing", text));
                }
                Action::Run(permit) => return self.run_with_permit(machine, permit),
                Action::Exit(exit) => return self.exit_from_start(machine, &exit),
            };
            action = self.tell_start(machine, event);
        }
    }

    /// What a start finds on the machine's disk.
    pub(super) fn read_disk(&self, machine: usize, with_contents: bool) -> Reading {
        let host = &self.machines[machine];
        let start = host.inquiry.as_ref().and_then(|inquiry| inquiry.start.as_ref());
        let settings = start.map_or_else(|| host.settings(&self.options), |start| start.settings().clone());
        let mut database = SimulatedDatabase { machine: host, bug: self.options.bug, judged: None };
        let read = reading::read(&host.files(), &settings, &mut database, with_contents, self.unix_seconds());

        let mut reading = read.expect("only calls that change a simulated disk fail");
        // The simulated files have no locks, by which a member would see that the tool waits.
        let recovery = self.recovery.as_ref().filter(|recovery| recovery.survivor == machine);
        reading.notes.recover_request = recovery.and_then(|recovery| recovery.request);
        reading.notes.has_used_force_flag &= !self.has(Bug::ForceFlagForgotten);
        if let Some(Contents::Damaged(damage)) = &mut reading.contents
            && self.has(Bug::NewerDataGivenUp)
        {
            damage.origin.standing = None;
        }
        reading
    }

    /// The log of a machine whose start has found its disk sound.
    pub(super) fn judged_log(&self, machine: usize) -> JudgedLog {
        let host = &self.machines[machine];
        let mut database = SimulatedDatabase { machine: host, bug: None, judged: None };
        database.examine(&host.settings(&self.options)).expect("the disk is sound");
        database.judged.expect("the disk has a log")
    }

    /// A founder's plan follows from its flags. Any other member takes its id from the first peer that answers.
    fn plan(&self, machine: usize) -> Result<BootstrapPlan, BootstrapError> {
        let host = &self.machines[machine];
        if !host.joins {
            return Ok(BootstrapPlan::New { cluster_id: CLUSTER_ID, member_id: host.id, members: host.founders() });
        }

        let peers = self.members().into_iter().filter(|peer| !self.network.is_blocked(self.now, machine, *peer));
        let lists = peers.filter_map(|peer| self.served_members(peer));
        let members: Vec<_> = lists.take(1).flat_map(|list| list.members.clone().into_values()).collect();
        let own = members.iter().find(|member| member.peer_urls.contains(&host.peer_url())).ok_or_else(|| {
            BootstrapError::UnconfirmedMembers { reason: "no peer lists this member".to_owned(), remedy: String::new() }
        })?;
        Ok(BootstrapPlan::Join { cluster_id: CLUSTER_ID, member_id: own.id, remotes: members.clone(), members })
    }

    fn wait_in_start(&mut self, machine: usize, milliseconds: u64, reason: Option<String>) {
        self.inquiry(machine).waits_until = self.now + milliseconds;
        if self.is_given_up(machine) {
            return self.take_out(machine);
        }

        if reason.is_some() || self.machines[machine].has_lost_disk {
            self.count_wait(machine);
        }
        self.machines[machine].last_obstacle = reason;
    }

    fn run_with_permit(&mut self, machine: usize, permit: Permit) -> Result<(), Violation> {
        let plan = if let Permit::First { plan, .. } = permit { Some(plan) } else { None };
        if self.machines[machine].has_lost_disk {
            return self.run_on_lost_disk(machine, plan.as_ref());
        }
        let Some(plan @ BootstrapPlan::Join { member_id, .. }) = &plan else { return self.start_member(machine) };

        // Also a founder joins, if it is late or the other founders were restored.
        let machine = self.move_process(machine, *member_id);
        let host = &mut self.machines[machine];
        host.voters_at_join = plan.voters_at_join();
        host.joins = true;
        host.initial_members.clear();
        self.start_member(machine)
    }

    /// Gives the process and its disk to the machine that stands for `member_id`, and returns that machine.
    fn move_process(&mut self, from: usize, member_id: MemberId) -> usize {
        let to = self.machine_of(member_id).expect("every member has a machine");
        if to == from {
            // The cluster has recorded the member's start, so no write depends on what an earlier disk had.
            self.invariants.durable_first.forget_promises(member_id);
            return to;
        }

        let old = &mut self.machines[from];
        old.is_removed = true;
        let (disk, inquiry, repairs_itself) = (std::mem::take(&mut old.disk), old.inquiry.take(), old.repairs_itself);
        let new = &mut self.machines[to];
        (new.disk, new.inquiry, new.repairs_itself, new.is_removed) = (disk, inquiry, repairs_itself, false);
        to
    }

    fn exit_from_start(&mut self, machine: usize, exit: &Exit) -> Result<(), Violation> {
        if self.is_given_up(machine) {
            self.take_out(machine);
            return Ok(());
        }

        let is_bad = self.has_bad_disk(machine) || self.repairs.only_good_copy == Some(machine);
        let host = &mut self.machines[machine];
        host.exits += 1;
        // A joining member exits if no peer lists it yet, as in etcd.
        let is_expected = host.has_lost_disk || is_bad || (host.joins && matches!(exit, Exit::Flags(_)));
        if !is_expected || (host.exits > EXITS_MAX && !host.has_lost_disk) {
            return Err(Violation::new("sound members serve", format!("member {:x}: {exit}", host.id)));
        }

        let outcome = if host.has_lost_disk { "lost disk refused" } else { "start refused" };
        self.count(outcome);
        // Its supervisor starts it again.
        self.kill(machine);
        Ok(())
    }

    /// Whether an operator has removed a member that has not started yet.
    fn is_given_up(&self, machine: usize) -> bool {
        let is_replacing_itself = || {
            let note = notes::repair(&self.machines[machine].files()).ok().flatten();
            note.is_some_and(|note| note.pending.is_some())
        };
        !self.members().contains(&machine) && !is_replacing_itself()
    }

    pub(super) fn handle_failed_start(&mut self, machine: usize, reason: &str) -> Result<(), Violation> {
        if !reason.contains("simulated failure") {
            return Err(Violation::new("members restart", format!("member {:x}: {reason}", self.machines[machine].id)));
        }

        // The disk failed again during the start; the operator retries later.
        self.machines[machine].inquiry = None;
        self.machines[machine].disk = self.machines[machine].disk.crash(self.random.number());
        self.impair(machine, self.now + 500);
        self.after(500, Event::Restart { machine });
        Ok(())
    }
}

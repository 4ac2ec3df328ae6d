//! A cluster and its clients in one thread: the next event is always the earliest in one queue, and all randomness
//! comes from one seed. Members run the real code, over the real log code on a disk that loses what was not synced.
//!
//! Times are milliseconds of simulated time; members see their own clocks (`Machine::local_time`).

mod administration;
mod applying;
mod archives;
mod bad_disks;
mod clients;
mod compaction;
mod events;
mod faults;
mod go_member;
mod inquiry;
mod inquiry_state;
mod lease_lives;
mod leases;
mod lost_disks;
mod lost_majority;
mod machine;
mod membership;
mod messages;
mod network;
mod older_copies;
mod only_good_copy;
mod persistence;
mod planted;
mod progress;
mod questions;
mod readers;
mod recovery;
mod refusals;
mod renewals;
mod repairs;
mod repetitions;
mod restores;
mod revisions;
mod rollbacks;
mod snapshots;
mod starts;
mod state;
mod strangers;
mod strays;
mod surveys;
mod timing;
mod unpublished_voters;
mod volume;
mod waiters;
mod watchers;
mod wire;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::{LogIndex, MemberId};
use kvorum_base::clock::MemberTime;
use kvorum_base::random::{Random, mix};
use kvorum_node::bootstrap::BootstrapMember;
use kvorum_node::{DataLoss, InvalidMessage, LogEntry};
use kvorum_replica::{Raft, RaftOutput, Resignation};

use crate::bug::Bug;
use crate::invariants::Invariants;
use crate::invariants::durable_first::Ballot;
use crate::options::Options;
use administration::Script;
use archives::Archives;
use clients::Client;
use events::{Event, Step};
use faults::{Fault, Moment};
use kvorum_history::{History, Outcome, Reply, Request, Time, Violation};
use leases::Leases;
use machine::Machine;
use membership::Roster;
use network::Network;
use progress::Progress;
use strangers::Stranger;
use waiters::{Purpose, Waiter, Waiting};
use watchers::Watcher;

const NANOSECONDS_PER_MILLISECOND: Time = 1_000_000;

/// Time between two checks of progress.
const PROGRESS_CHECK_MILLISECONDS: u64 = 200;

/// What a lease may lose of its TTL in simulated time: the fastest clock over the longest TTL, and a rounded tick.
const LEASE_TOLERANCE: Time = 130 * NANOSECONDS_PER_MILLISECOND;

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// Equal for two runs that did the same.
    pub trace_hash: u64,
    pub trace: Vec<String>,
    pub violation: Option<Violation>,
    pub events: u64,
    pub operations: usize,
    pub answered: usize,
    pub revisions: usize,
    /// How often each fault and each other notable event happened.
    pub counts: BTreeMap<String, u64>,
}

struct World {
    options: Options,
    random: Random,
    now: u64,
    sequence: u64,
    queue: BTreeMap<(u64, u64), Event>,
    machines: Vec<Machine>,
    network: Network,
    clients: Vec<Client>,
    watchers: Vec<Watcher>,
    history: History,
    invariants: Invariants,
    last_stamp: Time,
    /// No new fault begins.
    is_calm: bool,
    roster: Roster,
    script: Script,
    leases: Leases,
    progress: Progress,
    archives: Option<Archives>,
    rollback: Option<rollbacks::Rollback>,
    bad_disk: Option<bad_disks::BadDisk>,
    repairs: repairs::Repairs,
    repetitions: repetitions::Repetitions,
    recovery: Option<lost_majority::Recovery>,
    /// Its store did not begin empty, which the checkers of what clients saw assume.
    is_restored: bool,
    /// The highest revision of the history that a restore has replaced; 0 without a restore.
    former_revision_max: i64,
    /// By the position of the machine in whose place each runs.
    strangers: BTreeMap<usize, Stranger>,
    /// The member that founds a cluster on an empty disk, although the other founders were restored.
    blank_founder: Option<MemberId>,
    /// The founder that stays down while the others are restored.
    absent_founder: Option<MemberId>,
    /// The request id of each operation that was proposed, by its position in the history.
    proposed: BTreeMap<usize, u64>,
    /// The last entry with a request that any member has applied.
    applied_index: LogIndex,
    report: Report,
}

/// Runs a simulation to its end, or to the first violation. A panic inside a member counts as one.
pub fn run(options: &Options) -> Report {
    let mut world = World::new(options.clone());
    let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.run_to_the_end()));
    let outcome = caught.unwrap_or_else(|panic| Err(panic_violation(&*panic)));
    let outcome = outcome.map_err(|found| Violation { text: format!("at {}: {}", world.now, found.text), ..found });
    let mut report = world.into_report();
    report.violation = outcome.err();
    report
}

fn panic_violation(panic: &(dyn std::any::Any + Send)) -> Violation {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    Violation::new("no panic", text.unwrap_or_default())
}

impl World {
    fn new(options: Options) -> Self {
        let mut random = Random::new(mix(options.seed));
        let initial_members: Vec<BootstrapMember> =
            (1..=options.voters as u64).map(MemberId).map(initial_member).collect();
        let report = Report { trace_hash: mix(options.seed), ..Report::default() };
        let machines = initial_members
            .iter()
            .map(|member| Machine::new(member.id, &initial_members, &mut random, &options))
            .collect();
        let clients = (0..options.clients).map(|number| Client::new(number, &mut random)).collect();
        let watchers = (0..options.watchers).map(Watcher::new).collect();
        Self {
            roster: Roster::new(initial_members.iter().map(|member| member.id).collect()),
            network: Network::new(options.hardware.message_delay()),
            archives: options.archives.then(|| Archives::new(options.seed)),
            script: Script { calls_left: options.scripted_calls, is_waiting: false },
            leases: Leases::new(&mut random, options.theme),
            options,
            random,
            now: 0,
            sequence: 0,
            queue: BTreeMap::new(),
            machines,
            clients,
            watchers,
            history: History { watches: vec![watchers::observer()], ..History::default() },
            invariants: Invariants::default(),
            last_stamp: 0,
            is_calm: false,
            rollback: None,
            bad_disk: None,
            repairs: repairs::Repairs::default(),
            repetitions: repetitions::Repetitions::default(),
            recovery: None,
            is_restored: false,
            former_revision_max: 0,
            strangers: BTreeMap::new(),
            blank_founder: None,
            absent_founder: None,
            progress: Progress::default(),
            proposed: BTreeMap::new(),
            applied_index: LogIndex(0),
            report,
        }
    }

    fn run_to_the_end(&mut self) -> Result<(), Violation> {
        if self.options.restores {
            return self.run_disaster();
        }
        if self.options.lost_disks {
            return self.run_with_lost_disks();
        }
        if self.options.repairs {
            return self.run_with_repairs();
        }
        self.begin()?;
        if self.archives.is_some() {
            return self.run_until_destroyed();
        }

        // Random faults seldom find the cluster steady, and only then does a failover have a time limit.
        for fault in [Fault::Pause, Fault::Kill] {
            self.run_until_steady()?;
            if let Some(leader) = self.leader().filter(|leader| self.has_survivors_for_failover(*leader)) {
                self.inject(fault, leader)?;
            }
        }
        self.finish()
    }

    fn begin(&mut self) -> Result<(), Violation> {
        self.is_calm = self.archives.as_ref().is_some_and(|archives| !archives.has_faults());
        for machine in 0..self.machines.len() {
            self.boot(machine)?;
        }
        for client in 0..self.options.clients {
            self.after(1_500, Event::ClientNext { client });
        }
        for watcher in 0..self.watchers.len() {
            self.after(1_000, Event::WatchNext { watcher });
        }
        self.after(500, Event::AddInitialLearners);
        self.after(1_500, Event::HoldLeases);
        self.after(2_500, Event::NextFault);
        Ok(())
    }

    fn finish(&mut self) -> Result<(), Violation> {
        self.run_until_steady()?;
        if self.is_repair_overtaken() {
            return Ok(());
        }
        self.run_for(watchers::PUMP_MILLISECONDS_MAX)?;
        self.check_end()
    }

    /// Runs through the faults, and until the cluster is steady and idle.
    fn run_until_steady(&mut self) -> Result<(), Violation> {
        while !self.is_repair_overtaken() && !self.check_progress()? {
            self.run_for(PROGRESS_CHECK_MILLISECONDS)?;
            if !self.is_calm && self.now >= self.options.milliseconds {
                self.calm_down();
            }
        }
        Ok(())
    }

    /// No new fault begins from here on.
    fn calm_down(&mut self) {
        self.is_calm = true;
        self.machines.iter().for_each(|machine| machine.disk.forget_faults());
    }

    /// A timestamp for the history, later than every one before.
    fn stamp(&mut self) -> Time {
        self.last_stamp = (self.last_stamp + 1).max(self.now * NANOSECONDS_PER_MILLISECOND);
        self.last_stamp
    }

    fn has(&self, bug: Bug) -> bool {
        self.options.bug == Some(bug)
    }

    fn trace(&mut self, what: &str, machine: usize, number: u64) {
        let name = what.bytes().fold(0, |hash: u64, byte| hash.rotate_left(5) ^ u64::from(byte));
        self.report.trace_hash = mix(mix(self.report.trace_hash ^ name) ^ (self.now << 8 | machine as u64)) ^ number;
        if self.options.keeps_trace {
            self.report.trace.push(format!("{:>6} m{} {what} {number}", self.now, machine + 1));
        }
    }

    /// The trace as text, if it is kept.
    fn trace_lines(&mut self) -> Option<&mut Vec<String>> {
        self.options.keeps_trace.then_some(&mut self.report.trace)
    }

    fn count(&mut self, what: &str) {
        *self.report.counts.entry(what.to_owned()).or_default() += 1;
    }

    /// The machine that leads in the highest term.
    fn leader(&self) -> Option<usize> {
        let term =
            |machine: &Machine| Some(machine.running.as_ref().filter(|one| one.leads())?.raft.consensus().term());
        let leaders = self.machines.iter().enumerate().filter_map(|(index, machine)| Some((term(machine)?, index)));
        leaders.max().map(|(_, index)| index)
    }

    /// A random machine, except those that have stopped for good.
    fn any_machine(&mut self) -> usize {
        loop {
            let machine = self.random.below(self.machines.len() as u64) as usize;
            if !self.machines[machine].is_removed || self.machines[machine].running.is_some() {
                return machine;
            }
        }
    }

    fn is_awake(&self, machine: usize) -> bool {
        self.machines[machine].running.is_some() && self.machines[machine].faults.paused_until <= self.now
    }

    fn machine_of(&self, id: MemberId) -> Option<usize> {
        self.machines.iter().position(|machine| machine.id == id)
    }

    fn is_alive(&self, machine: usize, start: u64) -> bool {
        self.machines[machine].running.is_some() && self.machines[machine].start == start
    }

    fn running(&mut self, machine: usize) -> &mut machine::Running {
        self.machines[machine].running.as_mut().expect("the caller checked that it runs")
    }

    /// The verdict lets the process open its files, and run raft.
    fn start_member(&mut self, machine: usize) -> Result<(), Violation> {
        let seed = self.random.number();
        let id = self.machines[machine].id;
        if let Err(reason) = self.machines[machine].boot(self.now, seed, &self.options) {
            return self.handle_failed_start(machine, &reason);
        }
        self.impair(machine, self.now);
        let start = self.machines[machine].start;
        self.trace("start", machine, start);
        let revision = self.running(machine).reader.revision();
        self.trace("revision", machine, revision.unsigned_abs());
        let tick = self.random.below(timing::TICK_MILLISECONDS);
        self.step_after(tick, machine, Step::Tick);
        self.step_after(50 + tick, machine, Step::CommitDue);
        self.step_after(70 + tick, machine, Step::WatchPump);
        self.step_after(10, machine, Step::Compact);
        self.step_after(1_500, machine, Step::ReadSlowly(None));
        self.start_auto_compaction(machine);
        self.start_archiver(machine);
        self.compare_start_state(machine)?;
        let running = self.running(machine);
        let consensus = running.raft.consensus();
        let found = running.written;
        let commit_index = consensus.commit_index();
        let ballot = Ballot { term: consensus.term(), vote: consensus.vote() };
        self.invariants.durable_first.check_ballot(id, ballot)?;
        self.invariants.durable_first.record_synced(id, found);
        self.invariants.durable_first.check_start(id, commit_index)?;
        self.follow_membership(machine)?;
        self.dial_all(machine);
        self.step_raft(machine, |raft, _, _| raft.campaign_if_alone())
    }

    fn tick(&mut self, machine: usize) -> Result<(), Violation> {
        let drift = self.machines[machine].drift;
        let interval = timing::TICK_MILLISECONDS as i64 * (1_000_000 - drift) / 1_000_000;
        let jitter = self.random.below(3);
        self.step_after(interval.unsigned_abs() + jitter, machine, Step::Tick);
        if self.has_backlog(machine) {
            self.begin_commit(machine);
        }
        self.plant_in_tick(machine)?;
        self.machines[machine].save_history();
        self.post_stray_heartbeat(machine)?;
        self.watch_disk(machine)?;
        self.publish(machine)?;
        self.ask_for_promotion(machine);
        // The clock rounds down, as in the server.
        let Some(running) = self.machines[machine].running.as_ref() else { return Ok(()) };
        let shared = Arc::clone(&running.shared);
        self.step_raft(machine, |raft, now, output| {
            raft.handle_tick(now - Duration::from_millis(1), &shared, None, output);
        })?;
        self.check_deadlines(machine)
    }

    /// Runs `action` on a member's raft and handles the output. Entries that it committed are applied later.
    fn step_raft(
        &mut self,
        machine: usize,
        action: impl FnOnce(&mut Raft<Waiter>, MemberTime, &mut RaftOutput<Waiter>),
    ) -> Result<(), Violation> {
        let now = self.machines[machine].local_time(self.now);
        let id = self.machines[machine].id;
        let Some(running) = self.machines[machine].running.as_mut() else { return Ok(()) };
        let mut output = RaftOutput::default();
        let led = running.leads();
        running.raft.record_database_backlog(running.store.writer().pending_bytes());
        running.raft.record_database_commit(running.is_committing.then_some(running.commits));
        let stepped = running.raft.step(now, &running.shared, &mut output, |raft, output| action(raft, now, output));
        stepped.map_err(|failure| Violation::new("members keep running", format!("member {id:x}: {failure}")))?;
        let is_written = running.writing.is_none() && !running.raft.has_writes();
        if self.options.bug == Some(Bug::ReadBeforeApply) && is_written {
            let committed = running.raft.consensus().commit_index();
            running.raft.consensus_mut().handle_applied(committed);
        }
        // The step may have confirmed reads before it changed the voters or ended the leadership, or afterwards.
        let leads = running.leads();
        let term = running.raft.consensus().term();
        let committed = running.raft.consensus().commit_index();
        self.record_commit(committed);
        if led {
            self.record_leading(machine);
        }
        let running = self.running(machine);
        if leads && running.voters_term != Some(term) {
            running.voters = running.raft.consensus().voters();
            running.voters_term = Some(term);
            self.record_leading(machine);
        }
        if leads && !led {
            self.trace("leads", machine, term.0);
            self.count("election");
            let voters = self.running(machine).voters.clone();
            self.invariants.durable_first.check_elected(id, &voters, term)?;
            self.aim_at(Moment::Elected, machine);
        }
        if output.machine_has_work {
            self.begin_apply(machine);
        }
        self.handle_output(machine, output)
    }

    fn record_leading(&mut self, machine: usize) {
        let id = self.machines[machine].id;
        let now = self.last_stamp;
        let running = self.running(machine);
        running.evidence.record_leading(id, &running.voters, now);
    }

    fn handle_output(&mut self, machine: usize, output: RaftOutput<Waiter>) -> Result<(), Violation> {
        let start = self.machines[machine].start;
        let id = self.machines[machine].id;
        let is_older_copy = self.runs_on_older_copy(id);
        if is_older_copy && matches!(output.data_loss, Some((_, DataLoss::Here { .. }))) {
            self.count("older copy stops");
            self.leave_older_copy(machine);
            return Ok(());
        }
        let is_of_copy = |reason: &InvalidMessage| is_older_copy && *reason == InvalidMessage::OtherHistory;
        let mut refused = output.refused_messages.iter().filter(|(_, reason)| !is_of_copy(reason));
        if let Some((from, reason)) = refused.find(|(from, reason)| !self.expects_refusal(id, *from, reason)) {
            let reason = format!("member {id:x} refused a message from member {from:x}: {reason}");
            return Err(Violation::new("messages are well formed", reason));
        }
        if let Some((sender, loss)) = output.data_loss {
            self.handle_data_loss(machine, sender, loss)?;
        }
        if let Some((_, reason)) = output.withheld_messages.first() {
            return Err(Violation::new(
                "messages are well formed",
                format!("member {id:x} made an invalid message {reason}"),
            ));
        }
        self.begin_write(machine)?;
        if !self.is_alive(machine, start) {
            // Its disk failed: the messages that it was about to send are lost.
            return Ok(());
        }
        self.send(machine, output.messages)?;
        for message in output.snapshots {
            self.check_copy(machine, &message)?;
            self.send_snapshot(machine, message)?;
        }
        self.check_invariants(machine)?;
        if output.leader_changed {
            self.redirect_calls(machine);
        }
        if let Some((successor, reason)) = output.handed_over.filter(|_| !self.has(Bug::StalledLeaderStays)) {
            self.trace("hands over", machine, successor.0);
            if reason == Resignation::AvoidsLeadership {
                self.count("leadership avoided");
            } else {
                self.count("hand-over");
                self.check_handover(machine, successor)?;
            }
        }
        for (waiter, reason) in output.not_executed {
            self.proposal_discarded(machine, waiter, reason)?;
        }
        for reply in output.replies {
            self.proposal_ended(machine, reply.waiter, waiters::Fate::Applied(reply.outcome))?;
        }
        for (waiter, _) in output.in_doubt {
            self.proposal_in_doubt(machine, waiter)?;
        }
        for (waiter, renewed) in output.renewals {
            self.renewal_ended(machine, waiter, renewed)?;
        }
        for (waiter, confirmed) in output.reads {
            self.read_ended(machine, waiter, confirmed.is_ok())?;
        }
        for (waiter, moved) in output.transfers {
            if let Some(Waiting { purpose: Purpose::Script, .. }) = self.take_waiter(machine, waiter)? {
                self.scripted_call_ended(machine, moved.err())?;
            }
        }
        let Some(running) = self.machines[machine].running.as_mut() else { return Ok(()) };
        if let Some(wanted) = running.raft.consensus().wanted_entries()
            && !running.is_fetching
        {
            running.is_fetching = true;
            let delay = self.random.below(self.options.log_read_max);
            self.step_after(delay, machine, Step::Fetched(wanted));
        }
        Ok(())
    }

    /// Checks a member's present state against the invariants.
    fn check_invariants(&mut self, machine: usize) -> Result<(), Violation> {
        let id = self.machines[machine].id;
        let start = self.machines[machine].start;
        let Some(running) = self.machines[machine].running.as_mut() else { return Ok(()) };
        let consensus = running.raft.consensus();
        let term = consensus.term();
        let commit = consensus.commit_index();
        let applied = running.reader.applied_index();
        // A sole voter wins before its term is durable, but nobody learns of that.
        if running.leads() && self.invariants.durable_first.synced(id).term >= term {
            if consensus.term_of_entry(commit) == Some(term) {
                self.invariants.durable_first.record_committed(id, &running.voters, commit)?;
            }
            if !running.raft.has_writes() && self.invariants.one_leader.record(term, id, start)? {
                let committed = &self.invariants.committed_kept;
                committed.check_leader(id, term, running.log_begins.index, |index| running.term_of(index))?;
            }
        }
        // While writes wait for a busy disk, the log's new entries are not known here; they are checked later.
        let known = running.log.last_key_value().map_or(LogIndex(0), |(index, _)| *index);
        while !running.raft.has_writes() && running.checked_commit < commit.min(known) {
            running.checked_commit += 1;
            if let Some(entry) = running.log.get(&running.checked_commit) {
                self.invariants.committed_kept.record(id, term, entry.index, entry.term, hash_of(entry))?;
            }
        }
        if applied != running.checked_applied {
            running.checked_applied = applied;
            let revision = running.reader.revision();
            self.invariants.revisions_rise.record(id, start, applied, revision)?;
            self.trace("applied", machine, applied.0);
        }
        Ok(())
    }

    fn check_end(&mut self) -> Result<(), Violation> {
        let mut hashes = BTreeMap::new();
        for machine in self.members() {
            let id = self.machines[machine].id;
            let running = self.running(machine);
            let hash = running.reader.hash_kv(0).map_err(|error| Violation::new("same state", error.to_string()))?;
            hashes.insert((hash.compact_revision, hash.hash), id);
        }
        let compact: std::collections::BTreeSet<i64> = hashes.keys().map(|(compact, _)| *compact).collect();
        if hashes.len() > compact.len() {
            return Err(Violation::new("same state", format!("hashes differ at the end: {hashes:?}")));
        }
        if self.is_restored {
            return Ok(());
        }
        self.complete_watches();
        self.narrow_history();
        self.check_lives()?;
        let witness = self.history.check(LEASE_TOLERANCE)?;
        self.report.revisions = witness.writes.len();
        Ok(())
    }

    /// Unlike a client, the simulator knows whether a write was applied, and when. Putting that into the history leaves
    /// fewer orders that may explain it: the check gets stricter, and stays fast with hundreds of open requests.
    fn narrow_history(&mut self) {
        for (position, operation) in self.history.operations.iter_mut().enumerate() {
            let is_open = operation.outcome == Outcome::Unknown;
            match self.proposed.get(&position).and_then(|id| self.invariants.applied_once.applied_at(*id)) {
                Some((index, at)) if is_open || at < operation.end => {
                    let is_revocation = matches!(operation.request, Request::LeaseRevoke { .. });
                    operation.call = if is_revocation { self.leases.lives.revoked_at(index, at) } else { at };
                    operation.end = at;
                    if let (true, Request::LeaseGrant { ttl_seconds, .. }) = (is_open, &operation.request) {
                        let reply = Reply::LeaseGrant { ttl_seconds: *ttl_seconds };
                        operation.outcome = Outcome::Done { revision: 1, reply };
                    }
                }
                None if is_open => operation.outcome = Outcome::NotTaken,
                _ => {}
            }
        }
    }

    fn into_report(mut self) -> Report {
        self.report.operations = self.history.operations.len();
        self.report
    }
}

fn initial_member(id: MemberId) -> BootstrapMember {
    BootstrapMember { id, name: format!("m{}", id.0), peer_urls: vec![peer_url(id)] }
}

fn peer_url(id: MemberId) -> String {
    format!("http://m{}:2380", id.0)
}

fn milliseconds(time: Time) -> u64 {
    time / NANOSECONDS_PER_MILLISECOND
}

fn hash_of(entry: &LogEntry) -> u64 {
    let mut hasher = std::collections::hash_map::DefaultHasher::new();
    (entry.index, entry.term, entry.kind as i32, &entry.data[..]).hash(&mut hasher);
    hasher.finish()
}

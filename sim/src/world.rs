//! A cluster and its clients in one thread: the next event is always the earliest in one queue, and all randomness
//! comes from one seed. Members run the real code, over the real log code on a disk that loses what was not synced.
//!
//! Times are milliseconds of simulated time; members see their own clocks ([`machine::Machine::local_time`]).

mod applying;
mod clients;
mod faults;
mod go_member;
pub mod machine;
mod messages;
mod network;
mod persistence;
mod refusals;
mod snapshots;
mod state;
mod watchers;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use kvorum_api::raftpb;
use kvorum_api::raftpb::MessageType;
use kvorum_base::random::{Random, mix};
use kvorum_node::bootstrap::BootstrapMember;
use kvorum_node::{LogEntry, Role};
use kvorum_replica::durable::{Commit, FileRetention, Purge, Record, SaveFile};
use kvorum_replica::{Raft, RaftOutput};
use std::sync::Arc;

use crate::bug::Bug;
use crate::history::{History, Time, Violation, Witness};
use crate::invariants::Invariants;
use clients::Client;
use machine::Machine;
use network::Network;
use watchers::Watcher;

const NANOSECONDS_PER_MILLISECOND: Time = 1_000_000;

/// How long the simulation runs without faults at the end, before everything must have settled.
const CALM_MILLISECONDS: u64 = 15_000;

/// Length of the last part of the calm, in which clients send no new requests.
const QUIET_MILLISECONDS: u64 = 9_000;

/// How much a member's clock runs too fast or slow at most, in millionths.
const DRIFT_MAX: u64 = 10_000;

/// How far a member's calendar is off at a start, in milliseconds and in either direction.
const CALENDAR_OFFSET_MAX: u64 = 5_000;

/// What a lease may lose of its TTL in simulated time: the fastest clock over the longest TTL, and a rounded tick.
const LEASE_TOLERANCE: Time = 130 * NANOSECONDS_PER_MILLISECOND;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Options {
    pub seed: u64,
    pub members: usize,
    pub clients: u32,
    pub watchers: u32,
    /// How long faults occur.
    pub milliseconds: u64,
    /// The longest time between two faults.
    pub fault_interval_max: u64,
    pub bug: Option<Bug>,
    /// Also keeps the trace as text.
    pub keeps_trace: bool,
}

impl Options {
    pub fn from_seed(seed: u64) -> Self {
        let mut random = Random::new(mix(seed ^ 0x5eed));
        let members = [1, 3, 3, 3, 3, 5][random.below(6) as usize];
        let clients = random.between(2, 7) as u32;
        let milliseconds = random.between(8_000, 20_000);
        let fault_interval_max = random.between(300, 2_500);
        Self { seed, members, clients, watchers: 2, milliseconds, fault_interval_max, bug: None, keeps_trace: false }
    }
}

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// Equal for two runs that did the same.
    pub trace_hash: u64,
    pub trace: Vec<String>,
    pub violation: Option<Violation>,
    pub events: u64,
    pub operations: usize,
    pub answered: usize,
    pub revisions: usize,
    pub leaders: u64,
    pub snapshots_installed: u64,
    /// Reports that a member's process ended, both true and false.
    pub gone_reports: u64,
    pub faults: BTreeMap<&'static str, u64>,
}

/// What waits for an answer inside a member. Numbers are positions in the history.
#[derive(Clone, Copy, Debug)]
pub enum Waiter {
    Request(usize),
    Read(usize),
    /// A renewal that waits for a confirmed leader or a cleared checkpoint.
    Renewal {
        operation: usize,
        has_waited: bool,
    },
    Nobody,
}

/// What may happen. `machine` and `peer` are positions in `World::machines`; `start` says which of a machine's
/// processes is meant.
enum Event {
    Tick { machine: usize, start: u64 },
    Deliver { message: raftpb::Message },
    DeliverSnapshot { message: raftpb::Message, database: Vec<u8> },
    SnapshotReported { machine: usize, start: u64, to: u64, arrived: bool },
    Synced { machine: usize, start: u64 },
    Apply { machine: usize, start: u64 },
    CommitDue { machine: usize, start: u64 },
    Committed { machine: usize, start: u64, generation: u64, commit: Commit },
    SaveFile { machine: usize, start: u64, file: SaveFile<Purge> },
    Record { machine: usize, start: u64, record: Record<Purge> },
    Purge { machine: usize, start: u64, purge: Purge },
    Fetched { machine: usize, start: u64, low: u64, high: u64 },
    ConfChangeReachesRaft { machine: usize, start: u64, state: raftpb::ConfState },
    CompactionStep { machine: usize, start: u64 },
    ClientNext { client: u32 },
    Arrive { machine: usize, operation: usize, forwarded: bool },
    RenewAgain { machine: usize, start: u64, operation: usize },
    Reply { operation: usize, outcome: crate::history::Outcome },
    TimeOut { operation: usize },
    WatchNext { watcher: usize },
    WatchPump { machine: usize, start: u64 },
    Fault,
    Restart { machine: usize },
    Dial { machine: usize, start: u64, peer: usize },
    Gone { machine: usize, start: u64, peer: usize },
    Heal,
    DiskRecovers { machine: usize, start: u64 },
}

pub struct World {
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
    is_calm: bool,
    report: Report,
    initial_members: u64,
}

/// Runs a simulation to its end, or to the first violation. A panic inside a member counts as one.
pub fn run(options: &Options) -> Report {
    let mut world = World::new(options.clone());
    let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.run_to_the_end()));
    let outcome = caught.unwrap_or_else(|panic| Err(panic_violation(&*panic)));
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
        let initial_members: Vec<BootstrapMember> = (1..=options.members as u64).map(initial_member).collect();
        let report = Report {
            trace_hash: mix(options.seed),
            trace: Vec::new(),
            violation: None,
            events: 0,
            operations: 0,
            answered: 0,
            revisions: 0,
            leaders: 0,
            snapshots_installed: 0,
            gone_reports: 0,
            faults: BTreeMap::new(),
        };
        let machines = initial_members
            .iter()
            .map(|member| new_machine(member.id, &initial_members, &mut random, &options))
            .collect();
        let clients = (0..options.clients).map(Client::new).collect();
        let watchers = (0..options.watchers).map(Watcher::new).collect();
        Self {
            initial_members: initial_members.len() as u64,
            options,
            random,
            now: 0,
            sequence: 0,
            queue: BTreeMap::new(),
            machines,
            network: Network::new(),
            clients,
            watchers,
            history: History::default(),
            invariants: Invariants::default(),
            last_stamp: 0,
            is_calm: false,
            report,
        }
    }

    fn run_to_the_end(&mut self) -> Result<(), Violation> {
        for machine in 0..self.machines.len() {
            self.boot(machine)?;
        }
        for client in 0..self.options.clients {
            self.after(1_500, Event::ClientNext { client });
        }
        for watcher in 0..self.watchers.len() {
            self.after(1_000, Event::WatchNext { watcher });
        }
        self.after(2_500, Event::Fault);
        let end = self.options.milliseconds;
        self.run_until(end)?;
        self.is_calm = true;
        self.calm_down()?;
        self.run_until(end + CALM_MILLISECONDS)?;
        self.check_end().map(drop)
    }

    fn run_until(&mut self, end: u64) -> Result<(), Violation> {
        while let Some((&(at, sequence), _)) = self.queue.first_key_value() {
            if at >= end {
                break;
            }
            let event = self.queue.remove(&(at, sequence)).expect("the queue is not empty");
            self.now = at;
            self.report.events += 1;
            self.handle(event)?;
        }
        self.now = end;
        Ok(())
    }

    fn after(&mut self, milliseconds: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now + milliseconds, self.sequence), event);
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
        let mut hasher = std::collections::hash_map::DefaultHasher::new();
        (self.report.trace_hash, self.now, what, machine, number).hash(&mut hasher);
        self.report.trace_hash = hasher.finish();
        if self.options.keeps_trace {
            self.report.trace.push(format!("{:>6} m{} {what} {number}", self.now, machine + 1));
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), Violation> {
        if let Some((machine, until)) = self.pause_of(&event) {
            // When a paused process continues, it finds everything waiting, in order.
            self.trace("paused", machine, until);
            self.sequence += 1;
            self.queue.insert((until, self.sequence), event);
            return Ok(());
        }
        match event {
            Event::Tick { machine, start } if self.is_alive(machine, start) => self.tick(machine, start),
            Event::Deliver { message } => self.deliver(message),
            Event::DeliverSnapshot { message, database } => self.deliver_snapshot(message, &database),
            Event::SnapshotReported { machine, start, to, arrived } if self.is_alive(machine, start) => {
                self.step_raft(machine, |raft, _, _| raft.consensus_mut().report_snapshot(to, arrived))
            }
            Event::Synced { machine, start } if self.is_alive(machine, start) => self.synced(machine),
            Event::Apply { machine, start } if self.is_alive(machine, start) => self.apply(machine),
            Event::CommitDue { machine, start } if self.is_alive(machine, start) => self.commit_due(machine, start),
            Event::Committed { machine, start, generation, commit } if self.is_alive(machine, start) => {
                self.committed(machine, generation, commit)
            }
            Event::SaveFile { machine, start, file } if self.is_alive(machine, start) => self.save_file(machine, file),
            Event::Record { machine, start, record } if self.is_alive(machine, start) => self.record(machine, record),
            Event::Purge { machine, start, purge } if self.is_alive(machine, start) => self.purge(machine, purge),
            Event::Fetched { machine, start, low, high } if self.is_alive(machine, start) => {
                self.fetched(machine, low, high)
            }
            Event::ConfChangeReachesRaft { machine, start, state } if self.is_alive(machine, start) => {
                self.reconfigure(machine, &state);
                Ok(())
            }
            Event::CompactionStep { machine, start } if self.is_alive(machine, start) => {
                self.compaction_step(machine, start)
            }
            Event::ClientNext { client } => self.client_next(client),
            Event::Arrive { machine, operation, forwarded } => self.arrive(machine, operation, forwarded),
            Event::RenewAgain { machine, start, operation } if self.is_alive(machine, start) => {
                self.renew(machine, operation, true)
            }
            Event::Reply { operation, outcome } => {
                self.reply_arrived(operation, outcome);
                Ok(())
            }
            Event::TimeOut { operation } => {
                self.time_out(operation);
                Ok(())
            }
            Event::WatchNext { watcher } => {
                self.watch_next(watcher);
                Ok(())
            }
            Event::WatchPump { machine, start } if self.is_alive(machine, start) => self.watch_pump(machine, start),
            Event::Fault => self.fault(),
            Event::Restart { machine } => self.boot(machine),
            Event::Dial { machine, start, peer } if self.is_alive(machine, start) => {
                self.dial(machine, peer);
                Ok(())
            }
            Event::Gone { machine, start, peer } if self.is_alive(machine, start) => self.report_gone(machine, peer),
            Event::Heal => {
                self.network.heal();
                self.network.conditions = network::NetworkConditions::FAIR;
                Ok(())
            }
            Event::DiskRecovers { machine, start } if self.is_alive(machine, start) => {
                self.running(machine).sync_delay_max = self.machines[machine].sync_milliseconds_max;
                Ok(())
            }
            // The process that the event was meant for has ended.
            _ => Ok(()),
        }
    }

    fn pause_of(&self, event: &Event) -> Option<(usize, u64)> {
        let machine = match event {
            Event::Tick { machine, .. }
            | Event::Synced { machine, .. }
            | Event::Apply { machine, .. }
            | Event::CommitDue { machine, .. }
            | Event::Committed { machine, .. }
            | Event::SaveFile { machine, .. }
            | Event::Record { machine, .. }
            | Event::Purge { machine, .. }
            | Event::Fetched { machine, .. }
            | Event::ConfChangeReachesRaft { machine, .. }
            | Event::CompactionStep { machine, .. }
            | Event::Arrive { machine, .. }
            | Event::RenewAgain { machine, .. }
            | Event::Dial { machine, .. }
            | Event::Gone { machine, .. }
            | Event::SnapshotReported { machine, .. }
            | Event::WatchPump { machine, .. } => *machine,
            Event::Deliver { message } | Event::DeliverSnapshot { message, .. } => {
                self.machine_of(message.to.unwrap_or(0))?
            }
            _ => return None,
        };
        let until = self.machines[machine].paused_until;
        (until > self.now).then_some((machine, until))
    }

    fn machine_of(&self, id: u64) -> Option<usize> {
        self.machines.iter().position(|machine| machine.id == id)
    }

    fn is_alive(&self, machine: usize, start: u64) -> bool {
        self.machines[machine].running.is_some() && self.machines[machine].start == start
    }

    fn running(&mut self, machine: usize) -> &mut machine::Running {
        self.machines[machine].running.as_mut().expect("the caller checked that it runs")
    }

    fn boot(&mut self, machine: usize) -> Result<(), Violation> {
        if self.machines[machine].running.is_some() || self.machines[machine].is_removed {
            return Ok(());
        }
        let seed = self.random.number();
        // The calendar was changed while the machine was down, or was never right.
        self.machines[machine].calendar_offset =
            self.random.below(2 * CALENDAR_OFFSET_MAX) as i64 - CALENDAR_OFFSET_MAX as i64;
        let (now, id) = (self.now, self.machines[machine].id);
        if let Err(reason) = self.machines[machine].boot(now, seed) {
            if !reason.contains("simulated failure") {
                let text = format!("member {id:x} at {now}: {reason}");
                return Err(Violation::new("members restart", text));
            }
            // The disk failed again during the start; the operator retries later.
            self.machines[machine].disk = self.machines[machine].disk.crash(seed);
            self.after(500, Event::Restart { machine });
            return Ok(());
        }
        let start = self.machines[machine].start;
        self.trace("start", machine, start);
        let revision = self.running(machine).reader.revision();
        self.trace("revision", machine, revision.unsigned_abs());
        let tick = self.random.below(machine::TICK_MILLISECONDS);
        self.after(tick, Event::Tick { machine, start });
        self.after(50 + tick, Event::CommitDue { machine, start });
        self.after(70 + tick, Event::WatchPump { machine, start });
        self.after(10, Event::CompactionStep { machine, start });
        self.compare_start_state(machine)?;
        self.dial_all(machine);
        let alone = self.options.members == 1;
        self.step_raft(machine, |raft, _, _| {
            if alone {
                raft.campaign_if_alone();
            }
        })
    }

    fn tick(&mut self, machine: usize, start: u64) -> Result<(), Violation> {
        let drift = self.machines[machine].drift;
        let interval = machine::TICK_MILLISECONDS as i64 * (1_000_000 - drift) / 1_000_000;
        let jitter = self.random.below(3);
        self.after(interval.unsigned_abs() + jitter, Event::Tick { machine, start });
        let ahead = if self.has(Bug::LeaseClockAhead) { 2_000 } else { 0 };
        // The clock rounds down, as in the server.
        let Some(running) = self.machines[machine].running.as_ref() else { return Ok(()) };
        let shared = Arc::clone(&running.shared);
        self.step_raft(machine, |raft, now, output| {
            raft.handle_tick(now.saturating_sub(1) + ahead, &shared, None, output);
        })
    }

    /// Runs `action` on a member's raft and handles the output. Entries that it committed are applied later.
    fn step_raft(
        &mut self,
        machine: usize,
        action: impl FnOnce(&mut Raft<Waiter>, u64, &mut RaftOutput<Waiter>),
    ) -> Result<(), Violation> {
        let now = self.machines[machine].local_time(self.now);
        let id = self.machines[machine].id;
        let Some(running) = self.machines[machine].running.as_mut() else { return Ok(()) };
        let mut output = RaftOutput::default();
        let stepped = running.raft.step(now, &running.shared, &mut output, |raft, output| action(raft, now, output));
        stepped.map_err(|failure| Violation::new("members keep running", format!("member {id:x}: {failure}")))?;
        let is_written = running.writing.is_none() && !running.raft.has_writes();
        if self.options.bug == Some(Bug::ReadBeforeApply) && is_written {
            let committed = running.raft.consensus().commit_index();
            running.raft.consensus_mut().handle_applied(committed);
        }
        self.begin_apply(machine);
        self.handle_output(machine, output)
    }

    fn handle_output(&mut self, machine: usize, mut output: RaftOutput<Waiter>) -> Result<(), Violation> {
        let start = self.machines[machine].start;
        if let Some((from, reason)) = output.refused_messages.first() {
            let id = self.machines[machine].id;
            let reason = format!("member {id:x} refused a message from member {from:x}: {reason}");
            return Err(Violation::new("messages are well formed", reason));
        }
        if let Some((from, loss)) = output.data_loss {
            let id = self.machines[machine].id;
            return Err(Violation::new(
                "members keep their data",
                format!("data loss between {id:x} and {from:x}: {loss:?}"),
            ));
        }
        if let Some(reason) = output.withheld_messages.first() {
            let id = self.machines[machine].id;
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
        if self.has(Bug::ApplyOutrunsLog) && self.running(machine).writing.is_some() {
            // Messages to other members wait for the sync; only the member itself runs ahead.
            let acknowledges = |message: &mut raftpb::Message| {
                matches!(message.r#type(), MessageType::MsgAppResp | MessageType::MsgVoteResp)
            };
            let held_back: Vec<_> = output.messages.extract_if(.., acknowledges).collect();
            self.running(machine).held_back.extend(held_back);
        }
        self.send(machine, output.messages);
        for message in output.snapshots {
            self.send_snapshot(machine, message)?;
        }
        self.check_invariants(machine)?;
        for (waiter, error) in output.refused_requests {
            self.complete_request(machine, waiter, Err(error))?;
        }
        for (waiter, confirmed) in output.reads {
            self.read_confirmed(machine, waiter, confirmed)?;
        }
        let Some(running) = self.machines[machine].running.as_mut() else { return Ok(()) };
        if let Some((low, high)) = running.raft.consensus().wanted_entries()
            && !running.is_fetching
        {
            running.is_fetching = true;
            let delay = self.random.below(20);
            self.after(delay, Event::Fetched { machine, start, low, high });
        }
        Ok(())
    }

    /// Checks a member's present state against the invariants.
    fn check_invariants(&mut self, machine: usize) -> Result<(), Violation> {
        let (id, start) = (self.machines[machine].id, self.machines[machine].start);
        let Some(running) = self.machines[machine].running.as_mut() else { return Ok(()) };
        let consensus = running.raft.consensus();
        let (term, commit, applied) = (consensus.term(), consensus.commit_index(), running.reader.applied_index());
        if consensus.role() == Role::Leader && !running.raft.has_writes() {
            let consensus = &self.invariants.committed_kept;
            if self.invariants.one_leader.note(term, id)? {
                self.report.leaders += 1;
                consensus.check_leader(id, term, running.log_begins.0, |index| running.term_of(index))?;
            }
        }
        // While writes wait for a busy disk, the log's new entries are not known here; they are checked later.
        let known = running.log.last_key_value().map_or(0, |(index, _)| *index);
        while !running.raft.has_writes() && running.checked_commit < commit.min(known) {
            running.checked_commit += 1;
            if let Some(entry) = running.log.get(&running.checked_commit) {
                self.invariants.committed_kept.note(id, term, entry.index, entry.term, hash_of(entry))?;
            }
        }
        if applied != running.checked_applied {
            running.checked_applied = applied;
            let revision = running.reader.revision();
            self.invariants.revisions_rise.note(id, start, applied, revision)?;
            self.trace("applied", machine, applied << 32 | revision.unsigned_abs());
        }
        Ok(())
    }

    fn check_end(&mut self) -> Result<Witness, Violation> {
        self.invariants.one_leader.check_some()?;
        let leaders: Vec<usize> = (0..self.machines.len())
            .filter(|machine| {
                let running = self.machines[*machine].running.as_ref();
                running.is_some_and(|running| running.raft.consensus().role() == Role::Leader)
            })
            .collect();
        let Some(leader) = leaders.last() else {
            return Err(Violation::new("progress", "no leader long after the last fault"));
        };
        let members = self.running(*leader).reader.members();
        let mut hashes = BTreeMap::new();
        for id in members.members.keys() {
            let Some(machine) = self.machine_of(*id) else { continue };
            let Some(running) = &self.machines[machine].running else { continue };
            let applied = running.reader.applied_index();
            if applied < self.invariants.committed_kept.last() {
                let text =
                    format!("member {id:x} applied {applied} of {} entries", self.invariants.committed_kept.last());
                return Err(Violation::new("progress", text));
            }
            let hash = running.reader.hash_kv(0).map_err(|error| Violation::new("same state", error.to_string()))?;
            hashes.insert((hash.compact_revision, hash.hash), *id);
        }
        let compact: std::collections::BTreeSet<i64> = hashes.keys().map(|(compact, _)| *compact).collect();
        if hashes.len() > compact.len() {
            return Err(Violation::new("same state", format!("hashes differ at the end: {hashes:?}")));
        }
        self.complete_watches();
        let witness = self.history.check(LEASE_TOLERANCE)?;
        self.report.revisions = witness.writes.len();
        Ok(witness)
    }

    fn into_report(mut self) -> Report {
        self.report.operations = self.history.operations.len();
        let open = self.history.operations.iter().filter(|operation| {
            matches!(operation.outcome, crate::history::Outcome::Unknown | crate::history::Outcome::NotTaken)
        });
        self.report.answered = self.report.operations - open.count();
        self.report
    }
}

fn initial_member(id: u64) -> BootstrapMember {
    BootstrapMember { id, name: format!("m{id}"), peer_urls: vec![peer_url(id)] }
}

fn peer_url(id: u64) -> String {
    format!("http://m{id}:2380")
}

fn new_machine(id: u64, initial_members: &[BootstrapMember], random: &mut Random, options: &Options) -> Machine {
    let files_kept = random.between(1, 4) as usize;
    Machine {
        id,
        is_go: random.chance(400),
        disk: Default::default(),
        backend: Arc::default(),
        staged: BTreeMap::new(),
        has_received_mark: false,
        drift: random.below(2 * DRIFT_MAX) as i64 - DRIFT_MAX as i64,
        calendar_offset: 0,
        start: 0,
        running: None,
        joins: false,
        is_removed: false,
        paused_until: 0,
        initial_members: initial_members.to_vec(),
        value_budget_bytes: if random.chance(300) { 0 } else { 1 << 20 },
        window_entries: random.between(5, 60) as usize,
        segment_bytes: 1 << random.between(11, 16),
        sync_milliseconds_max: if random.chance(250) { random.between(20, 150) } else { 4 },
        files_kept: FileRetention { segments: files_kept, snapshots: files_kept },
        checkpoint_interval: random.chance(500).then_some(1_000),
        refuses_from: 0,
        forgets_tail: options.bug == Some(Bug::ForgottenTail),
    }
}

fn hash_of(entry: &LogEntry) -> u64 {
    let mut hasher = std::collections::hash_map::DefaultHasher::new();
    (entry.index, entry.term, entry.kind as i32, &entry.data[..]).hash(&mut hasher);
    hasher.finish()
}

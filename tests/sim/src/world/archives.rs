//! Runs an archiver in every member, restores the archive now and then, and at last destroys all members. The restored
//! state must be the one that the members had after the same entry.

mod store;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime};

use kvorum_api::{LogIndex, MemberId, Term};
use kvorum_archive::{Archive, Archiver, At, Beginning, Config, Error, Event, Member, Point, Tail};
use kvorum_base::clock::MemberTime;
use kvorum_base::random::{Random, mix};
use kvorum_disk::file::SimulatedFileSystem;
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{Backend, Change, CommitBatch, Reader};

use super::machine::{CALENDAR_START, CLUSTER_ID, LOG_FOLDER, Machine, stored_conf_state};
use super::{Step, World, state};
use kvorum_history::Violation;
use store::{Boxed, Store, TIMEOUT_MILLISECONDS, ready};

const EXACT: &str = "restores are exact";
const RECENT: &str = "archives are recent";

const POLL_MILLISECONDS: u64 = 5;

/// What a steady leader with a healthy store may lose.
const LOSS_MILLISECONDS_MAX: u64 = 2_000;

/// By then a cluster without faults has a leader and a first full copy.
const STARTED_MILLISECONDS: u64 = 5_000;

pub(super) struct Archives {
    random: Random,
    has_faults: bool,
    store: Arc<Store>,
    config: Config,
    tail_bytes: usize,
    /// By machine, that of its last process.
    processes: BTreeMap<usize, Process>,
    /// For each revision, the keys and when a member first reached it.
    revisions: BTreeMap<i64, (Option<Vec<u8>>, u64)>,
    /// The last entry that any member has applied.
    applied_index: LogIndex,
}

struct Process {
    host: Arc<Host>,
    tail: Arc<Tail>,
    task: Boxed<'static, ()>,
}

struct Host {
    store: Arc<Store>,
    disk: SimulatedFileSystem,
    backend: Arc<MemoryBackend>,
    reader: Reader,
    random: Mutex<Random>,
    clock_ahead_milliseconds: u64,
    /// 0 for a follower.
    leading_term: AtomicU64,
    /// 0 unless it leads the highest term.
    read_index: AtomicU64,
    wants_commit: AtomicBool,
    events: Mutex<Vec<Event>>,
}

impl Archives {
    /// A quarter of the runs have no fault. The others have small limits, so that entries span objects, tails overflow,
    /// and copies, merges and prunings happen within seconds.
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random::new(mix(seed ^ 0xa2c1));
        let has_faults = !seed.is_multiple_of(4);
        let mut config = Config::new(CLUSTER_ID);
        let mut tail_bytes = 1 << 20;
        let mut fault_chance = 0;
        if has_faults {
            let mut between = |low, high| Duration::from_millis(random.between(low, high));
            config = Config {
                retention: Some(between(0, 8_000)),
                interval: between(50, 500),
                idle_interval: between(500, 3_000),
                copy_interval: between(1_000, 6_000),
                hash_interval: between(500, 3_000),
                upkeep_interval: between(200, 2_000),
                look_interval: between(500, 5_000),
                check_interval: between(0, 3_000),
                store_timeout: Duration::from_millis(TIMEOUT_MILLISECONDS),
                object_bytes: 1 << random.between(8, 13),
                merged_segments: random.between(2, 8) as usize,
                ..config
            };
            tail_bytes = 1 << random.between(11, 20);
            fault_chance = random.below(40);
        }
        let store = Arc::new(Store::new(random.number(), fault_chance));
        let (processes, revisions) = Default::default();
        Self { random, has_faults, store, config, tail_bytes, processes, revisions, applied_index: LogIndex(0) }
    }

    pub(super) fn has_faults(&self) -> bool {
        self.has_faults
    }
}

impl World {
    pub(super) fn start_archiver(&mut self, machine: usize) {
        let Some(archives) = &mut self.archives else { return };
        let Machine { disk, backend, running, .. } = &mut self.machines[machine];
        let running = running.as_mut().expect("it has just started");
        running.store.writer().record_changes();
        let has_wrong_clock = archives.has_faults && archives.random.chance(200);
        let host = Arc::new(Host {
            clock_ahead_milliseconds: if has_wrong_clock { 1 << archives.random.between(8, 36) } else { 0 },
            store: Arc::clone(&archives.store),
            disk: disk.clone(),
            backend: Arc::clone(backend),
            reader: running.reader.clone(),
            random: Mutex::new(Random::new(archives.random.number())),
            leading_term: AtomicU64::new(0),
            read_index: AtomicU64::new(0),
            wants_commit: AtomicBool::new(false),
            events: Mutex::default(),
        });
        let tail = Arc::new(Tail::new(archives.tail_bytes));
        let archiver = Archiver::new(archives.config.clone(), tail.clone(), host.clone(), archives.store.clone(), None);
        archives.processes.insert(machine, Process { host, tail, task: Box::pin(async move { archiver.run().await }) });
        self.step_after(POLL_MILLISECONDS, machine, Step::Archive);
    }

    /// Takes the fingerprints of the entries that were just applied.
    pub(super) fn feed_archiver(&mut self, machine: usize, fingerprints: Vec<u32>) {
        let (Some(archives), Some(running)) = (&mut self.archives, &mut self.machines[machine].running) else { return };
        let entries = running.store.writer().take_changes().into_iter().filter_map(|change| match change {
            Change::Entry(changes) => Some(changes),
            Change::Replaced { .. } => None,
        });
        for (changes, fingerprint) in entries.zip(fingerprints) {
            archives.applied_index = archives.applied_index.max(changes.position.index);
            let revision = changes.revision;
            let known = || (state::keys_at(&running.reader, revision).ok().map(|keys| keys.kvs), self.now);
            archives.revisions.entry(revision).or_insert_with(known);
            let Process { host, tail, .. } = &archives.processes[&machine];
            tail.record(changes, fingerprint, calendar(self.now + host.clock_ahead_milliseconds));
        }
    }

    pub(super) fn poll_archiver(&mut self, machine: usize) {
        self.step_after(POLL_MILLISECONDS, machine, Step::Archive);
        let is_current = self.leader() == Some(machine);
        let running = self.running(machine);
        let term = if running.leads() { running.raft.consensus().term() } else { Term(0) };
        let archives = self.archives.as_mut().expect("only a run with archives has this step");
        archives.store.advance_to(self.now);
        let Process { host, task, .. } = archives.processes.get_mut(&machine).expect("it was started");
        host.leading_term.store(term.0, Relaxed);
        host.read_index.store(if is_current { archives.applied_index.0 } else { 0 }, Relaxed);
        assert_eq!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())), Poll::Pending);
        let events = std::mem::take(&mut *host.events.lock().expect("a panic ends the run"));
        if host.wants_commit.swap(false, Relaxed) {
            self.begin_commit(machine);
        }
        if term != Term(0) && !is_current {
            self.count("archiver of a deposed leader runs");
        }
        for event in events {
            let what = match event {
                Event::Began { beginning: Beginning::Gap { .. }, .. } => "archive has a gap",
                Event::Began { .. } => "archive begins",
                Event::Continued { .. } => "archive continues",
                Event::CaughtUp { .. } => "archive catches up",
                Event::Copied { .. } => "archive gets a copy",
                Event::Pruned { .. } => "archive is pruned",
                Event::ClockJumped(_) => "archive notices a wrong clock",
                Event::Failed { .. } => "archive fails",
                Event::Recovered => "archive recovers",
            };
            self.trace(what, machine, 0);
            self.count(what);
            self.trace_lines().into_iter().for_each(|lines| lines.push(format!("       {event}")));
        }
    }

    pub(super) fn run_until_destroyed(&mut self) -> Result<(), Violation> {
        while self.now < self.options.milliseconds {
            let pause = self.archives().random.between(1, 3_000);
            self.run_for(pause)?;
            self.check_archive()?;
        }
        (0..self.machines.len()).for_each(|machine| self.lose_power(machine));
        // Requests that were under way still arrive.
        let store = Arc::clone(&self.archives().store);
        store.advance_to(u64::MAX);
        let (late_creations, conflicts) = {
            let state = store.state();
            (state.late_creations, state.conflicts)
        };
        self.report.counts.insert("object created after its timeout".to_owned(), late_creations);
        self.report.counts.insert("archivers collide".to_owned(), conflicts);
        self.check_archive()?;
        self.verify_archive()
    }

    fn archives(&mut self) -> &mut Archives {
        self.archives.as_mut().expect("the caller checked that the run has archives")
    }

    fn archive(&mut self) -> Archive {
        Archive::new(self.archives().store.objects.clone(), None)
    }

    /// Restores the last point of each timeline, and an earlier one.
    fn check_archive(&mut self) -> Result<(), Violation> {
        let archive = self.archive();
        let mut restored_revision = 0;
        for timeline in ready(archive.timelines()).map_err(violation)? {
            if !matches!(timeline.beginning, Beginning::First | Beginning::Gap { .. }) {
                let text = format!("timeline {} began with: {}", timeline.number, timeline.beginning);
                return Err(Violation::new("one history has one branch", text));
            }
            let (Some(first), Some(last)) = (timeline.first, timeline.last) else { continue };
            let revision = self.archives().random.between(first.revision as u64, last.revision as u64 + 1) as i64;
            for at in [At::Revision(revision), At::Latest] {
                let point = ready(archive.choose(at, Some(timeline.number))).map_err(violation)?.point;
                self.check_point(&archive, &point)?;
                restored_revision = restored_revision.max(point.revision);
            }
        }
        let now = self.now;
        let archives = self.archives();
        match archives.revisions.range(restored_revision + 1..).next() {
            Some((revision, (_, time)))
                if !archives.has_faults && now >= STARTED_MILLISECONDS.max(time + LOSS_MILLISECONDS_MAX) =>
            {
                Err(Violation::new(RECENT, format!("revision {revision} from time {time} is not archived")))
            }
            _ => Ok(()),
        }
    }

    fn check_point(&mut self, archive: &Archive, point: &Point) -> Result<(), Violation> {
        let restored = Machine::new(MemberId(u64::MAX), &[], &mut Random::new(0), &self.options);
        let mut commit = |step| match step {
            kvorum_archive::Step::Operations(operations) => {
                restored.backend.commit(&CommitBatch { sequence: 0, operations }).map_err(|error| error.to_string())
            }
            kvorum_archive::Step::Progress(_) => Ok(()),
            kvorum_archive::Step::Restart(error) => Err(error.to_string()),
        };
        ready(archive.restore(point, &mut commit)).map_err(violation)?;
        let (_writer, reader, _) = restored.open_store().map_err(|reason| Violation::new(EXACT, reason))?;
        let keys = state::keys_at(&reader, 0).map_err(|reason| Violation::new(EXACT, reason))?;
        let known = self.archives().revisions.get(&point.revision);
        let is_same = known.is_some_and(|(known, _)| known.as_ref().is_none_or(|known| *known == keys.kvs));
        if !is_same || keys.revision != point.revision {
            return Err(Violation::new(EXACT, format!("the keys differ at {point:?}")));
        }
        self.count(if point.is_exact { "restore" } else { "restore inside a catch-up" });
        if !point.is_exact {
            return Ok(());
        }
        let members = stored_conf_state(&restored.backend).unwrap_or_default();
        let voters = self.options.voters as u64;
        let compared =
            state::compare(&mut self.invariants.same_state, MemberId(0), point.index, &reader, &members, voters, None);
        compared.map_err(|found| Violation::new(EXACT, found.text))
    }

    fn verify_archive(&mut self) -> Result<(), Violation> {
        let archive = self.archive();
        for timeline in ready(archive.timelines()).map_err(violation)?.iter().filter(|one| one.first.is_some()) {
            let mut scratch = || Ok(Arc::new(MemoryBackend::new()) as Arc<dyn Backend>);
            let verified = ready(archive.verify(timeline.number, &mut scratch, &mut |_| {})).map_err(violation)?;
            if !verified.problems.is_empty() || verified.last != timeline.last {
                return Err(Violation::new(EXACT, format!("{verified:?} of {timeline:?}")));
            }
            verified.compared.inspect(|_| self.count("hashes compared"));
        }
        Ok(())
    }
}

impl Member for Host {
    /// So the archiver has only its own proofs, as beside members of etcd.
    fn history_name(&self) -> Option<kvorum_api::HistoryName> {
        None
    }

    fn leading_term(&self) -> Option<Term> {
        Some(self.leading_term.load(Relaxed)).filter(|term| *term != 0).map(Term)
    }

    fn read_index(&self) -> Boxed<'_, Option<LogIndex>> {
        Box::pin(async {
            self.store.sleep(POLL_MILLISECONDS).await;
            Some(self.read_index.load(Relaxed)).filter(|index| *index != 0).map(LogIndex)
        })
    }

    fn logged(&self, index: LogIndex) -> Option<(Term, u32)> {
        kvorum_archive::read_logged(&self.disk, Path::new(LOG_FOLDER), index)
    }

    fn backend(&self) -> &dyn Backend {
        &*self.backend
    }

    fn request_commit(&self) {
        self.wants_commit.store(true, Relaxed);
    }

    fn reader(&self) -> Reader {
        self.reader.clone()
    }

    fn now(&self) -> SystemTime {
        calendar(self.store.now.load(Relaxed) + self.clock_ahead_milliseconds)
    }

    fn uptime(&self) -> MemberTime {
        MemberTime::from_millis(self.store.now.load(Relaxed))
    }

    fn sleep(&self, duration: Duration) -> Boxed<'_, ()> {
        self.store.sleep(duration.as_millis() as u64)
    }

    fn random(&self) -> u64 {
        self.random.lock().expect("a panic ends the run").number()
    }

    fn report(&self, event: Event) {
        self.events.lock().expect("a panic ends the run").push(event);
    }
}

fn calendar(now: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(CALENDAR_START + now)
}

fn violation(error: Error) -> Violation {
    Violation::new(EXACT, error.to_string())
}

//! Clusters of real processes under faults: members are killed, paused, isolated, slowed down and replaced, and their
//! disks and connections stall, while clients work. The checker judges what the clients saw. After the faults,
//! every member must take a write, and no proposal may remain. Each round uses a new cluster and a new history.
//!
//! The seed determines faults and requests, but not their timing: a seed that failed fails again often, not always.
//! Verdicts do not depend on the machine's speed.
//!
//! In reading order: [`process`] is one member, [`cluster`] all of them with their network; [`schedule`] injects
//! faults, with [`membership`]; meanwhile [`clients`], [`steady`] clients and [`watchers`] send requests and record
//! what they see; [`verdict`] checks everything except the history, and [`why`] the diagnosis; [`plant`] plants bugs to
//! show that all this can fail.

pub mod clients;
pub mod cluster;
pub mod membership;
pub mod plant;
pub mod process;
pub mod schedule;
pub mod steady;
pub mod verdict;
pub mod watchers;
pub mod why;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kvorum_history::{History, Interval, Outcome};
use kvorum_testkit::Folder;
use kvorum_testkit::profile::Profile;

use self::clients::Client;
use self::cluster::{Cluster, QUESTION, RECOVERY, Setup};
use self::plant::PlantedBug;
use self::schedule::{Fault, Schedule, Tally};
use self::steady::SteadyClient;
use self::watchers::Watcher;
use crate::random::Random;
use crate::workload::checker::{self, Writers};
use crate::workload::login::{PASSWORD, USER};
use crate::workload::recorder::Recorder;
use crate::workload::requests::Route;
use crate::workload::{CONTROL, Workload, put};

/// The clients of a round.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Clients with random requests, per member.
    pub clients: usize,
    pub has_heavy_client: bool,
    /// Time between the puts of each member's steady client.
    pub put_interval: Duration,
    /// Number of leases to grant, if there is time.
    pub leases: usize,
}

impl Load {
    /// For members that wait for the processor.
    const HEAVY: Load =
        Load { clients: 3, has_heavy_client: true, put_interval: Duration::from_millis(200), leases: 2_000 };

    /// For members that wait for disks and the network.
    const STEADY: Load =
        Load { clients: 1, has_heavy_client: false, put_interval: Duration::from_millis(40), leases: 200 };
}

/// Allows the heavy client to write many keys in one transaction.
const MANY_OPERATIONS: &str = "--max-txn-ops=2000";

/// How often the last put of a round is tried after all faults have ended.
const LAST_PUTS_MAX: usize = 20;

const MOVING_WATCHERS: usize = 3;

/// A key that every watcher watches.
const END_KEY: &str = "k2";

/// Flags that keep the log so short that a member that was away needs a database snapshot.
const SHORT_LOGS: [&str; 5] = [
    "--snapshot-count=40",
    "--snapshot-catchup-entries=60",
    "--max-wals=2",
    "--max-snapshots=2",
    "--wal-segment-bytes=20000",
];

/// Flags with which such a member catches up from the log, partly from its files.
const LONG_LOGS: [&str; 3] = ["--snapshot-count=2000", "--snapshot-catchup-entries=300", "--wal-segment-bytes=200000"];

/// One round.
#[derive(Clone, Debug)]
pub struct Round {
    pub seed: u64,
    pub members: usize,
    /// How long faults are injected.
    pub length: Duration,
    pub faults: Vec<(Fault, usize)>,
    pub plant: Option<PlantedBug>,
    pub short_logs: bool,
    pub has_authentication: bool,
    /// `--strict-reconfig-check`, which refuses most changes of members that follow each other quickly.
    pub checks_member_changes: bool,
    pub profile: Profile,
    pub load: Load,
    /// How often faults last until the diagnosis can be compared with them.
    pub why_percent: usize,
}

impl Round {
    /// A round with all kinds of faults.
    pub fn new(seed: u64, members: usize, length: Duration, profile: Profile) -> Round {
        Round {
            seed,
            members,
            length,
            faults: Fault::ALL.to_vec(),
            plant: None,
            short_logs: seed % 4 < 2,
            has_authentication: seed % 5 < 3,
            checks_member_changes: seed % 3 == 1,
            profile,
            load: if profile == Profile::LOCAL { Load::HEAVY } else { Load::STEADY },
            why_percent: 0,
        }
    }
}

/// The programs that a round needs.
#[derive(Clone, Debug)]
pub struct Programs {
    pub server: PathBuf,
    pub kvorumctl: PathBuf,
    /// The library of the forgetful disk.
    pub library: PathBuf,
}

/// Statistics of a round.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub operations: usize,
    pub unknown: usize,
    pub not_taken: usize,
    pub watches: usize,
    pub watch_messages: usize,
    /// Leases that are not part of the history.
    pub leases: usize,
    pub tally: Tally,
}

impl Report {
    fn of(history: &History, tally: Tally, leases: usize) -> Report {
        let count = |wanted: Outcome| history.operations.iter().filter(|operation| operation.outcome == wanted).count();
        Report {
            operations: history.operations.len(),
            unknown: count(Outcome::Unknown),
            not_taken: count(Outcome::NotTaken),
            watches: history.watches.len(),
            watch_messages: history.watches.iter().map(|record| record.messages.len()).sum(),
            leases,
            tally,
        }
    }

    /// Adds the statistics of another round.
    pub fn add(&mut self, other: &Report) {
        self.operations += other.operations;
        self.unknown += other.unknown;
        self.not_taken += other.not_taken;
        self.watches += other.watches;
        self.watch_messages += other.watch_messages;
        self.leases += other.leases;
        for (fault, count) in &other.tally.faults {
            *self.tally.faults.entry(*fault).or_default() += count;
        }
        self.tally.why.add(&other.tally.why);
        self.tally.databases += other.tally.databases;
        self.tally.leaderless.extend(&other.tally.leaderless);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults: usize = self.tally.faults.values().sum();
        write!(formatter, "{} operations ({} of unknown outcome, ", self.operations, self.unknown)?;
        write!(formatter, "{} certainly not carried out), ", self.not_taken)?;
        write!(
            formatter,
            "{} watches with {} messages, {} more leases, ",
            self.watches, self.watch_messages, self.leases
        )?;
        write!(formatter, "{faults} faults, ")?;
        write!(formatter, "{} database snapshots received", self.tally.databases)?;
        let mut times = self.tally.leaderless.clone();
        times.sort_unstable();
        if let (Some(median), Some(longest)) = (times.get(times.len() / 2), times.last()) {
            let count = times.len();
            write!(formatter, "; without a leader after {count} kills: median {median:.0?}, longest {longest:.0?}")?;
        }
        write!(formatter, "; {}", self.tally.why)
    }
}

/// A failed round. Its folder is kept.
#[derive(Clone, Debug)]
pub struct Failure {
    pub text: String,
    pub folder: PathBuf,
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}\nfolder kept: {}", self.text, self.folder.display())
    }
}

/// Runs a round and judges it.
pub fn run(programs: &Programs, round: &Round) -> Result<Report, Failure> {
    let folder = Folder::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime can be made");
    let recorder = Recorder::new(Interval::all(), Writers::OnlyRecorded);
    let judged = runtime.block_on(run_cluster(programs, round, &folder, &recorder));
    runtime.shutdown_background();
    let history = recorder.take();
    let judged = judged.and_then(|(tally, leases)| {
        checker::check(&history, recorder.keys(), Writers::OnlyRecorded)?;
        steady::check_leases(&history)?;
        Ok(Report::of(&history, tally, leases))
    });
    judged.map_err(|text| {
        let folder = folder.keep();
        // A missing history file must not hide the failure itself.
        std::fs::write(folder.join("history.txt"), format!("{round:?}\n{history:#?}")).ok();
        Failure { text, folder }
    })
}

async fn run_cluster(
    programs: &Programs,
    round: &Round,
    folder: &Folder,
    recorder: &Arc<Recorder>,
) -> Result<(Tally, usize), String> {
    let mut random = Random::new(round.seed);
    let mut flags: Vec<String> = vec!["--backend-batch-interval=20ms".to_owned(), MANY_OPERATIONS.to_owned()];
    let logs: &[&str] = if round.short_logs { &SHORT_LOGS } else { &LONG_LOGS };
    flags.extend(logs.iter().map(|flag| (*flag).to_owned()));
    flags.extend(["--bcrypt-cost=4".to_owned(), format!("--strict-reconfig-check={}", round.checks_member_changes)]);
    let setup = Setup {
        binary: programs.server.clone(),
        library: programs.library.clone(),
        flags,
        deaf: (round.plant == Some(PlantedBug::UnsyncedLog)).then_some("/data/member/wal"),
        profile: round.profile,
    };
    let mut cluster = Cluster::bootstrap(round.members, setup, folder.path())?;
    cluster.wait_until_all_serve().await?;
    let mut kvorumctl = why::Tool { program: programs.kvorumctl.clone(), flags: Vec::new() };
    if round.has_authentication {
        cluster.enable_authentication().await?;
        kvorumctl.flags.push(format!("--user={USER}:{PASSWORD}"));
    }
    let leases = Arc::new(AtomicUsize::new(0));
    let workload = start_clients(&cluster, round, recorder, &leases, &mut random);
    let urls = cluster.urls();
    let mut harmless = 0;
    let mut schedule = Schedule::new(&mut cluster, Random::new(random.bits()), Arc::clone(recorder), &round.faults);
    schedule.why = Some((kvorumctl.clone(), round.why_percent));
    let ended = tokio::select! {
        ended = schedule.run(round.length) => ended,
        harm = why::ask_repeatedly(kvorumctl, urls, &mut harmless) => Err(harm),
    };
    let mut tally = std::mem::take(&mut schedule.tally);
    tally.why.harmless = harmless;
    ended?;
    cluster.wait_until_all_serve().await?;
    let revision = finish_clients(workload, &mut cluster).await?;
    tally.databases = judge_members(&mut cluster, revision).await?;
    Ok((tally, leases.load(Ordering::Relaxed)))
}

/// `leases` counts the leases that are not in the history.
fn start_clients(
    cluster: &Cluster,
    round: &Round,
    recorder: &Arc<Recorder>,
    leases: &Arc<AtomicUsize>,
    random: &mut Random,
) -> Workload {
    let mut workload = Workload::new(recorder);
    let plant = round.plant;
    let normal = (round.load.clients * cluster.size()) as u32;
    for number in 0..normal + u32::from(round.load.has_heavy_client) {
        let client =
            Client::new(number, cluster.connect_to_all(), Arc::clone(recorder), Random::new(random.bits()), plant);
        let client = if number == normal { client.heavy() } else { client };
        workload.add_client(|_, stop| client.run(stop));
    }
    for (number, connection) in (steady::FIRST_NUMBER..).zip(cluster.connect_to_all()) {
        let route = Route::User(connection);
        let put_interval = round.load.put_interval;
        workload.add_client(|recorder, stop| SteadyClient { number, route, put_interval, recorder, plant, stop }.run());
    }
    let members = cluster.connect_to_all();
    workload.add_client(|_, stop| clients::grant_leases(members, round.load.leases, Arc::clone(leases), stop));
    // Some move between the members, and one stays at each.
    let moving = (0..MOVING_WATCHERS).map(|_| cluster.connect_to_all());
    let places = moving.chain(cluster.connect_to_all().into_iter().map(|member| vec![member]));
    for (index, members) in (0..).zip(places) {
        let random = Random::new(random.bits());
        workload.add_watcher(|recorder, last| Watcher::new(index, members, recorder, random, plant).run(last));
    }
    workload
}

/// Stops the clients, and waits until the watchers have seen all writes. Returns the last revision.
async fn finish_clients(mut workload: Workload, cluster: &mut Cluster) -> Result<i64, String> {
    workload.stop_clients().await;
    let recorder = Arc::clone(&workload.recorder);
    let mut revision = 0;
    for member in 0..cluster.size() {
        revision = mark_end(&recorder, cluster, member).await?;
    }
    // A second write lets progress notifications go beyond that revision, even for a watch that started too late.
    Ok(tokio::try_join!(workload.stop_watchers(revision, RECOVERY), mark_end(&recorder, cluster, 0))?.1)
}

/// Makes a last write at a member, which all watchers must see, and returns its revision.
async fn mark_end(recorder: &Recorder, cluster: &mut Cluster, member: usize) -> Result<i64, String> {
    let route = Route::User(cluster.connect(member));
    let mut last = None;
    for _ in 0..LAST_PUTS_MAX {
        last = tokio::time::timeout(QUESTION, recorder.ask(CONTROL, &route, put(END_KEY, "end"))).await.ok();
        if let Some(revision) = last.as_ref().and_then(|answer| answer.revision()) {
            return Ok(revision);
        }
        cluster.wait_until_all_serve().await?;
    }
    Err(format!("{} takes no write after all faults have ended: {last:?}", cluster.members[member].name()))
}

/// Checks hashes, tokens, processes and logs of all members. Returns how many database snapshots members received.
async fn judge_members(cluster: &mut Cluster, revision: i64) -> Result<usize, String> {
    // A linearizable read proves that a member has applied all writes.
    cluster.wait_until_all_serve().await?;
    let mut hashes = Vec::new();
    for member in 0..cluster.size() {
        cluster.wait_until_idle(member).await?;
        cluster.check_ended_tokens(member).await?;
        hashes.push((cluster.members[member].name().to_owned(), cluster.hash_kv(member, revision).await?));
    }
    verdict::hashes_agree(&hashes)?;
    cluster.check_alive()?;
    let logs = cluster.members.iter().map(|member| verdict::log_is_clean(&member.log_path()));
    logs.sum()
}

/// The command that repeats a round.
pub fn repeat(round: &Round) -> String {
    format!(
        "cargo xtask faults --profile {} --seed {} --members {} --round-seconds {} --why-percent {} --rounds 1",
        round.profile.name,
        round.seed,
        round.members,
        round.length.as_secs(),
        round.why_percent
    )
}

//! A cluster with members of etcd and Kvorum under maximum load, while leadership moves between the two and leaders are
//! killed. Bugs in the messages between members appear only under such load: when messages queue up, overtake each
//! other, are batched or sent again. Verdicts do not depend on time; the caller decides what to do with a round's
//! violations. Each round has its own history, so its length limits the memory.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_client::{Client, Config};
use kvorum_history::{Interval, Request};
use kvorum_testkit::process::{Cluster, Program, QUICK_ELECTIONS};
use tokio::sync::oneshot;

use crate::random::Random;
use crate::watching::replay;
use crate::workload::checker::Writers;
use crate::workload::counts::Counts;
use crate::workload::recorder::Recorder;
use crate::workload::requests::Route;
use crate::workload::{CONTROL, Workload, put, read};

/// Tasks per member: writers of new keys, and readers and writers of the key that all share.
const WRITERS: usize = 8;
const REGISTER_READERS: usize = 4;
const REGISTER_WRITERS: usize = 1;

const REGISTER: &str = "register";

/// Maximum duration of a request. Requests that a killed leader had accepted are never answered.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause after a failure; while there is no leader, requests may fail at once.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);

/// How long the last read of all keys may take at a member.
const LAST_READ: Duration = Duration::from_secs(30);

/// Time between two changes of the leader, at least and at most.
const CALM_MILLISECONDS: (i64, i64) = (300, 2_000);

/// Every so many leader changes, the leader is killed instead.
const KILL_EVERY: u64 = 3;

/// Maximum time before a killed leader is restarted.
const AWAY_MILLISECONDS_MAX: i64 = 1_500;

/// How often the test checks that all processes are running.
const CHECK: Duration = Duration::from_millis(50);

/// How long members may take to agree on a leader.
const ELECTION: Duration = Duration::from_secs(30);

/// Log lines that indicate a bug.
const BAD_LINES: &[&str] = &[
    "refused a message of a peer",
    "did not send an invalid raft message",
    "data loss",
    "panicked at",
    "panic: ",
    "fatal error: ",
    "\"level\":\"panic\"",
    "\"level\":\"fatal\"",
];

/// Maximum number of characters shown of such a line.
const LINE_CHARACTERS: usize = 400;

/// Statistics of one or more rounds.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub counts: Counts,
    /// How often a member became leader, by its program.
    pub leaders: BTreeMap<&'static str, u64>,
    /// How often a leader was killed, by its program.
    pub kills: BTreeMap<&'static str, u64>,
    pub length: Duration,
    pub violations: Vec<String>,
}

impl Report {
    /// Adds the statistics of another round.
    pub fn add(&mut self, other: &Report) {
        self.counts.writes += other.counts.writes;
        self.counts.reads += other.counts.reads;
        self.counts.in_doubt += other.counts.in_doubt;
        for (error, count) in &other.counts.failed {
            *self.counts.failed.entry(error.clone()).or_default() += count;
        }
        for (sums, counts) in [(&mut self.leaders, &other.leaders), (&mut self.kills, &other.kills)] {
            for (label, count) in counts {
                *sums.entry(label).or_default() += count;
            }
        }
        self.length += other.length;
        self.violations.extend(other.violations.iter().cloned());
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { writes, reads, in_doubt, .. } = self.counts.clone();
        let failed = self.counts.failures();
        let rate = (writes + reads) as f64 / self.length.as_secs_f64();
        write!(formatter, "{writes} writes, {reads} reads ({rate:.0}/s), ")?;
        write!(formatter, "{failed} failed ({in_doubt} writes in doubt); ")?;
        write!(formatter, "new leaders {:?}, leaders killed {:?}; ", self.leaders, self.kills)?;
        write!(formatter, "{} violations", self.violations.len())
    }
}

/// Runs clients and leader changes for `length` on a cluster with one member per program. Returns the report and the
/// cluster, so that its folders and logs are kept if the caller panics.
///
/// # Panics
/// If the cluster cannot be started.
pub async fn run(programs: [&Program; 3], length: Duration, seed: u64) -> (Report, Cluster) {
    let mut cluster = Cluster::bootstrap(&programs, &[QUICK_ELECTIONS]).await;
    let recorder = Recorder::new(Interval::all(), Writers::OnlyRecorded);
    let (stop, stopped) = oneshot::channel();
    // The clients have their own thread, so that this one can block on processes.
    let clients = std::thread::spawn({
        let urls = cluster.urls();
        let recorder = Arc::clone(&recorder);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be made");
        move || runtime.block_on(run_clients(&urls, &recorder, stopped))
    });
    let mut report = Report::default();
    let began = Instant::now();
    let mut changes = LeaderChanges {
        labels: programs.map(|program| program.label),
        cluster: &mut cluster,
        random: Random::new(seed),
    };
    let finished = changes.run(length, &mut report).await;
    report.length = began.elapsed();
    drop(stop);
    clients.join().expect("no client panics");
    report.counts = recorder.counts(0..recorder.now());
    match finished {
        Ok(()) => report.violations = judge(&cluster, &recorder).await,
        Err(violation) => report.violations.push(violation),
    }
    judge_logs(&cluster, &mut report.violations);
    (report, cluster)
}

/// Writes and reads without pauses, over one connection to each member, until `stopped` ends.
async fn run_clients(urls: &[String], recorder: &Arc<Recorder>, stopped: oneshot::Receiver<()>) {
    // Each is given a text that no other request has.
    let kinds: [(usize, fn(String) -> Request); 3] = [
        (WRITERS, |unique| put(format!("written/{unique}"), unique)),
        (REGISTER_WRITERS, |unique| put(REGISTER, unique)),
        (REGISTER_READERS, |_| read(Interval::one(REGISTER))),
    ];
    let mut workload = Workload::new(recorder);
    for (member, url) in (0..).zip(urls) {
        let config = Config::new([url]).request_timeout(REQUEST_TIMEOUT).backoff(FAILURE_PAUSE, 10 * FAILURE_PAUSE);
        let route = Route::Library(Client::lazy(config).expect("members have valid URLs"));
        for (task, request) in kinds.iter().flat_map(|&(tasks, kind)| std::iter::repeat_n(kind, tasks)).enumerate() {
            let route = route.clone();
            workload.add_client(|recorder, stop| async move {
                for number in (0_u64..).take_while(|_| !*stop.borrow()) {
                    let request = request(format!("{member}-{task}/{number:08}"));
                    if recorder.ask(member, &route, request).await.error.is_some() {
                        tokio::time::sleep(FAILURE_PAUSE).await;
                    }
                }
            });
        }
    }
    stopped.await.ok();
    workload.stop_clients().await;
}

/// Compares the members, and checks the history with what each of them holds at its end.
async fn judge(cluster: &Cluster, recorder: &Recorder) -> Vec<String> {
    if let Err(difference) = cluster.compare().await {
        recorder.report(difference);
    }
    for member in &cluster.members {
        let route = Route::Member(member.client().channel());
        recorder.ask_until_done(CONTROL, &route, read(Interval::all()), LAST_READ).await;
    }
    // A watch during the round would slow the members down.
    match replay(&cluster.client(0).channel(), 2..=recorder.newest_revision()).await {
        Ok(events) => recorder.replayed(2, events),
        Err(violation) => recorder.report(violation),
    }
    recorder.check()
}

fn judge_logs(cluster: &Cluster, violations: &mut Vec<String>) {
    for member in &cluster.members {
        let log = member.log();
        let bad: Vec<&str> = log.lines().filter(|line| BAD_LINES.iter().any(|bad| line.contains(bad))).collect();
        if let Some(first) = bad.first() {
            let first: String = first.chars().take(LINE_CHARACTERS).collect();
            violations.push(format!("{} logged {} lines that indicate a bug: {first}", member.name, bad.len()));
        }
    }
}

/// Changes the leader repeatedly.
struct LeaderChanges<'a> {
    cluster: &'a mut Cluster,
    /// The program of each member.
    labels: [&'static str; 3],
    random: Random,
}

impl LeaderChanges<'_> {
    /// Returns an error if a member exits unexpectedly or the members agree on no leader.
    async fn run(&mut self, length: Duration, report: &mut Report) -> Result<(), String> {
        let began = Instant::now();
        let mut last = None;
        for change in 1.. {
            let leader = self.leader().await?;
            if last.replace(leader) != Some(leader) {
                *report.leaders.entry(self.labels[leader]).or_default() += 1;
            }
            let calm = self.random.between(CALM_MILLISECONDS.0, CALM_MILLISECONDS.1);
            self.wait(Duration::from_millis(calm as u64)).await?;
            if began.elapsed() >= length {
                break;
            }
            if change % KILL_EVERY == 0 {
                *report.kills.entry(self.labels[leader]).or_default() += 1;
                self.kill(leader).await?;
            } else {
                self.transfer_leadership(leader).await;
            }
        }
        Ok(())
    }

    /// Asks the leader to transfer leadership to a member of the other program. If it refuses or fails, the leader
    /// stays.
    async fn transfer_leadership(&mut self, leader: usize) {
        let others = (0..self.labels.len()).filter(|index| self.labels[*index] != self.labels[leader]);
        let successor = self.random.pick(&others.collect::<Vec<_>>());
        let target_id = self.cluster.members[successor].id;
        let request = kvorum_api::etcdserverpb::MoveLeaderRequest { target_id };
        self.cluster.client(leader).maintenance().move_leader(request).await.ok();
    }

    async fn kill(&mut self, leader: usize) -> Result<(), String> {
        self.cluster.members[leader].kill();
        let away = self.random.between(0, AWAY_MILLISECONDS_MAX);
        tokio::time::sleep(Duration::from_millis(away as u64)).await;
        let member = &mut self.cluster.members[leader];
        member.restart().map(drop).map_err(|error| format!("{} does not restart: {error}", member.name))
    }

    async fn leader(&mut self) -> Result<usize, String> {
        let began = Instant::now();
        loop {
            self.check_processes()?;
            match self.cluster.agreed_leader().await {
                Ok(leader) => return Ok(leader),
                Err(status) if began.elapsed() > ELECTION => return Err(format!("no leader: {}", status.message())),
                Err(_) => tokio::time::sleep(CHECK).await,
            }
        }
    }

    async fn wait(&mut self, time: Duration) -> Result<(), String> {
        let began = Instant::now();
        while began.elapsed() < time {
            self.check_processes()?;
            tokio::time::sleep(CHECK).await;
        }
        Ok(())
    }

    fn check_processes(&mut self) -> Result<(), String> {
        for member in &mut self.cluster.members {
            if !member.is_running() {
                let code = member.wait()?;
                return Err(format!("{} exited unexpectedly with {code:?}", member.name));
            }
        }
        Ok(())
    }
}

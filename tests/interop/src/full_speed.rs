//! A cluster with members of etcd and Kvorum under maximum load, while leadership moves between the two and leaders are
//! killed. Bugs in the messages between members appear only under such load: when messages queue up, overtake each
//! other, are batched or sent again. Verdicts do not depend on time; the caller decides what to do with a round's
//! violations.

pub mod clients;

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use self::clients::{Counts, Workload, missing};
use crate::random::Random;
use kvorum_testkit::process::{Cluster, Program};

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
        self.counts.unknown += other.counts.unknown;
        self.counts.failed += other.counts.failed;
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
        let Counts { writes, reads, unknown, failed } = self.counts;
        let rate = (writes + reads) as f64 / self.length.as_secs_f64();
        write!(formatter, "{writes} writes, {reads} reads ({rate:.0}/s), ")?;
        write!(formatter, "{unknown} writes of unknown outcome, {failed} other failures; ")?;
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
    let mut cluster = Cluster::bootstrap(&programs, &[]).await;
    let urls: Vec<String> = cluster.members.iter().map(|member| member.url().to_owned()).collect();
    let workload = Workload::start(urls);
    let mut report = Report::default();
    let began = Instant::now();
    let mut changes = LeaderChanges {
        labels: programs.map(|program| program.label),
        cluster: &mut cluster,
        random: Random::new(seed),
    };
    let finished = changes.run(length, &workload, &mut report).await;
    report.length = began.elapsed();
    let seen = workload.finish();
    report.counts = seen.counts;
    report.violations = seen.violations;
    match finished {
        Ok(()) => judge(&cluster, &seen.acknowledged, &mut report.violations).await,
        Err(violation) => report.violations.push(violation),
    }
    judge_logs(&cluster, &mut report.violations);
    (report, cluster)
}

/// Checks that every member has all acknowledged writes, and that all members have the same data.
async fn judge(cluster: &Cluster, acknowledged: &clients::Acknowledged, violations: &mut Vec<String>) {
    if let Err(difference) = cluster.compare().await {
        violations.push(difference);
    }
    for member in &cluster.members {
        match missing(member.url(), acknowledged).await {
            Ok(missing) if missing.is_empty() => {}
            Ok(missing) => violations.push(format!(
                "{} has lost {} acknowledged writes: {}",
                member.name,
                missing.len(),
                missing[0]
            )),
            Err(error) => violations.push(format!("{} does not answer: {error}", member.name)),
        }
    }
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
    /// Ends early after a violation. Returns an error if a member exits unexpectedly or the members agree on no leader.
    async fn run(&mut self, length: Duration, workload: &Workload, report: &mut Report) -> Result<(), String> {
        let began = Instant::now();
        let mut last = None;
        for change in 1.. {
            let leader = self.leader().await?;
            if last.replace(leader) != Some(leader) {
                *report.leaders.entry(self.labels[leader]).or_default() += 1;
            }
            let calm = self.random.between(CALM_MILLISECONDS.0, CALM_MILLISECONDS.1);
            self.wait(Duration::from_millis(calm as u64)).await?;
            if began.elapsed() >= length || workload.has_violations() {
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

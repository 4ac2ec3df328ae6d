//! Migrates a live cluster from etcd to Kvorum and back while clients work: in place, on the same data directories, and
//! by replacing members. TLS and authentication are enabled. The operator's steps are performed by the script
//! `docs/migrate.sh`.
//!
//! No acknowledged write, no watch event and no lease may be lost, and no event repeated; otherwise [`run`] fails.
//! Failed requests are counted, and compared with those of the same steps on a cluster that stays with etcd.

pub(crate) mod clients;
mod site;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use kvorum_client::Client;
use kvorum_testkit::tools;

pub use clients::Counts;
use clients::{END, PARKED_SECONDS, PREFIX, SeenEvent, Shared};
use site::{ROOT, Site, USER};

/// The two programs to migrate between.
#[derive(Clone, Debug)]
pub struct Programs {
    pub kvorum: PathBuf,
    pub etcd: PathBuf,
}

/// One way to change all three members, one after another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// For comparison: etcd is stopped and started again, in place.
    EtcdRestarts,
    /// etcd is stopped and Kvorum is started on its data.
    TakeOver,
    /// Kvorum is stopped and started again.
    KvorumRestarts,
    /// Kvorum is stopped, its data are exported, and etcd is started on them.
    GiveBack,
    /// For comparison: etcd members are replaced by new etcd members.
    EtcdReplaced,
    /// etcd members are replaced by Kvorum members.
    ReplacedByKvorum,
    /// Kvorum members are replaced by etcd members.
    ReplacedByEtcd,
}

impl Step {
    /// An order in which each step can start from the result of the previous one.
    pub const ALL: [Step; 7] = [
        Step::EtcdRestarts,
        Step::TakeOver,
        Step::KvorumRestarts,
        Step::GiveBack,
        Step::EtcdReplaced,
        Step::ReplacedByKvorum,
        Step::ReplacedByEtcd,
    ];

    pub fn is_in_place(self) -> bool {
        matches!(self, Step::EtcdRestarts | Step::TakeOver | Step::KvorumRestarts | Step::GiveBack)
    }

    fn is_to_kvorum(self) -> bool {
        matches!(self, Step::TakeOver | Step::KvorumRestarts | Step::ReplacedByKvorum)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Step::EtcdRestarts => "etcd stopped, etcd started (for comparison)",
            Step::TakeOver => "etcd stopped, Kvorum started on its data",
            Step::KvorumRestarts => "Kvorum stopped, Kvorum started",
            Step::GiveBack => "Kvorum stopped, data exported, etcd started on them",
            Step::EtcdReplaced => "etcd's members replaced by etcd's (for comparison)",
            Step::ReplacedByKvorum => "etcd's members replaced by Kvorum's",
            Step::ReplacedByEtcd => "Kvorum's members replaced by etcd's",
        })
    }
}

/// The load during a migration.
#[derive(Clone, Debug)]
pub struct Pace {
    pub writers: usize,
    /// Pause between two requests of a writer.
    pub pause: Duration,
    pub watchers: usize,
    pub leases: usize,
    /// TTL of the leases: much longer than a cluster is without a leader, even on a machine that sometimes stalls.
    pub lease_seconds: i64,
    /// Time with load before and after each change of a member.
    pub calm: Duration,
}

/// A migration to run.
#[derive(Clone, Debug)]
pub struct Migration {
    pub programs: Programs,
    pub steps: Vec<Step>,
    pub pace: Pace,
    /// Flags for all members, besides those for addresses and certificates.
    pub flags: Vec<String>,
}

/// What a step cost.
#[derive(Clone, Debug)]
pub struct Report {
    pub step: Step,
    pub counts: Counts,
    pub took: Duration,
    /// New members to which the leader sent a database snapshot, not only entries.
    pub databases_received: usize,
}

/// The results of a migration.
#[derive(Clone, Debug, Default)]
pub struct Reports {
    pub steps: Vec<Report>,
    /// Events in the history; each watcher has seen all of them once and in order.
    pub events: usize,
    pub watchers: usize,
    pub leases: usize,
}

/// Runs a migration.
///
/// # Errors
/// What was lost, repeated or wrong, with the clients' statistics.
///
/// # Panics
/// If a member does not start, or the operator's script fails.
pub async fn run(migration: &Migration) -> Result<Reports, String> {
    let Migration { programs, pace, .. } = migration;
    // Building them may take minutes, in which the clients of this thread could not renew their leases.
    let _ = (tools::kvorumctl(), tools::kvorumutl());
    let mut site = Site::bootstrap(programs, &migration.flags).await;
    let control = site.client(USER).await;
    let shared = Shared::new();
    let parked = control.lease().grant(PARKED_SECONDS).await.map_err(|error| error.to_string())?;
    let put = control.put(format!("{PREFIX}parked"), "here").with_lease(parked.id).await;
    let first = put.map_err(|error| error.to_string())?.header.unwrap_or_default().revision + 1;

    let (mut writers, mut watchers, mut holders) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..pace.watchers {
        watchers.push(tokio::spawn(clients::watch(site.client(USER).await, shared.clone(), first)));
    }
    for number in 0..pace.leases {
        holders.push(clients::hold(number, pace.lease_seconds, site.client(USER).await, shared.clone()));
    }
    for number in 0..pace.writers {
        writers.push(tokio::spawn(clients::write(number, site.client(USER).await, shared.clone(), pace.pause)));
    }
    tokio::time::sleep(pace.calm).await;
    let mut reports = Reports { watchers: pace.watchers, leases: pace.leases, ..Reports::default() };
    let mut numbered = Vec::new();
    for &step in &migration.steps {
        let began = Instant::now();
        let number = shared.next_step();
        let databases_received = go(&mut site, programs, step, pace.calm).await;
        let report = Report { step, counts: Counts::default(), took: began.elapsed(), databases_received };
        numbered.push((number, report));
        match clients::held(&control).await {
            Ok(count) if count == pace.leases => {}
            other => shared.report_violation(format!(
                "after {step:?}, of {} keys with leases, this number remains: {other:?}",
                pace.leases
            )),
        }
    }
    shared.end();
    let mut acknowledged = Vec::new();
    for writer in writers {
        acknowledged.extend(writer.await.expect("a writer does not panic"));
    }
    for holder in holders {
        holder.await.expect("a holder does not panic");
    }
    reports.steps =
        numbered.into_iter().map(|(number, report)| Report { counts: shared.counts(number), ..report }).collect();
    let history = finish(&site, &control, first, &shared, parked.id).await?;
    for watcher in watchers {
        let told = watcher.await.expect("a watcher does not panic");
        compare(&told, &history, &shared);
    }
    reports.events = history.len();
    judge(&history, &acknowledged, &shared);
    let wrong = shared.take_violations();
    if wrong.is_empty() { Ok(reports) } else { Err(format!("{}\n{reports}", wrong.join("\n"))) }
}

/// Changes one member after another. Returns how many new members received a database snapshot.
async fn go(site: &mut Site, programs: &Programs, step: Step, calm: Duration) -> usize {
    let binary = if step.is_to_kvorum() { &programs.kvorum } else { &programs.etcd };
    let mut databases_received = 0;
    for index in 0..site.slots.len() {
        if step.is_in_place() {
            site.in_place(index, binary, step == Step::GiveBack).await;
        } else {
            site.replace(0, binary).await;
            let log = site.slots.last().expect("the new member").log().await;
            assert!(step.is_to_kvorum() || log.contains("published local member"), "the new member joined: {log}");
            databases_received += usize::from(log.contains("received and saved database snapshot"));
        }
        tokio::time::sleep(calm).await;
    }
    for slot in &site.slots {
        let log = slot.log().await;
        let took_over = log.contains("took over the data of etcd");
        assert!(step != Step::TakeOver || took_over, "{} took over", slot.name);
    }
    databases_received
}

/// Makes the last write and returns the whole history, as a new watcher sees it.
async fn finish(
    site: &Site,
    control: &Client,
    first: i64,
    shared: &std::sync::Arc<Shared>,
    parked: i64,
) -> Result<Vec<SeenEvent>, String> {
    let lease = control.lease().time_to_live(parked).with_keys().await.map_err(|error| error.to_string())?;
    if lease.granted_ttl != PARKED_SECONDS || lease.ttl <= 0 || lease.keys.len() != 1 {
        shared.report_violation(format!("the lease without renewals: {lease:?}"));
    }
    // Safe to repeat, because it writes the same value.
    let last = control.put(END, "").at_least_once().await.map_err(|error| error.to_string())?;
    let history = clients::watch(site.client(ROOT).await, shared.clone(), first).await;
    let hashes = site.hashes(last.header.unwrap_or_default().revision).await;
    if hashes.iter().any(|hash| *hash != hashes[0]) {
        shared.report_violation(format!("members hold different data: {hashes:?}"));
    }
    Ok(history)
}

/// Checks that a watcher has seen each event of the history once and in order.
fn compare(told: &[SeenEvent], history: &[SeenEvent], shared: &Shared) {
    let mut seen = BTreeMap::<&SeenEvent, usize>::new();
    for event in told {
        *seen.entry(event).or_default() += 1;
    }
    let repeated = seen.values().map(|count| count - 1).sum::<usize>();
    let lost = history.iter().filter(|event| !seen.contains_key(event)).count();
    if told != history {
        shared.report_violation(format!("of {} events, a watch lost {lost} and repeated {repeated}", history.len()));
    }
}

/// Checks that every acknowledged write is in the history.
fn judge(history: &[SeenEvent], acknowledged: &[SeenEvent], shared: &Shared) {
    let known: std::collections::BTreeSet<&SeenEvent> = history.iter().collect();
    let lost: Vec<&SeenEvent> = acknowledged.iter().filter(|write| !known.contains(write)).collect();
    if !lost.is_empty() {
        shared.report_violation(format!("{} acknowledged writes are lost, the first is {:?}", lost.len(), lost[0]));
    }
}

impl fmt::Display for Reports {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Report { step, counts, took, .. } in &self.steps {
            let Counts { writes, reads, failed, in_doubt, longest_pause, slowest, .. } = counts;
            writeln!(
                formatter,
                "{step:?}: {writes} writes, {reads} reads, {} failed ({in_doubt} in doubt), longest pause {longest_pause:.1?}, \
                 slowest {slowest:.1?}, took {took:.1?} {failed:?}",
                counts.failures(),
            )?;
        }
        write!(formatter, "{} events for each of {} watchers, {} leases", self.events, self.watchers, self.leases)
    }
}

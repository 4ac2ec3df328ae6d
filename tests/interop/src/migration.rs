//! Migrates a live cluster from etcd to Kvorum and back while clients work: in place, on the same data directories, and
//! by replacing members. TLS and authentication are enabled. The operator's steps are performed by the script
//! `docs/migrate.sh`.
//!
//! No acknowledged write, no watch event and no lease may be lost, and no event repeated; otherwise [`run`] fails.
//! Failed requests are counted, and compared with those of the same steps on a cluster that stays with etcd.

mod site;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_client::{Client, LeaseGuard};
use kvorum_history::{Outcome, Reply, Request};
use kvorum_testkit::tools;

use crate::workload::checker::Writers;
use crate::workload::clients::{WatchEnd, Writer, watch};
use crate::workload::counts::Counts;
use crate::workload::recorder::Recorder;
use crate::workload::requests::{Answer, Route};
use crate::workload::{CONTROL, Stop, Workload, prefix};
use site::{PREFIX, ROOT, Site, USER};

/// Every so many writes, a key is deleted.
const DELETE_EVERY: usize = 11;

/// TTL of a lease that nobody renews, which must still exist at the end.
const PARKED_SECONDS: i64 = 3_600;

/// How long a client's last requests may take, and a watcher to catch up.
const CATCH_UP: Duration = Duration::from_secs(60);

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
    let recorder = Recorder::new(prefix(PREFIX), Writers::OnlyRecorded);
    let parked = lease_key(&control, &recorder, "parked", PARKED_SECONDS).await.release();
    let mut workload = Workload::new(&recorder);
    for _ in 0..pace.watchers {
        let client = site.client(USER).await;
        workload.add_watcher(|recorder, last| watch(client, WatchEnd::Violation, recorder, last));
    }
    for number in 0..pace.leases {
        let guard = lease_key(&site.client(USER).await, &recorder, &format!("held/{number}"), pace.lease_seconds).await;
        workload.add_client(|recorder, stop| hold(guard, recorder, stop));
    }
    let writer = Writer { pause: pace.pause, reads_first: false, delete_every: DELETE_EVERY, patience: CATCH_UP };
    for number in 0..pace.writers as u32 {
        let client = site.client(USER).await;
        workload.add_client(|recorder, stop| writer.run(number, client, recorder, stop));
    }
    tokio::time::sleep(pace.calm).await;
    let mut steps = Vec::new();
    for &step in &migration.steps {
        let began = Instant::now();
        let first = recorder.now();
        let databases_received = go(&mut site, programs, step, pace.calm).await;
        let report = Report { step, counts: Counts::default(), took: began.elapsed(), databases_received };
        let held = control.get(format!("{PREFIX}held/")).prefix().await.map(|answer| answer.kvs.len());
        if held.as_ref().ok() != Some(&pace.leases) {
            recorder
                .report(format!("after {step:?}, of {} keys with leases, this number remains: {held:?}", pace.leases));
        }
        steps.push((first..recorder.now(), report));
    }
    workload.stop_clients().await;
    let steps =
        steps.into_iter().map(|(period, report)| Report { counts: recorder.counts(period), ..report }).collect();
    let lease = control.lease().time_to_live(parked).with_keys().await.map_err(|error| error.to_string())?;
    if lease.granted_ttl != PARKED_SECONDS || lease.ttl <= 0 || lease.keys.len() != 1 {
        recorder.report(format!("the lease without renewals: {lease:?}"));
    }
    // The members that remain must have the whole history, too.
    let root = site.client(ROOT).await;
    workload.add_watcher(|recorder, last| watch(root, WatchEnd::Violation, recorder, last));
    let last = workload.finish(&Route::Library(control), site::REQUEST, CATCH_UP).await.unwrap_or(0);
    let hashes = site.hashes(last).await;
    if hashes.iter().any(|hash| *hash != hashes[0]) {
        recorder.report(format!("members hold different data: {hashes:?}"));
    }
    // The first revision has no event, and each later one has one.
    let reports = Reports { steps, events: (last - 1).max(0) as usize, watchers: pace.watchers, leases: pace.leases };
    let wrong = recorder.check();
    if wrong.is_empty() { Ok(reports) } else { Err(format!("{}\n{reports}", wrong.join("\n"))) }
}

/// Puts a key with a new lease, which the client library keeps alive.
async fn lease_key(client: &Client, recorder: &Recorder, name: &str, ttl_seconds: i64) -> LeaseGuard {
    let grant = recorder.call(CONTROL, Request::LeaseGrant { id: 0, ttl_seconds });
    let guard = client.lease().hold(ttl_seconds).await.expect("a lease is granted before the migration");
    let lease = guard.id().0;
    let granted = Outcome::Done { revision: 0, reply: Reply::LeaseGrant { ttl_seconds } };
    recorder.answer(grant, Answer { lease: Some(lease), ..granted.into() });
    let put = Request::Put { key: format!("{PREFIX}{name}").into(), value: "here".into(), lease };
    let answer = recorder.ask(CONTROL, &Route::Library(client.clone()), put).await;
    assert_eq!(answer.error, None, "a key is put before the migration");
    guard
}

/// Keeps a lease until the clients stop.
async fn hold(guard: LeaseGuard, recorder: Arc<Recorder>, mut stop: Stop) {
    tokio::select! {
        end = guard.lost() => recorder.report(format!("lease {} was lost: {end}", guard.id())),
        _ = stop.changed() => {}
    }
}

/// Changes one member after another. Returns how many new members received a database snapshot.
async fn go(site: &mut Site, programs: &Programs, step: Step, calm: Duration) -> usize {
    let binary = if step.is_to_kvorum() { &programs.kvorum } else { &programs.etcd };
    let mut databases_received = 0;
    for index in 0..site.cluster.size() {
        if step.is_in_place() {
            site.in_place(index, binary, step == Step::GiveBack).await;
        } else {
            site.replace(0, binary).await;
            let log = site.cluster.members.last().expect("the new member").log();
            assert!(step.is_to_kvorum() || log.contains("published local member"), "the new member joined: {log}");
            databases_received += usize::from(log.contains("received and saved database snapshot"));
        }
        tokio::time::sleep(calm).await;
    }
    for member in &site.cluster.members {
        let log = member.log();
        let took_over = log.contains("took over the data of etcd");
        assert!(step != Step::TakeOver || took_over, "{} took over", member.name);
    }
    databases_received
}

impl fmt::Display for Reports {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Report { step, counts, took, .. } in &self.steps {
            writeln!(formatter, "{step:?} took {took:.1?}: {counts}")?;
        }
        write!(formatter, "{} events for each of {} watchers, {} leases", self.events, self.watchers, self.leases)
    }
}

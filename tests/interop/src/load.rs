//! Keeps a cluster busy from several tasks that send each request to another member: puts, transactions, deletes,
//! reads, leases, compactions. The cluster may hold data already, but nobody else may write while the load runs.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_api::etcdserverpb as pb;
use kvorum_client::Config;
use kvorum_history::{Compare, Interval, Model, Outcome, Relation, Reply, Request, StoreError, Target};
use kvorum_testkit::Client;
use kvorum_testkit::wait::LONG;

use crate::random::Random;
use crate::workload::checker::Writers;
use crate::workload::clients::{self, WatchEnd};
use crate::workload::counts::Counts;
use crate::workload::recorder::Recorder;
use crate::workload::requests::{Answer, Route};
use crate::workload::{CONTROL, Stop, Workload, prefix, put, read};

const PREFIX: &str = "load/";

/// Concurrent tasks.
const TASKS: u32 = 12;

/// Keys per task.
const KEYS: usize = 16;

/// Revisions that a compaction keeps.
const HISTORY: i64 = 200;

/// TTL of leases that must expire during the test, and of those that must not.
const SHORT_TTL_SECONDS: i64 = 2;
const LONG_TTL_SECONDS: i64 = 3_000;

/// How long leases may take to expire after the last operation; a leader change restarts their TTL.
const EXPIRY: Duration = Duration::from_secs(120);

/// How much a load sends.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// So many operations without pauses. The cluster is healthy: none may fail.
    Operations(u64),
    /// Until it is finished, with this pause between two operations of a task. Members may be down or without a leader.
    Light(Duration),
}

/// A running load.
pub struct Load {
    shared: Arc<Shared>,
    workload: Workload,
    watcher: kvorum_client::Client,
}

struct Shared {
    members: Mutex<Vec<Client>>,
    pace: Pace,
    begun: AtomicU64,
    compacted: AtomicI64,
    /// Leases that must expire.
    short: Mutex<BTreeSet<i64>>,
}

/// Runs so many operations at these members of a healthy cluster, like [`Load::finish`].
pub async fn run(urls: &[String], seed: u64, operations: u64) -> Counts {
    Load::start(urls, seed, Pace::Operations(operations)).await.finish().await
}

impl Load {
    /// # Panics
    /// If the first member does not answer.
    pub async fn start(urls: &[String], seed: u64, pace: Pace) -> Load {
        let members: Vec<Client> = urls.iter().map(|url| Client::new(url)).collect();
        let recorder = Recorder::new(prefix(PREFIX), Writers::OnlyRecorded);
        // An earlier load may have left keys.
        match Route::Member(members[0].channel()).send(&read(prefix(PREFIX))).await {
            Answer { outcome: Outcome::Done { revision, reply: Reply::Range { kvs } }, .. } => {
                recorder.begin_at(Model::at(revision, &kvs));
            }
            failed => panic!("the first read: {failed:?}"),
        }
        let members = Mutex::new(members);
        let begun = AtomicU64::new(0);
        let compacted = AtomicI64::new(0);
        let shared = Arc::new(Shared { members, pace, begun, compacted, short: Mutex::default() });
        let watcher = kvorum_client::Client::lazy(Config::new(urls.to_vec())).expect("members have valid URLs");
        let mut workload = Workload::new(&recorder);
        workload.add_watcher(|recorder, last| clients::watch(watcher.clone(), WatchEnd::Expected, recorder, last));
        for number in 0..TASKS {
            let random = Random::new(seed.wrapping_mul(1_000).wrapping_add(number.into()));
            let load = Arc::clone(&shared);
            let values = vec![Bytes::new(); KEYS];
            workload.add_client(|recorder, stop| {
                Task { load, recorder, number, random, values, long: Vec::new(), short: None }.run(stop)
            });
        }
        Load { shared, workload, watcher }
    }

    /// Sends further requests to these members.
    pub fn set_members(&self, urls: &[String]) {
        *self.shared.members.lock().expect("no panic") = urls.iter().map(|url| Client::new(url)).collect();
        self.watcher.connection().set_endpoints(urls.to_vec()).expect("members have valid URLs");
    }

    /// Waits for the last operations and until the short leases have expired, then checks the history.
    ///
    /// # Panics
    /// If a response is wrong, or a lease does not expire.
    pub async fn finish(mut self) -> Counts {
        self.workload.stop_clients().await;
        let recorder = Arc::clone(&self.workload.recorder);
        let counts = recorder.counts(0..recorder.now());
        let member = self.shared.members.lock().expect("no panic")[0].clone();
        let route = Route::Member(member.channel());
        // After a linearizable read, the member knows all leases.
        recorder.ask_until_done(CONTROL, &route, read(prefix(PREFIX)), LONG).await;
        let short = self.shared.short.lock().expect("no panic").clone();
        wait_for_expiry(&member, &short).await;
        self.workload.finish(&route, LONG, LONG).await;
        let violations = recorder.check();
        assert!(violations.is_empty(), "{}", violations.join("\n"));
        counts
    }
}

async fn wait_for_expiry(member: &Client, short: &BTreeSet<i64>) {
    let began = Instant::now();
    loop {
        if let Ok(there) = member.lease().lease_leases(pb::LeaseLeasesRequest {}).await {
            let left = there.get_ref().leases.iter().filter(|lease| short.contains(&lease.id)).count();
            if left == 0 {
                return;
            }
            assert!(began.elapsed() < EXPIRY, "{left} of {} leases have not expired", short.len());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

struct Task {
    load: Arc<Shared>,
    recorder: Arc<Recorder>,
    number: u32,
    random: Random,
    /// What was last written to each key, so that most transactions succeed.
    values: Vec<Bytes>,
    /// Leases that must not expire.
    long: Vec<i64>,
    /// The newest lease that must expire.
    short: Option<i64>,
}

impl Task {
    async fn run(mut self, stop: Stop) {
        loop {
            match self.load.pace {
                Pace::Operations(all) if self.load.begun.fetch_add(1, Ordering::Relaxed) < all => {}
                Pace::Light(pause) if !*stop.borrow() => tokio::time::sleep(pause).await,
                _ => break,
            }
            self.act().await;
        }
        for index in 0..KEYS {
            self.ask(read(Interval::one(self.key(index)))).await;
        }
    }

    async fn act(&mut self) {
        let index = self.random.below(KEYS);
        let leases: Vec<i64> = self.long.iter().copied().chain(self.short).collect();
        let request = match self.random.below(100) {
            0..40 => {
                self.values[index] = self.next_value();
                put(self.key(index), self.values[index].clone())
            }
            40..52 => return self.transact(index).await,
            52..60 => match (index + self.random.below(3)).min(KEYS) {
                end if end > index => Request::Delete(Interval { key: self.key(index), range_end: self.key(end) }),
                _ => return,
            },
            60..80 => read(Interval::one(self.key(index))),
            80..85 => return self.grant().await,
            85..90 if !leases.is_empty() => {
                let key = format!("{PREFIX}leased{}/{index}", self.number).into();
                Request::Put { key, value: self.next_value(), lease: self.random.pick(&leases) }
            }
            90..96 if !leases.is_empty() => return self.keep_alive(&leases).await,
            96..98 if self.long.len() > 2 => Request::LeaseRevoke { id: self.long.remove(0) },
            98.. => return self.compact().await,
            _ => return,
        };
        self.ask(request).await;
    }

    fn key(&self, index: usize) -> Bytes {
        format!("{PREFIX}task{}/{index:02}", self.number).into()
    }

    fn next_value(&mut self) -> Bytes {
        format!("{} {}", self.recorder.now(), "x".repeat(self.random.below(300))).into()
    }

    fn any_member(&mut self) -> Client {
        self.random.pick(&self.load.members.lock().expect("no panic"))
    }

    async fn ask(&mut self, request: Request) -> Answer {
        let route = Route::Member(self.any_member().channel());
        let answer = self.recorder.ask(self.number, &route, request).await;
        self.accept(&answer);
        answer
    }

    fn accept(&self, answer: &Answer) {
        let is_normal = answer.error.is_none() || answer.outcome == Outcome::Refused(StoreError::LeaseNotFound);
        assert!(is_normal || matches!(self.load.pace, Pace::Light(_)), "task {}: {answer:?}", self.number);
    }

    /// If the key still has its last value, writes it and another key, deletes a third, and reads its own write.
    async fn transact(&mut self, index: usize) {
        let [key, other, third] = [0, 1, 2].map(|offset| self.key((index + offset) % KEYS));
        let first = self.next_value();
        let second = self.next_value();
        let target = Target::Value(self.values[index].clone());
        let compares = vec![Compare { key: key.clone(), relation: Relation::Equal, target }];
        let success = vec![
            put(key, first.clone()),
            put(other.clone(), second.clone()),
            Request::Delete(Interval::one(third)),
            read(Interval::one(other)),
        ];
        let answer = self.ask(Request::Txn { compares, success, failure: Vec::new() }).await;
        if let Outcome::Done { reply: Reply::Txn { succeeded: true, .. }, .. } = answer.outcome {
            self.values[index] = first;
            self.values[(index + 1) % KEYS] = second;
        }
    }

    async fn grant(&mut self) {
        let is_short = self.random.chance(50);
        let ttl_seconds = if is_short { SHORT_TTL_SECONDS } else { LONG_TTL_SECONDS };
        let id = if self.random.chance(50) { 0 } else { self.random.between(1, i64::MAX) };
        let Some(id) = self.ask(Request::LeaseGrant { id, ttl_seconds }).await.lease else { return };
        if is_short {
            self.short = Some(id);
            self.load.short.lock().expect("no panic").insert(id);
        } else {
            self.long.push(id);
        }
    }

    async fn keep_alive(&mut self, leases: &[i64]) {
        let id = self.random.pick(leases);
        if self.short == Some(id) {
            // Not recorded: around a change of its leader, etcd may confirm the renewal of a lease that is about to be
            // revoked.
            let answer = Route::Member(self.any_member().channel()).send(&Request::LeaseKeepAlive { id }).await;
            self.accept(&answer);
        } else {
            self.ask(Request::LeaseKeepAlive { id }).await;
        }
    }

    async fn compact(&mut self) {
        let revision = (self.recorder.newest_revision() - HISTORY).min(self.recorder.watched_revision());
        if revision > 0 && self.load.compacted.fetch_max(revision, Ordering::Relaxed) < revision {
            let compacted = self.any_member().compact(revision, self.random.chance(30)).await;
            // A later compaction may come first.
            let failure = compacted.err().filter(|status| status.code() != tonic::Code::OutOfRange);
            assert!(failure.is_none() || matches!(self.load.pace, Pace::Light(_)), "compaction: {failure:?}");
        }
    }
}

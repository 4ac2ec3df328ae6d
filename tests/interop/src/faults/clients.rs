//! Clients under faults: each sends one request after another, to changing members, with short timeouts, and records
//! the outcome. They judge nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use kvorum_api::etcdserverpb::LeaseGrantRequest;
use kvorum_api::etcdserverpb::lease_client::LeaseClient;
use kvorum_history::{Compare, Interval, Outcome, Relation, Request, Target};
use tonic::transport::{Channel, Endpoint};

use super::plant::PlantedBug;
use crate::random::Random;
use crate::workload::Stop;
use crate::workload::login::Connection;
use crate::workload::recorder::Recorder;
use crate::workload::requests::Route;

/// Few, so that clients use the same keys.
const KEYS: usize = 6;

/// Shortest and longest TTL; the minimum in etcd is one and a half election timeouts.
const LEASE_SECONDS: (i64, i64) = (3, 6);

/// How long a client waits for a response, in milliseconds, with cumulative percentages: sometimes too briefly to
/// receive it, sometimes longer than a member's own timeout.
const PATIENCE_MILLISECONDS: [(usize, i64, i64); 3] = [(5, 50, 500), (25, 6_000, 9_000), (100, 1_000, 3_000)];

/// The longest pause between two requests, and after one that failed.
const PAUSE_MILLISECONDS_MAX: i64 = 25;
const FAILED_PAUSE_MILLISECONDS_MAX: i64 = 200;

/// How long a connection may take to come about.
const CONNECT_PATIENCE: Duration = Duration::from_secs(2);

/// Padding of the largest values.
const VALUE_BYTES_MAX: usize = 2_000;

/// Keys that the heavy client writes and deletes in one request each; they sort after all other keys.
const MANY_KEYS: usize = 1_000;

/// How often a transaction of the heavy client reads all of them.
const READS: usize = 10;

/// The heavy client's longest pause between two requests.
const MANY_KEYS_PAUSE_MILLISECONDS_MAX: i64 = 800;

/// Concurrent lease grants of the client that fills the cluster with leases.
const GRANTS: usize = 1_024;

const FAILED_GRANT_PAUSE: Duration = Duration::from_millis(100);

/// None of those leases expires within a round.
const LONG_LEASE_SECONDS: i64 = 3_600;

/// A channel that connects at the first call.
pub fn channel(url: &str) -> Channel {
    let endpoint = Endpoint::from_shared(url.to_owned()).expect("members have valid URLs");
    endpoint.connect_timeout(CONNECT_PATIENCE).connect_lazy()
}

/// One client.
pub struct Client {
    pub number: u32,
    pub recorder: Arc<Recorder>,
    pub random: Random,
    /// One for each member.
    pub routes: Vec<Route>,
    pub plant: Option<PlantedBug>,
    /// Whether each request touches many keys.
    is_heavy: bool,
    leases: Vec<i64>,
    counter: i64,
}

impl Client {
    pub fn new(
        number: u32,
        members: Vec<Connection>,
        recorder: Arc<Recorder>,
        random: Random,
        plant: Option<PlantedBug>,
    ) -> Self {
        let routes = members.into_iter().map(Route::User).collect();
        Client { number, recorder, random, routes, plant, is_heavy: false, leases: Vec::new(), counter: 0 }
    }

    /// Makes every request touch many keys.
    pub fn heavy(self) -> Self {
        Client { is_heavy: true, ..self }
    }

    /// Sends requests until `stop` is set, and waits for the last one.
    pub async fn run(mut self, stop: Stop) {
        let mut member = self.number as usize % self.routes.len();
        while !*stop.borrow() {
            let request = if self.is_heavy { self.next_heavy_request() } else { self.next_request() };
            let failed = self.ask(member, request).await;
            if failed || self.random.chance(20) {
                member = self.random.below(self.routes.len());
            }
            let longest = match (failed, self.is_heavy) {
                (true, _) => FAILED_PAUSE_MILLISECONDS_MAX,
                (false, true) => MANY_KEYS_PAUSE_MILLISECONDS_MAX,
                (false, false) => PAUSE_MILLISECONDS_MAX,
            };
            let pause = self.random.between(0, longest);
            tokio::time::sleep(Duration::from_millis(pause.unsigned_abs())).await;
        }
    }

    /// Sends a request and records the outcome. Returns whether it failed.
    async fn ask(&mut self, member: usize, request: Request) -> bool {
        let drawn = self.random.below(100);
        let band = PATIENCE_MILLISECONDS.iter().find(|(percent, _, _)| drawn < *percent);
        let (_, shortest, longest) = band.expect("the last band has all percents");
        let patience = Duration::from_millis(self.random.between(*shortest, *longest).unsigned_abs());
        let operation = self.recorder.call(self.number, request.clone());
        let outcome = self.send(member, &request, patience).await;
        if let Outcome::Refused(_) = outcome
            && let Request::LeaseKeepAlive { id } | Request::Put { lease: id, .. } = request
        {
            self.leases.retain(|lease| *lease != id);
        }
        let failed = matches!(outcome, Outcome::NotTaken | Outcome::Unknown);
        self.recorder.answer(operation, outcome);
        failed
    }

    async fn send(&mut self, member: usize, request: &Request, patience: Duration) -> Outcome {
        let mut sent = request.clone();
        if let (Some(PlantedBug::UnconfirmedReads), Request::Range { serializable, .. }) = (self.plant, &mut sent) {
            *serializable = true;
        }
        let answered = tokio::time::timeout(patience, self.routes[member].send(&sent)).await;
        let outcome = match answered {
            Ok(answer) => answer.outcome,
            Err(_) if matches!(request, Request::Range { .. }) => Outcome::NotTaken,
            Err(_) => Outcome::Unknown,
        };
        if self.plant == Some(PlantedBug::FalseRefusals) && outcome == Outcome::Unknown {
            return Outcome::NotTaken;
        }
        if self.plant == Some(PlantedBug::RepeatedWrites) && outcome == Outcome::Unknown {
            let other = self.random.below(self.routes.len());
            let again = tokio::time::timeout(patience, self.routes[other].send(&sent)).await;
            return again.map_or(Outcome::Unknown, |answer| answer.outcome);
        }
        outcome
    }

    fn next_request(&mut self) -> Request {
        self.counter += 1;
        let counter = self.counter;
        let first = self.random.below(KEYS);
        let second = (first + 1 + self.random.below(KEYS - 1)) % KEYS;
        let low = key(first.min(second));
        let high = key(first.max(second));
        let first = key(first);
        let second = key(second);
        let lease = if self.leases.is_empty() { None } else { Some(self.random.pick(&self.leases)) };
        let read = |interval, revision, serializable| Request::Range { interval, revision, serializable };
        match self.random.below(100) {
            0..=24 => Request::Put { key: first, value: self.value(), lease: 0 },
            25..=34 => Request::Put { key: first, value: self.value(), lease: lease.unwrap_or(0) },
            35..=39 => Request::Delete(Interval::one(first)),
            40..=42 => Request::Delete(Interval { key: low, range_end: high }),
            43..=57 => self.next_txn(first, second),
            58..=64 => {
                let id = i64::from(self.number + 1) * 1_000_000 + counter;
                let ttl_seconds = self.random.between(LEASE_SECONDS.0, LEASE_SECONDS.1);
                self.leases.push(id);
                Request::LeaseGrant { id, ttl_seconds }
            }
            65..=66 if lease.is_some() => {
                let id = lease.expect("matched above");
                self.leases.retain(|lease| *lease != id);
                Request::LeaseRevoke { id }
            }
            67..=76 if lease.is_some() => Request::LeaseKeepAlive { id: lease.expect("matched above") },
            77..=81 => read(Interval::one(first), 0, true),
            82..=84 => {
                let back = self.random.between(0, 20);
                read(Interval::all(), (self.recorder.newest_revision() - back).max(1), self.random.chance(50))
            }
            85..=90 => read(Interval::all(), 0, false),
            _ => read(Interval::one(first), 0, false),
        }
    }

    /// In turn: puts all of its keys in one transaction, reads them many times in another, and deletes them with one
    /// request.
    fn next_heavy_request(&mut self) -> Request {
        self.counter += 1;
        let many = Interval { key: "m".into(), range_end: "n".into() };
        let value = self.value();
        let success = match self.counter % 3 {
            0 => return Request::Delete(many),
            1 => {
                let put = |key| Request::Put { key: format!("m{key:03}").into(), value: value.clone(), lease: 0 };
                (0..MANY_KEYS).map(put).collect()
            }
            _ => {
                let read = Request::Range { interval: many, revision: 0, serializable: false };
                let put = Request::Put { key: key(0), value, lease: 0 };
                std::iter::repeat_n(read, READS).chain([put]).collect()
            }
        };
        Request::Txn { compares: Vec::new(), success, failure: Vec::new() }
    }

    fn next_txn(&mut self, first: Bytes, second: Bytes) -> Request {
        let relation = self.random.pick(&[Relation::Equal, Relation::NotEqual, Relation::Greater, Relation::Less]);
        let revision = self.recorder.newest_revision();
        let value = self.value();
        let target = match self.random.below(4) {
            0 => Target::Version(self.random.between(0, 2)),
            1 => Target::CreateRevision(0),
            2 => Target::ModRevision(revision - self.random.between(0, 3)),
            _ => Target::Value(value.clone()),
        };
        let mut compares = vec![Compare { key: first.clone(), relation, target }];
        if self.random.chance(20) {
            let target = Target::Version(0);
            compares.push(Compare { key: second.clone(), relation: Relation::Greater, target });
        }
        let put = |key: &Bytes| Request::Put { key: key.clone(), value: value.clone(), lease: 0 };
        let read = Request::Range { interval: Interval::all(), revision: 0, serializable: false };
        if self.random.chance(15) {
            let one = Request::Range { interval: Interval::one(second), revision: 0, serializable: false };
            return Request::Txn { compares, success: vec![read.clone()], failure: vec![one, read] };
        }
        Request::Txn {
            compares,
            success: vec![put(&first), put(&second), read.clone()],
            failure: vec![read, Request::Delete(Interval::one(second)), put(&first)],
        }
    }

    /// A value that no other client writes.
    fn value(&mut self) -> Bytes {
        let padding = if self.random.chance(5) { self.random.below(VALUE_BYTES_MAX) } else { 0 };
        format!("c{}-{}{:padding$}", self.number, self.counter, "").into()
    }
}

/// Grants this many leases, or until `stop` is set, at all members in turn, and adds them to `count`. They are not
/// recorded in the history: they have no keys and do not expire within a round.
pub async fn grant_leases(channels: Vec<Connection>, leases: usize, count: Arc<AtomicUsize>, stop: Stop) {
    let stop = &stop;
    let channels = &channels;
    let count = &count;
    let grants = futures_util::stream::iter(0..leases).take_while(|_| std::future::ready(!*stop.borrow()));
    let grant = |number: usize| async move {
        let mut client = LeaseClient::new(channels[number % channels.len()].clone());
        let request = LeaseGrantRequest { ttl: LONG_LEASE_SECONDS, id: 0 };
        let granted = tokio::time::timeout(CONNECT_PATIENCE, client.lease_grant(request)).await;
        match granted {
            Ok(Ok(_)) => drop(count.fetch_add(1, Ordering::Relaxed)),
            _ => tokio::time::sleep(FAILED_GRANT_PAUSE).await,
        }
    };
    grants.for_each_concurrent(GRANTS, grant).await;
}

fn key(number: usize) -> Bytes {
    format!("k{number}").into()
}

//! A workload that a crash may interrupt, and the check of the data after a restart: the history of the writers with
//! all events and keys, every lease with its keys, and the `HashKV` computed from the events. A write that was not
//! acknowledged may have happened once or not at all.
//!
//! The crash is triggered after a number of acknowledged writes, so no clock is involved. This module never stops or
//! starts the server itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kvorum_api::etcdserverpb as pb;
use kvorum_history::{Interval, KeyValue, Model, Operation, Outcome, Reply, Request};
use kvorum_testkit::Client;
use tokio::sync::{Notify, oneshot};

use crate::history::History;
use crate::random::Random;
use crate::watching::replay;
use crate::workload::checker::{self, Writers};
use crate::workload::recorder::Recorder;
use crate::workload::requests::Route;
use crate::workload::{CONTROL, Workload, put, read};

/// Concurrent writers.
pub const WRITERS: usize = 8;

const LEASE_SECONDS: i64 = 100_000;

/// How often a round includes a compaction, in percent.
const COMPACTION_PERCENT: usize = 40;

/// Returns an error with a message unless a condition holds.
macro_rules! ensure {
    ($condition:expr, $($text:tt)*) => {
        if !$condition {
            return Err(format!($($text)*));
        }
    };
}

/// Counts acknowledged writes and notifies once there are enough.
#[derive(Debug)]
struct Trigger {
    wanted: usize,
    acknowledged: AtomicUsize,
    reached: Notify,
}

/// The writes of one step. Their values are unique, and no other writer uses the same keys.
fn writes(random: &mut Random, writer: u32, round: i64, step: i64) -> Vec<Request> {
    let unique = format!("{round}-{writer}-{step}");
    let key = |name: &str| format!("w{writer}/{name}");
    let write = |name: &str| put(key(name), unique.clone());
    match random.below(6) {
        0..3 => vec![write(&random.below(20).to_string())],
        3 => {
            let success = ["txn-a", "txn-b", &unique].map(write).to_vec();
            vec![Request::Txn { compares: Vec::new(), success, failure: Vec::new() }]
        }
        4 => vec![write(&unique), Request::Delete(Interval::one(key(&unique)))],
        _ => {
            // A lease with two keys, which is revoked in half of the cases.
            let id = (round + 1) * 10_000_000 + i64::from(writer) * 100_000 + step + 1;
            let leased = |name| Request::Put {
                key: key(&format!("leased-{unique}/{name}")).into(),
                value: unique.clone().into(),
                lease: id,
            };
            let writes = [Request::LeaseGrant { id, ttl_seconds: LEASE_SECONDS }, leased("a"), leased("b")];
            writes.into_iter().chain(random.chance(50).then_some(Request::LeaseRevoke { id })).collect()
        }
    }
}

/// Writes until the server is gone.
async fn write(
    route: Route,
    mut random: Random,
    writer: u32,
    round: i64,
    recorder: Arc<Recorder>,
    trigger: Arc<Trigger>,
) {
    for write in (0..).flat_map(|step| writes(&mut random, writer, round, step)) {
        if let Some(error) = recorder.ask(writer, &route, write).await.error {
            // If the server crashes by itself, the test must not keep waiting.
            trigger.reached.notify_one();
            let is_refused = error.contains(": etcdserver:") && !error.starts_with("Unavailable");
            assert!(!is_refused, "a valid write was refused: {error}");
            return;
        }
        if trigger.acknowledged.fetch_add(1, Ordering::Relaxed) + 1 == trigger.wanted {
            trigger.reached.notify_one();
        }
    }
}

/// The expected state of the store, checked after each start.
#[derive(Debug)]
pub struct ExpectedState {
    /// What the writers saw since the last check.
    recorder: Arc<Recorder>,
    /// The events up to the last check.
    history: History,
    leases: BTreeSet<i64>,
    compacted: i64,
    /// The revision of a compaction since the last check, and whether it is acknowledged.
    compaction: Option<(i64, oneshot::Receiver<bool>)>,
    rounds: i64,
}

impl Default for ExpectedState {
    fn default() -> Self {
        let recorder = Recorder::new(Interval::all(), Writers::OnlyRecorded);
        let history = History::default();
        ExpectedState { recorder, history, leases: BTreeSet::new(), compacted: -1, compaction: None, rounds: 0 }
    }
}

/// Running writers.
pub struct Work {
    workload: Workload,
    trigger: Arc<Trigger>,
}

impl Work {
    /// Waits until the requested number of writes is acknowledged or the server is gone.
    pub async fn wait_for_acknowledgements(&self) {
        self.trigger.reached.notified().await;
    }

    /// Waits for the writers and returns the number of acknowledged writes. The server must be gone.
    pub async fn end(mut self) -> usize {
        self.workload.stop_clients().await;
        self.trigger.acknowledged.load(Ordering::Relaxed)
    }
}

impl ExpectedState {
    /// The last revision that was checked.
    pub fn revision(&self) -> i64 {
        self.history.revision()
    }

    /// Starts writers, and often a compaction up to a revision that was already checked. The returned [`Work`] notifies
    /// after `acknowledgements` acknowledged writes.
    pub fn work(&mut self, url: &str, random: &mut Random, acknowledgements: usize) -> Work {
        let trigger = Trigger { wanted: acknowledgements, acknowledged: AtomicUsize::new(0), reached: Notify::new() };
        let trigger = Arc::new(trigger);
        let mut workload = Workload::new(&self.recorder);
        for writer in 0..WRITERS as u32 {
            let route = Route::Member(Client::new(url).channel());
            let random = Random::new(random.bits());
            workload
                .add_client(|recorder, _| write(route, random, writer, self.rounds, recorder, Arc::clone(&trigger)));
        }
        self.rounds += 1;
        let low = self.compacted.max(0) + 1;
        if random.chance(COMPACTION_PERCENT) && low <= self.revision() {
            let client = Client::new(url);
            let revision = random.between(low, self.revision());
            let physical = random.chance(30);
            let (acknowledge, acknowledged) = oneshot::channel();
            workload.add_client(|_, _| async move {
                _ = acknowledge.send(client.compact(revision, physical).await.is_ok())
            });
            self.compaction = Some((revision, acknowledged));
        }
        Work { workload, trigger }
    }

    /// Checks a restarted server against the expected state, and updates that state with writes whose outcome was
    /// unknown. The error describes what is lost or wrong.
    pub async fn check(&mut self, url: &str) -> Result<(), String> {
        let client = Client::new(url);
        let state = self.recorder.ask(CONTROL, &Route::Member(client.channel()), read(Interval::all())).await;
        let Outcome::Done { revision, reply: Reply::Range { kvs } } = state.outcome else {
            return Err(format!("no range: {:?}", state.error));
        };
        let events = replay(&client.channel(), self.revision() + 1..=revision).await?;
        self.recorder.replayed(self.revision() + 1, events.clone());
        let recorded = self.recorder.take();
        checker::check(&recorded, self.recorder.keys(), Writers::OnlyRecorded)?;
        // A write in doubt that the restart has not executed must never be.
        self.recorder.begin_at(Model::at(revision, &kvs));
        self.history.append(&events)?;
        self.compare_hash(&client).await?;
        self.compare_leases(&client, &recorded.operations, &kvs).await
    }

    async fn compare_hash(&mut self, client: &Client) -> Result<(), String> {
        let hash = client.maintenance().hash_kv(pb::HashKvRequest { revision: 0 }).await;
        let hash = hash.map_err(|status| format!("no hash: {status}"))?.into_inner();
        if let Some((revision, acknowledged)) = self.compaction.take()
            && (acknowledged.await == Ok(true) || hash.compact_revision == revision)
        {
            self.compacted = revision;
        }
        let compacted = self.compacted;
        ensure!(hash.compact_revision == compacted, "compacted {}, not {compacted}", hash.compact_revision);
        let wanted = self.history.hash_kv(compacted, self.revision());
        ensure!(hash.hash == wanted, "the hash is {}, the history's is {wanted}", hash.hash);
        Ok(())
    }

    async fn compare_leases(
        &mut self,
        client: &Client,
        operations: &[Operation],
        state: &[KeyValue],
    ) -> Result<(), String> {
        let listed = client.lease().lease_leases(pb::LeaseLeasesRequest {}).await;
        let listed = listed.map_err(|status| format!("no leases: {status}"))?.into_inner();
        let found: BTreeSet<i64> = listed.leases.iter().map(|lease| lease.id).collect();
        ensure!(found.len() == listed.leases.len(), "a lease is listed twice");
        for operation in operations {
            let (id, is_grant) = match operation.request {
                Request::LeaseGrant { id, .. } => (id, true),
                Request::LeaseRevoke { id } => (id, false),
                _ => continue,
            };
            let exists = match operation.outcome {
                Outcome::Done { .. } => is_grant,
                Outcome::Unknown => found.contains(&id),
                _ => continue,
            };
            _ = if exists { self.leases.insert(id) } else { self.leases.remove(&id) };
        }
        ensure!(found == self.leases, "the leases are not those that were granted and not revoked");
        // A crash can only have affected the newest leases.
        for &id in self.leases.iter().rev().take(WRITERS) {
            let left = client.lease().lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: true }).await;
            let mut left = left.map_err(|status| format!("no time to live: {status}"))?.into_inner();
            ensure!(left.granted_ttl == LEASE_SECONDS, "lease {id} was granted {} s", left.granted_ttl);
            left.keys.sort();
            let attached: Vec<Bytes> = state.iter().filter(|kv| kv.lease == id).map(|kv| kv.key.clone()).collect();
            ensure!(left.keys == attached, "lease {id} has the keys {:?}, not {attached:?}", left.keys);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_testkit::process::Member;
    use kvorum_testkit::tools;

    /// The check must fail for a missing write, a wrong value, a write that nobody requested, and a lost lease.
    #[tokio::test]
    async fn the_check_detects_errors() {
        let server = tools::server_under_test();
        let member = Member::start(&server, &[]).expect("the server must start");
        member.client().put("a", "1").await;
        let done = |request, revision, reply| (request, Outcome::Done { revision, reply });
        let written = done(put("a", "1"), 2, Reply::Put);
        let grant = Request::LeaseGrant { id: 5, ttl_seconds: LEASE_SECONDS };
        let claims = [
            (vec![written.clone()], true),
            (vec![(put("a", "1"), Outcome::Unknown)], true),
            (vec![written.clone(), done(put("b", "2"), 3, Reply::Put)], false),
            (vec![done(put("a", "2"), 2, Reply::Put)], false),
            (Vec::new(), false),
            (vec![written, done(grant, 2, Reply::LeaseGrant { ttl_seconds: LEASE_SECONDS })], false),
        ];
        for (claims, right) in claims {
            let mut expected = ExpectedState::default();
            for (request, outcome) in claims {
                expected.recorder.answer(expected.recorder.call(0, request), outcome);
            }
            let checked = expected.check(member.url()).await;
            assert_eq!(checked.is_ok(), right, "{checked:?}");
        }
    }
}

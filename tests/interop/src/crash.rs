//! A workload that a crash may interrupt, and the check of the data after a restart: every acknowledged write at its
//! revision with its effects, every lease with its keys, no gap between revisions, no write that nobody requested, and
//! the `HashKV` computed from the history. A write that was not acknowledged may have happened once or not at all.
//!
//! The crash is triggered after a number of acknowledged writes, so no clock is involved. This module never stops or
//! starts the server itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kvorum_api::{etcdserverpb as pb, mvccpb};
use kvorum_testkit::Client;
use pb::request_op::Request;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

use crate::call::{Call, Reply};
use crate::compare::Identity;
use crate::history::{Effects, History};
use crate::random::Random;
use crate::watching::{ARRIVAL, Seen, WatchStream};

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

/// A writer's request and its effects on keys if it is executed. Effects on several keys are in the order of revisions.
#[derive(Clone, Debug)]
struct Write {
    call: Call,
    effects: Effects,
    lease: Option<LeaseChange>,
}

#[derive(Clone, Copy, Debug)]
enum LeaseChange {
    Granted(i64),
    Revoked(i64),
}

/// What the writers know at the end of a round.
#[derive(Debug, Default)]
pub struct Outcomes {
    acknowledged: Vec<(i64, Write)>,
    pending: Vec<Write>,
    compaction: Option<Compaction>,
}

impl Outcomes {
    /// The number of acknowledged writes.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }
}

/// A compaction that ran at the same time as the writers.
#[derive(Clone, Copy, Debug)]
struct Compaction {
    revision: i64,
    acknowledged: bool,
}

/// Counts acknowledged writes and notifies once there are enough.
#[derive(Debug)]
struct Trigger {
    left: AtomicUsize,
    reached: Notify,
}

impl Trigger {
    fn count_acknowledged(&self) {
        let before = self.left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        if before == Ok(1) {
            self.reached.notify_one();
        }
    }
}

fn put(key: &str, value: &str, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), lease, ..Default::default() }
}

fn effect(put: &pb::PutRequest) -> (Bytes, Option<Bytes>) {
    (put.key.clone(), Some(put.value.clone()))
}

/// The writes of one step. Their values are unique, to recognize each write in the history, and no other writer uses
/// the same keys.
fn writes(random: &mut Random, writer: usize, round: u64, step: usize) -> Vec<Write> {
    let unique = format!("{round}-{writer}-{step}");
    let key = |name: &str| format!("w{writer}/{name}");
    let simple = |call: Call, effects: Effects| Write { call, effects, lease: None };
    match random.below(6) {
        0..3 => {
            let put = put(&key(&random.below(20).to_string()), &unique, 0);
            vec![simple(Call::Put(put.clone()), vec![effect(&put)])]
        }
        3 => {
            let puts = [put(&key("txn-a"), &unique, 0), put(&key("txn-b"), &unique, 0), put(&key(&unique), &unique, 0)];
            let effects = puts.iter().map(effect).collect();
            let success = puts.map(|put| pb::RequestOp { request: Some(Request::RequestPut(put)) }).to_vec();
            vec![simple(Call::Txn(pb::TxnRequest { success, ..Default::default() }), effects)]
        }
        4 => {
            let put = put(&key(&unique), &unique, 0);
            let delete = pb::DeleteRangeRequest { key: put.key.clone(), ..Default::default() };
            let deleted = vec![(put.key.clone(), None)];
            vec![simple(Call::Put(put.clone()), vec![effect(&put)]), simple(Call::DeleteRange(delete), deleted)]
        }
        _ => leased(random, writer, round, step, &key(&format!("leased-{unique}"))),
    }
}

/// Grants a lease, puts two keys with it, and revokes it in half of the cases.
fn leased(random: &mut Random, writer: usize, round: u64, step: usize, key: &str) -> Vec<Write> {
    let id = (round as i64 + 1) * 10_000_000 + writer as i64 * 100_000 + step as i64 + 1;
    let puts = [put(&format!("{key}/a"), key, id), put(&format!("{key}/b"), key, id)];
    let grant = Call::LeaseGrant(pb::LeaseGrantRequest { ttl: LEASE_SECONDS, id });
    let mut writes = vec![Write { call: grant, effects: Vec::new(), lease: Some(LeaseChange::Granted(id)) }];
    writes.extend(puts.iter().map(|put| Write {
        call: Call::Put(put.clone()),
        effects: vec![effect(put)],
        lease: None,
    }));
    if random.chance(50) {
        let call = Call::LeaseRevoke(pb::LeaseRevokeRequest { id });
        let effects = puts.iter().map(|put| (put.key.clone(), None)).collect();
        writes.push(Write { call, effects, lease: Some(LeaseChange::Revoked(id)) });
    }
    writes
}

/// Writes until the server is gone. A failed request may still have been executed.
async fn write(url: String, seed: u64, writer: usize, round: u64, trigger: Arc<Trigger>) -> Outcomes {
    let channel = Client::new(&url).channel();
    let mut random = Random::new(seed);
    let mut outcomes = Outcomes::default();
    for step in 0.. {
        for write in writes(&mut random, writer, round, step) {
            match write.call.send(&channel).await {
                Ok(reply) => {
                    let revision = reply.revision().expect("a write's reply has a header");
                    outcomes.acknowledged.push((revision, write));
                    trigger.count_acknowledged();
                }
                Err(failure) => {
                    let refused =
                        failure.message.starts_with("etcdserver:") && failure.code != tonic::Code::Unavailable;
                    assert!(!refused, "a valid write was refused: {failure:?}");
                    outcomes.pending.push(write);
                    // If the server crashes by itself, the test must not keep waiting.
                    trigger.reached.notify_one();
                    return outcomes;
                }
            }
        }
    }
    outcomes
}

/// The expected state of the store, checked after each start.
#[derive(Debug)]
pub struct ExpectedState {
    history: History,
    leases: BTreeSet<i64>,
    compacted: i64,
    rounds: u64,
}

impl Default for ExpectedState {
    fn default() -> Self {
        ExpectedState { history: History::default(), leases: BTreeSet::new(), compacted: -1, rounds: 0 }
    }
}

/// Running writers.
#[derive(Debug)]
pub struct Workload {
    writers: Vec<JoinHandle<Outcomes>>,
    compaction: Option<JoinHandle<Compaction>>,
    trigger: Arc<Trigger>,
}

impl Workload {
    /// Waits until the requested number of writes is acknowledged or the server is gone.
    pub async fn wait_for_acknowledgements(&self) {
        self.trigger.reached.notified().await;
    }

    /// Collects the writers' results. The server must be gone.
    pub async fn end(self) -> Outcomes {
        let mut outcomes = Outcomes::default();
        for writer in self.writers {
            let of_writer = writer.await.expect("a writer ends when the server is gone");
            outcomes.acknowledged.extend(of_writer.acknowledged);
            outcomes.pending.extend(of_writer.pending);
        }
        if let Some(compaction) = self.compaction {
            outcomes.compaction = Some(compaction.await.expect("a compaction ends when the server is gone"));
        }
        outcomes
    }
}

impl ExpectedState {
    /// The last revision that was checked.
    pub fn revision(&self) -> i64 {
        self.history.revision()
    }

    /// Starts writers, and often a compaction. The returned [`Workload`] notifies after `acknowledgements` acknowledged
    /// writes.
    pub fn work(&mut self, url: &str, random: &mut Random, acknowledgements: usize) -> Workload {
        let trigger = Arc::new(Trigger { left: AtomicUsize::new(acknowledgements), reached: Notify::new() });
        let round = self.rounds;
        self.rounds += 1;
        let writers = (0..WRITERS)
            .map(|writer| tokio::spawn(write(url.to_owned(), random.bits(), writer, round, Arc::clone(&trigger))))
            .collect();
        let low = self.compacted.max(0) + 1;
        let compaction = (random.chance(COMPACTION_PERCENT) && low <= self.history.revision()).then(|| {
            let revision = random.between(low, self.history.revision());
            tokio::spawn(compact(url.to_owned(), revision, random.chance(30)))
        });
        Workload { writers, compaction, trigger }
    }

    /// Checks a restarted server against the expected state, and updates that state with writes whose outcome was
    /// unknown. The error describes what is lost or wrong.
    pub async fn check(&mut self, url: &str, outcomes: &Outcomes) -> Result<(), String> {
        let channel = Client::new(url).channel();
        if let Some(compaction) = outcomes.compaction {
            let hash = hash(&channel).await?;
            if compaction.acknowledged || hash.compact_revision == compaction.revision {
                self.compacted = compaction.revision;
            }
        }
        self.match_revisions(&channel, outcomes).await?;
        self.compare(&channel, outcomes).await
    }

    /// Reads the revisions since the last check and finds the write that caused each.
    async fn match_revisions(&mut self, channel: &Channel, outcomes: &Outcomes) -> Result<(), String> {
        let current = current_revision(channel).await?;
        let known = self.history.revision();
        ensure!(current >= known, "the store went back from revision {known} to {current}");
        let events = events_between(channel, known + 1, current).await?;
        self.history.append(&events).map_err(|error| format!("a revision is missing or incomplete: {error}"))?;
        let reached = self.history.revision();
        ensure!(reached == current, "the watch ends at revision {reached}, the store at {current}");

        let mut unexplained: BTreeMap<i64, Effects> =
            (known + 1..=current).map(|revision| (revision, self.history.effects(revision))).collect();
        for (revision, write) in &outcomes.acknowledged {
            if !write.effects.is_empty() {
                let found = unexplained.remove(revision);
                let call = &write.call;
                ensure!(
                    found.as_ref() == Some(&write.effects),
                    "at {revision}: acknowledged {call:?}, found {found:?}"
                );
            }
        }
        let mut pending: Vec<&Effects> = outcomes.pending.iter().map(|write| &write.effects).collect();
        for (revision, effects) in unexplained {
            let claim = pending.iter().position(|&pending| *pending == effects);
            let Some(claim) = claim else {
                return Err(format!("no client requested {effects:?} at revision {revision}"));
            };
            pending.swap_remove(claim);
        }
        Ok(())
    }

    /// Compares keys, hash and leases with the store.
    async fn compare(&mut self, channel: &Channel, outcomes: &Outcomes) -> Result<(), String> {
        let everything = Bytes::from_static(b"\0");
        let range = pb::RangeRequest { key: everything.clone(), range_end: everything, ..Default::default() };
        let state = Call::Range(range).send(channel).await;
        let Ok(Reply::Range(state)) = state else { return Err(format!("no range: {state:?}")) };
        ensure!(state.kvs == self.history.state(), "the keys differ from the history");
        let hash = hash(channel).await?;
        let compacted = self.compacted;
        ensure!(hash.compact_revision == compacted, "compacted {}, not {compacted}", hash.compact_revision);
        let wanted = self.history.hash_kv(compacted, self.history.revision());
        ensure!(hash.hash == wanted, "the hash is {}, the history's is {wanted}", hash.hash);
        self.compare_leases(channel, outcomes, &state.kvs).await
    }

    async fn compare_leases(
        &mut self,
        channel: &Channel,
        outcomes: &Outcomes,
        state: &[mvccpb::KeyValue],
    ) -> Result<(), String> {
        let listed = Call::LeaseLeases.send(channel).await;
        let Ok(Reply::LeaseLeases(listed)) = listed else { return Err(format!("no leases: {listed:?}")) };
        let found: BTreeSet<i64> = listed.leases.iter().map(|lease| lease.id).collect();
        ensure!(found.len() == listed.leases.len(), "a lease is listed twice");
        for (_, write) in &outcomes.acknowledged {
            match write.lease {
                Some(LeaseChange::Granted(id)) => self.leases.insert(id),
                Some(LeaseChange::Revoked(id)) => self.leases.remove(&id),
                None => continue,
            };
        }
        for write in &outcomes.pending {
            match write.lease {
                Some(LeaseChange::Granted(id)) if found.contains(&id) => self.leases.insert(id),
                Some(LeaseChange::Revoked(id)) if !found.contains(&id) => self.leases.remove(&id),
                _ => continue,
            };
        }
        ensure!(found == self.leases, "the leases are not those that were granted and not revoked");
        // A crash can only have affected the newest leases.
        for &id in self.leases.iter().rev().take(WRITERS) {
            let left = Call::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id, keys: true }).send(channel).await;
            let Ok(Reply::LeaseTimeToLive(mut left)) = left else { return Err(format!("no time to live: {left:?}")) };
            ensure!(left.granted_ttl == LEASE_SECONDS, "lease {id} was granted {} s", left.granted_ttl);
            left.keys.sort();
            let attached: Vec<Bytes> = state.iter().filter(|kv| kv.lease == id).map(|kv| kv.key.clone()).collect();
            ensure!(left.keys == attached, "lease {id} has the keys {:?}, not {attached:?}", left.keys);
        }
        Ok(())
    }
}

async fn hash(channel: &Channel) -> Result<pb::HashKvResponse, String> {
    match Call::HashKv(pb::HashKvRequest { revision: 0 }).send(channel).await {
        Ok(Reply::HashKv(hash)) => Ok(hash),
        other => Err(format!("no hash: {other:?}")),
    }
}

async fn current_revision(channel: &Channel) -> Result<i64, String> {
    let range = Call::Range(pb::RangeRequest { key: "a".into(), count_only: true, ..Default::default() });
    let reply = range.send(channel).await.map_err(|failure| format!("no range: {failure:?}"))?;
    Ok(reply.revision().expect("a range has a revision"))
}

async fn events_between(channel: &Channel, start_revision: i64, last: i64) -> Result<Vec<mvccpb::Event>, String> {
    if start_revision > last {
        return Ok(Vec::new());
    }
    let stream = WatchStream::open(channel, Identity::default());
    let everything = Bytes::from_static(b"\0");
    let (key, range_end) = (everything.clone(), everything);
    stream.create(pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() }).await;
    let complete = |seen: &Seen| {
        let last_event = seen.events.get(&0).and_then(|events| events.last());
        last_event.and_then(|event| event.kv.as_ref()).is_some_and(|kv| kv.mod_revision >= last)
    };
    ensure!(stream.wait(ARRIVAL, complete).await, "the watch does not reach {last}: {:?}", stream.seen());
    let mut seen = stream.seen();
    ensure!(seen.faults.is_empty(), "{:?}", seen.faults);
    Ok(seen.events.remove(&0).unwrap_or_default())
}

/// Compacts up to a revision that was already checked, while the writers run; the kill may come first.
async fn compact(url: String, revision: i64, physical: bool) -> Compaction {
    let request = Call::Compact(pb::CompactionRequest { revision, physical });
    let acknowledged = request.send(&Client::new(&url).channel()).await.is_ok();
    Compaction { revision, acknowledged }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_testkit::process::Member;
    use kvorum_testkit::tools;

    /// The check must fail for a missing write, a wrong value, a write that nobody requested, and a lost lease.
    #[tokio::test]
    async fn the_check_detects_errors() {
        let Some(server) = tools::or_skip(tools::server_under_test()) else { return };
        let member = Member::start(&server, &[]).expect("the server must start");
        let channel = member.client().channel();
        let written = put("a", "1", 0);
        Call::Put(written.clone()).send(&channel).await.expect("a put succeeds");
        let claim =
            |put: &pb::PutRequest, lease| Write { call: Call::Put(put.clone()), effects: vec![effect(put)], lease };
        let outcomes = |acknowledged: Vec<(i64, Write)>| Outcomes { acknowledged, ..Outcomes::default() };
        let claims = [
            (outcomes(vec![(2, claim(&written, None))]), true),
            (Outcomes { pending: vec![claim(&written, None)], ..Outcomes::default() }, true),
            (outcomes(vec![(2, claim(&written, None)), (3, claim(&put("b", "2", 0), None))]), false),
            (outcomes(vec![(2, claim(&put("a", "2", 0), None))]), false),
            (outcomes(Vec::new()), false),
            (outcomes(vec![(2, claim(&written, Some(LeaseChange::Granted(5))))]), false),
        ];
        for (outcomes, right) in claims {
            let checked = ExpectedState::default().check(member.url(), &outcomes).await;
            assert_eq!(checked.is_ok(), right, "{checked:?}");
        }
    }
}

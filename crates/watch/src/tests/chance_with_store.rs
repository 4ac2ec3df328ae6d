//! Random transactions and compactions on a real store. However an event reaches a watcher, live or from history, it
//! must be the one that etcd would send, and only a client that stops reading may be canceled.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchResponse,
};
use kvorum_api::mvccpb::event::EventType;
use kvorum_api::mvccpb::{Event, KeyValue};
use kvorum_api::prost::Message;
use kvorum_base::random::Random;

use super::super::WatchLimits;
use super::pins::Member;
use super::world::*;

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// The keys, as etcd changes them.
#[derive(Default)]
struct Model {
    keys: BTreeMap<Bytes, KeyValue>,
}

impl Model {
    /// The events of a transaction, with their previous values.
    fn apply(&mut self, txn: &TxnRequest, revision: i64) -> Vec<Event> {
        let before = self.keys.clone();
        let mut events = Vec::new();
        self.change(txn, revision, &mut events);
        for event in &mut events {
            let kv = event.kv.as_ref().unwrap();
            event.prev_kv = before.get(&kv.key).filter(|_| kv.create_revision != revision).cloned();
        }
        events
    }

    fn change(&mut self, txn: &TxnRequest, mod_revision: i64, events: &mut Vec<Event>) {
        let event = |kind: EventType, kv| Event { r#type: kind.into(), kv: Some(kv), prev_kv: None };
        for op in &txn.success {
            match op.request.clone().unwrap() {
                Request::RequestPut(PutRequest { key, value, lease, .. }) => {
                    let old = self.keys.get(&key);
                    let create_revision = old.map_or(mod_revision, |old| old.create_revision);
                    let version = old.map_or(1, |old| old.version + 1);
                    let kv = KeyValue { key, create_revision, mod_revision, version, value, lease };
                    self.keys.insert(kv.key.clone(), kv.clone());
                    events.push(event(EventType::Put, kv));
                }
                Request::RequestDeleteRange(delete) => {
                    for key in self.keys.split_off(&delete.key).into_keys() {
                        events.push(event(EventType::Delete, KeyValue { key, mod_revision, ..KeyValue::default() }));
                    }
                }
                Request::RequestTxn(nested) => self.change(&nested, mod_revision, events),
                Request::RequestRange(_) => {}
            }
        }
    }
}

struct Watcher {
    client: Client,
    request: WatchCreateRequest,
    /// Its client reads something every second.
    keeps_up: bool,
    is_canceled: bool,
    expected: VecDeque<Event>,
}

impl Watcher {
    fn expect(&mut self, events: &[Event]) {
        let WatchCreateRequest { key, range_end, prev_kv, .. } = &self.request;
        let is_watched = |event: &&Event| !range_end.is_empty() || event.kv.as_ref().unwrap().key == key;
        let shaped = |event: &Event| Event { prev_kv: event.prev_kv.clone().filter(|_| *prev_kv), ..event.clone() };
        self.expected.extend(events.iter().filter(is_watched).map(shaped));
    }

    async fn read(&mut self, responses: u64, compactions: &[i64]) {
        for _ in 0..responses {
            let Ok(next) = tokio::time::timeout(Duration::from_millis(1), self.client.next_or_end()).await else {
                return;
            };
            let Some(response) = next else {
                // A compaction has overtaken a response that was sent in part, so no cancellation can follow it.
                let unread = self.expected[0].kv.as_ref().unwrap().mod_revision;
                assert!(!self.keeps_up && compactions.last() >= Some(&unread), "a stream ends without a reason");
                self.is_canceled = true;
                return;
            };
            self.check(&response, compactions);
        }
    }

    fn check(&mut self, response: &WatchResponse, compactions: &[i64]) {
        assert!(!(response.canceled && self.keeps_up), "a watcher that keeps up is canceled");
        self.is_canceled |= response.canceled;
        let revisions = mod_revisions(&response.events);
        assert!(response.encoded_len() <= 4 << 20 || revisions.first() == revisions.last(), "a response is too large");
        for (event, revision) in response.events.iter().zip(&revisions) {
            let mut expected = self.expected.pop_front().expect("an event is due");
            if !self.keeps_up && compactions.contains(revision) && event.prev_kv.is_none() {
                expected.prev_kv = None;
            }
            assert!(event.kv == expected.kv && event.r#type == expected.r#type, "another event is due");
            assert!(event.prev_kv == expected.prev_kv, "an event has another previous value");
        }
        let next = self.expected.front().map(|event| event.kv.as_ref().unwrap().mod_revision);
        assert!(response.fragment || next.is_none() || next != revisions.last().copied(), "a revision is split");
    }
}

fn random_txn(random: &mut Random, value_bytes_max: u64) -> TxnRequest {
    let op = |_| {
        let key = Bytes::from(*random.pick(&KEYS).unwrap());
        let request = match random.below(8) {
            0 => Request::RequestDeleteRange(DeleteRangeRequest { key, range_end: "\0".into(), prev_kv: false }),
            1 => Request::RequestTxn(random_txn(random, value_bytes_max)),
            _ => {
                let value = vec![random.number() as u8; random.below(value_bytes_max) as usize].into();
                Request::RequestPut(PutRequest { key, value, lease: random.below(2) as i64, ..PutRequest::default() })
            }
        };
        RequestOp { request: Some(request) }
    };
    let mut success: Vec<RequestOp> = (0..3).map(op).collect();
    success.truncate(random.between(1, 3) as usize);
    TxnRequest { success, ..TxnRequest::default() }
}

fn random_member(random: &mut Random) -> Member {
    let limits = WatchLimits {
        outbox_messages: random.between(1, 20) as usize,
        chunk_bytes: random.between(1, 400) as usize,
        queue_batches: random.between(1, 10) as usize,
        history_revisions: random.between(1, 30) as usize,
        deliveries_per_turn: random.between(1, 20) as usize,
        moves_per_turn: random.between(1, 5) as usize,
        thread_bytes: 1 << random.between(4, 16),
        outbox_bytes_floor: random.between(1, 40) as usize,
        ..WatchLimits::default()
    };
    Member::new(random.below(8) as usize, if random.chance(300) { 0 } else { u64::MAX }, limits)
}

async fn run_seed(seed: u64) {
    let mut random = Random::new(seed);
    let mut member = random_member(&mut random);
    let value_bytes_max = if random.chance(150) { 800_000 } else { 20 };
    let compacts = random.chance(750);
    let mut watchers = Vec::new();
    for keeps_up in [true, true, true, false] {
        let keys = if random.chance(300) { create("c") } else { all_keys() };
        let request = WatchCreateRequest { prev_kv: random.chance(600), fragment: random.chance(300), ..keys };
        let mut client = member.world.client();
        client.watched(request.clone()).await;
        watchers.push(Watcher { client, request, keeps_up, is_canceled: false, expected: VecDeque::new() });
    }
    let mut model = Model::default();
    let mut compactions = Vec::new();
    for _ in 0..120 {
        let revision = member.writer.reader().revision();
        match random.below(12) {
            0..=6 => {
                let txn = random_txn(&mut random, value_bytes_max);
                if kvorum_store::check_txn(&txn, 128).is_ok() {
                    let events = model.apply(&txn, revision + 1);
                    watchers.iter_mut().for_each(|watcher| watcher.expect(&events));
                    member.apply(&InternalRaftRequest { txn: Some(txn), ..Default::default() });
                }
            }
            7 if compacts && compactions.last() != Some(&revision) => {
                compactions.push(member.compact());
                member.finishes_compaction(0);
            }
            7 | 8 => tokio::task::yield_now().await,
            9 => watchers[random.below(4) as usize].read(random.below(30), &compactions).await,
            _ => {
                for _ in 0..random.below(15) {
                    for watcher in watchers.iter_mut().filter(|watcher| watcher.keeps_up) {
                        settle().await;
                        let _ = tokio::time::timeout(Duration::from_millis(1), watcher.client.chunk()).await;
                    }
                    member.finishes_compaction(1);
                }
            }
        }
    }
    for watcher in &mut watchers {
        watcher.read(u64::MAX, &compactions).await;
        assert!(watcher.is_canceled || watcher.expected.is_empty(), "events are missing");
    }
    assert!(member.finishes_compaction(0), "synced watchers hold no pin");
}

#[test]
fn watchers_get_the_same_events_whatever_others_do() {
    for seed in 1..=60 {
        println!("seed {seed}");
        run(|| run_seed(seed));
    }
}

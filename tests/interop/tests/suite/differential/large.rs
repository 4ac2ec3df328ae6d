//! Large values, deletes of over 10,000 keys, clients that pause, compactions and kills, in random order. Replies must
//! equal etcd's. etcd leaves open what a paused watcher gets, so watchers are compared with one of etcd that is always
//! read.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_api::etcdserverpb as pb;
use kvorum_api::mvccpb::Event;
use kvorum_interop::call::{Call, Outcome};
use kvorum_interop::compare::{anonymous, difference};
use kvorum_interop::differ::shown;
use kvorum_interop::pair::Half;
use kvorum_interop::random::Random;
use kvorum_testkit::client::{key_range, put, watch_all, whole_range};
use kvorum_testkit::tools;
use kvorum_testkit::wait::soon;
use pb::request_op::Request;
use pb::watch_client::WatchClient;
use prost::Message;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};

const FLAGS: &[&str] = &["--max-txn-ops=500"];
const OPERATIONS_MAX: usize = 500;

const LARGE_KEYS: usize = 8;
const LARGE_VALUE_BYTES: (i64, i64) = (100_000, 1_400_000);
const MANY_KEYS: (i64, i64) = (10_001, 12_000);
const MANY_VALUE_BYTES: [usize; 3] = [0, 300, 2_000];

/// The only key of the idle watcher.
const RARE_KEY: &str = "rare";

/// What a server may send to a client that does not read.
const WINDOW_BYTES: u32 = 65_535;

const PAUSE_MILLISECONDS: (i64, i64) = (0, 2_000);

/// Across a compaction, a member need not keep a reply for a client that reads nothing for longer.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// gRPC's default limit for a message.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Copy, Debug)]
enum Step {
    PutLargeValues,
    PutAndDeleteMany,
    PauseReader,
    ResumeWatcher,
    Compact,
    Kill,
}

/// Each round takes these steps in another order.
const STEPS: [Step; 9] = [
    Step::PutLargeValues,
    Step::PutLargeValues,
    Step::PutAndDeleteMany,
    Step::PauseReader,
    Step::PauseReader,
    Step::ResumeWatcher,
    Step::ResumeWatcher,
    Step::Compact,
    Step::Kill,
];

#[tokio::test]
async fn large_requests_and_paused_clients_match_etcd() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let server = tools::server_under_test();
    let seed = tools::number("KVORUM_DIFF_SEED").unwrap_or(super::SEED);
    let mut both = Both::new(Half::start(&etcd, FLAGS).await, Half::start(&server, FLAGS).await, seed).await;
    for round in 0..tools::number("KVORUM_DIFF_ROUNDS").unwrap_or(3) {
        let mut steps = STEPS.to_vec();
        while !steps.is_empty() {
            let step = steps.swap_remove(both.random.below(steps.len()));
            println!("KVORUM_DIFF_SEED={seed}, round {round}, revision {}: {step:?}", both.revision);
            both.take(step).await;
        }
    }
    both.resume_watcher().await;
    both.compare_contents().await;
}

struct Both {
    etcd: Half,
    tested: Half,
    random: Random,
    revision: i64,
    compacted: i64,
    /// Watches all keys of etcd.
    reference: Watcher,
    /// What it has received, and the paused watcher has not.
    expected: Vec<Event>,
    /// Watches all keys of the tested server, and is read only now and then.
    paused: Watcher,
    /// Watches [`RARE_KEY`] there, so it always keeps up.
    idle: Watcher,
}

impl Both {
    async fn new(etcd: Half, tested: Half, seed: u64) -> Both {
        let reference = Watcher::of_all(&etcd, 2).await;
        let paused = Watcher::of_all(&tested, 2).await;
        let idle = Watcher::of_rare_key(&tested).await;
        let random = Random::new(seed);
        Both { etcd, tested, random, revision: 1, compacted: 0, reference, expected: Vec::new(), paused, idle }
    }

    async fn take(&mut self, step: Step) {
        match step {
            Step::PutLargeValues => self.put_large_values().await,
            Step::PutAndDeleteMany => self.put_and_delete_many().await,
            Step::PauseReader => self.pause_reader().await,
            Step::ResumeWatcher => self.resume_watcher().await,
            Step::Compact => {
                let revision = self.random.between(self.compacted.max(1), self.revision);
                let physical = self.random.chance(50);
                self.compact(revision, physical).await;
            }
            Step::Kill => self.kill().await,
        }
    }

    async fn put_large_values(&mut self) {
        for key in 0..LARGE_KEYS {
            let length = self.random.between(LARGE_VALUE_BYTES.0, LARGE_VALUE_BYTES.1) as usize;
            let request = put(&format!("large/{key}"), self.value(length));
            let prev_kv = self.random.chance(30);
            self.call(&Call::Put(pb::PutRequest { prev_kv, ..request })).await;
        }
    }

    async fn put_and_delete_many(&mut self) {
        let keys: Vec<i64> = (0..self.random.between(MANY_KEYS.0, MANY_KEYS.1)).collect();
        let length = self.random.pick(&MANY_VALUE_BYTES);
        for keys in keys.chunks(OPERATIONS_MAX) {
            let value = self.value(length);
            self.call(&txn(keys.iter().map(|key| Request::RequestPut(put(&format!("many/{key}"), &value))))).await;
        }
        let prev_kv = self.random.chance(50);
        self.call(&Call::DeleteRange(pb::DeleteRangeRequest { prev_kv, ..delete("many") })).await;
        let compacts = self.random.chance(50);
        self.put_rare_key(compacts).await;
    }

    /// Begins a large reply, and reads it after its values were overwritten and compacted.
    async fn pause_reader(&mut self) {
        self.put_large_values().await;
        let deletion = pb::DeleteRangeRequest { prev_kv: true, ..delete("large") };
        let reads = [whole_range(), key_range("large/0")].map(Request::RequestRange);
        let call = self.random.pick(&[
            Call::Range(whole_range()),
            Call::DeleteRange(deletion.clone()),
            txn(reads.clone()),
            txn(reads.into_iter().chain([Request::RequestDeleteRange(deletion)])),
        ]);
        let [of_etcd, of_tested] = [&self.etcd, &self.tested].map(narrow_channel);
        let (expected, found) = tokio::join!(call.begin(&of_etcd), call.begin(&of_tested));
        let began = Instant::now();
        self.call(&Call::DeleteRange(delete("large"))).await;
        self.put_rare_key(true).await;
        let pause = self.random.between(PAUSE_MILLISECONDS.0, PAUSE_MILLISECONDS.1);
        tokio::time::sleep(Duration::from_millis(pause.unsigned_abs())).await;
        let may_fail = began.elapsed() >= PAUSE_MAX;
        let found = anonymous(found.await, self.tested.identity);
        if !(may_fail && found.is_err()) {
            assert_same(&call, &anonymous(expected.await, self.etcd.identity), &found);
        }
    }

    /// The idle watcher must get this put, even if a compaction follows at once.
    async fn put_rare_key(&mut self, compacts: bool) {
        self.call(&Call::Put(put(RARE_KEY, ""))).await;
        if compacts {
            self.compact(self.revision, false).await;
        }
        let response = self.idle.next().await;
        let revisions: Vec<i64> = response.events.iter().map(revision_of).collect();
        assert_eq!(revisions, [self.revision], "the idle watcher gets {}", shown(&response));
    }

    async fn compact(&mut self, revision: i64, physical: bool) {
        let call = Call::Compact(pb::CompactionRequest { revision, physical });
        let found = self.tested.send(&call).await;
        self.read_reference().await;
        assert_same(&call, &self.etcd.send(&call).await, &found);
        self.compacted = revision;
    }

    async fn kill(&mut self) {
        self.read_reference().await;
        for half in [&mut self.etcd, &mut self.tested] {
            half.member.kill();
            half.member.restart().expect("the member starts after a kill");
            half.identify().await;
        }
        self.reference = Watcher::of_all(&self.etcd, self.reference.next_revision).await;
        self.paused = Watcher::of_all(&self.tested, self.paused.next_revision).await;
        self.idle = Watcher::of_rare_key(&self.tested).await;
        self.compare_contents().await;
    }

    async fn read_reference(&mut self) {
        while self.reference.next_revision <= self.revision {
            let response = self.reference.next().await;
            assert!(!response.canceled, "etcd ends a watch that keeps up: {response:?}");
            self.expected.extend(response.events);
        }
    }

    /// The paused watcher gets etcd's events, in responses of a limited size. It ends only if it needs compacted ones.
    async fn resume_watcher(&mut self) {
        self.read_reference().await;
        while self.paused.next_revision <= self.revision {
            let response = self.paused.next().await;
            if response.canceled {
                assert!(
                    self.paused.next_revision < self.compacted,
                    "the watcher needs nothing compacted: {response:?}"
                );
                assert!((self.paused.next_revision + 1..=self.compacted).contains(&response.compact_revision));
                self.expected.retain(|event| revision_of(event) >= self.compacted);
                self.paused = Watcher::of_all(&self.tested, self.compacted).await;
                continue;
            }
            let is_one_revision = response.events.first().map(revision_of) == response.events.last().map(revision_of);
            let bytes = response.encoded_len();
            assert!(is_one_revision || bytes <= RESPONSE_BYTES_MAX, "several revisions in a response of {bytes} bytes");
            assert!(response.events.len() <= self.expected.len(), "more events than etcd's: {}", shown(&response));
            for (mut expected, found) in self.expected.drain(..response.events.len()).zip(response.events) {
                // As in etcd, a previous value is left out once its revision is compacted.
                if found.prev_kv.is_none() && revision_of(&found) <= self.compacted {
                    expected.prev_kv = None;
                }
                assert!(expected == found, "etcd: {}\nunder test: {}", shown(&expected), shown(&found));
            }
        }
        assert!(self.expected.is_empty(), "the watcher lacks {}", shown(&self.expected));
    }

    async fn compare_contents(&mut self) {
        for revision in [0, self.compacted - 1, self.compacted] {
            self.call(&Call::Range(pb::RangeRequest { revision, ..whole_range() })).await;
        }
        self.call(&Call::HashKv(pb::HashKvRequest { revision: 0 })).await;
    }

    async fn call(&mut self, call: &Call) {
        let (expected, found) = tokio::join!(self.etcd.send(call), self.tested.send(call));
        assert_same(call, &expected, &found);
        assert!(expected.is_ok() || matches!(call, Call::Range(_)), "both refuse {}: {expected:?}", shown(call));
        self.revision = expected.ok().and_then(|reply| reply.revision()).unwrap_or(self.revision);
    }

    fn value(&mut self, length: usize) -> Bytes {
        let mut value = self.random.bits().to_string().repeat(length / 8 + 1).into_bytes();
        value.truncate(length);
        value.into()
    }
}

/// A watch on a connection of its own, which is read only by [`Watcher::next`].
struct Watcher {
    responses: tonic::Streaming<pb::WatchResponse>,
    next_revision: i64,
}

impl Watcher {
    async fn of_all(half: &Half, start_revision: i64) -> Watcher {
        Watcher::open(half, pb::WatchCreateRequest { start_revision, prev_kv: true, ..watch_all() }).await
    }

    async fn of_rare_key(half: &Half) -> Watcher {
        Watcher::open(half, pb::WatchCreateRequest { key: RARE_KEY.into(), ..Default::default() }).await
    }

    async fn open(half: &Half, create: pb::WatchCreateRequest) -> Watcher {
        let next_revision = create.start_revision;
        let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let mut client = WatchClient::new(narrow_channel(half)).max_decoding_message_size(usize::MAX);
        let responses = client.watch(tokio_stream::once(request).chain(tokio_stream::pending())).await;
        let mut watcher = Watcher { responses: responses.expect("a watch opens").into_inner(), next_revision };
        let first = watcher.next().await;
        assert!(first.created && !first.canceled, "{first:?}");
        watcher
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let response = soon(self.responses.message()).await.expect("the stream continues").expect("a response");
        self.next_revision = response.events.last().map_or(self.next_revision, |event| revision_of(event) + 1);
        response
    }
}

fn narrow_channel(half: &Half) -> Channel {
    let endpoint = Endpoint::from_shared(half.member.url().to_owned()).expect("a member's URL is valid");
    endpoint.initial_stream_window_size(WINDOW_BYTES).connect_lazy()
}

fn assert_same(call: &Call, expected: &Outcome, found: &Outcome) {
    if let Some(difference) = difference(call, expected, found) {
        panic!("{difference}: {}\netcd: {}\nunder test: {}", shown(call), shown(expected), shown(found));
    }
}

fn txn(requests: impl IntoIterator<Item = Request>) -> Call {
    let success = requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
    Call::Txn(pb::TxnRequest { success, ..Default::default() })
}

fn delete(folder: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: format!("{folder}/").into(), range_end: format!("{folder}0").into(), prev_kv: false }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

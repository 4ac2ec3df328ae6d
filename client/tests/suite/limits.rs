//! The client's own limits, each just below and just above. Times pass on a clock that only the test moves.

use std::sync::{Arc, mpsc};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::etcdserverpb::{RangeRequest, RequestOp, WatchRequest, watch_request::RequestUnion};
use kvorum_client::cache::Cache;
use kvorum_client::recipes::mutex::Mutex;
use kvorum_client::recipes::recovery::RecoveringSession;
use kvorum_client::recipes::session::Session;
use kvorum_client::transport::{BoxFuture, CallHead, Failure, ReceiveHalf, SendHalf};
use kvorum_client::{Client, Connection, Error, Header, Op, Put, Transport, naming};
use prost::Message as _;
use tokio::time::Instant;

use crate::faulty::{Fault, Faulty};
use crate::recipes::tampering::{self, Tamperer, until_keys};
use crate::world::{Kind, LONG, World};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Seen {
    Read,
    Comparison,
    Watch,
    ProgressRequest,
}

/// Answered reads, and requests on watch streams, with their times.
#[derive(Clone, Default)]
struct Record(Arc<parking_lot::Mutex<Vec<(Seen, Instant)>>>);

impl Record {
    fn of(world: &World, inner: impl Transport) -> (Self, Client) {
        let record = Self::default();
        let recorder = Recorder { inner, record: record.clone() };
        (record, Client::over(&Connection::over(recorder, world.config())))
    }

    /// Of a client whose watches get nothing after their creation.
    fn of_stalled_watches(world: &World) -> (Self, Client) {
        Self::of(world, Faulty::damaging(&world.config(), "Watch", Fault::Stall))
    }

    fn note(&self, seen: Seen) {
        self.0.lock().push((seen, Instant::now()));
    }

    fn times(&self, wanted: Seen) -> Vec<Instant> {
        self.0.lock().iter().filter(|(seen, _)| *seen == wanted).map(|(_, at)| *at).collect()
    }
}

struct Recorder<T> {
    inner: T,
    record: Record,
}

impl<T: Transport> Transport for Recorder<T> {
    fn unary(&self, head: CallHead, message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let range = head.path.ends_with("/Range").then(|| RangeRequest::decode(message.clone()).unwrap());
        let call = self.inner.unary(head, message);
        let record = self.record.clone();
        Box::pin(async move {
            let answer = call.await?;
            if let Some(range) = range {
                record.note(if range.min_mod_revision > 0 { Seen::Comparison } else { Seen::Read });
            }
            Ok(answer)
        })
    }

    fn stream(&self, head: CallHead) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        if !head.path.ends_with("/Watch") {
            return self.inner.stream(head);
        }
        let opening = self.inner.stream(head);
        let record = self.record.clone();
        Box::pin(
            async move { opening.await.map(|(inner, receive)| (Box::new(Recorder { inner, record }) as _, receive)) },
        )
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        self.inner.ready()
    }

    fn endpoints(&self) -> Vec<String> {
        self.inner.endpoints()
    }

    fn set_endpoints(&self, endpoints: &[String]) -> Result<(), Error> {
        self.inner.set_endpoints(endpoints)
    }
}

impl SendHalf for Recorder<Box<dyn SendHalf>> {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        self.inner.poll_ready(context)
    }

    fn send(&mut self, message: Bytes) -> Result<(), Failure> {
        match WatchRequest::decode(message.clone()).unwrap().request_union {
            Some(RequestUnion::CreateRequest(_)) => self.record.note(Seen::Watch),
            Some(RequestUnion::ProgressRequest(_)) => self.record.note(Seen::ProgressRequest),
            _ => {}
        }
        self.inner.send(message)
    }

    fn close(&mut self) {
        self.inner.close();
    }
}

/// Holds the runtime's clock. A paused one jumps ahead whenever the test waits, unless a blocking task runs.
struct Clock {
    _hold: mpsc::Sender<()>,
}

impl Clock {
    fn stop() -> Self {
        let (hold, held) = mpsc::channel();
        tokio::time::pause();
        tokio::task::spawn_blocking(move || held.recv());
        Self { _hold: hold }
    }

    /// Moves it in steps, with a round trip after each, until the condition holds.
    async fn run_until(&self, client: &Client, step: Duration, condition: impl Fn() -> bool) {
        let began = Instant::now();
        while !condition() {
            assert!(began.elapsed() < 10_000 * step, "it never happened");
            tokio::time::advance(step).await;
            client.put("unrelated", "").await.unwrap();
        }
    }
}

async fn start() -> World {
    World::start(Kind::Kvorum, &[]).await.unwrap()
}

#[tokio::test]
async fn a_transaction_of_a_batch() {
    let world = start().await;
    let transactions = async |puts: Vec<Put>| {
        let before = world.client.put("unrelated", "").await.unwrap().revision();
        world.client.kv().batch(puts).await.unwrap();
        world.client.get("unrelated").await.unwrap().revision() - before
    };
    for (operations, expected) in [(128, 1), (129, 2)] {
        assert_eq!(transactions((0..operations).map(|key| Put::new(format!("{key}"), "")).collect()).await, expected);
    }
    let put = |key: &str, bytes: usize| Put::new(key, vec![0; bytes]);
    let half = 250 * 1024;
    let value_bytes = 2 * half - RequestOp::from(Op::from(put("a", half))).encoded_len();
    for (more, expected) in [(0, 1), (1, 2)] {
        assert_eq!(transactions(vec![put("a", value_bytes), put("b", value_bytes + more)]).await, expected);
    }
}

#[tokio::test]
async fn a_read_of_a_comparison() {
    let world = start().await;
    let large = |last: usize| [vec![1024 * 1024; 7], vec![last, 0]].concat();
    let cases = [(vec![0; 10_000], 1), (vec![0; 10_001], 2), (large(1024 * 1024 - 1), 1), (large(1024 * 1024), 2)];
    for (case, (sizes, reads)) in cases.into_iter().enumerate() {
        let put = |(key, size): (usize, &usize)| Put::new(format!("{case}/{key:05}"), vec![0; *size]);
        world.client.kv().batch(sizes.iter().enumerate().map(put)).await.unwrap();
        let (record, client) = Record::of_stalled_watches(&world);
        let cache = Cache::of(&client, format!("{case}/")).check_interval(LONG).await.unwrap();
        world.client.put("unrelated", "").await.unwrap();
        cache.consistent_view().await.unwrap();
        assert_eq!(record.times(Seen::Comparison).len(), reads, "case {case}");
    }
}

#[tokio::test]
async fn a_cache_replaces_a_watch_that_stays_behind() {
    let world = start().await;
    world.client.put("app/a", "old").await.unwrap();
    let (record, client) = Record::of_stalled_watches(&world);
    let _cache = Cache::of(&client, "app/").check_interval(Duration::from_secs(1)).await.unwrap();
    let clock = Clock::stop();
    world.client.put("app/a", "new").await.unwrap();
    clock.run_until(&client, Duration::from_millis(50), || record.times(Seen::Watch).len() == 2).await;
    let behind = record.times(Seen::Watch)[1] - *record.times(Seen::Comparison).last().unwrap();
    assert_eq!(behind.as_secs(), 10, "{behind:?}");
}

#[tokio::test]
async fn unanswered_progress_requests_of_a_cache() {
    let world = start().await;
    let (record, client) = Record::of_stalled_watches(&world);
    let cache = Cache::of(&client, "app/").check_interval(LONG).await.unwrap();
    let mut rounds_at_the_limit = 0;
    for _ in 0..1_000 {
        world.client.put("unrelated", "").await.unwrap();
        cache.consistent_view().await.unwrap();
        rounds_at_the_limit += usize::from(record.times(Seen::ProgressRequest).len() >= 100);
        if rounds_at_the_limit == 10 {
            break;
        }
    }
    assert_eq!((record.times(Seen::ProgressRequest).len(), record.times(Seen::Watch).len()), (100, 1));
}

#[tokio::test]
async fn endpoints_are_read_again_after_a_minute() {
    let world = start().await;
    let (record, client) = Record::of_stalled_watches(&world);
    client.put("unrelated", "").await.unwrap();
    let clock = Clock::stop();
    let mut changes = naming::watch(&client, "search").await.unwrap();
    tokio::spawn(async move { while changes.next().await.is_some() {} });
    let step = Duration::from_millis(250);
    let began = Instant::now();
    clock.run_until(&client, step, || began.elapsed() + step >= Duration::from_secs(60)).await;
    assert_eq!(record.times(Seen::Read).len(), 1);
    tokio::time::advance(2 * step).await;
    while record.times(Seen::Read).len() < 2 {
        client.put("unrelated", "").await.unwrap();
    }
}

#[tokio::test]
#[ignore = "long"]
async fn unread_losses_of_a_recovering_session() {
    let world = start().await;
    for (losses, first_reported) in [(64, 1), (65, 2)] {
        let sessions = RecoveringSession::new(&world.client, 600).await.unwrap();
        for _ in 0..losses {
            let session = sessions.current().await.unwrap();
            world.client.lease().revoke(session.lease()).await.unwrap();
            assert!(Mutex::new(&session, "lock").lock().await.is_err());
        }
        let _next = sessions.current().await.unwrap();
        for number in first_reported..=losses {
            assert_eq!(sessions.next_loss().await.unwrap().number, number);
        }
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_late_key_of_a_lock_is_deleted_for_a_quarter_of_an_hour() {
    let world = start().await;
    let (tamperer, _) = Tamperer::start(&world);
    let (record, client) = Record::of(&world, tamperer.clone());
    let session = Session::new(&client, 10_000).await.unwrap();
    let clock = Clock::stop();
    let second = Duration::from_secs(1);
    for (name, seconds, keys) in [("early", 15 * 60 - 1, 0), ("late", 15 * 60 + 1, 1)] {
        tamperer.plan(0, tampering::Fault::DelayRequest);
        let began = Instant::now();
        let is_unlocked = std::cell::Cell::new(false);
        // The repeated request takes the lock.
        let pass = async {
            Mutex::new(&session, name).lock().await.unwrap().unlock().await.unwrap();
            is_unlocked.set(true);
        };
        tokio::join!(biased; pass, clock.run_until(&client, second / 1000, || is_unlocked.get()));
        let is_over = keys > 0;
        clock.run_until(&client, second, || began.elapsed() >= seconds * second).await;
        let has_looked_again = || record.times(Seen::Read).last().is_some_and(|at| *at >= began + 15 * 60 * second);
        clock.run_until(&client, second / 100, || !is_over || has_looked_again()).await;
        tamperer.deliver().await;
        let delivered = Instant::now();
        clock.run_until(&client, second / 100, || delivered.elapsed() >= second / 2).await;
        until_keys(&world.client, name, keys).await;
    }
}

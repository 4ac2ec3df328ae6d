//! A program that uses every public item that 49e52aa5 added to `kvorum-client` and `kvorum-server`, or changed there.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashSet, LinkedList, VecDeque};
use std::ffi::OsString;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use kvorum_client::cache::{
    self, Cache, CacheRequest, DecodeError, Freshness, JsonExt, ResetReason, Subscription, Update, View,
};
use kvorum_client::diagnostics::{Contact, ExamineResponse, Finding, MemberView, SlowRequest};
use kvorum_client::kv::{self, BatchError, Swap, SwapResponse};
use kvorum_client::maintenance::SaveError;
use kvorum_client::naming::{self, Change, Changes, Endpoint, Registration};
use kvorum_client::recipes::barrier::{Barrier, DoubleBarrier, Participant};
use kvorum_client::recipes::mutex::MutexGuard;
use kvorum_client::recipes::queue::{PopError, PriorityQueue, Queue};
use kvorum_client::recipes::recovery::{self, Loss, RecoveringSession};
use kvorum_client::recipes::rwlock::RwLock;
use kvorum_client::recipes::session::Session;
use kvorum_client::recipes::stm::Stm;
use kvorum_client::transport::BoxFuture;
use kvorum_client::{
    Client, Code, Config, Error, ErrorKind, EtcdError, Event, Header, IntoAddresses, KeyValue, Kv, LeaseEnd,
    LeaseGuard, LeaseId, OpResponse, Put, ResponseHeader, Result, Watch, WatchError, Watcher,
};
use kvorum_server::embed;
use kvorum_server::log::{self, LogFormat, LogOutput};
use kvorum_server::urls::Url;

type Outcome = Result<(), Box<dyn std::error::Error>>;

pub async fn run(folder: &Path) -> Outcome {
    let member = embed::start(folder.join("data"))?;
    let client = Client::connect_with(Config::from_variables([("ETCDCTL_ENDPOINTS", member.client_url())])?).await?;
    write(&client.kv().ordered()).await?;
    read_cache(&client).await?;
    discover(&client).await?;
    coordinate(&client).await?;

    let snapshot = folder.join("snapshot.db");
    assert_eq!(client.maintenance().save_snapshot(&snapshot).await?, snapshot.metadata()?.len());
    let unsaved = client.maintenance().save_snapshot(folder.join("missing/snapshot.db")).await;
    assert!(matches!(unsaved, Err(SaveError::File { .. })));
    let examined: ExamineResponse = client.diagnostics().examine().await?;
    assert_eq!(examined.members[0].name, "default");
    Ok(())
}

async fn write(kv: &Kv) -> Outcome {
    assert!(kv.create("app/count", "1").await?.succeeded);
    let refused: SwapResponse = kv.compare_and_swap("app/count", "0", "5").await?;
    assert!(!refused.succeeded && refused.current.is_some_and(|current| current.value == "1"));
    assert!(kv.update("app/count", |current: Option<&KeyValue>| current.map(|_| "2")).await?.succeeded);
    let puts = (0..=kv::BATCH_OPERATIONS_MAX).map(|number| Put::new(format!("many/{number}"), ""));
    assert_eq!(kv.batch(puts).await?.len(), kv::BATCH_OPERATIONS_MAX + 1);
    Ok(())
}

async fn read_cache(client: &Client) -> Outcome {
    let request: CacheRequest = Cache::of(client, "app/").memory_bytes_max(cache::MEMORY_BYTES_DEFAULT);
    let cache: Cache = request.check_interval(cache::CHECK_INTERVAL_DEFAULT).await?;
    assert_eq!(cache.view()?.get("app/count")?.ok_or("the key is not cached")?.json::<u32>()?, 2);
    let mut updates: Subscription = cache.subscribe();
    assert!(matches!(updates.next().await, Some(Ok(Update::Reset { reason: ResetReason::Subscribed, .. }))));
    client.put("app/name", "no JSON").await?;
    assert!(matches!(updates.next().await, Some(Ok(Update::Changed { events, .. })) if events.len() == 1));
    let view: View = cache.consistent_view().await?;
    assert_eq!([view.len(), view.iter().count(), view.range("app/d"..).count()], [2, 2, 1]);
    let undecodable = view.prefix("app/n").next().ok_or("the key is not cached")?.json::<u32>();
    assert!(undecodable.is_err_and(|error: DecodeError| error.key() == b"app/name"));
    Ok(())
}

async fn discover(client: &Client) -> Outcome {
    let endpoint = Endpoint::new("host:80").with_metadata("zone a");
    let registration: Registration = naming::register(client, "web", endpoint.clone(), 600).await?;
    let listed: BTreeMap<Bytes, Endpoint> = naming::list(client, "web").await?;
    assert_eq!(listed.get(registration.key().as_bytes()), Some(&endpoint));
    let mut changes: Changes = naming::watch(client, "web").await?;
    assert!(matches!(changes.next().await.ok_or("the stream ended")??[..], [Change::Insert { .. }]));
    registration.deregister().await?;
    assert!(matches!(changes.next().await.ok_or("the stream ended")??[..], [Change::Remove { .. }]));
    Ok(())
}

async fn coordinate(client: &Client) -> Outcome {
    let queue = Queue::new(client, "queue");
    queue.push("only").await?;
    assert_eq!(queue.pop().await?, "only");
    let queue = PriorityQueue::new(client, "priorities");
    queue.push("later", 2).await?;
    queue.push("sooner", 1).await?;
    assert_eq!(queue.pop().await?, "sooner");

    let barrier = Barrier::new(client, "barrier");
    assert_eq!([barrier.hold().await?, barrier.hold().await?], [true, false]);
    barrier.release().await?;
    barrier.wait().await?;

    let lease: LeaseId = client.lease().hold(600).await?.release();
    let session = Session::from_lease(client, lease).await?;
    let alone: Participant<'_> = DoubleBarrier::new(&session, "meeting", 1).enter().await?;
    alone.leave().await?;
    let lock = RwLock::new(&session, "lock");
    lock.read().await?.unlock().await?;
    let guard: MutexGuard<'_> = lock.write().await?;
    client.delete(guard.key()).await?;
    assert!(matches!(guard.lost().await, LeaseEnd::KeyDeleted));

    let recovering = RecoveringSession::new(client, 600).await?;
    let _current: Arc<Session> = recovering.current().await?;
    Ok(recovering.close().await?)
}

// The rest is only compiled.
const _: fn(&Client, &RecoveringSession) = |client, recovering| {
    fn is_send(_: impl Send) {}
    is_send((addresses(client), others(client, recovering)));
};

async fn addresses(client: &Client) -> Result<()> {
    fn settings<M>(endpoints: impl IntoAddresses<M>) -> Config {
        Config::new(endpoints)
    }
    macro_rules! each {
        ($($addresses:expr),*) => {$(typed! {
            settings($addresses) => Config;
            Client::connect($addresses).await? => Client;
            client.connection().set_endpoints($addresses)? => ();
            [client.cluster().add($addresses).await?, client.cluster().add_learner($addresses).await?] => [_; 2];
            client.cluster().update(1, $addresses).await? => _;
        })*};
    }
    each! {
        "a,b".split(','), BTreeSet::from(["a"]), &BTreeSet::from([String::new()]), BinaryHeap::from(["a"]),
        Box::<[&str]>::from(["a"]), HashSet::from(["a"]), LinkedList::from(["a"]), VecDeque::from(["a"]), Some("a"),
        Ok::<_, ()>("a"), std::sync::mpsc::channel::<String>().1
    }
    Ok(())
}

async fn others(client: &Client, recovering: &RecoveringSession) -> Result<()> {
    let watcher: Watcher = client.watcher().with_own_stream();
    let swap: Swap = client.kv().create("", "").with_lease(1);
    let swapped = swap.await?;
    let loss: Loss = recovering.next_loss().await?;
    typed! {
        Config::from_env()?.proxy_from_environment(false) => Config;
        Config::from_variables([(OsString::new(), String::new())])? => Config;
        watcher.watch("").without_resuming().await? => Watch;
        client.lease().hold_existing(1).revoke_on_drop().await? => LeaseGuard;
        client.kv().batch([Put::new("", "")]) => BoxFuture<'static, Result<Vec<OpResponse>, BatchError>>;
        (swapped.header, swapped.succeeded, swapped.current) => (ResponseHeader, bool, Option<KeyValue>);
        (loss.number, loss.lease, loss.end) => (u64, LeaseId, LeaseEnd);
        [kv::BATCH_BYTES_MAX, cache::BACKLOG_BYTES_MAX, recovery::BUFFERED_LOSSES_MAX] => [usize; 3];
        [ErrorKind::HistoryChanged, ErrorKind::BarrierFull] => [_; 2];
        [ResetReason::Lagged, ResetReason::Compacted, ResetReason::HistoryChanged] => [_; 3];
        (EtcdError::ALL, EtcdError::Timeout.code(), EtcdError::Timeout.text()) => (&[EtcdError], Code, &str);
    }
    Ok(())
}

const _: fn(&Stm) = |transaction| {
    fn yields_result(_: impl Future<Output = Result<()>>) {}
    yields_result(transaction.prefetch(["a", "b"]));
};

const _: fn(Cache, View, Update, Change, Endpoint) = |cache, view, update, change, endpoint| {
    let freshness: Freshness = cache.freshness();
    typed! {
        (freshness.age, freshness.error) => (Duration, Option<Error>);
        (view.revision(), view.is_empty(), view.memory_bytes()) => (i64, bool, usize);
        (endpoint.address, endpoint.metadata.as_str()) => (String, Option<&str>);
    }
    match update {
        Update::Reset { view, reason } => drop::<(View, ResetReason)>((view, reason)),
        Update::Changed { events, revision } => drop::<(Arc<[Event]>, i64)>((events, revision)),
        _ => {}
    }
    let (Change::Insert { key, endpoint } | Change::Remove { key, endpoint }) = change;
    drop::<(Bytes, Endpoint)>((key, endpoint));
};

const _: fn(Error, BatchError, PopError, SaveError, DecodeError) = |error, batch, pop, save, decode| {
    typed! {
        [Error::from(batch.clone()), Error::from(pop.clone())] => [Error; 2];
        (batch.done, batch.in_doubt, batch.error) => (Vec<OpResponse>, usize, Error);
        (pop.error, pop.in_doubt) => (Error, Option<Bytes>);
        (PopError::from(error.clone()), SaveError::from(error.clone())) => (PopError, SaveError);
        WatchError::HistoryChanged(error) => WatchError;
        decode.details().line() => usize;
    }
    match save {
        SaveError::Download(error) => drop::<Error>(error),
        SaveError::File { path, error } => drop::<(PathBuf, std::io::Error)>((path, error)),
        _ => {}
    }
};

const _: fn(kvorum_server::config::Config, Url) = |config, url| {
    let gates = config.feature_gates;
    typed! {
        [gates.fast_lease_keep_alive, gates.priority_request, gates.set_member_local_addr] => [bool; 3];
        [gates.stop_grpc_service_on_defrag, gates.txn_mode_write_with_shared_buffer] => [bool; 2];
        (config.log.rotation.is_some(), config.client_tls.domain) => (bool, Option<String>);
        (LogFormat::Automatic, LogOutput::Journal, log::flush()) => (LogFormat, LogOutput, ());
        (url.socket_path(), url.address()) => (Option<String>, String);
    }
};

fields! {
    Contact { member_id: u64, failure: String, failing_milliseconds: u64, disconnections: u32, probes: u32,
        delayed_probes: u32 }
    ExamineResponse { header: Option<ResponseHeader>, findings: Vec<Finding>, summary: String,
        slow_requests: Vec<SlowRequest>, checked: Vec<String>, not_checked: Vec<String>, members: Vec<MemberView> }
    MemberView { member_id: u64, name: String, is_learner: bool, client_urls: Vec<String>, unavailable: String,
        has_no_diagnostics: bool, leader: u64, term: u64, contacts: Vec<Contact> }
}

implemented! {
    [Clone + Send + Sync] Barrier, BatchError, Cache, PopError, PriorityQueue, Queue, Swap;
    [Clone + Debug + Send + Sync] Freshness, Loss, Update, View;
    [Clone + Debug + Eq + Send + Sync] Change, Endpoint;
    [Clone + Debug + Header + PartialEq + Send + Sync] SwapResponse;
    [Clone + Debug + Default + PartialEq + Send + Sync] Contact, ExamineResponse, MemberView;
    [Copy + Debug + Eq] ResetReason;
    [Debug + Send + Sync] Registration;
    [Send + Sync] CacheRequest, DoubleBarrier<'static>, Participant<'static>, RecoveringSession, RwLock<'static>;
    [Stream<Item = Result<Update>> + Send + Unpin] Subscription;
    [Stream<Item = Result<Vec<Change>>> + Send + Unpin] Changes;
    [std::error::Error + Send + Sync] BatchError, DecodeError, PopError, SaveError;
}

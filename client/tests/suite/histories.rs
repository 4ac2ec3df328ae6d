//! Watches report a restore from a snapshot, and do not report a member that lags.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvorum_client::recipes::listing::{Update, list_then_watch};
use kvorum_client::recipes::session::Session;
use kvorum_client::transport::{BoxFuture, CallHead, Failure, Http2, ReceiveHalf, SendHalf};
use kvorum_client::{
    Client, Connection, Delete, Error, ErrorKind, EtcdError, EventExt, Header, LeaseEnd, Put, Transport, Watch,
    WatchError,
};
use kvorum_testkit::network::{Flow, Network};
use kvorum_testkit::process::{Cluster, Program};
use kvorum_testkit::{tools, wait};
use tokio::sync::broadcast;

use crate::restorable::{OTHER_ID, Restorable, config, tests_with_restores};
use crate::world::{Kind, LONG, Proxy, address, retry_transient};

tests_with_restores!(
    a_filtered_event_is_no_other_history,
    a_session_ends_with_its_cluster,
    restores_are_reported,
    restores_behind_a_grpc_proxy_are_reported,
    watches_behind_a_grpc_proxy_get_their_own_events
);

async fn next_revision(watch: &mut Watch) -> i64 {
    watch.next().await.unwrap().unwrap().events[0].revision()
}

async fn assert_reported(watch: &mut Watch, evidence: &str) {
    let ended = watch.next().await;
    let Some(Err(error @ WatchError::HistoryChanged(_))) = ended else { panic!("{ended:?}") };
    assert!(error.to_string().contains(evidence), "{error}");
    assert_eq!(Error::from(error).kind(), ErrorKind::HistoryChanged);
    assert!(watch.next().await.is_none());
}

async fn a_filtered_event_is_no_other_history(mut server: Restorable) {
    server.put("zz", "").await;
    let mut watch = server.client.watch("zz").without_puts().await.unwrap();
    // Servers let a transaction put a key of a range without an end that it deletes.
    let both = server.direct.txn().then((Delete::new("z").to([0]), Put::new("zz", "again"))).await.unwrap();
    assert_eq!(both.revision(), next_revision(&mut watch).await);
    server.crash().await;
    server.reconnect();
    server.put("zz", "after the restart").await;
    assert_eq!(server.direct.delete("zz").await.unwrap().revision(), next_revision(&mut watch).await);
}

async fn a_session_ends_with_its_cluster(mut server: Restorable) {
    let session = Session::new(&server.client, 600).await.unwrap();
    server.save().await;
    server.restore(&[OTHER_ID]).await;
    server.reconnect();
    assert!(matches!(session.lost().await, LeaseEnd::HistoryChanged));
}

async fn restores_are_reported(mut server: Restorable) {
    let client = server.client.in_namespace("app/");
    server.put("app/a", "saved").await;
    server.save().await;

    // A crash is no restore, whether the last event is a put or a deletion.
    let mut put = client.watch("b").await.unwrap();
    let mut deleted = client.watch("a").await.unwrap();
    assert_eq!(server.put("app/b", "lost").await, next_revision(&mut put).await);
    assert_eq!(server.direct.delete("app/a").await.unwrap().revision(), next_revision(&mut deleted).await);
    server.crash().await;
    server.reconnect();
    assert_eq!(server.put("app/b", "lost").await, next_revision(&mut put).await);
    assert_eq!(server.put("app/a", "lost").await, next_revision(&mut deleted).await);

    // A lower revision.
    let mut idle = client.watch("idle").await.unwrap();
    let mut listing = list_then_watch(&client, "");
    assert!(matches!(listing.next().await, Some(Ok(Update::Listed { revision: 6, .. }))));
    server.restore(&[]).await;
    server.reconnect();
    let evidence = if server.kind == Kind::Kvorum { "its name is" } else { "it is at revision 2, after revision" };
    for watch in [&mut put, &mut deleted, &mut idle] {
        assert_reported(watch, evidence).await;
    }
    assert!(matches!(listing.next().await, Some(Ok(Update::Listed { revision: 2, .. }))));

    // The same id and a higher revision. On etcd, which sends the last event again, the put differs only in its value.
    let mut put = client.watcher().with_own_stream().watch("b").await.unwrap();
    let mut deleted = client.watch("a").await.unwrap();
    assert_eq!(server.put("app/b", "lost").await, next_revision(&mut put).await);
    assert_eq!(server.direct.delete("app/a").await.unwrap().revision(), next_revision(&mut deleted).await);
    server.restore(&[]).await;
    let first = if server.kind == Kind::Kvorum { "app/c" } else { "app/b" };
    for key in [first, "app/b", "app/b", "app/a"] {
        server.put(key, "new").await;
    }
    server.reconnect();
    assert_reported(&mut put, "lacks the event that was seen at revision 3").await;
    assert_reported(&mut deleted, "lacks the event that was seen at revision 4").await;

    // Another id and a higher revision.
    let mut idle = client.watch("idle").await.unwrap();
    server.restore(&[OTHER_ID]).await;
    while server.put("app/idle", "new").await <= idle.created().revision {}
    server.reconnect();
    assert_reported(&mut idle, "its id is").await;
}

/// Neither revisions nor events give these restores away.
#[test]
fn a_restore_of_kvorum_ends_a_watch_without_events() {
    wait::run(async {
        let mut server = Restorable::start(Kind::Kvorum).await.unwrap();
        for flags in [&[][..], &["--bump-revision=1000", "--mark-compacted"]] {
            server.put("a", "saved").await;
            server.save().await;
            server.put("a", "lost").await;
            let mut idle = server.client.watch("idle").await.unwrap();
            server.restore(flags).await;
            server.put("idle", "missed").await;
            server.reconnect();
            server.put("idle", "later").await;
            if flags.is_empty() {
                assert_reported(&mut idle, "its name is").await;
            } else {
                assert!(matches!(idle.next().await, Some(Err(WatchError::Compacted { .. }))));
            }
        }
    });
}

/// The second restore gives the cluster the same id and name again, so only the revisions tell.
#[test]
fn a_second_restore_of_a_snapshot_ends_a_watch_too() {
    wait::run(async {
        let mut server = Restorable::start(Kind::Kvorum).await.unwrap();
        server.put("a", "saved").await;
        server.save().await;
        for _ in 0..2 {
            server.put("a", "lost").await;
            let mut idle = server.client.watch("idle").await.unwrap();
            server.restore_with(&[]).await;
            server.put("idle", "missed").await;
            server.reconnect();
            let end = idle.next().await;
            assert!(matches!(end, Some(Err(WatchError::Compacted { .. } | WatchError::HistoryChanged(_)))), "{end:?}");
        }
    });
}

/// The lease comes back, in a cluster with the same id and a higher revision.
#[test]
fn a_restore_of_kvorum_ends_a_session() {
    wait::run(async {
        let mut server = Restorable::start(Kind::Kvorum).await.unwrap();
        let session = Session::new(&server.client, 600).await.unwrap();
        // Renewals are answered in order, so the session has then had its first.
        server.client.lease().keep_alive(session.lease()).next().await.unwrap().unwrap();
        server.save().await;
        server.restore(&["--bump-revision=1000", "--mark-compacted"]).await;
        server.reconnect();
        assert!(matches!(wait::in_time("the session ends", session.lost()).await, LeaseEnd::HistoryChanged));
    });
}

/// etcd's proxy chooses the ids, and confirms watches in any order.
async fn watches_behind_a_grpc_proxy_get_their_own_events(server: Restorable) {
    let (_proxy, client) = server.grpc_proxy().await;
    let keys: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    let watch = |key| client.watch(key).from_revision(2).into_future();
    // It confirms at once what it can share with one of these.
    let _shared = try_join_all(keys.iter().step_by(2).map(watch)).await.unwrap();
    let watches = try_join_all(keys.iter().map(watch)).await.unwrap();
    for key in &keys {
        server.put(key, "").await;
    }
    for (key, mut watch) in keys.iter().zip(watches) {
        assert_eq!(watch.next().await.unwrap().unwrap().events[0].key(), key.as_bytes());
    }
}

async fn restores_behind_a_grpc_proxy_are_reported(mut server: Restorable) {
    let (_proxy, client) = server.grpc_proxy().await;
    server.save().await;
    let mut watch = client.watch("a").await.unwrap();
    let seen = server.put("a", "lost").await;
    assert_eq!(next_revision(&mut watch).await, seen);
    if server.kind == Kind::Kvorum {
        server.restore(&[]).await;
        server.reconnect();
        assert_reported(&mut watch, "it is at revision 1").await;
    } else {
        // etcd's proxy resumes its own watch without a check.
        server.restore(&[OTHER_ID]).await;
        while server.put("a", "new").await <= seen {}
        server.reconnect();
        assert_reported(&mut watch, "its id is").await;
    }
}

const NEW_STREAM: &str = "a new stream";

/// Sends streams and other calls to different members. Reports each stream, and how each call ended.
struct Split {
    streams: Http2,
    calls: Http2,
    outcomes: broadcast::Sender<Result<(), String>>,
}

impl Transport for Split {
    fn unary(&self, head: CallHead, message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let call = self.calls.unary(head, message);
        let outcomes = self.outcomes.clone();
        Box::pin(async move {
            let outcome = call.await;
            outcomes.send(outcome.as_ref().map(drop).map_err(|failure| failure.text.clone())).ok();
            outcome
        })
    }

    fn stream(&self, head: CallHead) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        self.outcomes.send(Err(NEW_STREAM.to_owned())).ok();
        self.streams.stream(head)
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        self.streams.ready()
    }

    fn endpoints(&self) -> Vec<String> {
        self.calls.endpoints()
    }

    fn set_endpoints(&self, endpoints: &[String]) -> Result<(), Error> {
        self.calls.set_endpoints(endpoints)
    }
}

#[test]
fn a_kvorum_member_that_lags_is_not_reported() {
    wait::run(a_member_that_lags_is_not_reported(tools::kvorum()));
}

#[test]
#[ignore = "needs etcd"]
fn an_etcd_member_that_lags_is_not_reported() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    wait::run(a_member_that_lags_is_not_reported(etcd));
}

async fn a_member_that_lags_is_not_reported(binary: PathBuf) {
    let program = Program::new("m", &binary);
    let flags = ["--heartbeat-interval=50", "--election-timeout=500", "--strict-reconfig-check=false"];
    let (mut cluster, network) =
        Cluster::bootstrap_with(&[&program; 3], &flags, |members| Network::between(members).unwrap()).await;
    let leader = cluster.leader().await;
    let lagging = (leader + 1) % 3;
    let learner = cluster.join(&program, true, leader).await;
    let urls = cluster.urls();
    let direct = Client::connect_with(config(&urls[leader])).await.unwrap();
    let put = async || retry_transient(|| direct.put("a", "").into_future()).await.revision();

    let proxy = Proxy::start(address(&urls[leader])).await;
    let (outcomes, mut outcome) = broadcast::channel(1_000);
    let [streams, calls] = [&proxy.url(), &urls[lagging]].map(|url| Http2::start(&config(url)).unwrap());
    let impatient = config("unused").require_leader(false).request_timeout(Duration::from_millis(500));
    let client = Client::over(&Connection::over(Split { streams, calls, outcomes }, impatient));
    let mut watch = client.with_timeout(LONG).watch("a").await.unwrap();
    let mut read_until = async |revision: i64| {
        while watch.next().await.unwrap().unwrap().events.last().unwrap().revision() < revision {}
    };

    network.set_boundary(&[lagging], Flow::Cut, Flow::Cut);
    let isolated = Client::connect_with(config(&urls[lagging])).await.unwrap();
    while isolated.get("a").serializable().await.unwrap().revision() >= put().await - 1 {}
    read_until(put().await).await;
    proxy.set_target(address(&urls[lagging]));
    // The watch's reads go to a member without a quorum, then to a learner, then to a member that can answer.
    while outcome.recv().await.unwrap().unwrap_err() == NEW_STREAM {}
    client.connection().set_endpoints([&urls[learner]]).unwrap();
    while outcome.recv().await.unwrap() != Err(EtcdError::NotSupportedForLearner.text().to_owned()) {}
    client.connection().set_endpoints([&urls[leader]]).unwrap();
    while outcome.recv().await.unwrap().is_err() {}
    network.heal();
    read_until(put().await).await;

    // A learner refuses the watch again and again, until another member takes it.
    proxy.set_target(address(&urls[learner]));
    outcome = outcome.resubscribe();
    let revision = put().await;
    for _ in 0..3 {
        while outcome.recv().await.unwrap() != Err(NEW_STREAM.to_owned()) {}
    }
    proxy.set_target(address(&urls[leader]));
    read_until(revision).await;
}

//! Watches: order, resumption, compaction, back-pressure, sharing, cancellation.

mod beside_go;

use std::collections::BTreeSet;
use std::task::Poll;

use futures_util::StreamExt;
use kvorum_client::watcher::BUFFERED_EVENTS_MAX;
use kvorum_client::{Client, ErrorKind, EtcdError, EventExt, Header, Put, Watch, WatchError, Watcher};
use kvorum_testkit::http;

use crate::world::{Mode, World, tests_on};

tests_on!(crate::world::ALL_SERVERS =>
    events_in_order,
    filters_and_previous_values,
    from_a_revision_of_the_past,
    resumes_without_losing_or_repeating_events,
    resumes_from_its_start_before_the_first_event,
    survives_a_restart,
    resuming_fetches_no_values,
    compaction_is_a_typed_error,
    compaction_while_disconnected,
    progress,
    slow_consumers_do_not_delay_others,
    a_slow_consumer_is_sent_its_events_about_once,
    an_answer_that_is_too_large_ends_only_its_watch,
    a_request_that_is_too_large_ends_only_its_watch,
    a_refused_watch_ends_no_other,
    large_revisions_are_not_split,
    ten_thousand_watches,
    cancelling_does_not_affect_other_watches,
);

/// The mod revisions of the next events.
async fn next_revisions(watch: &mut Watch, count: usize) -> Vec<i64> {
    let mut revisions = Vec::new();
    while revisions.len() < count {
        let response = watch.next().await.expect("a watch ends only after an error").expect("the watch does not fail");
        revisions.extend(response.events.iter().map(EventExt::revision));
    }
    assert_eq!(revisions.len(), count);
    revisions
}

async fn put(client: &Client, key: &str) -> i64 {
    client.put(key, "value").await.unwrap().revision()
}

async fn events_in_order(world: World) {
    let client = &world.client;
    let mut watch = client.watch("a/").prefix().await.unwrap();
    assert!(watch.created().revision > 0);
    let first = put(client, "a/1").await;
    put(client, "b").await;
    client.put("a/1", "2").await.unwrap();
    client.delete("a/1").await.unwrap();
    let mut events = Vec::new();
    while events.len() < 3 {
        events.extend(watch.next().await.unwrap().unwrap().events);
    }
    assert!(events[0].is_create() && events[1].is_modify() && events[2].is_delete());
    assert_eq!(events.iter().map(EventExt::revision).collect::<Vec<_>>(), [first, first + 2, first + 3]);
    assert_eq!(events[1].value(), "2");
    // It is a stream, and can be moved to another task.
    let reader = tokio::spawn(async move { watch.take(1).collect::<Vec<_>>().await });
    put(client, "a/9").await;
    assert_eq!(reader.await.unwrap().len(), 1);
}

async fn filters_and_previous_values(world: World) {
    let client = &world.client;
    put(client, "a").await;
    let mut deletes = client.watch("a").without_puts().with_previous().await.unwrap();
    let mut puts = client.watch("a").without_deletes().await.unwrap();
    client.delete("a").await.unwrap();
    put(client, "a").await;
    let event = deletes.next().await.unwrap().unwrap().events.remove(0);
    assert!(event.is_delete() && event.prev_kv.as_ref().unwrap().value == "value");
    // The same events from history.
    for before in 0..3 {
        let mut again = client.watch("a").without_puts().from_revision(event.revision() - before).await.unwrap();
        assert_eq!(next_revisions(&mut again, 1).await, [event.revision()]);
    }
    assert!(puts.next().await.unwrap().unwrap().events[0].is_create());
}

async fn from_a_revision_of_the_past(world: World) {
    let client = &world.client;
    let first = put(client, "a").await;
    for _ in 0..9 {
        put(client, "a").await;
    }
    let mut watch = client.watch("a").from_revision(first).await.unwrap();
    assert_eq!(next_revisions(&mut watch, 10).await, (first..first + 10).collect::<Vec<_>>());
}

async fn resumes_without_losing_or_repeating_events(world: World) {
    let direct = Client::connect([world.direct_url()]).await.unwrap();
    let mut watch = world.client.watch("a").await.unwrap();
    let first = put(&direct, "a").await;
    let mut seen = next_revisions(&mut watch, 1).await;
    for round in 0..10 {
        world.proxy.cut_once();
        for _ in 0..5 {
            put(&direct, "a").await;
        }
        if round % 2 == 0 {
            world.proxy.cut_once();
        }
        seen.extend(next_revisions(&mut watch, 5).await);
    }
    assert_eq!(seen, (first..first + 51).collect::<Vec<_>>());
}

async fn resumes_from_its_start_before_the_first_event(world: World) {
    let direct = Client::connect([world.direct_url()]).await.unwrap();
    let mut watch = world.client.watch("a").await.unwrap();
    world.proxy.set(Mode::Cut);
    let revision = put(&direct, "a").await;
    world.proxy.set(Mode::Pass);
    assert_eq!(next_revisions(&mut watch, 1).await, [revision]);
}

async fn survives_a_restart(mut world: World) {
    let client = world.client.clone();
    let mut watch = client.watch("a").await.unwrap();
    let first = put(&client, "a").await;
    assert_eq!(next_revisions(&mut watch, 1).await, [first]);
    world.restart();
    // The client reconnects automatically, for calls and for watches.
    let second = loop {
        match client.put("a", "value").await {
            Ok(response) => break response.revision(),
            Err(error) => assert!(error.is_transient(), "{error:?}"),
        }
    };
    let seen = next_revisions(&mut watch, usize::try_from(second - first).unwrap()).await;
    assert_eq!(seen, (first + 1..=second).collect::<Vec<_>>());
}

async fn resuming_fetches_no_values(world: World) {
    const WATCHES: usize = 100;
    const VALUE: [u8; 10_000] = [b'v'; 10_000];
    let direct = Client::connect([world.direct_url()]).await.unwrap();
    let mut watches = Vec::new();
    for number in 0..WATCHES {
        let mut watch = world.client.watch(number.to_string()).await.unwrap();
        direct.put(number.to_string(), VALUE).await.unwrap();
        next_revisions(&mut watch, 1).await;
        watches.push(watch);
    }
    let metric = |series| http::metric(&world.direct_url(), series).unwrap_or(0.0);
    let reads =
        || metric(r#"grpc_server_started_total{grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#);
    let sent_bytes = || metric("etcd_network_client_grpc_sent_bytes_total");
    let (reads_before, bytes_before) = (reads(), sent_bytes());

    world.proxy.cut_once();
    for (number, watch) in watches.iter_mut().enumerate() {
        let revision = put(&direct, &number.to_string()).await;
        assert_eq!(next_revisions(watch, 1).await, [revision]);
    }
    assert_eq!(reads() - reads_before, 1.0);
    let bytes = sent_bytes() - bytes_before;
    assert!(bytes < (VALUE.len() + 200 * WATCHES) as f64, "{bytes} bytes");
}

async fn compaction_is_a_typed_error(world: World) {
    let client = &world.client;
    let first = put(client, "a").await;
    let last = put(client, "a").await;
    client.compact(last).await.unwrap();
    let mut watch = client.watch("a").from_revision(first).await.unwrap();
    match watch.next().await {
        Some(Err(WatchError::Compacted { revision, .. })) => assert_eq!(revision, last),
        other => panic!("{other:?}"),
    }
    assert!(watch.next().await.is_none(), "a watch ends after an error");
    let mut behind = client.watch("a").from_revision(last).await.unwrap();
    assert_eq!(next_revisions(&mut behind, 1).await, [last]);
    // A watch that ended does not delay the progress notifications of others. (The server tracks watches that still
    // catch up separately.)
    drop(behind);
    let mut live = client.watch("a").await.unwrap();
    client.watcher().request_progress();
    assert!(live.next().await.unwrap().unwrap().is_progress());
}

async fn compaction_while_disconnected(world: World) {
    let direct = Client::connect([world.direct_url()]).await.unwrap();
    let mut watch = world.client.watch("a").await.unwrap();
    world.proxy.set(Mode::Cut);
    let mut last = 0;
    for _ in 0..3 {
        last = put(&direct, "a").await;
    }
    direct.compact(last).await.unwrap();
    world.proxy.set(Mode::Pass);
    match watch.next().await {
        Some(Err(WatchError::Compacted { revision, .. })) => assert_eq!(revision, last),
        other => panic!("{other:?}"),
    }
}

async fn progress(world: World) {
    let client = &world.client;
    let mut watch = client.watch("a").await.unwrap();
    let revision = put(client, "other").await;
    client.watcher().request_progress();
    let response = watch.next().await.unwrap().unwrap();
    assert!(response.is_progress() && response.header.revision == revision, "{response:?}");
    // After a lost connection the watch resumes from there, even if everything before is compacted.
    client.compact(revision).await.unwrap();
    world.proxy.cut_once();
    let direct = Client::connect([world.direct_url()]).await.unwrap();
    let next = put(&direct, "a").await;
    assert_eq!(next_revisions(&mut watch, 1).await, [next]);
}

async fn slow_consumers_do_not_delay_others(world: World) {
    // The largest number in one revision that etcd allows by default.
    const EVENTS_PER_REVISION: usize = 128;
    let client = &world.client;
    let revisions = BUFFERED_EVENTS_MAX * 3 / EVENTS_PER_REVISION;
    let put_all =
        || client.txn().then((0..EVENTS_PER_REVISION).map(|n| Put::new(format!("a/{n}"), "")).collect::<Vec<_>>());
    let mut slow = client.watch("a/").prefix().await.unwrap();
    let mut quick = client.watch("a/").prefix().await.unwrap();
    let mut expected = Vec::new();
    for _ in 0..revisions {
        let revision = put_all().await.unwrap().revision();
        assert_eq!(next_revisions(&mut quick, EVENTS_PER_REVISION).await, [revision; EVENTS_PER_REVISION]);
        expected.extend([revision; EVENTS_PER_REVISION]);
    }
    // The slow consumer reads late and still sees every event once.
    assert_eq!(next_revisions(&mut slow, expected.len()).await, expected);
    let revision = put(client, "a/0").await;
    assert_eq!(next_revisions(&mut slow, 1).await, [revision]);
}

async fn a_slow_consumer_is_sent_its_events_about_once(world: World) {
    const REVISIONS: usize = 2_400;
    const EVENTS: usize = REVISIONS * 8;
    const VALUE: [u8; 1_000] = [b'v'; 1_000];
    let client = &world.client;
    let put_some =
        || client.txn().then((0..EVENTS / REVISIONS).map(|n| Put::new(format!("a/{n}"), VALUE)).collect::<Vec<_>>());
    for _ in 0..REVISIONS / 100 {
        futures_util::future::try_join_all((0..100).map(|_| put_some().into_future())).await.unwrap();
    }
    let sent_bytes = || http::metric(&world.direct_url(), "etcd_network_client_grpc_sent_bytes_total").unwrap();
    let before = sent_bytes();

    let mut watch = client.watch("a/").prefix().from_revision(1).await.unwrap();
    let mut seen = 0;
    while seen < EVENTS {
        let events = watch.next().await.unwrap().unwrap().events.len();
        seen += events;
        tokio::time::sleep(std::time::Duration::from_micros(100) * u32::try_from(events).unwrap()).await;
    }
    assert_eq!(seen, EVENTS);
    let times = (sent_bytes() - before) / (EVENTS * VALUE.len()) as f64;
    assert!(times < 1.1, "the events were sent {times:.2} times");
}

fn is_too_large(error: &WatchError) -> bool {
    error.error().is_some_and(|error| error.kind() == ErrorKind::TooLarge)
}

async fn an_answer_that_is_too_large_ends_only_its_watch(world: World) {
    let client = Client::connect_with(world.config().max_receive_bytes(10_000)).await.unwrap();
    let mut other = client.watch("small").without_resuming().await.unwrap();
    for bytes in [10_001, 1_000_000] {
        let mut large = client.watch("large").await.unwrap();
        for _ in 0..3 {
            world.client.put("large", vec![b'v'; bytes]).await.unwrap();
        }
        let revision = put(&world.client, "small").await;
        let error = large.next().await.unwrap().unwrap_err();
        assert!(is_too_large(&error), "{error}");
        assert_eq!(next_revisions(&mut other, 1).await, [revision]);
    }
}

async fn a_request_that_is_too_large_ends_only_its_watch(world: World) {
    // First the client's limit refuses the request, then the server's.
    for config in [world.config(), world.config().max_send_bytes(usize::MAX)] {
        let client = Client::connect_with(config).await.unwrap();
        let mut other = client.watch("small").await.unwrap();
        let error = client.watch(vec![b'k'; 3_000_000]).await.unwrap_err();
        assert!(is_too_large(&error), "{error}");
        let revision = put(&client, "small").await;
        assert_eq!(next_revisions(&mut other, 1).await, [revision]);
    }
}

async fn a_refused_watch_ends_no_other(world: World) {
    let auth = world.client.auth();
    for name in ["root", "reader"] {
        auth.add_user(name, "secret").await.unwrap();
        auth.add_role(name).await.unwrap();
        auth.grant_role(name, name).await.unwrap();
    }
    auth.grant_permission("reader", kvorum_client::auth::Permission::read("allowed")).await.unwrap();
    auth.enable().await.unwrap();
    let root = Client::connect_with(world.config().user("root", "secret")).await.unwrap();
    let reader = Client::connect_with(world.config().user("reader", "secret")).await.unwrap();

    let watch = |key| reader.watch(key).without_resuming().into_future();
    let (before, denied, after) = tokio::join!(watch("allowed"), watch("denied"), watch("allowed"));
    let error = denied.unwrap_err();
    assert!(error.error().is_some_and(|error| error.is(EtcdError::PermissionDenied)), "{error}");
    let revision = put(&root, "allowed").await;
    for mut watch in [before.unwrap(), after.unwrap()] {
        assert_eq!(next_revisions(&mut watch, 1).await, [revision]);
    }
}

async fn large_revisions_are_not_split(world: World) {
    let client = &world.client;
    let mut watch = client.watch("large/").prefix().with_previous().await.unwrap();
    let puts = |round: u8| -> Vec<_> {
        (0..10).map(|number| Put::new(format!("large/{number}"), vec![round; 140_000])).collect()
    };
    // With the previous values, the answer is larger than the server's limit for a message, and arrives in fragments.
    for round in 0..3 {
        client.txn().then(puts(round)).await.unwrap();
    }
    for _ in 0..3 {
        let mut events = Vec::new();
        while events.is_empty() {
            events = watch.next().await.unwrap().unwrap().events;
        }
        let mut by_revision: Vec<i64> = events.iter().map(EventExt::revision).collect();
        let total = by_revision.len();
        by_revision.dedup();
        assert_eq!(total, by_revision.len() * 10, "all events of a revision come in one answer");
        if by_revision.len() == 3 {
            return;
        }
    }
}

async fn ten_thousand_watches(world: World) {
    const WATCHES: usize = 10_000;
    let client = &world.client;
    let watcher = Watcher::new(&client.connection().with_timeout(crate::world::LONG));
    let mut making = Vec::new();
    for number in 0..WATCHES {
        making.push(watcher.watch(format!("k{number}")));
    }
    let mut watches =
        futures_util::future::try_join_all(making.into_iter().map(IntoFuture::into_future)).await.unwrap();
    for number in (0..WATCHES).step_by(997) {
        put(client, &format!("k{number}")).await;
    }
    for number in (0..WATCHES).step_by(997) {
        let event = watches[number].next().await.unwrap().unwrap().events.remove(0);
        assert_eq!(event.key(), format!("k{number}").as_bytes());
    }
    // All watches survive a lost connection.
    world.proxy.cut_once();
    let direct = Client::connect([world.direct_url()]).await.unwrap();
    let mut expected = BTreeSet::new();
    for number in (0..WATCHES).step_by(499) {
        put(&direct, &format!("k{number}")).await;
        expected.insert(number);
    }
    for number in expected {
        let event = watches[number].next().await.unwrap().unwrap().events.remove(0);
        assert_eq!(event.key(), format!("k{number}").as_bytes());
    }
}

async fn cancelling_does_not_affect_other_watches(world: World) {
    let client = &world.client;
    let mut kept = client.watch("a").await.unwrap();
    for round in 0..50 {
        let watch = client.watch("a").await.unwrap();
        // Another watch is cancelled while it is being created, at a different moment each time.
        let making = client.watch("a").into_future();
        poll_and_drop(making, round % 5).await;
        drop(watch);
        let revision = put(client, "a").await;
        assert_eq!(next_revisions(&mut kept, 1).await, [revision]);
    }
}

/// Polls a future a few times and drops it.
pub async fn poll_and_drop<T>(future: impl Future<Output = T>, polls: usize) {
    let mut future = std::pin::pin!(future);
    for _ in 0..polls {
        let polled = std::future::poll_fn(|context| Poll::Ready(future.as_mut().poll(context).is_ready()));
        if polled.await {
            return;
        }
        tokio::task::yield_now().await;
    }
}

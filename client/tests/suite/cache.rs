//! The cache: reads, subscribers, limits, permissions, proxies.

use std::ops::Bound;
use std::time::Duration;

use kvorum_client::cache::{BACKLOG_BYTES_MAX, Cache, JsonExt, ResetReason, Subscription, Update, View};
use kvorum_client::{Client, ErrorKind, EtcdError, EventExt, Header, KeyValue, KeyValueExt, Put};
use kvorum_testkit::wait::until_value;

use crate::restorable::{Restorable, tests_with_restores};
use crate::world::{LONG, Mode, World, retry_transient, tests_on};

tests_on!(crate::world::ALL_SERVERS =>
    reads,
    subscribers,
    the_memory_limit_ends_it,
    an_outage_shows_in_its_freshness,
    a_user_with_permission_for_the_prefix_only,
    comparisons_cover_many_keys,
);

tests_with_restores!(behind_a_grpc_proxy, a_restore_that_differs_only_in_an_older_value);

fn keys(kvs: impl Iterator<Item = KeyValue>) -> Vec<String> {
    kvs.map(|kv| kv.key_text().into_owned()).collect()
}

/// Asserts that a consistent view has the server's keys and revision. Nobody may write meanwhile.
pub async fn assert_current(cache: &Cache, client: &Client, prefix: &str) -> View {
    let view = cache.consistent_view().await.unwrap();
    let expected = client.get(prefix).prefix().await.unwrap();
    assert_eq!((view.revision(), view.len()), (expected.revision(), expected.kvs.len()));
    assert_eq!(view.iter().collect::<Vec<_>>(), expected.kvs);
    view
}

async fn next_reset(updates: &mut Subscription) -> (View, ResetReason) {
    match updates.next().await {
        Some(Ok(Update::Reset { view, reason })) => (view, reason),
        other => panic!("{other:?}"),
    }
}

/// The revisions of the next events, up to `last`.
async fn revisions_until(updates: &mut Subscription, last: i64) -> Vec<i64> {
    let mut revisions = Vec::new();
    while revisions.last() != Some(&last) {
        match updates.next().await {
            Some(Ok(Update::Changed { events, .. })) => revisions.extend(events.iter().map(EventExt::revision)),
            other => panic!("{other:?}"),
        }
    }
    revisions
}

async fn reads(world: World) {
    let client = &world.client;
    let lease = client.lease().hold(600).await.unwrap();
    for key in ["app", "app/", "app/a", "app/b/1", "app/b/2", "app/c", "app0"] {
        client.put(key, key).with_lease(lease.id()).await.unwrap();
    }
    let cache = Cache::of(client, "app/").await.unwrap();
    let view = cache.view().unwrap();
    assert_eq!(view.get("app/a").unwrap(), client.get("app/a").await.unwrap().kvs.pop());
    assert_eq!(view.get("app/b").unwrap(), None);
    assert_eq!(view.get("a").unwrap_err().text(), r#"the key "a" lacks the cache's prefix "app/""#);
    assert_eq!(keys(view.prefix("app/b/")), ["app/b/1", "app/b/2"]);
    assert_eq!(keys(view.range("app/a".."app/b/2")), ["app/a", "app/b/1"]);
    assert_eq!(keys(view.range::<&str>((Bound::Excluded("app/b/1"), Bound::Included("app/c")))), ["app/b/2", "app/c"]);
    assert_eq!((keys(view.range(.."app/a")), view.range("app/c".."app/a").count()), (vec!["app/".to_owned()], 0));

    let inner = client.in_namespace("app/");
    let others = [(client, ""), (&inner, ""), (&inner, "b/"), (&inner, "none/")];
    let mut caches = vec![(cache, client, "app/")];
    for (client, prefix) in others {
        caches.push((Cache::of(client, prefix).await.unwrap(), client, prefix));
    }
    for key in ["app/b/3", "other", "app/a", "other"] {
        client.put(key, "new").await.unwrap();
        for (cache, client, prefix) in &caches {
            assert_current(cache, client, prefix).await;
        }
    }
    client.lease().revoke(lease.id()).await.unwrap();
    assert_eq!(keys(assert_current(&caches[0].0, client, "app/").await.iter()), ["app/a", "app/b/3"]);
    assert_eq!(view.len(), 5, "a view never changes");

    client.put("app/a", r#""secret""#).await.unwrap();
    client.put("app/c", "7").await.unwrap();
    let view = caches[0].0.consistent_view().await.unwrap();
    let decoded: Vec<_> = view.iter().map(|kv| kv.json::<u8>().map_err(|error| error.to_string())).collect();
    let wrong_type = r#"the value of "app/a" is not a valid u8 value (line 1, column 8)"#;
    let no_json = r#"the value of "app/b/3" is not a valid JSON value (line 1, column 2)"#;
    assert_eq!(decoded, [Err(wrong_type.to_owned()), Err(no_json.to_owned()), Ok(7)]);
}

async fn subscribers(world: World) {
    const VALUE_BYTES: usize = 256 * 1024;
    let client = &world.client;
    let cache = Cache::of(client, "app/").await.unwrap();
    let mut all: Vec<Subscription> = (0..100).map(|_| cache.subscribe()).collect();
    for updates in &mut all {
        assert_eq!(next_reset(updates).await.1, ResetReason::Subscribed);
    }
    let mut slow = all.pop().unwrap();
    // Subscriptions keep the cache running.
    drop(cache);
    let mut last = 0;
    for _ in 0..=BACKLOG_BYTES_MAX / VALUE_BYTES {
        let puts = (Put::new("app/a", vec![0; VALUE_BYTES]), Put::new("app/b", ""));
        last = client.txn().then(puts).await.unwrap().revision();
        for updates in &mut all {
            assert_eq!(revisions_until(updates, last).await, [last, last]);
        }
    }
    let (view, reason) = next_reset(&mut slow).await;
    assert_eq!((view.revision(), reason), (last, ResetReason::Lagged));

    // A broken connection loses no event, not even of a key that is gone again.
    let direct = Client::connect([world.direct_url()]).await.unwrap();
    world.proxy.set(Mode::Cut);
    direct.put("app/c", "").await.unwrap();
    direct.delete("app/c").await.unwrap();
    world.proxy.set(Mode::Pass);
    assert_eq!(revisions_until(&mut slow, last + 2).await, [last + 1, last + 2]);

    world.proxy.set(Mode::Cut);
    let last = direct.delete("app/a").await.unwrap().revision();
    direct.compact(last).await.unwrap();
    world.proxy.set(Mode::Pass);
    for updates in [&mut slow, &mut all[0]] {
        let (view, reason) = next_reset(updates).await;
        assert_eq!((keys(view.iter()), view.revision(), reason), (vec!["app/b".into()], last, ResetReason::Compacted));
    }
}

async fn the_memory_limit_ends_it(world: World) {
    let client = &world.client;
    let limited = || Cache::of(client, "app/").memory_bytes_max(25_000);
    let cache = limited().await.unwrap();
    // Overwritten values do not count.
    for key in ["app/a", "app/a", "app/b", "app/b"] {
        client.put(key, vec![0; 10_000]).await.unwrap();
    }
    assert!((20_000..21_000).contains(&cache.consistent_view().await.unwrap().memory_bytes()));
    let mut updates = cache.subscribe();
    next_reset(&mut updates).await;
    client.put("app/c", vec![0; 10_000]).await.unwrap();
    let errors = [
        updates.next().await.unwrap().err(),
        cache.view().err(),
        cache.consistent_view().await.err(),
        cache.freshness().error,
        limited().await.err(),
    ];
    for error in errors.map(Option::unwrap) {
        assert_eq!(error.kind(), ErrorKind::TooLarge);
        assert!(error.to_string().contains("25000 bytes; raise `memory_bytes_max`"), "{error}");
    }
    assert!(updates.next().await.is_none());
}

async fn an_outage_shows_in_its_freshness(world: World) {
    let direct = Client::connect([world.direct_url()]).await.unwrap();
    direct.put("a", "old").await.unwrap();
    let impatient = world.client.with_timeout(Duration::from_millis(300));
    let cache = retry_transient(|| Cache::of(&impatient, "").check_interval(Duration::from_millis(10)).into_future());
    let cache = cache.await;
    world.proxy.set(Mode::Cut);
    direct.put("a", "new").await.unwrap();
    let written = std::time::Instant::now();
    assert_eq!(cache.consistent_view().await.unwrap_err().kind(), ErrorKind::DeadlineExceeded);
    until_value("the cache has an error", || cache.freshness(), |seen| seen.error.is_some()).await;
    assert!(written.elapsed() <= cache.freshness().age);
    assert_eq!(cache.view().unwrap().get("a").unwrap().unwrap().value, "old");
    world.proxy.set(Mode::Pass);
    until_value("the cache recovers", || cache.freshness().error, Option::is_none).await;
    assert_eq!(cache.view().unwrap().get("a").unwrap().unwrap().value, "new");
    // It confirms itself again and again.
    let now = std::time::Instant::now();
    until_value(
        "the cache is confirmed again",
        || (now.elapsed(), cache.freshness().age),
        |(elapsed, age)| elapsed > age,
    )
    .await;
}

async fn a_user_with_permission_for_the_prefix_only(mut world: World) {
    crate::auth::enable(&world.client).await;
    let root = Client::connect_with(world.config().user("root", "root secret")).await.unwrap();
    let app = Client::connect_with(world.config().user("app", "app secret")).await.unwrap();
    assert!(Cache::of(&app, "").await.err().unwrap().is(EtcdError::PermissionDenied));
    let cache = Cache::of(&app, "app/").await.unwrap();
    let inner = app.in_namespace("app/");
    let inner_cache = Cache::of(&inner, "").await.unwrap();
    for round in 0..2 {
        for key in ["app/a", "other"] {
            retry_transient(|| root.put(key, "").into_future()).await;
            assert_current(&cache, &app, "app/").await;
            assert_current(&inner_cache, &inner, "").await;
        }
        if round == 0 {
            world.restart();
        }
    }
    root.auth().revoke_role("app", "app").await.unwrap();
    assert!(cache.consistent_view().await.unwrap_err().is(EtcdError::PermissionDenied));
    assert!(cache.view().unwrap_err().is(EtcdError::PermissionDenied));
}

async fn a_restore_that_differs_only_in_an_older_value(mut server: Restorable) {
    server.put("app/saved", "").await;
    server.save().await;
    server.put("app/a", "old").await;
    let revision = server.put("app/ready", "").await;
    let cache = Cache::of(&server.client, "app/").await.unwrap();
    let mut updates = cache.subscribe();
    next_reset(&mut updates).await;
    server.restore(&[]).await;
    server.put("app/a", "new").await;
    assert_eq!(server.put("app/ready", "").await, revision);
    server.reconnect();
    let (view, reason) = next_reset(&mut updates).await;
    assert_eq!((reason, &*view.get("app/a").unwrap().unwrap().value), (ResetReason::HistoryChanged, &b"new"[..]));
}

/// The keys take several reads to compare.
async fn comparisons_cover_many_keys(world: World) {
    let client = &world.client;
    for batch in 0..82 {
        let puts: Vec<_> = (0..128).map(|number| Put::new(format!("app/{number:03}/{batch}"), "")).collect();
        client.txn().then(puts).await.unwrap();
    }
    let cache = Cache::of(client, "app/").check_interval(LONG).await.unwrap();
    let mut updates = cache.subscribe();
    next_reset(&mut updates).await;
    let direct = Client::connect([world.direct_url()]).await.unwrap();
    world.proxy.cut_once();
    let last = direct.delete("app/127/0").await.unwrap().revision();
    direct.put("other", "").await.unwrap();
    assert_current(&cache, client, "app/").await;
    assert_eq!(revisions_until(&mut updates, last).await, [last], "an interruption loads nothing again");
}

async fn behind_a_grpc_proxy(mut server: Restorable) {
    let (_proxy, client) = server.grpc_proxy().await;
    server.put("app/a", "saved").await;
    server.save().await;
    // Behind etcd's proxy, only a check notices the restore.
    let cache = || Cache::of(&client, "app/").check_interval(Duration::from_millis(50));
    let caches = [cache().await.unwrap(), cache().await.unwrap()];
    for key in ["app/a", "other", "app/b", "other"] {
        server.put(key, "lost").await;
        for cache in &caches {
            assert_current(cache, &server.direct, "app/").await;
        }
    }
    let mut updates = caches[0].subscribe();
    next_reset(&mut updates).await;
    server.restore(&[]).await;
    server.reconnect();
    assert_eq!(next_reset(&mut updates).await.1, ResetReason::HistoryChanged);
    server.put("app/c", "new").await;
    for cache in &caches {
        assert_current(cache, &server.direct, "app/").await;
    }
}

#[test]
fn a_cache_ends_with_its_runtime() {
    let member = kvorum_embedded::Member::start();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cache = runtime.block_on(async {
        let client = Client::connect_with(crate::restorable::config(&member.client_url())).await.unwrap();
        Cache::of(&client, "").await.unwrap()
    });
    assert!(cache.view().unwrap().is_empty());
    drop(runtime);
    assert_eq!(cache.view().unwrap_err().kind(), ErrorKind::Configuration);
}

#[test]
fn the_example_runs() {
    let member = kvorum_embedded::Member::start();
    let mut example = std::process::Command::new(env!("CARGO_BIN_EXE_example-cache"));
    let output = kvorum_testkit::tools::run(example.arg(member.client_url())).unwrap();
    assert!(output.contains("example/ports/web: [80, 443]") && output.contains("skipped: "), "{output}");
}

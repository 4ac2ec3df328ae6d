//! Service discovery: registrations, the stream of changes, and both beside Go's `naming/endpoints`.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use kvorum_client::naming::{self, Change, Changes, Endpoint};
use kvorum_client::{Client, Config, ErrorKind, EtcdError, EventExt, Header, KeyValue, Put};
use kvorum_testkit::tools;
use parking_lot::Mutex;
use serde_json::json;

use crate::faulty::{Fault, damaging_streams, losing_answers};
use crate::world::{ALL_SERVERS, Kind, LONG, Mode, World, retry_transient, run_on, soon, tests_on};

tests_on!(crate::world::ALL_SERVERS =>
    a_registration_returns_until_it_is_dropped,
    a_registration_returns_after_it_was_cut_off,
    a_deletion_is_noticed_without_its_event,
    a_successor_keeps_the_key,
    changes_skip_foreign_values,
    changes_survive_a_compaction_and_a_failed_read,
    refusals_are_reported,
    a_tonic_client_balances,
);

const KEY: &str = "search/a:1";

async fn register(client: &Client, ttl_seconds: i64) -> naming::Registration {
    loop {
        match naming::register(client, "search", Endpoint::new("a:1"), ttl_seconds).await {
            Ok(registration) => return registration,
            // On a busy machine, a short lease may end before the key is written.
            Err(error) => assert!(error.is(EtcdError::LeaseNotFound), "{error:?}"),
        }
    }
}

/// The next changes, as words such as `+search/a:1=a:1`.
async fn next(changes: &mut Changes, count: usize) -> String {
    let mut words = Vec::new();
    while words.len() < count {
        words.extend(changes.next().await.unwrap().unwrap().into_iter().map(|change| match change {
            Change::Insert { key, endpoint } => format!("+{}={}", key.escape_ascii(), endpoint.address),
            Change::Remove { key, endpoint } => format!("-{}={}", key.escape_ascii(), endpoint.address),
        }));
    }
    words.join(" ")
}

async fn stored(client: &Client) -> KeyValue {
    client.get(KEY).await.unwrap().kvs.remove(0)
}

fn entry(address: &str) -> String {
    format!(r#"{{"Op":0,"Addr":"{address}","Metadata":null}}"#)
}

async fn a_registration_returns_until_it_is_dropped(world: World) {
    let client = &world.client.in_namespace("app/");
    let mut changes = naming::watch(client, "search").await.unwrap();
    assert_eq!(changes.next().await.unwrap().unwrap(), []);
    // Nothing in this test waits for a renewal or for the lease to expire.
    let registration = register(client, 6000).await;
    assert_eq!((registration.key(), next(&mut changes, 1).await.as_str()), (KEY, "+search/a:1=a:1"));
    let first = stored(client).await;
    assert_eq!(first.value, entry("a:1"));

    let returned = "-search/a:1=a:1 +search/a:1=a:1";
    client.delete(KEY).await.unwrap();
    assert_eq!(next(&mut changes, 2).await, returned);
    client.put(KEY, "foreign").await.unwrap();
    assert_eq!(next(&mut changes, 2).await, returned);
    assert_eq!(stored(client).await.lease, first.lease);
    client.lease().revoke(first.lease).await.unwrap();
    assert_eq!(next(&mut changes, 2).await, returned);
    assert_ne!(stored(client).await.lease, first.lease);

    drop(registration);
    assert_eq!(next(&mut changes, 1).await, "-search/a:1=a:1");
    assert!(client.lease().leases().await.unwrap().leases.is_empty());
}

async fn a_registration_returns_after_it_was_cut_off(world: World) {
    let direct = Client::connect_with(Config::new(world.direct_url()).request_timeout(LONG)).await.unwrap();
    let mut changes = naming::watch(&direct, "search").await.unwrap();
    let _registration = register(&world.client, 2).await;
    world.proxy.set(Mode::Cut);
    assert!(next(&mut changes, 2).await.starts_with("+search/a:1=a:1 -search/a:1=a:1"));
    world.proxy.set(Mode::Pass);
    while !next(&mut changes, 1).await.ends_with("+search/a:1=a:1") {}
}

async fn a_deletion_is_noticed_without_its_event(world: World) {
    let _registration = register(&damaging_streams(world.config(), "Watch", Fault::Stall), 2).await;
    // The first deletion may precede the registration's first look at the key.
    for _ in 0..2 {
        let deleted = world.client.delete(KEY).await.unwrap().revision();
        let mut puts = world.client.watch(KEY).from_revision(deleted + 1).without_deletes().await.unwrap();
        assert_eq!(puts.next().await.unwrap().unwrap().events[0].value(), &entry("a:1"));
    }
}

async fn a_successor_keeps_the_key(world: World) {
    let client = &world.client;
    let first = register(client, 6000).await;
    let second = register(client, 6000).await;
    let endpoint = Endpoint::new("a:1").with_metadata(3);
    let third = naming::register(client, "search", endpoint.clone(), 6000).await.unwrap();
    let written = stored(client).await;
    first.deregister().await.unwrap();
    assert_eq!(stored(client).await, written);
    assert_eq!(naming::list(client, "search").await.unwrap()[KEY.as_bytes()], endpoint);

    let mut changes = naming::watch(client, "search").await.unwrap();
    third.deregister().await.unwrap();
    assert_eq!(next(&mut changes, 3).await, "+search/a:1=a:1 -search/a:1=a:1 +search/a:1=a:1");
    second.deregister().await.unwrap();
    assert!(naming::list(client, "search").await.unwrap().is_empty());
}

async fn changes_skip_foreign_values(world: World) {
    let client = &world.client;
    let foreign = ["", "text", "null", "{}", r#"[0,"x:1",null]"#, r#"{"Addr":7}"#, r#"{"Addr":""}"#];
    let put_foreign = async || {
        let puts = foreign.iter().enumerate().map(|(number, value)| Put::new(format!("search/{number}"), *value));
        client.kv().batch(puts).await.unwrap();
        client.put("search-2/a", entry("x:1")).await.unwrap();
    };
    put_foreign().await;
    client.put("search/a", r#"{"addr":"a:1","Other":1}"#).await.unwrap();
    let mut changes = naming::watch(client, "search").await.unwrap();
    assert_eq!(next(&mut changes, 1).await, "+search/a=a:1");
    put_foreign().await;
    client.delete("search/1").await.unwrap();
    for value in [entry("a:1"), entry("a:2"), "text".to_owned(), entry("a:3")] {
        client.put("search/a", value).await.unwrap();
    }
    assert_eq!(next(&mut changes, 3).await, "+search/a=a:2 -search/a=a:2 +search/a=a:3");
    assert_eq!(naming::list(client, "search").await.unwrap().len(), 1);
}

async fn changes_survive_a_compaction_and_a_failed_read(world: World) {
    let direct = Client::connect_with(Config::new(world.direct_url()).request_timeout(LONG)).await.unwrap();
    for name in ["changed", "gone", "same"] {
        direct.put(format!("search/{name}"), entry("old")).await.unwrap();
    }
    // The deadlines of the reads since the compaction. The first read fails until its deadline.
    let reads = Arc::new(Mutex::new(None::<BTreeSet<_>>));
    let seen = Arc::clone(&reads);
    let client = losing_answers(world.config().request_timeout(Duration::from_secs(1)), move |head| {
        seen.lock().as_mut().filter(|_| head.path.ends_with("/Range")).is_some_and(|deadlines| {
            deadlines.insert(head.deadline);
            deadlines.len() == 1
        })
    });
    let mut changes = retry_transient(|| naming::watch(&client, "search")).await;
    next(&mut changes, 3).await;
    world.proxy.set(Mode::Cut);
    assert!(client.with_timeout(Duration::from_millis(100)).get("a").await.is_err());
    direct.delete("search/gone").await.unwrap();
    direct.put("search/new", entry("new")).await.unwrap();
    let revision = direct.put("search/changed", entry("new")).await.unwrap().revision();
    direct.compact(revision).await.unwrap();
    *reads.lock() = Some(BTreeSet::new());
    world.proxy.set(Mode::Pass);
    assert_eq!(next(&mut changes, 3).await, "+search/changed=new +search/new=new -search/gone=old");
    direct.delete("search/same").await.unwrap();
    assert_eq!(next(&mut changes, 1).await, "-search/same=old");
}

async fn refusals_are_reported(world: World) {
    for (service, address) in [("", "a:1"), ("search", "")] {
        let error = naming::register(&world.client, service, Endpoint::new(address), 60).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Configuration);
    }
    crate::auth::enable(&world.client).await;
    let app = Client::connect_with(world.config().user("app", "app secret")).await.unwrap();
    let error = naming::register(&app, "search", Endpoint::new("a:1"), 60).await.unwrap_err();
    assert!(error.is(EtcdError::PermissionDenied), "{error:?}");
    assert!(naming::watch(&app, "search").await.err().unwrap().is(EtcdError::PermissionDenied));
}

async fn a_tonic_client_balances(world: World) {
    let output = crate::helpers::run_example(env!("CARGO_BIN_EXE_example-balance"), &world, &[]);
    let expected = [r#"{"first"}"#, r#"{"first", "second", "third"}"#, r#"{"second", "third"}"#];
    assert_eq!(output, expected.map(|names| format!("answered by {names}\n")).concat());
    assert_eq!(world.client.get("").prefix().await.unwrap().count, 0);
}

#[test]
#[ignore = "needs Go and etcd"]
fn registrations_are_shared_with_go() {
    let Some(program) = tools::or_skip(tools::go_program("naming")) else { return };
    run_on(ALL_SERVERS, &[], async |world: World| {
        let ours = Endpoint::new("10.0.0.1:80").with_metadata(json!({ "zone": "\"a\"", "weight": 2 }));
        let registration = naming::register(&world.client, "search", ours, 6000).await.unwrap();
        let mut changes = naming::watch(&world.client, "search").await.unwrap();
        next(&mut changes, 1).await;
        let mut command = Command::new(&program);
        command.arg("-endpoint").arg(world.direct_url());
        let go = tokio::task::spawn_blocking(move || tools::run(&mut command));

        let endpoint = Endpoint::new("10.0.0.2:80").with_metadata(json!({ "zone": "<b>" }));
        assert_eq!(changes.next().await.unwrap().unwrap(), [Change::Insert { key: "search/go".into(), endpoint }]);
        registration.deregister().await.unwrap();
        assert_eq!(next(&mut changes, 2).await, "-search/10.0.0.1:80=10.0.0.1:80 -search/go=10.0.0.2:80");
        let expected = "add search/10.0.0.1:80 10.0.0.1:80 map[weight:2 zone:\"a\"]\n\
                        add search/go 10.0.0.2:80 map[zone:<b>]\n\
                        delete search/10.0.0.1:80\n";
        assert_eq!(go.await.unwrap().unwrap(), expected);
    });
}

#[tokio::test]
async fn changes_include_a_deletion_that_the_watch_missed() {
    let world = World::start(Kind::Kvorum, &[]).await.unwrap();
    world.client.put(KEY, entry("a:1")).await.unwrap();
    let mut changes = naming::watch(&damaging_streams(world.config(), "Watch", Fault::Stall), "search").await.unwrap();
    next(&mut changes, 1).await;
    world.client.delete(KEY).await.unwrap();
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(60)).await;
    tokio::time::resume();
    assert_eq!(soon(next(&mut changes, 1)).await, "-search/a:1=a:1");
}

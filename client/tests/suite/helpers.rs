//! The everyday helpers: conditional writes, batches, saved snapshots; also when an answer is lost.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kvorum_client::maintenance::SaveError;
use kvorum_client::{Client, Delete, Error, EtcdError, Get, Header, KeyValue, KeyValueExt, Op, OpResponse, Put, Txn};
use kvorum_testkit::{Folder, tools, wait};

use crate::faulty::{Fault, damaging_streams, losing_answers};
use crate::world::{CURRENT_SERVERS, World, run_on, tests_on};

tests_on!(crate::world::ALL_SERVERS =>
    conditional_writes,
    concurrent_updates_are_all_applied,
    batches_equal_their_operations_one_by_one,
    a_failed_batch_says_how_far_it_got,
    the_example_runs,
);
tests_on!(
    crate::world::CURRENT_SERVERS => nothing_is_applied_twice_after_a_lost_answer,
    only_a_verified_snapshot_gets_the_name
);

/// Runs a program that connects as etcdctl does.
pub fn run_example(program: &str, world: &World, arguments: &[&str]) -> String {
    let mut command = Command::new(program);
    command.env_clear().env("ETCDCTL_ENDPOINTS", world.direct_url());
    tools::run(command.env("ETCDCTL_DIAL_TIMEOUT", "2m").env("ETCDCTL_COMMAND_TIMEOUT", "2m").args(arguments)).unwrap()
}

fn increment(old: Option<&KeyValue>) -> Option<String> {
    Some((old.map_or(0, |old| old.value_text().parse().unwrap()) + 1).to_string())
}

async fn conditional_writes(world: World) {
    let kv = world.client.kv().in_namespace("app/");
    let missing = kv.compare_and_swap("a", "", "1").await.unwrap();
    assert_eq!((missing.succeeded, missing.current), (false, None));
    let lease = world.client.lease().grant(6000).await.unwrap().id;
    let created = kv.create("a", "1").with_lease(lease).await.unwrap();
    let first = created.current.clone().unwrap();
    assert!(created.succeeded && first.key == "a" && first.mod_revision == created.revision());
    for refused in
        [kv.create("a", "2").await, kv.compare_and_swap("a", "0", "2").await, kv.update("a", |_| None::<String>).await]
    {
        let refused = refused.unwrap();
        assert_eq!((refused.succeeded, refused.current.as_ref()), (false, Some(&first)));
    }
    assert!(kv.compare_and_swap("a", "1", "2").await.unwrap().succeeded);
    let updated = kv.update("a", increment).await.unwrap().current.unwrap();
    assert_eq!((updated.value_text().as_ref(), updated.lease), ("3", lease));
    let other = world.client.lease().grant(6000).await.unwrap().id;
    assert_eq!(kv.compare_and_swap("a", "3", "4").with_lease(other).await.unwrap().current.unwrap().lease, other);
}

async fn concurrent_updates_are_all_applied(world: World) {
    let updates = (0..20).map(|_| {
        let kv = world.client.kv().clone();
        tokio::spawn(async move { kv.update("count", increment).await.unwrap().current.unwrap().value })
    });
    let values: BTreeSet<Bytes> = futures_util::future::try_join_all(updates).await.unwrap().into_iter().collect();
    assert_eq!(values, (1..=20).map(|count| count.to_string().into()).collect());
}

/// Overlapping puts, deletions, reads and transactions.
fn mixed_operations() -> Vec<Op> {
    let operation = |number: usize| -> Op {
        let key = format!("k{}", number * number % 7);
        match number % 17 {
            3 | 4 => Delete::new(key).with_previous().into(),
            7 => Delete::new("k2").from_key().into(),
            9 | 16 => Get::new("k").prefix().into(),
            11 => Txn::new().then(Put::new(key, "nested")).into(),
            14 => Delete::new("k1").to("k3").into(),
            _ => Put::new(key, number.to_string()).into(),
        }
    };
    (0..60).map(operation).collect()
}

async fn batches_equal_their_operations_one_by_one(world: World) {
    let summary = |answer: OpResponse| match answer {
        OpResponse::Get(got) => {
            format!("{:?}", got.kvs.iter().map(|kv| (&kv.key, &kv.value, kv.version)).collect::<Vec<_>>())
        }
        OpResponse::Delete(deleted) => deleted.deleted.to_string(),
        _ => String::new(),
    };
    let batched = world.client.kv().in_namespace("a/");
    let single = world.client.kv().in_namespace("b/");
    let mut expected = Vec::new();
    for operation in mixed_operations() {
        expected.push(summary(single.perform(operation).await.unwrap()));
    }
    assert_eq!(batched.batch(mixed_operations()).await.unwrap().into_iter().map(summary).collect::<Vec<_>>(), expected);

    // Each part has one revision.
    let before = batched.get("a").await.unwrap().revision();
    assert!(batched.batch(Vec::<Op>::new()).await.unwrap().is_empty());
    batched.batch(puts(257, 1)).await.unwrap();
    assert_eq!(batched.get("a").await.unwrap().revision(), before + 3);
    batched.batch(puts(3, 900_000)).await.unwrap();
}

fn puts(count: usize, value_bytes: usize) -> Vec<Put> {
    (0..count).map(|number| Put::new(format!("p{number}"), vec![b'v'; value_bytes])).collect()
}

async fn count(client: &Client) -> i64 {
    client.get("p").prefix().count_only().await.unwrap().count
}

tests_on!(
    crate::world::ALL_SERVERS,
    &["--max-txn-ops=10", "--max-request-bytes=20000"] => batches_adapt_to_lower_limits
);

async fn batches_adapt_to_lower_limits(world: World) {
    let narrow = Client::connect_with(world.config().max_send_bytes(3_000)).await.unwrap();
    for (client, operations, bytes) in [(&world.client, 150, 1), (&world.client, 70, 9_000), (&narrow, 20, 900)] {
        assert_eq!(client.kv().batch(puts(operations, bytes)).await.unwrap().len(), operations);
        let written = client.delete("p").prefix().with_previous().await.unwrap().prev_kvs;
        assert_eq!(written.iter().filter(|kv| kv.version == 1).count(), operations);
    }
    let nested = [Op::from(Put::new("a", "")), Txn::new().then(puts(10, 1)).into(), Delete::new("p").prefix().into()];
    world.client.kv().batch(nested).await.unwrap();

    let with_large = [puts(5, 1), vec![Put::new("p-large", vec![0; 30_000]), Put::new("p-last", "")]].concat();
    let stopped = world.client.kv().batch(with_large).await.unwrap_err();
    assert!(stopped.error.is(EtcdError::RequestTooLarge), "{stopped:?}");
    assert_eq!((stopped.done.len(), stopped.in_doubt, count(&world.client).await), (5, 0, 5));
}

async fn a_failed_batch_says_how_far_it_got(world: World) {
    let mut operations = puts(300, 1);
    operations[200] = Put::new("p200", "").with_lease(7);
    let stopped = world.client.kv().batch(operations).await.unwrap_err();
    assert_eq!((stopped.done.len(), stopped.in_doubt, count(&world.client).await), (128, 0, 128));
    assert_eq!(stopped.to_string(), "the batch stopped after 128 operations: etcdserver: requested lease not found");
    let whole = Error::from(stopped);
    assert!(whole.is(EtcdError::LeaseNotFound) && whole.maybe_applied());

    // gRPC's error for an answer that is too large must not be taken for a refused request.
    let narrow = Client::connect_with(world.config().max_receive_bytes(500)).await.unwrap();
    let stopped = narrow.kv().batch([Op::from(Put::new("a", "")), Get::new("p").prefix().into()]).await.unwrap_err();
    assert_eq!((stopped.done.len(), stopped.in_doubt), (0, 2));
    assert_eq!(world.client.get("a").await.unwrap().kvs[0].version, 1);
}

async fn nothing_is_applied_twice_after_a_lost_answer(world: World) {
    let losing = |transaction: usize| {
        let sent = AtomicUsize::new(0);
        losing_answers(world.config(), move |head| {
            head.path.ends_with("/Txn") && sent.fetch_add(1, Ordering::SeqCst) == transaction
        })
    };
    for error in [
        losing(0).kv().create("a", "1").await.unwrap_err(),
        losing(0).kv().compare_and_swap("a", "1", "2").await.unwrap_err(),
        losing(0).kv().update("a", increment).await.unwrap_err(),
    ] {
        assert!(error.maybe_applied() && !error.is_safe_to_retry(), "{error:?}");
    }
    let stored = world.client.get("a").await.unwrap().kvs.remove(0);
    assert_eq!((stored.value_text().as_ref(), stored.version), ("3", 3));

    let stopped = losing(1).kv().batch(puts(300, 1)).await.unwrap_err();
    assert_eq!((stopped.done.len(), stopped.in_doubt, count(&world.client).await), (128, 128, 256));
}

async fn only_a_verified_snapshot_gets_the_name(world: World) {
    world.client.put("a", vec![1; 200_000]).await.unwrap();
    let folder = Folder::new();
    let path = folder.path().join("backup.db");
    let files = || fs::read_dir(folder.path()).unwrap().count();
    fs::write(&path, "the previous backup").unwrap();
    for fault in [Fault::Change, Fault::End, Fault::Break] {
        let error =
            damaging_streams(world.config(), "Snapshot", fault).maintenance().save_snapshot(&path).await.unwrap_err();
        assert!(matches!(error, SaveError::Download(_)), "{error}");
        assert_eq!(files(), 1);
    }
    let stalled = damaging_streams(world.config(), "Snapshot", Fault::Stall);
    tokio::select! {
        saved = stalled.maintenance().save_snapshot(&path) => panic!("{saved:?}"),
        () = wait::until_value("a temporary file appears", files, |count| *count == 2) => {}
    }
    wait::until_value("the temporary file is removed", files, |count| *count == 1).await;
    assert_eq!(fs::read_to_string(&path).unwrap(), "the previous backup");

    let maintenance = world.client.maintenance();
    for wrong in [folder.path(), &folder.path().join("missing/backup.db")] {
        let error = maintenance.save_snapshot(wrong).await.unwrap_err().to_string();
        assert!(error.starts_with(&format!("cannot save the snapshot as {}: ", wrong.display())), "{error}");
    }
    let (bytes, _) = tokio::try_join!(maintenance.save_snapshot(&path), maintenance.save_snapshot(&path)).unwrap();
    assert_eq!((files(), path.metadata().unwrap().permissions().mode() & 0o777), (1, 0o600));
    assert!(bytes > 200_000);
    restore_backup(&tools::kvorumutl(), &folder);
}

#[test]
#[ignore = "needs etcd and etcdutl"]
fn etcdutl_restores_a_saved_snapshot() {
    let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
    run_on(CURRENT_SERVERS, &[], async |world: World| {
        world.client.put("a", vec![1; 200_000]).await.unwrap();
        let folder = Folder::new();
        world.client.maintenance().save_snapshot(folder.join("backup.db")).await.unwrap();
        restore_backup(&etcdutl, &folder);
    });
}

fn restore_backup(tool: &std::path::Path, folder: &Folder) {
    tools::run(Command::new(tool).args(["snapshot", "restore", "backup.db"]).current_dir(folder.path())).unwrap();
}

async fn the_example_runs(world: World) {
    let folder = Folder::new();
    let path = folder.file("backup.db");
    let output = run_example(env!("CARGO_BIN_EXE_example-helpers"), &world, &[&path]);
    let bytes = fs::metadata(path).unwrap().len();
    let expected = "created: true\nswapped: false; the state is Some(b\"starting\")\ncounted: true\njobs: 1000\n";
    assert_eq!(output, format!("{expected}saved: {bytes} bytes\n"));
}

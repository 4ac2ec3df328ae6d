//! Stores that are slow, full, versioned or mounted late.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvorum_archive::{Archive, At, Config, Event, MemoryObjects, Objects};

use crate::cluster::{Cluster, config, ready, verify};

fn count_events(cluster: &Cluster, is_it: fn(&Event) -> bool) -> usize {
    cluster.nodes[0].host.events.lock().iter().filter(|event| is_it(event)).count()
}

#[test]
fn no_task_waits_for_another() {
    for (request, stopped) in [
        ("list", &["merging", "pruning"][..]),
        ("create 000001/merged", &["merging"]),
        ("read 000001/merged", &["merging"]),
        ("remove 000001/copies", &["pruning"]),
        ("create 000001/copies", &["copying", "pruning"]),
    ] {
        for hangs in [true, false] {
            let config = Config {
                retention: Some(Duration::from_secs(4)),
                copy_interval: Duration::from_secs(4),
                look_interval: Duration::from_secs(2),
                ..config()
            };
            let mut cluster = Cluster { config, ..Cluster::new(1) }.start(1);
            cluster.work(2);
            let connection = Arc::clone(&cluster.nodes[0].connection);
            *if hangs { connection.hangs.lock() } else { connection.refuses.lock() } = Some(request);
            let progress = |cluster: &Cluster| {
                let requests = connection.requests.lock();
                [
                    ("merging", requests.iter().filter(|text| text.starts_with("remove 000001/segments")).count()),
                    ("pruning", count_events(cluster, |event| matches!(event, Event::Pruned { .. }))),
                    ("copying", count_events(cluster, |event| matches!(event, Event::Copied { .. }))),
                ]
            };
            cluster.work(12);
            let before = progress(&cluster);
            for _ in 0..12 {
                cluster.work(1);
                assert!(cluster.nodes[0].archiver.status().lag < Duration::from_secs(2), "{request}");
            }
            for ((task, before), (_, after)) in before.into_iter().zip(progress(&cluster)) {
                assert!(stopped.contains(&task) || after > before, "{request} stops {task}");
            }
            cluster.check_latest(1);
        }
    }
}

#[test]
fn lists_do_not_grow_with_the_delete_markers_of_merged_segments() {
    let config = Config { look_interval: Duration::from_secs(2), ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(2) }.start(1);
    cluster.work(50);
    let connection = Arc::clone(&cluster.nodes[0].connection);
    *connection.markers_listed_max.lock() = 0;
    cluster.elect(0);
    cluster.work(8);
    let reader = Archive::new(connection.clone(), None);
    let latest = ready(reader.choose(At::Latest, None)).expect("a point").point;
    cluster.check_point(&reader, &latest).expect("restored");
    assert!(cluster.names("merged").len() > 10);
    let passed = *connection.markers_listed_max.lock();
    assert!(passed <= 3 * cluster.config.merged_segments, "a list passed {passed} markers");
}

/// With two copies, and a store that takes no further object.
fn full() -> Cluster {
    let config = Config { copy_interval: Duration::from_secs(5), ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(3) }.start(1);
    cluster.work(7);
    assert_eq!(cluster.names("manifest").len(), 2);
    *cluster.nodes[0].connection.refuses.lock() = Some("create");
    cluster.work(1);
    cluster
}

#[test]
fn a_full_store_is_freed_by_a_lower_retention() {
    let mut cluster = full();
    cluster.config.retention = Some(Duration::from_secs(1));
    cluster.restart(0);
    *cluster.nodes[0].connection.refuses.lock() = Some("create");
    cluster.elect(0);
    cluster.work(6);
    assert_eq!(cluster.names("manifest").len(), 1);
    assert_eq!(verify(&cluster.archive(), 1).problems, []);
}

#[test]
fn a_full_store_is_freed_by_the_tool() {
    let cluster = full();
    let archive = Archive::new(cluster.nodes[0].connection.clone(), None);
    ready(archive.prune(1, cluster.now(), false)).expect("pruned");
    assert_eq!(cluster.names("manifest").len(), 1);
    ready(archive.remove_timeline(1, false)).expect("removed");
    assert_eq!(cluster.names(""), ["probe"]);
}

/// The member has begun timeline 1 in the empty mount point.
#[test]
fn an_archive_that_is_mounted_late_keeps_its_timelines() {
    for (is_idle, is_down_first) in [(false, false), (true, false), (false, true)] {
        let mut old = Cluster::new(4).start(1);
        old.put("old", "value");
        old.check_latest(1);
        let written = old.objects.contents();

        let config = Config { check_interval: Duration::ZERO, ..config() };
        let mut new = Cluster { config, ..Cluster::new(5) }.start(1);
        new.work(8);
        new.nodes[0].connection.is_down.store(is_down_first, Relaxed);
        if is_idle {
            new.run(2_000)
        } else {
            new.work(2)
        }
        *new.nodes[0].connection.mounted.lock() = Some(Arc::clone(&old.objects));
        new.nodes[0].connection.is_down.store(false, Relaxed);
        if is_idle {
            new.run(20_000)
        } else {
            new.work(20)
        }
        new.objects = Arc::clone(&old.objects);
        let mut contents = new.objects.contents();
        contents.retain(|name, _| !name.starts_with("000002/"));
        assert_eq!(Vec::from_iter(contents.keys()), Vec::from_iter(written.keys()));
        new.check_latest(2);
    }
}

/// The daily copy begins in the middle of a catch-up, whose points have the index of the last entry before it.
#[test]
fn every_point_is_chosen_again_by_its_entry() {
    let config = Config { copy_interval: Duration::from_secs(20), ..config() };
    let mut cluster = Cluster { config, tail_bytes: 2_000, ..Cluster::new(6) }.start(1);
    cluster.work(1);
    cluster.run(2_000);
    let before = cluster.check(At::Latest, None).expect("a point");
    cluster.nodes[0].connection.is_down.store(true, Relaxed);
    cluster.work(20);
    cluster.restart(0);
    let node = &cluster.nodes[0];
    *node.connection.speed.lock() = Some((node.host.clone(), 2_000));
    cluster.elect(0);
    cluster.run(40_000);
    assert_eq!(cluster.names("manifest").len(), 2);
    let again = cluster.check(At::Entry(before.index), Some(1));
    assert_eq!(again.map(|point| (point.revision, point.is_exact)), Ok((before.revision, true)));
}

#[test]
fn verify_fails_whenever_a_restore_does() {
    let config = Config { copy_interval: Duration::from_secs(5), ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(7) }.start(1);
    cluster.put("key", "value");
    cluster.skip(Duration::from_secs(300));
    cluster.run(4_000);
    ready(cluster.archive().prune(1, cluster.now(), false)).expect("pruned");
    let names = cluster.names("/");
    let mut refused = 0;
    for removed in 0..1_u32 << names.len() {
        let objects = Arc::new(MemoryObjects::new(cluster.objects.contents()));
        for (_, name) in names.iter().enumerate().filter(|(bit, _)| removed & 1 << bit != 0) {
            ready(objects.remove(name)).expect("removed");
        }
        let archive = Archive::new(objects.clone(), None);
        let restored =
            ready(archive.choose(At::Latest, None)).and_then(|one| cluster.check_point(&archive, &one.point));
        if let Err(error) = restored
            && objects.contents().len() > 1
        {
            refused += 1;
            let verified = verify(&archive, 1);
            assert!(!verified.problems.is_empty() || verified.last.is_none(), "{error}, but {verified:?}");
        }
    }
    assert!(refused > 3, "{names:?}");
}

/// The figures of `docs/buckets.md`: three members with the default settings, and a change in every second.
#[test]
#[ignore = "long"]
fn requests_a_day_are_bounded() {
    let config = Config { retention: Some(Duration::from_secs(7 * 24 * 3_600)), ..Config::new(7) };
    let mut cluster = Cluster { config, ..Cluster::new(8) }.start(3);
    let mut count_for = |minutes: usize| {
        for _ in 0..minutes * 60 {
            cluster.put("key", "value");
            cluster.run(1_000);
        }
        let requests = cluster.nodes.iter().flat_map(|node| std::mem::take(&mut *node.connection.requests.lock()));
        let requests: Vec<String> = requests.collect();
        let count = |verb| requests.iter().filter(|request| request.starts_with(verb)).count() * 24 * 60 / minutes;
        ["create", "list", "read", "remove"].map(count)
    };
    count_for(12);
    let counts = count_for(15);
    println!("creations, lists, reads and removals a day: {counts:?}");
    assert!(counts.iter().zip([87_000, 24_000, 98_000, 87_000]).all(|(count, most)| *count <= most), "{counts:?}");
}

#[test]
fn an_archive_that_is_mounted_again_catches_up_without_a_write() {
    let config = Config { check_interval: Duration::ZERO, idle_interval: Duration::from_secs(300), ..config() };
    let look_interval = config.look_interval;
    let mut cluster = Cluster { config, ..Cluster::new(5) }.start(1);
    cluster.work(8);
    cluster.run(2_000);
    *cluster.nodes[0].connection.mounted.lock() = Some(Arc::default());
    cluster.put("below the mount point", "value");
    cluster.run(2 * look_interval.as_millis() as u64 + 2_000);
    *cluster.nodes[0].connection.mounted.lock() = None;
    cluster.run(look_interval.as_millis() as u64 + 2_000);
    cluster.check_latest(1);
    let is_warned = |event: &Event| matches!(event, Event::Began { .. }) && event.is_warning();
    assert_eq!(count_events(&cluster, is_warned), 1);
}

/// Removes a stored revision, counted from the member's last, as an outdated page would hide it.
fn hide_a_revision(cluster: &Cluster, from_end: usize) {
    use kvorum_store::{Backend as _, Bucket, CommitBatch, Operation};
    let backend = &cluster.nodes[0].host.backend;
    let (key, _) = backend.records(Bucket::Key).into_iter().nth_back(from_end).expect("two revisions");
    let operations = vec![Operation::Delete { bucket: Bucket::Key, key: key.into() }];
    backend.commit(&CommitBatch { operations, ..CommitBatch::default() }).expect("memory does not fail");
}

#[test]
fn no_full_copy_omits_a_hidden_record() {
    let config = Config { copy_interval: Duration::from_secs(6), ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(1) }.start(1);
    cluster.work(3);
    hide_a_revision(&cluster, 1);
    cluster.run(10_000);
    assert_eq!(cluster.names("manifest").len(), 1);
}

#[test]
fn no_full_copy_brings_a_deleted_key_back() {
    use kvorum_store::{Backend as _, Bucket, CommitBatch, Operation};
    let config = Config { copy_interval: Duration::from_secs(6), ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(1) }.start(1);
    cluster.put("deleted", "value");
    cluster.run(1_000);
    let backend = cluster.nodes[0].host.backend.clone();
    let (key, value) = backend.records(Bucket::Key).pop().expect("a revision");
    cluster.delete_prefix("deleted");
    cluster.put("other", "value");
    cluster.compact(cluster.current().revision);
    cluster.run(2_000);
    assert_eq!(backend.records(Bucket::Key).len(), 1);

    // An outdated page has the value, but not its tombstone.
    let operations = vec![Operation::Put { bucket: Bucket::Key, key: key.into(), value: value.into() }];
    backend.commit(&CommitBatch { operations, ..CommitBatch::default() }).expect("memory does not fail");
    cluster.work(10);
    cluster.run(3_000);
    assert!(cluster.names("manifest").len() > 1);
    cluster.check_latest(1);
}

/// A cluster that has lost its store, and has since written more than it keeps in memory for the archive.
fn cluster_that_must_catch_up() -> Cluster {
    let mut cluster = Cluster { tail_bytes: 4_000, ..Cluster::new(1) }.start(1);
    cluster.run(2_000);
    cluster.nodes[0].connection.is_down.store(true, Relaxed);
    for key in 0..100 {
        cluster.put(&format!("many/{key:030}"), "value");
        cluster.run(30);
    }
    cluster
}

#[test]
fn no_catch_up_ends_before_a_hidden_last_revision() {
    let mut cluster = cluster_that_must_catch_up();
    cluster.run(6_000);
    hide_a_revision(&cluster, 0);

    cluster.nodes[0].connection.is_down.store(false, Relaxed);
    cluster.run(6_000);
    assert_eq!(count_events(&cluster, |event| matches!(event, Event::CaughtUp { .. })), 0);
}

#[test]
fn no_catch_up_omits_a_hidden_record_of_a_transaction() {
    let mut cluster = cluster_that_must_catch_up();
    cluster.delete_prefix("many/");
    cluster.run(6_000);
    hide_a_revision(&cluster, 1);

    cluster.nodes[0].connection.is_down.store(false, Relaxed);
    cluster.run(6_000);
    assert!(cluster.check(At::Latest, None).expect("a right point").revision < cluster.current().revision);
}

//! Several histories with one cluster id in one archive.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvorum_api::{LogIndex, Term};
use kvorum_archive::{At, Beginning, Error, OriginMark};

use crate::cluster::{Cluster, ready};

fn beginnings(cluster: &Cluster) -> Vec<Beginning> {
    ready(cluster.archive().timelines()).expect("a listing").iter().map(|timeline| timeline.beginning).collect()
}

#[test]
fn restarts_continue_the_timeline() {
    let mut cluster = Cluster::new(1).start(1);
    for round in 0..8 {
        cluster.work(round % 3);
        if round >= 4 {
            cluster.delete_prefix("key/1");
            cluster.run(2_000);
            cluster.compact(cluster.current().revision);
            cluster.run(round % 2 * 2_000 + 200);
        }
        cluster.restart(0);
        cluster.elect(0);
        cluster.check_latest(1);
    }
    assert_eq!(beginnings(&cluster), [Beginning::First]);
}

/// Only the first value differs. The second cluster is past the archive's end before it reaches the store.
#[test]
fn the_same_positions_do_not_prove_the_same_history() {
    for loses_tail in [false, true] {
        let run = |cluster: &mut Cluster, first: &str| {
            cluster.put("first", first);
            (0..20).for_each(|key| cluster.put(&format!("key/{key}"), "value"));
        };
        let mut old = Cluster::new(2).start(1);
        run(&mut old, "old");
        old.check_latest(1);

        let mut new = old.beside(3);
        new.add(Arc::default());
        new.nodes[0].connection.is_down.store(true, Relaxed);
        new.elect(0);
        run(&mut new, "new");
        new.put("more", "value");
        new.run(200);
        if loses_tail {
            new.restart(0);
            new.elect(0);
        }
        new.nodes[0].connection.is_down.store(false, Relaxed);
        new.check_latest(2);
        assert_eq!(beginnings(&new), [Beginning::First, Beginning::Unproven]);
        old.check_latest(1);
    }
}

/// A cluster was forced long ago, and a member that joined since has begun the timeline.
#[test]
fn the_name_of_a_history_counts_for_more_than_a_mark() {
    let mark = OriginMark::Forced { index: LogIndex(9), term: Term(1) };
    for (origin, name, timelines) in [(Some(mark), 7, 1), (None, 8, 2)] {
        let mut cluster = Cluster::new(4).start(1);
        *cluster.nodes[0].host.history.lock() = Some(kvorum_api::HistoryName(7));
        cluster.work(3);
        cluster.config.origin = origin;
        cluster.add(Arc::default());
        *cluster.nodes[1].host.history.lock() = Some(kvorum_api::HistoryName(name));
        cluster.work(2);
        cluster.elect(1);
        cluster.work(3);
        assert_eq!(beginnings(&cluster).len(), timelines, "{origin:?}");
    }
}

#[test]
fn a_marked_cluster_begins_a_timeline_and_leaves_the_old_one_alone() {
    let restored = (
        OriginMark::Restored { timeline: Some(1), revision: 9 },
        Beginning::Restored { timeline: Some(1), revision: 9 },
    );
    for (origin, beginning) in [restored, (OriginMark::Forced { index: LogIndex(9), term: Term(1) }, Beginning::Forced)]
    {
        let mut old = Cluster::new(4).start(1);
        old.work(3);
        old.check_latest(1);
        let written = old.objects.contents();
        let time = old.now();

        // Its history is the same, so only the mark tells.
        let mut new = old.fork(5);
        new.config.origin = Some(origin);
        new.config.retention = Some(Duration::ZERO);
        new.config.copy_interval = Duration::from_secs(3);
        let has_log = beginning == Beginning::Forced;
        new.add(if has_log { Arc::default() } else { Arc::new(old.nodes[0].host.backend.snapshot()) });
        new.elect(0);
        new.work(10);
        // A member that joins later has no mark.
        new.config.origin = None;
        new.add(Arc::new(new.nodes[0].host.backend.snapshot()));
        new.work(2);
        for leader in [1, 0] {
            new.elect(leader);
            new.work(2);
        }
        new.check_latest(2);
        assert_eq!(beginnings(&new), [Beginning::First, beginning]);
        let contents = new.objects.contents();
        assert!(written.iter().all(|(name, content)| contents.get(name) == Some(content)));

        for at in [At::Latest, At::Time(new.now())] {
            assert_eq!(new.check(at, None).map(|point| point.timeline), Ok(2));
        }
        assert_eq!(old.check(At::Time(time), None).map(|point| point.timeline), Ok(1));
        assert_eq!(ready(new.archive().highest_revision()), Ok(new.current().revision));
        old.restart(0);
        old.elect(0);
        old.work(20);
        old.check_latest(1);
        assert!(matches!(new.check(At::Latest, None), Err(Error::SeveralTimelines(all)) if all.len() == 2));
        ready(new.archive().remove_timeline(2, false)).expect("removed");
        assert_eq!(old.check(At::Latest, None).map(|point| point.timeline), Ok(1));
    }
}

/// As after a copy of a virtual machine: nothing marks either.
#[test]
fn two_clones_never_share_a_timeline() {
    let mut one = Cluster::new(6).start(1);
    one.work(2);
    one.run(2_000);
    let mut other = one.fork(7);
    other.add(Arc::default());
    other.elect(0);
    one.elect(0);
    for _ in 0..5 {
        one.work(1);
        other.work(1);
    }
    let timelines = [&one, &other].map(|cluster| cluster.nodes[0].archiver.status().timeline.expect("it writes"));
    assert_eq!(timelines[0] + timelines[1], 3);
    one.check_latest(timelines[0]);
    other.check_latest(timelines[1]);
}

#[test]
fn a_deposed_leader_begins_no_timeline() {
    let mut cluster = Cluster::new(8).start(2);
    cluster.nodes[0].is_paused = true;
    cluster.elect(1);
    cluster.work(3);
    cluster.nodes[0].is_paused = false;
    cluster.work(5);
    cluster.check_latest(1);
    assert_eq!(beginnings(&cluster), [Beginning::First]);
}

#[test]
fn the_mark_is_kept_in_the_member_directory() {
    let folder = tempfile::tempdir().expect("a folder");
    assert_eq!(OriginMark::read(folder.path()).expect("no file"), None);
    for origin in
        [OriginMark::Restored { timeline: None, revision: 5 }, OriginMark::Forced { index: LogIndex(1), term: Term(2) }]
    {
        origin.write(folder.path()).expect("written");
        assert_eq!(OriginMark::read(folder.path()).expect("read"), Some(origin));
    }
}

/// The last record is the same, and a compaction has removed the one that differs from the history.
#[test]
fn the_same_recent_records_do_not_prove_the_same_history() {
    for keeps_log in [false, true] {
        let mut old = Cluster::new(8).start(1);
        let mut new = old.fork(9);
        for (cluster, value) in [(&mut old, "old"), (&mut new, "new")] {
            if cluster.nodes.is_empty() {
                cluster.add(Arc::default());
                cluster.nodes[0].connection.is_down.store(true, Relaxed);
            }
            cluster.put("first", value);
            cluster.put("last", "same");
            cluster.run(2_000);
        }
        new.compact(new.current().revision - 1);
        new.run(200);
        new.restart(0);
        if !keeps_log {
            new.nodes[0].host.log.lock().clear();
        }
        new.elect(0);
        new.check_latest(2);
        old.check_latest(1);
    }
}

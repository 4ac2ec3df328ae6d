//! One history: changing leaders, outages, full copies, merging and retention.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvorum_api::etcdserverpb::{InternalRaftRequest, LeaseGrantRequest, PutRequest};
use kvorum_api::{LeaseId, LogIndex};
use kvorum_archive::{Archive, At, Beginning, Config, Doubt, Error, Event, Fault, MemoryObjects, Objects, Step};
use kvorum_store::Operation;

use crate::cluster::{Cluster, config, ready, verify};
use crate::store::Xor;

const MINUTE: Duration = Duration::from_secs(60);

fn timelines(cluster: &Cluster) -> usize {
    ready(cluster.archive().timelines()).expect("a listing").len()
}

fn has_event(cluster: &Cluster, node: usize, is_it: fn(&Event) -> bool) -> bool {
    cluster.nodes[node].host.events.lock().iter().any(is_it)
}

#[test]
#[ignore = "long"]
fn random_histories_are_restored_at_every_kind_of_point() {
    let seeds = std::env::var("KVORUM_ARCHIVE_SEEDS").map_or(6, |seeds| seeds.parse().expect("a number"));
    let mut restored = 0;
    let mut inexact = 0;
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut cluster = Cluster::new(seed);
        cluster.config = Config { copy_after_bytes: 3_000, hash_interval: Duration::from_secs(5), ..config() };
        cluster.tail_bytes = if seed % 2 == 0 { 3_000 } else { 1 << 20 };
        let mut cluster = cluster.start(3);
        for _ in 0..25 {
            let node = cluster.random.below(3) as usize;
            let is_on = cluster.random.chance(400);
            match cluster.random.below(7) {
                0 => cluster.nodes[node].connection.is_down.store(is_on, Relaxed),
                1 => cluster.nodes[node].connection.loses_answers.store(is_on, Relaxed),
                2 => cluster.nodes[node].connection.holds_parts.store(is_on, Relaxed),
                3 => cluster.nodes[node].is_paused = is_on && node != 0,
                4 => cluster.compact(cluster.current().revision - i64::from(is_on) * 20),
                kind => {
                    if kind == 5 {
                        cluster.restart(node);
                    }
                    cluster.nodes[node].is_paused = false;
                    cluster.elect(node);
                }
            }
            cluster.work(1);
        }
        cluster.restart(0);
        cluster.elect(0);
        cluster.run(6_000);
        let latest = cluster.check(At::Latest, None).expect("gaps need no choice of a timeline");
        assert_eq!(&cluster.states[&latest.index.0].0, cluster.current());
        let verified = verify(&cluster.archive(), latest.timeline);
        assert_eq!((verified.problems, verified.last), (Vec::new(), Some(latest)));

        let moments: Vec<_> =
            cluster.states.values().step_by(17).map(|(state, time)| (state.revision, *time)).collect();
        for (revision, time) in moments.into_iter().skip(1) {
            for at in [At::Revision(revision), At::Time(time)] {
                match cluster.check(at, None) {
                    Ok(point) => {
                        restored += 1;
                        inexact += usize::from(!point.is_exact);
                        assert!(point.revision <= revision && cluster.states[&point.index.0].1 <= point.time);
                        assert!(at != At::Revision(revision) || point.revision == revision);
                    }
                    Err(Error::Gap(gap)) => assert!(gap.after.revision <= revision && revision <= gap.before.revision),
                    // The leader of a timeline changed before its first copy was complete.
                    Err(Error::Object { error, .. }) if error.name.contains("/copies") => {}
                    Err(error) => panic!("{at:?}: {error}"),
                }
            }
        }
    }
    assert!(restored > seeds * 15 && inexact > 0, "{restored} points, {inexact} of them inside a catch-up");
}

#[test]
fn a_change_of_leader_loses_and_repeats_nothing() {
    let mut cluster = Cluster::new(1).start(3);
    let from = cluster.check(At::Latest, None).expect("the first point");
    for leader in [1, 2, 0, 2] {
        cluster.work(2);
        cluster.nodes.iter().for_each(|node| node.connection.loses_answers.store(leader == 2, Relaxed));
        cluster.elect(leader);
    }
    cluster.nodes[2].connection.loses_answers.store(false, Relaxed);
    cluster.work(1);
    cluster.check_latest(1);
    let to = cluster.check(At::Latest, None).expect("one timeline");
    let mut indexes = Vec::new();
    let mut receive = |entry: kvorum_archive::Entry| {
        indexes.push(entry.point.index.0);
        Ok(())
    };
    ready(cluster.archive().changes(&from, &to, &mut receive)).expect("the changes");
    assert_eq!(indexes, Vec::from_iter(from.index.0 + 1..=to.index.0));
    for (index, (_, time)) in cluster.states.range(from.index.0..=to.index.0).step_by(5) {
        assert_eq!(cluster.check(At::Entry(LogIndex(*index)), None).map(|point| point.index.0), Ok(*index));
        assert!(*index == 1 || cluster.check(At::Time(*time), None).is_ok_and(|point| point.time == *time));
    }
    assert!(matches!(cluster.check(At::Revision(to.revision + 1), None), Err(Error::OutOfRange { .. })));
}

#[test]
fn an_idle_cluster_writes_only_the_proof_that_it_was_idle() {
    let mut cluster = Cluster::new(2).start(1);
    cluster.put("key", "value");
    cluster.run(10_000);
    let written = cluster.objects.contents();
    let idle_time = cluster.now();
    cluster.run(20_000);
    assert_eq!(cluster.objects.contents(), written);
    let doubt = |cluster: &Cluster| ready(cluster.archive().choose(At::Time(idle_time), None)).map(|one| one.doubts);
    assert!(matches!(doubt(&cluster).as_deref(), Ok([Doubt::EndsEarlier { .. }])));
    cluster.skip(5 * MINUTE);
    cluster.run(2_000);
    assert_eq!(doubt(&cluster), Ok(Vec::new()));
    assert_eq!(cluster.nodes[0].archiver.status().lag, Duration::ZERO);
}

#[test]
fn an_outage_is_caught_up_from_the_backend_in_bounded_memory() {
    let mut cluster = Cluster { tail_bytes: 4_000, ..Cluster::new(3) }.start(1);
    cluster.nodes[0].connection.is_down.store(true, Relaxed);
    cluster.work(5);
    let revision = cluster.current().revision;
    let time = cluster.now();
    cluster.work(5);
    let status = cluster.nodes[0].archiver.status();
    assert!(status.tail_bytes <= 4_000 && status.lag >= Duration::from_secs(9), "{status:?}");
    assert_eq!(status.failure.as_deref(), Some("the store is down"));
    cluster.nodes[0].connection.is_down.store(false, Relaxed);
    cluster.check_latest(1);
    let status = cluster.nodes[0].archiver.status();
    assert_eq!((status.lag, status.failure), (Duration::ZERO, None));
    assert!(has_event(&cluster, 0, |event| matches!(event, Event::CaughtUp { .. })));
    assert!(!cluster.check(At::Revision(revision), None).expect("its keys").is_exact);
    let chosen = ready(cluster.archive().choose(At::Time(time), None)).expect("a point before the outage");
    assert!(chosen.point.revision < revision && matches!(chosen.doubts[..], [Doubt::UnknownTimes { .. }]));
}

#[test]
fn an_outage_that_a_compaction_overtakes_is_named_as_a_gap() {
    let mut cluster = Cluster { tail_bytes: 4_000, ..Cluster::new(4) }.start(1);
    cluster.work(2);
    let before = cluster.current().revision;
    cluster.run(2_000);
    cluster.nodes[0].connection.is_down.store(true, Relaxed);
    cluster.work(5);
    let revision = cluster.current().revision;
    let time = cluster.now();
    cluster.work(1);
    cluster.compact(cluster.current().revision);
    cluster.work(5);
    cluster.nodes[0].connection.is_down.store(false, Relaxed);
    cluster.run(4_000);
    cluster.check_latest(2);
    assert!(has_event(&cluster, 0, |event| matches!(event, Event::Began { beginning: Beginning::Gap { .. }, .. })));
    let gap = cluster.nodes[0].archiver.status().gap.expect("the status names it");
    assert_eq!(cluster.check(At::Revision(revision), None), Err(Error::Gap(gap)));
    assert_eq!(cluster.check(At::Time(time), None), Err(Error::Gap(gap)));
    assert_eq!(cluster.check(At::Revision(before), None).map(|point| point.timeline), Ok(1));
    assert_eq!(cluster.check(At::Latest, None).map(|point| point.timeline), Ok(2));
}

/// The deposed leader's last segments arrive after its successor has read the archive's end.
#[test]
fn late_segments_before_a_gap_leave_one_latest_point() {
    let mut cluster = Cluster { tail_bytes: 4_000, ..Cluster::new(4) }.start(1);
    cluster.work(2);
    cluster.run(2_000);
    let early = cluster.objects.contents();
    cluster.put("late", "value");
    cluster.run(2_000);
    let late_revision = cluster.current().revision;

    cluster.nodes[0].connection.is_down.store(true, Relaxed);
    let mut late = cluster.objects.contents();
    late.retain(|name, _| !early.contains_key(name));
    late.keys().for_each(|name| ready(cluster.objects.remove(name)).expect("removed"));
    cluster.work(5);
    cluster.compact(cluster.current().revision);
    cluster.work(5);
    cluster.restart(0);
    cluster.elect(0);
    cluster.check_latest(2);

    for (name, content) in late {
        ready(cluster.objects.create(&name, content)).expect("created");
    }
    assert_eq!(cluster.check(At::Latest, None).map(|point| point.timeline), Ok(2));
    assert_eq!(cluster.check(At::Revision(late_revision), None).map(|point| point.timeline), Ok(1));
    let in_gap = cluster.check(At::Revision(late_revision + 1), None);
    assert!(matches!(in_gap, Err(Error::Gap(gap)) if gap.after.revision == late_revision), "{in_gap:?}");
}

#[test]
fn a_deposed_leader_archives_no_entry_of_its_successor() {
    let mut cluster = Cluster::new(4).start(2);
    cluster.work(2);
    cluster.check_latest(1);
    let archived = cluster.check(At::Latest, None).expect("a point");

    cluster.nodes[1].connection.is_down.store(true, Relaxed);
    cluster.nodes[0].is_paused = true;
    cluster.elect(1);
    cluster.nodes[0].is_paused = false;
    cluster.put("later", "value");
    cluster.run(2_000);
    assert_eq!(cluster.check(At::Latest, None).map(|point| point.revision), Ok(archived.revision));
}

#[test]
fn the_state_before_a_deletion_too_large_for_the_tail_is_exact() {
    let mut cluster = Cluster { tail_bytes: 8_000, ..Cluster::new(5) }.start(1);
    for key in 0..150 {
        cluster.put(&format!("many/{key:030}"), "value");
        cluster.run(if key % 10 == 0 { 1_000 } else { 0 });
    }
    let before = cluster.current().revision;
    let time = cluster.now();
    cluster.run(20);
    cluster.delete_prefix("many/");
    cluster.check_latest(1);
    let point = cluster.check(At::Time(time), None).expect("the last put");
    assert_eq!((point.revision, point.is_exact), (before, true));
}

#[test]
fn an_entry_that_spans_objects_is_restored_whole_or_not_at_all() {
    let mut cluster = Cluster { config: Config { merged_segments: 999, ..config() }, ..Cluster::new(6) }.start(2);
    (0..100).for_each(|key| cluster.put(&format!("many/{key:030}"), "value"));
    cluster.run(2_000);
    let before = cluster.current().revision;
    let written = cluster.names("segments").len();
    cluster.nodes[1].is_paused = true;
    cluster.delete_prefix("many/");
    cluster.run(2_000);
    let pieces = cluster.names("segments").split_off(written);
    assert!(pieces.len() > 3);
    // As if the writer had stopped after each piece.
    for piece in pieces[1..].iter().rev() {
        ready(cluster.objects.remove(piece)).expect("removed");
        assert_eq!(cluster.check(At::Latest, None).map(|point| point.revision), Ok(before));
    }
    cluster.nodes[0].is_paused = true;
    cluster.nodes[1].is_paused = false;
    cluster.elect(1);
    cluster.check_latest(1);
}

/// The tombstones are compacted after the copy began, at each moment of its way through the parts.
#[test]
fn a_compaction_during_a_copy_brings_no_deleted_key_back() {
    for delay in 0..12 {
        let mut cluster = Cluster::new(7);
        cluster.add(Arc::default());
        (0..12).for_each(|key| cluster.put(&format!("old/{key}"), &"x".repeat(200)));
        (0..12).for_each(|key| cluster.put(&format!("kept/{key}"), &"x".repeat(200)));
        cluster.delete_prefix("old/");
        cluster.put("last", "value");
        cluster.elect(0);
        while cluster.names("/copies/").len() < delay.min(9) {
            cluster.run(20);
        }
        cluster.nodes[0].connection.holds_parts.store(true, Relaxed);
        cluster.put("kept/0", "later");
        cluster.compact(cluster.current().revision);
        cluster.run(3_000);
        assert_eq!(cluster.nodes[0].stored_revisions(), 13);
        cluster.nodes[0].connection.holds_parts.store(false, Relaxed);
        cluster.check_latest(1);
        let verified = verify(&cluster.archive(), 1);
        assert!(verified.problems.is_empty() && verified.compared.is_some(), "{verified:?}");
    }
}

#[test]
fn a_paused_writer_that_uses_a_freed_name_changes_nothing_and_notices() {
    let mut cluster = Cluster::new(8).start(2);
    cluster.work(2);
    // It is paused in the middle of a request, after all its checks.
    *cluster.nodes[0].connection.hangs.lock() = Some("create");
    cluster.put("unarchived", "value");
    cluster.run(1_000);
    cluster.nodes[0].is_paused = true;
    *cluster.nodes[0].connection.hangs.lock() = None;
    cluster.elect(1);
    cluster.work(31);
    cluster.run(4_000);
    let singles = cluster.names("segments");
    cluster.nodes[0].is_paused = false;
    cluster.nodes[1].is_paused = true;
    cluster.run(2_000);
    assert_eq!(cluster.names("segments").len(), singles.len() + 1, "it writes one segment in vain");
    assert_eq!(cluster.nodes[0].archiver.status().timeline, None);
    cluster
        .states
        .keys()
        .step_by(9)
        .for_each(|index| assert!(cluster.check(At::Entry(LogIndex(*index)), None).is_ok()));
    cluster.nodes[1].is_paused = false;
    cluster.work(4);
    cluster.check_latest(1);
    assert_eq!(timelines(&cluster), 1);
    cluster.skip(24 * 60 * MINUTE);
    cluster.work(3);
    ready(cluster.archive().prune(1, cluster.now(), false)).expect("pruned");
    assert!(cluster.names("segments")[0] >= singles[0], "pruning removes it");
}

#[test]
fn a_writer_that_was_paused_between_two_segments_writes_nothing() {
    let mut cluster = Cluster::new(8).start(2);
    cluster.work(2);
    cluster.nodes[0].is_paused = true;
    cluster.elect(1);
    cluster.work(31);
    let names = cluster.names("segments");
    cluster.nodes[0].is_paused = false;
    cluster.nodes[1].is_paused = true;
    cluster.run(2_000);
    assert_eq!((cluster.names("segments"), cluster.nodes[0].archiver.status().timeline), (names, None));
}

#[test]
fn retention_keeps_every_point_of_its_period() {
    let retention = Duration::from_secs(12);
    let config = Config { retention: Some(retention), copy_interval: Duration::from_secs(5), ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(9) }.start(1);
    cluster.work(11);
    for _ in 0..25 {
        cluster.work(1);
        cluster.check(At::Time(cluster.now() - retention), None).expect("the oldest kept point");
    }
    assert!(cluster.names("manifest").len() <= 4, "{:?}", cluster.names("manifest"));
    assert!(matches!(cluster.check(At::Revision(2), None), Err(Error::OutOfRange { .. })));
    assert_eq!(verify(&cluster.archive(), 1).problems, []);

    let archive = cluster.archive();
    let before = cluster.objects.contents();
    let planned = ready(archive.prune(1, cluster.now() + MINUTE, true)).expect("a plan");
    assert_eq!(cluster.objects.contents(), before);
    assert_eq!(ready(archive.prune(1, cluster.now() + MINUTE, false)), Ok(planned));
    assert_eq!((cluster.names("manifest").len(), cluster.names("").len()), (1, before.len() - planned.objects));
    cluster.check_latest(1);
}

#[test]
fn pruning_does_not_rely_on_a_damaged_copy() {
    let config = Config { copy_interval: Duration::from_secs(5), ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(10) }.start(1);
    cluster.work(7);
    let mut contents = cluster.objects.contents();
    let part = cluster.names("manifest").last().expect("a copy").replace("manifest", "000000");
    contents.insert(part, "damaged".into());
    let archive = Archive::new(Arc::new(MemoryObjects::new(contents)), None);
    ready(archive.prune(1, cluster.now() + MINUTE, false)).expect("pruned");
    let latest = ready(archive.choose(At::Latest, None)).expect("a point").point;
    cluster.check_point(&archive, &latest).expect("from the older copy");
}

#[test]
fn a_lost_segment_is_reported_and_followed_by_a_full_copy() {
    let mut cluster = Cluster::new(11).start(1);
    cluster.work(3);
    ready(cluster.objects.remove(cluster.names("segments").last().expect("a segment"))).expect("removed");
    cluster.work(16);
    cluster.check_latest(1);
    assert!(has_event(&cluster, 0, |event| event.to_string().contains("is missing; a new full copy follows")));
    assert_eq!(cluster.nodes[0].archiver.status().failure, None);
}

#[test]
fn a_restore_finds_segments_that_are_merged_while_it_runs() {
    let config = Config { upkeep_interval: MINUTE, ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(12) }.start(1);
    cluster.work(10);
    let archive = cluster.archive();
    let latest = cluster.check(At::Latest, None).expect("a point");
    let mut last = 0;
    let mut receive = |step| {
        if cluster.names("merged").is_empty() {
            cluster.skip(MINUTE);
            cluster.run(2_000);
        }
        let Step::Operations(operations) = step else { return Ok(()) };
        for operation in operations {
            if let Operation::AppendRevision { revision, .. } = operation {
                last = revision.main;
            }
        }
        Ok(())
    };
    ready(archive.restore(&latest, &mut receive)).expect("restored");
    assert!(last == latest.revision && !cluster.names("merged").is_empty());
}

#[test]
fn a_restore_passes_on_about_a_megabyte_at_a_time() {
    let config = Config { object_bytes: 4 << 20, ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(13) }.start(1);
    (0..30).for_each(|_| cluster.put("key", &"v".repeat(100_000)));
    cluster.run(3_000);
    let latest = cluster.check(At::Latest, None).expect("a point");

    let mut largest = 0;
    let mut receive = |step| {
        if let Step::Operations(operations) = step {
            largest = operations.iter().map(Operation::bytes).sum::<usize>().max(largest);
        }
        Ok(())
    };
    ready(cluster.archive().restore(&latest, &mut receive)).expect("restored");
    assert!((100_000..1_200_000).contains(&largest), "a batch has {largest} bytes");
}

#[test]
fn a_store_that_overwrites_is_not_written_to() {
    let mut cluster = Cluster::new(14);
    cluster.add(Arc::default());
    cluster.nodes[0].connection.overwrites.store(true, Relaxed);
    cluster.elect(0);
    cluster.work(3);
    assert_eq!(cluster.names(""), ["probe"]);
    assert!(cluster.nodes[0].archiver.status().failure.is_some_and(|failure| failure.contains("conditional writes")));
}

#[test]
fn a_follower_notices_a_leader_that_does_not_archive() {
    let config = Config { look_interval: Duration::from_secs(2), ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(15) }.start(2);
    cluster.work(6);
    assert_eq!(cluster.nodes[1].archiver.status().lag, Duration::ZERO);
    cluster.nodes[0].connection.is_down.store(true, Relaxed);
    cluster.work(6);
    assert!(cluster.nodes[1].archiver.status().lag >= Duration::from_secs(2));
    cluster.nodes[0].connection.is_down.store(false, Relaxed);
    cluster.run(6_000);
    assert_eq!(cluster.nodes[1].archiver.status().lag, Duration::ZERO);
}

#[test]
fn bodies_need_the_key_but_upkeep_does_not() {
    let mut cluster = Cluster { cipher: Some(Arc::new(Xor(1))), ..Cluster::new(16) }.start(1);
    cluster.put("key", "a secret text");
    cluster.work(8);
    cluster.check_latest(1);
    assert!(cluster.objects.contents().values().all(|content| !content.windows(6).any(|bytes| bytes == b"secret")));
    let wrong = Fault::WrongKey("is encrypted for another key".to_owned());
    for (cipher, fault) in [(None, Fault::KeyNeeded), (Some(Arc::new(Xor(2)) as _), wrong)] {
        let archive = Archive::new(cluster.objects.clone(), cipher);
        assert!(ready(archive.timelines()).is_ok_and(|all| all[0].is_encrypted && all[0].problems.is_empty()));
        let Err(Error::Object { error, last_good }) = ready(archive.choose(At::Latest, None)) else { panic!("opened") };
        assert_eq!((error.fault, last_good), (fault, None));
    }
    cluster.cipher = Some(Arc::new(Xor(2)));
    cluster.restart(0);
    cluster.elect(0);
    cluster.work(3);
    cluster.check_latest(1);
}

#[test]
fn changes_during_the_first_copy_are_not_lost() {
    // The first copy is read at each distance from a commit of the backend.
    for delay in (0..100).step_by(20) {
        let mut cluster = Cluster::new(1);
        cluster.add(Arc::default());
        cluster.run(delay);
        cluster.elect(0);
        for number in 0..100 {
            cluster.put(&format!("key/{number}"), "value");
            cluster.run(20);
        }
        cluster.check_latest(1);
        assert_eq!(verify(&cluster.archive(), 1).problems, []);
    }
}

/// As when a folder is unmounted for a moment.
#[test]
fn a_hole_in_the_chain_is_noticed_at_the_next_look() {
    let config = Config { upkeep_interval: 60 * MINUTE, look_interval: Duration::from_secs(5), ..config() };
    let mut cluster = Cluster { config, ..Cluster::new(12) }.start(1);
    cluster.work(7);
    ready(cluster.objects.remove(cluster.names("segments").last().expect("a segment"))).expect("removed");
    cluster.work(20);
    assert!(has_event(&cluster, 0, |event| event.to_string().contains("is missing; a new full copy follows")));
    cluster.check_latest(1);
}

#[test]
fn a_key_from_inside_a_catch_up_has_its_lease() {
    let mut cluster = Cluster { tail_bytes: 4_000, ..Cluster::new(13) }.start(1);
    cluster.nodes[0].connection.is_down.store(true, Relaxed);
    cluster.work(3);
    let lease_grant = Some(LeaseGrantRequest { id: 99, ttl: 10 });
    cluster.propose(InternalRaftRequest { lease_grant, ..Default::default() });
    let put = Some(PutRequest { key: "lock".into(), lease: 99, ..Default::default() });
    cluster.propose(InternalRaftRequest { put, ..Default::default() });
    let revision = cluster.current().revision;
    cluster.work(8);
    cluster.nodes[0].connection.is_down.store(false, Relaxed);
    cluster.check_latest(1);
    let point = cluster.check(At::Revision(revision), None).expect("its keys");
    let restored = cluster.check_point(&cluster.archive(), &point).expect("its keys");
    assert!(
        !point.is_exact && restored.leases.contains(&LeaseId(99)),
        "{point:?} has the leases {:?}",
        restored.leases
    );
}

#[test]
fn a_copy_without_any_segment_is_not_the_latest_point() {
    let mut cluster = Cluster::new(14).start(1);
    cluster.work(2);
    cluster.names("segments").iter().for_each(|name| ready(cluster.objects.remove(name)).expect("removed"));
    let refused = cluster.check(At::Latest, None);
    assert!(matches!(&refused, Err(Error::Object { last_good: Some(_), .. })), "{refused:?}");
}

#[test]
fn the_timeout_of_the_store_grows_with_the_size_of_an_object() {
    let mut cluster = Cluster::new(1);
    cluster.config = Config { store_timeout: Duration::from_secs(1), ..config() };
    let mut cluster = cluster.start(1);
    let set_speed = |cluster: &Cluster, bytes_per_second| {
        let node = &cluster.nodes[0];
        *node.connection.speed.lock() = Some((node.host.clone(), bytes_per_second));
    };
    // 256 kB that do not compress.
    let put_large = |cluster: &mut Cluster| {
        let value: Vec<u8> = (0..32_000).flat_map(|_| cluster.random.number().to_le_bytes()).collect();
        let put = PutRequest { key: "large".into(), value: value.into(), ..PutRequest::default() };
        cluster.propose(InternalRaftRequest { put: Some(put), ..Default::default() });
    };

    set_speed(&cluster, 100_000);
    put_large(&mut cluster);
    cluster.work(30);
    assert_eq!(cluster.nodes[0].archiver.status().failed_requests, 0);
    let is_large = |name: &String| cluster.objects.contents()[name].len() > 256_000;
    assert!(cluster.names("merged").iter().any(is_large), "the segment was written, read and merged");
    cluster.check_latest(1);

    set_speed(&cluster, 50_000);
    put_large(&mut cluster);
    cluster.run(10_000);
    let failure = cluster.nodes[0].archiver.status().failure;
    assert_eq!(failure.as_deref(), Some("the store did not answer within 3s"));
}

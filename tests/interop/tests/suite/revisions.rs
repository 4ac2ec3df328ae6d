//! A revision never means two things: whatever begins a new history continues above the revisions of all earlier ones.

use std::path::Path;
use std::process::Command;

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::client::{key_range, watch_all, whole_range};
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS, initial_cluster};
use kvorum_testkit::wait::{LONG, run, until};
use kvorum_testkit::{command, tools};

/// What clients know of a history that is about to be lost.
struct Lost {
    snapshot: String,
    /// The revision of the key `kept`, which is the snapshot's last.
    kept: i64,
    /// The highest revision that was handed out.
    seen: i64,
}

async fn start(programs: &[&Program]) -> Cluster {
    Cluster::bootstrap(programs, &[QUICK_ELECTIONS]).await
}

async fn write_more(member: &Member) -> i64 {
    for _ in 0..5 {
        member.put_eventually("lost").await;
    }
    member.put_eventually("lost").await
}

async fn back_up_and_write_more(member: &Member) -> Lost {
    member.put_eventually("early").await;
    let kept = member.put_eventually("kept").await;
    let snapshot = member.folder().file(&format!("snapshot-{kept}"));
    tools::run(command::kvorumctl().args(["--endpoints", member.url(), "snapshot", "save", &snapshot]))
        .expect("a snapshot");
    Lost { snapshot, kept, seen: write_more(member).await }
}

/// Stops all members, and restores each with its tool.
fn restore(cluster: &mut Cluster, tools_of_members: &[&Path], snapshot: &str, flags: &[&str]) {
    cluster.members.iter_mut().for_each(|member| _ = member.stop());
    let founders = initial_cluster(&cluster.members);
    for (member, tool) in cluster.members.iter().zip(tools_of_members) {
        let data = member.folder().file("data");
        std::fs::remove_dir_all(&data).expect("the data are removed");
        let mut restore = Command::new(tool);
        restore.args(["snapshot", "restore", snapshot, "--data-dir", &data, "--name", &member.name]).args(flags);
        restore.args(["--initial-cluster", &founders, "--initial-advertise-peer-urls", member.peer_url()]);
        tools::run(&mut restore).expect("a restore");
    }
}

fn start_all(members: &mut [Member]) {
    members.iter_mut().for_each(|member| member.launch().expect("it starts"));
    members.iter_mut().for_each(|member| _ = member.wait_until_ready(LONG).expect("it serves"));
}

async fn count_at(member: &Member, revision: i64) -> Result<i64, String> {
    let read = member.client().kv().range(pb::RangeRequest { revision, ..whole_range() }).await;
    read.map(|reply| reply.into_inner().count).map_err(|status| status.message().to_owned())
}

/// The first response after the creation of a watch of all keys.
async fn watch_from(member: &Member, start_revision: i64) -> pb::WatchResponse {
    member.client().watch(pb::WatchCreateRequest { start_revision, ..watch_all() }).await.next().await
}

/// Checks that the lost revisions are compacted at `member` from its first answer on, and that a new one is above them.
async fn assert_lost_revisions_are_gone(member: &Member, lost: &Lost) {
    let stale = member.client().kv().range(pb::RangeRequest { serializable: true, ..key_range("kept") }).await;
    let stale = stale.expect("a read").into_inner();
    assert!(stale.header.expect("a header").revision > lost.seen);
    assert_eq!(stale.kvs[0].mod_revision, lost.kept);

    for revision in [lost.kept + 1, lost.seen, lost.seen + 1] {
        let canceled = watch_from(member, revision).await;
        assert!(canceled.canceled && canceled.compact_revision > lost.seen, "{canceled:?}");
        assert!(count_at(member, revision).await.is_err_and(|error| error.contains("compacted")));
        assert!(count_at(member, canceled.compact_revision).await.is_ok());
    }
    assert!(member.put_eventually("new").await > lost.seen);
}

/// Checks that the revisions from before the loss are readable, and that a watch runs from there across the gap.
async fn assert_kept_history_is_readable(member: &Member, lost: &Lost) {
    let counts = [count_at(member, lost.kept - 1).await, count_at(member, lost.kept).await];
    assert_eq!(counts, [Ok(1), Ok(2)]);

    let mut watch = member.client().watch(pb::WatchCreateRequest { start_revision: lost.kept, ..watch_all() }).await;
    let mut keys = Vec::new();
    while keys.len() < 2 {
        keys.extend(watch.events().await.into_iter().map(|event| event.kv.expect("a key").key));
    }
    assert_eq!(keys[..2], ["kept", "new"]);
}

#[test]
fn each_restore_of_a_snapshot_continues_above_all_earlier_histories() {
    run(async {
        let kvorumutl = tools::kvorumutl();
        let mut cluster = start(&[&Program::under_test(); 3]).await;
        let mut lost = back_up_and_write_more(&cluster.members[0]).await;
        for _ in 0..2 {
            let term = cluster.client(0).status().await.raft_term;
            restore(&mut cluster, &[&*kvorumutl; 3], &lost.snapshot, &[]);
            // The third member comes late, and then restarts.
            start_all(&mut cluster.members[..2]);
            assert_lost_revisions_are_gone(&cluster.members[0], &lost).await;
            start_all(&mut cluster.members[2..]);
            cluster.members[2].kill();
            start_all(&mut cluster.members[2..]);

            for member in &cluster.members {
                assert_lost_revisions_are_gone(member, &lost).await;
                assert_kept_history_is_readable(member, &lost).await;
            }
            assert!(cluster.client(0).status().await.raft_term > term);
            lost.seen = cluster.agree().await.0;
            assert!(lost.seen < 1 << 53);
        }

        // The backup of a restored cluster.
        let lost = back_up_and_write_more(&cluster.members[0]).await;
        restore(&mut cluster, &[&*kvorumutl; 3], &lost.snapshot, &[]);
        start_all(&mut cluster.members);
        assert_lost_revisions_are_gone(&cluster.members[1], &lost).await;
        cluster.agree().await;
    });
}

#[test]
fn the_flags_that_choose_a_revision_are_exact() {
    run(async {
        let mut cluster = start(&[&Program::under_test()]).await;
        let lost = back_up_and_write_more(&cluster.members[0]).await;
        for (flags, bump) in [
            (&["--keep-revisions"][..], 0),
            (&["--bump-revision=0"], 0),
            (&["--bump-revision=1000", "--mark-compacted"], 1_000),
        ] {
            restore(&mut cluster, &[&tools::kvorumutl()], &lost.snapshot, flags);
            start_all(&mut cluster.members);
            assert_eq!(cluster.members[0].put_eventually("new").await, lost.kept + bump + 1, "{flags:?}");
        }
    });
}

#[test]
fn a_directory_that_etcdutl_has_restored_jumps_too() {
    run(async {
        let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
        let mut cluster = start(&[&Program::under_test()]).await;
        let lost = back_up_and_write_more(&cluster.members[0]).await;
        restore(&mut cluster, &[&etcdutl], &lost.snapshot, &[]);
        start_all(&mut cluster.members);
        assert_lost_revisions_are_gone(&cluster.members[0], &lost).await;
        assert_kept_history_is_readable(&cluster.members[0], &lost).await;

        restore(&mut cluster, &[&etcdutl], &lost.snapshot, &["--bump-revision=1000", "--mark-compacted"]);
        start_all(&mut cluster.members);
        assert_eq!(cluster.members[0].put_eventually("new").await, lost.kept + 1_001);
    });
}

/// Forces a new cluster on a member that lacks the last writes of the other two.
async fn force_on_outdated_member() -> (Cluster, Lost) {
    let mut cluster = start(&[&Program::under_test(); 3]).await;
    cluster.members[0].put_eventually("early").await;
    let kept = cluster.members[0].put_eventually("kept").await;
    cluster.members[0].stop();
    let lost = Lost { snapshot: String::new(), kept, seen: write_more(&cluster.members[1]).await };

    cluster.members.drain(1..).for_each(|mut member| member.kill());
    let survivor = &mut cluster.members[0];
    survivor.set_flags(vec![QUICK_ELECTIONS.to_owned(), "--force-new-cluster".to_owned()]);
    survivor.restart().expect("it starts");
    (cluster, lost)
}

#[test]
fn a_forced_new_cluster_continues_above_the_writes_that_it_has_given_up() {
    run(async {
        let (mut cluster, lost) = force_on_outdated_member().await;
        assert_lost_revisions_are_gone(&cluster.members[0], &lost).await;
        assert_kept_history_is_readable(&cluster.members[0], &lost).await;

        let joined = cluster.join(&Program::under_test(), false, 0).await;
        assert_lost_revisions_are_gone(&cluster.members[joined], &lost).await;
        cluster.agree().await;
    });
}

async fn until_compacted(member: &Member, lost: &Lost) {
    until("the gap is compacted", async || match count_at(member, lost.seen).await {
        Err(error) if error.contains("compacted") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

#[test]
fn etcd_joins_a_forced_cluster_and_serves_no_lost_revision() {
    run(async {
        let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
        let (mut cluster, lost) = force_on_outdated_member().await;
        let joined = cluster.join(&Program::new("etcd", &etcd), false, 0).await;
        until_compacted(&cluster.members[joined], &lost).await;
        assert_lost_revisions_are_gone(&cluster.members[joined], &lost).await;
        cluster.agree().await;
    });
}

#[test]
fn etcd_is_restored_beside_a_quorum_of_kvorum_and_has_the_same_hash_after_each_restore() {
    run(async {
        let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
        let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
        let (kvorum, kvorumutl) = (Program::under_test(), tools::kvorumutl());
        let mut cluster = start(&[&kvorum, &kvorum, &Program::new("etcd", &etcd)]).await;
        let bump = ["--bump-revision=1000", "--mark-compacted"];
        for flags in [&bump[..], &bump, &[], &[]] {
            let lost = back_up_and_write_more(&cluster.members[0]).await;
            restore(&mut cluster, &[&kvorumutl, &kvorumutl, &etcdutl], &lost.snapshot, flags);
            start_all(&mut cluster.members[..2]);
            start_all(&mut cluster.members[2..]);
            until_compacted(&cluster.members[2], &lost).await;
            assert_lost_revisions_are_gone(&cluster.members[2], &lost).await;
            cluster.agree().await;
        }
    });
}

#[test]
fn a_restored_member_whose_quorum_runs_etcd_says_that_revisions_are_reused() {
    run(async {
        let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
        let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
        let etcd = Program::new("etcd", &etcd);
        let mut cluster = start(&[&Program::under_test(), &etcd, &etcd]).await;
        let lost = back_up_and_write_more(&cluster.members[0]).await;
        restore(&mut cluster, &[&tools::kvorumutl(), &etcdutl, &etcdutl], &lost.snapshot, &[]);
        start_all(&mut cluster.members);
        cluster.members[0].until_logged("this restored cluster uses revisions a second time").await;
        assert_eq!(cluster.members[0].put_eventually("new").await, lost.kept + 1);
        cluster.agree().await;
    });
}

#[test]
fn an_export_for_etcd_needs_a_compaction_beyond_the_gap() {
    run(async {
        let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
        let mut cluster = start(&[&Program::under_test()]).await;
        let lost = back_up_and_write_more(&cluster.members[0]).await;
        restore(&mut cluster, &[&tools::kvorumutl()], &lost.snapshot, &[]);
        start_all(&mut cluster.members);

        let member = &mut cluster.members[0];
        let end = member.client().status().await.header.expect("a header").revision;
        let [data, exported] = ["data", "exported"].map(|name| member.folder().file(name));
        let export = || {
            let mut export = command::kvorumutl();
            export.args(["export", "--data-dir", &data, "--to", &exported]);
            command::finish(export, "")
        };
        member.stop();
        export().check(1, &[&format!("kvorumctl compaction {end}")]);

        member.restart().expect("it starts");
        member.client().compact(end, true).await.expect("a compaction");
        member.stop();
        export().check(0, &[]);
        std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(&exported, &data)).expect("the export moves");
        member.set_program(&etcd, &[]);
        member.restart().expect("etcd starts");
        assert_lost_revisions_are_gone(member, &lost).await;
    });
}

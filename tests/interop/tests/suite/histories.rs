//! Members that are restored, or whose disks are rolled back, without the others. None may serve; those that are
//! restored together must.

use std::path::Path;
use std::process::Command;

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS, initial_cluster};
use kvorum_testkit::wait::{LONG, run, until};
use kvorum_testkit::{Folder, command, tools};

async fn start(flags: &[&str]) -> Cluster {
    let kvorum = Program::new("kvorum", &tools::kvorum());
    Cluster::bootstrap(&[&kvorum; 3], &[&[QUICK_ELECTIONS], flags].concat()).await
}

/// Members hear with the leader's next tick how far the others have come. An expiry takes many.
async fn until_all_know(member: &Member) {
    let client = member.client();
    let lease = client.grant(1).await;
    until("the lease expires", async || match client.time_to_live(lease).await.ttl {
        ..0 => Ok(()),
        ttl => Err(ttl),
    })
    .await;
}

fn save(member: &Member, name: &str) -> String {
    let file = member.folder().file(name);
    let mut save = command::kvorumctl();
    tools::run(save.args(["--endpoints", member.url(), "snapshot", "save", &file])).expect("a snapshot");
    file
}

fn restore(cluster: &Cluster, index: usize, tool: &Path, snapshot: &str, flags: &[&str]) {
    restore_among(&cluster.members[index], &initial_cluster(&cluster.members), tool, snapshot, flags);
}

/// `founders` is the value of `--initial-cluster`.
fn restore_among(member: &Member, founders: &str, tool: &Path, snapshot: &str, flags: &[&str]) {
    let data = member.folder().file("data");
    std::fs::remove_dir_all(&data).expect("the data are removed");
    let mut restore = Command::new(tool);
    restore.args(["snapshot", "restore", snapshot, "--data-dir", &data, "--name", &member.name]).args(flags);
    restore.args(["--initial-cluster", founders]);
    tools::run(restore.args(["--initial-advertise-peer-urls", member.peer_url()])).expect("a restore");
}

fn export(member: &Member, flags: &[&str]) -> command::Outcome {
    let mut export = command::kvorumutl();
    export.args(["export", "--data-dir", &member.folder().file("data"), "--to", &member.folder().file("exported")]);
    export.args(flags);
    command::finish(export, "")
}

fn copy(member: &Member, from: &str, to: &str) {
    let [from, to] = [from, to].map(|name| member.folder().join(name));
    std::fs::remove_dir_all(&to).ok();
    tools::run(Command::new("cp").arg("-R").args([from, to])).expect("the folder is copied");
}

fn stop_all(members: &mut [Member]) {
    members.iter_mut().for_each(|member| _ = member.stop());
}

fn start_all(members: &mut [Member]) {
    members.iter_mut().for_each(|member| member.launch().expect("it starts"));
    members.iter_mut().for_each(|member| _ = member.wait_until_ready(LONG).expect("it serves"));
}

fn assert_stops(member: &mut Member, texts: &[&str]) {
    let before = member.log().len();
    member.launch().expect("it starts");
    assert_eq!(member.wait(), Ok(Some(1)));
    let log = member.log().split_off(before);
    assert!(!log.contains("ready to serve client requests"), "{log}");
    assert!(texts.iter().all(|text| log.contains(text)), "{log}");
}

#[test]
fn a_member_that_was_restored_or_rolled_back_alone_stops_although_the_others_have_restarted() {
    run(async {
        let mut cluster = start(&[]).await;
        cluster.members[2].put_eventually("early").await;
        let snapshot = save(&cluster.members[2], "snapshot");
        cluster.members[2].stop();
        copy(&cluster.members[2], "data", "copy");
        cluster.members[2].restart().expect("it starts");
        cluster.members[2].put_eventually("late").await;
        until_all_know(&cluster.members[2]).await;
        stop_all(&mut cluster.members);
        start_all(&mut cluster.members[..2]);

        restore(&cluster, 2, &tools::kvorumutl(), &snapshot, &[]);
        assert_stops(&mut cluster.members[2], &["data of another history", "kvorumctl member replace"]);
        copy(&cluster.members[2], "copy", "data");
        assert_stops(&mut cluster.members[2], &["data loss: this member confirmed", "kvorumctl member replace"]);
        cluster.members[0].put_eventually("the others serve").await;
    });
}

/// Every restore gives its database the position of a cluster that was just founded, which the old log has too.
#[test]
fn a_log_from_before_a_restore_is_not_replayed_onto_it() {
    run(async {
        let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
        let kvorumutl = tools::kvorumutl();
        for snapshot_count in ["--snapshot-count=10000", "--snapshot-count=4"] {
            let log = Folder::new();
            let wal_dir = format!("--wal-dir={}", log.file("wal"));
            let kvorum = Program::new("kvorum", &tools::kvorum());
            let mut cluster = Cluster::bootstrap(&[&kvorum], &[QUICK_ELECTIONS, snapshot_count, &wal_dir]).await;
            // The second time, the log itself began with a restore.
            for round in ["first", "second"] {
                cluster.members[0].put_eventually(round).await;
                let snapshot = save(&cluster.members[0], round);
                for _ in 0..10 {
                    cluster.members[0].put_eventually("late").await;
                }
                cluster.members[0].stop();
                let refusal = if round == "first" { "the database was restored" } else { "is not the log with which" };
                for tool in [&etcdutl, &kvorumutl] {
                    // A revision jump would also raise the term, which alone tells the logs apart.
                    restore(&cluster, 0, tool, &snapshot, &["--bump-revision=0"]);
                    assert_stops(&mut cluster.members[0], &[refusal]);
                }
                // The restored member runs once with its own log, and then has the term of the old one.
                cluster.members[0].set_flags(vec![QUICK_ELECTIONS.to_owned()]);
                start_all(&mut cluster.members);
                cluster.members[0].stop();
                cluster.members[0].set_flags([QUICK_ELECTIONS, snapshot_count, &wal_dir].map(str::to_owned).into());
                assert_stops(&mut cluster.members[0], &["is not the log with which"]);
                export(&cluster.members[0], &[&wal_dir]).check(1, &["is not the log with which"]);
                // As in a log of etcd or of the third release.
                std::fs::remove_file(log.join("wal/log-id")).expect("it is removed");
                assert_stops(&mut cluster.members[0], &["is not the log with which"]);
                restore(&cluster, 0, &etcdutl, &snapshot, &[]);
                assert_stops(&mut cluster.members[0], &["the database was restored"]);

                std::fs::remove_dir_all(log.join("wal")).expect("it is removed");
                restore(&cluster, 0, &kvorumutl, &snapshot, &[&wal_dir, "--keep-revisions"]);
                start_all(&mut cluster.members);
                assert_eq!(cluster.client(0).get("late").await, None);
            }
            // On the way to etcd and back, the log stays where it is.
            cluster.members[0].stop();
            export(&cluster.members[0], &[&wal_dir]).check(0, &[]);
            copy(&cluster.members[0], "exported", "data");
            start_all(&mut cluster.members);
        }
    });
}

#[test]
fn the_only_member_stops_if_a_sector_of_zeros_ends_its_log_early() {
    run(async {
        let flags = [QUICK_ELECTIONS, "--backend-batch-interval=1h"];
        let mut member = Member::start(&tools::kvorum(), &flags).expect("it starts");
        member.client().put("key", "first".repeat(1_000)).await;
        member.put_eventually("later").await;
        until_all_know(&member).await;
        member.kill();
        let path = member.folder().join("data/member/wal/0000000000000000-0000000000000000.wal");
        let mut log = std::fs::read(&path).expect("the log is read");
        let value = log.windows(10).position(|bytes| bytes == b"firstfirst").expect("the log has the value");
        log[value.next_multiple_of(512)..][..512].fill(0);
        std::fs::write(&path, log).expect("the log is written");
        for _ in 0..2 {
            assert_stops(&mut member, &["data loss: this member had stored", "--force-new-cluster"]);
        }
        export(&member, &[]).check(1, &["data loss: this member had stored"]);
        let mut hash = command::kvorumutl();
        hash.args(["hashkv", &member.folder().file("data/member/snap/db")]);
        command::finish(hash, "").check(0, &["writes that were acknowledged are missing"]);
        member.set_flags(vec!["--force-new-cluster".to_owned()]);
        member.restart().expect("the operator accepts the loss");
    });
}

/// Both sides have elected a leader since the copies, often in the same term, and each has more than the other.
#[test]
fn a_member_with_newer_data_stops_beside_a_majority_of_older_copies() {
    run(async {
        for keys_after_the_rollback in [1, 100] {
            let mut cluster = start(&["--snapshot-count=10", "--snapshot-catchup-entries=1"]).await;
            cluster.members.iter_mut().for_each(Member::kill);
            cluster.members.iter().for_each(|member| copy(member, "data", "copy"));
            start_all(&mut cluster.members);
            for key in 0..40 {
                cluster.members[2].put_eventually(&format!("before {key}")).await;
            }
            until_all_know(&cluster.members[2]).await;
            cluster.members.iter_mut().rev().for_each(|member| _ = member.stop());
            cluster.members[..2].iter().for_each(|member| copy(member, "copy", "data"));
            start_all(&mut cluster.members[..2]);
            for key in 0..keys_after_the_rollback {
                cluster.members[0].put_eventually(&format!("after {key}")).await;
            }
            assert_stops(&mut cluster.members[2], &["data loss in the cluster", "--force-new-cluster"]);
            cluster.members[0].put_eventually("the others serve").await;
        }
    });
}

/// Patroni rejects a cluster whose id it knows, if the term has fallen.
#[test]
fn the_term_rises_with_each_restore_that_raises_the_revision() {
    run(async {
        let mut cluster = start(&[]).await;
        let snapshot = save(&cluster.members[0], "snapshot");
        let term = async |member: &Member| {
            member.put_eventually("key").await;
            member.client().maintenance().status(pb::StatusRequest {}).await.expect("a status").into_inner().raft_term
        };

        for (founders, started) in [(3, 3), (3, 2), (1, 1), (3, 3)] {
            let before = term(&cluster.members[0]).await;
            stop_all(&mut cluster.members);
            let named = initial_cluster(&cluster.members[..founders]);
            for member in &cluster.members[..founders] {
                restore_among(
                    member,
                    &named,
                    &tools::kvorumutl(),
                    &snapshot,
                    &["--bump-revision=9", "--mark-compacted"],
                );
            }
            start_all(&mut cluster.members[..started]);
            let after = term(&cluster.members[0]).await;
            assert!(after > before, "from {before} to {after} with {started} of {founders}");
        }
    });
}

#[test]
fn only_members_that_were_restored_from_the_same_point_form_a_cluster_whichever_tool_did_it() {
    run(async {
        let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
        let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
        let kvorumutl = tools::kvorumutl();
        for flags in [&[][..], &["--bump-revision=1000", "--mark-compacted"]] {
            let mut cluster = start(&[]).await;
            cluster.members[0].put_eventually("early").await;
            let early = save(&cluster.members[0], "early");
            cluster.members[0].put_eventually("late").await;
            let late = save(&cluster.members[0], "late");
            stop_all(&mut cluster.members);
            restore(&cluster, 0, &kvorumutl, &late, flags);
            restore(&cluster, 1, &etcdutl, &late, flags);
            start_all(&mut cluster.members[..2]);

            assert_stops(&mut cluster.members[2], &["data of another history"]);
            // As in data of etcd or of the third release.
            std::fs::remove_file(cluster.members[2].folder().join("data/member/history")).expect("it is removed");
            assert_stops(&mut cluster.members[2], &["data of another history"]);
            restore(&cluster, 2, &kvorumutl, &early, flags);
            assert_stops(&mut cluster.members[2], &["data of another history"]);
            restore(&cluster, 2, &etcdutl, &late, flags);
            start_all(&mut cluster.members[2..]);

            // A member of etcd has no name, and gets that of its leader when Kvorum takes its data over.
            let joined = cluster.join(&Program::new("etcd", &etcd), false, 0).await;
            cluster.members[joined].stop();
            cluster.members[joined].set_program(&tools::kvorum(), &[]);
            cluster.members[joined].restart().expect("it serves");
            cluster.move_leader(joined).await;
            cluster.members[joined].put_eventually("last").await;
            cluster.agree().await;
            assert_eq!(cluster.client(2).get("late").await.as_deref(), Some("value"));
        }
    });
}

/// The followers get most entries in compact frames, and one of them leads when the member returns.
#[test]
fn data_without_a_name_do_not_undo_a_restore_after_the_leader_has_changed() {
    run(async {
        let mut cluster = start(&[]).await;
        cluster.members[0].put_eventually("early").await;
        let snapshot = save(&cluster.members[0], "snapshot");
        for index in [0, 1, 2, 0, 1, 2] {
            cluster.move_leader(index).await;
            cluster.members[2].put_eventually("abandoned").await;
        }
        stop_all(&mut cluster.members);
        let mut late = cluster.members.remove(2);
        // As in data of etcd or of the third release.
        std::fs::remove_file(late.folder().join("data/member/history")).expect("it is removed");

        let founders = initial_cluster(cluster.members.iter().chain([&late]));
        for member in &cluster.members {
            restore_among(member, &founders, &tools::kvorumutl(), &snapshot, &[]);
        }
        start_all(&mut cluster.members);
        for index in [0, 1, 0] {
            cluster.move_leader(index).await;
            for _ in 0..3 {
                cluster.members[index].put_eventually("restored").await;
            }
        }

        assert_stops(&mut late, &["data of another history"]);
        cluster.members[1].put_eventually("the others serve").await;
        assert_eq!(cluster.client(1).get("abandoned").await, None);
    });
}

/// With the flags of a new cluster, etcd appends to the member's empty store, and serves it.
#[test]
fn a_founder_with_an_empty_disk_gets_the_data_of_the_restored_ones() {
    run(async {
        for is_joining in [false, true] {
            let mut cluster = start(&[]).await;
            cluster.members[0].put_eventually("saved").await;
            let snapshot = save(&cluster.members[0], "snapshot");
            stop_all(&mut cluster.members);
            (0..2).for_each(|index| restore(&cluster, index, &tools::kvorumutl(), &snapshot, &[]));
            start_all(&mut cluster.members[..2]);

            let founders = initial_cluster(&cluster.members);
            std::fs::remove_dir_all(cluster.members[2].folder().join("data")).expect("the data are removed");
            cluster.members[2].set_initial_cluster(founders, is_joining);
            start_all(&mut cluster.members[2..]);
            assert_eq!(cluster.client(2).get("saved").await.as_deref(), Some("value"));

            cluster.members[2].kill();
            start_all(&mut cluster.members[2..]);
            cluster.move_leader(2).await;
            cluster.members[2].put_eventually("last").await;
            cluster.agree().await;
        }
    });
}

#[test]
fn members_that_are_restored_one_by_one_start_once_all_are_also_from_the_same_snapshot_again() {
    run(async {
        let mut cluster = start(&[]).await;
        cluster.members[0].put_eventually("saved").await;
        let snapshot = save(&cluster.members[0], "snapshot");
        for refusal in ["data of another history", "restored without the others"] {
            cluster.members[0].put_eventually("discarded").await;
            until_all_know(&cluster.members[0]).await;
            cluster.members[0].stop();
            restore(&cluster, 0, &tools::kvorumutl(), &snapshot, &[]);
            assert_stops(&mut cluster.members[0], &[refusal]);

            stop_all(&mut cluster.members[1..]);
            (1..3).for_each(|index| restore(&cluster, index, &tools::kvorumutl(), &snapshot, &[]));
            start_all(&mut cluster.members);
            assert_eq!(cluster.client(0).get("discarded").await, None);
        }
    });
}

/// That tool leaves the old cluster's term and members in the database.
#[test]
fn a_member_that_joined_an_earlier_restore_of_the_same_snapshot_does_not_stop_the_next_one() {
    run(async {
        let kvorum = Program::new("kvorum", &tools::kvorum());
        let mut cluster = Cluster::bootstrap(&[&kvorum], &[QUICK_ELECTIONS]).await;
        cluster.members[0].put_eventually("saved").await;
        let snapshot = save(&cluster.members[0], "snapshot");
        let restore_alone = |member: &mut Member| {
            member.stop();
            restore_among(member, &initial_cluster([&*member]), &tools::kvorumutl(), &snapshot, &[]);
            member.restart().expect("the restored member serves");
        };
        restore_alone(&mut cluster.members[0]);
        cluster.join(&kvorum, false, 0).await;
        until_all_know(&cluster.members[0]).await;

        let restored = &mut cluster.members[0];
        restore_alone(restored);
        until_all_know(restored).await;
        restored.stop();
        restored.restart().expect("it serves after a restart");
        until_all_know(restored).await;
        assert!(restored.is_running(), "{}", restored.log());
    });
}

#[test]
fn a_restore_by_etcdctl_3_4_starts_with_the_members_that_it_was_given() {
    run(async {
        let Some(etcdctl) = tools::or_skip(tools::etcdctl_34()) else { return };
        let Some(etcd) = tools::or_skip(tools::etcd_34()) else { return };
        let mut cluster = start(&[]).await;
        cluster.members[0].put_eventually("saved").await;
        let of_kvorum = save(&cluster.members[0], "snapshot");
        stop_all(&mut cluster.members);
        let old = Member::start(&etcd, &[]).expect("etcd starts");
        old.put_eventually("saved").await;
        let of_etcd = save(&old, "snapshot");

        let other_ids = &["--initial-cluster-token=other"][..];
        for (count, snapshot, flags) in
            [(3, &of_kvorum, &[][..]), (3, &of_kvorum, other_ids), (3, &of_etcd, &[]), (1, &of_kvorum, &[])]
        {
            let members = &mut cluster.members[..count];
            let founders = initial_cluster(&*members);
            members.iter().for_each(|member| restore_among(member, &founders, &etcdctl, snapshot, flags));
            start_all(members);
            members[0].put_eventually("later").await;
            stop_all(members);

            start_all(members);
            assert_eq!(members[0].client().get("saved").await.as_deref(), Some("value"));
            let listed = members[0].client().cluster().member_list(pb::MemberListRequest::default()).await;
            assert_eq!(listed.expect("a list").into_inner().members.len(), count);
            stop_all(members);
        }
    });
}

#[test]
fn a_majority_that_a_forced_cluster_left_behind_does_not_serve_when_it_returns() {
    run(async {
        let mut cluster = start(&[]).await;
        cluster.members[0].put_eventually("before").await;
        cluster.members.iter_mut().for_each(Member::kill);
        let [forced, first, second] = &mut cluster.members[..] else { unreachable!("there are three") };
        forced.set_flags(vec![QUICK_ELECTIONS.to_owned(), "--force-new-cluster".to_owned()]);
        forced.restart().expect("it serves alone");
        // Two of them would have a leader well within the second in which a removed member still runs.
        for member in [&mut *first, &mut *second] {
            member.set_flags(vec!["--heartbeat-interval=10".to_owned(), "--election-timeout=100".to_owned()]);
        }
        let lengths = [first.log().len(), second.log().len()];
        first.launch().expect("it starts");
        forced.until_logged("rejected stream from remote peer because it was removed").await;
        second.launch().expect("it starts");
        for (member, before) in [first, second].into_iter().zip(lengths) {
            member.wait().expect("it stops");
            let log = member.log().split_off(before);
            assert!(log.contains("permanently removed") && !log.contains("ready to serve"), "{log}");
        }
    });
}

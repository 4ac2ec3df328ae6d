//! A member continues the timeline of its own history, and of no other.

use std::time::SystemTime;

use kvorum_testkit::command;
use kvorum_testkit::process::Signal;

use super::*;

/// The id of the first timeline that a member has begun.
fn first_timeline(member: &Member) -> String {
    let log = member.log();
    let line = log.lines().find(|line| line.contains(NEW_TIMELINE)).expect("a timeline was begun");
    let line: serde_json::Value = serde_json::from_str(line).expect("a line of JSON");
    format!("--timeline={}", line["timeline"])
}

#[test]
fn stops_kills_and_defragmentations_leave_one_complete_timeline() {
    run(async {
        let store = Store::new();
        let mut member = start(&[&store.flag()]);
        member.client().fill(200, 150, 100, 70).await;
        put_and_archive(&member, "before the defragmentation").await;
        member.client().maintenance().defragment(pb::DefragmentRequest {}).await.expect("a defragmentation");
        member.put_eventually("before the kill").await;
        member.kill();
        member.restart().expect("the member starts");
        put_and_archive(&member, "after the kill").await;

        member.put_eventually("just before the stop").await;
        let expected = keys(&member.client(), 0).await;
        member.stop();
        assert_eq!(keys(&store.restore(&[]).client(), 0).await, expected);

        member.restart().expect("the member starts");
        put_and_archive(&member, "after the stop").await;
        store.assert_restores(&[], &member).await;
        assert_eq!((metric(&member, "kvorum_archive_gaps_total"), timelines(&[member])), (0, 1));
    });
}

#[test]
fn a_member_that_received_a_database_continues_the_timeline() {
    run(async {
        let store = Store::new();
        let short_log =
            ["--snapshot-count=10", "--snapshot-catchup-entries=1", "--wal-segment-bytes=4096", "--max-wals=1"];
        let mut cluster = start_three(&[&[&*store.flag()], &short_log[..]].concat()).await;
        cluster.move_leader(0).await;
        put_and_archive(&cluster.members[0], "first").await;
        cluster.members[2].stop();
        // The new leader must take these changes from the database that it receives.
        store.set_reachable(false);
        for number in 0.. {
            until("a put succeeds", async || {
                cluster.client(0).try_put(kvorum_testkit::client::put("missed", [0; 999])).await
            })
            .await;
            if number > 100 && cluster.members[..2].iter().all(|member| member.log().matches("\"purged\"").count() > 20)
            {
                break;
            }
        }
        cluster.members[2].restart().expect("the member starts");
        cluster.members[2].until_logged("applied snapshot").await;
        cluster.move_leader(2).await;
        cluster.members[0].kill();
        store.set_reachable(true);
        put_and_archive(&cluster.members[2], "last").await;
        store.assert_restores(&[], &cluster.members[2]).await;
        assert_eq!(timelines(&cluster.members), 1);
    });
}

#[test]
fn restores_copies_and_forced_clusters_begin_timelines_and_leave_the_old_one() {
    run(async {
        let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
        let store = Store::new();
        let saved = Folder::new();
        let mut member = start(&[&store.flag()]);
        let data = member.folder().join("data");
        put_and_archive(&member, "common").await;
        let mut save = command::kvorumctl();
        save.args(["--endpoints", member.url(), "snapshot", "save", &saved.file("snapshot")]);
        tools::run(&mut save).expect("the snapshot is saved");
        member.stop();
        copy_folder(&data, &saved.join("data"));
        member.restart().expect("the member starts");
        put_and_archive(&member, "only in the first timeline").await;
        let first = first_timeline(&member);
        let expected = keys(&member.client(), 0).await;
        member.stop();

        // The forced cluster has all archived entries, so only its mark tells it apart. That must outlast a restart.
        store.set_reachable(false);
        member.set_flags(vec![store.flag(), "--force-new-cluster".to_owned()]);
        member.restart().expect("the member starts");
        member.set_flags(vec![store.flag()]);
        for (number, origin) in ["forced", "copy", "kvorumutl", "etcdutl"].into_iter().enumerate() {
            member.stop();
            store.set_reachable(false);
            if origin != "forced" {
                std::fs::remove_dir_all(&data).expect("the data are removed");
            }
            let restore = |program: &Path| {
                // The same member, so the same cluster id.
                let mut restore = Command::new(program);
                restore.args(["snapshot", "restore", &saved.file("snapshot"), "--data-dir"]).arg(&data);
                restore.arg(format!("--initial-cluster=default={}", member.peer_url()));
                tools::run(restore.args(["--initial-advertise-peer-urls", member.peer_url()])).expect("a restore");
            };
            match origin {
                "copy" => copy_folder(&saved.join("data"), &data),
                "kvorumutl" => restore(&tools::kvorumutl()),
                "etcdutl" => restore(&etcdutl),
                _ => {}
            }
            member.restart().expect("the member starts");
            // Its index and revision pass those of every timeline before it sees the archive.
            for key in 0..20 * (number + 1) {
                member.put_eventually(&format!("{origin} {key}")).await;
            }
            store.set_reachable(true);
            put_and_archive(&member, origin).await;
            member.stop();
            member.restart().expect("the member starts");
            put_and_archive(&member, "restarted").await;
            assert_eq!(timelines(std::slice::from_ref(&member)), number + 2, "{origin}");
        }
        assert_eq!(keys(&store.restore(&[&first]).client(), 0).await, expected);
    });
}

#[test]
fn entries_that_are_applied_again_get_no_earlier_time() {
    run(async {
        let store = Store::new();
        let mut member = start(&[&store.flag(), "--backend-batch-interval=1h"]);
        put_and_archive(&member, "archived").await;
        store.set_reachable(false);
        member.put_eventually("before").await;
        let between = SystemTime::now();
        member.put_eventually("after").await;
        member.signal(Signal::KILL);
        member.wait().expect("the member ends");
        store.set_reachable(true);
        member.restart().expect("the member starts");
        put_and_archive(&member, "restarted").await;

        // The member does not know on which side of this time the two puts were.
        let at = format!("--at={}", kvorum_base::calendar::utc_text(between));
        assert_eq!(store.restore(&[&at]).client().get("after").await, None);
        let restored = store.restore(&["--at=3"]);
        assert_eq!(keys(&restored.client(), 0).await.1, keys(&member.client(), 3).await.1);
    });
}

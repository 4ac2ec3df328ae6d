//! Stores that fail or hang, and wrong settings: the cluster works, and the operator learns of it.

use kvorum_testkit::slow_disk::SlowDisk;

use super::*;

/// The summary of the finding with this cause, once `why` has one.
async fn finding(member: &Member, cause: &str) -> String {
    let client = kvorum_client::Client::connect(member.url()).await.expect("the member serves");
    loop {
        let findings = client.diagnostics().diagnose().await.expect("a diagnosis").findings;
        if let Some(found) = findings.into_iter().find(|found| found.cause == cause) {
            return found.summary;
        }
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
}

#[test]
fn an_outage_and_the_gap_after_it_are_reported() {
    run(async {
        let store = Store::new();
        let mut member = start(&[&store.flag()]);
        put_and_archive(&member, "archived").await;
        store.set_reachable(false);
        member.put_eventually("overwritten").await;
        let revision = member.put_eventually("overwritten").await;
        member.client().compact(revision, true).await.expect("a compaction");
        member.stop();
        member.restart().expect("the member starts without its store");

        let summary = finding(&member, "archive-lags").await;
        assert!(summary.contains("mount: it is a link to missing"), "{summary}");
        assert!(metric(&member, "kvorum_archive_lag_seconds") >= 10);
        let failures = metric(&member, "kvorum_archive_failures_total");
        let lines = member.log().matches(FAILURE).count();
        assert!(lines > 0 && (lines as i64) < failures, "{lines} lines about {failures} failures");

        store.set_reachable(true);
        put_and_archive(&member, "after the gap").await;
        finding(&member, "archive-gap").await;
        assert_eq!(metric(&member, "kvorum_archive_gaps_total"), 1);
        until_value("the archive has caught up", || metric(&member, "kvorum_archive_lag_seconds"), |lag| *lag == 0)
            .await;
        store.assert_restores(&[], &member).await;
    });
}

#[test]
fn more_changes_than_memory_holds_are_taken_from_the_database() {
    run(async {
        let store = Store::new();
        let member = start(&[&store.flag()]);
        put_and_archive(&member, "archived").await;
        store.set_reachable(false);
        // The archiver must be stuck first, or it takes some of the large entries with it.
        member.put_eventually("stuck").await;
        member.until_logged(FAILURE).await;
        for number in 0..70 {
            member.client().put("large", vec![number; 1 << 20]).await;
        }
        store.set_reachable(true);
        put_and_archive(&member, "last").await;
        assert!(member.log().contains("caught up"), "{}", member.log());
        assert_eq!(store.restore(&[]).client().fingerprint().await, member.client().fingerprint().await);
        assert_eq!(timelines(&[member]), 1);
    });
}

const FAILURE: &str = "cannot use the archive";

#[test]
fn a_folder_that_hangs_delays_neither_writes_nor_a_stop() {
    run(async {
        let Some(disk) = tools::or_skip(SlowDisk::new()) else { return };
        let store = Store::new();
        let mut member = Member::prepare(&tools::kvorum(), &[&store.flag()]);
        member.set_disk(&disk);
        member.restart().expect("the member starts");
        put_and_archive(&member, "archived").await;
        disk.stall("/volume/archive/");
        member.put_eventually("stuck").await;
        eventually(|| disk.has_stalled_sync()).await;
        member.client().fill(200, 150, 100, 70).await;
        member.client().maintenance().defragment(pb::DefragmentRequest {}).await.expect("a defragmentation");
        until_value("the archive lags", || metric(&member, "kvorum_archive_lag_seconds"), |lag| *lag > 0).await;
        member.stop();
        assert!(member.log().contains("stopped before the archive had all changes"));

        disk.resume();
        member.restart().expect("the member starts");
        put_and_archive(&member, "last").await;
        store.assert_restores(&[], &member).await;
    });
}

/// The same happens if the leader is etcd, or has no `--archive`.
#[test]
fn folders_that_are_not_shared_are_reported_and_each_is_right() {
    run(async {
        let stores = [Store::new(), Store::new()];
        let program = Program::new("member", &tools::kvorum());
        let (cluster, ()) = Cluster::bootstrap_with(&[&program; 3], &[], |members| {
            members
                .iter_mut()
                .zip(stores.iter().cycle())
                .for_each(|(member, store)| member.set_flags(vec![store.flag()]));
        })
        .await;
        for leader in [0, 1, 0] {
            cluster.move_leader(leader).await;
            put_and_archive(&cluster.members[leader], &format!("led by {leader}")).await;
            stores[leader].assert_restores(&[], &cluster.members[leader]).await;
        }
        // The third member shares the leader's folder.
        let revision = cluster.members[2].put_eventually("last").await;
        until_value("the archive has the put", || archived(&cluster.members[2]), |archived| *archived == revision)
            .await;
        assert_eq!(metric(&cluster.members[2], "kvorum_archive_lag_seconds"), 0);
        let summary = finding(&cluster.members[0], "archive-not-written").await;
        assert!(summary.contains("member-2") && summary.contains("archive lacks the changes"), "{summary}");
        eventually(|| cluster.members.iter().any(|member| member.log().contains("archive-not-written"))).await;
    });
}

#[test]
fn wrong_settings_end_the_start_and_the_check_and_create_nothing() {
    let folder = Folder::new();
    std::fs::write(folder.join("file"), "").expect("a file");
    std::os::unix::fs::symlink(folder.path(), folder.join("link")).expect("a link");
    let kvorum = |flags: &str| {
        let mut command = Command::new(tools::kvorum());
        let ports = ["listen-client-urls", "advertise-client-urls", "listen-peer-urls"];
        command.args(flags.split(' ')).args(ports.map(|flag| format!("--{flag}=http://127.0.0.1:0")));
        tools::run(command.arg("--data-dir=home/data").current_dir(folder.path()).env_clear())
    };
    for (flags, expected) in [
        ("--archive=home/data/archive", "is inside --data-dir"),
        ("--archive=link/home/other/../data", "is inside --data-dir"),
        ("--archive=log/archive --wal-dir=log", "is inside --wal-dir"),
        ("--archive=home", "contains --data-dir"),
        ("--archive=file/archive", "is no directory"),
        ("--archive=ftp://127.0.0.1/archive", "--archive: "),
        ("--archive=s3://bucket/prefix?endpoint=http://127.0.0.1:1", "credentials"),
        ("--archive=archive --archive-recipient=age1wrong", "--archive-recipient: "),
    ] {
        for command in [flags.to_owned(), format!("--check {flags}")] {
            let output = kvorum(&command).expect_err("the settings are refused");
            assert!(output.contains(expected), "{output}");
        }
    }
    let report = kvorum("--check --archive=archive").expect("the settings are valid");
    assert!(report.lines().any(|line| line.starts_with("ok       archive")), "{report}");
    assert_eq!(std::fs::read_dir(folder.path()).expect("the folder exists").count(), 2);
}

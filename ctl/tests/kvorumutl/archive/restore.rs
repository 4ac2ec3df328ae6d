//! `snapshot restore --archive`, and `archive list` and `prune` with several timelines.

use std::time::SystemTime;

use kvorum_base::calendar::utc_text;
use kvorum_testkit::process::{Member, start_together};
use kvorum_testkit::tools;
use kvorum_testkit::wait::run;

use super::{Outcome, Site};
use crate::support::{check_private, identity, state, succeed};

#[test]
#[ignore = "needs etcd"]
fn a_point_comes_back_with_its_history_leases_and_users() {
    run(async {
        let site = Site::start(&[]).await;
        site.output("kvorumctl user add alice:secret");
        site.member.client().fill(60, 40, 10, 30).await;
        let expected = state(&site.member).await;
        let time = utc_text(SystemTime::now());
        site.output("kvorumctl del '' --prefix");
        site.output("kvorumctl user delete alice");
        site.put_archived("later", "1").await;
        let chosen = format!("chose revision {} of ", expected.revision);

        let (member, outcome) = site.restored(&format!("--at {time} --keep-revisions"), &[]);
        outcome.check(0, &[&chosen]);
        assert!(!expected.leases.is_empty());
        assert_eq!(state(&member).await, expected);
        assert_eq!(site.output(&format!("kvorumctl user list --endpoints {}", member.url())), "alice\n");

        let (member, outcome) = site.restored(&format!("--at {}", expected.revision), &[]);
        outcome.check(0, &[&chosen]);
        let jumped = state(&member).await;
        assert!(jumped.revision > site.member.client().put("latest", "").await);
        assert_eq!((&jumped.keys, &jumped.leases, jumped.hash.2), (&expected.keys, &expected.leases, expected.hash.2));

        let (member, outcome) = site.restored(&format!("--at {} --mark-compacted", expected.revision), &[]);
        outcome.check(0, &[&chosen, "raised to 2000000000"]);
        let raised = state(&member).await;
        assert_eq!((raised.revision, raised.hash.2), (2_000_000_000, 2_000_000_000));
        assert_eq!((&raised.keys, &raised.leases), (&expected.keys, &expected.leases));

        let mut local = site.command(&format!("kvorumutl snapshot restore --at {}", time.trim_end_matches('Z')));
        let outcome = Outcome::from(local.env("TZ", "WET0").output().expect("the tool runs"));
        outcome.check(0, &[&chosen, "assuming this machine's time zone, WET"]);
        check_private(&site.folder.path().join("default.etcd"));

        site.output(&format!("kvorumutl snapshot restore --at {time} --to-snapshot backup.db"));
        assert_eq!(site.files(), ["backup.db", "default.etcd"]);
        check_private(&site.folder.path().join("backup.db"));
        let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
        let Some(etcd) = tools::or_skip(tools::released("etcd")) else { return };
        let mut member = Member::prepare(&etcd, &[]);
        let file = site.folder.file("backup.db");
        let data = member.folder().file("data");
        let url = member.peer_url();
        let cluster = ["--initial-cluster", &format!("default={url}"), "--initial-advertise-peer-urls", url];
        succeed(&etcdutl, &[&["snapshot", "restore", &file, "--data-dir", &data][..], &cluster].concat());
        member.restart().expect("etcd must start");
        assert_eq!(state(&member).await, raised);
        assert_eq!(site.output(&format!("kvorumctl user list --endpoints {}", member.url())), "alice\n");
    });
}

#[test]
fn the_printed_arguments_give_all_members_the_same_data_while_the_archive_grows() {
    run(async {
        let mut site = Site::start(&[]).await;
        site.put_archived("a", "1").await;
        let archive = format!("--archive={}", site.folder.file("archive"));
        let mut members = ["a", "b", "c"].map(|name| {
            let mut member = Member::prepare(&tools::kvorum(), &[&archive]);
            member.name = name.to_owned();
            member
        });
        let cluster = members.each_ref().map(|member| format!("{}={}", member.name, member.peer_url())).join(",");
        let first = site.restore_for(&members[0], &cluster, "--at latest");
        // A lease has no revision of its own.
        site.member.client().grant(600).await;
        site.put_archived("a", "2").await;
        site.member.kill();
        site.restore_for(&members[1], &cluster, super::offer(&first));
        let other =
            format!("--initial-cluster {cluster} --name c --initial-advertise-peer-urls {}", members[2].peer_url());
        let other = site.run(&format!("kvorumutl snapshot restore --at latest -w json {other}")).check(0, &[]).json();

        // The last one is restored when the new cluster has begun a timeline with higher revisions.
        let [a, b, c] = &mut members;
        a.set_initial_cluster(cluster.clone(), false);
        b.set_initial_cluster(cluster.clone(), false);
        start_together(&mut [a, b]).expect("a majority starts");
        site.wait_for(2, state(a).await.revision).await;
        site.restore_for(c, &cluster, super::offer(&first));
        c.restart().expect("the third member starts");
        let expected = state(a).await;
        assert_eq!((&expected.keys[0].value[..], expected.leases.len()), (&b"1"[..], 0));
        assert_eq!((state(b).await, state(c).await), (expected.clone(), expected));
        let cluster_id = format!("{:x}", identity(c).await.cluster_id);
        assert!(first.output.contains(&cluster_id), "{first:?}");
        assert_ne!(other["clusterId"], cluster_id, "a member with other data must not be accepted");
        let keys = format!("kvorumctl archive restore-keys a --dry-run --endpoints {}", c.url());
        site.run(&format!("{keys} --at latest")).check(0, &["on timeline 2", "1 unchanged"]);
        site.run(&format!("{keys} --at 3 --timeline 1")).check(0, &["keep 1"]);
        drop(members);

        site.run("kvorumutl snapshot restore --at latest --data-dir again").check(0, &["on timeline 2"]);
        site.run(&format!("kvorumutl snapshot restore --at {}", i64::MAX))
            .check(1, &["\n  --timeline 1 ", "\n  --timeline 2 "]);
        let old = site.run("kvorumutl snapshot restore --at latest --timeline 1 -w json").check(0, &[]).json();
        assert_eq!((&old["revision"], &old["newRevision"]), (&3.into(), &serde_json::Value::Null));
        site.run("kvorumutl archive list").check(0, &["Timeline 1 of", &format!("Timeline 2 of cluster {cluster_id}")]);
        site.run("kvorumctl archive diff --timeline 1 --from latest --to-timeline 2")
            .check(0, &["- \"2\"\n      + \"1\""]);
        site.run("kvorumutl archive verify").check(0, &["on timeline 1", "on timeline 2"]);

        let timelines = || site.run("kvorumutl archive list -w json").json()["timelines"].take();
        let before = timelines();
        site.run("kvorumutl archive prune --whole-timeline").check(128, &["needs --timeline"]);
        site.run("kvorumutl archive prune --timeline 2 --whole-timeline --dry-run").check(0, &["would remove"]);
        assert_eq!(timelines(), before);
        site.run("kvorumutl archive prune --timeline 2 --whole-timeline").check(0, &["Timeline 2: removed"]);
        assert_eq!(timelines().as_array(), Some(&vec![before[0].clone()]));
    });
}

#[test]
fn a_refused_restore_says_what_to_type_and_leaves_nothing() {
    run(async {
        let site = Site::start(&[]).await;
        site.put_archived("a", "1").await;
        std::fs::create_dir(site.folder.path().join("used")).expect("a folder");
        std::fs::write(site.folder.path().join("used/mine"), "mine").expect("a file");
        for (arguments, code, text) in [
            ("--archive archive", 128, "--at is required"),
            ("--at soon", 128, "an age such as -10m"),
            ("--at 2026-01-02 14:05", 128, "in quotes"),
            ("--at -10h", 1, "The first point that can be restored is revision 1 "),
            ("--at 99", 1, "The last point that can be restored is revision 2 "),
            ("--at entry:99", 1, "\n  --timeline 1 --at entry:"),
            ("--at latest --timeline 7", 1, "archive list"),
            ("--at latest --archive ./absent", 1, "absent"),
            ("--at latest --keep-revisions --bump-revision 5", 128, "either"),
            ("--at latest --bump-revision 9223372036854775807", 128, "do not reach"),
            ("--at latest --data-dir used", 1, "A restore removes nothing"),
            ("--at latest --to-snapshot used/mine", 1, "overwrites nothing"),
            ("--at latest --to-snapshot absent/backup.db", 1, "absent/backup.db"),
            ("--at latest --to-snapshot backup.db --data-dir new", 128, "no --data-dir"),
            ("backup.db --keep-revisions --bump-revision 5 --mark-compacted", 128, "either"),
        ] {
            site.run(&format!("kvorumutl snapshot restore {arguments}")).check(code, &[text]);
            assert_eq!(site.files(), ["used"], "{arguments}");
        }
        assert_eq!(std::fs::read_to_string(site.folder.path().join("used/mine")).expect("the file stays"), "mine");
    });
}

#[test]
fn history_that_the_cluster_had_compacted_is_not_restored() {
    run(async {
        let site = Site::start(&[]).await;
        for number in 0..40 {
            site.member.client().put("large", vec![number; 100_000]).await;
        }
        site.member.client().compact(40, true).await.expect("a compaction");
        site.put_archived("last", "").await;
        for (file, flag, kept_bytes) in [("kept.db", "--keep-revisions", 200_000), ("raised.db", "", 100_000)] {
            site.output(&format!("kvorumutl snapshot restore --at latest --to-snapshot {file} {flag}"));
            let bytes = site.folder.path().join(file).metadata().expect("the snapshot").len();
            assert!((kept_bytes..kept_bytes + 100_000).contains(&bytes), "{file} has {bytes} bytes");
        }
        let (member, _) = site.restored("--at latest --keep-revisions", &[]);
        assert_eq!(state(&member).await, state(&site.member).await);
    });
}

#[test]
fn only_points_that_can_be_restored_are_offered() {
    run(async {
        let mut site = Site::start(&[]).await;
        site.put_archived("key", "2").await;
        site.member.stop();
        site.member.set_flags(Vec::new());
        site.member.restart().expect("the member starts without its archive");
        for value in ["3", "4", "5"] {
            site.member.client().put("key", value).await;
        }
        site.member.client().compact(5, true).await.expect("a compaction");
        site.member.stop();
        site.member.set_flags(vec![format!("--archive={}", site.folder.file("archive"))]);
        site.member.restart().expect("the member starts");
        site.wait_for(2, 5).await;
        for offers in [2, 1] {
            let refused = site.run("kvorumutl snapshot restore --at 3").check(1, &["in a gap"]);
            let offered: Vec<&str> = refused.errors.lines().filter(|line| line.starts_with("  --timeline")).collect();
            assert_eq!(offered.len(), offers, "{refused:?}");
            for (number, arguments) in offered.iter().enumerate() {
                site.output(&format!("kvorumutl snapshot restore {arguments} --to-snapshot {offers}-{number}.db"));
            }
            site.run("kvorumutl archive prune --timeline 1 --whole-timeline");
        }
    });
}

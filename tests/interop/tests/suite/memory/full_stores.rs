//! Stores that fill their memory in other ways than through their own member's puts.

use futures_util::future::join_all;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::client::{nested_reads, put};
use kvorum_testkit::process::{Cluster, Member, Program};
use kvorum_testkit::slow_disk::SlowDisk;
use kvorum_testkit::wait::until_value;
use kvorum_testkit::{Client, command, http, tools, usage};

use super::{
    FLAGS, LIMIT_MIB, MOUNT_GROUP, Peak, delete_all, fill, limited, long_keys, set_limit, start, until_writable,
};
use crate::containers::{as_mounted, with_mounts};

#[tokio::test]
async fn an_import_through_a_large_member_stops_before_the_small_voter_is_out_of_memory() {
    let Some(disk) = tools::or_skip(SlowDisk::new()) else { return };
    let program = Program::new("m", &tools::server_under_test());
    let mut cluster = Cluster::prepare_all(&[&program; 3], vec!["--election-timeout=5000".to_owned()]);
    let Some(mut small) = limited(cluster.members.remove(2)) else { return };
    small.set_disk(&disk);
    cluster.members.push(small);
    cluster.start_together().expect("the members start");
    cluster.members[0].id = cluster.client(0).status().await.header.expect("a header").member_id;
    cluster.move_leader(0).await;
    let peak = Peak::of(&cluster.members[2]);

    // A voter that lags cannot raise the alarm in time, because the other two are a majority.
    disk.stall("wal");
    let mut accepted_batches = 0;
    for round in 0..50 {
        let batches = (0..10).map(async |batch| cluster.client(0).kv().txn(long_keys(10 * round + batch)).await);
        let results = join_all(batches).await;
        accepted_batches += results.iter().flatten().count();
        if let Some(refusal) = results.into_iter().find_map(Result::err) {
            assert_eq!(refusal.message(), EtcdError::NoSpace.text());
            break;
        }
    }
    assert!((100..300).contains(&accepted_batches), "{accepted_batches} batches of 300 KB were accepted");

    disk.resume();
    cluster.agree().await;
    peak.check();
}

#[tokio::test]
async fn a_store_that_is_full_at_the_start_takes_overwrites() {
    let Some(mut member) = limited(Member::prepare(&tools::server_under_test(), &FLAGS)) else { return };
    set_limit(&member, 2 * LIMIT_MIB);
    member.restart().expect("the member starts");

    // With the smaller limit, an empty member would have stopped at 60 MiB.
    let mut batch = 0;
    while http::metric(member.url(), "kvorum_memory_index_bytes") < Some(f64::from(62 << 20)) {
        member.client().kv().txn(long_keys(batch)).await.expect("the keys fit");
        batch += 1;
    }
    member.stop();

    set_limit(&member, LIMIT_MIB);
    member.restart().expect("the member starts");
    let peak = Peak::of(&member);
    for _ in 0..20 {
        member.client().kv().txn(long_keys(0)).await.expect("an overwrite fits");
    }
    fill(&member.client()).await;
    peak.check();
}

#[tokio::test]
async fn a_database_in_a_tmpfs_stops_growing_before_the_memory_is_full() {
    let member = Member::prepare(&tools::server_under_test(), &FLAGS);
    set_limit(&member, LIMIT_MIB);
    let script = format!("{MOUNT_GROUP}; mkdir data; mount -t tmpfs none data");
    let Some(mut member) = with_mounts(member, &script) else { return };
    member.restart().expect("the member starts");

    let used_mib = || {
        let volume = rustix::fs::statvfs(as_mounted(&member, "data")).expect("the volume is mounted");
        let process = usage::memory(member.process_id()).expect("the member runs");
        ((volume.f_blocks - volume.f_bfree) * volume.f_frsize + process.anonymous_bytes) >> 20
    };
    let mut accepted = 0;
    while member.client().try_put(put(&accepted.to_string(), vec![b'x'; 100_000])).await.is_ok() {
        accepted += 1;
        assert!(used_mib() < LIMIT_MIB, "{} MiB are in use after {accepted} values", used_mib());
    }
    assert!(accepted > 100, "only {accepted} values of 100 KB were accepted");

    let why = || {
        let mut why = command::kvorumctl();
        why.args(["--endpoints", member.url(), "why"]);
        command::finish(why, "").output.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    until_value("why names the tmpfs", why, |said| said.contains("is in a tmpfs")).await;

    let revision = delete_all(&member.client()).await;
    member.client().compact(revision, true).await.expect("a compaction");
    member.client().maintenance().defragment(pb::DefragmentRequest {}).await.expect("a defragmentation");
    until_writable(&member.client()).await;
}

#[tokio::test]
async fn nested_transactions_do_not_fill_a_member_whose_index_is_full() {
    let Some((member, peak)) = start() else { return };
    fill(&member.client()).await;

    for (groups, refusal) in [(5, None), (6, Some(EtcdError::RequestTooLarge)), (64, Some(EtcdError::RequestTooLarge))]
    {
        let send = async |_| Client::new(member.url()).kv().txn(nested_reads(groups)).await;
        for result in join_all((0..20).map(send)).await {
            let error = result.err().map(|status| status.message().to_owned());
            assert_eq!(error.as_deref(), refusal.map(EtcdError::text), "{groups} groups");
        }
    }
    peak.check();
}

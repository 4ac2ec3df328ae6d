//! Migration in both directions: Kvorum starts on etcd's data directory, and etcd on one that `kvorumutl export` wrote.
//! No data may be lost.

use std::path::Path;

use crate::support::{State, check_private, disarm, fill, identity, kvorumutl, state, succeed, term, text};
use kvorum_testkit::process::Member;
use kvorum_testkit::tools;

/// Migrates from `source` to Kvorum and back to `target`, which are etcd servers. `snapshot_count`: entries between two
/// snapshots of etcd; `is_killed`: whether Kvorum is killed before the export, instead of stopped.
async fn migrate_there_and_back(source: &Path, target: &Path, snapshot_count: u64, is_killed: bool) {
    let server = tools::server_under_test();
    let count = format!("--snapshot-count={snapshot_count}");
    let mut member = Member::start(source, &[&count]).expect("etcd must start");
    fill(&member).await;
    let expected = state(&member).await;
    let old_identity = identity(&member).await;
    let old_term = term(&member).await;
    // After a kill, the newest entries are in etcd's log but not in its database.
    member.kill();
    let data = member.folder().join("data");
    assert!(data.join("member/snap/db").exists());

    member.set_program(&server, &[]);
    member.restart().expect("Kvorum must start on etcd's data");
    assert!(!data.join("member/snap/db").exists() && data.join("member/backend.1").exists());
    assert_eq!(state(&member).await, expected);
    assert_eq!(identity(&member).await, old_identity);
    assert!(term(&member).await > old_term);
    assert!(member.log().contains("took over the data of etcd"));
    check_private(&data);
    disarm(&member).await;
    member.client().put("by Kvorum", "1").await;
    let expected = state(&member).await;
    member.stop();
    member.restart().expect("Kvorum must start again on the same data");
    assert_eq!(state(&member).await, expected);

    // The export must also work after a kill, when it has to determine the committed entries itself.
    let old_term = term(&member).await;
    member.client().put("again", "2").await;
    let expected = state(&member).await;
    if is_killed {
        member.kill();
    } else {
        member.stop();
    }
    let mut etcd = Member::prepare(target, &[]);
    let exported = etcd.folder().join("data");
    let stderr = succeed(kvorumutl(), &["export", "--data-dir", text(&data), "--to", text(&exported)]);
    assert!(stderr.contains("exported data directory"), "{stderr}");
    check_private(&exported);
    etcd.set_environment(vec![("ETCD_VERIFY".to_owned(), "all".into())]);
    etcd.restart().expect("etcd must start on the exported data");
    assert_eq!(state(&etcd).await, expected);
    let new_identity = identity(&etcd).await;
    assert_eq!((new_identity.cluster_id, new_identity.member_id), (old_identity.cluster_id, old_identity.member_id));
    assert!(term(&etcd).await > old_term);
    etcd.client().put("by etcd", "2").await;
    etcd.stop();
    assert!(etcd.log().contains("verification of persisted state successful"));
    member.restart().expect("the export must not change Kvorum's data");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn etcd_to_kvorum_and_back() {
    let Some(etcd) = tools::or_skip(tools::released("etcd")) else { return };
    migrate_there_and_back(&etcd, &etcd, 100, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn etcd_to_kvorum_and_back_without_snapshots_after_a_kill() {
    let Some(etcd) = tools::or_skip(tools::released("etcd")) else { return };
    migrate_there_and_back(&etcd, &etcd, 10_000, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn previous_etcd_to_kvorum_and_back() {
    let Some(previous) = tools::or_skip(tools::previous_etcd()) else { return };
    let Some(etcd) = tools::or_skip(tools::released("etcd")) else { return };
    migrate_there_and_back(&previous, &etcd, 100, true).await;
}

/// The state without the revision of the hash, which etcd reports only since 3.6.
async fn state_without_hash_revision(member: &Member) -> State {
    let mut state = state(member).await;
    state.hash.1 = 0;
    state
}

/// The log of an older etcd stores the member's attributes and the cluster version as requests to the v2 store.
async fn migrate_from_older_release(older: &Path, snapshot_count: u64) {
    let server = tools::server_under_test();
    let count = format!("--snapshot-count={snapshot_count}");
    let mut member = Member::start(older, &[&count]).expect("the older etcd must start");
    fill(&member).await;
    let expected = state_without_hash_revision(&member).await;
    let old_identity = identity(&member).await;
    member.kill();
    member.set_program(&server, &[]);
    member.restart().expect("Kvorum must start on the older etcd's data");
    assert_eq!(state_without_hash_revision(&member).await, expected);
    assert_eq!(identity(&member).await, old_identity);
    disarm(&member).await;
    member.client().put("by Kvorum", "1").await;
    member.stop();
    member.restart().expect("Kvorum must start again on the same data");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn etcd_3_5_to_kvorum() {
    let Some(older) = tools::or_skip(tools::etcd_35()) else { return };
    for snapshot_count in [100, 10_000] {
        migrate_from_older_release(&older, snapshot_count).await;
    }
}

/// Debian packages etcd 3.4. Kvorum refuses its data, does not change them, and names the upgrade that is needed first.
/// After that upgrade, Kvorum starts.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn etcd_3_4_is_refused_until_upgraded() {
    let server = tools::server_under_test();
    let Some(older) = tools::or_skip(tools::etcd_34()) else { return };
    let Some(etcd_35) = tools::or_skip(tools::etcd_35()) else { return };
    for snapshot_count in [100, 10_000] {
        let count = format!("--snapshot-count={snapshot_count}");
        let mut member = Member::start(&older, &[&count]).expect("etcd 3.4 must start");
        fill(&member).await;
        let expected = state_without_hash_revision(&member).await;
        let old_identity = identity(&member).await;
        member.stop();
        member.set_program(&server, &[]);
        let refused = member.restart().expect_err("data of etcd 3.4 must be refused");
        for part in ["snap/db", "3.4 or older", "Start etcd 3.5 on it once"] {
            assert!(refused.contains(part), "{refused:?} lacks {part:?}");
        }
        assert!(!member.folder().join("data/member/backend").exists());
        member.set_program(&older, &[]);
        member.restart().expect("etcd 3.4 must start again on its unchanged data");
        assert_eq!(state_without_hash_revision(&member).await, expected);
        member.stop();
        member.set_program(&etcd_35, &[]);
        member.restart().expect("etcd 3.5 must start");
        member.stop();
        member.set_program(&server, &[]);
        member.restart().expect("Kvorum must start after the upgrade");
        assert_eq!(state_without_hash_revision(&member).await, expected);
        assert_eq!(identity(&member).await, old_identity);
    }
}

//! `--force-new-cluster`: one member of several continues as a cluster of its own.

use std::sync::Arc;

use kvorum_api::raftpb::{ConfChange, ConfChangeType, EntryType};
use kvorum_api::{LogEntry, LogIndex};
use kvorum_disk::{FileSystem, RealFileSystem, SnapDirectory, WalOptions, reopen};
use prost::Message;

use super::*;

/// Appends entries to the log of a stopped member, as if it had confirmed them to the leader without learning that they
/// are committed.
fn append(folder: &Path, data: &[(EntryType, Vec<u8>)]) {
    let file_system: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
    let snapshots = SnapDirectory::open(Arc::clone(&file_system), &folder.join("member/snap")).expect("its folder");
    let log =
        reopen(&file_system, &folder.join("member/wal"), &snapshots, kvorum_api::LogIndex(0), WalOptions::default());
    let mut log = log.expect("an intact log");
    let last = log.recovered.entries.last().expect("the log has entries").index();
    let term = log.recovered.hard_state.term;
    let entries = data.iter().zip(last + 1..);
    let entries: Vec<LogEntry> = entries
        .map(|((entry_type, data), index)| LogEntry {
            kind: *entry_type,
            term,
            index: LogIndex(index),
            data: data.clone().into(),
        })
        .collect();
    log.wal.append(&entries, None).and_then(|_| log.wal.sync()).expect("a disk that works");
}

fn put_entry(key: &str, value: &str) -> (EntryType, Vec<u8>) {
    let request = pb::InternalRaftRequest { put: Some(put(key, value)), ..pb::InternalRaftRequest::default() };
    (EntryType::EntryNormal, request.encode_to_vec())
}

/// A put was acknowledged because two of three members had it on disk; then all lost power before the survivor learned
/// that.
#[test]
fn force_new_cluster_keeps_the_last_acknowledged_write() {
    run(async {
        let mut cluster = start_cluster(3, |_| {});
        cluster.client(1).put("a", "1").await;
        cluster.agree().await;
        let own_id = cluster.members[2].id();
        for member in &mut cluster.members[..3] {
            member.stop();
        }
        // The log also contains a removal of the survivor, which must not stop it.
        let removal = ConfChange {
            r#type: Some(ConfChangeType::ConfChangeRemoveNode as i32),
            node_id: Some(own_id),
            ..ConfChange::default()
        };
        let removal = (EntryType::EntryConfChange, removal.encode_to_vec());
        append(cluster.members[2].data_dir(), &[put_entry("b", "2"), removal, put_entry("c", "3")]);
        cluster.members[2].config.cluster.force_new_cluster = true;
        cluster.members[2].restart();
        for (key, value) in [("a", "1"), ("b", "2"), ("c", "3")] {
            assert_eq!(cluster.client(2).get(key).await.as_deref(), Some(value), "{key}");
        }
        let listed = cluster.client(2).cluster().member_list(pb::MemberListRequest { linearizable: true }).await;
        let ids: Vec<u64> = listed.expect("a list").into_inner().members.iter().map(|member| member.id).collect();
        assert_eq!(ids, [own_id]);
        // It still works with the flag set again, and without it.
        cluster.members[2].restart();
        cluster.client(2).put("d", "4").await;
        cluster.members[2].config.cluster.force_new_cluster = false;
        cluster.members[2].restart();
        assert_eq!(cluster.client(2).get("c").await.as_deref(), Some("3"));
        assert_eq!(cluster.client(2).get("d").await.as_deref(), Some("4"));
    });
}

/// Raft needs a voter at all times, so the learner becomes one before the other members are removed.
#[test]
fn force_new_cluster_works_for_a_learner() {
    run(async {
        let mut cluster = start_cluster(1, |_| {});
        let peer_urls = vec![cluster.prepare_joining_member(|_| {}).peer_url()];
        let request = pb::MemberAddRequest { peer_urls, is_learner: true };
        cluster.client(0).cluster().member_add(request).await.expect("a change");
        cluster.members[1].restart();
        cluster.client(0).put("a", "1").await;
        let applied = |index: usize| cluster.members[index].core().reader.applied_index();
        until_value(
            "both have applied the same entries",
            || (applied(0), applied(1)),
            |(first, second)| first == second,
        )
        .await;
        cluster.members[1].stop();
        cluster.members[0].stop();
        cluster.members[1].config.cluster.force_new_cluster = true;
        cluster.members[1].restart();
        assert_eq!(cluster.client(1).get("a").await.as_deref(), Some("1"));
        cluster.client(1).put("a", "2").await;
    });
}

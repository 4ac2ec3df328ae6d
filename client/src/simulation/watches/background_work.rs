//! What a client does for its watches without being asked does not grow with their number, reads no values, and causes
//! no login.

use futures_util::future::join_all;
use kvorum_api::HistoryName;
use kvorum_api::etcdserverpb::PutRequest;
use tokio::time::{sleep, timeout};

use super::{SECOND, assert_delivers, restore_bumped};
use crate::simulation::cluster::{Cluster, MEMBERS};
use crate::simulation::{below, for_each_seed, pause_below};
use crate::{Client, EventExt, Watch, WatchError, method};

const WATCHES: usize = 100;
const VALUE: &[u8] = b"a value";

/// The reads of the revision, of the newest put and of the newest deletion.
const HISTORY_READS: usize = 3;

/// Starts a cluster of Kvorum, of etcd or of old etcd.
fn any_cluster() -> Cluster {
    let cluster = Cluster::start();
    match below(3) {
        0 => cluster.state().history_name = Some(HistoryName(1)),
        kind => cluster.state().is_old_etcd = kind == 1,
    }
    cluster
}

fn put(cluster: &Cluster, number: usize) -> i64 {
    let request = PutRequest { key: number.to_string().into(), value: VALUE.into(), ..PutRequest::default() };
    cluster.change(|state| state.store.put(request)).unwrap();
    cluster.state().store.revision
}

/// Watches of different keys, each of which has delivered one event.
async fn watches_with_events(cluster: &Cluster, client: &Client) -> Vec<Watch> {
    let mut watches = join_all((0..WATCHES).map(async |number| client.watch(number.to_string()).await.unwrap())).await;
    for (number, watch) in watches.iter_mut().enumerate() {
        put(cluster, number);
        watch.next().await.unwrap().unwrap();
    }
    watches
}

async fn next_of_each(watches: &mut [Watch]) -> Vec<Result<i64, WatchError>> {
    let next = async |watch: &mut Watch| Ok(watch.next().await.unwrap()?.events[0].revision());
    timeout(3 * SECOND, join_all(watches.iter_mut().map(next))).await.unwrap()
}

#[test]
fn resumed_watches_share_their_reads_and_fetch_no_values() {
    for_each_seed(async || {
        let cluster = any_cluster();
        let mut watches = watches_with_events(&cluster, &cluster.client()).await;
        let calls = cluster.state().sent_calls;
        let value_bytes = cluster.state().sent_value_bytes;

        cluster.break_connections();
        sleep(2 * SECOND).await;
        let calls = cluster.state().sent_calls - calls;
        assert!(calls <= HISTORY_READS, "{calls} calls");
        // On etcd, one watch gets its last event again.
        let repeated = if cluster.state().history_name.is_some() { 0 } else { VALUE.len() };
        assert_eq!(cluster.state().sent_value_bytes - value_bytes, repeated);

        let revisions: Vec<i64> = (0..WATCHES).map(|number| put(&cluster, number)).collect();
        let delivered: Vec<i64> = next_of_each(&mut watches).await.into_iter().map(Result::unwrap).collect();
        assert_eq!(delivered, revisions);
    });
}

#[test]
fn all_watches_learn_of_a_restore_from_the_same_reads() {
    for_each_seed(async || {
        let cluster = any_cluster();
        let snapshot = cluster.state().store.clone();
        let client = cluster.client();
        let mut watches = watches_with_events(&cluster, &client).await;

        // The restored cluster may keep its name, and may have passed the old revision.
        let is_bumped = below(3) == 0;
        let name = cluster.state().history_name.map(|_| HistoryName(1 + below(2) as u64));
        cluster.state().history_name = name;
        if is_bumped {
            restore_bumped(&cluster);
        } else {
            cluster.restore(snapshot);
            (0..below(2) * 2 * WATCHES).for_each(|_| _ = cluster.put("unrelated"));
        }
        let calls = cluster.state().sent_calls;

        for end in next_of_each(&mut watches).await {
            match end {
                Err(WatchError::Compacted { .. }) if is_bumped => {}
                Err(WatchError::HistoryChanged(_)) if !is_bumped => {}
                other => panic!("{other:?}"),
            }
        }
        // Further calls replace the token, on which the restored cluster hangs.
        let calls = cluster.state().sent_calls - calls;
        assert!(calls < 10 + HISTORY_READS, "{calls} calls");
    });
}

/// The watches that have ended must not count as evidence against a watch of the new history.
#[test]
fn a_watch_of_the_restored_cluster_resumes_beside_ended_ones() {
    for_each_seed(async || {
        let cluster = any_cluster();
        let snapshot = cluster.state().store.clone();
        let client = cluster.client();
        let _unread = watches_with_events(&cluster, &client).await;
        cluster.restore(snapshot);
        sleep(5 * SECOND).await;

        let mut watch = client.watch("a").await.unwrap();
        cluster.break_connections();
        assert_delivers(&cluster, &mut watch, "a").await;
    });
}

#[test]
fn no_watch_of_many_silently_loses_a_deletion_at_the_compacted_revision() {
    for_each_seed(async || {
        let cluster = any_cluster();
        let client = cluster.client();
        let mut watches = watches_with_events(&cluster, &client).await;
        let mut affected = join_all((0..WATCHES).map(async |_| client.watch("a").await.unwrap())).await;
        cluster.put("a");
        next_of_each(&mut affected).await;
        watches.truncate([0, 1, 1, WATCHES][below(4)]);

        cluster.break_connections();
        let deleted = cluster.change(|state| {
            state.store.delete("a".into());
            state.store.compacted = state.store.revision;
            state.store.revision
        });
        cluster.put("a");
        let calls = cluster.state().sent_calls;

        // The oldest watch may be dropped before its confirmation, or between that and its first answer.
        pause_below(15).await;
        watches.drain(..watches.len().min(1)).for_each(drop);

        let is_old_etcd = cluster.state().is_old_etcd;
        for next in next_of_each(&mut affected).await {
            match next {
                Ok(revision) if revision == deleted => {}
                Err(WatchError::Compacted { .. }) if is_old_etcd => {}
                other => panic!("{other:?}"),
            }
        }
        let calls = cluster.state().sent_calls - calls;
        assert!(calls <= HISTORY_READS + MEMBERS, "{calls} calls");
    });
}

#[test]
fn an_idle_watcher_with_a_stale_token_does_not_log_in() {
    for_each_seed(async || {
        let cluster = any_cluster();
        let client = cluster.client();
        let mut watch = client.watch("a").await.unwrap();
        for _ in 0..3 {
            cluster.expire_tokens();
            sleep(100 * SECOND).await;
        }
        assert_eq!(cluster.state().refused_tokens, 1);

        client.watcher().request_progress();
        sleep(SECOND).await;
        assert_delivers(&cluster, &mut watch, "a").await;
        assert_eq!(cluster.state().calls[method::AUTHENTICATE.path], 1);
    });
}

/// The watch may resume after the answer to a progress request only if the member's version is known to be new enough.
#[test]
fn a_watch_with_a_stale_token_resumes_from_its_reported_progress() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        let mut watch = client.watch("a").await.unwrap();
        cluster.expire_tokens();
        cluster.compact();
        client.watcher().request_progress();
        sleep(SECOND).await;

        cluster.break_connections();
        assert_delivers(&cluster, &mut watch, "a").await;
    });
}

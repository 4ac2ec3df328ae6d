//! Watches, and all that waits through them, leave a member that answers but applies nothing. They stay if no member is
//! better.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{KEYS, SECOND, assert_delivers};
use crate::recipes::mutex::Mutex;
use crate::recipes::session::Session;
use crate::simulation::cluster::{Cluster, MEMBERS};
use crate::simulation::{below, for_each_seed, pause_below};
use crate::{Client, Watch, WatchError};

/// The time within which the manual promises that watches leave a stalled member.
const DOCUMENTED_TIME: Duration = Duration::from_secs(15);

/// Stalls the member of the newest watch stream, at any point between two probes.
async fn stall_watched_member(cluster: &Cluster) {
    sleep(SECOND).await;
    pause_below(20_000).await;
    let member = *cluster.state().watched_members.last().unwrap();
    cluster.stall(member);
}

#[test]
fn an_idle_watch_leaves_in_time_although_its_start_is_compacted() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().is_old_etcd = below(2) == 0;
        let mut watch = cluster.client().watch("a").await.unwrap();
        if below(2) == 0 {
            assert_delivers(&cluster, &mut watch, "a").await;
        }
        cluster.compact();
        stall_watched_member(&cluster).await;
        if below(2) == 0 {
            cluster.expire_tokens();
        }

        cluster.put("a");
        let response = timeout(DOCUMENTED_TIME, watch.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(response.events.len(), 1, "the consumer has not asked for progress");
    });
}

/// etcd ignores a progress request while any watch of the stream catches up, or starts at a revision that the member
/// lacks.
#[test]
fn an_idle_watch_outlasts_a_compaction_at_a_member_that_reports_no_progress() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().is_etcd_proxy = true;
        let mut watch = cluster.client().watch("a").await.unwrap();
        cluster.compact();
        sleep(6 * SECOND).await;
        stall_watched_member(&cluster).await;

        timeout(DOCUMENTED_TIME, assert_delivers(&cluster, &mut watch, "a")).await.unwrap();
    });
}

#[test]
fn a_watch_ends_if_what_its_member_lacks_is_compacted() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().is_old_etcd = below(2) == 0;
        let mut watch = cluster.client().watch("a").await.unwrap();
        stall_watched_member(&cluster).await;
        cluster.put("a");
        cluster.compact();

        let ended = timeout(DOCUMENTED_TIME, watch.next()).await.unwrap();
        assert!(matches!(ended, Some(Err(WatchError::Compacted { .. }))), "{ended:?}");
    });
}

#[test]
fn a_waiter_gets_the_lock_in_time() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let holder = Session::new(&cluster.client(), 60).await.unwrap();
        let waiter = Session::new(&cluster.client(), 60).await.unwrap();
        let held = Mutex::new(&holder, "lock").lock().await.unwrap();
        let mutex = Mutex::new(&waiter, "lock");
        let mut waiting = std::pin::pin!(mutex.lock());
        tokio::select! {
            biased;
            _ = &mut waiting => panic!("the lock is held"),
            () = stall_watched_member(&cluster) => {}
        }

        cluster.change(|state| state.store.revoke(holder.lease().0));
        let _guard = timeout(DOCUMENTED_TIME, waiting).await.unwrap().unwrap();
        drop(held);
    });
}

#[test]
fn a_holder_learns_in_time_that_its_key_was_deleted() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let session = Session::new(&cluster.client(), 60).await.unwrap();
        let held = Mutex::new(&session, "lock").lock().await.unwrap();
        assert!(held.lost().now_or_never().is_none());
        stall_watched_member(&cluster).await;

        cluster.change(|state| {
            let key = state.store.keys_of(session.lease().0).remove(0);
            state.store.delete(key);
        });
        timeout(DOCUMENTED_TIME, held.lost()).await.unwrap();
    });
}

/// Thirty watches, each on a stream of its own.
async fn watch_on_many_streams(client: &Client) -> Vec<Watch> {
    let watch = async |_| client.watcher().with_own_stream().watch(KEYS[0]).await.unwrap();
    join_all((0..30).map(watch)).await
}

async fn calls_during(cluster: &Cluster, time: impl Future<Output = ()>) -> usize {
    let before = cluster.state().sent_calls;
    time.await;
    cluster.state().sent_calls - before
}

#[test]
fn all_streams_of_a_client_leave_in_time() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let mut watches = watch_on_many_streams(&cluster.client()).await;
        stall_watched_member(&cluster).await;

        cluster.put(KEYS[0]);
        let responses = timeout(DOCUMENTED_TIME, join_all(watches.iter_mut().map(Watch::next))).await.unwrap();
        assert!(responses.into_iter().all(|response| response.unwrap().unwrap().events.len() == 1));
    });
}

#[test]
fn a_slow_cluster_gets_no_more_probes_than_a_healthy_one_and_no_new_stream() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        let mut watches = match below(2) {
            0 => vec![client.watch(KEYS[0]).await.unwrap()],
            _ => watch_on_many_streams(&client).await,
        };
        let streams = cluster.state().watched_members.len();
        let healthy = calls_during(&cluster, sleep(300 * SECOND)).await;
        assert!(healthy <= 63 * streams.min(MEMBERS), "{healthy} probes");

        (0..MEMBERS).for_each(|member| cluster.stall(member));
        let slow = calls_during(&cluster, sleep(300 * SECOND)).await;
        assert!(slow <= healthy, "{slow} probes instead of {healthy}");
        assert_eq!(cluster.state().watched_members.len(), streams);

        cluster.end_stalls();
        assert_delivers(&cluster, &mut watches[0], KEYS[0]).await;
    });
}

#[test]
fn a_member_is_not_probed_while_it_sends_events_or_after_the_last_watch() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        let mut watch = client.watch("a").await.unwrap();
        let activity = async {
            for _ in 0..30 {
                assert_delivers(&cluster, &mut watch, "a").await;
                sleep(2 * SECOND).await;
            }
            drop(watch);
            sleep(60 * SECOND).await;
        };
        assert_eq!(calls_during(&cluster, activity).await, 0);
    });
}

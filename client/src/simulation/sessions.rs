//! Tests that sessions and locks outlast one bad member, and end when the cluster is restored or their lease expires.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use kvorum_api::HistoryName;
use tokio::runtime::Builder;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, Fault};
use super::store::Store;
use super::{below, for_each_seed, pause_below};
use crate::recipes::election::Election;
use crate::recipes::mutex::Mutex;
use crate::recipes::recovery::RecoveringSession;
use crate::recipes::session::Session;
use crate::{ErrorKind, LeaseEnd, method};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_short_session_outlasts_any_one_bad_member() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let session = Session::new(&cluster.client(), 5).await.unwrap();
        let lock = Mutex::new(&session, "lock").lock().await.unwrap();
        for _ in 0..6 {
            pause_below(3_000).await;
            let fault = Fault::any();
            tokio::select! {
                biased;
                end = lock.lost() => panic!("{fault:?}: {end}"),
                () = cluster.suffer(fault) => {}
            }
        }
    });
}

/// The session may have to wait for a login that another call has started, and that call can wait much longer than the
/// session.
#[test]
fn a_short_session_outlasts_a_bad_member_while_it_logs_in_again() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        let session = Session::new(&client, 5).await.unwrap();
        for _ in 0..12 {
            pause_below(3_000).await;
            let fault = Fault::any();
            cluster.expire_tokens();
            if below(2) == 0 {
                tokio::spawn(client.with_timeout(60 * SECOND).get("a").into_future());
            }
            pause_below([20, 2_000][below(2)]).await;
            tokio::select! {
                biased;
                end = session.lost() => panic!("{fault:?}: {end}"),
                () = cluster.suffer(fault) => {}
            }
        }
    });
}

/// A further login must not cancel the first login, and logins must not pile up on a slow cluster.
#[test]
fn a_short_session_outlasts_a_slow_login() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let session = Session::new(&cluster.client(), 5).await.unwrap();
        cluster.state().login_time = 2 * SECOND;
        cluster.expire_tokens();
        timeout(60 * SECOND, session.lost()).await.unwrap_err();
        assert_eq!(cluster.state().calls[method::AUTHENTICATE.path], 2, "the others are cancelled");
    });
}

/// A renewal that is sent again must not cancel the first renewal, whose answer will arrive sooner.
#[test]
fn a_short_session_outlasts_slow_renewals() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().renewal_time = 2 * SECOND;
        let session = Session::new(&cluster.client(), 5).await.unwrap();
        timeout(60 * SECOND, session.lost()).await.unwrap_err();
    });
}

#[test]
fn locks_and_campaigns_ride_out_any_one_bad_member() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let is_over = Cell::new(false);
        let token = Cell::new(0);
        let hold = async |revision: i64| {
            assert!(token.replace(revision) < revision, "the token went back");
            pause_below(20).await;
            assert_eq!(token.get(), revision, "two hold the lock");
        };
        let contend = async |campaigns: bool| {
            let session = Session::new(&cluster.client(), 5).await.unwrap();
            while !is_over.get() {
                if campaigns {
                    let leadership = Election::new(session.client(), "lock").campaign(&session, "").await.unwrap();
                    hold(leadership.revision()).await;
                    leadership.resign().await.unwrap();
                } else {
                    let lock = Mutex::new(&session, "lock").lock().await.unwrap();
                    hold(lock.revision()).await;
                    lock.unlock().await.unwrap();
                }
            }
        };
        let fault = async {
            pause_below(300).await;
            let end = async {
                pause_below(300).await;
                is_over.set(true);
            };
            tokio::join!(biased; cluster.suffer(Fault::any()), end);
        };
        tokio::join!(biased; contend(false), contend(true), fault);
    });
}

/// Returns a snapshot in which the session holds a lock, and a later token of that lock.
async fn save_while_locked(cluster: &Cluster, session: &Session) -> (Store, i64) {
    let lock = Mutex::new(session, "lock").lock().await.unwrap();
    let snapshot = cluster.state().store.clone();
    lock.unlock().await.unwrap();
    let lock = Mutex::new(session, "lock").lock().await.unwrap();
    let token = lock.revision();
    lock.unlock().await.unwrap();
    (snapshot, token)
}

fn bumped(snapshot: Store) -> Store {
    let mut bumped = snapshot;
    bumped.revision += 1_000;
    bumped.compacted = bumped.revision;
    bumped
}

async fn assert_released(cluster: &Cluster, session: &Session) -> i64 {
    let end = timeout(15 * SECOND, session.lost()).await.expect("the session ends");
    assert!(end.to_string().contains("another history"), "{end}");
    let next = Session::new(session.client(), 20).await.unwrap();
    let lock = timeout(21 * SECOND, Mutex::new(&next, "lock").lock()).await.expect("the lock is free").unwrap();
    sleep(21 * SECOND).await;
    assert_eq!(cluster.state().store.ttl_seconds(session.lease().0), -1, "the lease is still renewed");
    lock.revision()
}

#[test]
fn a_session_ends_with_its_history() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let sign = below(3);
        cluster.state().history_name = (sign == 0).then_some(HistoryName(1));
        let session = Session::new(&cluster.client(), 20).await.unwrap();
        let (snapshot, token) = save_while_locked(&cluster, &session).await;
        sleep(7 * SECOND).await;
        match sign {
            0 => cluster.state().history_name = Some(HistoryName(2)),
            1 => cluster.state().id = 2,
            _ => {
                cluster.restore(snapshot);
                assert_released(&cluster, &session).await;
                return;
            }
        }
        cluster.restore(bumped(snapshot));
        assert!(assert_released(&cluster, &session).await > token);
    });
}

/// The restored etcd has the same id and a higher revision, so only the returned key reveals the restore.
#[test]
fn a_released_key_that_returns_is_not_adopted() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let session = Session::new(&cluster.client(), 20).await.unwrap();
        let (snapshot, token) = save_while_locked(&cluster, &session).await;
        cluster.restore(bumped(snapshot));
        let refused = Mutex::new(&session, "lock").lock().await.map(|lock| lock.revision());
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::LeaseLost);
        assert!(assert_released(&cluster, &session).await > token);
    });
}

/// A restore brings a released key back. The session must notice that although it does not lock again.
#[test]
fn a_released_key_that_returns_ends_its_session() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let session = Session::new(&cluster.client(), 20).await.unwrap();
        let (snapshot, token) = save_while_locked(&cluster, &session).await;
        Mutex::new(&session, "other").lock().await.unwrap().unlock().await.unwrap();
        cluster.restore(bumped(snapshot));
        assert!(assert_released(&cluster, &session).await > token);
    });
}

/// The restored etcd has the same id, and has passed the old revision when the client reconnects.
#[test]
fn a_lock_that_a_restore_has_undone_ends_its_session() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let session = Session::new(&cluster.client(), 20).await.unwrap();
        let snapshot = cluster.state().store.clone();
        let lock = Mutex::new(&session, "lock").lock().await.unwrap();
        timeout(SECOND, lock.lost()).await.unwrap_err();
        cluster.restore(snapshot);
        (0..5).for_each(|_| _ = cluster.put("unrelated"));
        assert!(matches!(timeout(5 * SECOND, lock.lost()).await.unwrap(), LeaseEnd::HistoryChanged));
    });
}

#[test]
fn keys_that_come_and_go_are_no_other_history() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let session = Session::new(&cluster.client(), 5).await.unwrap();
        let locking = async {
            loop {
                let lock = Mutex::new(&session, ["one", "two"][below(2)]).lock().await.unwrap();
                pause_below(10).await;
                if below(4) == 0 {
                    cluster.change(|state| state.store.delete(lock.key().to_owned().into()));
                }
                lock.unlock().await.unwrap();
            }
        };
        let faults = async {
            for _ in 0..5 {
                pause_below(500).await;
                cluster.break_connections();
                if below(2) == 0 {
                    cluster.compact();
                }
            }
        };
        tokio::select! {
            biased;
            end = session.lost() => panic!("{end}"),
            () = faults => {}
            () = locking => {}
        }
    });
}

#[test]
fn waiting_for_a_loss_in_a_loop_sends_no_reads() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let session = Session::new(&cluster.client(), 600).await.unwrap();
        let lock = Mutex::new(&session, "lock").lock().await.unwrap();
        for _ in 0..50 {
            timeout(Duration::from_millis(below(10) as u64), lock.lost()).await.unwrap_err();
        }
        assert_eq!(cluster.state().calls.get(method::RANGE.path), None);
        cluster.change(|state| state.store.revoke(session.lease().0));
        // Each call of `lost()` is dropped before a round trip could complete.
        while lock.lost().now_or_never().is_none() {
            pause_below(10).await;
        }
        assert!(matches!(lock.lost().await, LeaseEnd::NotFound));
    });
}

#[test]
fn the_streams_of_an_election_follow_an_owned_leadership() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        let election = Election::new(&client, "election");
        let mut leaders = election.leaders().map(|leader| leader.unwrap().map(|leader| leader.value));
        let mut values = election.observe().map(|leader| leader.unwrap().value);
        assert_eq!(leaders.next().await, Some(None));
        let session = Arc::new(Session::new(&client, 5).await.unwrap());
        let leadership = election.campaign_owned(session, "one").await.unwrap();
        assert_eq!(leaders.next().await, Some(Some("one".into())));
        sleep(10 * SECOND).await;
        leadership.proclaim("two").await.unwrap();
        assert_eq!(leaders.next().await, Some(Some("two".into())));
        assert_eq!(values.next().await, Some("two".into()));
        tokio::spawn(leadership.resign()).await.unwrap().unwrap();
        assert_eq!(leaders.next().await, Some(None));
        cluster.compact();
        cluster.break_connections();
        timeout(SECOND, leaders.next()).await.unwrap_err();
        timeout(SECOND, values.next()).await.unwrap_err();
    });
}

#[test]
fn a_session_is_lost_in_time_although_no_task_ran() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let session = Session::new(&cluster.client(), 5).await.unwrap();
        pause_below(5_000).await;
        // Moves the clock, but does not yield.
        tokio::time::advance(5 * SECOND).now_or_never();
        assert!(session.is_lost());
        sleep(SECOND).await;
        assert!(session.is_lost());
    });
}

/// This test runs in real time. The runtime of the task that waits for the loss has no timers.
#[test]
fn a_loss_reaches_another_runtime_while_that_of_the_client_is_blocked() {
    let own = Builder::new_current_thread().enable_time().build().unwrap();
    let (recovering, lock) = own.block_on(async {
        let client = Cluster::start().client();
        let recovering = RecoveringSession::new(&client, 10).await.unwrap();
        let session = Arc::new(Session::new(&client, 10).await.unwrap());
        (Arc::new(recovering), Mutex::new_owned(session, "lock").lock().await.unwrap())
    });
    let (report, reports) = std::sync::mpsc::channel();
    let waiting = Arc::clone(&recovering);
    std::thread::spawn(move || {
        let both = async { tokio::join!(lock.lost(), waiting.next_loss()) };
        report.send(Builder::new_current_thread().build().unwrap().block_on(both))
    });
    let (end, first) = reports.recv_timeout(300 * SECOND).expect("the loss is noticed");
    let first = first.unwrap();
    assert!(matches!((end, first.end), (LeaseEnd::Expired, LeaseEnd::Expired)));
    own.block_on(async {
        let next = recovering.current().await.unwrap();
        next.client().lease().revoke(next.lease()).await.unwrap();
        let second = recovering.next_loss().await.unwrap();
        assert_eq!((first.number, second.number, second.lease), (1, 2, next.lease()), "each is reported once");
    });
}

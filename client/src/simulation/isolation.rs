//! One caller's timeout, cancellation or refusal stays with that caller, and slowness alone starts no login.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::{below, for_each_seed, pause_below};
use crate::{EtcdError, LeaseEnd, Watcher, method};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_login_outlasts_the_callers_that_give_up_on_it() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().login_time = SECOND;
        let client = cluster.client();

        let limit = SECOND / 10;
        let succeeds = async || match below(2) {
            0 => timeout(limit, client.get("a")).await.is_ok_and(|found| found.is_ok()),
            _ => client.with_timeout(limit).get("a").await.is_ok(),
        };
        for attempt in 0.. {
            assert!(attempt <= 10, "the login has not ended");
            if succeeds().await {
                break;
            }
        }
        assert_eq!(cluster.state().calls[method::AUTHENTICATE.path], 1);
    });
}

#[test]
fn a_pause_of_the_cluster_costs_no_login() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client().with_timeout(60 * SECOND);
        let _lease = client.lease().hold(30).await.unwrap();
        for _ in 0..5 {
            cluster.set_frozen(true);
            let resume = async {
                pause_below(8_000).await;
                cluster.set_frozen(false);
            };
            let (read, watch, ()) = tokio::join!(biased; client.get("a"), client.watch("a"), resume);
            read.unwrap();
            drop(watch.unwrap());
            pause_below(15_000).await;
        }
        assert_eq!(cluster.state().calls[method::AUTHENTICATE.path], 1);
    });
}

#[test]
fn the_timeout_of_a_watchers_creator_does_not_decide_when_its_stream_is_overdue() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let connection = cluster.client().connection().clone();
        connection.log_in().await.unwrap();
        let watcher = Watcher::new(&connection.with_timeout(SECOND / 10)).with_connection(connection);

        cluster.set_frozen(true);
        let _creation = tokio::spawn(watcher.watch("a").into_future());
        sleep(SECOND / 2).await;
        assert_eq!(cluster.state().open_streams(), 1);
    });
}

#[test]
fn a_refused_renewal_ends_no_other_lease() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        let mut kept = Vec::new();
        for _ in 0..3 {
            kept.extend(join_all([(); 10].map(|()| client.lease().hold(5).into_future())).await);
            pause_below(1_000).await;
        }

        let refused: Vec<_> = (0..=below(10)).map(|_| kept.swap_remove(below(kept.len())).unwrap()).collect();
        cluster.state().refused_leases.extend(refused.iter().map(|lease| lease.id().0));
        for lease in &refused {
            let end = lease.lost().await;
            assert!(matches!(&end, LeaseEnd::Failed(error) if error.is(EtcdError::PermissionDenied)), "{end}");
        }

        sleep(20 * SECOND).await;
        assert!(kept.into_iter().all(|lease| !lease.unwrap().is_lost()));
    });
}

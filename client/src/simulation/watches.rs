//! Watches deliver every event once, and neither they nor calls depend on an old token.

mod background_work;
mod slow_consumers;
mod stalled_members;

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use kvorum_api::HistoryName;
use tokio::time::{sleep, timeout};

use super::cluster::streams::{GARBLED_KEY, PROGRESS_INTERVAL, REFUSED_KEY, RefusalTiming};
use super::cluster::{Cluster, Fault, MEMBERS};
use super::{below, for_each_seed, pause_below};
use crate::streaming::REPLACED_STREAMS_MAX;
use crate::{Client, ErrorKind, EventExt, Watch, WatchError, method};

const KEYS: [&str; 3] = ["a", "b", "c"];
const SECOND: Duration = Duration::from_secs(1);

/// A watch, and the revision from which it still owes events.
struct Observed {
    watch: Watch,
    key: &'static str,
    next_revision: i64,
}

impl Observed {
    async fn open(cluster: &Cluster, client: &Client) -> Self {
        let key = KEYS[below(KEYS.len())];
        let start = below(2) * (1 + below(cluster.state().store.revision as usize));
        let watch = client.watch(key).from_revision(start as i64).await.unwrap();
        let next_revision = if start == 0 { watch.created().revision + 1 } else { start as i64 };
        Self { watch, key, next_revision }
    }

    fn owed(&self, cluster: &Cluster) -> Option<i64> {
        let state = cluster.state();
        let of_key = state.store.events.iter().filter(|event| event.key() == self.key.as_bytes());
        of_key.map(EventExt::revision).find(|revision| *revision >= self.next_revision)
    }

    fn check_received(&mut self, cluster: &Cluster) {
        while let Some(response) = self.watch.next().now_or_never() {
            let response = response.unwrap().unwrap();
            if response.is_progress() && !cluster.state().is_old_etcd {
                let claimed = response.header.revision;
                assert!(self.owed(cluster).is_none_or(|owed| owed > claimed), "progress {claimed} overtook an event");
            }
            for event in response.events {
                assert_eq!(Some(event.revision()), self.owed(cluster), "an event was lost or repeated");
                self.next_revision = event.revision() + 1;
            }
        }
    }
}

async fn use_watches(cluster: &Cluster, disturb: impl Fn()) {
    let client = cluster.client();
    let mut watches = Vec::new();
    for _ in 0..150 {
        match below(12) {
            0..4 => _ = cluster.put(KEYS[below(KEYS.len())]),
            4..7 => client.watcher().request_progress(),
            7 => watches.push(Observed::open(cluster, &client).await),
            8 => watches.extend(join_all(KEYS.map(|_| Observed::open(cluster, &client))).await),
            9 if !watches.is_empty() => drop(watches.swap_remove(below(watches.len()))),
            10 => disturb(),
            _ => pause_below(100).await,
        }
        watches.iter_mut().for_each(|observed| observed.check_received(cluster));
    }
    sleep(30 * SECOND).await;
    for observed in &mut watches {
        observed.check_received(cluster);
        assert_eq!(observed.owed(cluster), None, "an event never arrived");
    }
}

#[test]
fn progress_requests_cost_no_event() {
    for_each_seed(async || use_watches(&Cluster::start(), || {}).await);
}

#[test]
fn progress_that_overtakes_events_costs_no_event() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().is_old_etcd = true;
        use_watches(&cluster, || cluster.break_connections()).await;
    });
}

#[test]
fn watches_outlast_a_bad_member_and_expired_tokens() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let fault = async {
            pause_below(500).await;
            cluster.suffer([Fault::FrozenFollower, Fault::KilledFollower][below(2)]).await;
        };
        tokio::join!(biased; use_watches(&cluster, || cluster.expire_tokens()), fault);
    });
}

#[test]
fn watches_outlast_members_that_apply_nothing() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().is_old_etcd = below(2) == 0;
        let stall = async {
            pause_below(1_000).await;
            cluster.stall(below(MEMBERS));
        };
        tokio::join!(biased; use_watches(&cluster, || {}), stall);
    });
}

#[test]
fn watches_behind_etcds_proxy_get_their_own_events() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().is_etcd_proxy = true;
        use_watches(&cluster, || if below(2) == 0 { cluster.break_connections() } else { cluster.expire_tokens() })
            .await;
    });
}

/// Members ignore progress requests while a watch catches up, so the client cannot count on one answer for each.
#[test]
fn a_watch_of_the_past_gets_progress_after_ignored_requests() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        let _first = client.watch("a").from_revision(1).await.unwrap();
        (0..3).for_each(|_| client.watcher().request_progress());
        let mut second = client.watch("b").from_revision(1).await.unwrap();
        sleep(SECOND).await;
        client.watcher().request_progress();
        assert!(timeout(SECOND, second.next()).await.unwrap().unwrap().unwrap().is_progress());
    });
}

async fn assert_delivers(cluster: &Cluster, watch: &mut Watch, key: &'static str) {
    let revision = cluster.put(key);
    loop {
        if let Some(event) = watch.next().await.unwrap().unwrap().events.first() {
            return assert_eq!(event.revision(), revision);
        }
    }
}

#[test]
fn an_invalid_answer_ends_only_its_watch() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().is_etcd_proxy = below(2) == 0;
        let client = cluster.client();
        let mut garbled = client.watch(GARBLED_KEY).await.unwrap();
        let mut other = client.watch("a").without_resuming().await.unwrap();
        for _ in 0..3 {
            cluster.put(GARBLED_KEY);
            pause_below(4).await;
        }

        let error = garbled.next().await.unwrap().unwrap_err();
        assert_eq!(error.error().unwrap().kind(), ErrorKind::Protocol);
        assert_delivers(&cluster, &mut other, "a").await;
    });
}

#[test]
fn an_expired_token_ends_no_idle_watch() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        let mut watches = Vec::new();
        for key in KEYS.into_iter().cycle().take(REPLACED_STREAMS_MAX + 6) {
            watches.push((key, client.watch(key).await.unwrap()));
            cluster.compact();
            cluster.expire_tokens();
        }
        sleep(PROGRESS_INTERVAL + SECOND).await;
        assert_eq!(cluster.state().open_streams(), REPLACED_STREAMS_MAX + 1);
        cluster.compact();
        let revisions = KEYS.map(|key| (key, cluster.put(key)));
        for (key, watch) in &mut watches {
            let event = watch.next().await.unwrap().unwrap().events.remove(0);
            assert!(revisions.contains(&(key, event.revision())));
        }
    });
}

#[test]
fn streams_that_are_refused_again_and_again_pause_longer() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let refusal = [RefusalTiming::AtCreation, RefusalTiming::AfterCreation][below(2)];
        cluster.state().refusal = refusal;
        let client = cluster.client().with_timeout(60 * SECOND);
        let refused = async { client.watch(REFUSED_KEY).await.unwrap().next().await };
        timeout(30 * SECOND, refused).await.unwrap_err();
        for method in [method::AUTHENTICATE, method::WATCH] {
            let calls = cluster.state().calls[method.path];
            assert!((25..45).contains(&calls), "{refusal:?}: {calls} calls of {}", method.path);
        }
        // A token that merely expires costs a short pause again.
        let _first = client.watch("a").await.unwrap();
        cluster.expire_tokens();
        let _second = timeout(SECOND / 5, client.watch("b")).await.unwrap().unwrap();
    });
}

#[test]
fn an_idle_watch_resumes_after_older_revisions_were_compacted() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        let mut watch = client.watch("a").await.unwrap();
        cluster.compact();
        sleep(PROGRESS_INTERVAL + SECOND).await;
        assert!(watch.next().now_or_never().is_none(), "the consumer has not asked for progress");
        cluster.break_connections();
        assert_delivers(&cluster, &mut watch, "a").await;

        cluster.compact();
        client.watcher().request_progress();
        sleep(SECOND).await;
        cluster.break_connections();
        assert_delivers(&cluster, &mut watch, "a").await;
    });
}

#[test]
fn a_deletion_at_the_compacted_revision_is_not_lost_silently() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let is_old_etcd = below(2) == 0;
        cluster.state().is_old_etcd = is_old_etcd;
        cluster.state().history_name = (!is_old_etcd && below(2) == 0).then_some(HistoryName(1));
        let mut watch = cluster.client().watch("a").await.unwrap();
        assert_delivers(&cluster, &mut watch, "a").await;
        cluster.break_connections();
        cluster.change(|state| {
            state.store.delete("a".into());
            state.store.compacted = state.store.revision;
        });
        cluster.put("a");
        match watch.next().await.unwrap() {
            Ok(response) => assert!(response.events[0].is_delete(), "{response:?}"),
            Err(error) => assert!(is_old_etcd && matches!(error, WatchError::Compacted { .. }), "{error}"),
        }
    });
}

fn restore_bumped(cluster: &Cluster) {
    let mut snapshot = cluster.state().store.clone();
    snapshot.revision += 1_000;
    snapshot.compacted = snapshot.revision;
    cluster.restore(snapshot);
}

#[test]
fn calls_log_in_again_after_a_restore() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let [reader, writer, impatient] = [(); 3].map(|()| cluster.client());
        for client in [&reader, &writer, &impatient] {
            client.get("a").await.unwrap();
        }
        restore_bumped(&cluster);
        reader.get("a").await.unwrap();
        assert!(writer.put("a", "").await.unwrap_err().maybe_applied());
        writer.put("a", "").await.unwrap();
        timeout(2 * SECOND, impatient.get("a")).await.unwrap_err();
        timeout(2 * SECOND, impatient.get("a")).await.unwrap().unwrap();
    });
}

/// The client must notice the hanging token although no single request waits long enough to be overdue.
#[test]
fn requests_that_are_given_up_early_log_in_again_after_a_restore() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        client.get("a").await.unwrap();
        restore_bumped(&cluster);
        let limit = Duration::from_millis(40);
        let way = below(3);
        let succeeds = async || match way {
            0 => timeout(limit, client.get("a")).await.is_ok_and(|found| found.is_ok()),
            1 => client.with_timeout(limit).get("a").await.is_ok(),
            _ => client.with_timeout(limit).watch("a").await.is_ok(),
        };
        for attempt in 0.. {
            assert!(attempt < 40, "way {way} still fails");
            if succeeds().await {
                break;
            }
            pause_below(100).await;
        }
    });
}

#[test]
fn requests_that_are_dropped_among_answered_ones_cost_no_login() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        for _ in 0..100 {
            client.get("a").await.unwrap();
            client.watch("a").await.map(drop).unwrap();
            cluster.set_frozen(true);
            let both = async { tokio::join!(client.get("a"), client.watch("a")) };
            timeout(SECOND / 10, both).await.unwrap_err();
            cluster.set_frozen(false);
        }
        assert_eq!(cluster.state().calls[method::AUTHENTICATE.path], 1);
    });
}

#[test]
fn watches_log_in_again_after_a_restore() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        let mut watch = client.watch("a").await.unwrap();
        restore_bumped(&cluster);
        let ended = timeout(5 * SECOND, watch.next()).await.unwrap();
        assert!(matches!(ended, Some(Err(WatchError::Compacted { .. }))), "{ended:?}");
        assert_delivers(&cluster, &mut client.watch("a").await.unwrap(), "a").await;
    });
}

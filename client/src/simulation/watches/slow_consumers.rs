//! A slow consumer pauses only its own watch, and its events cross the network once.

use std::time::Duration;

use futures_util::FutureExt as _;
use kvorum_api::etcdserverpb::PutRequest;
use tokio::time::{sleep, timeout};

use super::{SECOND, assert_delivers};
use crate::simulation::cluster::Cluster;
use crate::simulation::cluster::watches::FRAGMENT_BYTES;
use crate::simulation::{below, for_each_seed, pause_below};
use crate::watcher::{BUFFERED_BYTES_MAX, IN_FLIGHT_BYTES_MAX};
use crate::{Client, ErrorKind, EventExt, Watch, WatchError};

const MIB: usize = 1024 * 1024;

fn put_value(cluster: &Cluster, value: &'static [u8]) -> i64 {
    let request = PutRequest { key: "slow".into(), value: value.into(), ..PutRequest::default() };
    cluster.change(|state| state.store.put(request)).unwrap();
    cluster.state().store.revision
}

/// Writes `count` events that fill a buffer forty at a time, and returns their revisions.
async fn write(cluster: &Cluster, client: &Client, count: usize) -> Vec<i64> {
    static VALUE: [u8; BUFFERED_BYTES_MAX / 40] = [0; BUFFERED_BYTES_MAX / 40];
    let mut revisions = Vec::new();
    for _ in 0..count {
        revisions.push(put_value(cluster, &VALUE));
        if below(4) == 0 {
            client.watcher().request_progress();
        }
        pause_below(5).await;
    }
    revisions
}

async fn read_slowly(watch: &mut Watch, count: usize) -> Vec<i64> {
    let mut revisions = Vec::new();
    while revisions.len() < count {
        let events = watch.next().await.unwrap().unwrap().events;
        revisions.extend(events.iter().map(EventExt::revision));
        sleep(Duration::from_millis(20) * events.len() as u32).await;
    }
    revisions
}

#[test]
fn the_events_of_a_slow_consumer_are_sent_once_on_one_stream() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().is_etcd_proxy = below(4) == 0;
        // With a named history, a watch does not ask for its last revision again.
        cluster.state().history_name = Some(kvorum_api::HistoryName(1));
        let client = cluster.client();
        let _other = if below(2) == 0 { Some(client.watch("a").await.unwrap()) } else { None };
        let mut slow = client.watch("slow").await.unwrap();

        let (written, read) = tokio::join!(biased; write(&cluster, &client, 150), read_slowly(&mut slow, 150));
        assert_eq!(read, written);
        assert_eq!(cluster.state().sent_events, written.len());
        assert_eq!(cluster.state().watched_members.len(), 1);
    });
}

#[test]
fn a_slow_consumer_loses_no_event_when_connections_break() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().is_old_etcd = below(2) == 0;
        let client = cluster.client();
        let mut slow = client.watch("slow").await.unwrap();
        let _other = client.watch("a").await.unwrap();
        let breaks = async {
            for _ in 0..5 {
                pause_below(400).await;
                cluster.break_connections();
            }
        };

        let (written, read, ()) =
            tokio::join!(biased; write(&cluster, &client, 150), read_slowly(&mut slow, 150), breaks);
        assert_eq!(read, written);
    });
}

/// The buffer fills while further answers wait in the member's queue.
#[test]
fn a_slow_consumer_gets_every_previous_value() {
    static VALUE: [u8; BUFFERED_BYTES_MAX / 40] = [0; BUFFERED_BYTES_MAX / 40];
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().is_old_etcd = below(2) == 0;
        cluster.state().history_name = (below(4) == 0).then_some(kvorum_api::HistoryName(1));
        let mut previous = put_value(&cluster, b"");
        let mut slow = cluster.client().watch("slow").with_previous().await.unwrap();

        let last = write_in_bursts(&cluster, &VALUE, 60).await;
        sleep(SECOND).await;
        while previous < last {
            for event in slow.next().await.unwrap().unwrap().events {
                assert_eq!(event.prev_kv.as_ref().map(|kv| kv.mod_revision), Some(previous));
                previous = event.revision();
            }
        }
    });
}

/// Writes `count` events faster than the member sends them, and returns the last revision.
async fn write_in_bursts(cluster: &Cluster, value: &'static [u8], count: usize) -> i64 {
    for _ in 0..count {
        put_value(cluster, value);
        if below(20) == 0 {
            sleep(Duration::from_millis(1)).await;
        }
    }
    cluster.state().store.revision
}

/// The member does not split what it sends while it cancels or creates a watch.
#[test]
fn a_slow_consumer_needs_no_higher_size_limit_than_a_quick_one() {
    static VALUE: [u8; FRAGMENT_BYTES / 8] = [0; FRAGMENT_BYTES / 8];
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().receive_bytes_max = Some(FRAGMENT_BYTES + 1_000);
        let mut slow = cluster.client().watch("slow").await.unwrap();
        let first = slow.created().revision + 1;

        let last = write_in_bursts(&cluster, &VALUE, 100).await;
        assert_eq!(read_slowly(&mut slow, 100).await, Vec::from_iter(first..=last));
    });
}

/// Fills the buffer of a watch, and returns the revision of the last event in it.
async fn fill_buffer(cluster: &Cluster) -> i64 {
    static VALUE: [u8; BUFFERED_BYTES_MAX] = [0; BUFFERED_BYTES_MAX];
    put_value(cluster, &VALUE);
    sleep(SECOND).await;
    let last = put_value(cluster, b"");
    sleep(SECOND).await;
    last
}

async fn end_after(watch: &mut Watch, revision: i64) -> WatchError {
    while watch.next().await.unwrap().unwrap().events.last().unwrap().revision() < revision {}
    watch.next().await.unwrap().map(|response| response.events.len()).unwrap_err()
}

#[test]
fn a_paused_watch_ends_if_the_previous_value_of_its_next_event_is_compacted() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().history_name = (below(2) == 0).then_some(kvorum_api::HistoryName(1));
        let mut watch = cluster.client().watch("slow").with_previous().await.unwrap();
        let buffered = fill_buffer(&cluster).await;
        let next = put_value(&cluster, b"");
        cluster.state().store.compacted = next;

        let end = end_after(&mut watch, buffered).await;
        assert!(matches!(end, WatchError::Compacted { revision, .. } if revision == next), "{end}");
    });
}

#[test]
fn a_paused_watch_ends_at_an_event_above_the_size_limit() {
    static VALUE: [u8; 2 * BUFFERED_BYTES_MAX] = [0; 2 * BUFFERED_BYTES_MAX];
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().receive_bytes_max = Some(VALUE.len());
        let mut watch = cluster.client().watch("slow").await.unwrap();
        let buffered = fill_buffer(&cluster).await;
        put_value(&cluster, &VALUE);

        let end = end_after(&mut watch, buffered).await;
        assert_eq!(end.error().map(|error| error.kind()), Some(ErrorKind::TooLarge));
    });
}

#[test]
fn a_watch_that_is_not_read_has_a_bounded_buffer_and_delays_no_other() {
    static VALUE: [u8; MIB] = [0; MIB];
    for_each_seed(async || {
        let cluster = Cluster::start();
        let client = cluster.client();
        let mut unread = client.watch("slow").await.unwrap();
        let mut other = client.watch("a").await.unwrap();
        for _ in 0..40 {
            put_value(&cluster, &VALUE);
            timeout(5 * SECOND, assert_delivers(&cluster, &mut other, "a")).await.unwrap();
            if below(8) == 0 {
                cluster.break_connections();
            }
        }

        let buffered = std::iter::from_fn(|| unread.next().now_or_never()).count();
        assert!(buffered <= (BUFFERED_BYTES_MAX + IN_FLIGHT_BYTES_MAX) / MIB + 1, "{buffered} answers");
    });
}

#[test]
fn a_paused_watch_drops_answers_beyond_its_limit_and_gets_them_later() {
    static VALUE: [u8; MIB] = [0; MIB];
    for_each_seed(async || {
        let cluster = Cluster::start();
        cluster.state().ignores_cancellations = true;
        let mut watch = cluster.client().watch("slow").await.unwrap();
        let mut written = Vec::new();
        for _ in 0..20 {
            written.push(put_value(&cluster, &VALUE));
            sleep(SECOND).await;
        }

        let buffered = std::iter::from_fn(|| watch.next().now_or_never());
        let mut read: Vec<i64> = buffered.map(|response| response.unwrap().unwrap().events[0].revision()).collect();
        assert_eq!(read.len(), (BUFFERED_BYTES_MAX + IN_FLIGHT_BYTES_MAX) / MIB);
        read.extend(read_slowly(&mut watch, written.len() - read.len()).await);
        assert_eq!(read, written);
    });
}

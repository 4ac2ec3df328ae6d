//! Which events from history share a response, and which revision its header has.

use kvorum_api::etcdserverpb::WatchCreateRequest;

use super::super::{WatchConfig, WatchLimits};
use super::world::*;

fn world(limits: WatchLimits) -> World {
    World::new(WatchConfig { limits, ..WatchConfig::default() })
}

async fn watch_from_start(world: &World, request: WatchCreateRequest) -> Client {
    let mut client = world.client();
    client.watched(WatchCreateRequest { start_revision: 1, ..request }).await;
    client
}

/// For each response until `count` events have arrived: their number, and the revisions of the last and of the header.
async fn responses(client: &mut Client, mut count: usize) -> Vec<(usize, i64, i64)> {
    let mut responses = Vec::new();
    while count > 0 {
        let response = client.next().await;
        let revisions = mod_revisions(&response.events);
        count -= revisions.len();
        responses.push((revisions.len(), revisions[revisions.len() - 1], revision_of(&response)));
    }
    client.silent().await;
    responses
}

#[test]
fn a_response_has_1000_revisions_with_events_however_far_apart() {
    run(|| async {
        for (count, expected) in [(2, &[2][..]), (1000, &[1000]), (1001, &[1000, 1]), (2100, &[1000, 1000, 100])] {
            let world = world(WatchLimits { history_revisions: 7, ..WatchLimits::default() });
            let mut latest = 0;
            for _ in 0..count {
                world.put("a", "v");
                (0..4).for_each(|_| latest = world.put("other", "v"));
            }
            let responses = responses(&mut watch_from_start(&world, create("a")).await, count).await;
            assert_eq!(Vec::from_iter(responses.iter().map(|(events, ..)| *events)), expected);
            assert!(responses.iter().all(|(.., header)| *header == latest), "{responses:?}");
        }
    });
}

#[test]
fn a_response_that_ends_early_has_the_revision_of_its_last_event() {
    run(|| async {
        let default = WatchLimits { history_revisions: 2, ..WatchLimits::default() };
        let situations = [
            ("4 MiB", 1_000_000, 1, default.clone()),
            ("the stream's limit", 1_000, 1, WatchLimits { gathered_bytes: 3_000, ..default.clone() }),
            ("the thread's limit", 1_000, 1, WatchLimits { thread_bytes: 6_000, ..default.clone() }),
            ("large revisions", 10, 3, WatchLimits { deliveries_per_turn: 2, ..default }),
        ];
        for (reason, value_bytes, keys, limits) in situations {
            let world = world(limits);
            let value = "v".repeat(value_bytes);
            for round in 0..10 {
                let keys = if round % 3 == 1 { keys } else { 1 };
                world.apply(&["a", "b", "c"].map(|key| (key, Some(&value[..])))[..keys]);
                world.put("other", "v");
            }
            let mut client =
                watch_from_start(&world, WatchCreateRequest { range_end: "d".into(), ..create("a") }).await;
            let responses = responses(&mut client, 7 + 3 * keys).await;

            let ((.., last_header), early) = responses.split_last().expect("there are responses");
            assert!(!early.is_empty() && early.iter().all(|(_, last, header)| last == header), "{reason}: {early:?}");
            assert!(*last_header >= 20, "{reason}: {responses:?}");
            assert_eq!(world.hub.inner.outbox.thread_bytes.get(), 0, "{reason}");
        }
    });
}

/// etcd may buffer more than Kvorum for a slow client, and then sends it no header that runs ahead.
#[test]
fn no_header_runs_ahead_for_a_watcher_that_has_fallen_behind() {
    run(|| async {
        let world = world(WatchLimits { outbox_messages: 1, ..WatchLimits::default() });
        let mut client = world.client();
        client.watched(create("a")).await;
        (0..2500).for_each(|_| _ = world.put("a", "v"));
        settle().await;
        let expected = [(1, 2, 2), (1000, 1002, 1002), (1000, 2002, 2002), (499, 2501, 2501)];
        assert_eq!(responses(&mut client, 2500).await, expected);
    });
}

#[test]
fn a_watcher_that_keeps_up_gets_one_response_for_each_revision_even_from_history() {
    run(|| async {
        let world = world(WatchLimits::default());
        world.put("a", "v");
        world.store.lock().unwrap().previous_known = false;
        let mut client = world.client();
        client.watched(WatchCreateRequest { prev_kv: true, ..create("a") }).await;
        for key in ["a", "a", "other", "a", "other"] {
            world.put(key, "v");
        }
        assert_eq!(responses(&mut client, 3).await, [(1, 3, 3), (1, 4, 4), (1, 6, 6)]);
    });
}

#[test]
fn steady_writes_do_not_hold_a_response_back() {
    run(|| async {
        let world = world(WatchLimits { history_revisions: 2, ..WatchLimits::default() });
        world.store.lock().unwrap().read_yields = 5;
        world.put("a", "v");
        (0..20).for_each(|_| _ = world.put("other", "v"));
        let _client = watch_from_start(&world, create("a")).await;
        // The watcher never catches up with these.
        for _ in 0..1000 {
            world.put("other", "v");
            tokio::task::yield_now().await;
        }
        let statistics = world.publisher.statistics();
        assert_eq!((statistics.slow_watchers, statistics.pending_events), (1, 1));
    });
}

#[test]
fn gathered_events_count_as_memory_and_end_with_their_watcher_or_its_permission() {
    run(|| async {
        for is_revoked in [false, true] {
            let world = world(WatchLimits { history_revisions: 1, ..WatchLimits::default() });
            (0..500).for_each(|_| _ = world.put("b", "v"));
            let mut client = watch_from_start(&world, create("b")).await;
            while world.store.lock().unwrap().reads < 20 {
                tokio::task::yield_now().await;
            }
            assert!(world.hub.inner.outbox.thread_bytes.get() > 1_000);

            if is_revoked {
                world.permit_below("a")
            } else {
                client.cancel(0)
            }
            let canceled = client.next().await;
            assert_eq!((canceled.canceled, revision_of(&canceled)), (true, if is_revoked { 0 } else { 501 }));
            client.silent().await;
            assert_eq!(world.hub.inner.outbox.thread_bytes.get(), 0);
        }
    });
}

#[test]
fn the_responses_of_many_watchers_are_not_encoded_in_one_turn() {
    run(|| async {
        let world = world(WatchLimits { deliveries_per_turn: 100, ..WatchLimits::default() });
        (0..100).for_each(|_| _ = world.put("a", "v"));
        let clients = Vec::from_iter((0..20).map(|_| world.client()));
        clients.iter().for_each(|client| client.watch(WatchCreateRequest { start_revision: 1, ..create("a") }));

        let mut queued = 0;
        while queued < 2000 {
            tokio::task::yield_now().await;
            let before = std::mem::replace(&mut queued, world.publisher.statistics().pending_events);
            assert!(queued - before <= 200, "{before} events, and then {queued}");
        }
    });
}

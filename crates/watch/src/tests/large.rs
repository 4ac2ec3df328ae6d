//! Revisions with more events than one turn delivers, and with more bytes than one response takes.

use kvorum_api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use kvorum_api::mvccpb::Event;
use kvorum_api::prost::Message;

use super::super::{WatchConfig, WatchLimits};
use super::world::*;

/// The responses for the deletion of `keys` keys, one of which has a value that is too large to be copied.
async fn deletion(keys: usize, request: WatchCreateRequest, fragment_bytes: usize, turn: usize) -> Vec<WatchResponse> {
    let limits = WatchLimits { deliveries_per_turn: turn, ..WatchLimits::default() };
    let world = World::new(WatchConfig { fragment_bytes, limits, ..WatchConfig::default() });
    let names: Vec<String> = (0..keys).map(|number| format!("{number:04}")).collect();
    let values = ["v".repeat(20_000), "v".repeat(1000)];
    world.apply(&names.iter().map(|key| (&key[..], Some(&values[usize::from(key != "0003")][..]))).collect::<Vec<_>>());
    let mut client = world.client();
    client.watch(request);
    assert!(client.next().await.created);
    world.apply_in_bulk(&names.iter().map(|key| (&key[..], None)).collect::<Vec<_>>());
    let mut responses = vec![client.next().await];
    while responses[responses.len() - 1].fragment {
        responses.push(client.next().await);
    }
    assert_eq!(responses.iter().map(|response| response.events.len()).sum::<usize>(), keys);
    responses
}

#[test]
fn several_turns_give_the_same_responses_as_one() {
    run(|| async {
        for (prev_kv, fragment) in [(false, false), (false, true), (true, false), (true, true)] {
            let request = || WatchCreateRequest { prev_kv, fragment, watch_id: 7, ..all_keys() };
            let whole = deletion(100, request(), usize::MAX, 1000).await[0].encoded_len();
            for limit in [1, 300, 50_000].into_iter().chain(whole - 1..whole + 4) {
                let expected = deletion(100, request(), limit, 1000).await;
                assert!(deletion(100, request(), limit, 7).await == expected, "{prev_kv} {fragment} {limit}");
            }
        }
    });
}

#[test]
fn other_watchers_are_served_meanwhile_and_read_no_history() {
    run(|| async {
        let limits = WatchLimits { deliveries_per_turn: 2, ..WatchLimits::default() };
        let world = World::new(WatchConfig { limits, ..WatchConfig::default() });
        let names: Vec<String> = (0..200).map(|number| format!("{number:04}")).collect();
        world.apply(&names.iter().map(|key| (&key[..], Some("v"))).collect::<Vec<_>>());
        let mut all = world.client();
        let mut other = world.client();
        all.watch(all_keys());
        other.watch(create("other"));
        assert!(all.next().await.created && other.next().await.created);

        world.apply_in_bulk(&names.iter().map(|key| (&key[..], None)).collect::<Vec<_>>());
        while world.store.lock().unwrap().reads == 0 {
            tokio::task::yield_now().await;
        }
        world.put("other", "v");
        assert_eq!(other.next().await.events.len(), 1);
        let statistics = world.publisher.statistics();
        assert_eq!((statistics.slow_watchers, statistics.events_total), (1, 1));
        assert_eq!(all.next().await.events.len(), 200);
        assert_eq!(all.next().await.events.len(), 1);
    });
}

#[test]
fn no_response_exceeds_4_mib_unless_one_revision_does() {
    run(|| async {
        let world = World::new(WatchConfig::default());
        let value = "v".repeat(1_000_000);
        for keys in [1, 1, 1, 1, 1, 5, 1] {
            world.apply(&["a", "b", "c", "d", "e"].map(|key| (key, Some(&value[..])))[..keys]);
        }
        for (prev_kv, counts) in [(false, &[4, 1, 5, 1][..]), (true, &[2, 2, 1, 5, 1])] {
            let mut client = world.client();
            client.watched(WatchCreateRequest { start_revision: 1, prev_kv, ..all_keys() }).await;
            for count in counts {
                assert_eq!(client.next().await.events.len(), *count, "{prev_kv}");
            }
        }
    });
}

async fn watchers_of_all_keys(world: &World, count: usize) -> Vec<Client> {
    let mut clients: Vec<Client> = (0..count).map(|_| world.client()).collect();
    for (client, watch_id) in clients.iter_mut().zip(1..) {
        client.watched(WatchCreateRequest { prev_kv: true, watch_id, ..all_keys() }).await;
    }
    clients
}

#[test]
fn watchers_do_not_copy_the_values_of_a_long_revision_before_their_clients_read() {
    run(|| async {
        let world = World::new(WatchConfig::default());
        let mut clients = watchers_of_all_keys(&world, 3).await;
        let names: Vec<String> = (0..2_000).map(|number| format!("{number:04}")).collect();
        let value = "v".repeat(1_000);
        world.apply(&names.iter().map(|key| (&key[..], Some(&value[..]))).collect::<Vec<_>>());
        settle().await;

        let holders = || std::sync::Arc::strong_count(&world.store.lock().unwrap().batches[0].events[0].kv);
        let before = holders();
        for client in &mut clients {
            assert!(client.chunk().await > Some(30_000), "the connection takes many values at once");
            assert_eq!(client.next().await.events.len(), 2_000);
        }
        assert_eq!(before - holders(), 3);
    });
}

#[test]
fn watchers_of_the_same_keys_share_the_response_to_a_large_deletion() {
    run(|| async {
        let limits = WatchLimits { deliveries_per_turn: 7, ..WatchLimits::default() };
        let world = World::new(WatchConfig { limits, ..WatchConfig::default() });
        let names: Vec<String> = (0..100).map(|number| format!("{number:04}")).collect();
        world.apply(&names.iter().map(|key| (&key[..], Some("v"))).collect::<Vec<_>>());
        let mut clients = watchers_of_all_keys(&world, 5).await;
        world.apply_in_bulk(&names.iter().map(|key| (&key[..], None)).collect::<Vec<_>>());

        for (client, watch_id) in clients.iter_mut().zip(1..) {
            let response = client.next().await;
            assert_eq!((response.watch_id, response.events.len()), (watch_id, 100));
            assert!(response.events.iter().all(|event| event.prev_kv.is_some()));
        }
        assert_eq!(world.store.lock().unwrap().lookups, 100);
    });
}

#[test]
fn a_watcher_that_joins_during_a_read_gets_the_keys_that_the_read_left_out() {
    for turns in 0..12 {
        run(|| async {
            let limits = WatchLimits { deliveries_per_turn: 2, ..WatchLimits::default() };
            let world = World::new(WatchConfig { limits, ..WatchConfig::default() });
            for _ in 0..40 {
                world.apply(&[("a", Some("v")), ("z", Some("v"))]);
            }
            let (early, mut late) = (world.client(), world.client());
            early.watch(WatchCreateRequest { start_revision: 2, ..create("a") });
            for _ in 0..turns {
                tokio::task::yield_now().await;
            }
            late.watch(WatchCreateRequest { start_revision: 32, ..create("z") });
            assert!(late.next().await.created);
            assert_eq!(mod_revisions(&late.events(10).await), Vec::from_iter(32..42));
        });
    }
}

fn large_values() -> Vec<String> {
    (0..100).map(|number| format!("{number:04}").repeat(25_000)).collect()
}

/// Watchers of all of 100 keys with 10 MB of values, which are then deleted.
async fn watchers_of_large_deletion(count: usize) -> (World, Vec<Client>) {
    let world = World::new(WatchConfig::default());
    world.store.lock().unwrap().values_per_read = Some(3);
    let names: Vec<String> = (0..100).map(|number| format!("{number:04}")).collect();
    let values = large_values();
    world.apply(&names.iter().zip(&values).map(|(key, value)| (&key[..], Some(&value[..]))).collect::<Vec<_>>());
    let clients = watchers_of_all_keys(&world, count).await;
    world.apply_in_bulk(&names.iter().map(|key| (&key[..], None)).collect::<Vec<_>>());
    settle().await;
    (world, clients)
}

#[test]
fn stalled_clients_hold_little_of_a_large_revision_and_delay_nobody() {
    run(|| async {
        let (world, mut clients) = watchers_of_large_deletion(10).await;
        for client in &mut clients {
            client.chunk().await;
        }
        assert!(world.hub.inner.outbox.thread_bytes.get() < 10 * 110_000);

        world.put("later", "v");
        let events = clients[9].events(101).await;
        assert_eq!(mod_revisions(&events), [&[3; 100][..], &[4]].concat());
        let previous = |events: &[Event]| Vec::from_iter(events.iter().map(|one| one.prev_kv.clone().unwrap().value));
        assert!(previous(&events[..100]) == large_values());

        let mut narrow = world.client();
        narrow.watch(WatchCreateRequest { range_end: "0010".into(), prev_kv: true, start_revision: 3, ..create("0") });
        assert!(narrow.next().await.created);
        assert!(previous(&narrow.next().await.events) == large_values()[..10]);

        clients.clear();
        assert_eq!((world.hub.inner.outbox.thread_bytes.get(), world.publisher.statistics().pending_events), (0, 0));
    });
}

#[test]
fn while_memory_is_scarce_stalled_clients_hold_little_of_any_revision() {
    run(|| async {
        for (keys, value_bytes, is_live) in [(1, 600_000, false), (300, 2_000, false), (300, 2_000, true)] {
            let limits = WatchLimits { thread_bytes: 100_000, ..WatchLimits::default() };
            let world = World::new(WatchConfig { limits, ..WatchConfig::default() });
            let value = String::from_iter(('a'..='w').cycle().take(value_bytes));
            let names: Vec<String> = (0..keys).map(|number| format!("{number:04}")).collect();
            let write = || world.apply(&Vec::from_iter(names.iter().map(|key| (&key[..], Some(&value[..])))));

            let mut clients = Vec::from_iter((0..20).map(|_| world.client()));
            (!is_live).then(write);
            for client in &mut clients {
                client.watch(WatchCreateRequest { start_revision: 2, ..all_keys() });
                assert!(client.next().await.created);
            }
            is_live.then(write);
            for client in &mut clients {
                client.chunk().await;
            }
            let held = world.hub.inner.outbox.thread_bytes.get();
            assert!(held < 2 * 600_000, "{held} bytes for {keys} keys");

            for client in clients.iter_mut().rev() {
                let events = client.events(keys).await;
                assert!(events.iter().all(|event| event.kv.as_ref().unwrap().value == value.as_bytes()));
            }
        }
    });
}

#[test]
fn the_rest_of_a_large_value_is_not_copied_at_once_when_memory_is_free_again() {
    run(|| async {
        let world = World::new(WatchConfig::default());
        let value = "v".repeat(600_000);
        world.put("large", &value);
        world.hub.limit_unread_bytes(0);
        let mut client = world.client();
        client.watch(WatchCreateRequest { start_revision: 2, ..all_keys() });
        assert!(client.next().await.created);
        client.chunk().await;

        world.hub.limit_unread_bytes(usize::MAX);
        client.chunk().await;
        assert!(world.hub.inner.outbox.thread_bytes.get() < 1_000);
        assert!(client.events(1).await[0].kv.as_ref().unwrap().value == value.as_bytes());
    });
}

#[test]
fn while_memory_is_scarce_only_a_portion_of_the_watchers_has_a_response_queued() {
    run(|| async {
        let limits = WatchLimits { thread_bytes: 0, moves_per_turn: 10, ..WatchLimits::default() };
        let world = World::new(WatchConfig { limits, ..WatchConfig::default() });
        let mut client = world.client();
        for _ in 0..100 {
            client.watched(all_keys()).await;
        }

        world.put("large", &"w".repeat(8_000));
        settle().await;
        assert_eq!(world.publisher.statistics().pending_events, 10);

        let mut watch_ids = Vec::new();
        for _ in 0..100 {
            watch_ids.push(client.next().await.watch_id);
        }
        watch_ids.sort_unstable();
        assert_eq!(watch_ids, Vec::from_iter(0..100));
        client.silent().await;
    });
}

#[test]
fn nothing_follows_a_response_whose_rest_cannot_be_read() {
    run(|| async {
        let (world, mut clients) = watchers_of_large_deletion(1).await;
        clients[0].chunk().await;
        world.store.lock().unwrap().broken = true;
        world.put("later", "v");

        assert_eq!(clients[0].next_or_end().await, None);
        assert!(clients[0].receiver.as_ref().unwrap().is_broken_off());
        settle().await;
        assert_eq!(world.publisher.statistics().watchers, 0);
    });
}

#[test]
fn a_revision_with_too_many_deliveries_is_not_matched_at_once() {
    run(|| async {
        let limits = WatchLimits { revision_deliveries: 50, ..WatchLimits::default() };
        let world = World::new(WatchConfig { limits, ..WatchConfig::default() });
        let mut clients: Vec<Client> = (0..40).map(|_| world.client()).collect();
        for client in &mut clients {
            client.watched(WatchCreateRequest { range_end: "z".into(), ..create("a") }).await;
        }

        world.apply(&["a", "b", "c"].map(|key| (key, Some("v"))));
        let queued_events = || world.publisher.statistics().pending_events;
        while queued_events() == 0 {
            tokio::task::yield_now().await;
        }
        assert!(queued_events() < 120, "the thread does other work in between");

        world.put("d", "v");
        for client in &mut clients {
            assert_eq!(mod_revisions(&client.events(4).await), [2, 2, 2, 3]);
        }
    });
}

//! Revisions with more events than one turn delivers, and with more bytes than one response takes.

use std::time::Duration;

use kvorum_api::etcdserverpb::{WatchCreateRequest, WatchResponse};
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
fn streams_take_turns_with_a_revision_that_would_multiply_the_threads_limit() {
    for deliveries_per_turn in [7, 1_000] {
        run(|| async {
            let limits = WatchLimits {
                deliveries_per_turn,
                outbox_bytes: 2_000,
                outbox_bytes_floor: 500,
                thread_bytes: 120_000,
                ..WatchLimits::default()
            };
            let world = World::new(WatchConfig { limits, ..WatchConfig::default() });
            let (names, value) = (Vec::from_iter((0..100).map(|number| format!("{number:04}"))), "v".repeat(1_000));
            world.apply(&Vec::from_iter(names.iter().map(|key| (&key[..], Some(&value[..])))));

            let mut clients: Vec<Client> = (0..10).map(|_| world.client()).collect();
            for client in &clients {
                client.watch(WatchCreateRequest { start_revision: 1, ..all_keys() });
                settle().await;
            }
            assert_eq!(world.publisher.statistics().pending_events, 300);

            let mut narrow = world.client();
            narrow.watch(WatchCreateRequest { start_revision: 1, ..create("0007") });
            assert!(narrow.next().await.created);
            assert_eq!(mod_revisions(&narrow.events(1).await), [2]);

            // Room arises both when a client leaves, and when it reads.
            clients.remove(0);
            for client in &mut clients {
                assert!(client.next().await.created);
                assert_eq!(mod_revisions(&client.events(100).await), [2; 100]);
            }
        });
    }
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

#[test]
fn only_the_watchers_for_which_a_revision_is_too_large_are_canceled() {
    run(|| async {
        let limits = WatchLimits { revision_bytes: 20_000, ..WatchLimits::default() };
        let world = World::new(WatchConfig { limits, ..WatchConfig::default() });
        world.store.lock().unwrap().values_per_read = Some(3);
        let names: Vec<String> = (0..100).map(|number| format!("{number:04}")).collect();
        let values: Vec<String> = names.iter().map(|name| name.repeat(250)).collect();
        world.apply(&names.iter().zip(&values).map(|(key, value)| (&key[..], Some(&value[..]))).collect::<Vec<_>>());

        let watch = async |range_end: &'static str, prev_kv| {
            let mut client = world.client();
            client.watch(WatchCreateRequest { range_end: range_end.into(), prev_kv, ..create("0") });
            assert!(client.next().await.created);
            client
        };
        let too_large = [watch("1", true).await, watch("1", true).await];
        let mut few_keys = watch("0010", true).await;
        let mut without_values = watch("1", false).await;
        world.apply_in_bulk(&names.iter().map(|key| (&key[..], None)).collect::<Vec<_>>());

        let events = without_values.next().await.events;
        assert_eq!(events.len(), 100);
        let previous = few_keys.next().await.events.into_iter().map(|event| event.prev_kv.unwrap().value);
        assert_eq!(previous.collect::<Vec<_>>(), values[..10]);
        for mut client in too_large {
            let response = client.next().await;
            assert!(response.canceled && response.events.is_empty());
            assert_eq!(response.compact_revision, events[0].kv.as_ref().unwrap().mod_revision + 1);
        }
    });
}

#[test]
fn threads_take_turns_with_a_revision_that_fits_into_memory_only_once() {
    for first_client_reads in [true, false] {
        run(|| async {
            let limits = WatchLimits { revision_bytes: 150_000, outbox_bytes: 5_000, ..WatchLimits::default() };
            let world = World::new(WatchConfig { limits, ..WatchConfig::default() });
            let threads = [(); 3].map(|()| world.other_thread());
            world.store.lock().unwrap().values_per_read = Some(3);
            let names: Vec<String> = (0..100).map(|number| format!("{number:04}")).collect();
            let value = "v".repeat(1_000);
            world.apply(&names.iter().map(|key| (&key[..], Some(&value[..]))).collect::<Vec<_>>());
            world.apply_in_bulk(&names.iter().map(|key| (&key[..], None)).collect::<Vec<_>>());

            let watch = |thread: &World, range_end: &'static str| {
                let client = thread.client();
                let range_end = range_end.into();
                client.watch(WatchCreateRequest { range_end, prev_kv: true, start_revision: 3, ..create("0") });
                client
            };
            let receive = async |mut client: Client, events: usize| {
                assert!(client.next().await.created);
                assert_eq!(client.next().await.events.len(), events);
            };
            let queued_events = async || {
                tokio::time::sleep(Duration::from_secs(1)).await;
                world.publisher.statistics().pending_events
            };

            let first = watch(&world, "1");
            assert_eq!(queued_events().await, 100);
            let [second, third, leaving] = threads.each_ref().map(|thread| watch(thread, "1"));
            assert_eq!(queued_events().await, 100, "the other threads wait");
            drop(leaving);
            receive(watch(&threads[2], "0010"), 10).await;

            if first_client_reads {
                receive(first, 100).await
            } else {
                drop(first)
            }
            assert_eq!(queued_events().await, 100, "one of the waiting threads continues");
            tokio::join!(receive(second, 100), receive(third, 100));
        });
    }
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

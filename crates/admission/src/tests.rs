use std::collections::BTreeSet;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::task::JoinHandle;

use super::*;
use crate::parameters::{LARGE_MESSAGE_BYTES_MIN, SMALL_WRITE_BYTES, STALL_TIME_MAX};

const MIB: usize = 1 << 20;

/// It leaves 176 MiB for calls, of which one flood is granted 88 MiB, and all together 110 MiB.
const PLAN: MemoryPlan = MemoryPlan { limit: (240_u64 << 20).div_ceil(7) * 8 };

fn budget() -> Arc<Budget> {
    Arc::new(Budget::new(PLAN, StoreMemory::default(), 2))
}

fn account() -> Rc<Account> {
    Accounts::new(&budget(), 0, BufferLimits::default()).open(None)
}

/// Runs a test with the accounts of two threads.
fn run(test: impl AsyncFnOnce([Rc<Accounts>; 2])) {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let budget = budget();
        let threads = [0, 1].map(|thread| Accounts::new(&budget, thread, BufferLimits::default()));
        for accounts in threads.clone() {
            tokio::task::spawn_local(Rc::clone(&accounts).serve());
            tokio::task::spawn_local(async move { while accounts.until_alert().await == Alert::Measure {} });
        }
        tokio::time::timeout(STALL_TIME_MAX, test(threads)).await.expect("no call waits for ever");
    });
}

async fn settle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// Takes a mebibyte at a time, as long as that needs no waiting.
fn fill(account: impl Fn() -> Rc<Account>) -> Vec<Charge> {
    std::iter::from_fn(|| account().grant(Pool::Memory, MIB).now_or_never()).collect()
}

#[test]
fn floods_leave_room_for_a_quiet_connection() {
    run(async |[accounts, _]| {
        let floods = [(); 3].map(|()| accounts.open(None));
        let held = floods.each_ref().map(|flood| fill(|| Rc::clone(flood)));
        assert_eq!(held.each_ref().map(Vec::len), [89, 17, 6]);

        let mut waiting = floods[0].grant(Pool::Memory, MIB);
        settle().await;
        assert!(accounts.open(None).has_room(Pool::Memory, MIB) && !floods[0].is_full());
        assert!((&mut waiting).now_or_never().is_none());
        drop(held);
        assert_eq!(waiting.await.bytes(), MIB);
    });
}

#[test]
fn memory_that_one_thread_frees_goes_to_the_next_address_on_another() {
    run(async |[first, second]| {
        let mut held = fill(|| first.open(None));
        assert_eq!((held.len(), fill(|| second.open(None)).len()), (89, 0));

        let grant = |address: &str| second.open(address.parse().ok()).grant(Pool::Memory, MIB);
        let waiting = ["10.0.0.1:1", "10.0.0.1:2", "10.0.0.2:1"].map(grant);
        settle().await;
        assert!(second.open(None).has_room(Pool::Memory, 10_000), "a small call passes the queue");

        held.truncate(89 - 2);
        held[0].set(MIB / 2);
        assert!(!first.open(None).has_room(Pool::Memory, MIB), "a large call does not");
        settle().await;
        assert_eq!(waiting.map(|grant| grant.now_or_never().is_some()), [true, false, true]);
    });
}

#[test]
fn a_grant_that_is_not_taken_goes_to_the_next_call() {
    run(async |[first, second]| {
        let mut held = fill(|| first.open(None));
        let [given_up, mut next] = [(); 2].map(|()| second.open(None).grant(Pool::Memory, MIB));
        held.pop();
        held[0].set(MIB / 2);
        settle().await;
        assert!((&mut next).now_or_never().is_none());

        drop(given_up);
        assert_eq!(next.await.bytes(), MIB);
    });
}

#[test]
fn many_threads_get_no_more_than_one() {
    let granted_mib = [1, 128].map(|threads| {
        let budget = Arc::new(Budget::new(PLAN, StoreMemory::default(), threads));
        let threads =
            Vec::from_iter((0..threads).map(|thread| Accounts::new(&budget, thread, BufferLimits::default())));
        let held = Vec::from_iter(threads.iter().flat_map(|accounts| fill(|| accounts.open(None))));
        held.len()
    });
    assert_eq!(granted_mib, [89, 89]);
}

#[test]
fn small_calls_touch_no_shared_counter() {
    let account = account();
    let _held = Pool::ALL.map(|pool| account.grant(pool, pool.small_holding_bytes()));
    assert_eq!(Pool::ALL.map(|pool| account.budget().granted(pool)), [0, 0]);
}

#[test]
fn the_table_has_at_most_25_parameters() {
    assert!(include_str!("parameters.rs").matches("\npub const ").count() <= 25);
}

#[test]
fn a_flood_of_one_size_lets_smaller_calls_pass() {
    run(async |[accounts, _]| {
        let mut held = Vec::new();
        for bytes in [MIB, 200_000, 30_000] {
            assert!(accounts.open(None).has_room(Pool::Memory, bytes), "{bytes} bytes");
            held.extend(std::iter::from_fn(|| accounts.open(None).grant(Pool::Memory, bytes).now_or_never()));
        }
        assert!(held.iter().map(Charge::bytes).sum::<usize>() <= 132 * MIB);
    });
}

#[test]
fn a_steady_flood_starves_neither_its_own_calls_nor_those_of_other_sizes() {
    for (pool, bytes) in [(Pool::Memory, 200_000), (Pool::Log, 10_000)] {
        run(async |[accounts, _]| {
            let grant = |bytes| accounts.open(None).grant(pool, bytes);
            let mut held = Vec::from_iter(std::iter::from_fn(|| grant(bytes).now_or_never()));
            let waiting = Vec::from_iter((0..10).map(|_| grant(bytes)));
            settle().await;
            assert_eq!([bytes / 2, 2 * bytes].map(|bytes| grant(bytes).now_or_never().is_some()), [true; 2]);

            held.truncate(held.len() - 20);
            settle().await;
            assert_eq!(waiting.into_iter().filter_map(FutureExt::now_or_never).count(), 10, "{pool:?}");
        });
    }
}

#[test]
fn any_number_of_small_holdings_leaves_room_for_a_larger_call() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    for pool in Pool::ALL {
        let grant = |bytes| accounts.open(None).grant(pool, bytes).now_or_never();
        let _held = Vec::from_iter((0..10_000).map(|_| grant(pool.small_holding_bytes()).expect("it never waits")));
        assert!(grant(100_000).is_some(), "{pool:?}");
    }
}

#[test]
fn a_full_log_takes_only_one_small_write_of_each_further_connection() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let _full = accounts.open(None).charge(Purpose::Log, 100 * MIB);
    let write_twice = |_| {
        let account = accounts.open(None);
        [(); 2].map(|()| account.grant(Pool::Log, SMALL_WRITE_BYTES).now_or_never())
    };
    let writes = Vec::from_iter((0..1_000).map(write_twice));

    // Connections with two writes form a class, which gets the floor of 274 KiB, and one unpublished block.
    assert_eq!([0, 1].map(|write| writes.iter().filter(|both| both[write].is_some()).count()), [1_000, 160]);
}

#[test]
fn grants_follow_the_measured_memory_and_the_limit() {
    run(async |[accounts, other]| {
        let account = accounts.open(None);
        for (limit, anonymous, expected) in
            [(256, 20, 81), (256, 196, 13), (256, 214, 4), (256, 300, 2), (512, 96, 185)]
        {
            let measured = Measurement { anonymous_bytes: anonymous << 20, ..Measurement::default() };
            account.budget().update(MemoryPlan { limit: limit << 20 }, &measured);
            [&accounts, &other].into_iter().for_each(|accounts| evict(accounts));
            assert_eq!(fill(|| accounts.open(None)).len(), expected);
        }
        assert!(account.has_room(Pool::Memory, 1000 * MIB), "no item is too large for ever");
    });
}

fn closing(account: &Account) -> Option<ClosingReason> {
    account.until_closed().now_or_never().map(|closing| closing.reason)
}

fn evict(accounts: &Accounts) {
    accounts.resume_reading(accounts.evict());
}

/// Lets twice [`STALL_TIME_MAX`] pass for a thread, in which one client moves `bytes_per_second`.
async fn is_closed_as_stalled(accounts: &Accounts, account: &Account, bytes_per_second: usize) -> bool {
    settle().await;
    for _ in 0..2 * STALL_TIME_MAX.as_secs() {
        account.record_moved(bytes_per_second);
        accounts.sweep(Duration::from_secs(1));
    }
    closing(account) == Some(ClosingReason::Stalled)
}

#[test]
fn a_stalled_connection_ends_only_if_others_wait() {
    run(async |[accounts, _]| {
        let held = fill(|| accounts.open("10.0.0.1:1".parse().ok()));
        let is_closed = |bytes_per_second| is_closed_as_stalled(&accounts, held[0].account(), bytes_per_second);
        assert!(!is_closed(0).await);
        let _waiting = accounts.open(None).grant(Pool::Memory, MIB);
        assert!(!is_closed(20_000).await);
        assert!(is_closed(10).await);
    });
}

#[test]
fn a_waiting_call_ends_a_long_stall_at_once_and_spares_a_short_one() {
    for (stall_seconds, expected) in [(4, None), (5, Some(ClosingReason::Stalled))] {
        run(async |[accounts, _]| {
            let held = fill(|| accounts.open("10.0.0.1:1".parse().ok()));
            (0..stall_seconds).for_each(|_| accounts.sweep(Duration::from_secs(1)));

            let _waiting = accounts.open(None).grant(Pool::Memory, MIB);
            settle().await;
            accounts.sweep(Duration::from_secs(1));
            assert_eq!(closing(held[0].account()), expected);
        });
    }
}

#[test]
fn a_connection_that_waits_for_the_disk_has_not_stalled() {
    run(async |[accounts, _]| {
        let mut held = fill(|| accounts.open("10.0.0.1:1".parse().ok()));
        let account = Rc::clone(held[0].account());
        let _waiting = accounts.open(None).grant(Pool::Memory, MIB);
        assert!(!held[0].hold_during(is_closed_as_stalled(&accounts, &account, 0)).await);
        assert!(is_closed_as_stalled(&accounts, &account, 0).await);
    });
}

#[test]
fn only_connections_that_hold_much_are_refused() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let mut held = [0, 48 * MIB, 4 * MIB, 1_000].map(|bytes| accounts.open(None).charge(Purpose::Call, bytes));
    let anonymous_bytes = PLAN.ceiling() - (171 << 20);
    let measured = Measurement { anonymous_bytes, connections: 20, ..Measurement::default() };
    held[0].account().budget().update(PLAN, &measured);
    for (flood_mib, refused) in [(98, 0), (99, 1), (111, 1), (112, 2), (171, 2), (0, 0)] {
        held[0].set(flood_mib * MIB);
        assert_eq!(held.iter().filter(|charge| charge.account().is_full()).count(), refused, "{flood_mib}");
    }
}

#[test]
fn waiting_calls_borrow_only_what_the_process_does_not_use() {
    let waiting = account().charge(Purpose::Call, 20 * MIB);
    let plan = MemoryPlan { limit: 256 << 20 };
    let store = StoreMemory { index_bytes: plan.index_max(0), ..StoreMemory::default() };
    for (anonymous_mib, is_refused) in [(180, false), (227, false), (228, true)] {
        let measured = Measurement { store, anonymous_bytes: anonymous_mib << 20, ..Measurement::default() };
        waiting.account().budget().update(plan, &measured);
        assert_eq!(waiting.account().is_full(), is_refused, "{anonymous_mib} MiB");
    }
}

#[test]
fn a_flood_does_not_get_the_calls_of_a_modest_connection_refused() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let held = [120 * MIB, 200_000].map(|bytes| accounts.open(None).charge(Purpose::Call, bytes));
    for (equals, expected) in [(10, [true, false]), (300, [true, true])] {
        let _crowd = Vec::from_iter((0..equals).map(|_| accounts.open(None).charge(Purpose::Call, 200_000)));
        measure(held[0].account().budget(), 0, 1_000, 235);
        assert_eq!(held.each_ref().map(|calls| calls.account().is_full()), expected, "{equals} of its size");
    }
}

#[test]
fn crowds_of_many_sizes_are_spared_no_more_than_one_crowd() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let sizes = (0..9).flat_map(|class| std::iter::repeat_n((70_000 + class) << class, 256 >> class));
    let held = Vec::from_iter(sizes.map(|bytes| accounts.open(None).charge(Purpose::Call, bytes)));
    let budget = held[0].account().budget();
    measure(budget, 0, 0, 235);
    let spared: usize = held.iter().filter(|calls| !calls.account().is_full()).map(Charge::bytes).sum();
    assert!((1..=budget.call_bytes() / 4).contains(&spared), "{spared} of {}", budget.call_bytes());
}

#[test]
fn waiting_requests_whose_bytes_have_not_arrived_get_no_more_than_the_plan() {
    let waiting = account().charge(Purpose::Call, 120 * MIB);
    measure(waiting.account().budget(), 0, 0, 30);
    assert_eq!(waiting.account().budget().free_for_calls(), 40 * MIB);
}

/// Each slow watcher counts the events that it shares with the others.
#[test]
fn replies_get_no_waiting_call_rejected_while_the_process_has_room() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let _unsent = Vec::from_iter((0..300).map(|_| accounts.open(None).charge(Purpose::Transfer, 250_000)));
    let import = accounts.open(None).charge(Purpose::Call, 24 * MIB);
    let small_import = accounts.open(None).charge(Purpose::Call, 550_000);
    for (anonymous_mib, is_rejected) in [(204, false), (235, true)] {
        measure(import.account().budget(), 100, 301, anonymous_mib);
        assert_eq!(import.account().is_full(), is_rejected, "{anonymous_mib} MiB");
        assert!(!small_import.account().is_full(), "{anonymous_mib} MiB");
    }
}

/// Tells the budget of a member with 256 MiB what was measured.
fn measure(budget: &Budget, index_mib: u64, connections: u64, anonymous_mib: u64) {
    let store = StoreMemory { index_bytes: index_mib << 20, ..StoreMemory::default() };
    let stream_bytes = budget.stream_bytes() as u64;
    let measured = Measurement {
        store,
        connections,
        stream_bytes,
        anonymous_bytes: anonymous_mib << 20,
        ..Measurement::default()
    };
    budget.update(MemoryPlan { limit: 256 << 20 }, &measured);
}

#[test]
fn watchers_do_not_get_memory_that_deleted_keys_have_not_returned() {
    let budget = budget();
    for (anonymous_mib, free_mib) in [(60, 104), (170, 38), (250, 16)] {
        measure(&budget, 40, 1, anonymous_mib);
        assert_eq!(budget.free_for_streams() / MIB, free_mib, "{anonymous_mib} MiB");
    }
}

#[test]
fn watchers_do_not_take_the_memory_of_calls_at_once() {
    let calls = account().charge(Purpose::Call, 30 * MIB);
    let _watchers = calls.account().charge(Purpose::Stream, 60 * MIB);
    measure(calls.account().budget(), 40, 1, 205);
    assert_eq!(calls.account().budget().free_for_streams(), 3 * MIB);
}

#[test]
fn a_flood_of_calls_stops_only_connections_with_very_many_watchers() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let flood = accounts.open(None).charge(Purpose::Call, 140 * MIB);
    let held = [MIB, 20 * MIB].map(|bytes| accounts.open(None).charge(Purpose::Stream, bytes));
    let budget = flood.account().budget();

    measure(budget, 0, 3, 235);
    assert_eq!(held.each_ref().map(|watchers| watchers.account().has_room_for_streams()), [true, false]);
    assert!(budget.used_share_of_streams() < 0.25, "the watchers are not what fills the memory");
}

#[test]
fn ordinary_programs_get_their_watches_beside_a_flood_but_not_without_end() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let flood = accounts.open(None).charge(Purpose::Stream, 100 * MIB);
    let budget = flood.account().budget();
    measure(budget, 130, 100, 235);
    assert_eq!(budget.free_for_streams(), 0);

    let watch_until_rejected = |_| {
        let mut watchers = accounts.open(None).charge(Purpose::Stream, 0);
        while watchers.account().has_room_for_streams() {
            watchers.set(watchers.bytes() + 1024);
        }
        watchers
    };
    let held = Vec::from_iter((0..40).map(watch_until_rejected));
    assert_eq!([0, 30, 39].map(|place| held[place].bytes() / 1024), [256, 256, 64]);
}

/// Sorts in steps of a mebibyte until that is rejected. Returns the mebibytes that were allowed.
fn sort(held: &mut Charge) -> (usize, SortRejection) {
    let grow = |mib| {
        held.set(mib * MIB);
        Some((mib - 1, held.check_sort(mib * MIB).err()?))
    };
    (1..).find_map(grow).expect("memory is finite")
}

#[test]
fn a_sort_loses_its_share_only_if_the_process_would_exceed_its_ceiling() {
    for (anonymous_mib, sort_mib) in [(20, 96), (120, 96), (200, 31)] {
        let mut held = account().charge(Purpose::Call, 0);
        measure(held.account().budget(), 0, 0, anonymous_mib);
        assert!(
            matches!(sort(&mut held), (mib, SortRejection::TooLarge { .. }) if mib == sort_mib),
            "{anonymous_mib} MiB"
        );
    }
}

#[test]
fn a_large_sort_leaves_room_for_a_smaller_one() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let _large = accounts.open(None).charge(Purpose::Call, 101 * MIB);
    assert!(matches!(sort(&mut accounts.open(None).charge(Purpose::Call, 0)), (45, SortRejection::Busy { .. })));
}

#[test]
fn the_index_gets_what_connections_and_the_allocator_leave() {
    let budget = budget();
    let cases = [
        ("an ordinary load", 100, 300, 180, 152),
        ("a full index", 168, 300, 190, 168),
        ("as many idle connections as are accepted", 107, 2_500, 208, 131),
        ("gaps in the allocator's pages", 130, 1, 230, 132),
        ("a program around the member", 1, 1, 250, 16),
    ];
    for (case, index_mib, connections, anonymous_mib, index_max_mib) in cases {
        measure(&budget, index_mib, connections, anonymous_mib);
        assert_eq!(budget.index_max() >> 20, index_max_mib, "{case}");
    }
}

#[test]
fn with_any_memory_reads_wait_before_their_connection_is_full() {
    let connection_bytes = crate::parameters::CONNECTION_BYTES_MAX;
    for limit_mib in [256, 512, 2_048, 8_192, 262_144] {
        let budget = Arc::new(Budget::new(MemoryPlan { limit: limit_mib << 20 }, StoreMemory::default(), 2));
        let account =
            Accounts::new(&budget, 0, BufferLimits { connection_bytes, ..BufferLimits::default() }).open(None);
        let mut reads = Vec::new();
        for number in 0..3_000 {
            assert!(!account.is_full(), "read {number} is rejected with {limit_mib} MiB");
            reads.push(account.grant(Pool::Memory, MIB));
        }
    }
}

#[test]
fn the_log_takes_no_more_than_the_leader_and_the_process_can_hold() {
    let budget = budget();
    for (of_leader, anonymous_mib, room_mib) in [(None, 0, 4), (Some(16), 0, 4), (Some(2), 0, 2), (None, 233, 1)] {
        let peers = PeerLimits { leader_log_window: of_leader.map(|mib| mib * MIB), ..PeerLimits::default() };
        let measured = Measurement { anonymous_bytes: anonymous_mib << 20, peers, ..Measurement::default() };
        budget.update(MemoryPlan { limit: 256 << 20 }, &measured);
        assert_eq!(budget.room(Pool::Log), room_mib * MIB);
    }
}

#[test]
fn a_large_member_admits_what_the_smallest_voter_can_hold() {
    let budget = budget();
    let cases = [
        ("an empty store", 0, 168, 7),
        ("less room, fewer writes in flight", 120, 168, 2),
        ("a full voter", 170, 168, 1),
        ("a voter that cannot be saved", 300, 800, 20),
    ];
    for (case, index_mib, index_max_mib, log_mib) in cases {
        let store = StoreMemory { index_bytes: index_mib << 20, ..StoreMemory::default() };
        let voters_index_max = PeerLimits::smallest_index([800 << 20, 168 << 20], store.index_bytes);
        let peers = PeerLimits { voters_index_max, ..PeerLimits::default() };
        budget.update(MemoryPlan { limit: 8 << 30 }, &Measurement { store, peers, ..Measurement::default() });
        assert_eq!((budget.index_max() >> 20, budget.room(Pool::Log) / MIB), (index_max_mib, log_mib), "{case}");
    }
}

#[test]
fn a_database_in_a_tmpfs_gets_what_the_process_leaves() {
    let budget = budget();
    let cases = [
        ("on a disk", None, 20, None),
        ("an empty file", Some(0), 20, Some(158)),
        ("a larger index", Some(50), 100, Some(78)),
        ("a file that has outgrown its share", Some(110), 100, Some(0)),
    ];
    for (case, database_mib, anonymous_mib, expected_mib) in cases {
        let file_bytes = database_mib.unwrap_or(0_u64) << 20;
        let store = StoreMemory { file_bytes, ..StoreMemory::default() };
        let files = FilesInMemory { bytes: (30 << 20) + file_bytes, has_database: database_mib.is_some() };
        let measured = Measurement { store, files, anonymous_bytes: anonymous_mib << 20, ..Measurement::default() };
        budget.update(MemoryPlan { limit: 256 << 20 }, &measured);
        assert_eq!(budget.database_file_max().map(|bytes| bytes >> 20), expected_mib, "{case}");
    }
}

#[test]
fn those_who_hold_most_are_evicted_only_in_danger_and_only_until_the_process_fits() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let hold = |purpose, mib| accounts.open("10.0.0.1:1".parse().ok()).charge(purpose, mib * MIB);
    let held = [(Purpose::Served, 30), (Purpose::Call, 9), (Purpose::Stream, 7), (Purpose::Transfer, 0)];
    let held = held.map(|(purpose, mib)| hold(purpose, mib));
    held[3].account().record_unread_events(0, 8 * MIB);
    let modest = hold(Purpose::Transfer, 3);

    for (anonymous_mib, expected) in
        [(240, [0, 0, 0, 0]), (241, [0, 1, 0, 0]), (252, [0, 1, 0, 1]), (999, [0, 1, 1, 1])]
    {
        measure(modest.account().budget(), 0, 5, anonymous_mib);
        if accounts.until_alert().now_or_never() == Some(Alert::Evict) {
            evict(&accounts);
        }

        let is_evicted = |charge: &Charge| closing(charge.account()) == Some(ClosingReason::Evicted);
        assert_eq!(held.each_ref().map(|charge| u8::from(is_evicted(charge))), expected, "{anonymous_mib} MiB");
        assert!(!is_evicted(&modest));
    }
}

#[test]
fn calls_of_an_ended_connection_do_not_satisfy_an_eviction() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let held = [30, 9].map(|mib| accounts.open("10.0.0.1:1".parse().ok()).charge(Purpose::Call, mib * MIB));
    held[0].account().record_end();
    measure(held[0].account().budget(), 0, 1, 241);
    evict(&accounts);
    assert_eq!(held.each_ref().map(|charge| closing(charge.account())), [None, Some(ClosingReason::Evicted)]);
}

#[test]
fn requests_are_dropped_only_while_calls_overfill_the_process() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let held = [8_000, 30_000].map(|bytes| accounts.open(None).charge(Purpose::Call, bytes));
    for (calls_mib, anonymous_mib, is_dropped) in [(50, 243, false), (50, 245, true), (5, 245, false), (50, 200, false)]
    {
        let others = accounts.open(None).charge(Purpose::Call, calls_mib * MIB);
        measure(others.account().budget(), 0, 3, anonymous_mib);
        assert_eq!(held.each_ref().map(|charge| charge.account().must_drop_request()), [false, is_dropped]);
    }
}

#[test]
fn many_small_holders_are_evicted_too_but_not_for_bytes_that_they_share() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let hold = |bytes| accounts.open("10.0.0.1:1".parse().ok()).charge(Purpose::Transfer, bytes);
    let (idle, held) = (hold(10_000), Vec::from_iter((0..5_000).map(|_| hold(60_000))));
    let budget = idle.account().budget();

    measure(budget, 0, 5_001, 90);
    assert!(!budget.is_exhausted());

    measure(budget, 0, 5_001, 244);
    evict(&accounts);
    let is_evicted = |charge: &&Charge| closing(charge.account()).is_some();
    assert_eq!((held.iter().filter(is_evicted).count(), is_evicted(&&idle)), (58, false));
}

#[test]
fn a_client_is_not_evicted_for_one_reply_beside_thousands_that_hold_a_little_less() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let hold = |bytes| accounts.open("10.0.0.1:1".parse().ok()).charge(Purpose::Transfer, bytes);
    let quiet = hold(30_000);
    let crowd = Vec::from_iter((0..1_300).map(|_| hold(15_000)));

    measure(quiet.account().budget(), 0, 1_301, 244);
    evict(&accounts);
    assert_eq!(closing(quiet.account()), None);
    assert_eq!(closing(crowd[1_299].account()), Some(ClosingReason::Evicted));
}

#[test]
fn the_newest_idle_connections_are_evicted_only_if_there_are_very_many_or_a_kill_is_near() {
    for (connections, used_mib, evicted) in [(300, 244, 0), (3_000, 244, 128), (300, 245, 139), (300, 400, 0)] {
        let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
        let idle = Vec::from_iter((0..connections).map(|_| accounts.open("10.0.0.1:1".parse().ok())));
        measure(idle[0].budget(), 0, connections, used_mib);
        evict(&accounts);
        assert_eq!(idle.iter().rev().map_while(|account| closing(account)).count(), evicted);
        assert!(idle.iter().all(|account| closing(account).is_none()));
    }
}

#[test]
fn evicted_connections_are_not_replaced_while_a_kill_is_near() {
    let budget = budget();
    measure(&budget, 0, 600, 230);
    for (used_mib, connections_max) in [(244, 600), (246, 32), (230, 600)] {
        budget.record_process(used_mib << 20);
        assert_eq!(budget.connections_max(), connections_max, "{used_mib} MiB");
    }
}

#[test]
fn a_connection_is_evicted_for_the_memory_that_its_burst_of_calls_has_left() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let idle = Vec::from_iter((0..100).map(|_| accounts.open("10.0.0.1:1".parse().ok())));
    idle[..50].iter().for_each(|account| account.record_accepted(512));
    measure(idle[0].budget(), 0, 100, 244);
    evict(&accounts);
    assert_eq!(Vec::from_iter((0..100).filter(|number| closing(&idle[*number]).is_some())), Vec::from_iter(38..50));
}

#[test]
fn memory_that_an_eviction_has_not_returned_causes_no_further_one() {
    let budget = budget();
    for (anonymous_mib, is_overrun) in [(243, true), (243, false), (241, false), (243, true), (100, false), (241, true)]
    {
        let before = budget.guard.overruns();
        measure(&budget, 0, 0, anonymous_mib);
        assert_eq!(budget.guard.overruns() > before, is_overrun, "{anonymous_mib} MiB");
    }
}

#[test]
fn a_silent_client_is_evicted_before_a_busy_one_that_holds_more() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let held = [6, 20].map(|mib| accounts.open("10.0.0.1:1".parse().ok()).charge(Purpose::Call, mib * MIB));
    for _ in 0..2 {
        accounts.sweep(Duration::from_secs(1));
        held[1].account().record_moved(1);
    }

    measure(held[0].account().budget(), 0, 2, 241);
    evict(&accounts);
    assert_eq!(held.each_ref().map(|charge| closing(charge.account())), [Some(ClosingReason::Evicted), None]);
}

#[test]
fn a_client_that_sends_far_ahead_is_evicted_before_one_whose_larger_requests_wait() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let held = [19, 7].map(|mib| accounts.open("10.0.0.1:1".parse().ok()).charge(Purpose::Call, mib * MIB));
    held[1].account().record_unread_requests(7 * MIB);
    measure(held[0].account().budget(), 0, 2, 241);
    evict(&accounts);
    assert_eq!(held.each_ref().map(|charge| closing(charge.account())), [None, Some(ClosingReason::Evicted)]);
}

#[test]
fn a_client_that_has_waited_for_its_reply_is_not_silent() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let [reader, watcher, flood] = [(); 3].map(|()| accounts.open("10.0.0.1:1".parse().ok()));
    let _calls = [reader.charge(Purpose::Call, 4_000), flood.charge(Purpose::Call, 20 * MIB)];
    for _ in 0..3 {
        accounts.sweep(Duration::from_secs(1));
        flood.record_moved(1);
    }
    let _reply = reader.charge(Purpose::Transfer, 30_000);
    watcher.record_unread_events(0, 30_000);

    measure(flood.budget(), 0, 3, 241);
    evict(&accounts);
    assert_eq!([reader, watcher, flood].map(|account| closing(&account).is_some()), [false, false, true]);
}

/// Opens connections that hold these bytes, oldest first. Returns the sizes of those that an overrun of 12 MiB closes.
fn evicted_sizes(crowds: &[(usize, Purpose, usize)]) -> BTreeSet<usize> {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let holdings = crowds.iter().flat_map(|&(count, purpose, bytes)| std::iter::repeat_n((purpose, bytes), count));
    let hold = |(purpose, bytes)| accounts.open("10.0.0.1:1".parse().ok()).charge(purpose, bytes);
    let held = Vec::from_iter(holdings.map(hold));

    measure(held[0].account().budget(), 0, held.len() as u64, 244);
    evict(&accounts);
    held.iter().filter(|charge| closing(charge.account()).is_some()).map(Charge::bytes).collect()
}

#[test]
fn a_crowd_is_evicted_before_clients_of_other_sizes_that_hold_less_together() {
    let crowd = (1_300, Purpose::Transfer, 20_000);
    let others = [
        ("an import", (1, Purpose::Call, 3 * MIB)),
        ("newer clients with one put each", (150, Purpose::Call, 11_000)),
        ("a client with 2,000 watchers", (1, Purpose::Stream, 800_000)),
    ];
    for (case, other) in others {
        assert_eq!(evicted_sizes(&[crowd, other]), [20_000].into(), "{case}");
    }
}

#[test]
fn a_new_client_is_not_evicted_for_the_watchers_of_a_crowd() {
    assert_eq!(evicted_sizes(&[(150, Purpose::Stream, 200_000), (1, Purpose::Call, 17_000)]), [200_000].into());
}

#[test]
fn a_client_that_holds_very_much_is_evicted_before_a_crowd() {
    assert_eq!(evicted_sizes(&[(1, Purpose::Stream, 7 * MIB), (1_300, Purpose::Call, 70_000)]), [7 * MIB].into());
}

async fn read(account: &Account) {
    poll_fn(|context| account.poll_may_read(context)).await;
}

#[test]
fn after_an_overrun_each_thread_reads_again_once_it_has_evicted() {
    run(async |threads| {
        let accounts = threads.each_ref().map(|accounts| accounts.open(None));
        measure(accounts[0].budget(), 0, 2, 241);
        let reads = accounts.map(|account| tokio::task::spawn_local(async move { read(&account).await }));
        for (thread, expected) in threads.iter().zip([[false, false], [true, false]]) {
            settle().await;
            assert_eq!(reads.each_ref().map(JoinHandle::is_finished), expected);
            assert_eq!(thread.until_alert().await, Alert::Evict);
            evict(thread);
        }
        settle().await;
        assert!(reads.iter().all(JoinHandle::is_finished));
    });
}

#[test]
fn calls_that_were_accepted_before_an_overrun_go_on_only_after_the_eviction() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let account = accounts.open(None);
    let may_take = || account.until_may_take().now_or_never().is_some();
    assert!(may_take());
    measure(account.budget(), 0, 1, 241);
    assert!(!may_take());
    evict(&accounts);
    assert!(may_take());
}

#[test]
fn a_thread_that_reads_often_finds_an_overrun_by_itself() {
    let account = account();
    measure(account.budget(), 0, 0, 180);

    // Each thread may fill a quarter of the 60 MiB that seem to be free. Each read counts as a connection.
    assert_eq!((1..).find(|_| account.record_read(1)), Some(320));
    account.budget().record_process(241 << 20);
    assert!(read(&account).now_or_never().is_none());
}

#[test]
fn the_growth_of_the_store_counts_before_the_next_measurement() {
    let budget = budget();
    measure(&budget, 100, 0, 220);
    for (index_mib, overruns) in [(120, 0), (121, 1)] {
        budget.record_store(StoreMemory { index_bytes: index_mib << 20, ..StoreMemory::default() });
        assert_eq!(budget.guard.overruns(), overruns, "{index_mib} MiB");
    }
}

#[test]
fn cached_values_give_way_first() {
    let (budget, plan) = (budget(), MemoryPlan { limit: 512 << 20 });
    let store = StoreMemory { value_bytes: 64 << 20, ..StoreMemory::default() };
    for (anonymous_mib, values_mib, is_overrun) in
        [(100, 320, false), (488, 56, false), (500, 40, true), (560, 0, true)]
    {
        let measured = Measurement { store, anonymous_bytes: anonymous_mib << 20, ..Measurement::default() };
        let before = budget.guard.overruns();
        budget.update(plan, &measured);
        assert_eq!(measured.value_bytes_max(plan) >> 20, values_mib);
        assert_eq!(budget.guard.overruns() > before, is_overrun);
    }
}

#[test]
fn a_modest_read_passes_large_ones_beside_a_full_index() {
    run(async |[accounts, _]| {
        let large = [(); 2].map(|()| accounts.open(None).charge(Purpose::Transfer, MIB));
        let _waiting = accounts.open(None).charge(Purpose::Call, 20 * MIB);
        measure(large[0].account().budget(), 144, 300, 220);
        assert!(!accounts.open(None).has_room(Pool::Memory, MIB));
        assert!(accounts.open(None).has_room(Pool::Memory, 60_000));
    });
}

#[test]
fn the_cap_of_a_connection_falls_as_its_thread_fills() {
    let limits = BufferLimits { connection_bytes: 2 * MIB, thread_bytes: 3 * MIB, connection_bytes_floor: MIB };
    let accounts = Accounts::new(&budget(), 0, limits);
    for (of_others, cap) in [(0, 2 * MIB), (3 * MIB, MIB), (6 * MIB, LARGE_MESSAGE_BYTES_MIN)] {
        let _others = accounts.open(None).charge(Purpose::Transfer, of_others);
        let is_full = |bytes| accounts.open(None).charge(Purpose::Call, bytes).account().is_full();
        assert_eq!([cap - 1, cap].map(is_full), [false, true]);
    }
}

#[test]
fn only_freed_memory_counts_as_stranded() {
    let mut stranded = Stranded::default();
    let steps = [
        ("a burst, or a program around the member", 140, 250, 0),
        ("most keys are gone, but no page is free", 15, 150, 125),
        ("longer keys take new pages", 55, 190, 125),
        ("keys of the old length fill the gaps", 155, 190, 35),
        ("all pages are returned", 0, 5, 5),
    ];
    for (step, index_mib, anonymous_mib, expected_mib) in steps {
        let store = StoreMemory { index_bytes: index_mib << 20, ..StoreMemory::default() };
        let measured = Measurement { store, anonymous_bytes: anonymous_mib << 20, ..Measurement::default() };
        assert_eq!(stranded.update(&measured, 0) >> 20, expected_mib, "{step}");
    }
}

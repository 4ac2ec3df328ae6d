use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use kvorum_config::limits::BufferLimits;
use kvorum_config::memory::MemoryPlan;
use kvorum_store::Resident;

use super::*;
use crate::limits::{LARGE_MESSAGE_BYTES_MIN, STALL_TIME_MAX};

const MIB: usize = 1 << 20;

/// It leaves 176 MiB for calls, of which 88 MiB are granted.
const PLAN: MemoryPlan = MemoryPlan { limit: (240_u64 << 20).div_ceil(7) * 8 };

fn budget() -> Arc<Budget> {
    Arc::new(Budget::new(PLAN, Resident::default(), 2))
}

impl Account {
    pub fn for_test() -> Rc<Self> {
        Accounts::new(&budget(), 0, BufferLimits::default()).open(None)
    }
}

/// Runs a test with the accounts of two threads.
fn run(test: impl AsyncFnOnce([Rc<Accounts>; 2])) {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let budget = budget();
        let threads = [0, 1].map(|thread| Accounts::new(&budget, thread, BufferLimits::default()));
        threads.iter().for_each(|accounts| drop(tokio::task::spawn_local(Rc::clone(accounts).serve())));
        test(threads).await;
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
        assert_eq!(held.each_ref().map(Vec::len), [59, 20, 7]);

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
        let certain = fill(|| second.open(None));
        assert_eq!((held.len(), certain.len()), (88, 12));

        let grant = |address: &str| second.open(address.parse().ok()).grant(Pool::Memory, MIB);
        let waiting = ["10.0.0.1:1", "10.0.0.1:2", "10.0.0.2:1"].map(grant);
        settle().await;
        assert!(second.open(None).has_room(Pool::Memory, 10_000), "a small call passes the queue");
        held.truncate(88 - 12 - 2);
        settle().await;
        assert_eq!(waiting.map(|grant| grant.now_or_never().is_some()), [true, false, true]);
    });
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
fn grants_follow_the_measured_memory_and_the_limit() {
    run(async |[accounts, _]| {
        let account = accounts.open(None);
        for (limit, anonymous, expected) in [(256, 96, 80), (256, 196, 30), (256, 300, 10), (512, 96, 192)] {
            let measured = Measurement { anonymous_bytes: anonymous << 20, ..Measurement::default() };
            account.budget().update(MemoryPlan { limit: limit << 20 }, &measured);
            assert_eq!(fill(|| accounts.open(None)).len(), expected);
        }
        assert!(account.has_room(Pool::Memory, 1000 * MIB), "no item is too large for ever");
    });
}

#[test]
fn a_stalled_connection_ends_only_if_others_wait() {
    run(async |[accounts, _]| {
        let held = fill(|| accounts.open(None));
        let is_closed = async |moved_bytes| {
            let client = async {
                for _ in 0..4 {
                    accounts.report();
                    tokio::time::sleep(STALL_TIME_MAX / 2).await;
                    held[0].account().record_moved(moved_bytes);
                }
            };
            tokio::select! {
                _ = held[0].account().until_stalled() => true,
                () = client => false,
            }
        };
        assert!(!is_closed(0).await);
        let _waiting = accounts.open(None).grant(Pool::Memory, MIB);
        assert!(!is_closed(100_000).await);
        assert!(is_closed(10).await);
    });
}

#[test]
fn a_connection_that_waits_for_the_disk_has_not_stalled() {
    run(async |[accounts, _]| {
        let mut held = fill(|| accounts.open(None));
        let account = Rc::clone(held[0].account());
        let _waiting = accounts.open(None).grant(Pool::Memory, MIB);
        let is_closed = async || {
            let mut closed = Box::pin(account.until_stalled());
            for _ in 0..4 {
                accounts.report();
                if tokio::time::timeout(STALL_TIME_MAX, &mut closed).await.is_ok() {
                    return true;
                }
            }
            false
        };
        assert!(!held[0].hold_during(is_closed()).await);
        assert!(is_closed().await);
    });
}

#[test]
fn only_connections_that_hold_much_are_refused() {
    let accounts = Accounts::new(&budget(), 0, BufferLimits::default());
    let mut held = [0, 4 * MIB, 1_000].map(|bytes| accounts.open(None).charge(Purpose::Call, bytes));
    held[0].account().budget().update(PLAN, &Measurement { anonymous_bytes: PLAN.reserve(), ..Measurement::default() });
    for (flood_mib, refused) in [(137, 0), (138, 1), (170, 1), (172, 2), (0, 0)] {
        held[0].set(flood_mib * MIB);
        assert_eq!(held.iter().filter(|charge| charge.account().is_full()).count(), refused, "{flood_mib}");
    }
}

#[test]
fn waiting_calls_borrow_only_what_the_process_does_not_use() {
    let waiting = Account::for_test().charge(Purpose::Call, 20 * MIB);
    let plan = MemoryPlan { limit: 256 << 20 };
    let store = Resident { index_bytes: plan.index_max(), ..Resident::default() };
    for (anonymous_mib, is_refused) in [(180, false), (203, false), (204, true)] {
        let measured = Measurement { store, anonymous_bytes: anonymous_mib << 20, ..Measurement::default() };
        waiting.account().budget().update(plan, &measured);
        assert_eq!(waiting.account().is_full(), is_refused, "{anonymous_mib} MiB");
    }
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
        let store = Resident { index_bytes: index_mib << 20, ..Resident::default() };
        let measured = Measurement { store, anonymous_bytes: anonymous_mib << 20, ..Measurement::default() };
        assert_eq!(stranded.update(&measured, 0) >> 20, expected_mib, "{step}");
    }
}

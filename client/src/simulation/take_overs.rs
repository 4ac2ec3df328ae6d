//! Tests that a session from a saved lease takes over the keys of a dead process, and never those of a running one.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::cluster::Fault;
use super::restarts::{Crash, Recipe, SECOND, TTL, soon};
use super::{below, for_each_seed, pause_below};
use crate::recipes::barrier::DoubleBarrier;
use crate::recipes::lock::Lock;
use crate::recipes::mutex::Mutex;
use crate::recipes::rwlock::RwLock;
use crate::recipes::session::Session;
use crate::{ErrorKind, method};

const TTLS_SECONDS: [u64; 7] = [2, 3, 4, 5, 10, 60, 300];

fn ttls() -> impl Iterator<Item = Duration> {
    TTLS_SECONDS.into_iter().map(Duration::from_secs)
}

/// Short leases on slow links need more samples.
fn take_over_time_max(crash: &Crash, ttl: Duration) -> Duration {
    let is_near = crash.cluster.state().renewal_time.is_zero();
    (3 * ttl).max(if is_near { 12 * SECOND } else { 60 * SECOND })
}

/// A crash whose renewals take up to a small share of the TTL.
fn distant_crash(ttl: Duration) -> Crash {
    let crash = Crash::with_ttl(ttl);
    let renewal_time_max = (ttl / 25).min(SECOND / 3);
    crash.cluster.state().renewal_time = renewal_time_max * below(5) as u32 / 4;
    crash
}

/// Go's client renews at the first of its half-second ticks after a third of the TTL.
fn go_period(ttl: Duration) -> Duration {
    SECOND / 2 * (ttl.as_millis() as u32 / 1_500 + 1) + Duration::from_millis(2)
}

/// Renews as another process, until `call` has waited for `time`.
async fn assert_waits_beside_renewer(crash: &Crash, period: Duration, time: Duration, call: impl Future) {
    let renewer = async {
        pause_below(period.as_millis() as u64).await;
        loop {
            crash.cluster.state().store.renew(crash.lease.0);
            sleep(period).await;
        }
    };
    tokio::select! {
        biased;
        waited = timeout(time, call) => assert!(waited.is_err(), "both processes hold the lock; period {period:?}"),
        () = renewer => {}
    }
}

#[test]
fn a_restarted_program_gets_its_lock_with_a_new_token_at_any_ttl() {
    for_each_seed(async || {
        for ttl in ttls() {
            let (crash, recipe) = (distant_crash(ttl), Recipe::any());
            let old_token = (0..=below(3)).map(|_| crash.leave(recipe.blocking_prefix())).max().unwrap();
            let began = Instant::now();
            let session = crash.restart().await;

            let token =
                timeout(take_over_time_max(&crash, ttl), recipe.pass(&session)).await.expect("it waits").unwrap();
            assert!(began.elapsed() >= 2 * ttl, "a paused holder may still count on its lease of {ttl:?}");
            assert!(token > old_token && !session.is_lost());
            assert_eq!(crash.keys(), 0);
        }
    });
}

/// TTLs in seconds, and round trips in milliseconds near the longest that samples accept.
const FAR_LINKS: [(u64, u64); 6] = [(2, 110), (3, 300), (4, 550), (5, 300), (5, 690), (10, 1_400)];

/// Far links need up to a hundred samples.
const FAR_TAKE_OVER_TIME_MAX: Duration = Duration::from_secs(280);

fn far_crashes() -> impl Iterator<Item = (Crash, Duration)> {
    FAR_LINKS.into_iter().map(|(ttl_seconds, round_trip_milliseconds)| {
        let ttl = Duration::from_secs(ttl_seconds);
        let crash = Crash::with_ttl(ttl);
        crash.cluster.state().renewal_time = Duration::from_millis(round_trip_milliseconds);
        crash.leave("name/");
        (crash, ttl)
    })
}

#[test]
fn a_far_program_gets_its_lock_once_the_holder_has_died() {
    for_each_seed(async || {
        for (crash, ttl) in far_crashes() {
            let session = crash.restart().await;
            let mut pass = pin!(Recipe::Lock.pass(&session));
            assert_waits_beside_renewer(&crash, go_period(ttl), FAR_TAKE_OVER_TIME_MAX, &mut pass).await;

            timeout(FAR_TAKE_OVER_TIME_MAX, pass).await.unwrap_or_else(|_| panic!("it waits at {ttl:?}")).unwrap();
            assert!(!session.is_lost());
        }
    });
}

#[test]
fn a_far_program_that_waits_for_a_running_holder_outlasts_stalls() {
    for_each_seed(async || {
        let (ttl, round_trip, stall) = (5 * SECOND, SECOND * 6 / 10, SECOND * 3 / 2);
        let crash = Crash::with_ttl(ttl);
        crash.cluster.state().renewal_time = round_trip;
        crash.leave("name/");
        let session = crash.restart().await;
        let mut pass = pin!(Recipe::Lock.pass(&session));
        for renewal_time in [round_trip, round_trip + stall].repeat(4) {
            crash.cluster.state().renewal_time = renewal_time;
            let time = if renewal_time == round_trip { 2 * ttl } else { SECOND };
            assert_waits_beside_renewer(&crash, SECOND, time, &mut pass).await;
        }
        assert!(!session.is_lost());
    });
}

#[test]
fn two_far_processes_that_both_take_samples_notice_each_other() {
    for_each_seed(async || {
        for (crash, ttl) in far_crashes() {
            let (one, two) = tokio::join!(biased; crash.restart(), crash.restart());
            let passes = async { tokio::join!(biased; Recipe::Lock.pass(&one), Recipe::Lock.pass(&two)) };
            let mut passes = pin!(passes);
            assert!(timeout(FAR_TAKE_OVER_TIME_MAX, &mut passes).await.is_err(), "{ttl:?}");
            assert_eq!((crash.keys(), one.is_lost(), two.is_lost()), (3, false, false));
        }
    });
}

#[test]
fn a_running_process_keeps_its_lock_until_it_dies() {
    for_each_seed(async || {
        for ttl in ttls().filter(|ttl| *ttl <= TTL) {
            let (crash, recipe) = (distant_crash(ttl), Recipe::any());
            crash.leave(recipe.blocking_prefix());
            let session = crash.restart().await;
            let mut pass = pin!(recipe.pass(&session));

            for period in [ttl / 3, go_period(ttl)] {
                assert_waits_beside_renewer(&crash, period, take_over_time_max(&crash, ttl) + ttl, &mut pass).await;
            }
            assert_eq!(crash.keys(), 2);
            timeout(ttl + take_over_time_max(&crash, ttl), pass).await.expect("it waits").unwrap();
        }
    });
}

/// Both start at the same moment, and a broken connection brings their renewals into step again.
#[test]
fn two_processes_that_both_take_samples_notice_each_other() {
    for_each_seed(async || {
        for ttl in ttls().filter(|ttl| *ttl < TTL) {
            let crash = distant_crash(ttl);
            crash.leave("name/");
            let (one, two) = tokio::join!(biased; crash.restart(), crash.restart());
            let mut passes = pin!(async { tokio::join!(biased; Recipe::Lock.pass(&one), Recipe::Lock.pass(&two)) });
            for _ in 0..2 {
                assert!(timeout(take_over_time_max(&crash, ttl), &mut passes).await.is_err(), "{ttl:?}");
                crash.cluster.break_connections();
            }
            assert_eq!((crash.keys(), one.is_lost(), two.is_lost()), (3, false, false));
        }
    });
}

#[test]
fn sessions_of_one_client_do_not_hinder_each_other() {
    for_each_seed(async || {
        let crash = Crash::new();
        let old_token = crash.leave("name/").max(crash.leave("other/"));
        let one = crash.restart().await;
        let two = Session::from_lease(one.client(), crash.lease).await.unwrap();
        let locks = [Lock::new(&one, "name"), Lock::new(&two, "other")];
        let both = async { tokio::try_join!(biased; locks[0].lock(), locks[1].lock()) };
        let guards = timeout(8 * TTL, both).await.expect("they wait").unwrap();
        assert!(guards.0.revision().min(guards.1.revision()) > old_token);
    });
}

#[test]
fn repeated_tries_and_cancelled_calls_get_the_lock_and_further_locks_follow_at_once() {
    for_each_seed(async || {
        let crash = Crash::new();
        let old_token = crash.leave("name/");
        crash.leave("second/");
        crash.leave("much later/");
        let session = crash.restart().await;
        let (lock, began, only_tries) = (Lock::new(&session, "name"), Instant::now(), below(2) == 0);
        let guard = loop {
            assert!(began.elapsed() < 3 * TTL);
            let patience = Duration::from_millis(below(40) as u64);
            let attempt = if only_tries {
                soon(lock.try_lock()).await
            } else {
                timeout(patience, lock.lock()).await.ok().map(Result::unwrap)
            };
            match attempt {
                Some(guard) => break guard,
                None => sleep(SECOND).await,
            }
        };
        assert!(began.elapsed() >= 2 * TTL && guard.revision() > old_token);
        let _second = soon(Lock::new(&session, "second").lock()).await;

        // By now, the evidence is outdated.
        sleep(TTL).await;
        assert_waits_beside_renewer(&crash, TTL / 3, 4 * TTL, Lock::new(&session, "much later").lock()).await;
    });
}

#[test]
fn a_rival_that_has_waited_comes_first_and_no_dead_reader_stays_in_its_way() {
    for_each_seed(async || {
        let crash = Crash::new();
        crash.leave("name/read/");
        let session = crash.restart().await;
        soon(Recipe::Read.pass(&session)).await;

        let rival = Session::new(&crash.cluster.client(), 60).await.unwrap();
        let lock = RwLock::new(&rival, "name");
        let mut write = pin!(lock.write());
        assert!(timeout(TTL, &mut write).await.is_err());
        let mut read = pin!(Recipe::Read.pass(&session));
        assert!(timeout(3 * TTL, &mut read).await.is_err());
        let rivals_token = soon(write).await.revision();
        assert!(soon(read).await > rivals_token);
    });
}

#[test]
fn keys_of_the_lock_service_of_this_process_and_of_other_names_stay() {
    for_each_seed(async || {
        let crash = Crash::new();
        let services_token = crash.leave_named_after_lease("service/");
        let closed = crash.on_lease().await;
        soon(Lock::new(&closed, "detached").lock()).await.detach();
        closed.close().await.unwrap();
        crash.leave("nested/name/");
        crash.leave("unused/");
        crash.leave("name/");

        let session = crash.restart().await;
        crash.leave("later/");
        let names = ["service", "detached", "nested", "later"];
        for _ in 0..2 {
            for name in names {
                assert!(Lock::new(&session, name).try_lock().await.unwrap().is_none(), "{name}");
            }
            Recipe::Lock.pass(&session).await.unwrap();
        }
        sleep(4 * TTL).await;
        assert_eq!(crash.keys(), 5);

        // As in Go, the key that is named after the lease is the session's own in a mutex.
        assert_eq!(soon(Mutex::new(&session, "service").lock()).await.revision(), services_token);
    });
}

#[test]
fn samples_end_when_the_holder_unlocks() {
    for_each_seed(async || {
        let crash = Crash::new();
        let key = "name/000000000000000047110";
        crash.leave_key(key.to_owned());
        let session = crash.restart().await;
        let mut pass = pin!(Recipe::Lock.pass(&session));
        assert_waits_beside_renewer(&crash, TTL / 3, TTL, &mut pass).await;
        crash.cluster.change(|state| state.store.delete(key.into()));
        soon(pass).await;

        crash.leave_key(key.to_owned());
        sleep(TTL).await;
        crash.cluster.state().calls.clear();
        sleep(4 * TTL).await;
        assert!(!crash.cluster.state().calls.contains_key(method::LEASE_TIME_TO_LIVE.path));
        assert_eq!(crash.keys(), 1);
    });
}

#[test]
fn a_key_that_is_regained_during_its_take_over_stays() {
    for_each_seed(async || {
        let crash = Crash::new();
        let token = crash.leave("name/");
        let session = crash.restart().await;
        let lock = Lock::new(&session, "name");
        assert!(timeout(TTL, lock.lock()).await.is_err());
        session.regain().await.unwrap();
        let guard = soon(lock.lock()).await;
        assert_eq!(guard.revision(), token);
        assert!(timeout(4 * TTL, guard.lost()).await.is_err());
    });
}

#[test]
fn a_take_over_and_its_session_outlast_the_failure_of_a_member() {
    for_each_seed(async || {
        let ttl = [5, 10, 60][below(3)] * SECOND;
        let crash = Crash::with_ttl(ttl);
        crash.leave("name/");
        let session = crash.restart().await;
        let failure = async {
            pause_below(5 * ttl.as_millis() as u64 / 2).await;
            crash.cluster.change(|state| {
                state.raft_term += 1;
                state.store.renew_all();
            });
            crash.cluster.suffer(Fault::any()).await;
        };
        let (passed, ()) = tokio::join!(biased; timeout(6 * ttl + 30 * SECOND, Recipe::Lock.pass(&session)), failure);
        passed.expect("it waits").unwrap();
        assert!(!session.is_lost());
    });
}

#[test]
fn the_remaining_time_from_a_deposed_leader_is_no_evidence() {
    for_each_seed(async || {
        let crash = Crash::new();
        crash.leave("name/");
        crash.cluster.change(|state| (state.raft_term, state.stale_time_to_live) = (2, Some((0, 1))));
        let session = crash.restart().await;
        assert_waits_beside_renewer(&crash, TTL / 3, 5 * TTL, Recipe::Lock.pass(&session)).await;
    });
}

#[test]
fn slow_renewals_now_and_then_do_not_prevent_a_take_over() {
    for_each_seed(async || {
        let crash = Crash::with_ttl(2 * SECOND);
        crash.leave("name/");
        let session = crash.restart().await;
        let link = async {
            for (renewal_milliseconds, seconds) in [(50, 8), (200, 2)].into_iter().cycle() {
                crash.cluster.state().renewal_time = Duration::from_millis(renewal_milliseconds);
                sleep(seconds * SECOND).await;
            }
        };
        tokio::select! {
            biased;
            passed = timeout(40 * SECOND, Recipe::Lock.pass(&session)) => assert!(passed.expect("it waits").is_ok()),
            () = link => {}
        }
    });
}

#[test]
fn without_usable_samples_the_call_waits_and_the_session_lasts() {
    for_each_seed(async || {
        for (ttl, renewal_time) in [(SECOND, Duration::ZERO), (2 * SECOND, SECOND * 9 / 10), (6 * SECOND, 2 * SECOND)] {
            let crash = Crash::with_ttl(ttl);
            crash.cluster.state().renewal_time = renewal_time;
            crash.leave("name/");
            let session = crash.restart().await;
            assert!(timeout(60 * SECOND, Recipe::Lock.pass(&session)).await.is_err(), "{ttl:?}");
            assert!(!session.is_lost());
        }
    });
}

#[test]
fn a_double_barrier_counts_a_running_participant_but_no_dead_one() {
    for_each_seed(async || {
        let running = Crash::new();
        running.leave("name/waiters/");
        let session = running.restart().await;
        let _renewed = running.cluster.client().lease().hold_existing(running.lease).await.unwrap();
        let barrier = DoubleBarrier::new(&session, "name", 2);
        let _inside = timeout(2 * TTL, barrier.enter()).await.expect("it waits").unwrap();
        assert_eq!(running.keys(), 2);

        let dead = Crash::new();
        dead.leave("name/waiters/");
        let session = dead.restart().await;
        let barrier = DoubleBarrier::new(&session, "name", 2);
        let mut first = pin!(barrier.enter());
        assert!(timeout(4 * TTL, &mut first).await.is_err(), "the participant has met its dead predecessor");
        let _both = soon(async { tokio::try_join!(biased; first, barrier.enter()) }).await;
        assert_eq!(dead.keys(), 2);
        assert_eq!(barrier.enter().await.unwrap_err().kind(), ErrorKind::BarrierFull);
    });
}

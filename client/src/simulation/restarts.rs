//! Tests that a program regains its locks on a saved lease, and that waiting calls last as long as their session.

use std::pin::pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kvorum_api::etcdserverpb::PutRequest;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, ClusterState};
use super::{below, for_each_seed, pause_below};
use crate::backoff::random;
use crate::recipes::barrier::DoubleBarrier;
use crate::recipes::election::Election;
use crate::recipes::lock::Lock;
use crate::recipes::mutex::Mutex;
use crate::recipes::rwlock::RwLock;
use crate::recipes::session::Session;
use crate::{ErrorKind, LeaseId, Result, method};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const TTL: Duration = Duration::from_secs(60);

/// A cluster with a lease whose process has died.
pub(super) struct Crash {
    pub(super) cluster: Cluster,
    pub(super) lease: LeaseId,
}

impl Crash {
    pub(super) fn new() -> Self {
        Self::with_ttl(TTL)
    }

    pub(super) fn with_ttl(ttl: Duration) -> Self {
        // Reservations of keys are global, so tests that run in one process need different leases.
        static NEXT_LEASE: AtomicI64 = AtomicI64::new(0x7000_0000);
        let crash = Self { cluster: Cluster::start(), lease: LeaseId(NEXT_LEASE.fetch_add(1, Ordering::Relaxed)) };
        crash.cluster.state().store.grant(crash.lease.0, ttl.as_secs() as i64);
        crash
    }

    /// Writes a key as the dead process did, and returns its revision.
    pub(super) fn leave_key(&self, key: String) -> i64 {
        let put = PutRequest { key: key.into(), value: "dead".into(), lease: self.lease.0, ..PutRequest::default() };
        self.cluster.change(|state| state.store.put(put)).unwrap();
        self.cluster.state().store.revision
    }

    /// Leaves a key that is named as by this library, or by Go's `recipe`.
    pub(super) fn leave(&self, prefix: &str) -> i64 {
        self.leave_key(match below(3) {
            0 => format!("{prefix}{:020}0", random()),
            1 => format!("{prefix}{:020}", random()),
            _ => format!("{prefix}17{:017}", random() >> 8),
        })
    }

    /// Leaves a key that is named as by Go's `concurrency`, and by the Lock and Election services.
    pub(super) fn leave_named_after_lease(&self, prefix: &str) -> i64 {
        self.leave_key(format!("{prefix}{}", self.lease))
    }

    pub(super) fn keys(&self) -> usize {
        self.cluster.state().store.keys_of(self.lease.0).len()
    }

    pub(super) async fn on_lease(&self) -> Session {
        Session::on_lease(&self.cluster.client(), self.lease).await.unwrap()
    }

    pub(super) async fn restart(&self) -> Session {
        Session::from_lease(&self.cluster.client(), self.lease).await.unwrap()
    }

    async fn regain(&self) -> Session {
        let session = if below(2) == 0 { self.restart().await } else { self.on_lease().await };
        session.regain().await.unwrap();
        session
    }
}

pub(super) async fn soon<T>(call: impl Future<Output = Result<T>>) -> T {
    timeout(10 * SECOND, call).await.expect("the call waits").unwrap()
}

pub(super) async fn assert_waits<T>(call: impl Future<Output = T>) {
    assert!(timeout(10 * SECOND, call).await.is_err(), "the call did not wait");
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Recipe {
    Lock,
    Mutex,
    Exclusive,
    Election,
    Read,
    Write,
}

impl Recipe {
    pub(super) fn any() -> Self {
        [Self::Lock, Self::Mutex, Self::Exclusive, Self::Election, Self::Read, Self::Write][below(6)]
    }

    pub(super) fn prefix(self) -> &'static str {
        match self {
            Self::Read => "name/read/",
            Self::Write => "name/write/",
            _ => "name/",
        }
    }

    /// The prefix of the keys that a call waits for.
    pub(super) fn blocking_prefix(self) -> &'static str {
        if matches!(self, Self::Read) { "name/write/" } else { self.prefix() }
    }

    /// Acquires and releases, and returns the fencing token.
    pub(super) async fn pass(self, session: &Session) -> Result<i64> {
        let guard = match self {
            Self::Lock => Lock::new(session, "name").lock().await?,
            Self::Mutex => Mutex::new(session, "name").lock().await?,
            Self::Read => RwLock::new(session, "name").read().await?,
            Self::Write => RwLock::new(session, "name").write().await?,
            Self::Exclusive => return lead(Election::exclusive(session.client(), "name"), session).await,
            Self::Election => return lead(Election::new(session.client(), "name"), session).await,
        };
        let token = guard.revision();
        guard.unlock().await.map(|()| token)
    }
}

async fn lead(election: Election, session: &Session) -> Result<i64> {
    let leadership = election.campaign(session, "alive").await?;
    assert_eq!(election.leader().await?.unwrap().value, "alive");
    let token = leadership.revision();
    leadership.resign().await.map(|()| token)
}

#[test]
fn a_restarted_program_keeps_its_place_and_token_and_leaves_no_key() {
    for_each_seed(async || {
        for _ in 0..4 {
            let (crash, recipe) = (Crash::new(), Recipe::any());
            let was_waiting = below(2) == 0;
            if was_waiting {
                crash.cluster.put("name/write/holder");
            }
            let leave = if below(4) == 0 { Crash::leave_named_after_lease } else { Crash::leave };
            let token = leave(&crash, recipe.prefix());
            crash.cluster.put("name/write/rival");
            (0..below(3)).for_each(|_| _ = crash.leave(recipe.prefix()));

            let session = crash.regain().await;
            let mut pass = pin!(recipe.pass(&session));
            if was_waiting {
                assert_waits(&mut pass).await;
                crash.cluster.change(|state| state.store.delete("name/write/holder".into()));
            }
            assert_eq!((soon(pass).await, crash.keys()), (token, 0), "{recipe:?}");

            crash.cluster.change(|state| state.store.delete("name/write/rival".into()));
            assert!(soon(recipe.pass(&session)).await > token);
        }
    });
}

#[test]
fn a_session_on_the_callers_lease_gives_up_behind_a_dead_process_and_deletes_none_of_its_keys() {
    for_each_seed(async || {
        let (crash, recipe) = (Crash::new(), Recipe::any());
        let left = 1 + below(3);
        for _ in 0..left {
            crash.leave(recipe.blocking_prefix());
        }
        let session = crash.on_lease().await;
        let mut pass = pin!(recipe.pass(&session));

        // The earlier process ends only after the new one has started.
        assert!(timeout(TTL / 2, &mut pass).await.is_err());
        crash.cluster.state().store.renew(crash.lease.0);
        assert!(timeout(TTL, &mut pass).await.is_err(), "the earlier process may still hold the lock");
        assert_eq!(timeout(3 * TTL, pass).await.unwrap().unwrap_err().kind(), ErrorKind::AbandonedKey);

        sleep(SECOND).await;
        assert_eq!(crash.keys(), left);
        assert!(!session.is_lost());
    });
}

#[test]
fn a_reader_gives_up_behind_a_writer_that_waits_for_its_dead_predecessor() {
    for_each_seed(async || {
        let crash = Crash::new();
        crash.leave("name/read/");
        let other = Session::new(&crash.cluster.client(), 120).await.unwrap();
        let mut write = pin!(Recipe::Write.pass(&other));
        assert_waits(&mut write).await;

        let session = crash.on_lease().await;
        let read = timeout(4 * TTL, Recipe::Read.pass(&session)).await;
        assert_eq!(read.expect("the two wait for each other").unwrap_err().kind(), ErrorKind::AbandonedKey);
    });
}

/// One call has given up. A process that then starts to renew the lease must be seen by the next call.
#[test]
fn an_earlier_absence_of_other_renewers_is_forgotten() {
    for_each_seed(async || {
        let crash = Crash::new();
        crash.leave("name/");
        let session = crash.on_lease().await;
        timeout(4 * TTL, Recipe::Lock.pass(&session)).await.unwrap().unwrap_err();

        let mut pass = pin!(Recipe::Lock.pass(&session));
        for _ in 0..12 {
            assert!(timeout(TTL / 3, &mut pass).await.is_err(), "the call has not waited");
            crash.cluster.state().store.renew(crash.lease.0);
        }
    });
}

/// The other process renews at any phase, and misses renewals for almost a TTL at times.
#[test]
fn a_session_on_the_callers_lease_takes_no_lock_of_a_running_process() {
    for_each_seed(async || {
        let (crash, recipe) = (Crash::new(), Recipe::any());
        crash.leave(recipe.blocking_prefix());
        let session = crash.on_lease().await;
        let mut pass = pin!(recipe.pass(&session));

        let mut pause = SECOND * below(20) as u32;
        for _ in 0..20 {
            assert!(timeout(pause, &mut pass).await.is_err(), "both processes hold the lock");
            crash.cluster.state().store.renew(crash.lease.0);
            pause = if below(4) == 0 { TTL - SECOND } else { TTL / 3 };
        }
        assert!(!session.is_lost());
    });
}

/// The other process renews just before this session does, which hides its renewal, but at least three times in a TTL.
#[test]
fn a_running_process_is_noticed_although_it_renews_in_step_with_the_samples() {
    for_each_seed(async || {
        let crash = Crash::new();
        crash.leave("name/");
        let session = crash.on_lease().await;
        let samples = |state: &ClusterState| state.calls.get(method::LEASE_TIME_TO_LIVE.path).copied().unwrap_or(0);
        let holder = async {
            loop {
                let before = samples(&crash.cluster.state());
                drop(timeout(TTL / 3, crash.cluster.until(|state| samples(state) > before)).await);
                crash.cluster.state().store.renew(crash.lease.0);
            }
        };
        tokio::select! {
            biased;
            passed = timeout(6 * TTL, Recipe::Lock.pass(&session)) => assert!(passed.is_err(), "{passed:?}"),
            () = holder => {}
        }
        assert!(!session.is_lost());
        assert!(samples(&crash.cluster.state()) < 6 * 20, "at most 20 in a TTL");
    });
}

#[test]
fn a_session_on_the_callers_lease_waits_behind_the_lock_service_and_on_a_short_lease() {
    for_each_seed(async || {
        let (service, short, recipe) = (Crash::new(), Crash::with_ttl(3 * SECOND), Recipe::any());
        service.leave_named_after_lease(recipe.blocking_prefix());
        short.leave(recipe.blocking_prefix());
        for (crash, ttl) in [(short, 3 * SECOND), (service, TTL)] {
            let session = crash.on_lease().await;
            let mut pass = pin!(recipe.pass(&session));
            assert!(timeout(5 * ttl, &mut pass).await.is_err());

            let oldest = session.client().get("name/").first_by(crate::SortBy::CreateRevision).await.unwrap();
            assert_eq!(crash.keys(), 2);
            crash.cluster.change(|state| state.store.delete(oldest.kvs[0].key.clone()));
            soon(pass).await;
        }
    });
}

#[test]
fn a_key_that_is_newer_than_the_session_is_not_abandoned() {
    for_each_seed(async || {
        let crash = Crash::new();
        let session = crash.on_lease().await;
        crash.leave("name/");
        assert!(timeout(5 * TTL, Recipe::Lock.pass(&session)).await.is_err());
        assert!(!crash.cluster.state().calls.contains_key(method::LEASE_TIME_TO_LIVE.path));
    });
}

#[test]
fn a_key_that_is_named_after_the_lease_is_not_shared_with_the_session_that_inherits_it() {
    for_each_seed(async || {
        let crash = Crash::new();
        crash.leave_named_after_lease("name/");
        let (heir, other) = (crash.regain().await, crash.restart().await);
        let _held = soon(Lock::new(&heir, "name").lock()).await;
        assert!(Mutex::new(&other, "name").try_lock().await.unwrap().is_none());
    });
}

#[test]
fn an_inherited_lock_has_one_holder_among_tasks_and_sessions() {
    for_each_seed(async || {
        let crash = Crash::new();
        let tokens = [crash.leave("name/"), crash.leave("name/")];
        let (session, other) = (crash.regain().await, crash.on_lease().await);
        let lock = Lock::new(&session, "name");
        let first = soon(lock.lock()).await;
        let mut second = pin!(lock.lock());
        assert_waits(&mut second).await;
        for session in [&session, &other, &crash.on_lease().await] {
            assert!(Mutex::new(session, "name").try_lock().await.unwrap().is_none());
            assert!(Lock::new(session, "name").try_lock().await.unwrap().is_none());
        }

        let first_token = first.revision();
        drop(first);
        let second = soon(second).await;
        assert_eq!([first_token, second.revision()], tokens);
        second.detach();
        sleep(SECOND).await;
        assert!(lock.try_lock().await.unwrap().is_none());
        assert!(Lock::new(&crash.on_lease().await, "name").try_lock().await.unwrap().is_none());
    });
}

#[test]
fn the_locks_of_this_process_and_keys_of_other_names_are_not_inherited() {
    for_each_seed(async || {
        let crash = Crash::new();
        let first = crash.restart().await;
        let _held = soon(Mutex::new(&first, "held").lock()).await;
        let closed = crash.on_lease().await;
        soon(Lock::new(&closed, "detached").lock()).await.detach();
        closed.close().await.unwrap();
        crash.leave("nested/name/");
        crash.leave_key("data/1".to_owned());

        let session = crash.regain().await;
        crash.leave("later/");
        for name in ["held", "detached", "nested", "data", "later"] {
            assert!(Lock::new(&session, name).try_lock().await.unwrap().is_none(), "{name}");
        }
        assert_eq!(crash.keys(), 5);
    });
}

#[test]
fn readers_and_writers_do_not_wait_for_their_dead_process() {
    for_each_seed(async || {
        let crash = Crash::new();
        let kinds = [Recipe::Read, Recipe::Write];
        (0..=below(3)).for_each(|_| _ = crash.leave(kinds[below(2)].prefix()));
        let session = crash.regain().await;
        soon(kinds[below(2)].pass(&session)).await;
        sleep(SECOND).await;
        assert_eq!(crash.keys(), 0);

        let tokens = [crash.leave("both/read/"), crash.leave("both/read/")];
        crash.cluster.put("both/write/rival");
        let session = crash.regain().await;
        let lock = RwLock::new(&session, "both");
        let readers = [soon(lock.read()).await, soon(lock.read()).await];
        assert_eq!(readers.map(|reader| reader.revision()), tokens);
    });
}

#[test]
fn restarted_participants_are_still_in_their_double_barrier() {
    for_each_seed(async || {
        let crash = Crash::new();
        (0..2).for_each(|_| _ = crash.leave("name/waiters/"));
        if below(2) == 0 {
            crash.cluster.put("name/ready");
        }
        let session = crash.regain().await;
        let barrier = DoubleBarrier::new(&session, "name", 2);
        let (one, two) = soon(async { tokio::try_join!(biased; barrier.enter(), barrier.enter()) }).await;
        soon(async { tokio::try_join!(biased; one.leave(), two.leave()) }).await;
        assert_eq!(crash.keys(), 0);
    });
}

/// Freezes all members at any step of a call, and then makes its watches start anew.
async fn suffer_outage(cluster: &Cluster) {
    pause_below(30).await;
    cluster.set_frozen(true);
    cluster.compact();
    sleep(50 * SECOND).await;
    cluster.break_connections();
    cluster.set_frozen(false);
}

#[test]
fn a_waiting_call_outlasts_an_outage_that_its_session_outlasts() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let session = Session::new(&cluster.client(), 120).await.unwrap();
        cluster.put("name/write/holder");
        let outage = async {
            suffer_outage(&cluster).await;
            cluster.change(|state| state.store.delete("name/write/holder".into()));
        };
        let recipe = Recipe::any();
        tokio::join!(biased; recipe.pass(&session), outage).0.unwrap();

        let barrier = DoubleBarrier::new(&session, "barrier", 2);
        let participant = async || barrier.enter().await?.leave().await;
        let (one, two, ()) = tokio::join!(biased; participant(), participant(), suffer_outage(&cluster));
        one.and(two).unwrap();
    });
}

#[test]
fn a_waiting_call_ends_with_its_session() {
    for_each_seed(async || {
        let cluster = Cluster::start();
        let session = Session::new(&cluster.client(), 30).await.unwrap();
        let participant = DoubleBarrier::new(&session, "entered", 1).enter().await.unwrap();
        cluster.set_frozen(true);

        let barrier = DoubleBarrier::new(&session, "barrier", 2);
        let calls = async { tokio::join!(biased; Recipe::any().pass(&session), barrier.enter(), participant.leave()) };
        let (passed, entered, left) = timeout(36 * SECOND, calls).await.unwrap();
        assert_eq!([passed.unwrap_err().kind(), entered.unwrap_err().kind()], [ErrorKind::LeaseLost; 2]);
        assert!(left.unwrap_err().is_transient());
    });
}

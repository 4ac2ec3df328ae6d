//! Tests that a program regains its locks on a saved lease, and that waiting calls last as long as their session.

use std::pin::pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kvorum_api::etcdserverpb::PutRequest;
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::{below, for_each_seed, pause_below};
use crate::backoff::random;
use crate::recipes::barrier::DoubleBarrier;
use crate::recipes::election::Election;
use crate::recipes::lock::Lock;
use crate::recipes::mutex::Mutex;
use crate::recipes::rwlock::RwLock;
use crate::recipes::session::Session;
use crate::{ErrorKind, LeaseId, Result, SortBy};

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(60);

/// A cluster with a lease whose process has died.
struct Crash {
    cluster: Cluster,
    lease: LeaseId,
}

impl Crash {
    fn new() -> Self {
        // Reservations of keys are global, so tests that run in one process need different leases.
        static NEXT_LEASE: AtomicI64 = AtomicI64::new(0x7000_0000);
        let crash = Self { cluster: Cluster::start(), lease: LeaseId(NEXT_LEASE.fetch_add(1, Ordering::Relaxed)) };
        crash.cluster.state().store.grant(crash.lease.0, TTL.as_secs() as i64);
        crash
    }

    /// Writes a key as the dead process did, and returns its revision.
    fn leave_key(&self, key: String) -> i64 {
        let put = PutRequest { key: key.into(), value: "dead".into(), lease: self.lease.0, ..PutRequest::default() };
        self.cluster.change(|state| state.store.put(put)).unwrap();
        self.cluster.state().store.revision
    }

    /// Leaves a key that is named as by this library, or by Go's `recipe`.
    fn leave(&self, prefix: &str) -> i64 {
        self.leave_key(match below(3) {
            0 => format!("{prefix}{:020}0", random()),
            1 => format!("{prefix}{:020}", random()),
            _ => format!("{prefix}17{:017}", random() >> 8),
        })
    }

    /// Leaves a key that is named as by Go's `concurrency`, and by the Lock and Election services.
    fn leave_named_after_lease(&self, prefix: &str) -> i64 {
        self.leave_key(format!("{prefix}{}", self.lease))
    }

    fn keys(&self) -> usize {
        self.cluster.state().store.keys_of(self.lease.0).len()
    }

    async fn on_lease(&self) -> Session {
        Session::on_lease(&self.cluster.client(), self.lease).await.unwrap()
    }

    async fn restart(&self) -> Session {
        Session::from_lease(&self.cluster.client(), self.lease).await.unwrap()
    }

    async fn restart_in_any_way(&self) -> Session {
        if below(2) == 0 { self.restart().await } else { self.on_lease().await }
    }

    async fn regain(&self) -> Session {
        let session = self.restart_in_any_way().await;
        session.regain().await.unwrap();
        session
    }
}

async fn soon<T>(call: impl Future<Output = Result<T>>) -> T {
    timeout(10 * SECOND, call).await.expect("the call waits").unwrap()
}

async fn assert_waits<T>(call: impl Future<Output = T>) {
    assert!(timeout(10 * SECOND, call).await.is_err(), "the call did not wait");
}

#[derive(Clone, Copy, Debug)]
enum Recipe {
    Lock,
    Mutex,
    Exclusive,
    Election,
    Read,
    Write,
}

impl Recipe {
    fn any() -> Self {
        [Self::Lock, Self::Mutex, Self::Exclusive, Self::Election, Self::Read, Self::Write][below(6)]
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Read => "name/read/",
            Self::Write => "name/write/",
            _ => "name/",
        }
    }

    /// The prefix of the keys that a call waits for.
    fn blocking_prefix(self) -> &'static str {
        if matches!(self, Self::Read) { "name/write/" } else { self.prefix() }
    }

    /// Acquires and releases, and returns the fencing token.
    async fn pass(self, session: &Session) -> Result<i64> {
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
fn without_regain_a_call_waits_until_the_key_of_another_process_is_deleted() {
    for_each_seed(async || {
        let (crash, recipe) = (Crash::new(), Recipe::any());
        let old_token = crash.leave(recipe.blocking_prefix());
        let session = crash.restart_in_any_way().await;
        assert_waits_for_oldest_key(&crash, recipe, &session, old_token).await;
    });
}

/// As in Go, a `Mutex` or `Election::new` on a saved lease takes that key for its own.
#[test]
fn without_regain_only_calls_like_gos_continue_with_the_key_that_is_named_after_the_lease() {
    for_each_seed(async || {
        let (crash, recipe) = (Crash::new(), Recipe::any());
        let old_token = crash.leave_named_after_lease(recipe.blocking_prefix());
        let session = crash.restart().await;
        if matches!(recipe, Recipe::Mutex | Recipe::Election) {
            assert_eq!(soon(recipe.pass(&session)).await, old_token);
        } else {
            assert_waits_for_oldest_key(&crash, recipe, &session, old_token).await;
        }

        let crash = Crash::new();
        let old_token = crash.leave_named_after_lease(recipe.blocking_prefix());
        assert_waits_for_oldest_key(&crash, recipe, &crash.on_lease().await, old_token).await;
    });
}

async fn assert_waits_for_oldest_key(crash: &Crash, recipe: Recipe, session: &Session, old_token: i64) {
    let mut pass = pin!(recipe.pass(session));
    assert!(timeout(10 * TTL, &mut pass).await.is_err(), "{recipe:?} did not wait");
    assert_eq!((crash.keys(), session.is_lost()), (2, false));

    let oldest = session.client().get("name/").first_by(SortBy::CreateRevision).await.unwrap();
    crash.cluster.change(|state| state.store.delete(oldest.kvs[0].key.clone()));
    assert!(soon(pass).await > old_token);
}

#[test]
fn a_lock_is_regained_after_calls_that_gave_up() {
    for_each_seed(async || {
        let crash = Crash::new();
        let token = crash.leave("name/");
        let session = crash.restart_in_any_way().await;
        let lock = Lock::new(&session, "name");
        assert!(lock.try_lock().await.unwrap().is_none());
        assert_waits(lock.lock()).await;

        session.regain().await.unwrap();
        let guard = soon(lock.lock()).await;
        assert_eq!(guard.revision(), token);
        assert!(timeout(4 * TTL, guard.lost()).await.is_err());
    });
}

#[test]
fn without_regain_a_restarted_program_does_not_count_twice_in_a_double_barrier() {
    for_each_seed(async || {
        let crash = Crash::new();
        crash.leave("name/waiters/");
        let session = crash.restart().await;
        let barrier = DoubleBarrier::new(&session, "name", 2);
        let mut first = pin!(barrier.enter());
        assert_waits(&mut first).await;
        assert_eq!(crash.keys(), 1);

        let left = session.client().get("name/waiters/").prefix().await.unwrap();
        crash.cluster.change(|state| state.store.delete(left.kvs[0].key.clone()));
        assert_waits(&mut first).await;
        let _inside = soon(async { tokio::try_join!(biased; first, barrier.enter()) }).await;
    });
}

#[test]
fn processes_on_the_callers_lease_are_participants_of_their_own() {
    for_each_seed(async || {
        let crash = Crash::new();
        crash.leave("name/waiters/");
        let session = crash.on_lease().await;
        let _inside = soon(DoubleBarrier::new(&session, "name", 2).enter()).await;
        assert_eq!(crash.keys(), 2);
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

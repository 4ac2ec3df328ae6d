//! Mutexes, read-write locks and elections: order, loss, and that no fault leaves a key behind.

use std::pin::pin;

use kvorum_client::recipes::barrier::DoubleBarrier;
use kvorum_client::recipes::election::Election;
use kvorum_client::recipes::lock::Lock;
use kvorum_client::recipes::mutex::Mutex;
use kvorum_client::recipes::rwlock::RwLock;
use kvorum_client::recipes::session::Session;
use kvorum_client::{Client, ErrorKind, Header, LeaseEnd, Result};
use kvorum_testkit::wait;

use super::tampering::{Fault, STEPS_MIN, Tamperer, assert_waits, compact, drop_after, lasting, until_keys};
use crate::world::{Mode, World, retry_transient, tests_on};

tests_on!(crate::world::ALL_SERVERS =>
    readers_and_writers_go_in_order,
    holders_learn_of_a_loss,
    no_key_stays_after_a_drop_at_any_step,
);

tests_on!(crate::world::CURRENT_SERVERS =>
    no_key_stays_after_a_lost_or_late_call,
    a_late_unlock_does_not_release_the_next_lock,
    waiters_learn_of_a_loss,
    calls_that_share_a_key_keep_each_others_place,
    no_key_stays_after_a_drop_while_disconnected,
);

#[derive(Clone, Copy, Debug)]
pub enum Recipe {
    Lock,
    Mutex,
    Read,
    Write,
    Election,
    DoubleBarrier,
}

pub const RECIPES: [Recipe; 6] =
    [Recipe::Lock, Recipe::Mutex, Recipe::Read, Recipe::Write, Recipe::Election, Recipe::DoubleBarrier];

impl Recipe {
    /// Acquires and releases. A key `NAME/write/0` blocks all but the barrier.
    pub async fn pass(self, session: &Session, name: &str) -> Result<()> {
        match self {
            Self::Lock => Lock::new(session, name).lock().await?.unlock().await,
            Self::Mutex => Mutex::new(session, name).lock().await?.unlock().await,
            Self::Read => RwLock::new(session, name).read().await?.unlock().await,
            Self::Write => RwLock::new(session, name).write().await?.unlock().await,
            Self::Election => Election::new(session.client(), name).campaign(session, "me").await?.resign().await,
            Self::DoubleBarrier => DoubleBarrier::new(session, name, 1).enter().await?.leave().await,
        }
    }
}

/// Waits until no key has the session's lease.
pub async fn until_no_keys(client: &Client, session: &Session) {
    let has_keys = async || {
        let lease = client.lease().time_to_live(session.lease()).with_keys().await.unwrap();
        assert!(lease.ttl > 0, "the keys must go while the session lasts");
        !lease.keys.is_empty()
    };
    // This write follows those that the session has sent.
    retry_transient(async || session.client().put("unrelated", "").await).await;
    let mut deletions = client.watch("").prefix().without_puts().await.unwrap();
    while has_keys().await {
        deletions.next().await.unwrap().unwrap();
    }
}

/// Runs `call` while another holder has the lock, who unlocks once the call has joined the queue.
async fn behind_a_holder<T>(client: &Client, name: &str, call: impl Future<Output = T>) -> T {
    let holder = format!("{name}/write/0");
    let prefix = format!("{name}/");
    let revision = client.put(&holder, "").await.unwrap().revision();
    let mut joins = client.watch(prefix).prefix().from_revision(revision).await.unwrap();
    let client = client.clone();
    let unlocking = tokio::spawn(async move {
        let mut events = 0;
        while events < 2 {
            events += joins.next().await.unwrap().unwrap().events.len();
        }
        client.put("unrelated", "").await.unwrap();
        client.delete(holder).await.unwrap();
    });
    let output = call.await;
    unlocking.abort();
    output
}

async fn readers_and_writers_go_in_order(world: World) {
    let client = &world.client;
    let session = lasting(client).await;
    let lock = RwLock::new(&session, "lock");
    let (one, two) = tokio::try_join!(lock.read(), lock.read()).unwrap();
    let mut writer = pin!(lock.write());
    let mut reader = pin!(lock.read());
    let mut last = pin!(lock.write());
    assert_waits(client, &mut writer, until_keys(client, "lock/", 3)).await;
    assert_waits(client, &mut reader, until_keys(client, "lock/", 4)).await;
    assert_waits(client, &mut last, until_keys(client, "lock/", 5)).await;
    let token = one.revision().max(two.revision());
    assert_waits(client, &mut writer, two.unlock()).await;
    drop(one);
    compact(client).await;
    let writer = writer.await.unwrap();
    assert_waits(client, &mut reader, async {}).await;
    let tokens = [token, writer.revision()];
    drop(writer);
    let reader = reader.await.unwrap();
    assert_waits(client, &mut last, async {}).await;
    assert!(tokens[0] < tokens[1] && tokens[1] < reader.revision());
    drop(reader);
    last.await.unwrap().unlock().await.unwrap();
    assert_eq!(client.get("lock/").prefix().await.unwrap().count, 0);
}

async fn holders_learn_of_a_loss(world: World) {
    let direct = Client::connect(world.direct_url()).await.unwrap();
    let session = lasting(&world.client).await;
    let mutex = Mutex::new(&session, "a").lock().await.unwrap();
    let leader = Election::new(&world.client, "b").campaign(&session, "").await.unwrap();
    let reader = RwLock::new(&session, "c").read().await.unwrap();
    let mut mutex_lost = pin!(mutex.lost());
    let mut reader_lost = pin!(reader.lost());
    assert_waits(&world.client, &mut mutex_lost, async {}).await;
    // The holder misses the deletion, and finds another key in place of its own.
    world.proxy.set(Mode::Cut);
    direct.delete(mutex.key()).await.unwrap();
    direct.put(mutex.key(), "").await.unwrap();
    compact(&direct).await;
    world.proxy.set(Mode::Pass);
    assert!(matches!(mutex_lost.await, LeaseEnd::KeyDeleted));
    direct.delete(leader.key()).await.unwrap();
    assert!(matches!(leader.lost().await, LeaseEnd::KeyDeleted) && !session.is_lost());
    assert_waits(&direct, &mut reader_lost, async {}).await;
    direct.lease().revoke(session.lease()).await.unwrap();
    assert!(matches!(reader_lost.await, LeaseEnd::NotFound) && session.is_lost());
}

async fn waiters_learn_of_a_loss(world: World) {
    let client = &world.client;
    client.put("lock/write/0", "").await.unwrap();
    for recipe in [Recipe::Mutex, Recipe::Read, Recipe::Write, Recipe::Election] {
        let session = lasting(client).await;
        let mut waiting = pin!(recipe.pass(&session, "lock"));
        assert_waits(client, &mut waiting, until_keys(client, "lock/", 2)).await;
        client.lease().revoke(session.lease()).await.unwrap();
        assert_eq!(waiting.await.unwrap_err().kind(), ErrorKind::LeaseLost, "{recipe:?}");
    }
}

async fn no_key_stays_after_a_drop_at_any_step(world: World) {
    let client = &world.client;
    let session = lasting(client).await;
    for recipe in RECIPES {
        for steps in 0.. {
            let name = format!("{recipe:?}{steps}");
            let outcome = behind_a_holder(client, &name, drop_after(steps, recipe.pass(&session, &name))).await;
            until_no_keys(client, &session).await;
            if let Some(outcome) = outcome {
                assert!(outcome.is_ok(), "{name}: {outcome:?}");
                if steps >= STEPS_MIN {
                    break;
                }
            }
        }
    }
}

async fn no_key_stays_after_a_lost_or_late_call(world: World) {
    let (tamperer, client) = Tamperer::start(&world);
    let session = lasting(&client).await;
    for recipe in RECIPES {
        for fault in [Fault::LoseRequest, Fault::LoseAnswer, Fault::DelayRequest] {
            for calls_before in 0.. {
                let name = format!("{recipe:?}{fault:?}{calls_before}");
                tamperer.plan(calls_before, fault);
                let outcome = behind_a_holder(&world.client, &name, recipe.pass(&session, &name)).await;
                assert!(outcome.is_ok(), "{name}: {outcome:?}");
                if !tamperer.has_struck() {
                    assert!(calls_before > 1, "{name}");
                    break;
                }
                until_no_keys(&world.client, &session).await;
                if fault == Fault::DelayRequest {
                    tamperer.deliver().await;
                    until_no_keys(&world.client, &session).await;
                }
            }
        }
    }
}

async fn a_late_unlock_does_not_release_the_next_lock(world: World) {
    let (tamperer, client) = Tamperer::start(&world);
    let session = lasting(&client).await;
    let mutex = Mutex::new(&session, "lock");
    let first = mutex.lock().await.unwrap();
    let token = first.revision();
    tamperer.plan(0, Fault::DelayRequest);
    drop(first);
    let second = mutex.lock().await.unwrap();
    tamperer.deliver().await;
    assert!(second.revision() > token && client.txn().when(second.is_owner()).await.unwrap().succeeded);
}

async fn calls_that_share_a_key_keep_each_others_place(world: World) {
    let (tamperer, client) = &Tamperer::start(&world);
    let session = lasting(client).await;
    client.put("lock/0", "").await.unwrap();
    let mutex = Mutex::new(&session, "lock");
    let mut first = Box::pin(mutex.lock());
    let mut second = pin!(mutex.lock());
    assert_waits(client, &mut first, until_keys(client, "lock/", 2)).await;
    assert_waits(client, &mut second, async {}).await;
    drop(first);
    assert!(mutex.try_lock().await.unwrap().is_none());
    client.delete("lock/0").await.unwrap();
    second.await.unwrap().unlock().await.unwrap();

    // A detached leader outlasts a cancelled campaign. The same name in another namespace is another election.
    let here = Election::new(client, "election");
    let there = Election::new(&client.in_namespace("there/"), "election");
    here.campaign(&session, "me").await.unwrap().detach();
    tamperer.plan(0, Fault::LoseAnswer);
    let mut cancelled = Box::pin(here.campaign(&session, "me"));
    assert!(drop_after(1, &mut cancelled).await.is_none());
    wait::eventually(|| !tamperer.has_plan()).await;
    drop(cancelled);
    let other = there.campaign(&session, "me").await.unwrap();
    let again = here.campaign(&session, "me").await.unwrap();
    assert!(again.revision() < other.revision());
    again.resign().await.unwrap();
    assert!(here.leader().await.unwrap().is_none() && there.leader().await.unwrap().is_some());
}

async fn no_key_stays_after_a_drop_while_disconnected(world: World) {
    let direct = Client::connect(world.direct_url()).await.unwrap();
    let session = lasting(&world.client).await;
    let lock = RwLock::new(&session, "lock");
    for mode in [Mode::SwallowAnswers, Mode::Swallow, Mode::Cut] {
        let held = retry_transient(async || lock.write().await).await;
        let mut waiting = Box::pin(retry_transient(async || lock.read().await));
        assert_waits(&direct, &mut waiting, until_keys(&direct, "lock/", 2)).await;
        world.proxy.set(mode);
        drop(drop_after(1, lock.write()).await);
        drop((held, waiting));
        compact(&direct).await;
        world.proxy.cut_once();
        until_no_keys(&direct, &session).await;
    }
}

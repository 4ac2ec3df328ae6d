//! Locks and elections among tasks that share a session, and on leases that outlive their sessions.

use std::pin::pin;

use futures_util::future::join_all;
use kvorum_client::recipes::election::Election;
use kvorum_client::recipes::lock::Lock;
use kvorum_client::recipes::mutex::Mutex;
use kvorum_client::recipes::session::Session;
use kvorum_client::{Client, EtcdError};

use super::tampering::{Fault, Tamperer, assert_waits, lasting, until_keys};
use crate::world::{Mode, World, tests_on};

tests_on!(crate::world::ALL_SERVERS =>
    tasks_that_share_a_session_lose_no_update,
    a_lock_and_a_mutex_exclude_each_other,
    a_detached_lock_or_leadership_excludes_its_own_session,
    the_callers_lease_outlives_its_sessions,
);

tests_on!(crate::world::CURRENT_SERVERS =>
    a_guard_on_the_callers_lease_unlocks_after_its_session_and_an_outage,
    a_late_request_leaves_no_key_on_the_callers_lease,
);

async fn tasks_that_share_a_session_lose_no_update(world: World) {
    const TASKS: usize = 8;
    let client = &world.client;
    let session = lasting(client).await;
    let append = async |key: &str| {
        let old = client.get(key).await.unwrap().kvs.pop().map(|kv| kv.value).unwrap_or_default();
        client.put(key, [&old[..], b"x"].concat()).await.unwrap();
    };

    join_all((0..TASKS).map(async |_| {
        let guard = Lock::new(&session, "lock").lock().await.unwrap();
        append("locked").await;
        drop(guard);
        let leadership = Election::exclusive(client, "election").campaign(&session, "me").await.unwrap();
        append("led").await;
        leadership.resign().await.unwrap();
    }))
    .await;

    for key in ["locked", "led"] {
        assert_eq!(client.get(key).await.unwrap().kvs[0].value.len(), TASKS, "{key}");
    }
}

async fn a_lock_and_a_mutex_exclude_each_other(world: World) {
    let client = &world.client;
    let session = lasting(client).await;
    let (lock, mutex) = (Lock::new(&session, "lock"), Mutex::new(&session, "lock"));
    let first = lock.try_lock().await.unwrap().unwrap();
    assert!(lock.try_lock().await.unwrap().is_none() && mutex.try_lock().await.unwrap().is_none());

    let mut waiting = pin!(mutex.lock());
    assert_waits(client, &mut waiting, until_keys(client, "lock/", 2)).await;
    first.unlock().await.unwrap();
    let second = waiting.await.unwrap();
    assert!(lock.try_lock().await.unwrap().is_none());
    second.unlock().await.unwrap();
}

async fn a_detached_lock_or_leadership_excludes_its_own_session(world: World) {
    let client = &world.client;
    let session = lasting(client).await;
    let lock = Lock::new(&session, "lock");
    let guard = lock.lock().await.unwrap();
    let key = guard.key().to_owned();
    guard.detach();
    assert!(lock.try_lock().await.unwrap().is_none());
    assert_eq!(client.delete(key).await.unwrap().deleted, 1);
    assert!(lock.try_lock().await.unwrap().is_some());

    let election = Election::exclusive(client, "election");
    election.campaign(&session, "first").await.unwrap().detach();
    let mut second = pin!(election.campaign(&session, "second"));
    assert_waits(client, &mut second, until_keys(client, "election/", 2)).await;
    assert_eq!(election.leader().await.unwrap().unwrap().value, "first");
}

async fn the_callers_lease_outlives_its_sessions(world: World) {
    let client = &world.client;
    let lease = client.lease().grant(600).await.unwrap().id;
    let first = Session::on_lease(client, lease).await.unwrap();
    let second = Session::on_lease(client, lease).await.unwrap();
    Mutex::new(&first, "lock").lock().await.unwrap().detach();
    drop(Lock::new(&first, "dropped").lock().await.unwrap());
    first.close().await.unwrap();
    assert_eq!(client.get("dropped/").prefix().await.unwrap().count, 0);
    assert!(Mutex::new(&second, "lock").try_lock().await.unwrap().is_none());
    drop(second);

    let kept = client.lease().time_to_live(lease).with_keys().await.unwrap();
    assert!(kept.ttl > 0 && kept.keys.len() == 1, "{kept:?}");
    client.lease().revoke(lease).await.unwrap();
    assert_eq!(client.get("lock/").prefix().await.unwrap().count, 0);
    assert!(Session::on_lease(client, lease).await.unwrap_err().is(EtcdError::LeaseNotFound));
}

async fn a_guard_on_the_callers_lease_unlocks_after_its_session_and_an_outage(world: World) {
    let direct = Client::connect(world.direct_url()).await.unwrap();
    let lease = direct.lease().grant(600).await.unwrap().id;
    let session = Session::on_lease(&world.client, lease).await.unwrap();

    // The keeper of this campaign has the short timeout, so its first deletion fails during the outage.
    let hasty = world.client.with_timeout(std::time::Duration::from_millis(500));
    let election = Election::exclusive(&hasty, "lock");
    let leadership = crate::world::retry_transient(async || election.campaign(&session, "me").await).await;
    world.proxy.set(Mode::Cut);
    drop(leadership);
    drop(session);
    for _ in 0..4 {
        hasty.get("unreachable").await.unwrap_err();
    }

    world.proxy.set(Mode::Pass);
    until_keys(&direct, "lock/", 0).await;
    assert!(direct.lease().time_to_live(lease).await.unwrap().ttl > 0);
}

async fn a_late_request_leaves_no_key_on_the_callers_lease(world: World) {
    let (tamperer, client) = Tamperer::start(&world);
    let lease = client.lease().grant(600).await.unwrap().id;
    let session = Session::on_lease(&client, lease).await.unwrap();
    tamperer.plan(0, Fault::DelayRequest);
    Lock::new(&session, "lock").lock().await.unwrap().unlock().await.unwrap();
    drop(session);

    tamperer.deliver().await;
    until_keys(&world.client, "lock/", 0).await;
}

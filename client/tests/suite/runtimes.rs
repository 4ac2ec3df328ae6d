//! A client that has a runtime of its own, and callers on another one that is busy or ends.

use std::time::Duration;

use futures_util::FutureExt as _;
use kvorum_client::cache::Cache;
use kvorum_client::naming::{self, Endpoint};
use kvorum_client::recipes::mutex::Mutex;
use kvorum_client::recipes::recovery::RecoveringSession;
use kvorum_client::recipes::session::Session;
use kvorum_client::{Client, Config, LeaseEnd};
use kvorum_embedded::Member;
use tokio::runtime::{Builder, Runtime};

use crate::recipes::tampering::until_keys;
use crate::world::{LONG, soon};

fn connect_on_own_runtime(member: &Member) -> (Runtime, Client) {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let client = runtime.block_on(Client::connect_with(Config::new(member.client_url()).request_timeout(LONG)));
    (runtime, client.unwrap())
}

/// This runtime runs nothing outside of `block_on`, like one whose only thread is computing.
fn callers_runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

#[test]
fn a_session_outlasts_its_ttl_while_the_callers_runtime_is_busy() {
    const TTL_SECONDS: i64 = 5;
    let member = Member::start();
    let (own, client) = connect_on_own_runtime(&member);
    let caller = callers_runtime();
    let session = caller.block_on(Session::new(&client, TTL_SECONDS)).unwrap();
    let lock = caller.block_on(Mutex::new(&session, "lock").lock()).unwrap();

    // A lease that nobody renews shows when the TTL has passed.
    own.block_on(soon(async {
        let clock = client.lease().grant(TTL_SECONDS + 1).await.unwrap();
        client.put("clock/", "").with_lease(clock.id).await.unwrap();
        until_keys(&client, "clock/", 0).await;
    }));
    assert!(!session.is_lost());

    drop(lock);
    own.block_on(soon(until_keys(&client, "lock/", 0)));
}

#[test]
fn no_background_work_runs_on_the_callers_runtime() {
    let member = Member::start();
    let (own, client) = connect_on_own_runtime(&member);
    let caller = callers_runtime();
    let entered = caller.enter();
    let port = member.client_url().rsplit(':').next().unwrap().to_owned();
    let endpoints = [member.client_url(), format!("http://localhost:{port}")];
    client.connection().set_endpoints(endpoints).unwrap();
    let client = Client::over(&client.connection().with_timeout(LONG + Duration::from_secs(1)));
    drop(entered);
    let sessions = caller.block_on(RecoveringSession::new(&client, 60)).unwrap();
    let session = caller.block_on(sessions.current()).unwrap();
    let lock = caller.block_on(Mutex::new(&session, "lock").lock()).unwrap();
    assert!(caller.block_on(async { lock.lost().now_or_never() }).is_none());
    let cache = caller.block_on(Cache::of(&client, "cached/").into_future()).unwrap();
    let registration = caller.block_on(naming::register(&client, "service", Endpoint::new("a:1"), 60)).unwrap();

    assert_eq!(caller.metrics().num_alive_tasks(), 0);
    drop(caller);

    own.block_on(soon(async {
        client.put("cached/key", "").await.unwrap();
        assert_eq!(cache.consistent_view().await.unwrap().len(), 1);
        client.delete(lock.key()).await.unwrap();
        assert!(matches!(lock.lost().await, LeaseEnd::KeyDeleted));
        client.lease().revoke(session.lease()).await.unwrap();
        assert_eq!(sessions.next_loss().await.unwrap().lease, session.lease());
        assert_ne!(sessions.current().await.unwrap().lease(), session.lease());
        registration.deregister().await.unwrap();
    }));
}

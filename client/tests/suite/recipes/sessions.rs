//! Sessions from an existing lease, and sessions that replace themselves.

use kvorum_client::recipes::lock::Lock;
use kvorum_client::recipes::mutex::Mutex;
use kvorum_client::recipes::recovery::RecoveringSession;
use kvorum_client::recipes::session::Session;
use kvorum_client::{Client, Config, EtcdError, Header, LeaseEnd};
use kvorum_testkit::{process, tools};

use super::tampering::{drop_after, lasting};
use crate::world::{Kind, LONG, Mode, World, run_on, tests_on};

tests_on!(
    crate::world::ALL_SERVERS => a_session_resumes_a_lease,
    a_lock_is_regained_with_its_token,
    each_loss_is_reported,
    a_session_returns_after_an_outage
);

/// The key of a `Lock` of another process.
const FOREIGN_KEY: &str = "lock/000000000000000047110";

async fn a_lock_is_regained_with_its_token(world: World) {
    let client = &world.client.in_namespace("app/");
    let lease = client.lease().grant(600).await.unwrap().id;
    let token = client.put(FOREIGN_KEY, "").with_lease(lease).await.unwrap().revision();
    let session = Session::from_lease(client, lease).await.unwrap();
    let lock = Lock::new(&session, "lock");
    assert!(lock.try_lock().await.unwrap().is_none());

    session.regain().await.unwrap();
    let guard = lock.try_lock().await.unwrap().unwrap();
    assert_eq!((guard.key(), guard.revision()), (FOREIGN_KEY, token));
}

#[test]
#[ignore = "needs etcd"]
fn a_session_resumes_a_lease_behind_etcds_proxy() {
    let Some(etcd) = &tools::or_skip(tools::etcd()) else { return };
    run_on(&[Kind::Etcd37], &[], async |mut world: World| {
        let proxy = process::Proxy::start(etcd, "grpc-proxy", &[&world.direct_url()], &[]).unwrap();
        world.client = Client::connect_with(Config::new(proxy.address()).request_timeout(LONG)).await.unwrap();
        a_lock_is_regained_with_its_token(world).await;
    });
}

async fn a_session_resumes_a_lease(world: World) {
    let client = &world.client;
    let before = lasting(client).await;
    let lock = Mutex::new(&before, "lock").lock().await.unwrap();
    let token = lock.revision();
    // As if the program had crashed.
    std::mem::forget(lock);
    let lease = before.orphan();
    let mut steps = 0;
    let session = loop {
        match drop_after(steps, Session::from_lease(client, lease)).await {
            Some(session) => break session.unwrap(),
            None => steps += 1,
        }
    };
    assert_eq!(Mutex::new(&session, "lock").try_lock().await.unwrap().unwrap().revision(), token);
    session.close().await.unwrap();
    assert!(Session::from_lease(client, lease).await.err().unwrap().is(EtcdError::LeaseNotFound));
}

async fn each_loss_is_reported(world: World) {
    let client = &world.client;
    let sessions = RecoveringSession::new(client, 600).await.unwrap();
    let mut leases = Vec::new();
    for _ in 0..3 {
        let session = sessions.current().await.unwrap();
        client.lease().revoke(session.lease()).await.unwrap();
        assert!(Mutex::new(&session, "lock").lock().await.is_err() && session.is_lost());
        leases.push(session.lease());
    }
    for (number, lease) in (1..).zip(leases) {
        let loss = sessions.next_loss().await.unwrap();
        assert!((loss.number, loss.lease) == (number, lease) && matches!(loss.end, LeaseEnd::NotFound), "{loss:?}");
    }
    let _kept = sessions.current().await.unwrap();
    sessions.close().await.unwrap();
    assert!(client.lease().leases().await.unwrap().leases.is_empty());
}

async fn a_session_returns_after_an_outage(world: World) {
    let direct = Client::connect(world.direct_url()).await.unwrap();
    let sessions = RecoveringSession::new(&world.client, 3).await.unwrap();
    let first = sessions.current().await.unwrap();
    // The server keeps the lease, as after an election.
    let _renewed = direct.lease().keep_alive(first.lease());
    world.proxy.set(Mode::Cut);
    while sessions.next_loss().await.unwrap().lease != first.lease() {}
    world.proxy.set(Mode::Pass);
    assert_ne!(sessions.current().await.unwrap().lease(), first.lease());
    assert_eq!(direct.lease().time_to_live(first.lease()).await.unwrap().ttl, -1);
}

#[test]
fn the_example_runs() {
    let member = kvorum_embedded::Member::start();
    let mut example = std::process::Command::new(env!("CARGO_BIN_EXE_example-recipes"));
    let output = kvorum_testkit::tools::run(example.arg(member.client_url())).unwrap();
    for expected in ["done: urgent", "done: routine", "lock lost: ", "session lost: number 2", "swapped"] {
        assert!(output.contains(expected), "{output}");
    }
}

//! Barriers and double barriers.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvorum_client::recipes::barrier::{Barrier, DoubleBarrier};
use kvorum_client::{Client, ErrorKind, Header};
use kvorum_testkit::wait;

use super::tampering::{Fault, Tamperer, assert_waits, compact, lasting, until_keys};
use crate::world::{Mode, World, tests_on};

tests_on!(crate::world::ALL_SERVERS =>
    a_missed_release_counts,
    a_double_barrier_admits_its_count,
    a_double_barrier_separates_rounds,
);

async fn a_missed_release_counts(world: World) {
    let direct = Client::connect(world.direct_url()).await.unwrap();
    let holder = Barrier::new(&direct, "barrier");
    let waiter = Barrier::new(&world.client, "barrier");
    waiter.wait().await.unwrap();
    assert!(holder.hold().await.unwrap() && !holder.hold().await.unwrap());
    let mut waiting = pin!(waiter.wait());
    // Only reads, so that the release is the next revision.
    let reads = async {
        for _ in 0..5 {
            world.client.get("unrelated").await.unwrap();
        }
    };
    tokio::select! {
        _ = &mut waiting => panic!("the barrier is held"),
        () = reads => {}
    }
    world.proxy.set(Mode::Cut);
    holder.release().await.unwrap();
    // etcd 3.4 forgets a deletion at the compacted revision.
    direct.compact(direct.get("barrier").await.unwrap().revision()).await.unwrap();
    world.proxy.set(Mode::Pass);
    waiting.await.unwrap();
}

async fn a_double_barrier_admits_its_count(world: World) {
    let direct = &world.client;
    let (tamperer, client) = Tamperer::start(&world);
    let session = lasting(&client).await;
    let other = lasting(direct).await;
    let barrier = DoubleBarrier::new(&session, "double", 2);
    let refusal = async |count| DoubleBarrier::new(&other, "double", count).enter().await.err().unwrap().kind();
    assert_eq!(refusal(0).await, ErrorKind::Configuration);
    // A request that is repeated after a lost answer adds no second participant.
    tamperer.plan(0, Fault::LoseAnswer);
    let retried = DoubleBarrier::new(&session, "retried", 2);
    let mut retrying = pin!(retried.enter());
    assert_waits(&client, &mut retrying, wait::eventually(|| !tamperer.has_plan())).await;
    let joining = DoubleBarrier::new(&other, "retried", 2);
    let _entered = tokio::try_join!(retrying, joining.enter()).unwrap();
    let mut first = pin!(barrier.enter());
    assert_waits(&client, &mut first, until_keys(direct, "double/waiters/", 1)).await;
    let second = DoubleBarrier::new(&other, "double", 2).enter().await.unwrap();
    compact(direct).await;
    let first = first.await.unwrap();
    assert_eq!(refusal(2).await, ErrorKind::BarrierFull);
    let mut leaving = pin!(first.leave());
    assert_waits(direct, &mut leaving, until_keys(direct, "double/waiters/", 1)).await;
    assert_eq!(refusal(2).await, ErrorKind::BarrierFull, "the round has not ended");
    direct.lease().revoke(other.lease()).await.unwrap();
    leaving.await.unwrap();
    assert_eq!(direct.get("double/").prefix().await.unwrap().count, 0);
    drop(second);
}

async fn a_double_barrier_separates_rounds(world: World) {
    const COUNT: usize = 3;
    let session = lasting(&world.client).await;
    let barrier = DoubleBarrier::new(&session, "double", COUNT);
    let arrived = AtomicUsize::new(0);
    let finished = AtomicUsize::new(0);
    let participate = async || {
        for round in 1..=4 {
            arrived.fetch_add(1, Ordering::SeqCst);
            let participant = barrier.enter().await.unwrap();
            assert_eq!(arrived.load(Ordering::SeqCst), round * COUNT);
            finished.fetch_add(1, Ordering::SeqCst);
            participant.leave().await.unwrap();
            assert_eq!(finished.load(Ordering::SeqCst), round * COUNT);
        }
    };
    tokio::join!(participate(), participate(), participate());
    assert_eq!(world.client.get("double/").prefix().await.unwrap().count, 0);
}

//! Shows locks, elections, queues, barriers, sessions and transactional memory on `localhost:2379`, or on the given
//! endpoints. It writes keys below `example/`, and two below `__example/`.

use kvorum_client::recipes::barrier::{Barrier, DoubleBarrier};
use kvorum_client::recipes::election::Election;
use kvorum_client::recipes::lock::Lock;
use kvorum_client::recipes::queue::{PriorityQueue, Queue};
use kvorum_client::recipes::recovery::RecoveringSession;
use kvorum_client::recipes::rwlock::RwLock;
use kvorum_client::recipes::session::Session;
use kvorum_client::recipes::stm::{Isolation, Stm, transact};
use kvorum_client::{Client, Put, Result};

const TTL_SECONDS: i64 = 60;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let client = Client::connect(std::env::args().nth(1).unwrap_or_else(|| "localhost:2379".to_owned())).await?;
    lock_and_lead(&client).await?;
    work_together(&client).await?;
    survive_a_loss(&client).await?;
    swap(&client).await
}

/// The session, the lock and the election that most programs need.
async fn lock_and_lead(client: &Client) -> Result<()> {
    let session = Session::new(client, TTL_SECONDS).await?;

    let lock = Lock::new(&session, "example/report").lock().await?;
    client.txn().when(lock.is_owner()).then(Put::new("example/right", "written under the lock")).await?;
    lock.unlock().await?;

    let leadership = Election::exclusive(client, "example/scheduler").campaign(&session, "me").await?;
    println!("leading with fencing token {}", leadership.revision());
    leadership.resign().await?;
    session.close().await
}

/// Two workers wait for a signal, take one job each, and end together.
async fn work_together(client: &Client) -> Result<()> {
    let jobs = PriorityQueue::new(client, "example/jobs");
    let results = Queue::new(client, "example/results");
    let signal = Barrier::new(client, "example/signal");
    signal.hold().await?;
    let worker = async || {
        let session = Session::new(client, TTL_SECONDS).await?;
        signal.wait().await?;
        let participant = DoubleBarrier::new(&session, "example/round", 2).enter().await?;
        results.push(jobs.pop().await?).await?;
        participant.leave().await?;
        session.close().await
    };
    let producer = async {
        jobs.push("routine", 5).await?;
        jobs.push("urgent", 0).await?;
        signal.release().await
    };
    tokio::try_join!(worker(), worker(), producer)?;
    for _ in 0..2 {
        println!("done: {}", String::from_utf8_lossy(&results.pop().await?));
    }
    Ok(())
}

/// A writer loses its lease, and locks again with the next session.
async fn survive_a_loss(client: &Client) -> Result<()> {
    let sessions = RecoveringSession::new(client, TTL_SECONDS).await?;
    for _ in 0..2 {
        let session = sessions.current().await?;
        let lock = RwLock::new(&session, "example/lock").write().await?;
        println!("locked with fencing token {}", lock.revision());
        client.txn().when(lock.is_owner()).then(Put::new("example/left", "written under the lock")).await?;
        // As an operator might.
        client.lease().revoke(session.lease()).await?;
        println!("lock lost: {}", lock.lost().await);
        println!("session lost: number {}", sessions.next_loss().await?.number);
    }
    sessions.close().await?;

    // A program that restarts can store the id of its lease, and regain its locks once the earlier process has ended.
    let lease = Session::new(client, TTL_SECONDS).await?.orphan();
    let resumed = Session::from_lease(client, lease).await?;
    resumed.regain().await?;
    RwLock::new(&resumed, "example/lock").read().await?.unlock().await?;
    resumed.close().await
}

/// Swaps two values atomically, with one read and one commit.
async fn swap(client: &Client) -> Result<()> {
    let keys @ [left, right] = ["example/left", "example/right"];
    let swap = |stm: Stm| async move {
        stm.prefetch(keys).await?;
        let values = (stm.get(left).await?, stm.get(right).await?);
        stm.put(left, values.1.unwrap_or_default());
        stm.put(right, values.0.unwrap_or_default());
        Ok(())
    };
    let ((), commit) = transact(client, Isolation::default(), swap).await?;
    println!("swapped at revision {}", commit.header.revision);
    Ok(())
}

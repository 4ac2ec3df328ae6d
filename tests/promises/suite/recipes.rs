//! A program that uses sessions, locks, elections, barriers, queues, transactional memory and mirrors.

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::Stream;
use kvorum_client::kv::Pages;
use kvorum_client::recipes::barrier::{Barrier, DoubleBarrier, Participant};
use kvorum_client::recipes::election::{Election, Leaders, Leadership, Observation};
use kvorum_client::recipes::listing::{Update, Updates, list_then_watch};
use kvorum_client::recipes::lock::Lock;
use kvorum_client::recipes::mirror::Mirror;
use kvorum_client::recipes::mutex::{Mutex, MutexGuard};
use kvorum_client::recipes::queue::{PopError, PriorityQueue, Queue};
use kvorum_client::recipes::recovery::{self, Loss, RecoveringSession};
use kvorum_client::recipes::rwlock::RwLock;
use kvorum_client::recipes::session::{self, Session};
use kvorum_client::recipes::stm::{Isolation, Stm, transact};
use kvorum_client::{
    Client, Compare, Error, Event, KeyValue, KeyValueExt, LeaseEnd, LeaseId, Put, ResponseHeader, Result, TxnResponse,
    Watch,
};
use kvorum_server::embed;

use crate::Outcome;

pub async fn run(folder: &Path) -> Outcome {
    let member = embed::start(folder.join("data"))?;
    let client = Client::connect(member.client_url()).await?;
    lock_within_one_session(&client).await?;
    elect_within_one_session(&client).await?;
    lock_and_elect_as_in_go(&client).await?;
    share_session(&client).await?;
    keep_lock_after_session(&client).await?;
    regain_after_restart(&client).await?;
    coordinate(&client).await
}

async fn lock_within_one_session(client: &Client) -> Outcome {
    let session = Arc::new(Session::new(client, 60).await?);
    let owned: Lock<'static> = Lock::new_owned(Arc::clone(&session), "lock");
    let guard: MutexGuard<'_> = Lock::new(&session, "lock").lock().await?;
    assert!(owned.try_lock().await?.is_none());
    guard.unlock().await?;

    let guard: Option<MutexGuard<'static>> = tokio::spawn(async move { owned.try_lock().await }).await??;
    Ok(guard.ok_or("the lock is not free")?.unlock().await?)
}

async fn elect_within_one_session(client: &Client) -> Outcome {
    let session = Arc::new(Session::new(client, 60).await?);
    let election: Election = Election::exclusive(client, "election");
    let first = election.campaign(&session, "first").await?;

    let mut candidates = client.watch("election/").prefix().await?;
    let (same_election, same_session) = (election.clone(), Arc::clone(&session));
    let second = tokio::spawn(async move { same_election.campaign_owned(same_session, "second").await });
    candidates.next().await.ok_or("the watch has ended")??;
    assert_eq!(election.leader().await?.map(|leader| leader.value), Some("first".into()));

    first.resign().await?;
    second.await??.detach();
    assert_eq!(election.leader().await?.map(|leader| leader.value), Some("second".into()));
    Ok(())
}

async fn lock_and_elect_as_in_go(client: &Client) -> Outcome {
    let session = Session::new(client, session::DEFAULT_TTL_SECONDS).await?;
    Mutex::new(&session, "go-lock").lock().await?.unlock().await?;
    let election = Election::new(client, "go-election");
    let _leadership = election.campaign(&session, "me").await?;
    assert_eq!(election.leader().await?.ok_or("no leader")?.value_text(), "me");
    Ok(())
}

async fn share_session(client: &Client) -> Outcome {
    let session = Arc::new(Session::new(client, 60).await?);
    let guard: MutexGuard<'static> = Mutex::new_owned(Arc::clone(&session), "mutex").lock().await?;
    guard.unlock().await?;
    let guard: MutexGuard<'static> = RwLock::new_owned(Arc::clone(&session), "rwlock").write().await?;
    guard.unlock().await?;
    let entered: Participant<'static> = DoubleBarrier::new_owned(Arc::clone(&session), "alone", 1).enter().await?;
    entered.leave().await?;

    let election = Election::new(client, "observed");
    let mut leaders: Leaders = election.leaders();
    assert_eq!(leaders.next().await?, None);
    let leadership: Leadership<'static> = election.campaign_owned(session, "first").await?;
    assert_eq!(leaders.next().await?.map(|leader| leader.value), Some("first".into()));
    Ok(leadership.resign().await?)
}

async fn keep_lock_after_session(client: &Client) -> Outcome {
    let lease: i64 = client.lease().grant(60).await?.id;
    let session: Session = Session::on_lease(client, lease).await?;
    Lock::new(&session, "kept").lock().await?.detach();
    session.close().await?;

    assert_eq!(client.get("kept/").prefix().await?.count, 1);
    assert_eq!(Session::on_lease(client, LeaseId(lease)).await?.lease(), LeaseId(lease));
    Ok(())
}

async fn regain_after_restart(client: &Client) -> Outcome {
    // Another process has crashed while it held the lock and led the election.
    let lease = client.lease().grant(60).await?.id;
    client.put("regained-lock/07318561208346120937", "").with_lease(lease).await?;
    client.put("regained-election/07318561208346120938", "before").with_lease(lease).await?;

    let session = Session::from_lease(client, lease).await?;
    session.regain().await?;
    let guard = Lock::new(&session, "regained-lock").try_lock().await?.ok_or("the lock is not regained at once")?;
    assert!(client.txn().when(guard.is_owner()).then(Put::new("result", "1")).await?.succeeded);
    guard.unlock().await?;
    assert_eq!(client.get("regained-lock/").prefix().await?.count, 0);

    let election = Election::exclusive(client, "regained-election");
    let leadership = election.campaign(&session, "after").await?;
    assert_eq!(election.leader().await?.map(|leader| leader.value), Some("after".into()));
    Ok(leadership.resign().await?)
}

async fn coordinate(client: &Client) -> Outcome {
    let queue = Queue::new(client, "queue");
    queue.push("only").await?;
    assert_eq!(queue.pop().await?, "only");
    let queue = PriorityQueue::new(client, "priorities");
    queue.push("later", 2).await?;
    queue.push("sooner", 1).await?;
    assert_eq!(queue.pop().await?, "sooner");

    let barrier = Barrier::new(client, "barrier");
    assert_eq!([barrier.hold().await?, barrier.hold().await?], [true, false]);
    barrier.release().await?;
    barrier.wait().await?;

    let lease: LeaseId = client.lease().hold(600).await?.release();
    let session = Session::from_lease(client, lease).await?;
    let alone: Participant<'_> = DoubleBarrier::new(&session, "meeting", 1).enter().await?;
    alone.leave().await?;
    let lock = RwLock::new(&session, "document");
    lock.read().await?.unlock().await?;
    let guard: MutexGuard<'_> = lock.write().await?;
    client.delete(guard.key()).await?;
    assert!(matches!(guard.lost().await, LeaseEnd::KeyDeleted));

    let recovering = RecoveringSession::new(client, 600).await?;
    let _current: Arc<Session> = recovering.current().await?;
    Ok(recovering.close().await?)
}

// The code below is compiled but never run. Programs spawn these futures, so each must be `Send`.
const _: fn(&Client, &RecoveringSession) = |client, recovering| {
    fn is_send(_: impl Send) {}
    is_send((recipes(client), losses(recovering)));
};

async fn recipes(client: &Client) -> Result<()> {
    let (session, election) = (Session::new(client, 1).await?, Election::new(client, ""));
    let (guard, leader) = (Mutex::new(&session, "").lock().await?, election.campaign(&session, "").await?);
    let (mut mirror, mut observation) = (Mirror::begin(client, "").await?, election.observe());
    let change = |stm: Stm| async move {
        typed! { (stm.put("", ""), stm.put_with_lease("", "", 1), stm.delete("")) => ((), (), ()); }
        Ok((stm.get("").await?, stm.mod_revision("").await?))
    };
    typed! {
        (guard.key(), guard.revision(), guard.header()) => (&str, i64, ResponseHeader);
        (guard.is_owner(), guard.lost().await, guard.unlock().await?) => (Compare, LeaseEnd, ());
        Mutex::new(&session, "").try_lock().await? => Option<MutexGuard>;
        (leader.key(), leader.revision(), leader.is_leader()) => (&str, i64, Compare);
        (leader.proclaim("").await?, leader.lost().await, leader.resign().await?) => ((), LeaseEnd, ());
        election.campaign(&session, "").await?.detach() => ();
        (observation.next().await?, observation.next_with_header().await?) => (KeyValue, (ResponseHeader, KeyValue));
        (session.client(), session.lease(), session.lost().await, session.is_lost())
            => (&Client, LeaseId, LeaseEnd, bool);
        (Session::new(client, 1).await?.orphan(), Session::new(client, 1).await?.close().await?) => (LeaseId, ());
        (mirror.base(), mirror.updates().await?, Mirror::at_revision(client, "", 1).revision()) => (Pages, Watch, i64);
        transact(client, Isolation::default(), change).await? => ((Option<Bytes>, i64), TxnResponse);
    }
    match list_then_watch(client, "").next().await.transpose()? {
        Some(Update::Listed { kvs, revision }) => drop::<(Vec<KeyValue>, i64)>((kvs, revision)),
        Some(Update::Changed { events, revision }) => drop::<(Vec<Event>, i64)>((events, revision)),
        _ => {}
    }
    Ok(())
}

async fn losses(recovering: &RecoveringSession) -> Result<()> {
    let loss: Loss = recovering.next_loss().await?;
    typed! {
        (loss.number, loss.lease, loss.end) => (u64, LeaseId, LeaseEnd);
        recovery::BUFFERED_LOSSES_MAX => usize;
    }
    Ok(())
}

const _: fn(&Stm) = |transaction| {
    fn yields_result(_: impl Future<Output = Result<()>>) {}
    yields_result(transaction.prefetch(["a", "b"]));
};

const _: fn(Error, PopError) = |error, pop| {
    typed! {
        (Error::from(pop.clone()), PopError::from(error)) => (Error, PopError);
        (pop.error, pop.in_doubt) => (Error, Option<Bytes>);
    }
};

variants! {
    Isolation { SerializableSnapshot, Serializable, RepeatableReads, ReadCommitted }
}

implemented! {
    [Clone + Debug + Send + Sync + Unpin] Election, Lock<'static>, Mutex<'static>, Stm, Update;
    [Clone + Debug + Send + Sync] Barrier, DoubleBarrier<'static>, Loss, RwLock<'static>;
    [Clone + Send + Sync + Unpin] Mirror;
    [Clone + Send + Sync] PriorityQueue, Queue;
    [Clone + std::error::Error + Send + Sync] PopError;
    [Copy + Debug + Eq + Send + Sync] Isolation;
    [Debug + Send + Sync + Unpin] Leaders, Leadership<'static>, MutexGuard<'static>, Observation, Session;
    [Debug + Send + Sync] Participant<'static>, RecoveringSession;
    [Stream + Send + Unpin] Updates;
    [Stream<Item = Result<Option<KeyValue>>>] Leaders;
    [Stream<Item = Result<KeyValue>>] Observation;
}

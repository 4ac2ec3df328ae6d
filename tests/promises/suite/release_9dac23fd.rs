//! A program that uses every public item that 9dac23fd (0.2.0) added to `kvorum-client` and `kvorum-server`, or changed
//! there.

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use kvorum_client::recipes::election::Election;
use kvorum_client::recipes::lock::Lock;
use kvorum_client::recipes::mutex::MutexGuard;
use kvorum_client::recipes::session::Session;
use kvorum_client::transport::{Failure, ReceiveHalf};
use kvorum_client::{Client, Config, LeaseId};
use kvorum_server::config::Notice;
use kvorum_server::embed;

type Outcome = Result<(), Box<dyn std::error::Error>>;

pub async fn run(folder: &Path) -> Outcome {
    let member = embed::start_with_flags(folder.join("data"), &["--bcrypt-cost=4"])?;
    let client = Client::connect(member.client_url()).await?;
    lock_within_one_session(&client).await?;
    elect_within_one_session(&client).await?;
    keep_lock_after_session(&client).await?;
    change_user(&client).await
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

async fn keep_lock_after_session(client: &Client) -> Outcome {
    let lease: i64 = client.lease().grant(60).await?.id;
    let session: Session = Session::on_lease(client, lease).await?;
    Lock::new(&session, "kept").lock().await?.detach();
    session.close().await?;

    assert_eq!(client.get("kept/").prefix().await?.count, 1);
    assert_eq!(Session::on_lease(client, LeaseId(lease)).await?.lease(), LeaseId(lease));
    Ok(())
}

async fn change_user(client: &Client) -> Outcome {
    let auth = client.auth();
    auth.add_user("root", "secret").await?;
    auth.add_role("root").await?;
    auth.grant_role("root", "root").await?;
    auth.add_user("guest", "welcome").await?;
    auth.enable().await?;

    let client = Client::connect_with(Config::new(client.endpoints()).user("guest", "welcome")).await?;
    client.set_user("root", "secret".to_owned());
    client.put("a", "1").await?;
    client.connection().set_user("guest".to_owned(), "welcome");
    assert!(client.put("a", "2").await.is_err());
    Ok(())
}

/// A transport's stream that overrides the new methods.
struct Forwarding(Box<dyn ReceiveHalf>);

impl ReceiveHalf for Forwarding {
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        self.0.poll_receive(context)
    }

    fn skip_oversized(&mut self) -> Option<Bytes> {
        self.0.skip_oversized()
    }

    fn avoid_member_for(&self, duration: Duration) {
        self.0.avoid_member_for(duration);
    }

    fn endpoint(&self) -> Option<Arc<str>> {
        self.0.endpoint()
    }
}

const _: fn(Box<dyn ReceiveHalf>) -> Box<dyn ReceiveHalf> = |half| Box::new(Forwarding(half));
const _: fn(&Notice) -> bool = Notice::is_about_default;

implemented! {
    [Clone + Debug + Send + Sync + Unpin] Lock<'static>;
}

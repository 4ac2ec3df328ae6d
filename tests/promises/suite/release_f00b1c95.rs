//! A program that uses every public item that f00b1c95 (0.3.0) added to `kvorum-client` and `kvorum-server`, or changed
//! there.

use std::path::Path;

use kvorum_client::recipes::election::Election;
use kvorum_client::recipes::lock::Lock;
use kvorum_client::recipes::session::Session;
use kvorum_client::{Client, ErrorKind, Put};
use kvorum_server::embed;

type Outcome = Result<(), Box<dyn std::error::Error>>;

const TTL_SECONDS: i64 = 6;

pub async fn run(folder: &Path) -> Outcome {
    let member = embed::start_with_flags(folder.join("data"), &["--auto-reclaim", "--avoid-leadership"])?;
    let url = member.client_url();
    tokio::try_join!(regain_after_restart(&url), wait_behind_abandoned_key(&url))?;
    Ok(())
}

/// Leaves a lock and a leadership on a new lease, with the keys of another process that has crashed. Returns the lease.
async fn crash_while_holding(url: &str, name: &str) -> Result<i64, Box<dyn std::error::Error>> {
    let client = Client::connect(url).await?;
    let lease = client.lease().grant(TTL_SECONDS).await?.id;
    client.put(format!("{name}-lock/07318561208346120937"), "").with_lease(lease).await?;
    client.put(format!("{name}-election/07318561208346120938"), "before").with_lease(lease).await?;
    Ok(lease)
}

async fn regain_after_restart(url: &str) -> Outcome {
    let lease = crash_while_holding(url, "regained").await?;
    let client = Client::connect(url).await?;
    let session = Session::from_lease(&client, lease).await?;

    let guard = Lock::new(&session, "regained-lock").lock().await?;
    assert!(client.txn().when(guard.is_owner()).then(Put::new("result", "1")).await?.succeeded);
    guard.unlock().await?;
    assert_eq!(client.get("regained-lock/").prefix().await?.count, 0);

    let election = Election::exclusive(&client, "regained-election");
    let leadership = election.campaign(&session, "after").await?;
    assert_eq!(election.leader().await?.map(|leader| leader.value), Some("after".into()));
    Ok(leadership.resign().await?)
}

async fn wait_behind_abandoned_key(url: &str) -> Outcome {
    let lease = crash_while_holding(url, "abandoned").await?;
    let client = Client::connect(url).await?;
    let session = Session::on_lease(&client, lease).await?;

    let outcome = Lock::new(&session, "abandoned-lock").lock().await;
    assert_eq!(outcome.err().map(|error| error.kind()), Some(ErrorKind::AbandonedKey));
    assert_eq!(client.get("abandoned-lock/07318561208346120937").await?.count, 1);
    Ok(())
}

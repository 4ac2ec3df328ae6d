//! A program that uses what the user docs of 1ad69ef8 (0.4.0) show, and no earlier program uses.

use std::path::Path;

use kvorum_client::Client;
use kvorum_client::recipes::lock::Lock;
use kvorum_client::recipes::session::Session;
use kvorum_server::embed;

const TTL_SECONDS: i64 = 60;

pub async fn run(folder: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let member = embed::start(folder.join("data"))?;
    let client = Client::connect(member.client_url()).await?;

    // Another process has crashed while it held the lock.
    let lease = client.lease().grant(TTL_SECONDS).await?.id;
    let key = "lock/07318561208346120937";
    client.put(key, "").with_lease(lease).await?;

    let session = Session::from_lease(&client, lease).await?;
    session.regain().await?;
    let guard = Lock::new(&session, "lock").try_lock().await?.ok_or("the lock is not regained at once")?;
    guard.unlock().await?;
    assert_eq!(client.get("lock/").prefix().await?.count, 0);
    Ok(())
}

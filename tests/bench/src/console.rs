//! The calls that the console makes in a browser (`crates/console`). No browser runs, since it would take
//! the processors from the server.

use std::net::SocketAddr;
use std::time::Duration;

use crate::json::{JsonClient, base64};
use crate::requests;

/// As in `main.js` and `now.js`.
pub const POLL_INTERVAL: Duration = Duration::from_secs(5);
const POLLS_PER_DIAGNOSIS: u64 = 3;

/// Faster than anybody clicks, so that even a short run contains several clicks.
const CLICK_INTERVAL: Duration = Duration::from_millis(250);

/// Keeps the screen "Now" open.
pub async fn keep_open(address: SocketAddr) -> Result<(), String> {
    let mut client = JsonClient::open(address).await?;
    for poll in 0.. {
        show_now(&mut client, poll % POLLS_PER_DIAGNOSIS == 0).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Goes back and forth between the screen "Now" and one of the keys that the put cases write.
pub async fn keep_using(address: SocketAddr) -> Result<(), String> {
    let mut client = JsonClient::open(address).await?;
    loop {
        show_now(&mut client, true).await?;
        tokio::time::sleep(CLICK_INTERVAL).await;
        show_key(&mut client, "put/").await?;
        tokio::time::sleep(CLICK_INTERVAL).await;
    }
}

pub async fn show_now(client: &mut JsonClient, with_diagnosis: bool) -> Result<(), String> {
    client.call("/v3/diagnostics/activity", r#"{"period":"MINUTE","accept_recent":true}"#).await?;
    if with_diagnosis {
        client.call("/v3/diagnostics/diagnose", r#"{"accept_recent":true}"#).await?;
        client.call("/v3/diagnostics/slow-requests", r#"{"accept_recent":true}"#).await?;
        client.call("/v3/diagnostics/report", r#"{"of_leader":true}"#).await?;
    }
    Ok(())
}

/// Opens the tree, a folder, and its first key.
pub async fn show_key(client: &mut JsonClient, folder: &str) -> Result<(), String> {
    for prefix in ["", folder] {
        client.call("/v3/keys/folder", format!(r#"{{"prefix":"{}","limit":200}}"#, base64(prefix))).await?;
    }
    for path in ["/v3/keys/revisions", "/v3/kv/range"] {
        client.call(path, format!(r#"{{"key":"{}"}}"#, base64(requests::key(folder, 0)))).await?;
    }
    Ok(())
}

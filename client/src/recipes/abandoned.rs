//! Keeps a call from waiting forever for a key that only its own session keeps alive.
//!
//! Example: a leader crashes, restarts with its saved lease, and campaigns with a session from `Session::on_lease`. The
//! dead process's key is still on that lease, so nobody could ever lead again. The session must not delete that key,
//! because it cannot know for certain that the holder is gone. So the call fails instead, and says what to do.

use std::time::Duration;

use super::key_names::split_renewed;
use crate::client::Client;
use crate::error::{Code, Error, ErrorKind, Result};
use crate::lease::LeaseGuard;

/// On a lease with a shorter TTL, a call keeps waiting: every sample would delay a renewal, only to report an error.
const TTL_MIN: Duration = Duration::from_secs(4);

/// Returns the error for a call that waits for the keys with the prefix `competitors`, once another process's key among
/// them is abandoned: it is on the session's lease and older than the session, and nobody else renews the lease.
/// Returns `None` once there is no such key.
pub async fn find(client: &Client, competitors: &str, guard: &LeaseGuard) -> Result<Option<Error>> {
    if guard.ttl() < TTL_MIN || foreign_key(client, competitors, guard).await?.is_none() {
        return Ok(None);
    }

    guard.other_renewers().until_absent().await;
    Ok(foreign_key(client, competitors, guard).await?.map(|key| {
        let text = format!(
            "an earlier process has left the key {key:?} on the session's lease, and nobody else renews that lease. If \
             that process has ended, delete the key, or regain it with Session::regain"
        );
        Error::new(ErrorKind::AbandonedKey, Code::FailedPrecondition, text)
    }))
}

async fn foreign_key(client: &Client, prefix: &str, guard: &LeaseGuard) -> Result<Option<String>> {
    // With `keys_only`, etcd 3.7 would leave out the leases.
    let older = client.get(prefix).prefix().max_create_revision(guard.start_revision().max(1)).await?.kvs;
    let lease = guard.id();
    let mut on_lease = older.iter().filter(|kv| kv.lease == lease.0);
    let foreign = on_lease.find(|kv| split_renewed(&client.kv().entered_key(&kv.key), lease).is_some());
    Ok(foreign.map(|kv| String::from_utf8_lossy(&kv.key).into_owned()))
}

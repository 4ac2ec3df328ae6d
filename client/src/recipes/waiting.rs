//! Waits for a change after a read. A wait also ends without a change if the revisions that it needs are compacted, so
//! the caller must always read again. Also waits for the end of an outage.

use crate::client::Client;
use crate::error::{Code, Error, Result};
use crate::lease::Liveness;
use crate::response::Header as _;
use crate::watcher::{WatchError, WatchRequest};

/// Waits for the deletion of a key that existed at `revision`.
pub async fn next_deletion(client: &Client, key: &[u8], revision: i64) -> Result<()> {
    // Watch from `revision` itself and not from the next revision, because etcd 3.4 silently omits a deletion at
    // exactly the compacted revision.
    next_event(client.watch(key).from_revision(revision).without_puts()).await
}

/// Waits for a put after `revision`.
pub async fn next_put(keys: WatchRequest, revision: i64) -> Result<()> {
    next_event(keys.from_revision(revision + 1).without_deletes()).await
}

/// Waits until the key that was created at `created` is gone, whether or not it was created again.
pub async fn until_deleted(client: &Client, key: &[u8], created: i64) -> Result<()> {
    loop {
        let found = client.get(key).keys_only().await?;
        if found.kvs.first().is_none_or(|kv| kv.create_revision != created) {
            return Ok(());
        }
        next_deletion(client, key, found.revision()).await?;
    }
}

/// Whether a request has failed only because the cluster is unavailable. A member that stops may cancel its calls.
pub fn is_outage(error: &Error) -> bool {
    error.is_transient() || error.code() == Code::Canceled
}

/// Repeats `step` while it fails because of an outage, for as long as the lease is alive.
pub async fn through_outages<T, F>(client: &Client, liveness: &Liveness, step: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let mut backoff = client.connection().backoff();
    loop {
        match step().await {
            Err(error) if is_outage(&error) && !liveness.has_ended() => tokio::time::sleep(backoff.pause()).await,
            outcome => return outcome,
        }
    }
}

async fn next_event(request: WatchRequest) -> Result<()> {
    let event = async {
        let mut watch = request.await?;
        while watch.next().await.transpose()?.is_some_and(|response| response.is_progress()) {}
        Ok(())
    };
    match event.await {
        Ok(()) | Err(WatchError::Compacted { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

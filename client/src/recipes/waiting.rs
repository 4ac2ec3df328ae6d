//! Waits for a change after a read. A wait also ends without a change if the revisions that it needs are compacted, so
//! the caller must always read again.

use crate::client::Client;
use crate::error::Result;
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

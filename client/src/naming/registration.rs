//! Keeps one endpoint of a service registered. A registration removes its key only by revoking its own leases, so it
//! never deletes the key of a later registration of the same address.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{Endpoint, prefix};
use crate::client::Client;
use crate::error::{Error, EtcdError, Result};
use crate::kv::{Compare, Put};
use crate::lease::{LeaseEnd, LeaseGuard};
use crate::response::Header;
use crate::runtime;

/// Registers an endpoint under the key `service/address`, and keeps it registered until the result is dropped. If the
/// program dies or is cut off, the key is deleted after `ttl_seconds`.
///
/// The key is written again after its lease is lost, and after it is deleted or overwritten without a lease. A later
/// registration of the same address takes over the key for as long as that registration lasts: use that to change the
/// metadata without a gap.
///
/// # Errors
/// Fails if `service` or the address is empty, and if the first registration fails; the user must be allowed to read
/// and write the key. Later failures are logged as warnings and retried.
pub async fn register(client: &Client, service: &str, endpoint: Endpoint, ttl_seconds: i64) -> Result<Registration> {
    if endpoint.address.is_empty() {
        return Err(Error::configuration("the address of the endpoint is empty"));
    }
    let key = prefix(service)? + &endpoint.address;

    let mut registrar = Registrar {
        client: client.clone(),
        key: key.clone(),
        value: endpoint.encode(),
        ttl_seconds,
        leases: Vec::new(),
    };
    registrar.register().await?;
    let (stop, stopped) = oneshot::channel();

    let task = client.connection().spawn(async move {
        tokio::select! {
            () = registrar.stay_registered() => {}
            _ = stopped => {}
        }
        registrar.revoke().await
    });
    Ok(Registration { key, stop, task })
}

/// A registered endpoint. Dropping it deletes the key in the background. If the runtime ends first, as at the end of
/// `main`, the key stays until its lease expires; to avoid that, call [`Self::deregister`].
#[derive(Debug)]
#[must_use = "an endpoint is registered only until this is dropped"]
pub struct Registration {
    key: String,
    /// Ends the task when dropped.
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<()>>,
}

impl Registration {
    /// The key of the endpoint.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Ends the registration, and waits until the key is deleted.
    ///
    /// # Errors
    /// The errors common to all calls; the key then stays until its lease expires.
    pub async fn deregister(self) -> Result<()> {
        drop(self.stop);
        self.task.await.map_err(|_| runtime::ended())?
    }
}

struct Registrar {
    client: Client,
    key: String,
    value: String,
    ttl_seconds: i64,
    /// The lease of the key. While the key moves to a new lease, the new lease follows as a second element.
    leases: Vec<LeaseGuard>,
}

impl Registrar {
    /// Writes the key with a new lease.
    async fn register(&mut self) -> Result<()> {
        let lease = self.client.lease().hold(self.ttl_seconds).revoke_on_drop().await?;
        let put = self.client.put(&self.key, &self.value).with_lease(lease.id()).at_least_once();
        self.leases.push(lease);
        let written = put.await;
        // Drop the old lease only after the put has succeeded. A lease that counts as lost may still exist, and
        // revoking it earlier would delete the key for a moment.
        let newest = self.leases.pop();
        if written.is_ok() {
            self.leases = Vec::from_iter(newest);
        }
        written.map(drop)
    }

    async fn stay_registered(&mut self) {
        while let Some(lease) = self.leases.last() {
            let end = tokio::select! {
                end = lease.lost() => end,
                () = self.keep_key(lease) => LeaseEnd::NotFound,
            };
            // The message starts with the words that etcd's gRPC proxy logs, because operators search for them.
            tracing::warn!(%end, "session expired; possible network partition or server restart; registering again");
            let mut backoff = self.client.connection().backoff();
            loop {
                tokio::time::sleep(backoff.pause()).await;
                let Err(error) = self.register().await else { break };
                tracing::warn!(%error, "cannot register an endpoint; trying again");
            }
        }
    }

    /// Restores the key whenever it is missing. Returns once the server no longer has the lease.
    async fn keep_key(&self, lease: &LeaseGuard) {
        let mut backoff = self.client.connection().backoff();
        loop {
            match self.restore_then_wait(lease).await {
                Ok(()) => backoff.reset(),
                Err(error) if error.is(EtcdError::LeaseNotFound) => return,
                Err(error) => tracing::warn!(%error, "cannot check the key of a registration; trying again"),
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    /// Writes the key unless some lease holds it, and waits until it may have changed.
    async fn restore_then_wait(&self, lease: &LeaseGuard) -> Result<()> {
        let read = self.client.get(&self.key).await?;
        let mut revision = read.revision();
        if read.kvs.first().is_none_or(|kv| kv.lease == 0) {
            let put = Put::new(&self.key, &self.value).with_lease(lease.id());
            revision = self.client.txn().when(Compare::lease(&self.key).equals(0)).then(put).await?.revision();
        }
        let changed = async {
            let mut watch = self.client.watch(&self.key).from_revision(revision + 1).await?;
            while watch.next().await.transpose()?.is_some_and(|response| response.is_progress()) {}
            Ok(())
        };
        // A watch can miss the deletion: after a restore, and on etcd 3.4 if its revision is the compacted one.
        let interval = Duration::from_secs(self.ttl_seconds.max(1).unsigned_abs());
        tokio::time::timeout(interval, changed).await.unwrap_or(Ok(()))
    }

    async fn revoke(self) -> Result<()> {
        for lease in self.leases {
            // "Lease not found" counts as success: a retry gets that answer if the first attempt has revoked the lease,
            // but its answer was lost.
            lease
                .revoke()
                .await
                .or_else(|error| if error.is(EtcdError::LeaseNotFound) { Ok(()) } else { Err(error) })?;
        }
        Ok(())
    }
}

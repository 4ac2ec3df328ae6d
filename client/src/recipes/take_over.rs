//! How a session from `Session::from_lease` replaces the keys of an earlier process without knowing that it has ended.
//!
//! Example: a leader crashes, restarts with its saved lease, and campaigns again. The campaign gets a new key, which
//! waits behind the dead process's key. The session keeps that key alive, so it must delete it. But the same key could
//! belong to a running process that shares the lease. So a background task waits until nobody else renews the lease
//! ([`OtherRenewers`]), and only then deletes the key. That one transaction ends the old leadership and begins the new.
//!
//! The task outlives the call. So a program that repeats `try_lock`, or a call with a timeout, gets its lock too. And a
//! reader, which does not wait for its predecessor, leaves no dead key in the way of writers.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::claim::Request;
use super::key_names::{Reservation, split_renewed};
use super::waiting::{is_outage, through_outages, until_deleted};
use crate::client::Client;
use crate::error::Result;
use crate::kv::{Compare, Delete, Txn};
use crate::lease::{LeaseGuard, Liveness, OtherRenewers, Verdict};
use crate::response::{KeyValue, LeaseId};

/// The keys of other processes that a session may take over.
#[derive(Default)]
pub struct TakeOver {
    /// The keys that were on the lease before the session, for each prefix that no call has used yet. Keys and prefixes
    /// include their namespace.
    unused: Mutex<HashMap<Bytes, Vec<Bytes>>>,
    /// At most one task for each of those prefixes. They end with the session.
    tasks: Mutex<JoinSet<()>>,
}

impl TakeOver {
    /// `keys` are the keys of the lease, with their namespaces.
    pub fn new(lease: LeaseId, keys: Vec<Bytes>) -> Self {
        let mut unused: HashMap<Bytes, Vec<Bytes>> = HashMap::new();
        for key in keys {
            if let Some((prefix, _)) = split_renewed(&key, lease) {
                unused.entry(prefix).or_default().push(key);
            }
        }
        Self { unused: Mutex::new(unused), tasks: Mutex::default() }
    }

    /// Starts no further take-overs.
    pub fn clear(&self) {
        self.unused.lock().clear();
    }

    /// Starts to replace the earlier keys of the request's recipe, unless it has none or an earlier call has done so.
    pub fn start(&self, client: &Client, guard: &LeaseGuard, request: &Request) {
        let mut unused = self.unused.lock();
        let listed = request.prefixes().filter_map(|prefix| unused.remove(&client.kv().entered_key(prefix.as_bytes())));
        let listed: Vec<Bytes> = listed.flatten().collect();
        if listed.is_empty() {
            return;
        }

        let keys = EarlierKeys::new(client, guard, request.prefixes().cloned().collect(), listed);
        let task = async move {
            tokio::select! {
                biased;
                _ = keys.liveness.ended() => {}
                outcome = keys.delete_once_abandoned() => {
                    if let Err(error) = outcome {
                        tracing::warn!(lease = %keys.lease, %error, "cannot take over the lock of an earlier process");
                    }
                }
            }
        };
        self.tasks.lock().spawn_on(task, client.connection().runtime());
    }

    /// Returns the earlier keys with this prefix once nobody else renews the lease, and no keys as soon as somebody
    /// may. A double barrier needs this answer before it creates a key, since it would count a dead participant.
    pub async fn find_abandoned(&self, client: &Client, guard: &LeaseGuard, prefix: &str) -> Result<Vec<Bytes>> {
        let full_prefix = client.kv().entered_key(prefix.as_bytes());
        let Some(listed) = self.unused.lock().get(&full_prefix).cloned() else { return Ok(Vec::new()) };
        let keys = EarlierKeys::new(client, guard, vec![prefix.to_owned()], listed);

        let found = keys.read().await?;
        let is_abandoned = keys.others.are_absent()
            || tokio::select! {
                biased;
                gone = keys.until_gone(&found) => gone.map(|()| false)?,
                verdict = keys.others.next_verdict() => verdict == Verdict::Absent,
            };
        self.unused.lock().remove(&full_prefix);
        Ok(if is_abandoned { keys.listed } else { Vec::new() })
    }
}

/// The keys that other processes had in one lock, election or double barrier when the session began.
struct EarlierKeys {
    client: Client,
    lease: LeaseId,
    liveness: Liveness,
    others: OtherRenewers,
    prefixes: Vec<String>,
    /// The keys with their namespace.
    listed: Vec<Bytes>,
}

impl EarlierKeys {
    fn new(client: &Client, guard: &LeaseGuard, prefixes: Vec<String>, listed: Vec<Bytes>) -> Self {
        let (liveness, others) = (guard.liveness().clone(), guard.other_renewers().clone());
        Self { client: client.clone(), lease: guard.id(), liveness, others, prefixes, listed }
    }

    /// Deletes the keys once nobody else renews the lease. Also returns when their holders have deleted them.
    async fn delete_once_abandoned(&self) -> Result<()> {
        let found = self.read().await?;
        let mut backoff = self.client.connection().backoff();
        loop {
            if !self.others.are_absent() {
                tracing::info!(
                    lease = %self.lease,
                    prefix = self.prefixes[0],
                    "another process has left a lock on the session's lease; the session takes it over once nobody \
                     else renews the lease. If that process has ended, Session::regain avoids the wait"
                );
                tokio::select! {
                    biased;
                    gone = self.until_gone(&found) => return gone,
                    () = self.others.until_absent() => {}
                }
            }

            match self.delete(&found).await {
                Err(error) if is_outage(&error) => tokio::time::sleep(backoff.pause()).await,
                outcome => return outcome,
            }
        }
    }

    /// Reads those of the keys that are still on the lease.
    async fn read(&self) -> Result<Vec<KeyValue>> {
        let mut found = Vec::new();
        for prefix in &self.prefixes {
            // With `keys_only`, etcd 3.7 would leave out the leases.
            let read = || self.client.get(prefix).prefix().into_future();
            found.extend(through_outages(&self.client, &self.liveness, read).await?.kvs);
        }
        found.retain(|kv| kv.lease == self.lease.0 && self.listed.contains(&self.client.kv().entered_key(&kv.key)));
        Ok(found)
    }

    async fn until_gone(&self, found: &[KeyValue]) -> Result<()> {
        for kv in found {
            let deleted = || until_deleted(&self.client, &kv.key, kv.create_revision);
            through_outages(&self.client, &self.liveness, deleted).await?;
        }
        Ok(())
    }

    /// Deletes the keys, except those that this process has regained meanwhile. The conditions keep a delayed request
    /// from deleting a later key of the same name.
    async fn delete(&self, found: &[KeyValue]) -> Result<()> {
        let reserve = |kv: &KeyValue| {
            let reservation = Reservation::inherited(self.lease, self.client.kv().entered_key(&kv.key))?;
            let is_same_key = Compare::create_revision(&kv.key).equals(kv.create_revision);
            Some((reservation, Txn::new().when(is_same_key).then(Delete::new(&kv.key))))
        };
        let (_reservations, deletions): (Vec<_>, Vec<_>) = found.iter().filter_map(reserve).unzip();
        self.client.kv().batch(deletions).await.map(drop).map_err(|stopped| stopped.error)
    }
}

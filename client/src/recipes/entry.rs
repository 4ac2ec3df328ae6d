//! An entry in the queue that locks and elections are built on: keys with a common prefix, ordered by their create
//! revision. An entry has its turn once all older competing keys are deleted.

use std::fmt;
use std::sync::OnceLock;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::claim::{Claim, Created, Ending, Request};
use super::session::{Session, SessionRef};
use super::waiting::{next_deletion, through_outages, until_deleted};
use crate::client::Client;
use crate::error::Result;
use crate::kv::{Compare, Get, OpResponse, SortBy, TxnResponse};
use crate::lease::{LeaseEnd, Liveness};
use crate::response::{LeaseId, ResponseHeader};

/// One call's place in the queue of a lock, election or double barrier: a key with the session's lease. Dropping the
/// entry deletes the key in the background.
pub struct Entry<'a> {
    /// The task that watches for the key's deletion, and its result. The first call of [`Self::lost`] starts the task,
    /// and all calls share it.
    deletion_watch: OnceLock<(JoinSet<()>, watch::Receiver<Option<LeaseEnd>>)>,
    pub client: Client,
    pub claim: Claim,
    pub created: Created,
    pub(super) session: SessionRef<'a>,
}

impl<'a> Entry<'a> {
    /// Joins the queue (`concurrency/mutex.go`, `tryAcquire`).
    pub(super) async fn join(session: SessionRef<'a>, client: &Client, request: Request) -> Result<Self> {
        let (claim, created) = while_alive(&session, session.keepers().claim(client, request)).await?;
        Ok(Self { deletion_watch: OnceLock::new(), client: client.clone(), claim, created, session })
    }

    /// Leaves the queue, and waits for the first attempt to delete the key.
    pub async fn leave(self) -> Result<()> {
        drop(self.deletion_watch);
        self.claim.end().await
    }

    /// Leaves the key in the store, until its lease ends or somebody deletes it.
    pub fn detach(self) {
        self.session.keepers().detach(self.claim, self.created.revision);
    }

    /// Waits until all older keys with the prefix `competitors` are gone (`concurrency/key.go`), and takes the turn.
    pub async fn wait_for_turn(&mut self, competitors: &str) -> Result<()> {
        if !self.created.is_first {
            self.created.header = self.until_first(competitors).await?;
        }
        self.take_turn();
        Ok(())
    }

    /// Returns the header of the read that has found no older competing key.
    async fn until_first(&self, competitors: &str) -> Result<ResponseHeader> {
        let older =
            Get::new(competitors).last_by(SortBy::CreateRevision).max_create_revision(self.created.revision - 1);
        loop {
            let read = self.read(vec![older.clone().keys_only()]).await?;
            let mut found = read.responses.into_iter().filter_map(OpResponse::into_get);
            let Some(last) = found.find_map(|mut older| older.kvs.pop()) else { return Ok(read.header) };

            if self.is_left_on_own_lease(&last.key).await? {
                log_wait_on_own_lease(self.session.lease(), &last.key);
            }
            let revision = read.header.revision;
            self.wait(|| next_deletion(&self.client, &last.key, revision), revision).await?;
        }
    }

    /// Whether `key` is another process's, on the session's lease. It takes a call of its own, because etcd 3.7 leaves
    /// the lease out of a response without values.
    async fn is_left_on_own_lease(&self, key: &[u8]) -> Result<bool> {
        if !self.session.has_older_lease || !self.session.keepers().inheritance().is_foreign(&self.client, key) {
            return Ok(false);
        }
        let has_lease = self.client.txn().when(Compare::lease(key).equals(self.session.lease().0));
        Ok(self.persist(|| has_lease.clone().into_future()).await?.succeeded)
    }

    /// Marks the entry as the holder. From then on, ending the entry deletes the key even if other calls share it.
    pub fn take_turn(&mut self) {
        self.claim.ending = Ending::Release(self.created.revision);
    }

    /// Makes the reads in one transaction, and fails if the entry's key is gone.
    pub async fn read(&self, gets: Vec<Get>) -> Result<TxnResponse> {
        let read = self.persist(|| self.client.txn().when(self.exists()).then(gets.clone()).into_future()).await?;
        if read.succeeded { Ok(read) } else { Err(self.key().why_deleted().await.into()) }
    }

    /// Waits until `change` completes, or the entry's key is deleted. `revision` is the revision of the preceding
    /// [`Self::read`], at which the key still existed.
    pub async fn wait<F: Future<Output = Result<()>>>(&self, change: impl Fn() -> F, revision: i64) -> Result<()> {
        let either = || async {
            tokio::select! {
                biased;
                changed = change() => changed,
                deleted = next_deletion(&self.client, self.claim.key.as_bytes(), revision) => deleted,
            }
        };
        self.persist(either).await
    }

    /// [`persist`] with the entry's session and client.
    pub async fn persist<T, F: Future<Output = Result<T>>>(&self, step: impl Fn() -> F) -> Result<T> {
        persist(&self.session, &self.client, step).await
    }

    pub fn exists(&self) -> Compare {
        Compare::create_revision(&self.claim.key).equals(self.created.revision)
    }

    /// Waits until the key is deleted or the session is lost.
    pub async fn lost(&self) -> LeaseEnd {
        let mut deleted = self.deletion_watch.get_or_init(|| self.start_deletion_watch()).1.clone();
        tokio::select! {
            biased;
            end = self.session.lost() => end,
            Ok(end) = deleted.wait_for(Option::is_some) => {
                let end = end.clone().unwrap_or(LeaseEnd::KeyDeleted);
                tracing::warn!(key = ?self.claim.key, reason = %end, "a lock or a leadership is lost");
                end
            }
        }
    }

    fn start_deletion_watch(&self) -> (JoinSet<()>, watch::Receiver<Option<LeaseEnd>>) {
        let (report, deleted) = watch::channel(None);
        let key = self.key();
        let deletion_watch = async move {
            tokio::select! {
                biased;
                _ = key.liveness.ended() => {}
                end = key.deleted() => drop(report.send(Some(end))),
            }
        };
        let mut task = JoinSet::new();
        task.spawn_on(deletion_watch, self.client.connection().runtime());
        (task, deleted)
    }

    fn key(&self) -> HeldKey {
        HeldKey {
            client: self.client.clone(),
            name: self.claim.key.clone(),
            created_revision: self.created.revision,
            seen_revision: self.created.header.revision,
            lease: self.session.lease(),
            liveness: self.session.guard().liveness().clone(),
        }
    }
}

impl fmt::Debug for Entry<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut entry = formatter.debug_struct("Entry");
        entry.field("key", &self.claim.key).field("revision", &self.created.revision).finish_non_exhaustive()
    }
}

/// The parts of an [`Entry`] that a background task needs to notice the deletion of its key.
struct HeldKey {
    client: Client,
    name: String,
    created_revision: i64,
    /// The key still existed at this revision.
    seen_revision: i64,
    lease: LeaseId,
    liveness: Liveness,
}

impl HeldKey {
    async fn deleted(&self) -> LeaseEnd {
        let name = self.name.as_bytes();
        let mut backoff = self.client.connection().backoff();
        let mut waited = next_deletion(&self.client, name, self.seen_revision).await;
        loop {
            // A failed watch or read says nothing about the key, so try again. If the cluster stays unreachable, the
            // session is lost, which ends this wait.
            if let Err(error) = &waited {
                self.liveness.end_if_proven_by(error);
                tokio::time::sleep(backoff.pause()).await;
            }
            waited = until_deleted(&self.client, name, self.created_revision).await;
            if waited.is_ok() {
                return self.why_deleted().await;
            }
        }
    }

    async fn why_deleted(&self) -> LeaseEnd {
        if self.client.lease().time_to_live(self.lease).await.is_ok_and(|lease| lease.ttl < 0) {
            self.liveness.end(LeaseEnd::NotFound);
            return LeaseEnd::NotFound;
        }
        LeaseEnd::KeyDeleted
    }
}

/// Explains a wait that never ends if the process that created `key` has crashed.
pub(super) fn log_wait_on_own_lease(lease: LeaseId, key: &Bytes) {
    tracing::info!(
        %lease,
        ?key,
        "a call waits for another process's key on the session's own lease. If that process has ended, the key stays: \
         call Session::regain first, or delete the key"
    );
}

/// Repeats `step` until no outage makes it fail, and fails as soon as the session is lost.
pub(super) async fn persist<T, F>(session: &Session, client: &Client, step: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    while_alive(session, through_outages(client, session.guard().liveness(), step)).await
}

/// Runs `work`, but fails as soon as the session is lost. That holds even if the server still has the lease, since
/// nothing renews it.
async fn while_alive<T>(session: &Session, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        biased;
        end = session.lost() => Err(end.into()),
        outcome = work => outcome.inspect_err(|error| session.guard().liveness().end_if_proven_by(error)),
    }
}

//! A place in the queue behind locks and elections: keys with a common prefix, ordered by the revision of their
//! creation. It is an entry's turn once all older rivals are deleted.

use super::keeper::{Claim, Created, Ending, Request};
use super::session::Session;
use super::waiting::{next_deletion, until_deleted};
use crate::client::Client;
use crate::error::{EtcdError, Result};
use crate::kv::{Compare, Get, OpResponse, SortBy, TxnResponse};
use crate::lease::LeaseEnd;

/// A session's key. Dropping this deletes it in the background.
pub struct Entry<'a> {
    pub session: &'a Session,
    pub client: Client,
    pub claim: Claim,
    pub created: Created,
}

impl<'a> Entry<'a> {
    /// Joins the queue (`concurrency/mutex.go`, `tryAcquire`).
    pub async fn join(session: &'a Session, client: &Client, request: Request) -> Result<Self> {
        let claimed = while_alive(session, session.keepers().claim(client, request)).await;
        if claimed.as_ref().is_err_and(|error| error.is(EtcdError::LeaseNotFound)) {
            session.mark_gone();
        }
        let (claim, created) = claimed?;
        Ok(Self { session, client: client.clone(), claim, created })
    }

    /// Waits until all older keys with this prefix are gone (`concurrency/key.go`), and takes the turn.
    pub async fn wait_for_turn(&mut self, rivals: &str) -> Result<()> {
        let older = Get::new(rivals).last_by(SortBy::CreateRevision).max_create_revision(self.created.revision - 1);
        while !self.created.is_first {
            let read = self.read(vec![older.clone().keys_only()]).await?;
            self.created.header = read.header;
            let revision = read.header.revision;
            match read.responses.into_iter().filter_map(OpResponse::into_get).find_map(|mut older| older.kvs.pop()) {
                Some(last) => self.wait(next_deletion(&self.client, &last.key, revision), revision).await?,
                None => self.created.is_first = true,
            }
        }
        self.take_turn();
        Ok(())
    }

    /// From here on, the end of this entry deletes the key even if other calls share it.
    pub fn take_turn(&mut self) {
        self.claim.ending = Ending::Release(self.created.revision);
    }

    /// Reads at one revision, and fails if the entry's key is gone.
    pub async fn read(&self, gets: Vec<Get>) -> Result<TxnResponse> {
        let read = while_alive(self.session, self.client.txn().when(self.exists()).then(gets).into_future()).await?;
        if read.succeeded { Ok(read) } else { Err(self.why_deleted().await.into()) }
    }

    /// Waits for a change after [`Self::read`] at `revision`, or for the deletion of the entry's key.
    pub async fn wait(&self, change: impl Future<Output = Result<()>>, revision: i64) -> Result<()> {
        let either = async {
            tokio::select! {
                changed = change => changed,
                deleted = next_deletion(&self.client, self.claim.key.as_bytes(), revision) => deleted,
            }
        };
        while_alive(self.session, either).await
    }

    pub fn exists(&self) -> Compare {
        Compare::create_revision(&self.claim.key).equals(self.created.revision)
    }

    /// Waits until the key is deleted or the session is lost.
    pub async fn lost(&self) -> LeaseEnd {
        let deleted = async {
            let mut backoff = self.client.connection().backoff();
            // An error says nothing about the key. If the cluster stays out of reach, the session is lost.
            while until_deleted(&self.client, self.claim.key.as_bytes(), self.created.revision).await.is_err() {
                tokio::time::sleep(backoff.pause()).await;
            }
            self.why_deleted().await
        };
        tokio::select! {
            biased;
            end = self.session.lost() => end,
            end = deleted => end,
        }
    }

    async fn why_deleted(&self) -> LeaseEnd {
        if self.client.lease().time_to_live(self.session.lease()).await.is_ok_and(|lease| lease.ttl < 0) {
            self.session.mark_gone();
            return LeaseEnd::NotFound;
        }
        LeaseEnd::KeyDeleted
    }
}

/// Fails as soon as the session is lost, even if the server still has its lease: nothing renews it.
async fn while_alive<T>(session: &Session, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        biased;
        end = session.lost() => Err(end.into()),
        outcome = work => outcome,
    }
}

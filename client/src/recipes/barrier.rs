//! Barriers, with the keys of Go's `recipe` package. A [`Barrier`] blocks clients until somebody releases it. A
//! [`DoubleBarrier`] lets a fixed number of participants begin and end a piece of work together.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::recipes::barrier::{Barrier, DoubleBarrier};
//! use kvorum_client::recipes::session::Session;
//!
//! let migration = Barrier::new(&client, "barriers/migration");
//! assert!(migration.hold().await?);
//! tokio::try_join!(migration.wait(), migration.release())?;
//!
//! let session = Session::new(&client, 10).await?;
//! let step = DoubleBarrier::new(&session, "barriers/step", 2);
//! let (one, two) = tokio::try_join!(step.enter(), step.enter())?;
//! tokio::try_join!(one.leave(), two.leave())?;
//! # Ok(()) }
//! ```

use std::sync::Arc;

use super::claim::Request;
use super::entry::{Entry, log_wait_on_own_lease, persist};
use super::keeper::LeaseOwner;
use super::session::{Session, SessionRef};
use super::waiting::{is_outage, next_deletion, next_put, through_outages, until_deleted};
use crate::client::Client;
use crate::error::{Code, Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, OpResponse, Put, SortBy};
use crate::response::Header as _;

/// A barrier that is held while its key exists. The key has no lease: it outlasts the client that holds the barrier,
/// and any client may release it.
#[derive(Clone, Debug)]
pub struct Barrier {
    client: Client,
    key: String,
}

impl Barrier {
    /// The barrier with this key.
    #[must_use]
    pub fn new(client: &Client, key: &str) -> Self {
        Self { client: client.clone(), key: key.to_owned() }
    }

    /// Holds the barrier. Returns false if it was already held (Go's `ErrKeyExists`).
    ///
    /// # Errors
    /// The errors of a transaction. After [`Error::maybe_applied`], or if the future is dropped, the barrier may be
    /// held.
    pub async fn hold(&self) -> Result<bool> {
        Ok(self.client.txn().when(Compare::is_missing(&self.key)).then(Put::new(&self.key, "")).await?.succeeded)
    }

    /// Releases the barrier, if it is held.
    ///
    /// # Errors
    /// The errors of a deletion.
    pub async fn release(&self) -> Result<()> {
        self.client.delete(&self.key).await.map(drop)
    }

    /// Waits without a time limit until the barrier is released, even if it is held again at once. Returns at once if
    /// it is not held.
    ///
    /// # Errors
    /// The errors of reads and watches.
    pub async fn wait(&self) -> Result<()> {
        match self.client.get(&self.key).keys_only().await?.kvs.first() {
            Some(held) => until_deleted(&self.client, &held.key, held.create_revision).await,
            None => Ok(()),
        }
    }
}

/// A barrier that participants enter together and leave together. Each has a key `NAME/waiters/NUMBER`, and the last to
/// enter writes `NAME/ready`. Tasks may share a session, and the barrier may be entered again after leaving it.
#[derive(Clone, Debug)]
pub struct DoubleBarrier<'a> {
    session: SessionRef<'a>,
    waiters: String,
    ready: String,
    count: usize,
}

impl<'a> DoubleBarrier<'a> {
    /// A barrier for `count` participants, which must all use the same count.
    #[must_use]
    pub fn new(session: &'a Session, name: &str, count: usize) -> Self {
        Self::of(SessionRef::Borrowed(session), name, count)
    }

    /// Like [`Self::new`], for a session in an `Arc`. The participants borrow nothing, so they can move into a task,
    /// and they keep the session alive.
    #[must_use]
    pub fn new_owned(session: Arc<Session>, name: &str, count: usize) -> Self {
        Self::of(SessionRef::Owned(session), name, count)
    }

    fn of(session: SessionRef<'a>, name: &str, count: usize) -> Self {
        Self { session, waiters: format!("{name}/waiters/"), ready: format!("{name}/ready"), count }
    }

    /// Waits without a time limit until all participants have entered. After an error, or if the future is dropped, the
    /// participant's key is deleted in the background; until then, others count it.
    ///
    /// # Errors
    /// [`ErrorKind::BarrierFull`] if enough participants came earlier and have not all left, and the errors of
    /// [`super::mutex::Mutex::lock`].
    pub async fn enter(&self) -> Result<Participant<'a>> {
        if self.count == 0 {
            return Err(Error::configuration("a double barrier needs a count of at least 1"));
        }

        let client = self.session.client();
        if self.session.has_older_lease && self.session.keepers().lease_owner() == LeaseOwner::Session {
            persist(&self.session, client, || self.until_left_keys_are_gone()).await?;
        }

        let waiters = &self.waiters;
        let entry = Entry::join(self.session.clone(), client, Request::new(waiters)).await?;
        let own = entry.created.revision;
        // The count is exact only if this request created the key. A repeated request finds the key, and also counts
        // the participants that came after it.
        let is_count_exact = entry.created.existing.is_none();
        let was_full =
            is_count_exact && usize::try_from(entry.created.competitors).is_ok_and(|entered| entered > self.count);

        loop {
            let until_own = Get::new(waiters).prefix().keys_only().max_create_revision(own);
            let read = entry.read(vec![until_own, Get::new(&self.ready)]).await?;
            let mut keys = read.responses.into_iter().filter_map(OpResponse::into_get).map(|found| found.kvs);
            let until_own = keys.next().unwrap_or_default();
            // An earlier round may have left the `ready` key behind, so only its revision matters, not its existence.
            let opened = keys.next().and_then(|ready| Some(ready.first()?.mod_revision)).unwrap_or(0);
            let is_late = opened < own && until_own.iter().any(|waiter| waiter.create_revision < opened);

            if was_full || is_late || until_own.len() > self.count {
                entry.leave().await?;
                let text = format!(
                    "the double barrier is in use by {} other participants; enter after they have left",
                    self.count
                );
                return Err(Error::new(ErrorKind::BarrierFull, Code::ResourceExhausted, text));
            }

            if opened > own {
                return Ok(Participant { entry, waiters: waiters.clone(), ready: self.ready.clone(), opened });
            }
            if until_own.len() >= self.count {
                // The second condition keeps a repeated request from opening the barrier twice.
                let conditions = [entry.exists(), Compare::mod_revision(&self.ready).equals(opened)];
                let open = client.txn().when(conditions).then(Put::new(&self.ready, ""));
                entry.persist(|| open.clone().into_future()).await?;
            } else {
                let revision = read.header.revision;
                entry.wait(|| next_put(client.watch(&self.ready), revision), revision).await?;
            }
        }
    }

    /// Waits while an earlier process has a participant's key on the session's lease. That key and a new one would
    /// count as two participants, and open the barrier too early.
    async fn until_left_keys_are_gone(&self) -> Result<()> {
        let (client, lease) = (self.session.client(), self.session.lease());
        let inheritance = self.session.keepers().inheritance();
        loop {
            let waiters = client.get(&self.waiters).prefix().await?;
            let mut on_lease = waiters.kvs.iter().filter(|waiter| waiter.lease == lease.0);
            let Some(left) = on_lease.find(|waiter| inheritance.is_foreign(client, &waiter.key)) else { return Ok(()) };
            log_wait_on_own_lease(lease, &left.key);
            next_deletion(client, &left.key, waiters.revision()).await?;
        }
    }
}

/// A participant that has entered a [`DoubleBarrier`]. If this value is dropped or its session ends, the participant
/// leaves without waiting. If all participants leave that way, `NAME/ready` stays, which affects no later round.
#[derive(Debug)]
#[must_use = "a participant leaves when this is dropped"]
pub struct Participant<'a> {
    entry: Entry<'a>,
    waiters: String,
    ready: String,
    /// The revision at which all participants had entered.
    opened: i64,
}

impl Participant<'_> {
    /// Leaves, and waits without a time limit until all participants have left.
    ///
    /// # Errors
    /// The errors of transactions, reads and watches; an outage is an error only if the session is lost too. The
    /// participant leaves in any case.
    pub async fn leave(self) -> Result<()> {
        let Self { entry: Entry { client, claim, session, .. }, waiters, ready, opened } = self;
        // After an outage the keeper deletes the key, and this participant waits for it like for the others.
        claim.end().await.or_else(|error| if is_outage(&error) { Ok(()) } else { Err(error) })?;

        let wait_and_close = || async {
            loop {
                // Keys that were created after the barrier opened belong to the next round.
                let inside = client.get(&waiters).last_by(SortBy::CreateRevision).max_create_revision(opened).await?;
                let Some(last) = inside.kvs.first() else { break };
                next_deletion(&client, &last.key, inside.revision()).await?;
            }
            let is_this_round = Compare::mod_revision(&ready).equals(opened);
            client.txn().when(is_this_round).then(Delete::new(&ready)).await.map(drop)
        };
        through_outages(&client, session.guard().liveness(), wait_and_close).await
    }
}

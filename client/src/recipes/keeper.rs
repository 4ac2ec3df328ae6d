//! Creates and deletes a session's keys in locks, elections and double barriers. Each key in use has a task, its
//! keeper, which sends these requests one at a time. So a cancelled caller leaves no key behind, and the deletion after
//! one call never removes the key of the next.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::waiting::next_put;
use crate::backoff;
use crate::client::Client;
use crate::connection::deadline_after;
use crate::error::{Code, Error, Result};
use crate::kv::{Compare, Delete, Get, Put, SortBy, Txn, TxnResponse};
use crate::lease::{LeaseEnd, Life, OwnKeys};
use crate::response::{Header as _, KeyValue, LeaseId, ResponseHeader};
use crate::runtime;
use crate::transport::Sent;

/// How long a keeper watches for a key whose creation got no answer: the request may still be on its way. Linux
/// retransmits for about this long.
const LATE_REQUEST_WAIT: Duration = Duration::from_secs(15 * 60);

/// A request in doubt is repeated for the time of this many calls. A leader that hangs can use up two: one that
/// a follower passes on to it, and one that is sent to it.
const CALLS_PER_REQUEST: u32 = 3;

/// The keepers of one session.
pub struct Keepers {
    lease: LeaseId,
    lease_owner: LeaseOwner,
    /// The last part of a key that all calls of the session share.
    shared_name: String,
    /// Begins the last part of a key that belongs to one call. No other session has it, even with the same lease.
    number: AtomicU64,
    senders: Arc<Senders>,
    life: Life,
    keys: OwnKeys,
}

/// Who revokes a session's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseOwner {
    /// The end of the session deletes whatever keys are left.
    Session,
    /// The lease outlives the session, so the keepers must finish their deletions after it.
    Caller,
}

/// The queues of the keepers, by key including its namespace. Each claim sends two commands, which bounds a queue.
type Senders = Mutex<HashMap<Bytes, mpsc::UnboundedSender<Command>>>;

/// What a call wants to create.
pub struct Request {
    /// The beginning of the key.
    pub prefix: String,
    /// Whether all calls of the session use one key. Otherwise each call has its own.
    pub is_shared: bool,
    pub value: Bytes,
    /// The prefix of the keys that go first if they are older.
    pub rivals: String,
}

/// A key that was created or found.
pub struct Created {
    pub revision: i64,
    pub header: ResponseHeader,
    /// Whether no rival is older.
    pub is_first: bool,
    /// How many rivals there are, older or not.
    pub rivals: i64,
    /// The key's content, if it already existed.
    pub existing: Option<KeyValue>,
}

/// One call's use of a key. Dropping it ends the use in the background.
pub struct Claim {
    pub key: String,
    /// What happens to the key at the end.
    pub ending: Ending,
    /// None after the end.
    commands: Option<mpsc::UnboundedSender<Command>>,
    timeout: Duration,
}

#[derive(Clone, Copy)]
pub enum Ending {
    /// Deletes the key, unless another call uses it or it is detached.
    Withdraw,
    /// Deletes the key that was created at this revision.
    Release(i64),
    /// Keeps the key that was created at this revision.
    Detach(i64),
}

enum Command {
    Create { client: Client, value: Bytes, rivals: String, reply: oneshot::Sender<Result<Created>> },
    End { ending: Ending, reply: oneshot::Sender<Result<()>> },
    Flush { reply: oneshot::Sender<Result<()>> },
}

impl Keepers {
    pub fn new(lease: LeaseId, lease_owner: LeaseOwner, life: Life, keys: OwnKeys) -> Self {
        let number = backoff::random();
        let shared_name = match lease_owner {
            // As in Go, so that a program that restarts with this lease finds its key.
            LeaseOwner::Session => lease.to_string(),
            // An earlier session on this lease may still be deleting its key, which must not be this session's.
            LeaseOwner::Caller => format!("{number:020}"),
        };
        Self { lease, lease_owner, shared_name, number: number.into(), senders: Arc::default(), life, keys }
    }

    /// Ends a claim, and leaves its key in the store. `revision` is that of the key's creation.
    pub fn detach(&self, mut claim: Claim, revision: i64) {
        // A later call that got the same name would take the detached key for its own. Calls choose names under this
        // lock.
        let _senders = self.senders.lock();
        self.number.fetch_add(1, Ordering::Relaxed);
        claim.ending = Ending::Detach(revision);
    }

    /// Waits until the keys of all ended claims are deleted. `timeout` is that of a call.
    pub async fn flush(&self, timeout: Duration) -> Result<()> {
        let send_flush = |sender: &mpsc::UnboundedSender<Command>| {
            let (reply, answer) = oneshot::channel();
            drop(sender.send(Command::Flush { reply }));
            wait_for_keeper(answer, timeout)
        };
        let flushes: Vec<_> = self.senders.lock().values().map(send_flush).collect();
        try_join_all(flushes).await.map(drop)
    }

    /// Creates a key with the session's lease, or finds the one that the session already has.
    pub async fn claim(&self, client: &Client, request: Request) -> Result<(Claim, Created)> {
        runtime::check()?;
        let (reply, answer) = oneshot::channel();
        let claim = self.send_create(client, request, reply);
        let created = wait_for_keeper(answer, claim.timeout).await?;
        Ok((claim, created))
    }

    fn send_create(&self, client: &Client, request: Request, reply: oneshot::Sender<Result<Created>>) -> Claim {
        let Request { prefix, is_shared, value, rivals } = request;
        let mut senders = self.senders.lock();
        // Taking the first key without a claim lets a repeated call wait for the deletion of its predecessor's key.
        let mut slot = 0;
        let (key, full_key) = loop {
            let key = if is_shared {
                format!("{prefix}{}", self.shared_name)
            } else {
                format!("{prefix}{:020}{slot}", self.number.load(Ordering::Relaxed))
            };
            let full_key = client.kv().entered_key(key.as_bytes());
            if is_shared || senders.get(&full_key).is_none_or(|sender| sender.strong_count() == 1) {
                break (key, full_key);
            }
            slot += 1;
        };
        let running = senders.get(&full_key).filter(|sender| !sender.is_closed()).cloned();
        let sender = running.unwrap_or_else(|| {
            let (sender, commands) = mpsc::unbounded_channel();
            senders.insert(full_key.clone(), sender.clone());
            let keeper = Keeper {
                client: client.clone(),
                key: key.clone(),
                full_key,
                is_shared,
                lease: self.lease,
                lease_owner: self.lease_owner,
                life: self.life.clone(),
                keys: self.keys.clone(),
                commands,
                claims: 0,
                revision: None,
                detached: None,
                in_doubt_until: None,
            };
            client.connection().spawn(keeper.run(Arc::downgrade(&self.senders)));
            sender
        });
        drop(sender.send(Command::Create { client: client.clone(), value, rivals, reply }));
        Claim { key, ending: Ending::Withdraw, commands: Some(sender), timeout: client.connection().timeout() }
    }
}

impl Claim {
    /// Ends the use and waits for the first attempt to delete the key.
    pub async fn end(mut self) -> Result<()> {
        wait_for_keeper(self.send_end(), self.timeout).await
    }

    fn send_end(&mut self) -> oneshot::Receiver<Result<()>> {
        let (reply, answer) = oneshot::channel();
        if let Some(commands) = self.commands.take() {
            drop(commands.send(Command::End { ending: self.ending, reply }));
        }
        answer
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        drop(self.send_end());
    }
}

/// Allows the time of two requests: the caller's own, and an earlier one for the same key.
async fn wait_for_keeper<T>(answer: oneshot::Receiver<Result<T>>, timeout: Duration) -> Result<T> {
    runtime::check()?;
    match timeout_at(deadline_after(timeout.saturating_mul(2 * CALLS_PER_REQUEST)), answer).await {
        Ok(answer) => answer.unwrap_or_else(|_| Err(runtime::ended())),
        Err(_) => Err(Error::deadline("the cluster does not answer an earlier request for the same key", Sent::Maybe)),
    }
}

struct Keeper {
    client: Client,
    key: String,
    /// With its namespace.
    full_key: Bytes,
    is_shared: bool,
    lease: LeaseId,
    lease_owner: LeaseOwner,
    life: Life,
    keys: OwnKeys,
    commands: mpsc::UnboundedReceiver<Command>,
    claims: usize,
    /// The revision of the key's creation, if it is known to exist.
    revision: Option<i64>,
    /// The same for a key that stays without a claim.
    detached: Option<i64>,
    /// Until when a request without an answer may still create the key.
    in_doubt_until: Option<Instant>,
}

impl Keeper {
    async fn run(mut self, senders: Weak<Senders>) {
        loop {
            let is_unused = self.claims == 0 && self.revision.is_none();
            if is_unused
                && self.in_doubt_until.is_none()
                && let Some(senders) = senders.upgrade()
            {
                // Under the lock, no command can arrive.
                let mut senders = senders.lock();
                if self.commands.is_empty() {
                    senders.remove(&self.full_key);
                    return;
                }
            }
            let stray = async {
                match self.in_doubt_until {
                    Some(deadline) if is_unused => find_stray(&self.client, &self.key, deadline).await,
                    _ => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                command = self.commands.recv() => match command {
                    Some(command) => self.handle(command).await,
                    None => return self.delete_strays_after_session().await,
                },
                stray = stray => match stray {
                    Some(revision) => self.delete(revision, None).await,
                    None => self.in_doubt_until = None,
                },
            }
        }
    }

    /// A creation that got no answer may still succeed after the session, if the lease lives on.
    async fn delete_strays_after_session(&mut self) {
        while self.lease_owner == LeaseOwner::Caller
            && self.revision.is_none()
            && let Some(deadline) = self.in_doubt_until
            && let Some(revision) = find_stray(&self.client, &self.key, deadline).await
        {
            self.delete(revision, None).await;
        }
    }

    async fn handle(&mut self, command: Command) {
        match command {
            Command::Create { client, value, rivals, reply } => {
                self.claims += 1;
                if reply.is_closed() {
                    return;
                }
                self.client = client;
                let created = self.create(value, rivals).await;
                if let Ok(created) = &created {
                    self.revision = Some(created.revision);
                }
                drop(reply.send(created));
            }
            Command::Flush { reply } => drop(reply.send(Ok(()))),
            Command::End { ending, reply } => {
                self.claims -= 1;
                if let Ending::Detach(revision) = ending {
                    self.detached = self.detached.max(Some(revision));
                    // No later call uses this name, so the keeper may end, unless it would take the key for a stray.
                    if !self.is_shared && self.in_doubt_until.is_none() {
                        self.revision = None;
                    }
                }
                let abandoned = self.revision.filter(|_| self.claims == 0 && self.revision != self.detached);
                // An abandoned key is never older than a released one, which is gone if they differ.
                match (abandoned, ending) {
                    (Some(revision), _) | (None, Ending::Release(revision)) => self.delete(revision, Some(reply)).await,
                    _ => drop(reply.send(Ok(()))),
                }
            }
        }
    }

    async fn create(&mut self, value: Bytes, rivals: String) -> Result<Created> {
        let oldest = Get::new(rivals).first_by(SortBy::CreateRevision).keys_only();
        let txn = Txn::new()
            .when(Compare::create_revision(&self.key).equals(0))
            .then((Put::new(&self.key, value).with_lease(self.lease), oldest.clone()))
            .otherwise((Get::new(&self.key), oldest));
        let on_doubt = || self.in_doubt_until = Some(deadline_after(LATE_REQUEST_WAIT));
        let outcome = send_repeatable(&self.client, &txn, on_doubt).await?;
        let mut reads = outcome.responses.into_iter().map(|response| response.into_get().unwrap_or_default());
        let existing = reads.next().and_then(|mut own| own.kvs.pop());
        let oldest = reads.next().unwrap_or_default();
        let revision = existing.as_ref().map_or(outcome.header.revision, |existing| existing.create_revision);
        if self.keys.released(&self.full_key).is_some_and(|released| revision <= released) {
            self.life.end(LeaseEnd::HistoryChanged);
            return Err(LeaseEnd::HistoryChanged.into());
        }
        self.keys.record_creation(&self.full_key, revision);
        let is_first = oldest.kvs.first().is_none_or(|oldest| oldest.create_revision >= revision);
        Ok(Created { revision, header: outcome.header, is_first, rivals: oldest.count, existing })
    }

    /// Deletes the key if it was created at `revision`, so that a late request does no harm. Reports the first attempt,
    /// and retries until the end of the session would delete the key anyway.
    async fn delete(&mut self, revision: i64, mut reply: Option<oneshot::Sender<Result<()>>>) {
        let mut backoff = self.client.connection().backoff();
        let txn = Txn::new().when(Compare::create_revision(&self.key).equals(revision)).then(Delete::new(&self.key));
        loop {
            let outcome = send_repeatable(&self.client, &txn, || {}).await.map(drop);
            if let Some(reply) = reply.take() {
                drop(reply.send(outcome.clone()));
            }
            let is_revoked = self.lease_owner == LeaseOwner::Session && self.commands.is_closed();
            match outcome {
                Ok(()) => break self.keys.record_release(&self.full_key, revision),
                Err(error) if is_revoked || !may_pass(&error) => {
                    tracing::debug!(
                        %error,
                        "cannot delete the key of a lock or election; it is deleted when its lease ends"
                    );
                    self.in_doubt_until = None;
                    break;
                }
                Err(_) => sleep(backoff.pause()).await,
            }
        }
        self.revision.take_if(|known| *known == revision);
    }
}

/// Sends a transaction that may be executed twice, and again after each attempt whose answer was lost.
async fn send_repeatable(client: &Client, txn: &Txn, mut on_doubt: impl FnMut()) -> Result<TxnResponse> {
    let connection = client.connection();
    let deadline = deadline_after(connection.timeout().saturating_mul(CALLS_PER_REQUEST));
    let mut backoff = connection.backoff();
    loop {
        let timeout = connection.timeout().min(deadline.saturating_duration_since(Instant::now()));
        let error = match txn.clone().bound(&client.kv().with_connection(connection.with_timeout(timeout))).await {
            Err(error) if error.maybe_applied() => error,
            outcome => return outcome,
        };
        on_doubt();
        let pause = backoff.pause();
        // A member that stops may cancel its calls.
        if !(error.is_transient() || error.code() == Code::Canceled) || Instant::now() + pause >= deadline {
            return Err(error);
        }
        sleep(pause).await;
    }
}

/// Waits for a key that no call wants, and returns the revision of its creation; None if it is missing after the
/// deadline.
async fn find_stray(client: &Client, key: &str, deadline: Instant) -> Option<i64> {
    let mut backoff = client.connection().backoff();
    loop {
        let outcome = match client.get(key).keys_only().await {
            Ok(found) if !found.kvs.is_empty() || Instant::now() >= deadline => {
                return found.kvs.first().map(|kv| kv.create_revision);
            }
            Ok(found) => timeout_at(deadline, next_put(client.watch(key), found.revision())).await.unwrap_or(Ok(())),
            Err(error) => Err(error),
        };
        if outcome.is_err_and(|error| !may_pass(&error)) {
            return None;
        }
        sleep(backoff.pause()).await;
    }
}

/// Whether another attempt may succeed. A proxy or a stopping member can end a call with any code.
fn may_pass(error: &Error) -> bool {
    error.is_transient() || error.maybe_applied()
}

//! Creates and deletes a session's keys in locks, elections and double barriers. Each key in use has a background task,
//! its *keeper*, which sends the requests for that key one at a time.
//!
//! Example: a caller cancels `lock()` while the transaction that creates its key is in flight, and calls `lock()`
//! again. If the key were left behind, it would block every later caller for as long as the session lives. If the
//! cancelled call deleted the key by itself, that deletion could arrive late and remove the key of the second call. The
//! keeper outlives both calls: it finishes the creation, deletes the key, and only then creates the key for the second
//! call.
//!
//! A creation that gets no answer is *in doubt*: it may still be executed much later. The key that it then creates is a
//! *stray*, which the keeper watches for and deletes.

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
use crate::lease::{LeaseEnd, Liveness, OwnKeys};
use crate::response::{Header as _, KeyValue, LeaseId, ResponseHeader};
use crate::runtime;
use crate::transport::Sent;

/// How long a keeper watches for a key whose creation got no answer, since the request may still be on its way. Linux
/// retransmits TCP data for about this long.
const LATE_REQUEST_WAIT: Duration = Duration::from_secs(15 * 60);

/// A request without an answer is repeated for this many times the timeout of a call. A hanging leader can use up two
/// calls: one that a follower forwards to it, and one that is sent to it directly.
const CALLS_PER_REQUEST: u32 = 3;

/// The tasks that create and delete the keys of one session's locks, elections and double barriers: one task for each
/// key.
pub struct Keepers {
    lease: LeaseId,
    lease_owner: LeaseOwner,
    /// The suffix of a key that all calls of the session share, as in a `Mutex`.
    shared_name: String,
    /// The number that begins the suffix of a key that belongs to a single call. It starts at a random value, so that
    /// sessions on the same lease use different keys.
    number: AtomicU64,
    senders: Arc<Senders>,
    liveness: Liveness,
    keys: OwnKeys,
}

/// Who revokes a session's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseOwner {
    /// The session revokes the lease when it ends, which deletes all remaining keys.
    Session,
    /// The caller owns the lease, which outlives the session. The keepers must therefore finish their deletions even
    /// after the session has ended.
    Caller,
}

/// The command queues of the running keepers, by key including its namespace. Each claim sends two commands, so the
/// number of claims bounds a queue.
type Senders = Mutex<HashMap<Bytes, mpsc::UnboundedSender<Command>>>;

/// The key that a call of a lock, election or double barrier wants to create.
pub struct Request {
    /// The prefix of the key. [`Keepers`] appends the suffix.
    pub prefix: String,
    /// Whether all calls of the session use one key. Otherwise each call has its own.
    pub is_shared: bool,
    pub value: Bytes,
    /// The prefix of the competing keys. A competing key that is older has its turn first.
    pub competitors: String,
}

/// The outcome of a [`Request`]: a key that was created, or that the session already had.
pub struct Created {
    pub revision: i64,
    pub header: ResponseHeader,
    /// Whether no competing key is older than this key.
    pub is_first: bool,
    /// How many keys have the prefix of the competing keys, older or not. The count includes this key if it has that
    /// prefix.
    pub competitors: i64,
    /// The key's content, if it already existed.
    pub existing: Option<KeyValue>,
}

/// One call's use of a key. Dropping the claim ends that use in the background, as `ending` says.
pub struct Claim {
    pub key: String,
    /// What happens to the key when the claim ends.
    pub ending: Ending,
    /// The queue of the key's keeper. None after the claim has ended.
    commands: Option<mpsc::UnboundedSender<Command>>,
    timeout: Duration,
}

/// What happens to a key when a claim on it ends.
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
    Create { client: Client, value: Bytes, competitors: String, reply: oneshot::Sender<Result<Created>> },
    End { ending: Ending, reply: oneshot::Sender<Result<()>> },
    Flush { reply: oneshot::Sender<Result<()>> },
}

impl Keepers {
    pub fn new(lease: LeaseId, lease_owner: LeaseOwner, liveness: Liveness, keys: OwnKeys) -> Self {
        let number = backoff::random();
        let shared_name = match lease_owner {
            // The lease id, as in Go, so that a program that restarts with this lease finds its key.
            LeaseOwner::Session => lease.to_string(),
            // A random name: an earlier session on this lease may still be deleting its key, so this session must use a
            // different key.
            LeaseOwner::Caller => format!("{number:020}"),
        };
        Self { lease, lease_owner, shared_name, number: number.into(), senders: Arc::default(), liveness, keys }
    }

    pub fn lease_owner(&self) -> LeaseOwner {
        self.lease_owner
    }

    /// Ends a claim, and leaves its key in the store. `revision` is the key's create revision.
    pub fn detach(&self, mut claim: Claim, revision: i64) {
        // Change the names of later keys, or a later call would mistake the detached key for its own. Calls choose
        // their names under this lock.
        let _senders = self.senders.lock();
        self.number.fetch_add(1, Ordering::Relaxed);
        claim.ending = Ending::Detach(revision);
    }

    /// Waits until the keys of all ended claims are deleted. `timeout` is the timeout of a single call.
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
        let Request { prefix, is_shared, value, competitors } = request;
        let mut senders = self.senders.lock();

        // Use the first key that no claim holds. A repeated call thus reuses its predecessor's key, and waits for that
        // key's deletion.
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
                liveness: self.liveness.clone(),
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

        drop(sender.send(Command::Create { client: client.clone(), value, competitors, reply }));
        Claim { key, ending: Ending::Withdraw, commands: Some(sender), timeout: client.connection().timeout() }
    }
}

impl Claim {
    /// Ends the claim. If that deletes the key, waits for the first attempt of the deletion.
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

/// Waits for a keeper's reply, for as long as two requests may take: the caller's own, and an earlier request for the
/// same key. `timeout` is the timeout of a single call.
async fn wait_for_keeper<T>(answer: oneshot::Receiver<Result<T>>, timeout: Duration) -> Result<T> {
    runtime::check()?;
    match timeout_at(deadline_after(timeout.saturating_mul(2 * CALLS_PER_REQUEST)), answer).await {
        Ok(answer) => answer.unwrap_or_else(|_| Err(runtime::ended())),
        Err(_) => Err(Error::deadline("the cluster does not answer an earlier request for the same key", Sent::Maybe)),
    }
}

/// The task that creates and deletes one key, one request at a time.
struct Keeper {
    client: Client,
    key: String,
    /// The key with the prefix of its namespace.
    full_key: Bytes,
    is_shared: bool,
    lease: LeaseId,
    lease_owner: LeaseOwner,
    liveness: Liveness,
    keys: OwnKeys,
    commands: mpsc::UnboundedReceiver<Command>,
    claims: usize,
    /// The key's create revision, if the key is known to exist.
    revision: Option<i64>,
    /// The key's create revision when it was last detached. A key with this revision stays, although no claim holds it.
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
                // Commands are sent to an unclaimed key only under this lock, so none is lost if the keeper ends here.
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

    /// Keeps deleting stray keys after the session has ended. If the lease lives on, a creation that got no answer may
    /// still succeed.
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
            Command::Create { client, value, competitors, reply } => {
                self.claims += 1;
                if reply.is_closed() {
                    return;
                }
                self.client = client;
                let created = self.create(value, competitors).await;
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
                    // No later call uses the name of a detached key, so the keeper may forget the key and end. While a
                    // creation is in doubt it must remember the key, or it would delete the key as a stray.
                    if !self.is_shared && self.in_doubt_until.is_none() {
                        self.revision = None;
                    }
                }

                let abandoned = self.revision.filter(|_| self.claims == 0 && self.revision != self.detached);
                // If both an unclaimed and a released key are known and their revisions differ, the released key is the
                // older one and is gone already. So the unclaimed key takes precedence.
                match (abandoned, ending) {
                    (Some(revision), _) | (None, Ending::Release(revision)) => self.delete(revision, Some(reply)).await,
                    _ => drop(reply.send(Ok(()))),
                }
            }
        }
    }

    async fn create(&mut self, value: Bytes, competitors: String) -> Result<Created> {
        let oldest = Get::new(competitors).first_by(SortBy::CreateRevision).keys_only();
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
            self.liveness.end(LeaseEnd::HistoryChanged);
            return Err(LeaseEnd::HistoryChanged.into());
        }

        self.keys.record_creation(&self.full_key, revision);
        let is_first = oldest.kvs.first().is_none_or(|oldest| oldest.create_revision >= revision);
        Ok(Created { revision, header: outcome.header, is_first, competitors: oldest.count, existing })
    }

    /// Deletes the key only if it was created at `revision`, so that a delayed request cannot delete a later key. Sends
    /// the outcome of the first attempt to `reply`. Retries until the error is permanent, or the session has ended and
    /// its lease's end deletes the key anyway.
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

/// Sends a transaction that can safely be executed twice, and repeats it after each attempt whose answer was lost.
/// `on_doubt` is called for each of those attempts.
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

/// Waits for a stray key, which a delayed request creates when no call wants it, and returns its create revision. None
/// if the key is still missing after the deadline, or after a permanent error.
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

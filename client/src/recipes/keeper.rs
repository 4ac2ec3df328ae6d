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

use super::claim::{CALLS_PER_REQUEST, Claim, Command, Created, Ending, Request, wait_for_keeper};
use super::inheritance::Inheritance;
use super::key_names::{Reservation, next_number};
use super::waiting::{is_outage, next_put};
use crate::client::Client;
use crate::connection::deadline_after;
use crate::error::{Error, Result};
use crate::kv::{Compare, Delete, Get, Put, SortBy, Txn, TxnResponse};
use crate::lease::{LeaseEnd, LeaseGuard, Liveness, OwnKeys};
use crate::response::{Header as _, KeyValue, LeaseId};
use crate::runtime;

/// How long a keeper watches for a key whose creation got no answer, since the request may still be on its way. Linux
/// retransmits TCP data for about this long.
const LATE_REQUEST_WAIT: Duration = Duration::from_secs(15 * 60);

/// The tasks that create and delete the keys of one session's locks, elections and double barriers: one task for each
/// key.
pub struct Keepers {
    lease: LeaseId,
    lease_owner: LeaseOwner,
    /// The suffix of a key that all calls of the session share, as in a `Mutex`.
    shared_name: String,
    /// The number that begins the suffix of a key that belongs to a single call. No other session has it.
    number: AtomicU64,
    inheritance: Inheritance,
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
type SenderMap = HashMap<Bytes, mpsc::UnboundedSender<Command>>;
type Senders = Mutex<SenderMap>;

impl Keepers {
    pub fn new(guard: &LeaseGuard, lease_owner: LeaseOwner) -> Self {
        let lease = guard.id();
        let inheritance = Inheritance::new(lease);
        let number = next_number();
        let shared_name = match lease_owner {
            // The lease id, as in Go, so that a program that restarts with this lease finds its key.
            LeaseOwner::Session => lease.to_string(),
            // Other sessions may use this lease at the same time, so each needs a key of its own.
            LeaseOwner::Caller => format!("{number:020}"),
        };
        let (liveness, keys) = (guard.liveness().clone(), guard.keys().clone());
        let senders = Arc::default();
        Self { lease, lease_owner, shared_name, number: number.into(), inheritance, senders, liveness, keys }
    }

    pub fn inheritance(&self) -> &Inheritance {
        &self.inheritance
    }

    pub fn lease_owner(&self) -> LeaseOwner {
        self.lease_owner
    }

    /// Ends a claim, and leaves its key in the store. `revision` is the key's create revision.
    pub fn detach(&self, mut claim: Claim, revision: i64) {
        // Change the names of later keys, or a later call would mistake the detached key for its own. Calls choose
        // their names under this lock.
        let _senders = self.senders.lock();
        self.number.store(next_number(), Ordering::Relaxed);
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

    /// Creates a key with the session's lease, or finds the one that the session already has or inherits.
    pub async fn claim(&self, client: &Client, request: Request) -> Result<(Claim, Created)> {
        runtime::check()?;
        let found = self.inheritance.read(client, &request, &self.liveness).await?;

        let waits = request.waits;
        let (reply, answer) = oneshot::channel();
        let claim = self.send_create(client, request, &found, reply);
        let created = if waits {
            answer.await.map_err(|_| runtime::ended())?
        } else {
            wait_for_keeper(answer, claim.timeout).await
        };
        Ok((claim, created?))
    }

    /// `found` is the result of [`Inheritance::read`].
    fn send_create(
        &self,
        client: &Client,
        request: Request,
        found: &[KeyValue],
        reply: oneshot::Sender<Result<Created>>,
    ) -> Claim {
        let mut senders = self.senders.lock();
        let inherited = self.inheritance.take(client, &request, found, |key, revision, reservation| {
            let keeper = self.keeper(client, &key, reservation);
            let keeper = Keeper { is_inherited: true, claims: 1, revision: Some(revision), ..keeper };
            Claim::new(client, key, keeper.start(&mut senders))
        });
        let (key, sender) = loop {
            let key = match &inherited {
                Some((leftover, _)) => leftover.key.clone(),
                None if request.is_shared => {
                    let suffix = self.inheritance.shared_name(client, &request.prefix);
                    format!("{}{}", request.prefix, suffix.as_ref().unwrap_or(&self.shared_name))
                }
                None => self.unclaimed_key(client, &request.prefix, &senders),
            };

            let full_key = client.kv().entered_key(key.as_bytes());
            if let Some(running) = senders.get(&full_key).filter(|sender| !sender.is_closed()) {
                break (key, running.clone());
            }
            match Reservation::own(self.lease, full_key) {
                Some(reservation) => {
                    let keeper = Keeper { is_shared: request.is_shared, ..self.keeper(client, &key, reservation) };
                    break (key, keeper.start(&mut senders));
                }
                // The keeper of an inherited key is gone only if its runtime has ended.
                None if inherited.is_some() => break (key, mpsc::unbounded_channel().0),
                None => self.inheritance.rename_shared(client, &request.prefix),
            }
        };
        drop(sender.send(Command::Create { client: client.clone(), request, reply }));

        // The claim that has kept an inherited key so far ends only here, after the keeper has got the new claim.
        let mut claim = Claim::new(client, key, sender);
        claim.leftovers = inherited.map(|(_, others)| others);
        claim
    }

    /// The first key that no claim holds. A repeated call thus reuses its predecessor's key, and waits for that key's
    /// deletion.
    fn unclaimed_key(&self, client: &Client, prefix: &str, senders: &SenderMap) -> String {
        let mut slot = 0;
        loop {
            let key = format!("{prefix}{:020}{slot}", self.number.load(Ordering::Relaxed));
            if senders.get(&client.kv().entered_key(key.as_bytes())).is_none_or(|sender| sender.strong_count() == 1) {
                return key;
            }
            slot += 1;
        }
    }

    /// The keeper of a key that does not exist yet.
    fn keeper(&self, client: &Client, key: &str, reservation: Reservation) -> Keeper {
        Keeper {
            client: client.clone(),
            key: key.to_owned(),
            reservation,
            is_shared: false,
            is_inherited: false,
            lease: self.lease,
            lease_owner: self.lease_owner,
            liveness: self.liveness.clone(),
            keys: self.keys.clone(),
            senders: Arc::downgrade(&self.senders),
            claims: 0,
            revision: None,
            detached: None,
            in_doubt_until: None,
        }
    }
}

/// The task that creates and deletes one key, one request at a time.
struct Keeper {
    client: Client,
    key: String,
    reservation: Reservation,
    is_shared: bool,
    is_inherited: bool,
    lease: LeaseId,
    lease_owner: LeaseOwner,
    liveness: Liveness,
    keys: OwnKeys,
    /// Dead once the session has ended.
    senders: Weak<Senders>,
    claims: usize,
    /// The key's create revision, if the key is known to exist.
    revision: Option<i64>,
    /// The key's create revision when it was last detached. A key with this revision stays, although no claim holds it.
    detached: Option<i64>,
    /// Until when a request without an answer may still create the key.
    in_doubt_until: Option<Instant>,
}

impl Keeper {
    fn start(self, senders: &mut SenderMap) -> mpsc::UnboundedSender<Command> {
        let (sender, commands) = mpsc::unbounded_channel();
        senders.insert(self.reservation.full_key().clone(), sender.clone());
        self.client.connection().clone().spawn(self.run(commands));
        sender
    }

    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        loop {
            let is_unused = self.claims == 0 && self.revision.is_none();
            if is_unused
                && self.in_doubt_until.is_none()
                && let Some(senders) = self.senders.upgrade()
            {
                // Commands are sent to an unclaimed key only under this lock, so none is lost if the keeper ends here.
                let mut senders = senders.lock();
                if commands.is_empty() {
                    senders.remove(self.reservation.full_key());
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
                command = commands.recv() => match command {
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
            Command::Create { client, request, reply } => {
                self.claims += 1;
                if reply.is_closed() {
                    return;
                }
                self.client = client;
                let mut backoff = self.client.connection().backoff();
                let mut created = self.create(&request).await;
                while request.waits && created.as_ref().is_err_and(is_outage) {
                    sleep(backoff.pause()).await;
                    if reply.is_closed() {
                        return;
                    }
                    created = self.create(&request).await;
                }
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
                    if self.is_inherited {
                        self.reservation.make_permanent();
                    }
                    // No later call uses the name of a detached key, so the keeper may forget the key and end. While a
                    // creation is in doubt it must remember the key, or it would delete the key as a stray.
                    if !self.is_shared && !self.is_inherited && self.in_doubt_until.is_none() {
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

    async fn create(&mut self, request: &Request) -> Result<Created> {
        let oldest = Get::new(&request.competitors).first_by(SortBy::CreateRevision).keys_only();
        let txn = Txn::new()
            .when(Compare::create_revision(&self.key).equals(0))
            .then((Put::new(&self.key, request.value.clone()).with_lease(self.lease), oldest.clone()))
            .otherwise((Get::new(&self.key), oldest));
        let on_doubt = || self.in_doubt_until = Some(deadline_after(LATE_REQUEST_WAIT));
        let outcome = send_repeatable(&self.client, &txn, on_doubt).await?;

        let mut reads = outcome.responses.into_iter().map(|response| response.into_get().unwrap_or_default());
        let existing = reads.next().and_then(|mut own| own.kvs.pop());
        let oldest = reads.next().unwrap_or_default();
        let revision = existing.as_ref().map_or(outcome.header.revision, |existing| existing.create_revision);

        if self.keys.released(self.reservation.full_key()).is_some_and(|released| revision <= released) {
            self.liveness.end(LeaseEnd::HistoryChanged);
            return Err(LeaseEnd::HistoryChanged.into());
        }

        self.keys.record_creation(self.reservation.full_key(), revision);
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

            let is_revoked = self.lease_owner == LeaseOwner::Session && self.senders.strong_count() == 0;
            match outcome {
                Ok(()) => break self.keys.record_release(self.reservation.full_key(), revision),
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
        if !is_outage(&error) || Instant::now() + pause >= deadline {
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

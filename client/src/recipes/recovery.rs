//! A session that replaces itself after each loss. Only the lease is replaced: locks, leaderships and keys are lost
//! with the old lease, and the program must acquire them again, since another client may have had them meanwhile.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::recipes::recovery::RecoveringSession;
//!
//! let sessions = RecoveringSession::new(&client, 10).await?;
//! let first = sessions.current().await?;
//! client.lease().revoke(first.lease()).await?;
//! assert_eq!(sessions.next_loss().await?.lease, first.lease());
//! assert_ne!(sessions.current().await?.lease(), first.lease());
//! sessions.close().await?;
//! # Ok(()) }
//! ```

use std::sync::Arc;

use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use super::session::Session;
use crate::client::Client;
use crate::debug::debug_fields;
use crate::error::{EtcdError, Result};
use crate::lease::LeaseEnd;
use crate::response::LeaseId;
use crate::runtime;

/// How many losses may wait for [`RecoveringSession::next_loss`]. Beyond this limit the oldest are dropped.
pub const BUFFERED_LOSSES_MAX: usize = 64;

/// A sequence of sessions: a background task starts the next session when one is lost. Dropping this value ends the
/// task, and ends the current session as soon as no caller holds it.
#[must_use = "a session ends when it is dropped"]
pub struct RecoveringSession {
    /// The latest session, or why the next session cannot be started.
    latest: watch::Receiver<Result<Arc<Session>>>,
    losses: Mutex<Losses>,
    /// Aborts the task when dropped.
    task: JoinSet<()>,
}

debug_fields!(RecoveringSession);

struct Losses {
    from_task: broadcast::Receiver<Loss>,
    reported: Option<Loss>,
}

/// The loss of a session.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Loss {
    /// 1 for the first loss. A gap means that more than [`BUFFERED_LOSSES_MAX`] were unread.
    pub number: u64,
    /// The lease of the lost session.
    pub lease: LeaseId,
    /// The reason.
    pub end: LeaseEnd,
}

impl RecoveringSession {
    /// Starts the first session.
    ///
    /// # Errors
    /// As [`Session::new`].
    pub async fn new(client: &Client, ttl_seconds: i64) -> Result<Self> {
        let first = Arc::new(Session::new(client, ttl_seconds).await?);
        let (sessions, latest) = watch::channel(Ok(Arc::clone(&first)));
        let (report, from_task) = broadcast::channel(BUFFERED_LOSSES_MAX);
        let mut task = JoinSet::new();
        task.spawn_on(replace_lost(first, ttl_seconds, sessions, report), client.connection().runtime());
        Ok(Self { latest, losses: Mutex::new(Losses { from_task, reported: None }), task })
    }

    /// Returns the current session. If that is lost, waits for the next session, without a time limit while the cluster
    /// is unreachable.
    ///
    /// # Errors
    /// If the cluster refuses to grant a lease, for example without space or permission. The task keeps trying.
    pub async fn current(&self) -> Result<Arc<Session>> {
        let mut latest = self.latest.clone();
        let usable = latest.wait_for(|latest| !latest.as_ref().is_ok_and(|session| session.is_lost())).await;
        usable.map_err(|_| runtime::ended())?.clone()
    }

    /// Waits for the next loss that was not reported yet; each is reported to one caller, in order. Dropping the future
    /// loses nothing.
    ///
    /// # Errors
    /// If the client's runtime has ended.
    pub async fn next_loss(&self) -> Result<Loss> {
        let mut losses = self.losses.lock().await;
        let number = losses.reported.as_ref().map_or(1, |last| last.number + 1);
        let reported_lease = losses.reported.as_ref().map(|last| last.lease);
        let mut latest = self.latest.clone();

        // The task's runtime may be blocked, so also watch the session here. This misses no loss, because the task
        // reports a loss before it publishes the next session.
        let mut noticed = std::pin::pin!(async {
            let is_next =
                |latest: &Result<Arc<Session>>| latest.as_ref().is_ok_and(|it| Some(it.lease()) != reported_lease);
            let session = latest.wait_for(is_next).await.ok()?.clone().ok()?;
            Some(Loss { number, lease: session.lease(), end: session.lost().await })
        });

        let loss = loop {
            tokio::select! {
                biased;
                received = losses.from_task.recv() => match received {
                    Ok(loss) if loss.number >= number => break loss,
                    Ok(_) | Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return Err(runtime::ended()),
                },
                loss = &mut noticed => break loss.ok_or_else(runtime::ended)?,
            }
        };
        Ok(losses.reported.insert(loss).clone())
    }

    /// Starts no further session, revokes the current one even if callers have it, and waits for the answer.
    ///
    /// # Errors
    /// The errors of revoking a lease, unless it is gone already.
    pub async fn close(mut self) -> Result<()> {
        self.task.shutdown().await;
        let Ok(session) = self.latest.borrow().clone() else { return Ok(()) };
        match session.client().lease().revoke(session.lease()).await {
            Err(error) if !error.is(EtcdError::LeaseNotFound) => Err(error),
            _ => Ok(()),
        }
    }
}

async fn replace_lost(
    mut session: Arc<Session>,
    ttl_seconds: i64,
    sessions: watch::Sender<Result<Arc<Session>>>,
    losses: broadcast::Sender<Loss>,
) {
    let client = session.client().clone();
    let mut backoff = client.connection().backoff();
    for number in 1..=u64::MAX {
        let end = session.lost().await;
        let lease = session.lease();
        // After a refused renewal, keep growing the pauses: the next session's renewal would probably be refused too.
        if !matches!(end, LeaseEnd::Failed(_)) {
            backoff.reset();
        }
        drop(losses.send(Loss { number, lease, end }));

        session = loop {
            tokio::time::sleep(backoff.pause()).await;
            match Session::new(&client, ttl_seconds).await {
                Ok(next) => break Arc::new(next),
                // A lease can expire before a slow answer arrives.
                Err(error) if error.is_transient() || error.is(EtcdError::LeaseNotFound) => {
                    tracing::debug!(%error, "cannot replace a lost session yet");
                }
                Err(error) => drop(sessions.send_replace(Err(error))),
            }
        };

        // Revoke the old lease: a new leader extends all leases, so it may still exist and block its locks. If the
        // revocation fails, the lease expires.
        drop(client.lease().revoke(lease).await);
        drop(sessions.send_replace(Ok(Arc::clone(&session))));
    }
}

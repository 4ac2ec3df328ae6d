//! The signals between a running login and the callers that wait for it.
//!
//! Callers wake in the order of their arrival. tokio's `watch` channel would wake them in random order, and a seeded
//! simulation would not be repeatable.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::error::{Error, Result};

/// The callers that wait for one login.
#[derive(Default)]
pub struct Waiters {
    status: Mutex<Status>,
    changed: Notify,
    joined: Notify,
    /// Notified when a lease may expire while it waits for this login, and again at intervals for as long as that
    /// lasts.
    pub hurried: Notify,
}

#[derive(Default)]
struct Status {
    waiters: usize,
    last_failure: Option<Error>,
    /// The last error that failed the callers who were waiting at that time. `refusals` counts these errors, so that a
    /// caller ignores those from before it joined.
    last_refusal: Option<Error>,
    refusals: u64,
    has_ended: bool,
}

impl Waiters {
    /// Registers a caller as waiting, until the result is dropped.
    pub fn join(self: &Arc<Self>) -> Waiter {
        let mut status = self.status.lock();
        status.waiters += 1;
        self.joined.notify_one();
        Waiter { waiters: Arc::clone(self), earlier_refusals: status.refusals }
    }

    /// Waits until at least one caller waits.
    pub async fn wait_for_any(&self) {
        loop {
            {
                let mut status = self.status.lock();
                if status.waiters > 0 {
                    return;
                }
                // Forget the last failure: it may be outdated when the next caller comes.
                status.last_failure = None;
            }
            self.joined.notified().await;
        }
    }

    /// Reports a failed attempt. If the error is final, the callers that are waiting fail with it; callers that join
    /// later get another attempt.
    pub fn report_failure(&self, error: Error, is_final: bool) {
        let mut status = self.status.lock();
        if is_final {
            status.last_refusal = Some(error.clone());
            status.refusals += 1;
        }
        status.last_failure = Some(error);
        self.changed.notify_waiters();
    }

    /// Reports that the login has succeeded or was cancelled.
    pub fn report_end(&self) {
        self.status.lock().has_ended = true;
        self.changed.notify_waiters();
    }
}

/// One caller that waits for a login.
pub struct Waiter {
    pub waiters: Arc<Waiters>,
    earlier_refusals: u64,
}

impl Waiter {
    /// Waits until the login has ended or is refused. Keeps `last_failure` up to date meanwhile.
    pub async fn wait(&self, last_failure: &mut Option<Error>) -> Result<()> {
        loop {
            let changed = self.waiters.changed.notified();
            {
                let status = self.waiters.status.lock();
                if status.has_ended {
                    return Ok(());
                }
                if let Some(error) = status.last_refusal.as_ref().filter(|_| status.refusals > self.earlier_refusals) {
                    return Err(error.clone());
                }
                last_failure.clone_from(&status.last_failure);
            }
            changed.await;
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.waiters.status.lock().waiters -= 1;
    }
}

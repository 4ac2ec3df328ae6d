//! What all workloads share: their clients send [`requests`] and report what they see to the [`recorder`], and the
//! [`checker`] decides whether a correct cluster could have shown that. [`counts`] says what the run cost them, and
//! [`clients`] has the writers and watchers that several workloads use. With authentication, they share a [`login`].
//!
//! A workload chooses requests and faults. It must not judge replies itself.

pub mod checker;
pub mod clients;
pub mod counts;
mod jumps;
pub mod login;
pub mod recorder;
pub mod requests;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use kvorum_history::{Interval, Request};
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::recorder::Recorder;
use self::requests::Route;

/// The client number of requests that the test itself makes.
pub const CONTROL: u32 = u32::MAX;

/// True once the clients are to stop.
pub type Stop = watch::Receiver<bool>;

/// The revision that watchers must reach, once it is known.
pub type LastRevision = watch::Receiver<Option<i64>>;

/// Running clients and watchers.
pub struct Workload {
    pub recorder: Arc<Recorder>,
    stop: watch::Sender<bool>,
    last: watch::Sender<Option<i64>>,
    clients: JoinSet<()>,
    watchers: JoinSet<()>,
}

impl Workload {
    pub fn new(recorder: &Arc<Recorder>) -> Workload {
        let stop = watch::Sender::new(false);
        let last = watch::Sender::new(None);
        let recorder = Arc::clone(recorder);
        Workload { recorder, stop, last, clients: JoinSet::new(), watchers: JoinSet::new() }
    }

    pub fn add_client<F: Future<Output = ()> + Send + 'static>(&mut self, run: impl FnOnce(Arc<Recorder>, Stop) -> F) {
        self.clients.spawn(run(Arc::clone(&self.recorder), self.stop.subscribe()));
    }

    pub fn add_watcher<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        run: impl FnOnce(Arc<Recorder>, LastRevision) -> F,
    ) {
        self.watchers.spawn(run(Arc::clone(&self.recorder), self.last.subscribe()));
    }

    /// Stops the clients and waits for their last requests.
    ///
    /// # Panics
    /// If a client panicked.
    pub async fn stop_clients(&mut self) {
        self.stop.send_replace(true);
        std::mem::take(&mut self.clients).join_all().await;
    }

    /// Waits until all watchers have reached a revision.
    pub async fn stop_watchers(&mut self, revision: i64, patience: Duration) -> Result<(), String> {
        self.last.send_replace(Some(revision));
        let ended = tokio::time::timeout(patience, std::mem::take(&mut self.watchers).join_all()).await;
        ended.map(drop).map_err(|_| format!("a watch does not reach revision {revision}"))
    }

    /// Stops the clients, makes a last write that all watchers must see, and reads all keys. Returns the revision of
    /// that write. A request that does not succeed within `patience` is a violation, as is a watcher that needs more
    /// than `catch_up`.
    pub async fn finish(mut self, route: &Route, patience: Duration, catch_up: Duration) -> Option<i64> {
        self.stop_clients().await;
        let keys = self.recorder.keys().clone();
        let end = put([&keys.key[..], b"end"].concat(), "");
        let revision = self.recorder.ask_until_done(CONTROL, route, end, patience).await?;
        if let Err(violation) = self.stop_watchers(revision, catch_up).await {
            self.recorder.report(violation);
        }
        self.recorder.ask_until_done(CONTROL, route, read(keys), patience).await;
        Some(revision)
    }
}

/// The keys that begin with a text.
pub fn prefix(text: &str) -> Interval {
    Interval { key: text.to_owned().into(), range_end: kvorum_client::prefix_end(text.as_bytes()) }
}

/// A put without a lease.
pub fn put(key: impl Into<bytes::Bytes>, value: impl Into<bytes::Bytes>) -> Request {
    Request::Put { key: key.into(), value: value.into(), lease: 0 }
}

/// A linearizable read.
pub fn read(interval: Interval) -> Request {
    Request::Range { interval, revision: 0, serializable: false }
}

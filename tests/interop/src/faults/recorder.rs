//! Records what all clients see, with a unique time for each event. Knows nothing of the network.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use kvorum_sim::history::{History, Operation, Outcome, Request, Time, WatchRecord};

#[derive(Debug)]
pub struct Recorder {
    began: Instant,
    inner: Mutex<(Time, History)>,
    /// The newest revision that any client has received.
    newest: AtomicI64,
    watched: AtomicI64,
}

impl Default for Recorder {
    fn default() -> Self {
        Recorder {
            began: Instant::now(),
            inner: Mutex::default(),
            newest: AtomicI64::new(1),
            watched: AtomicI64::new(1),
        }
    }
}

impl Recorder {
    fn lock(&self) -> (MutexGuard<'_, (Time, History)>, Time) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Time::try_from(self.began.elapsed().as_nanos()).unwrap_or(Time::MAX);
        inner.0 = now.max(inner.0 + 1);
        let now = inner.0;
        (inner, now)
    }

    /// Records a request that is about to be sent, and returns its position in the history.
    pub fn call(&self, client: u32, request: Request) -> usize {
        let (mut inner, call) = self.lock();
        inner.1.operations.push(Operation { client, call, end: call, request, outcome: Outcome::Unknown });
        inner.1.operations.len() - 1
    }

    /// Records the outcome of a request.
    pub fn answer(&self, operation: usize, outcome: Outcome) {
        if let Outcome::Done { revision, .. } = outcome {
            self.newest.fetch_max(revision, Ordering::Relaxed);
        }
        let (mut inner, end) = self.lock();
        let operation = &mut inner.1.operations[operation];
        operation.end = end;
        operation.outcome = outcome;
    }

    /// The time of an event that has just arrived.
    pub fn now(&self) -> Time {
        self.lock().1
    }

    /// Records a watch that has ended.
    pub fn watched(&self, record: WatchRecord) {
        if !record.messages.is_empty() {
            self.lock().0.1.watches.push(record);
        }
    }

    pub fn newest_revision(&self) -> i64 {
        self.newest.load(Ordering::Relaxed)
    }

    /// Up to this revision, one watcher has seen every event. Later ones must not be compacted: the events tell the checker
    /// which writes without a reply were executed, and how often.
    pub fn watched_revision(&self) -> i64 {
        self.watched.load(Ordering::Relaxed)
    }

    pub fn set_watched_revision(&self, revision: i64) {
        self.watched.fetch_max(revision, Ordering::Relaxed);
    }

    /// Takes the history so far. Unfinished requests keep an unknown outcome.
    pub fn take(&self) -> History {
        std::mem::take(&mut self.lock().0.1)
    }
}

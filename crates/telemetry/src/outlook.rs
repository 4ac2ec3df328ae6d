//! What a member may run out of, and what happened to it in the last hour. Both are one message, [`Outlook`], from which the log,
//! the metrics and the diagnosis all judge by the same functions. In reading order:
//!
//! - [`reserves`]: when a reserve is low, and what to tell the operator. [`system`] and [`certificates`] measure those that
//!   are not the member's own counters, and [`forecast`] adds the time left and writes the log.
//! - [`incidents`]: the list of the last hour and its sentences; [`journal`] keeps it across restarts.
//! - [`findings`]: both, for all members of a cluster.
//! - [`pauses`]: when its process did not run in the last minute.
//! - [`others`]: what the member has noticed about the other members.
//!
//! Only [`system`], [`certificates`] and [`journal`] touch files, and never while they hold a lock that a reader needs.

pub mod certificates;
pub mod findings;
pub mod forecast;
pub mod incidents;
pub mod journal;
pub mod others;
pub mod pauses;
pub mod reserves;
pub mod system;
#[cfg(test)]
mod tests;
mod trend;

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering};

use kvorum_api::kvorumpb::{Outlook, Reserve, Severity};
use parking_lot::Mutex;

use incidents::Incidents;

/// What to tell an operator about a reserve, or about the incidents of one kind.
#[derive(Debug)]
pub struct Verdict {
    pub severity: Severity,
    /// The name of the finding: programs match it, so it never changes.
    pub cause: &'static str,
    pub summary: String,
    pub advice: &'static str,
}

/// Reserves, and what could not be measured.
#[derive(Clone, Default)]
pub struct Measured {
    pub reserves: Vec<Reserve>,
    pub unchecked: Vec<String>,
}

/// The latest outlook of a member. Reading it waits for no disk.
pub struct OutlookRecords {
    pub measured: Mutex<Measured>,
    pub incidents: Mutex<Incidents>,
    pub others: Mutex<others::Others>,
    pub pauses: Mutex<pauses::Pauses>,
    /// Bytes of unread replies and incomplete requests, by connection thread.
    buffered: Vec<AtomicU64>,
}

impl OutlookRecords {
    pub fn new(threads: usize) -> Self {
        let buffered = (0..threads).map(|_| AtomicU64::default()).collect();
        Self {
            measured: Mutex::default(),
            incidents: Mutex::default(),
            others: Mutex::default(),
            pauses: Mutex::default(),
            buffered,
        }
    }

    /// `now` is in milliseconds since 1970.
    pub fn report(&self, now: i64) -> Outlook {
        let Measured { reserves, unchecked } = self.measured.lock().clone();
        Outlook { now_milliseconds: now, reserves, incidents: self.incidents.lock().list().to_vec(), unchecked }
    }

    pub fn note_buffered(&self, thread: usize, bytes: usize) {
        self.buffered[thread].store(bytes as u64, Ordering::Relaxed);
    }

    pub fn most_buffered(&self) -> u64 {
        self.buffered.iter().map(|bytes| bytes.load(Ordering::Relaxed)).max().unwrap_or(0)
    }
}

/// The name of a kind in metrics and in the log: `disk-space` for `DISK_SPACE`.
pub fn label(kind: &str) -> String {
    kind.to_lowercase().replace('_', "-")
}

thread_local! {
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Keeps the message of this thread's panic, for the incident that follows if the member stops.
pub(crate) fn note_panic(message: &str) {
    // A thread that is ending has no place for it.
    PANIC.try_with(|panic| panic.replace(Some(message.replace('\n', " ")))).ok();
}

/// Where and why this thread panicked, if the process has called the log's `report_panics`.
pub fn take_panic() -> Option<String> {
    PANIC.try_with(RefCell::take).ok().flatten()
}

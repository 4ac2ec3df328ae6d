//! Recorded histories of what clients saw, and the checks whether a correct cluster could have shown it to them.
//!
//! A [`History`] holds operations with the times of their calls and returns, and watches with every message received.
//! Three checkers read it: [`linearizable`] finds an order of all writes that explains every reply (the [`Witness`]);
//! [`watch`] and [`lease`] check watch streams and lease expiries against that order. They know nothing of the cluster,
//! so recorders of real processes use them as well as the simulator. None of them ignores what it cannot explain.

#![deny(clippy::disallowed_methods)]

pub mod convert;
pub mod lease;
pub mod linearizable;
pub mod model;
pub mod watch;
pub mod witness;

use std::fmt;

pub use model::{Compare, Event, Interval, KeyValue, Model, Relation, Reply, Request, Target};
pub use watch::{WatchMessage, WatchRecord};
pub use witness::{Cause, Witness, Write};

/// Nanoseconds since a moment that the recorder chooses, the same for all clients. Even a recorder with a coarser clock
/// must give every call and return a distinct time.
pub type Time = u64;

pub const NANOSECONDS_PER_SECOND: Time = 1_000_000_000;

/// What a client learned of its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Executed. `revision` is the reply header's.
    Done { revision: i64, reply: Reply },
    /// Refused because of what the store held. That is an observation, like a read.
    Refused(StoreError),
    /// Certainly without effect; nothing is learned from it.
    NotTaken,
    /// No answer, or an ambiguous error: the request may have been executed at any time after the call, or never.
    Unknown,
}

/// A refusal that says something about the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreError {
    LeaseNotFound,
    LeaseExists,
}

/// One request of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub client: u32,
    pub call: Time,
    /// Meaningless if the outcome is unknown.
    pub end: Time,
    pub request: Request,
    pub outcome: Outcome,
}

/// Everything that was recorded.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// What the store held when the recording began.
    pub start: Model,
    pub operations: Vec<Operation>,
    pub watches: Vec<WatchRecord>,
}

/// Why a history cannot come from a correct cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the broken guarantee.
    pub guarantee: &'static str,
    pub text: String,
}

impl Violation {
    pub fn new(guarantee: &'static str, text: impl Into<String>) -> Self {
        Self { guarantee, text: text.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.guarantee, self.text)
    }
}

impl std::error::Error for Violation {}

impl History {
    /// Runs all checkers. Leases may end early if members' clocks run fast: `clock_tolerance` is how much time may be
    /// missing from a TTL.
    pub fn check(&self, clock_tolerance: Time) -> Result<Witness, Violation> {
        let witness = linearizable::check(self, clock_tolerance)?;
        for record in &self.watches {
            watch::check(record, &witness)?;
        }
        lease::check(self, &witness, clock_tolerance)?;
        Ok(witness)
    }
}

#[cfg(test)]
mod tests;

//! An order of writes that explains a history. The search finds it, and the other checkers rely on it.

use super::Time;
use super::model::Event;

/// What caused a write or the end of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The position of the operation in the history.
    Operation(usize),
    /// The lease expired.
    Expiry,
}

/// One revision.
#[derive(Clone, Debug)]
pub struct Write {
    pub revision: i64,
    pub events: Vec<Event>,
    pub cause: Cause,
    /// The write happened at this time or later.
    pub not_before: Time,
}

/// A lease that ended although no client revoked it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    pub lease: i64,
    /// The revision that deleted its keys; `None` if it had none.
    pub revision: Option<i64>,
    /// When a client first saw that the lease had ended.
    pub seen: Time,
}

/// An order of writes that explains the history.
#[derive(Clone, Debug, Default)]
pub struct Witness {
    /// By revision, without gaps.
    pub writes: Vec<Write>,
    pub expiries: Vec<Expiry>,
}

impl Witness {
    pub fn write(&self, revision: i64) -> Option<&Write> {
        let first = self.writes.first()?.revision;
        self.writes.get(usize::try_from(revision - first).ok()?)
    }
}

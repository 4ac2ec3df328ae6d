//! The life of a proposal. It has one owner at a time, and only its owner answers it:
//!
//! 1. Raft refuses it, or defers it while there is no leader. Its data are nowhere else, so an error is [`NotExecuted`].
//! 2. It is appended or forwarded, once. Its waiter stays in `Waiters` until the entry is applied. An error is
//!    [`InDoubt`].

use kvorum_api::EtcdError;
use kvorum_base::clock::MemberTime;

use crate::requests::RequestMap;

/// Why a proposal was discarded. It will never be applied, so its client may send it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotExecuted {
    /// Too much waits for the disk, the store or a leader.
    Overloaded,
    /// It cannot wait for a leader, because this member stops.
    NoLeader,
    /// It waited for a leader until its deadline, or until its client left.
    Expired,
    /// A change of the membership cannot be made.
    Refused(EtcdError),
}

/// Why a proposal that may still be applied gets no outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InDoubt {
    TimedOut,
    Stopped,
}

impl From<NotExecuted> for EtcdError {
    fn from(reason: NotExecuted) -> Self {
        match reason {
            NotExecuted::Overloaded => Self::RequestTooManyRequests,
            NotExecuted::NoLeader => Self::NoLeader,
            NotExecuted::Expired => Self::DeadlineExceeded,
            NotExecuted::Refused(error) => error,
        }
    }
}

/// A request that was appended or forwarded.
pub(crate) struct Proposed<W> {
    pub id: u64,
    pub deadline: MemberTime,
    pub waiter: W,
}

/// Requests that wait for their entries.
pub(crate) struct Waiters<W> {
    by_id: RequestMap<Proposed<W>>,
    /// No deadline is earlier.
    first_deadline: MemberTime,
}

impl<W> Default for Waiters<W> {
    fn default() -> Self {
        Self { by_id: RequestMap::default(), first_deadline: MemberTime::END }
    }
}

impl<W> Waiters<W> {
    pub(crate) fn insert(&mut self, proposed: Proposed<W>) {
        self.first_deadline = self.first_deadline.min(proposed.deadline);
        self.by_id.insert(proposed.id, proposed);
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<W> {
        self.by_id.remove(&id).map(|proposed| proposed.waiter)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Removes the waiters whose deadline has passed, in the order of their ids.
    pub(crate) fn take_expired(&mut self, now: MemberTime) -> impl Iterator<Item = W> + use<W> {
        let mut expired = Vec::new();
        if self.first_deadline <= now {
            expired.extend(self.by_id.extract_if(|_, proposed| proposed.deadline <= now));
            expired.sort_unstable_by_key(|(id, _)| *id);
            self.first_deadline =
                self.by_id.values().map(|proposed| proposed.deadline).min().unwrap_or(MemberTime::END);
        }
        expired.into_iter().map(|(_, proposed)| proposed.waiter)
    }
}

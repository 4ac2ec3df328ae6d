//! The states of a proposal. A proposal has one owner at a time, and only that owner answers it:
//!
//! 1. Not yet proposed: raft's half refuses the proposal, or queues it while there is no leader. No other copy exists,
//!    so an error in this state is [`NotExecuted`].
//! 2. Proposed: it was appended or forwarded, once. Its waiter stays in `Waiters` until the entry is applied. An error
//!    in this state is [`InDoubt`].
//! 3. Lost: the proposal was bound to a term (only that term's leader may append it), and this member has applied an
//!    entry of a later term first. No log will ever commit the proposal, so it returns to the first state.
//!
//! A write with a [`Ticket`] is also answered by the entry of any other attempt. Its errors speak only of this attempt.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};

use bytes::Bytes;
use kvorum_api::tickets::{Ticket, WriteId};
use kvorum_api::{EtcdError, LogIndex, Term};
use kvorum_base::clock::MemberTime;
use kvorum_store::{Applied, Receipt, Reply};

use crate::limits::PROPOSAL_COPIES_BYTES_MAX;
use crate::recent_writes::{Lookup, RecentWrites};
use crate::requests::{IdHasher, Proposal};
use crate::{Answer, RaftOutput};

/// Why a proposal was discarded. The proposal will never be applied, so its client may send it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotExecuted {
    /// Too much waits for the disk, the store or a leader. Also used if a change of leader lost the proposal and no
    /// copy was kept for a retry.
    Overloaded,
    /// This member is stopping or was removed from the cluster, or raft did not take the proposal.
    NoLeader,
    /// The proposal was still queued, for example for lack of a leader, when its deadline passed or its client left.
    Expired,
    /// A membership change was refused, or timed out, with this error before it was proposed.
    Refused(EtcdError),
    /// The leader takes no tickets, or the ticket's floor is too old or of another history.
    TicketRefused,
}

/// Why a proposal's waiter is answered without a result. The proposal may still be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InDoubt {
    /// The deadline has passed, or a later attempt of the same write has taken this one's place.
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
            NotExecuted::TicketRefused => Self::NotCapable,
        }
    }
}

/// A request that was appended or forwarded.
pub(crate) struct Proposed<W> {
    pub id: u64,
    pub ticket: Option<Ticket>,
    pub deadline: MemberTime,
    pub waiter: W,
    /// The only term in which the request can be appended. `None` if any leader may append it, so that this member
    /// cannot tell when it is lost.
    pub term: Option<Term>,
    /// The encoded request, to propose again if it is lost. `None` if there was no room for the copy, or if the client
    /// has left.
    pub copy: Option<Bytes>,
}

impl<W> Proposed<W> {
    /// `term` is the value of [`Consensus::proposal_term`](kvorum_node::Consensus::proposal_term) at the moment when
    /// the request is given to consensus.
    pub(crate) fn new(Proposal { id, data, deadline, waiter }: Proposal<W>, term: Option<Term>) -> Self {
        Self { id, ticket: Ticket::of(&data), deadline, waiter, term, copy: term.map(|_| data) }
    }

    /// A proposal that any later leader may still append.
    pub(crate) fn unbound(id: u64, deadline: MemberTime, waiter: W) -> Self {
        Self { id, ticket: None, deadline, waiter, term: None, copy: None }
    }

    fn copy_bytes(&self) -> usize {
        self.copy.as_ref().map_or(0, Bytes::len)
    }
}

/// By what an applied entry finds its waiter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaiterKey {
    Request(u64),
    Write(WriteId),
}

impl WaiterKey {
    pub(crate) fn new(request_id: u64, ticket: Option<Ticket>) -> Self {
        ticket.map_or(Self::Request(request_id), |ticket| Self::Write(ticket.id))
    }
}

/// Clients choose the ids of writes, so they can make them collide. The log's window bounds what that costs.
impl Hash for WaiterKey {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        match self {
            Self::Request(id) => hasher.write_u64(*id),
            Self::Write(WriteId(halves)) => halves.iter().for_each(|half| hasher.write_u64(*half)),
        }
    }
}

/// What every member keeps of an applied write with a ticket.
pub(crate) type RecordedOutcome = Result<Receipt, EtcdError>;

/// The answer to a write of which another attempt was applied as the entry `index`.
pub(crate) fn answer_again<W>(waiter: W, index: LogIndex, outcome: &RecordedOutcome) -> Answer<W> {
    let outcome = outcome.clone().map(|receipt| Applied { reply: Reply::Receipt(receipt), revision: 0, pending: None });
    Answer { waiter, outcome, entry_index: Some(index) }
}

/// The proposed requests that wait for their entries to be applied.
pub(crate) struct Waiters<W> {
    by_id: HashMap<WaiterKey, Proposed<W>, BuildHasherDefault<IdHasher>>,
    /// A lower bound on all deadlines, which spares `take_expired` a scan at most ticks.
    first_deadline: MemberTime,
    copies_bytes: usize,
    /// Under the same lock as the waiters, so that a repetition either finds its write here, or is found by its entry.
    pub(crate) applied_writes: RecentWrites<RecordedOutcome>,
}

impl<W> Waiters<W> {
    pub(crate) fn new(applied: LogIndex) -> Self {
        let applied_writes = RecentWrites::after(applied);
        Self { by_id: HashMap::default(), first_deadline: MemberTime::END, copies_bytes: 0, applied_writes }
    }

    pub(crate) fn insert(&mut self, mut proposed: Proposed<W>, output: &mut RaftOutput<W>) {
        assert!(
            proposed.copy.is_none() || proposed.term.is_some(),
            "only a proposal that is bound to a term may be repeated"
        );
        if let Some(Lookup::Found(index, outcome)) = proposed.ticket.map(|ticket| self.applied_writes.find(ticket)) {
            return output.replies.push(answer_again(proposed.waiter, index, outcome));
        }

        if self.copies_bytes + proposed.copy_bytes() > PROPOSAL_COPIES_BYTES_MAX {
            proposed.copy = None;
        }
        self.copies_bytes += proposed.copy_bytes();
        self.first_deadline = self.first_deadline.min(proposed.deadline);
        if let Some(replaced) = self.by_id.insert(WaiterKey::new(proposed.id, proposed.ticket), proposed) {
            self.copies_bytes -= replaced.copy_bytes();
            output.in_doubt.push((replaced.waiter, InDoubt::TimedOut));
        }
    }

    /// The id of the request that waits under `key`.
    pub(crate) fn request_id(&self, key: WaiterKey) -> Option<u64> {
        self.by_id.get(&key).map(|proposed| proposed.id)
    }

    /// Returns the waiter, and the id of its request.
    pub(crate) fn remove(&mut self, key: WaiterKey) -> Option<(W, u64)> {
        let proposed = self.by_id.remove(&key)?;
        self.copies_bytes -= proposed.copy_bytes();
        Some((proposed.waiter, proposed.id))
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Removes the waiters whose deadline has passed, in the order of their ids.
    pub(crate) fn take_expired(&mut self, now: MemberTime) -> impl Iterator<Item = W> + use<W> {
        debug_assert!(
            self.by_id.values().all(|proposed| self.first_deadline <= proposed.deadline),
            "no waiter is due before the first deadline"
        );

        let mut expired = Vec::new();
        if self.first_deadline <= now {
            expired = self.take(|proposed| proposed.deadline <= now);
            self.first_deadline =
                self.by_id.values().map(|proposed| proposed.deadline).min().unwrap_or(MemberTime::END);
        }
        expired.into_iter().map(|proposed| proposed.waiter)
    }

    /// Removes the proposals that only the leader of a term before `applied_term` could append, in the order of their
    /// ids. They are lost, because an entry of `applied_term` was applied before them.
    pub(crate) fn take_lost(&mut self, applied_term: Term) -> Vec<Proposed<W>> {
        self.take(|proposed| proposed.term.is_some_and(|term| term < applied_term))
    }

    /// Unbinds all pending proposals from their terms, so that none of them is ever considered lost and proposed again.
    pub(crate) fn forget_terms(&mut self) {
        self.by_id.values_mut().for_each(|proposed| proposed.term = None);
        self.drop_copies(|_| true);
    }

    /// Drops the copies of the proposals whose waiters `is_meant` selects, so that these proposals are never retried.
    pub(crate) fn drop_copies(&mut self, mut is_meant: impl FnMut(&W) -> bool) {
        for proposed in self.by_id.values_mut().filter(|proposed| is_meant(&proposed.waiter)) {
            self.copies_bytes -= proposed.copy_bytes();
            proposed.copy = None;
        }
    }

    fn take(&mut self, is_meant: impl Fn(&Proposed<W>) -> bool) -> Vec<Proposed<W>> {
        let mut taken: Vec<_> = self.by_id.extract_if(|_, proposed| is_meant(proposed)).map(|(_, one)| one).collect();
        taken.sort_unstable_by_key(|proposed| proposed.id);
        self.copies_bytes -= taken.iter().map(Proposed::copy_bytes).sum::<usize>();
        debug_assert_eq!(
            self.copies_bytes,
            self.by_id.values().map(Proposed::copy_bytes).sum::<usize>(),
            "only the copies of waiting proposals count towards the limit"
        );
        taken
    }
}

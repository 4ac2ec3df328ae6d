//! Linearizable reads that wait until a quorum confirms the leader.
//!
//! Reads are grouped into batches. One batch is in flight at a time, and the reads that arrive meanwhile share the next
//! batch. A batch asks for a read index, and its reads are served once that index is applied.
//!
//! If no answer comes, the request is repeated, also to a new leader, until the reads time out. Each request has a
//! context of its own. The answer to any of a batch's requests confirms the batch, because all of them were sent after
//! the batch's reads arrived.

use std::collections::VecDeque;

use kvorum_api::LogIndex;
use kvorum_base::clock::MemberTime;

struct Waiting<W> {
    deadline: MemberTime,
    waiter: W,
}

struct ReadBatch<W> {
    first_context: u64,
    reads: Vec<Waiting<W>>,
}

/// The reads of one member.
pub(crate) struct Reads<W> {
    /// The reads that wait for the next batch.
    next: Vec<Waiting<W>>,
    batch: Option<ReadBatch<W>>,
    /// Confirmed reads that wait for their index to be applied, by rising index.
    confirmed: VecDeque<(LogIndex, Vec<Waiting<W>>)>,
    next_context: u64,
}

impl<W> Reads<W> {
    /// The contexts, which identify requests for a read index, count up from `first_context`. That number must be far
    /// from the contexts of other members and of earlier runs.
    pub(crate) fn new(first_context: u64) -> Self {
        Self { next: Vec::new(), batch: None, confirmed: VecDeque::new(), next_context: first_context }
    }

    pub(crate) fn push(&mut self, deadline: MemberTime, waiter: W) {
        self.next.push(Waiting { deadline, waiter });
    }

    /// Whether reads are waiting and no batch is in flight.
    pub(crate) fn needs_batch(&self) -> bool {
        self.batch.is_none() && !self.next.is_empty()
    }

    /// Starts a batch for all waiting reads.
    pub(crate) fn begin(&mut self) {
        assert!(self.batch.is_none(), "one batch of reads is in flight at a time");
        assert!(!self.next.is_empty(), "a quorum is asked only for reads that wait");
        self.batch = Some(ReadBatch { first_context: self.next_context, reads: std::mem::take(&mut self.next) });
    }

    /// Allocates the context (the id) for another read index request of the batch in flight; `None` if no batch is in
    /// flight.
    pub(crate) fn take_context(&mut self) -> Option<u64> {
        self.batch.as_ref()?;
        let context = self.next_context;
        self.next_context = context.wrapping_add(1);
        Some(context)
    }

    /// Handles the read index for the request `context`, which confirms the batch in flight. An answer to a request of
    /// another batch is ignored.
    pub(crate) fn confirm(&mut self, context: u64, index: LogIndex) {
        let is_answered = |batch: &mut ReadBatch<W>| {
            context.wrapping_sub(batch.first_context) < self.next_context.wrapping_sub(batch.first_context)
        };
        let Some(batch) = self.batch.take_if(is_answered) else { return };
        match self.confirmed.back_mut() {
            // Keep `confirmed` sorted: if the last group waits for at least this index, join that group.
            Some((last, reads)) if *last >= index => reads.extend(batch.reads),
            _ => self.confirmed.push_back((index, batch.reads)),
        }
    }

    /// The lowest index that confirmed reads wait for.
    pub(crate) fn first_confirmed(&self) -> Option<LogIndex> {
        self.confirmed.front().map(|(index, _)| *index)
    }

    /// Serves the reads whose index is applied.
    pub(crate) fn take_applied(&mut self, applied: LogIndex, mut serve: impl FnMut(W)) {
        debug_assert!(
            self.confirmed.iter().is_sorted_by_key(|(index, _)| *index),
            "confirmed reads wait in the order of their indexes"
        );
        while self.confirmed.front().is_some_and(|(index, _)| *index <= applied) {
            let (_, reads) = self.confirmed.pop_front().expect("front() returned it");
            reads.into_iter().for_each(|read| serve(read.waiter));
        }
    }

    /// Removes the reads whose deadline has passed.
    pub(crate) fn take_expired(&mut self, now: MemberTime, mut time_out: impl FnMut(W)) {
        let batch = self.batch.iter_mut().map(|batch| &mut batch.reads);
        let confirmed = self.confirmed.iter_mut().map(|(_, reads)| reads);
        for reads in batch.chain(confirmed).chain(std::iter::once(&mut self.next)) {
            for expired in reads.extract_if(.., |read| read.deadline <= now) {
                time_out(expired.waiter);
            }
        }
        self.batch.take_if(|batch| batch.reads.is_empty());
        self.confirmed.retain(|(_, reads)| !reads.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(milliseconds: u64) -> MemberTime {
        MemberTime::from_millis(milliseconds)
    }

    fn served(reads: &mut Reads<u32>, applied: u64) -> Vec<u32> {
        let mut served = Vec::new();
        reads.take_applied(LogIndex(applied), |waiter| served.push(waiter));
        served
    }

    #[test]
    fn reads_share_rounds_and_wait_for_their_index() {
        let mut reads = Reads::new(70);
        reads.push(at(100), 1);
        assert!(reads.needs_batch());
        reads.begin();
        assert_eq!(reads.take_context(), Some(70));
        reads.push(at(100), 2);
        assert!(!reads.needs_batch(), "one round at a time");
        reads.confirm(69, LogIndex(9));
        assert_eq!(reads.take_context(), Some(71), "an old answer changes nothing");
        reads.confirm(70, LogIndex(9));
        assert!(served(&mut reads, 8).is_empty());
        assert_eq!(served(&mut reads, 9), [1]);
        assert!(reads.needs_batch(), "the second read came after the first round began");
        reads.begin();
        assert_eq!(reads.take_context(), Some(72));
        reads.confirm(71, LogIndex(9));
        assert!(served(&mut reads, 9).is_empty(), "that request was sent before the read began");
        reads.confirm(72, LogIndex(9));
        assert_eq!(served(&mut reads, 9), [2]);
    }

    #[test]
    fn a_read_times_out_at_its_deadline_in_every_state() {
        let mut reads = Reads::new(70);
        reads.push(at(10), 1);
        reads.begin();
        assert_eq!(reads.take_context(), Some(70));
        reads.confirm(70, LogIndex(5));
        reads.push(at(20), 2);
        reads.begin();
        assert_eq!(reads.take_context(), Some(71));
        reads.push(at(30), 3);
        let mut timed_out = Vec::new();
        for now in [9, 10, 20, 30] {
            reads.take_expired(at(now), |waiter| timed_out.push((now, waiter)));
        }
        assert_eq!(timed_out, [(10, 1), (20, 2), (30, 3)]);
        assert!(reads.next.is_empty() && reads.batch.is_none() && reads.confirmed.is_empty());
    }
}

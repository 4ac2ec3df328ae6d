//! The latest writes with a [`Ticket`] in a log, by which a second attempt is recognized.
//!
//! Of two attempts of one write, at least one is marked as a repetition. So a first attempt is compared only with the
//! few repetitions, and no table needs a hash.

use std::collections::VecDeque;

use kvorum_api::LogIndex;
use kvorum_api::tickets::{Ticket, WriteId};

/// What a log has after the floor of a ticket.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Lookup<'a, T> {
    /// An attempt of the same write.
    Found(LogIndex, &'a T),
    Absent,
    /// The table does not reach back to the floor.
    Forgotten,
}

struct Record<T> {
    index: LogIndex,
    id: WriteId,
    value: T,
    bytes: usize,
}

/// Keeps a value for each write, and forgets the oldest writes first.
pub(crate) struct RecentWrites<T> {
    records: VecDeque<Record<T>>,
    /// Those of the `records` that are repetitions.
    repetitions: VecDeque<(LogIndex, WriteId)>,
    /// All writes after this entry are in `records`.
    complete_after: LogIndex,
    /// All repetitions after this entry are in `repetitions`.
    repetitions_complete_after: LogIndex,
    bytes: usize,
}

impl<T> RecentWrites<T> {
    /// A table that knows nothing of the entries up to `index`.
    pub(crate) fn after(index: LogIndex) -> Self {
        let (records, repetitions) = Default::default();
        Self { records, repetitions, complete_after: index, repetitions_complete_after: index, bytes: 0 }
    }

    /// Adds the write in the entry `index`. `value` takes `heap_bytes` beyond its own size.
    pub(crate) fn push(&mut self, index: LogIndex, ticket: Ticket, value: T, heap_bytes: usize, bytes_max: usize) {
        assert!(index > self.last_index(), "writes are recorded in the order of the log");
        let bytes = size_of::<Record<T>>() + heap_bytes;
        while self.bytes + bytes > bytes_max
            && let Some(oldest) = self.records.pop_front()
        {
            self.bytes -= oldest.bytes;
            self.complete_after = oldest.index;
            if self.repetitions.front().is_some_and(|(index, _)| *index == oldest.index) {
                self.repetitions.pop_front();
                self.repetitions_complete_after = oldest.index;
            }
        }

        assert!(
            self.repetitions.front().is_none_or(|(first, _)| *first > self.complete_after),
            "a repetition is forgotten together with its record"
        );

        self.bytes += bytes;
        self.records.push_back(Record { index, id: ticket.id, value, bytes });
        if ticket.is_repetition {
            self.repetitions.push_back((index, ticket.id));
        }
    }

    /// Takes back the writes after `index`.
    pub(crate) fn truncate(&mut self, index: LogIndex) {
        while let Some(last) = self.records.back().filter(|last| last.index > index) {
            self.bytes -= last.bytes;
            self.records.pop_back();
        }
        while self.repetitions.back().is_some_and(|(last, _)| *last > index) {
            self.repetitions.pop_back();
        }
        self.complete_after = self.complete_after.min(index);
        self.repetitions_complete_after = self.repetitions_complete_after.min(index);
        assert!(!self.records.is_empty() || self.bytes == 0, "only recorded writes count towards the limit");
    }

    pub(crate) fn last_index(&self) -> LogIndex {
        self.records.back().map_or(self.complete_after, |last| last.index)
    }

    /// Looks for another attempt of the ticket's write.
    pub(crate) fn find(&self, ticket: Ticket) -> Lookup<'_, T> {
        assert!(
            self.repetitions_complete_after <= self.complete_after,
            "the repetitions reach back at least as far as the records"
        );

        let floor = ticket.floor.index;
        let is_worth_a_search = ticket.is_repetition || {
            let mut later = self.repetitions.iter().rev().take_while(|(index, _)| *index > floor);
            later.any(|(_, id)| *id == ticket.id)
        };
        let mut later = self.records.iter().rev().take_while(|record| is_worth_a_search && record.index > floor);

        let complete_after = if ticket.is_repetition { self.complete_after } else { self.repetitions_complete_after };
        match later.find(|record| record.id == ticket.id) {
            Some(record) => Lookup::Found(record.index, &record.value),
            None if floor < complete_after => Lookup::Forgotten,
            None => Lookup::Absent,
        }
    }

    /// The lowest floor that a first attempt should have. If the table is full, half of it must turn over before that
    /// attempt can no longer be repeated.
    pub(crate) fn floor_min(&self, bytes_max: usize) -> LogIndex {
        let older_bytes = self.bytes.saturating_sub(bytes_max / 2);
        let older_count = self.records.len() * older_bytes / self.bytes.max(1);
        older_count.checked_sub(1).map_or(self.complete_after, |last| self.records[last].index)
    }

    /// A copy without the values.
    pub(crate) fn ids(&self) -> RecentWrites<()> {
        let bytes = size_of::<Record<()>>();
        let without_value = |&Record { index, id, .. }: &Record<T>| Record { index, id, value: (), bytes };
        RecentWrites {
            records: self.records.iter().map(without_value).collect(),
            repetitions: self.repetitions.clone(),
            complete_after: self.complete_after,
            repetitions_complete_after: self.repetitions_complete_after,
            bytes: self.records.len() * bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_api::HistoryName;
    use kvorum_api::tickets::Floor;

    use super::*;

    const BYTES_MAX: usize = 4 * size_of::<Record<u64>>();

    fn ticket(id: u64, floor: u64, is_repetition: bool) -> Ticket {
        let floor = Floor { history: HistoryName::ORIGINAL, index: LogIndex(floor) };
        Ticket { id: WriteId([1, id]), floor, is_repetition }
    }

    /// Each write has its index as its id and value. The write 12 is a repetition.
    fn table_until(last: u64) -> RecentWrites<u64> {
        let mut table = RecentWrites::after(LogIndex(10));
        (11..=last).for_each(|id| table.push(LogIndex(id), ticket(id, 10, id == 12), id, 0, BYTES_MAX));
        table
    }

    #[test]
    fn a_repetition_is_absent_only_if_the_table_reaches_back_to_its_floor() {
        let table = table_until(15);
        let find = |id, floor| table.find(ticket(id, floor, true));
        assert_eq!(find(13, 10), Lookup::Found(LogIndex(13), &13));
        assert_eq!([find(11, 10), find(99, 10), find(99, 11)], [Lookup::Forgotten, Lookup::Forgotten, Lookup::Absent]);
    }

    #[test]
    fn a_late_first_attempt_meets_its_repetition_or_is_too_old() {
        let (table, later) = (table_until(15), table_until(16));
        assert_eq!(table.find(ticket(12, 10, false)), Lookup::Found(LogIndex(12), &12));
        assert_eq!([10, 9].map(|floor| table.find(ticket(99, floor, false))), [Lookup::Absent, Lookup::Forgotten]);
        assert_eq!(later.find(ticket(12, 10, false)), Lookup::Forgotten);
    }

    #[test]
    fn a_put_takes_the_memory_that_the_manual_states() {
        let put_bytes = size_of::<Record<crate::proposals::RecordedOutcome>>();
        assert!(crate::limits::RECENT_WRITES_BYTES_MAX / put_bytes > 70_000, "{put_bytes}");
    }

    #[test]
    fn first_attempts_keep_half_a_table_of_distance() {
        assert_eq!([12, 13, 14, 20].map(|last| table_until(last).floor_min(BYTES_MAX).0), [10, 11, 12, 18]);
    }
}

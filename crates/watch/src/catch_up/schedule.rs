//! Chooses the group of unsynced watchers that gets the next history read.
//!
//! Two orders share the reads. The *sweep* stays with one group until that group has caught up, so it collects all
//! groups that are ahead, and one pass over the history serves them all. The *rotation* gives each group a read in
//! turn, so a group that is far behind does not delay the others.
//!
//! A group that arrives behind the sweep needs another pass. Watchers come in bursts, so a sweep that has just begun
//! goes back for them. Later it does not, or steady arrivals would keep it from ever finishing.

use std::collections::BTreeMap;

/// The rotation gets one of this many reads. So both orders together read at most a seventh more than the sweep alone.
const READS_PER_ROTATION: u64 = 8;

/// For this many reads, a sweep goes back to the group that is furthest behind.
const GATHERING_READS: u64 = 64;

#[derive(Clone, Copy)]
enum Order {
    Sweep,
    Rotation,
}

impl Order {
    fn of_read(number: u64) -> Self {
        if number.is_multiple_of(READS_PER_ROTATION) { Self::Rotation } else { Self::Sweep }
    }
}

#[derive(Default)]
pub(super) struct Schedule {
    /// How many groups were chosen.
    reads: u64,
    /// The sweep continues with the first group at or above this revision.
    sweep: i64,
    /// How many reads the current sweep has had.
    sweep_reads: u64,
    /// The rotation continues with the first group at or above this revision.
    rotation: i64,
}

impl Schedule {
    /// Chooses among the waiting groups, which are keyed by the revision that they need next. Returns that revision.
    pub(super) fn choose(&mut self, groups: &BTreeMap<i64, usize>) -> Option<i64> {
        let lowest = *groups.first_key_value()?.0;
        let first_from = |from| groups.range(from..).next().map(|(position, _)| *position);
        let position = match Order::of_read(self.reads + 1) {
            Order::Sweep => {
                let ahead = first_from(self.sweep);
                self.sweep_reads = if ahead.is_some() { self.sweep_reads + 1 } else { 0 };
                ahead.filter(|_| self.sweep_reads >= GATHERING_READS).unwrap_or(lowest)
            }
            Order::Rotation => first_from(self.rotation).unwrap_or(lowest),
        };

        self.reads += 1;
        self.record_progress(position);
        Some(position)
    }

    /// Records that the group which was chosen last now needs revision `position`.
    pub(super) fn record_progress(&mut self, position: i64) {
        match Order::of_read(self.reads) {
            Order::Sweep => self.sweep = position,
            Order::Rotation => self.rotation = position.saturating_add(1),
        }
    }
}

//! Chooses the group of unsynced watchers that gets the next history read.
//!
//! Two orders share the reads. The *sweep* stays with one group until that group has caught up, so it collects all
//! groups that are ahead, and one pass over the history serves them all. The *rotation* gives each group a read in
//! turn, so a group that is far behind does not delay the others.

use std::collections::BTreeMap;

/// The rotation gets one of this many reads. So both orders together read at most a third more than the sweep alone.
const READS_PER_ROTATION: u64 = 4;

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
    /// The rotation continues with the first group at or above this revision.
    rotation: i64,
}

impl Schedule {
    /// Chooses among the waiting groups, which are keyed by the revision that they need next. Returns that revision.
    pub(super) fn choose(&mut self, groups: &BTreeMap<i64, usize>) -> Option<i64> {
        let from = match Order::of_read(self.reads + 1) {
            Order::Sweep => self.sweep,
            Order::Rotation => self.rotation,
        };
        let position = *groups.range(from..).next().or_else(|| groups.first_key_value())?.0;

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

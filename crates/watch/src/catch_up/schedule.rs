//! Chooses the group of unsynced watchers that gets the next history read.
//!
//! Two orders alternate. The *sweep* stays with one group until that group has caught up, so it collects all groups
//! that are ahead, and one pass over the history serves them all. The *rotation* gives each group a read in turn, so a
//! group that is far behind does not delay the others. Together they read at most twice as much as the sweep alone.

use std::collections::BTreeMap;

#[derive(Clone, Copy, Default)]
enum Order {
    Sweep,
    #[default]
    Rotation,
}

#[derive(Default)]
pub(super) struct Schedule {
    /// The order that chose the last group.
    last: Order,
    /// The sweep continues with the first group at or above this revision.
    sweep: i64,
    /// The rotation continues with the first group at or above this revision.
    rotation: i64,
}

impl Schedule {
    /// Chooses among the waiting groups, which are keyed by the revision that they need next. Returns that revision.
    pub(super) fn choose(&mut self, groups: &BTreeMap<i64, usize>) -> Option<i64> {
        let (order, from) = match self.last {
            Order::Sweep => (Order::Rotation, self.rotation),
            Order::Rotation => (Order::Sweep, self.sweep),
        };
        let position = *groups.range(from..).next().or_else(|| groups.first_key_value())?.0;

        self.last = order;
        self.record_progress(position);
        Some(position)
    }

    /// Records that the group which was chosen last now needs revision `position`.
    pub(super) fn record_progress(&mut self, position: i64) {
        match self.last {
            Order::Sweep => self.sweep = position,
            Order::Rotation => self.rotation = position.saturating_add(1),
        }
    }
}

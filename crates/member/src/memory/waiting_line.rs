//! The order in which the waiting calls of one thread get the bytes of one pool.
//!
//! Calls of a similar size form a *class*. The classes get equal numbers of bytes (start-time fair queuing), so a flood
//! hardly delays calls of another size, even from its own address. In a class, addresses and connections take turns.

use std::net::IpAddr;

use kvorum_base::fair_queue::{Choice, FairQueue};

/// Sizes between two powers of two, from "up to 1 KiB" to "over 2 MiB".
#[derive(Clone, Copy)]
pub(super) struct SizeClass(pub(super) usize);

impl SizeClass {
    pub(super) const COUNT: usize = 13;

    #[inline]
    pub(super) fn of(bytes: usize) -> Self {
        Self(((bytes.saturating_sub(1) / 512).max(1).ilog2() as usize).min(Self::COUNT - 1))
    }
}

pub(super) struct WaitingLine<T> {
    /// The calls of each class, with their sizes.
    queues: [FairQueue<Option<IpAddr>, (usize, T)>; SizeClass::COUNT],
    /// How many bytes each class is ahead of the others. The class with the fewest goes first.
    lead_bytes: [usize; SizeClass::COUNT],
}

impl<T> Default for WaitingLine<T> {
    fn default() -> Self {
        Self { queues: Default::default(), lead_bytes: Default::default() }
    }
}

impl<T> WaitingLine<T> {
    pub(super) fn len(&self) -> usize {
        self.queues.iter().map(FairQueue::len).sum()
    }

    pub(super) fn push(&mut self, address: Option<IpAddr>, connection: usize, bytes: usize, call: T) {
        self.queues[SizeClass::of(bytes).0].push(address, connection, (bytes, call));
    }

    /// Offers calls and their sizes to `choose`, and returns the first that it takes. [`Choice::Wait`] holds up only
    /// the call's own class.
    pub(super) fn take(&mut self, mut choose: impl FnMut(usize, &T) -> Choice) -> Option<(usize, T)> {
        let mut classes: [usize; SizeClass::COUNT] = std::array::from_fn(|class| class);
        classes.sort_by_key(|class| self.lead_bytes[*class]);
        let (class, (bytes, call)) = classes
            .into_iter()
            .find_map(|class| Some((class, self.queues[class].take(|(bytes, call)| choose(*bytes, call))?)))?;

        // A class that has not used its share saves nothing up.
        let lead = self.lead_bytes[class];
        self.lead_bytes = self.lead_bytes.map(|other| other.saturating_sub(lead));
        self.lead_bytes[class] = bytes;
        Some((bytes, call))
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.queues.iter_mut().for_each(|queue| queue.retain(|(_, call)| keep(call)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floods_of_different_sizes_get_equal_bytes() {
        let mut line = WaitingLine::default();
        for bytes in [1_000_000, 10_000] {
            (0..1_000).for_each(|connection| line.push(None, connection, bytes, ()));
        }
        let sizes = Vec::from_iter((0..303).filter_map(|_| line.take(|_, ()| Choice::Take)).map(|(bytes, ())| bytes));
        assert_eq!(Vec::from_iter((0..303).filter(|turn| sizes[*turn] == 1_000_000)), [1, 102, 203]);
    }
}

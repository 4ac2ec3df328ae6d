//! What the connections of one thread hold. The thread publishes its changes to the budget in blocks.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use crate::budget::Budget;
use crate::holdings::{Holdings, Purpose, SizeClass, Tally};
use crate::parameters::{LARGE_MESSAGE_BYTES_MIN, STAGE_BYTES_MIN};

/// One thread's part of a total of the member.
#[derive(Default)]
struct Part {
    bytes: Cell<usize>,
    published_bytes: Cell<usize>,
}

impl Part {
    /// Nothing stays published of an empty part, so no call waits for memory that nobody holds.
    #[inline]
    fn resize(&self, from: usize, to: usize, total: &AtomicUsize, block_bytes: usize) {
        let bytes = (self.bytes.get() + to).checked_sub(from).expect("only what was counted is freed");
        self.bytes.set(bytes);
        if bytes == 0 || bytes.abs_diff(self.published_bytes.get()) >= block_bytes {
            self.publish(total);
        }
    }

    #[inline]
    fn publish(&self, total: &AtomicUsize) {
        // If the part has shrunk, the wrapping addition lowers the total.
        let change = self.bytes.get().wrapping_sub(self.published_bytes.replace(self.bytes.get()));
        if change != 0 {
            total.fetch_add(change, SeqCst);
        }
    }
}

pub(crate) struct Ledger {
    pub(crate) budget: Arc<Budget>,
    block_bytes: usize,
    by_purpose: [Part; Purpose::COUNT],
    by_class: [[Part; SizeClass::COUNT]; Tally::COUNT],
}

impl Ledger {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        // What all threads have not published must be small beside the smallest pool.
        let block_bytes = (STAGE_BYTES_MIN as usize / 2 / budget.threads()).min(LARGE_MESSAGE_BYTES_MIN);
        Self { budget, block_bytes, by_purpose: Default::default(), by_class: Default::default() }
    }

    #[inline]
    pub(crate) fn held(&self) -> Holdings {
        self.by_purpose.each_ref().map(|part| part.bytes.get())
    }

    pub(crate) fn class_bytes(&self) -> [[usize; SizeClass::COUNT]; Tally::COUNT] {
        self.by_class.each_ref().map(|parts| parts.each_ref().map(|part| part.bytes.get()))
    }

    /// Records that one item has changed its size.
    #[inline]
    pub(crate) fn resize(&self, purpose: Purpose, from: usize, to: usize) {
        self.by_purpose[purpose as usize].resize(from, to, &self.budget.held[purpose as usize], self.block_bytes);
    }

    /// Records that one connection's holding has changed its size, or its class.
    pub(crate) fn recount(
        &self,
        tally: Tally,
        (from_class, from): (SizeClass, usize),
        (to_class, to): (SizeClass, usize),
    ) {
        let (parts, totals) = (&self.by_class[tally.index()], self.budget.by_class(tally));
        let resize = |SizeClass(class), from, to| parts[class].resize(from, to, &totals[class], self.block_bytes);
        if from_class == to_class {
            resize(to_class, from, to);
        } else {
            resize(to_class, 0, to);
            resize(from_class, from, 0);
        }
    }

    /// Makes the member's totals exact, as far as this thread is concerned.
    pub(crate) fn publish(&self) {
        let publish = |parts: &[Part], totals: &[AtomicUsize]| {
            parts.iter().zip(totals).for_each(|(part, total)| part.publish(total));
        };
        publish(&self.by_purpose, &*self.budget.held);
        self.by_class.iter().zip(&self.budget.tallies).for_each(|(parts, totals)| publish(parts, &**totals));
    }
}

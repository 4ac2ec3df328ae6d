//! What the connections of one thread hold. The thread publishes its changes to the budget in blocks.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use crate::budget::Budget;
use crate::holdings::{Holdings, Pool, Purpose, SizeClass};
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
    /// For each [`Pool`], what the connections hold whose whole holding is of one class. Small holdings are left out.
    by_class: [[Part; SizeClass::COUNT]; Pool::ALL.len()],
    ungranted_by_class: [Part; SizeClass::COUNT],
}

impl Ledger {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        // What all threads have not published must be small beside the smallest pool.
        let block_bytes = (STAGE_BYTES_MIN as usize / 2 / budget.threads()).min(LARGE_MESSAGE_BYTES_MIN);
        let (by_purpose, by_class, ungranted_by_class) = Default::default();
        Self { budget, block_bytes, by_purpose, by_class, ungranted_by_class }
    }

    #[inline]
    pub(crate) fn held(&self) -> Holdings {
        self.by_purpose.each_ref().map(|part| part.bytes.get())
    }

    pub(crate) fn class_bytes(&self, pool: Pool) -> [usize; SizeClass::COUNT] {
        self.by_class[pool as usize].each_ref().map(|part| part.bytes.get())
    }

    /// Records that one item has changed its size.
    #[inline]
    pub(crate) fn resize(&self, purpose: Purpose, from: usize, to: usize) {
        self.by_purpose[purpose as usize].resize(from, to, &self.budget.held[purpose as usize], self.block_bytes);
    }

    /// Records that one connection's holding of a pool has changed.
    #[inline]
    pub(crate) fn resize_holding(&self, pool: Pool, from: (SizeClass, usize), to: (SizeClass, usize)) {
        let counted = |bytes| if bytes > pool.small_holding_bytes() { bytes } else { 0 };
        let (from_class, from) = (from.0, counted(from.1));
        let (to_class, to) = (to.0, counted(to.1));
        if from == to {
            return;
        }

        let totals = &self.budget.pool(pool).by_class;
        let resize = |SizeClass(class), from, to| {
            self.by_class[pool as usize][class].resize(from, to, &totals[class], self.block_bytes);
        };
        if from_class == to_class {
            resize(to_class, from, to);
        } else {
            resize(to_class, 0, to);
            resize(from_class, from, 0);
        }
    }

    /// Records a change of what one connection holds without a grant.
    pub(crate) fn resize_ungranted(&self, (from_class, from): (SizeClass, usize), (to_class, to): (SizeClass, usize)) {
        let resize = |SizeClass(class), from, to| {
            self.ungranted_by_class[class].resize(from, to, &self.budget.ungranted_by_class[class], self.block_bytes);
        };
        resize(to_class, 0, to);
        resize(from_class, from, 0);
    }

    /// Makes the member's totals exact, as far as this thread is concerned.
    pub(crate) fn publish(&self) {
        let publish = |parts: &[Part], totals: &[AtomicUsize]| {
            parts.iter().zip(totals).for_each(|(part, total)| part.publish(total));
        };
        publish(&self.by_purpose, &*self.budget.held);
        publish(&self.ungranted_by_class, &*self.budget.ungranted_by_class);
        for (pool, parts) in Pool::ALL.into_iter().zip(&self.by_class) {
            publish(parts, &*self.budget.pool(pool).by_class);
        }
    }
}

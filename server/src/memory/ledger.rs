//! What the connections of one thread hold.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::budget::{Budget, Holdings, Purpose};

/// A thread updates the member's total once its own has changed by this much.
const UNREPORTED_BYTES_MAX: usize = 64 * 1024;

/// [`Holdings`] that change.
#[derive(Default)]
pub(super) struct Counts([Cell<usize>; 5]);

impl Counts {
    pub(super) fn get(&self) -> Holdings {
        self.0.each_ref().map(Cell::get)
    }

    /// Records that one item has changed its size, and returns the new total of its purpose.
    #[inline]
    pub(super) fn resize(&self, purpose: Purpose, from: usize, to: usize) -> usize {
        let total = &self.0[purpose as usize];
        total.set(total.get() + to - from);
        total.get()
    }
}

pub(super) struct Ledger {
    pub(super) budget: Arc<Budget>,
    pub(super) held: Counts,
    /// What this thread has added to the member's totals.
    reported: Counts,
}

impl Ledger {
    pub(super) fn new(budget: Arc<Budget>) -> Self {
        Self { budget, held: Counts::default(), reported: Counts::default() }
    }

    /// Records that one item has changed its size.
    #[inline]
    pub(super) fn resize(&self, purpose: Purpose, from: usize, to: usize) {
        let total = self.held.resize(purpose, from, to);
        let reported = &self.reported.0[purpose as usize];
        if total.abs_diff(reported.get()) < UNREPORTED_BYTES_MAX {
            return;
        }

        // If this thread's total has shrunk, the wrapping addition lowers the member's.
        self.budget.held[purpose as usize].fetch_add(total.wrapping_sub(reported.replace(total)), Relaxed);
        if to < from {
            self.budget.changed.notify_waiters();
        }
    }
}

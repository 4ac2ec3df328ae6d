//! What the connections of one thread hold.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::budget::{Budget, Holdings, Pool, Purpose};
use super::waiting_line::SizeClass;

/// A thread updates the member's total once its own has changed by this much.
const UNREPORTED_BYTES_MAX: usize = 64 * 1024;

/// [`Holdings`] that change.
#[derive(Default)]
pub(super) struct Counts([Cell<usize>; 5]);

impl Counts {
    #[inline]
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
    /// The grants of each [`Pool`], by the class of all that their connection holds of it.
    by_holding: [[Cell<usize>; SizeClass::COUNT]; 2],
}

impl Ledger {
    pub(super) fn new(budget: Arc<Budget>) -> Self {
        Self { budget, held: Counts::default(), reported: Counts::default(), by_holding: Default::default() }
    }

    /// What those connections hold of a pool whose holdings are in this class or a larger one.
    pub(super) fn granted_from(&self, pool: Pool, class: SizeClass) -> usize {
        self.by_holding[pool as usize][class.0..].iter().map(Cell::get).sum()
    }

    /// Records that one connection's holding of a pool has changed.
    #[inline]
    pub(super) fn resize_holding(&self, pool: Pool, from: usize, to: usize) {
        let totals = &self.by_holding[pool as usize];
        totals[SizeClass::of(from).0].update(|total| total - from);
        totals[SizeClass::of(to).0].update(|total| total + to);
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

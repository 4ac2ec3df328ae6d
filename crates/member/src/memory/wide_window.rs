//! Limits how many connections may send large requests without a grant at the same time.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Budget;

/// No further connection gets a wide window once all wide windows add up to the free memory for calls divided by this
/// number. Grants may take half of that memory, and waiting calls need most of the rest.
const FREE_BYTES_PER_WINDOW_BYTE: usize = 8;

/// The permission of one connection to have a wide flow-control window, until it is dropped. It is no
/// [`Charge`](super::Charge), because most clients never fill the window, and must not be rejected or evicted for it.
pub struct WideWindow {
    budget: Arc<Budget>,
    bytes: usize,
}

impl WideWindow {
    pub(super) fn try_new(budget: &Arc<Budget>, bytes: usize) -> Option<Self> {
        let free_bytes = budget.capacity().saturating_sub(budget.call_bytes());
        let has_room = |wide_bytes: usize| bytes <= free_bytes && wide_bytes < free_bytes / FREE_BYTES_PER_WINDOW_BYTE;
        let widened = |wide_bytes: usize| has_room(wide_bytes).then_some(wide_bytes + bytes);
        budget.wide_window_bytes.fetch_update(Relaxed, Relaxed, widened).ok()?;
        Some(Self { budget: Arc::clone(budget), bytes })
    }
}

impl Drop for WideWindow {
    fn drop(&mut self) {
        self.budget.wide_window_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

//! Adds up the [buffered bytes](super::buffered_bytes) of all connections, for each connection thread and for the whole
//! member.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A thread updates the member's total once its own has changed by this much. So threads that serve short calls do not
/// write to shared memory.
const UNREPORTED_BYTES_MAX: usize = 256 * 1024;

/// The memory that unread replies and unanswered requests take, on all client connections of the member.
pub struct MemberTotal {
    bytes: AtomicUsize,
    bytes_max: usize,
}

impl MemberTotal {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes: AtomicUsize::new(0), bytes_max })
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }
}

/// The bytes that all connections of one thread buffer.
pub struct ThreadTotal {
    bytes: Cell<usize>,
    /// The memory that these bytes need, with their copies.
    memory_bytes: Cell<usize>,
    /// What this thread has added to the member's total.
    reported_bytes: Cell<usize>,
    pub(super) member: Arc<MemberTotal>,
}

impl ThreadTotal {
    pub fn new(member: &Arc<MemberTotal>) -> Rc<Self> {
        Rc::new(Self {
            bytes: Cell::new(0),
            memory_bytes: Cell::new(0),
            reported_bytes: Cell::new(0),
            member: Arc::clone(member),
        })
    }

    /// The only thread of a member with unlimited memory.
    #[cfg(test)]
    pub fn alone() -> Rc<Self> {
        Self::new(&MemberTotal::new(usize::MAX))
    }

    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Records that a buffer, which needs memory for `copies` of its bytes, has changed its size.
    pub(super) fn resize(&self, from: usize, to: usize, copies: usize) {
        self.bytes.set(self.bytes.get() + to - from);
        let bytes = self.memory_bytes.get() + to * copies - from * copies;
        self.memory_bytes.set(bytes);

        if bytes.abs_diff(self.reported_bytes.get()) >= UNREPORTED_BYTES_MAX {
            // If this thread's total has shrunk, the wrapping addition lowers the member's.
            let change = bytes.wrapping_sub(self.reported_bytes.replace(bytes));
            self.member.bytes.fetch_add(change, Ordering::Relaxed);
        }
    }
}

//! What tests of a whole member may do with the core's locks. Only debug builds have it.

use std::time::Duration;

use super::{Core, Locks};

/// The most CPU time that any thread has spent while holding each of these locks.
pub struct LongestHolds {
    pub raft: Duration,
    pub machine: Duration,
}

impl Locks {
    pub fn longest_holds(&self) -> LongestHolds {
        LongestHolds { raft: self.raft.held_longest(), machine: self.machine.held_longest() }
    }
}

impl Core {
    /// Keeps the member from applying entries until the result is called.
    pub fn pause_applying(&self) -> impl FnOnce() {
        let applying = self.locks.applying.lock();
        || {
            drop(applying);
            self.clock.apply_wanted.set();
        }
    }
}

//! Wakes the tasks that send responses, a limited number in each round of the thread.
//!
//! A thread runs its tasks in the order in which they were woken. If one event woke thousands of streams at once, every
//! other call of the thread would wait for all of them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::task::Waker;

/// So many streams take a few milliseconds, and their responses still share their connections' system calls.
pub(super) const WAKEUPS_PER_ROUND: usize = 256;

pub(super) struct Wakeups {
    left_in_round: Cell<usize>,
    waiting: RefCell<VecDeque<Waker>>,
    /// Wakes the hub's task, which begins each round.
    wake_hub: Box<dyn Fn()>,
}

impl Wakeups {
    pub(super) fn new(wake_hub: impl Fn() + 'static) -> Self {
        Self { left_in_round: Cell::new(WAKEUPS_PER_ROUND), waiting: RefCell::default(), wake_hub: Box::new(wake_hub) }
    }

    /// Wakes a stream in this round if it has room, and otherwise in a later one.
    pub(super) fn wake(&self, stream: Waker) {
        if let Some(left) = self.left_in_round.get().checked_sub(1) {
            self.left_in_round.set(left);
            return stream.wake();
        }

        let mut waiting = self.waiting.borrow_mut();
        if waiting.is_empty() {
            (self.wake_hub)();
        }
        waiting.push_back(stream);
    }

    pub(super) fn begin_round(&self) {
        let mut waiting = self.waiting.borrow_mut();
        let woken = waiting.len().min(WAKEUPS_PER_ROUND);
        waiting.drain(..woken).for_each(Waker::wake);
        self.left_in_round.set(WAKEUPS_PER_ROUND - woken);
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }
}

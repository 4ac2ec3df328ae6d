//! Tells the thread that proposals or reads were gathered.

use std::cell::Cell;
use std::task::{Context, Poll, Waker};

#[derive(Default)]
pub struct FlushSignal {
    is_set: Cell<bool>,
    waker: Cell<Option<Waker>>,
}

impl FlushSignal {
    pub fn set(&self) {
        self.is_set.set(true);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Clears the signal. Ready at the end of the turn in which it was first set: tasks that are already awake run
    /// first.
    pub fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        if self.is_set.take() {
            return Poll::Ready(());
        }
        self.waker.set(Some(context.waker().clone()));
        Poll::Pending
    }
}

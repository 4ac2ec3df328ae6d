//! A bounded queue between a background task and the consumer of its answers, so that a slow consumer uses a limited
//! amount of memory. Each item has a *weight*. The task chooses the limit for the total weight, and stops adding items
//! when [`Buffer::is_full`] says that the limit is reached.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// A queue with one task that fills it and one consumer.
pub struct Buffer<T>(Arc<Mutex<BufferState<T>>>);

struct BufferState<T> {
    items: VecDeque<(T, usize)>,
    weight: usize,
    waker: Option<Waker>,
    is_closed: bool,
    /// The producer stopped because the queue was full, and waits until it is empty.
    is_parked: bool,
    /// How many [`DeliveryBlock`]s exist. The consumer gets no item until all are dropped.
    delivery_blocks: usize,
}

impl<T> BufferState<T> {
    fn is_full(&self, limit: usize) -> bool {
        self.weight >= limit || self.is_closed
    }
}

impl<T> Clone for Buffer<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Buffer<T> {
    pub fn new() -> Self {
        let state = BufferState {
            items: VecDeque::new(),
            weight: 0,
            waker: None,
            is_closed: false,
            is_parked: false,
            delivery_blocks: 0,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Adds an item, unless the queue is closed.
    pub fn push(&self, item: T, weight: usize) {
        let waker = {
            let mut state = self.0.lock();
            if state.is_closed {
                return;
            }
            state.weight += weight;
            state.items.push_back((item, weight));
            state.waker.take()
        };
        wake(waker);
    }

    /// Whether the producer must stop, because the queue's weight has reached `limit` or the queue is closed.
    pub fn is_full(&self, limit: usize) -> bool {
        self.0.lock().is_full(limit)
    }

    pub fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }

    /// Returns whether the queue is full, and if so, marks the producer as parked. The consumer then learns from
    /// [`Taken::was_parked`] when it has emptied the queue and must resume the producer.
    pub fn park_if_full(&self, limit: usize) -> bool {
        let mut state = self.0.lock();
        state.is_parked = state.is_full(limit);
        state.is_parked
    }

    /// Adds an item of weight 0. It replaces the newest item if that also has weight 0 and `replaces` returns true for
    /// it. While there are more than `limit` items, items of weight 0 are dropped from the front.
    pub fn push_newest(&self, item: T, limit: usize, replaces: impl FnOnce(&T) -> bool) {
        let waker = {
            let mut state = self.0.lock();
            if state.is_closed {
                return;
            }
            if state.items.back().is_some_and(|(last, weight)| *weight == 0 && replaces(last)) {
                state.items.pop_back();
            }
            state.items.push_back((item, 0));
            while state.items.len() > limit && state.items.front().is_some_and(|(_, weight)| *weight == 0) {
                state.items.pop_front();
            }
            state.waker.take()
        };
        wake(waker);
    }

    /// Adds a final item, regardless of limits, and closes the queue.
    pub fn finish(&self, item: T) {
        let waker = {
            let mut state = self.0.lock();
            if !state.is_closed {
                state.items.push_back((item, 0));
                state.is_closed = true;
            }
            state.waker.take()
        };
        wake(waker);
    }

    /// Discards all waiting items, adds a final item, and closes the queue.
    pub fn abort(&self, item: T) {
        let waker = {
            let mut state = self.0.lock();
            state.items = VecDeque::from([(item, 0)]);
            state.weight = 0;
            state.is_closed = true;
            state.waker.take()
        };
        wake(waker);
    }

    /// Blocks the delivery of items to the consumer until the result is dropped.
    pub fn block_delivery(&self) -> DeliveryBlock<T> {
        self.0.lock().delivery_blocks += 1;
        DeliveryBlock(self.clone())
    }

    /// Closes the queue without a further item.
    pub fn close(&self) {
        let waker = {
            let mut state = self.0.lock();
            state.is_closed = true;
            state.waker.take()
        };
        wake(waker);
    }

    /// Takes the oldest item.
    pub fn poll_take(&self, context: &mut Context<'_>) -> Poll<Option<Taken<T>>> {
        let mut state = self.0.lock();
        let is_blocked = state.delivery_blocks > 0;
        match if is_blocked { None } else { state.items.pop_front() } {
            Some((item, weight)) => {
                state.weight -= weight;
                let was_parked = state.items.is_empty() && std::mem::take(&mut state.is_parked);
                Poll::Ready(Some(Taken { item, was_parked }))
            }
            None if state.is_closed && !is_blocked => Poll::Ready(None),
            None => {
                state.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// Blocks the delivery of a [`Buffer`]'s items to its consumer until this value is dropped.
pub struct DeliveryBlock<T>(Buffer<T>);

impl<T> Drop for DeliveryBlock<T> {
    fn drop(&mut self) {
        let waker = {
            let mut state = self.0.0.lock();
            state.delivery_blocks -= 1;
            state.waker.take()
        };
        wake(waker);
    }
}

/// An item taken from the queue.
pub struct Taken<T> {
    pub item: T,
    /// Whether the producer was parked and this item was the last in the queue. The consumer must then resume the
    /// producer.
    pub was_parked: bool,
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

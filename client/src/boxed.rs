//! A boxed stream that is `Sync`, which the crate's public stream types wrap.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_util::stream::{BoxStream, StreamExt as _};
use parking_lot::Mutex;

/// A [`BoxStream`] that is `Sync`, so that a task may borrow the value that holds it. The mutex is never locked; it
/// only provides `Sync`.
pub struct SyncStream<T>(Mutex<BoxStream<'static, T>>);

impl<T> SyncStream<T> {
    pub fn new(stream: impl Stream<Item = T> + Send + 'static) -> Self {
        Self(Mutex::new(stream.boxed()))
    }
}

impl<T> Stream for SyncStream<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.get_mut().poll_next_unpin(context)
    }
}

//! Batches writes until the end of a task's turn. h2 passes every DATA frame above a few hundred bytes to the system on
//! its own; batched here, all frames of a turn go out in one system call (measured: this doubles the throughput of
//! small replies).
//!
//! This module owns no socket and takes no lock: client and server share their sockets in different ways.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::AsyncWrite;

/// Buffered bytes above which a writer must wait for the socket.
pub const GATHERED_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of slices in one system call; the rest goes into the next call.
const SEND_SLICES_MAX: usize = 64;

thread_local! {
    /// The connections of a thread pass one buffer on, so that an idle connection keeps nothing of its last burst.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Buffered writes, in order: small ones copied into one buffer, large ones shared.
#[derive(Debug, Default)]
pub struct GatheredWrites {
    /// Small pieces, copied, in order.
    copied: Vec<u8>,
    /// Large pieces, each with the length of `copied` that goes before it.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
    /// Bytes already sent, of `copied` and `shared` together.
    sent: usize,
    /// Whether the stream may still buffer bytes that were written to it, as TLS does.
    unflushed: bool,
}

impl GatheredWrites {
    /// Buffers a copy of `bytes`.
    #[inline]
    pub fn copy(&mut self, bytes: &[u8]) {
        if self.copied.capacity() == 0 {
            self.copied = SPARE.take();
        }
        self.copied.extend_from_slice(bytes);
    }

    /// Buffers `piece` without copying it.
    pub fn share(&mut self, piece: Bytes) {
        self.shared_bytes += piece.len();
        self.shared.push((self.copied.len(), piece));
    }

    /// Bytes buffered since the buffer was last empty, including those already sent.
    fn waiting_bytes(&self) -> usize {
        self.copied.len() + self.shared_bytes
    }

    /// Ready if there is room in the buffer; sends first if the buffer is full.
    ///
    /// # Errors
    /// I/O errors of the stream.
    pub fn poll_room<S>(&mut self, stream: &mut S, context: &mut Context<'_>) -> Poll<io::Result<()>>
    where
        S: AsyncWrite + Unpin,
    {
        if self.waiting_bytes() >= GATHERED_BYTES_MAX { self.poll_send(stream, context) } else { Poll::Ready(Ok(())) }
    }

    /// Sends all buffered bytes. Pending while the stream accepts no more; the next call continues with the rest.
    ///
    /// # Errors
    /// I/O errors of the stream.
    pub fn poll_send<S>(&mut self, stream: &mut S, context: &mut Context<'_>) -> Poll<io::Result<()>>
    where
        S: AsyncWrite + Unpin,
    {
        while self.sent < self.waiting_bytes() {
            let count = ready!(match self.shared.is_empty() {
                true => Pin::new(&mut *stream).poll_write(context, &self.copied[self.sent..]),
                false => {
                    let mut slices = [io::IoSlice::new(&[]); SEND_SLICES_MAX];
                    let used = slices_from(&self.copied, &self.shared, self.sent, &mut slices);
                    Pin::new(&mut *stream).poll_write_vectored(context, &slices[..used])
                }
            })?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.sent += count;
            self.unflushed = true;
        }
        self.copied.clear();
        self.shared.clear();
        self.shared_bytes = 0;
        self.sent = 0;
        if self.copied.capacity() > 0 {
            self.copied.shrink_to(2 * GATHERED_BYTES_MAX);
            SPARE.set(std::mem::take(&mut self.copied));
        }
        if self.unflushed {
            ready!(Pin::new(stream).poll_flush(context))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }
}

/// Fills `slices` with the bytes to send after the first `sent`, as far as they fit, and returns how many slices are
/// used.
fn slices_from<'a>(
    copied: &'a [u8],
    shared: &'a [(usize, Bytes)],
    sent: usize,
    slices: &mut [io::IoSlice<'a>],
) -> usize {
    let mut skip = sent;
    let mut used = 0;
    let mut from = 0;
    let mut add = |bytes: &'a [u8]| {
        if skip >= bytes.len() {
            skip -= bytes.len();
        } else if used < slices.len() {
            slices[used] = io::IoSlice::new(&bytes[skip..]);
            skip = 0;
            used += 1;
        }
    };
    for (position, piece) in shared {
        add(&copied[from..*position]);
        add(piece);
        from = *position;
    }
    add(&copied[from..]);
    used
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// The bytes go out in order, each once, no matter how few each call sends.
        #[test]
        fn everything_is_sent_in_order(
            parts in proptest::collection::vec((any::<bool>(), 0..50usize), 0..12),
            pieces in proptest::collection::vec(1..70usize, 1..10),
            slices_max in 1..5usize,
        ) {
            let mut copied = Vec::new();
            let mut shared = Vec::new();
            let mut whole = Vec::new();
            for (is_shared, length) in parts {
                let bytes: Vec<u8> = (whole.len()..whole.len() + length).map(|byte| byte as u8).collect();
                whole.extend_from_slice(&bytes);
                match is_shared {
                    true => shared.push((copied.len(), Bytes::from(bytes))),
                    false => copied.extend_from_slice(&bytes),
                }
            }
            let mut sent = Vec::new();
            for piece in pieces.iter().cycle() {
                let mut slices = vec![io::IoSlice::new(&[]); slices_max];
                let used = slices_from(&copied, &shared, sent.len(), &mut slices);
                prop_assert_eq!(used == 0, sent.len() == whole.len());
                if used == 0 {
                    break;
                }
                let next: Vec<u8> = slices[..used].iter().flat_map(|slice| slice.iter().copied()).collect();
                sent.extend_from_slice(&next[..next.len().min(*piece)]);
            }
            prop_assert_eq!(sent, whole);
        }
    }
}

//! Counts the memory of large watch responses, for all connection threads together. One deletion can have the whole
//! store as its previous values, and watchers on every thread may ask for them at once.

use bytes::Bytes;
use tokio::sync::watch;

/// Counts the bytes that large watch responses currently take in this member.
#[derive(Clone, Default)]
pub(super) struct LargeMemory(watch::Sender<usize>);

impl LargeMemory {
    /// Begins to count the memory of one watch response, at zero bytes.
    pub(super) fn reserve(&self) -> Reservation {
        Reservation { memory: self.clone(), bytes: 0 }
    }

    pub(super) fn reserved_bytes(&self) -> usize {
        *self.0.borrow()
    }

    /// Returns a channel that signals whenever a large watch response frees its memory.
    pub(super) fn releases(&self) -> watch::Receiver<usize> {
        self.0.subscribe()
    }
}

/// The memory that is counted for one large watch response, until this value is dropped.
pub(super) struct Reservation {
    memory: LargeMemory,
    bytes: usize,
}

impl Reservation {
    /// Grows to `bytes`, and returns true, if all reservations then stay within `total_max`. Otherwise it releases its
    /// memory in the same step, so that of two responses that grow against each other, one can finish.
    pub(super) fn grow_or_release(&mut self, bytes: usize, total_max: usize) -> bool {
        self.memory.0.send_if_modified(|total| {
            let (before, others) = (self.bytes, *total - self.bytes);
            self.bytes = if bytes <= total_max.saturating_sub(others) { bytes } else { 0 };
            *total = others + self.bytes;
            self.bytes < before
        });
        self.bytes == bytes
    }

    /// Attaches the reservation to `piece`, so that the memory counts until the piece and its clones are dropped.
    pub(super) fn tie_to(self, piece: Bytes) -> Bytes {
        Bytes::from_owner(ReservedPiece { piece, _reservation: self })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.memory.0.send_modify(|total| *total -= self.bytes);
        }
    }
}

struct ReservedPiece {
    piece: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedPiece {
    fn as_ref(&self) -> &[u8] {
        &self.piece
    }
}

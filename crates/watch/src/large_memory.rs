//! Counts the memory of large watch responses, for all connection threads together. One deletion can have the whole
//! store as its previous values, and watchers on every thread may ask for them at once.

use bytes::Bytes;
use tokio::sync::watch;

/// The bytes of all [`Reservation`]s of a member.
#[derive(Clone, Default)]
pub(super) struct LargeMemory(watch::Sender<usize>);

impl LargeMemory {
    /// A reservation of no bytes.
    pub(super) fn reserve(&self) -> Reservation {
        Reservation { memory: self.clone(), bytes: 0 }
    }

    pub(super) fn reserved_bytes(&self) -> usize {
        *self.0.borrow()
    }

    /// A receiver that counts as changed whenever memory was released.
    pub(super) fn releases(&self) -> watch::Receiver<usize> {
        self.0.subscribe()
    }
}

/// The memory of one response. It is released when dropped.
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

    /// Returns the same bytes. The reservation lasts until they and all their clones are dropped.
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

//! Response bytes as handed to h2. The socket below h2 only gets slices; a large payload is also left here for
//! [`super::socket`], which can then keep a reference instead of copying it. This module never decides what is
//! sent, nor when.

use std::cell::RefCell;
use std::io::IoSlice;
use std::rc::Rc;

use bytes::{Buf, Bytes};
use kvorum_admission::{Account, Charge, Purpose};

/// Smaller payloads are copied: that is cheaper than one more segment in the system call.
const SHARED_BYTES_MIN: usize = 4 * 1024;

thread_local! {
    /// The payload that h2 read last, which is the one it writes next, and the size that it had at first.
    static OFFERED: RefCell<(Bytes, usize)> = const { RefCell::new((Bytes::new(), 0)) };
}

/// Part of a reply. All its bytes count for its connection until the last is sent, because they are freed together.
pub struct Payload {
    bytes: Bytes,
    held: Charge,
}

impl Payload {
    pub fn new(bytes: Bytes, account: &Rc<Account>) -> Self {
        Self { held: account.charge(Purpose::Transfer, bytes.len()), bytes }
    }

    /// Splits off the first bytes.
    pub fn split_to(&mut self, count: usize) -> Self {
        Self::new(self.bytes.split_to(count), self.held.account())
    }

    /// The bytes, and what counts them.
    pub fn into_parts(self) -> (Bytes, Charge) {
        (self.bytes, self.held)
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    #[inline(always)]
    fn offer(&self) {
        if self.bytes.len() >= SHARED_BYTES_MIN {
            OFFERED.set((self.bytes.clone(), self.held.bytes()));
        }
    }
}

impl Buf for Payload {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        self.offer();
        &self.bytes
    }

    fn chunks_vectored<'a>(&'a self, target: &mut [IoSlice<'a>]) -> usize {
        self.offer();
        self.bytes.chunks_vectored(target)
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.held.account().record_moved(count);
    }

    fn copy_to_bytes(&mut self, length: usize) -> Bytes {
        self.held.account().record_moved(length);
        self.bytes.copy_to_bytes(length)
    }
}

/// Returns `bytes` without copying them if they are part of the payload that h2 read last. `None` otherwise, or if
/// there are too few. The last piece of a payload comes with the payload's size, because it keeps all of that
/// allocated.
#[inline]
pub fn claim(bytes: &[u8]) -> Option<(Bytes, usize)> {
    if bytes.len() < SHARED_BYTES_MIN {
        return None;
    }
    let (offered, payload_bytes) = OFFERED.take();
    let outer = offered.as_ptr_range();
    let inner = bytes.as_ptr_range();
    let kept_bytes = if outer.end.addr() < inner.end.addr() + SHARED_BYTES_MIN { payload_bytes } else { 0 };
    (outer.start <= inner.start && inner.end <= outer.end).then(|| (offered.slice_ref(bytes), kept_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_piece_is_claimed_once_and_only_by_its_own_bytes() {
        let piece = Bytes::from(vec![7; 3 * SHARED_BYTES_MIN]);
        let mut payload = Payload::new(piece.clone(), &crate::test_account::open());
        payload.advance(10);
        let slice = &payload.chunk()[..SHARED_BYTES_MIN];
        assert_eq!(claim(&[7; SHARED_BYTES_MIN]), None);
        assert_eq!(claim(slice), None, "an offer can be claimed only once");
        let slice = &payload.chunk()[..SHARED_BYTES_MIN];
        let (claimed, kept_bytes) = claim(slice).expect("the payload was just offered");
        assert_eq!(claimed.as_ptr(), piece[10..].as_ptr());
        assert_eq!((claimed.len(), kept_bytes), (SHARED_BYTES_MIN, 0));
        assert_eq!(claim(&payload.chunk()[..10]), None, "too small");
    }
}

//! Collects the keys of a range reply in wire format, or only adds up their length.

use crate::keyspace::key_value::{KeyValueParts, frame_len, put_frame, put_varint};

/// Up to this size, the buffer of a reply grows by doubling, like any `Vec`.
const SMALL_REPLY_BYTES: usize = 4 * 1024;

/// The capacity that the buffer jumps to when it grows beyond `SMALL_REPLY_BYTES`.
const LARGE_REPLY_BYTES: usize = 64 * 1024;

/// Maximum length of the tag and length before a value.
const FRAME_BYTES_MAX: usize = 11;

#[derive(Clone)]
pub(super) struct EncodedKeys {
    /// The protobuf field of the response that contains the keys.
    field: u8,
    bytes: Vec<u8>,
    taken_bytes: usize,
    /// The length of the part of the reply that [`Self::take`] returned last.
    last_piece_bytes: usize,
    /// The length of the value that was added last.
    last_value_bytes: usize,
    /// The encoded length of the keys that were not taken. `None` until `switch_to_counting`, after which keys are
    /// only measured and not copied.
    counted_bytes: Option<usize>,
}

impl EncodedKeys {
    pub(super) fn new(field: u8) -> Self {
        Self { field, bytes: Vec::new(), taken_bytes: 0, last_piece_bytes: 0, last_value_bytes: 0, counted_bytes: None }
    }

    /// Adds an encoded `KeyValue`.
    #[inline(always)]
    pub(super) fn add(&mut self, value: &[u8]) {
        if let Some(counted) = &mut self.counted_bytes {
            *counted += frame_len(value.len());
            return;
        }
        self.last_value_bytes = value.len();
        self.reserve(value.len());
        put_frame(self.field, value, &mut self.bytes);
    }

    /// Counts an encoded `KeyValue` of which only the length is known. Only after [`Self::switch_to_counting`].
    pub(super) fn add_length(&mut self, length: usize) {
        *self.counted_bytes.as_mut().expect("keys are only counted") += frame_len(length);
    }

    pub(super) fn add_parts(&mut self, parts: &KeyValueParts<'_>) {
        let length = parts.encoded_len();
        if let Some(counted) = &mut self.counted_bytes {
            *counted += frame_len(length);
            return;
        }
        self.reserve(length);
        self.bytes.push(self.field << 3 | 2);
        put_varint(length as u64, &mut self.bytes);
        parts.encode(&mut self.bytes);
    }

    /// Makes room for a value. A reply that has outgrown `SMALL_REPLY_BYTES` will probably grow further, so it gets
    /// `LARGE_REPLY_BYTES` at once, instead of being reallocated and copied several times.
    #[inline]
    fn reserve(&mut self, value_bytes: usize) {
        let (length, needed) = (self.bytes.len(), value_bytes + FRAME_BYTES_MAX);
        if length + needed <= self.bytes.capacity() {
            return;
        }

        if length == 0 {
            // This piece will be about as large as the last one.
            self.bytes.reserve(needed.max(self.last_piece_bytes + self.last_piece_bytes / 8));
        } else if (SMALL_REPLY_BYTES..LARGE_REPLY_BYTES).contains(&length) {
            self.bytes.reserve(LARGE_REPLY_BYTES + needed - length);
        }
    }

    /// Makes room for `count` values like the last one, but only until they have reached `bytes_max`. Otherwise a long
    /// reply would be copied each time that its buffer doubles.
    pub(super) fn expect_values(&mut self, count: usize, bytes_max: usize) {
        let frame_bytes = self.last_value_bytes + FRAME_BYTES_MAX;
        if self.counted_bytes.is_none() && self.bytes.len() + frame_bytes > self.bytes.capacity() {
            self.reserve(self.last_value_bytes);
            self.bytes.reserve(frame_bytes * count.min(bytes_max.div_ceil(frame_bytes)));
        }
    }

    /// Bytes that are encoded but not taken yet.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Total number of bytes encoded so far.
    pub(super) fn encoded_bytes(&self) -> usize {
        self.taken_bytes + self.bytes.len()
    }

    /// Leaves no buffer behind, because the reply may now wait for its client for a long time.
    pub(super) fn take(&mut self) -> Vec<u8> {
        self.taken_bytes += self.bytes.len();
        self.last_piece_bytes = self.bytes.len();
        std::mem::take(&mut self.bytes)
    }

    /// Discards the encoded bytes that were not taken. Keys that are added afterwards are only measured, not copied.
    pub(super) fn switch_to_counting(&mut self) {
        if self.counted_bytes.is_none() {
            self.taken_bytes += self.bytes.len();
            self.counted_bytes = Some(self.bytes.len());
            self.bytes = Vec::new();
        }
    }

    pub(super) fn counted_bytes(&self) -> Option<usize> {
        self.counted_bytes
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_buffer_is_kept_between_pieces() {
        let mut keys = EncodedKeys::new(2);
        keys.add(&[0; 10_000]);
        assert_eq!((keys.take().len(), keys.bytes.capacity()), (10_003, 0));

        keys.add(&[0; 10]);
        assert!(keys.bytes.capacity() >= 10_003, "the next piece need not grow");
    }
}

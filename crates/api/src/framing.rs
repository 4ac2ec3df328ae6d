//! gRPC's framing: the five-byte header of every message, and the percent-encoding of status texts. Messages are
//! neither decoded nor checked here; the receiver decides what it accepts.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};
use prost::Message;

/// The length of a message's header, which has the compression flag and the length of the message.
pub const HEAD_BYTES: usize = 5;

/// About 292 years.
const GO_DURATION_MAX: Duration = Duration::from_nanos(i64::MAX.unsigned_abs());

/// The header of an uncompressed message.
///
/// # Panics
/// When the message has 4 GiB or more, which no peer accepts.
#[must_use]
#[inline]
pub fn head(message_bytes: usize) -> [u8; HEAD_BYTES] {
    let [a, b, c, d] = u32::try_from(message_bytes).expect("a message is smaller than 4 GiB").to_be_bytes();
    [0, a, b, c, d]
}

/// The compression flag and the length of the message that begins here; None if its header is incomplete.
#[must_use]
#[inline]
pub fn parse_head(bytes: &[u8]) -> Option<(u8, usize)> {
    let [flag, length @ ..] = *bytes.first_chunk::<HEAD_BYTES>()?;
    Some((flag, u32::from_be_bytes(length) as usize))
}

/// Parses the header `grpc-timeout`: at most eight digits and a unit.
#[must_use]
pub fn parse_timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let count: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => GO_DURATION_MAX.min(Duration::from_secs(count * 3600)),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

/// Encodes a message with its header.
#[must_use]
pub fn frame_of(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = Vec::with_capacity(HEAD_BYTES + length);
    frame.extend_from_slice(&head(length));
    message.encode_raw(&mut frame);
    frame.into()
}

/// Extracts messages from bytes that arrive in pieces. Never allocates space ahead of what has arrived, except in
/// [`Self::reserve`].
#[derive(Debug, Default)]
pub struct Unframer {
    /// A piece that arrived while nothing was waiting: its messages are returned without a copy.
    piece: Bytes,
    gathered: BytesMut,
}

impl Unframer {
    /// Adds a piece. To avoid copies, take all complete messages before adding the next one.
    pub fn push(&mut self, piece: Bytes) {
        if self.is_empty() {
            self.piece = piece;
            return;
        }
        self.gathered.extend_from_slice(&std::mem::take(&mut self.piece));
        self.gathered.extend_from_slice(&piece);
    }

    /// The compression flag and length of the next message, once its header has arrived.
    #[must_use]
    pub fn head(&self) -> Option<(u8, usize)> {
        parse_head(self.waiting())
    }

    /// The message that [`Self::take`] would return.
    #[must_use]
    pub fn peek(&self) -> Option<&[u8]> {
        self.waiting().get(HEAD_BYTES..)?.get(..self.head()?.1)
    }

    fn waiting(&self) -> &[u8] {
        if self.piece.is_empty() { &self.gathered } else { &self.piece }
    }

    /// The next message without its header, once it has arrived completely.
    #[must_use]
    pub fn take(&mut self) -> Option<Bytes> {
        let (_, length) = self.head()?;
        if self.waiting_bytes() - HEAD_BYTES < length {
            return None;
        }
        if self.piece.is_empty() {
            self.gathered.advance(HEAD_BYTES);
            // An empty rest would keep the message's memory for as long as the stream lasts.
            let is_last = self.gathered.len() == length;
            let message = if is_last { std::mem::take(&mut self.gathered) } else { self.gathered.split_to(length) };
            return Some(message.freeze());
        }
        self.piece.advance(HEAD_BYTES);
        Some(self.piece.split_to(length))
    }

    /// Reserves space for this many more bytes of a message that has begun, so that it is not moved as it grows.
    pub fn reserve(&mut self, bytes: usize) {
        self.gathered.reserve(self.piece.len() + bytes);
    }

    /// The number of bytes that have arrived and were not taken.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.piece.len() + self.gathered.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting_bytes() == 0
    }
}

/// Encodes a status text for `grpc-message`: printable ASCII except `%` stays; the rest is percent-encoded UTF-8.
#[must_use]
pub fn percent_encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(text, ESCAPED).collect()
}

/// Decodes a status text from `grpc-message`. Invalid escapes stay as they are.
#[must_use]
pub fn percent_decoded(bytes: &[u8]) -> String {
    percent_decode(bytes).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_any_cut() {
        let messages = [&b"first"[..], b"", b"third message"];
        let whole: Vec<u8> = messages.iter().flat_map(|message| [&head(message.len()), *message].concat()).collect();
        for size in 1..=whole.len() {
            let mut unframer = Unframer::default();
            let mut seen = Vec::new();
            for piece in whole.chunks(size) {
                unframer.push(Bytes::copy_from_slice(piece));
                seen.extend(std::iter::from_fn(|| unframer.take()));
            }
            assert_eq!(seen, messages, "pieces of {size}");
            assert!(unframer.is_empty());
        }
        // All pieces first, the messages after.
        let mut unframer = Unframer::default();
        whole.chunks(3).for_each(|piece| unframer.push(Bytes::copy_from_slice(piece)));
        assert_eq!(std::iter::from_fn(|| unframer.take()).collect::<Vec<_>>(), messages);
    }

    #[test]
    fn a_header_has_the_flag_and_length() {
        let request = crate::etcdserverpb::PutRequest { key: "key".into(), ..Default::default() };
        let mut unframer = Unframer::default();
        unframer.push(frame_of(&request).slice(..HEAD_BYTES));
        assert_eq!((unframer.head(), unframer.take()), (Some((0, 5)), None));
        unframer.push(frame_of(&request).slice(HEAD_BYTES..));
        assert_eq!(unframer.take().map(|message| Message::decode(message)), Some(Ok(request)));
    }

    #[test]
    fn texts_of_statuses() {
        assert_eq!(percent_encoded("etcdserver: key is not provided"), "etcdserver: key is not provided");
        assert_eq!(percent_encoded("50% ü\n"), "50%25 %C3%BC%0A");
        assert_eq!(percent_decoded(b"50%25 %C3%bc%0A"), "50% ü\n");
        assert_eq!(percent_decoded(b"a%20b%2"), "a b%2");
        assert_eq!(percent_decoded("100%, %é".as_bytes()), "100%, %é");
    }
}

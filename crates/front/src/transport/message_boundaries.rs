//! Finds where the messages of a gRPC stream end, in whatever pieces the stream's bytes come.

use kvorum_api::framing::HEAD_BYTES;

/// HTTP/2's default for the largest DATA frame.
const FRAME_BYTES: usize = 16 * 1024;

/// The position in the current message.
#[derive(Clone, Copy, Default)]
pub struct MessageBoundaries {
    /// How much of the message's head has passed.
    head_bytes: u8,
    /// What is left of the message's body. While the head passes, the length as far as it is known.
    body_bytes: u32,
}

impl MessageBoundaries {
    /// Passes the first of `bytes`, up to the end of a message at most, and returns their number.
    pub fn advance(&mut self, bytes: &[u8]) -> usize {
        let head = &bytes[..bytes.len().min(HEAD_BYTES - usize::from(self.head_bytes))];
        for byte in head {
            // The four bytes of the length shift the head's first byte out.
            self.body_bytes = self.body_bytes << 8 | u32::from(*byte);
            self.head_bytes += 1;
        }
        if usize::from(self.head_bytes) < HEAD_BYTES {
            return head.len();
        }

        let body_bytes = self.body_bytes.min(u32::try_from(bytes.len() - head.len()).unwrap_or(u32::MAX));
        self.body_bytes -= body_bytes;
        if self.body_bytes == 0 {
            self.head_bytes = 0;
        }
        head.len() + body_bytes as usize
    }

    /// How many of the next `bytes` to send if h2 has `capacity`. A message that fits into one frame is not cut:
    /// the capacity may end with h2's send buffer, although the client's window would let the whole message pass.
    pub fn sendable_bytes(mut self, bytes: &[u8], capacity: usize) -> usize {
        if capacity >= bytes.len() {
            return bytes.len();
        }
        let (mut end, mut is_whole_frame) = (0, false);
        while end < capacity {
            let (is_beginning, length) = (self.head_bytes == 0, self.advance(&bytes[end..]));
            is_whole_frame = is_beginning && self.head_bytes == 0 && length <= FRAME_BYTES;
            end += length;
        }
        if is_whole_frame { end } else { capacity }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_api::framing::head;

    use super::*;

    #[test]
    fn only_a_message_of_several_frames_is_cut_where_the_capacity_ends() {
        let stream = [95, 20_000, 95].map(|size| [&head(size)[..], &vec![9; size]].concat()).concat();
        let sendable = |capacity| MessageBoundaries::default().sendable_bytes(&stream, capacity);
        assert_eq!([1, 100, 101, 20_105, 20_106, 30_000].map(sendable), [100, 100, 101, 20_105, 20_205, 20_205]);
    }

    #[test]
    fn pieces_of_any_size_are_cut_at_the_ends_of_messages_and_nowhere_else() {
        let stream: Vec<u8> =
            [3, 0, 300, 1].iter().flat_map(|size| [&head(*size)[..], &vec![9; *size]].concat()).collect();
        let ends = [8, 13, 318, 324];
        for size in 1..=stream.len() {
            let mut boundaries = MessageBoundaries::default();
            let mut cuts = vec![0];
            for mut piece in stream.chunks(size) {
                while !piece.is_empty() {
                    let count = boundaries.advance(piece);
                    cuts.push(cuts[cuts.len() - 1] + count);
                    piece = &piece[count..];
                }
            }
            let expected: Vec<_> = (0..=stream.len()).filter(|at| at % size == 0 || ends.contains(at)).collect();
            assert_eq!(cuts, expected, "pieces of {size} bytes");
        }
    }
}

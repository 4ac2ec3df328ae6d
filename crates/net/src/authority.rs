//! Repairs invalid `:authority` headers. `h2` refuses such requests, as the RFC allows, but etcd's server accepts them
//! and some etcd clients send them.
//!
//! `h2` requires a value that `http::uri::Authority` can parse. Values that it refuses, and who sends them:
//!
//! - `http://127.0.0.1:2379` and `unix:///run/etcd.sock`: clientv3 3.4 when it dials one endpoint by its full URL (as
//!   `etcdctl endpoint status` and `hashkv` do);
//! - `#initially=[http://127.0.0.1:2379]`: clientv3 3.5.0 (fixed in 3.5.1);
//! - `127.0.0.1:2379,127.0.0.2:2379`: gRPC's C core (so Python) with a target of several addresses;
//! - `/run/etcd.sock` (clientv3 3.4, grpc-java) and `run%2Fetcd.sock` (C core since 1.57): unix sockets;
//! - an empty string: jetcd with a `dns+srv:///` target.
//!
//! The first header block of a connection decides, because a client uses one authority per connection. If it is valid
//! (or cannot be decoded, which `h2` will report), the rest of the connection bypasses this module. Otherwise the whole
//! connection is translated: each header block is decoded and re-encoded without compression, with [`REPLACEMENT`] in
//! place of an invalid authority. Other frames are forwarded unchanged.
//!
//! If only a later request has an invalid authority, `h2` refuses that request with RST_STREAM and PROTOCOL_ERROR. No
//! known client does that.
//!
//! This module must never panic, and never buffer more than one header block and one piece of input, whatever the
//! client sends. It checks only the authority. Other protocol errors are forwarded for `h2` to report; a header block
//! that cannot be decoded on a translated connection is replaced by one that `h2` cannot decode either.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use crate::hpack::{Decoder, encode_literal, field_bytes};

/// Largest header list of one request.
pub const HEADER_LIST_BYTES_MAX: u32 = 64 * 1024;

/// Largest header block of one request, compressed and including frame headers, whose `:authority` is inspected. A
/// longer one is passed to h2 unchanged, or ends the connection if its authorities are being repaired.
const HEADER_BLOCK_BYTES_MAX: usize = HEADER_LIST_BYTES_MAX as usize;

/// Bytes read at once from a connection whose authorities are being repaired. Also the repaired bytes that may wait for
/// h2 before more are processed.
const REPAIR_PIECE_BYTES: usize = 16 * 1024;

/// Replaces an authority that `h2` would refuse. The value is never used: a member accepts any name.
const REPLACEMENT: &[u8] = b"localhost";

/// Length of the connection preface that a client sends first (RFC 9113, 3.4). It is forwarded unread: `h2` checks it.
const PREFACE_LENGTH: usize = 24;

/// Length of a frame head: payload length in three bytes, kind, flags, stream in four (RFC 9113, 4.1).
const HEAD_LENGTH: usize = 9;

/// The largest frame payload: HTTP/2's default, which this server does not change.
const PAYLOAD_BYTES_MAX: usize = 16 * 1024;

const KIND_HEADERS: u8 = 1;
const KIND_CONTINUATION: u8 = 9;

const FLAG_END_STREAM: u8 = 0x01;
const FLAG_END_HEADERS: u8 = 0x04;
const FLAG_PADDED: u8 = 0x08;
const FLAG_PRIORITY: u8 = 0x20;

/// Length of the priority fields of a HEADERS frame.
const PRIORITY_LENGTH: usize = 5;

/// A header block that no decoder accepts: a field with index zero (RFC 7541, 6.1).
const BROKEN_BLOCK: [u8; 1] = [0x80];

/// Reads from a stream through a [`Repair`].
pub struct RepairedReader {
    repair: Repair,
    /// Bytes read from the stream; those from `scanned` on are not processed yet.
    input: Vec<u8>,
    scanned: usize,
    output: Vec<u8>,
    delivered: usize,
}

impl Default for RepairedReader {
    fn default() -> Self {
        Self { repair: Repair::new(), input: Vec::new(), scanned: 0, output: Vec::new(), delivered: 0 }
    }
}

impl RepairedReader {
    /// Whether the rest of the connection can bypass this reader. Nothing is buffered then.
    pub fn is_done(&self) -> bool {
        matches!(self.repair.position, StreamPosition::Bypassed)
            && self.scanned == self.input.len()
            && self.delivered == self.output.len()
    }

    /// As [`AsyncRead::poll_read`]. Reports the end of the stream also after a broken header block.
    pub fn poll_read(
        &mut self,
        mut stream: Pin<&mut impl AsyncRead>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if self.delivered < self.output.len() || buffer.remaining() == 0 {
                self.take_output(buffer);
                return Poll::Ready(Ok(()));
            }
            if self.scanned == self.input.len() {
                if matches!(self.repair.position, StreamPosition::Failed) {
                    return Poll::Ready(Ok(()));
                }
                // Read into the caller's buffer, so that nothing has to be zeroed.
                let mut piece = buffer.take(REPAIR_PIECE_BYTES);
                ready!(stream.as_mut().poll_read(context, &mut piece))?;
                if piece.filled().is_empty() {
                    return Poll::Ready(Ok(()));
                }
                self.input.clear();
                self.input.extend_from_slice(piece.filled());
                self.scanned = 0;
            }
            self.scanned += self.repair.feed(&self.input[self.scanned..], &mut self.output);
        }
    }

    fn take_output(&mut self, buffer: &mut ReadBuf<'_>) {
        let count = buffer.remaining().min(self.output.len() - self.delivered);
        buffer.put_slice(&self.output[self.delivered..self.delivered + count]);
        self.delivered += count;
        if self.delivered == self.output.len() {
            self.output.clear();
            self.output.shrink_to(2 * REPAIR_PIECE_BYTES);
            self.delivered = 0;
        }
    }
}

/// The translation itself: bytes in, bytes out. The result does not depend on how the input is split.
struct Repair {
    position: StreamPosition,
    /// Whether the connection is being translated; until then it is only inspected.
    translating: bool,
    decoder: Decoder,
    /// The head of the current frame.
    head: [u8; HEAD_LENGTH],
    /// The header block being received.
    block: Option<Block>,
    /// Input held back: while inspecting, the block's frames; while translating, the payload of the current frame.
    buffered: Vec<u8>,
}

/// Where in the stream the next byte belongs.
enum StreamPosition {
    /// In the preface, or in a payload that is forwarded unchanged.
    Forwarding { remaining: usize },
    /// In a frame head.
    Head { length: usize },
    /// In the payload of a HEADERS or CONTINUATION frame.
    Buffering { remaining: usize },
    /// Everything that follows bypasses the repair.
    Bypassed,
    /// Header blocks can no longer be decoded: nothing more is forwarded.
    Failed,
}

struct Block {
    /// Flags of the HEADERS frame.
    flags: u8,
    stream: [u8; 4],
    priority: Vec<u8>,
    /// The concatenated fragments.
    fragments: Vec<u8>,
    /// Bytes received for the block, including frame heads.
    bytes: usize,
}

impl Block {
    fn new(flags: u8, stream: [u8; 4]) -> Self {
        Self { flags, stream, priority: Vec::new(), fragments: Vec::new(), bytes: 0 }
    }
}

impl Repair {
    fn new() -> Self {
        Self {
            position: StreamPosition::Forwarding { remaining: PREFACE_LENGTH },
            translating: false,
            decoder: Decoder::default(),
            head: [0; HEAD_LENGTH],
            block: None,
            buffered: Vec::new(),
        }
    }

    /// Processes input until it is used up or a full piece of output is ready; returns the number of bytes consumed.
    fn feed(&mut self, input: &[u8], output: &mut Vec<u8>) -> usize {
        let mut rest = input;
        while !rest.is_empty() && output.len() < REPAIR_PIECE_BYTES {
            rest = &rest[self.step(rest, output)..];
        }
        input.len() - rest.len()
    }

    /// Consumes at least one byte.
    fn step(&mut self, input: &[u8], output: &mut Vec<u8>) -> usize {
        match self.position {
            StreamPosition::Forwarding { remaining } => {
                let count = remaining.min(input.len());
                output.extend_from_slice(&input[..count]);
                self.position = forwarding(remaining - count);
                count
            }
            StreamPosition::Head { length } => {
                let count = (HEAD_LENGTH - length).min(input.len());
                self.head[length..length + count].copy_from_slice(&input[..count]);
                self.position = StreamPosition::Head { length: length + count };
                if length + count == HEAD_LENGTH {
                    self.end_head(output);
                }
                count
            }
            StreamPosition::Buffering { remaining } => {
                let count = remaining.min(input.len());
                self.buffered.extend_from_slice(&input[..count]);
                self.position = StreamPosition::Buffering { remaining: remaining - count };
                if count == remaining {
                    self.end_payload(output);
                }
                count
            }
            StreamPosition::Bypassed => {
                output.extend_from_slice(input);
                input.len()
            }
            StreamPosition::Failed => input.len(),
        }
    }

    fn payload_length(&self) -> usize {
        u32::from_be_bytes([0, self.head[0], self.head[1], self.head[2]]) as usize
    }

    /// The stream id without its first bit, which is reserved.
    fn stream(&self) -> [u8; 4] {
        [self.head[5] & 0x7f, self.head[6], self.head[7], self.head[8]]
    }

    fn end_head(&mut self, output: &mut Vec<u8>) {
        let length = self.payload_length();
        let kind = self.head[3];
        let flags = self.head[4];
        let stream = self.stream();
        let begins = self.block.is_none();
        if begins && kind != KIND_HEADERS {
            output.extend_from_slice(&self.head);
            self.position = forwarding(length);
            return;
        }
        if !self.translating {
            self.buffered.extend_from_slice(&self.head);
        }
        let block = self.block.get_or_insert_with(|| Block::new(flags, stream));
        block.bytes += HEAD_LENGTH + length;
        let continues = begins || (kind == KIND_CONTINUATION && block.stream == stream);
        if !continues || block.bytes > HEADER_BLOCK_BYTES_MAX || length > PAYLOAD_BYTES_MAX {
            return self.reject_block(output);
        }
        self.position = StreamPosition::Buffering { remaining: length };
        if length == 0 {
            self.end_payload(output);
        }
    }

    fn end_payload(&mut self, output: &mut Vec<u8>) {
        let payload = &self.buffered[self.buffered.len() - self.payload_length()..];
        let block = self.block.as_mut().expect("payloads are buffered only within a block");
        if self.head[3] == KIND_CONTINUATION {
            block.fragments.extend_from_slice(payload);
        } else {
            let Some((priority, fragment)) = split_headers(block.flags, payload) else {
                return self.reject_block(output);
            };
            block.priority.extend_from_slice(priority);
            block.fragments.extend_from_slice(fragment);
        }
        self.position = StreamPosition::Head { length: 0 };
        if self.head[4] & FLAG_END_HEADERS != 0 {
            self.end_block(output);
        }
        if self.translating {
            self.buffered.clear();
        }
    }

    fn end_block(&mut self, output: &mut Vec<u8>) {
        let block = self.block.take().expect("only called at the end of a block");
        let mut translated = Vec::with_capacity(block.fragments.len() * 2);
        let mut list_bytes = 0;
        let mut refused = false;
        let decoded = self.decoder.decode(&block.fragments, |name, value| {
            // h2 refuses a header list of this size. The remaining fields are decoded only to keep the decoder's table
            // correct.
            if list_bytes > HEADER_LIST_BYTES_MAX as usize {
                return;
            }
            list_bytes += field_bytes(name, value);
            let replace = name == b":authority" && http::uri::Authority::try_from(value).is_err();
            refused |= replace;
            encode_literal(name, if replace { REPLACEMENT } else { value }, &mut translated);
        });
        if decoded.is_err() {
            self.block = Some(block);
            return self.reject_block(output);
        }
        if !self.translating && !refused {
            return self.bypass(output);
        }
        self.translating = true;
        write_block(&block, &translated, output);
    }

    /// The block cannot be decoded. On a connection that is only inspected, `h2` will report it.
    fn reject_block(&mut self, output: &mut Vec<u8>) {
        if !self.translating {
            return self.bypass(output);
        }
        if let Some(mut block) = self.block.take() {
            block.priority.clear();
            block.flags = 0;
            write_block(&block, &BROKEN_BLOCK, output);
        }
        self.buffered = Vec::new();
        self.position = StreamPosition::Failed;
    }

    /// Forwards what was held back, and bypasses the repair from now on.
    fn bypass(&mut self, output: &mut Vec<u8>) {
        output.append(&mut self.buffered);
        self.block = None;
        self.position = StreamPosition::Bypassed;
    }
}

/// The position with `remaining` payload bytes to forward; at 0, the next frame head.
fn forwarding(remaining: usize) -> StreamPosition {
    if remaining == 0 { StreamPosition::Head { length: 0 } } else { StreamPosition::Forwarding { remaining } }
}

/// Splits the payload of a HEADERS frame into the priority fields (empty or complete) and the fragment (RFC 9113, 6.2).
/// `None` if it is too short for its flags.
fn split_headers(flags: u8, payload: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = payload;
    if flags & FLAG_PADDED != 0 {
        let (&padding, after) = rest.split_first()?;
        rest = &after[..after.len().checked_sub(usize::from(padding))?];
    }
    rest.split_at_checked(if flags & FLAG_PRIORITY != 0 { PRIORITY_LENGTH } else { 0 })
}

/// Writes a header block as one HEADERS frame, followed by CONTINUATION frames as needed.
fn write_block(block: &Block, fragments: &[u8], output: &mut Vec<u8>) {
    let mut kind = KIND_HEADERS;
    let mut flags = block.flags & (FLAG_END_STREAM | FLAG_PRIORITY);
    let mut priority = block.priority.as_slice();
    let mut rest = fragments;
    loop {
        let (fragment, after) = rest.split_at(rest.len().min(PAYLOAD_BYTES_MAX - priority.len()));
        if after.is_empty() {
            flags |= FLAG_END_HEADERS;
        }
        let length = ((priority.len() + fragment.len()) as u32).to_be_bytes();
        output.extend_from_slice(&[length[1], length[2], length[3], kind, flags]);
        output.extend_from_slice(&block.stream);
        output.extend_from_slice(priority);
        output.extend_from_slice(fragment);
        if after.is_empty() {
            return;
        }
        kind = KIND_CONTINUATION;
        flags = 0;
        priority = &[];
        rest = after;
    }
}

#[cfg(test)]
mod tests;

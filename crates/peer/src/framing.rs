//! Encodes and decodes the two streams between members, and the `MsgSnap` that precedes a snapshot's database. The
//! formats are those of etcd's rafthttp.
//!
//! | stream | frames |
//! |---|---|
//! | message | length (8 bytes, big-endian), `raftpb.Message`; a message without sender and receiver is a heartbeat |
//! | msgapp | 0: heartbeat. 1: number of entries, each as length and `raftpb.Entry`, then the commit index; the rest follows from the frame before. 2: length, `raftpb.Message` |
//!
//! A frame of kind 1, a *compact* frame, has no room for `history`, Kvorum's extra field that helps to detect lost data
//! and data from before a restore. The receiver takes the history's name, like the term, from the last whole message
//! (kind 2). An append whose history holds anything else is therefore sent as a whole message.
//!
//! All numbers have 8 bytes, big-endian. This module does no I/O, and returns an error for malformed input. It
//! allocates memory only for bytes that have arrived, never for a length that a peer has merely announced.

use bytes::{Buf, BufMut, BytesMut};
use kvorum_api::MemberId;
use kvorum_api::fields::{Content, bytes_fields, take_field};
use kvorum_api::raftpb::{Entry, History, Message, MessageType};
use prost::Message as _;

use crate::limits::PEER_MESSAGE_BYTES_MAX;

const LENGTH_BYTES: usize = 8;
/// The most bytes that a frame, or an entry in a frame, needs besides its protobuf: kind, length and commit index.
pub const FRAME_HEAD_BYTES: usize = 1 + 2 * LENGTH_BYTES;
const FRAME_HEARTBEAT: u8 = 0;
const FRAME_ENTRIES: u8 = 1;
const FRAME_MESSAGE: u8 = 2;

/// The memory that a decoded entry uses besides its data. It counts towards the size limit of a frame, so that the
/// number of empty entries is bounded too.
const ENTRY_OVERHEAD_BYTES: usize = size_of::<Entry>();

/// Pieces of this size are collected in buffers of at least [`LARGE_BUFFER_BYTES`]. Decoded entries keep their buffer,
/// and the allocator reuses memory badly if each buffer has another size.
const LARGE_PIECE_BYTES: usize = 64 * 1024;
const LARGE_BUFFER_BYTES: usize = 1024 * 1024;

/// The two streams from one member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    /// The stream of `MsgApp` messages. An append that continues the previous append is sent without term and index.
    Append,
    /// The stream of all messages other than `MsgApp`, including raft's heartbeats. It also carries `MsgApp` while the
    /// append stream is not open.
    Message,
}

impl StreamKind {
    pub const ALL: [StreamKind; 2] = [StreamKind::Append, StreamKind::Message];

    /// The path at which the sender serves the stream, to be followed by the id of the requesting member.
    pub fn path(self) -> &'static str {
        match self {
            StreamKind::Append => "/raft/stream/msgapp/",
            StreamKind::Message => "/raft/stream/message/",
        }
    }

    /// etcd's name for the stream in log messages.
    pub fn name(self) -> &'static str {
        match self {
            StreamKind::Append => "stream MsgApp v2",
            StreamKind::Message => "stream Message",
        }
    }
}

/// Malformed bytes in a stream.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FramingError {
    /// A message or frame is larger than [`PEER_MESSAGE_BYTES_MAX`], or than the limit of an `EnvelopeDecoder`.
    #[error("rafthttp: error limit exceeded")]
    TooLong,
    #[error("failed to parse type {0} in msgappv2 stream")]
    UnknownFrame(u8),
    /// The protobuf inside a frame does not decode.
    #[error("{0}")]
    Malformed(String),
}

/// Writes a message, prefixed with its length. The message stream uses this format, and so does the `MsgSnap` before a
/// database.
pub fn encode_message(message: &Message, buffer: &mut BytesMut) {
    let length = message.encoded_len();
    buffer.reserve(LENGTH_BYTES + length);
    buffer.put_u64(length as u64);
    message.encode(buffer).expect("a growable buffer has room for every message");
}

/// Decodes a raft message, unless it would exceed the size limit. The result shares no memory with `encoded`.
pub fn decode_message(encoded: &[u8]) -> Result<Message, FramingError> {
    check_decoded_size(encoded)?;
    Message::decode(encoded).map_err(|error| FramingError::Malformed(error.to_string()))
}

/// Refuses a message that could exceed [`PEER_MESSAGE_BYTES_MAX`] once it is decoded. An empty item of a list has two
/// bytes on the wire, but up to hundreds in memory.
fn check_decoded_size(mut encoded: &[u8]) -> Result<(), FramingError> {
    const ENTRIES: u64 = 7;
    const SNAPSHOT: u64 = 9;
    const RESPONSES: u64 = 14;
    const HISTORY: u64 = 100;
    const SNAPSHOT_METADATA: u64 = 2;

    // The fields with nested lists are short in real messages, so they are charged the worst case without being read.
    let worst_case = |content: &[u8]| (content.len() + 1) * size_of::<Message>();
    let mut bytes = encoded.len();
    while let Some(field) = take_field(&mut encoded) {
        bytes += match field {
            (ENTRIES, _) => ENTRY_OVERHEAD_BYTES,
            (SNAPSHOT, Content::Bytes(snapshot)) => bytes_fields(snapshot, SNAPSHOT_METADATA).map(worst_case).sum(),
            (RESPONSES | HISTORY, Content::Bytes(content)) => worst_case(content),
            _ => 0,
        };
        if bytes > PEER_MESSAGE_BYTES_MAX {
            return Err(FramingError::TooLong);
        }
    }
    Ok(())
}

/// Encodes one stream. The encoding depends on earlier messages, so every connection needs a new encoder.
pub struct Encoder {
    kind: StreamKind,
    term: u64,
    index: u64,
    /// The value that the receiver will assume for the field `history` of a compact frame, which carries only entries
    /// and the commit index. The value follows from the last whole message.
    history: Option<History>,
}

impl Encoder {
    pub fn new(kind: StreamKind) -> Encoder {
        Encoder { kind, term: 0, index: 0, history: None }
    }

    /// Writes a heartbeat of the stream itself, which keeps an idle connection alive and never reaches raft.
    pub fn heartbeat(&self, buffer: &mut BytesMut) {
        match self.kind {
            StreamKind::Append => buffer.put_u8(FRAME_HEARTBEAT),
            StreamKind::Message => {
                let heartbeat = Message { r#type: Some(MessageType::MsgHeartbeat.into()), ..Message::default() };
                encode_message(&heartbeat, buffer);
            }
        }
    }

    pub fn encode(&mut self, message: &Message, buffer: &mut BytesMut) {
        if self.kind == StreamKind::Message {
            return encode_message(message, buffer);
        }

        // An append that continues the previous append, with the same term and `history` field, is sent as a compact
        // frame: only its entries and the commit index.
        let term = message.log_term();
        let continues = self.index == message.index() && self.term == term && term == message.term();
        if continues && message.history == self.history {
            buffer.put_u8(FRAME_ENTRIES);
            buffer.put_u64(message.entries.len() as u64);
            for entry in &message.entries {
                buffer.put_u64(entry.encoded_len() as u64);
                entry.encode(buffer).expect("a growable buffer has room for every entry");
            }
            buffer.put_u64(message.commit());
            self.index = self.index.wrapping_add(message.entries.len() as u64);
        } else {
            buffer.put_u8(FRAME_MESSAGE);
            encode_message(message, buffer);
            (self.term, self.index) = position_after(message);
            self.history = history_after(message);
        }
    }
}

/// The `history` field that both ends assume for the appends that follow `message` as compact frames (only entries and
/// commit index). The field keeps the history's name from `message`, and nothing else.
fn history_after(message: &Message) -> Option<History> {
    message.history.as_ref().map(|history| History { name: history.name, ..History::default() })
}

/// The term and previous index that the next append must have to continue `message`.
fn position_after(message: &Message) -> (u64, u64) {
    (message.term(), message.entries.last().map_or(message.index(), Entry::index))
}

/// Decodes one stream, which arrives in pieces. After an error the stream cannot be decoded further.
pub struct Decoder {
    kind: StreamKind,
    local: MemberId,
    remote: MemberId,
    term: u64,
    index: u64,
    history: Option<History>,
    buffer: BytesMut,
    /// The compact frame (entries and a commit index) that is being decoded, while some of its bytes have not arrived.
    entries: Option<Entries>,
}

struct Entries {
    missing: u64,
    decoded: Vec<Entry>,
    bytes: usize,
}

impl Decoder {
    /// Creates a decoder for a stream that the member `remote` sends to the member `local`.
    pub fn new(kind: StreamKind, local: MemberId, remote: MemberId) -> Decoder {
        Decoder { kind, local, remote, term: 0, index: 0, history: None, buffer: BytesMut::new(), entries: None }
    }

    /// Adds received bytes. Call [`Self::take_message`] until it returns `None` before adding more.
    pub fn push(&mut self, piece: &[u8]) {
        if piece.len() >= LARGE_PIECE_BYTES && !self.buffer.try_reclaim(piece.len()) {
            let capacity = (self.buffer.len() + piece.len()).next_power_of_two().max(LARGE_BUFFER_BYTES);
            self.buffer.reserve(capacity - self.buffer.len());
        }
        self.buffer.extend_from_slice(piece);
    }

    /// Returns the next complete message, or `None` if more bytes are needed. Skips the stream's own heartbeats.
    pub fn take_message(&mut self) -> Result<Option<Message>, FramingError> {
        loop {
            let message = match self.kind {
                StreamKind::Message => self.next_message(0)?,
                StreamKind::Append => self.next_append()?,
            };
            match message {
                None => return Ok(None),
                Some(message) if is_heartbeat(&message) => {}
                Some(message) => return Ok(Some(message)),
            }
        }
    }

    fn next_append(&mut self) -> Result<Option<Message>, FramingError> {
        loop {
            if self.entries.is_some() {
                return self.next_entries();
            }
            match self.buffer.first() {
                None => return Ok(None),
                Some(&FRAME_HEARTBEAT) => self.buffer.advance(1),
                Some(&FRAME_ENTRIES) => {
                    let Some(missing) = self.number_at(1) else { return Ok(None) };
                    self.buffer.advance(1 + LENGTH_BYTES);
                    self.entries = Some(Entries { missing, decoded: Vec::new(), bytes: 0 });
                }
                Some(&FRAME_MESSAGE) => {
                    let message = self.next_message(1)?;
                    if let Some(message) = &message {
                        (self.term, self.index) = position_after(message);
                        self.history = history_after(message);
                    }
                    return Ok(message);
                }
                Some(&other) => return Err(FramingError::UnknownFrame(other)),
            }
        }
    }

    fn next_entries(&mut self) -> Result<Option<Message>, FramingError> {
        let Some(mut entries) = self.entries.take() else { return Ok(None) };
        while entries.missing > 0 {
            let budget = PEER_MESSAGE_BYTES_MAX.saturating_sub(entries.bytes);
            let Some(length) = self.complete_length(0, budget)? else {
                self.entries = Some(entries);
                return Ok(None);
            };
            entries.decoded.push(self.decode(LENGTH_BYTES, length)?);
            entries.missing -= 1;
            entries.bytes += length + ENTRY_OVERHEAD_BYTES;
        }

        let Some(commit) = self.number_at(0) else {
            self.entries = Some(entries);
            return Ok(None);
        };
        self.buffer.advance(LENGTH_BYTES);

        // A compact frame has only entries and the commit index. The other fields follow from the stream's state.
        let index = self.index;
        self.index = index.wrapping_add(entries.decoded.len() as u64);
        Ok(Some(Message {
            r#type: Some(MessageType::MsgApp.into()),
            from: Some(self.remote.0),
            to: Some(self.local.0),
            term: Some(self.term),
            log_term: Some(self.term),
            index: Some(index),
            entries: entries.decoded,
            commit: Some(commit),
            history: self.history.clone(),
            ..Message::default()
        }))
    }

    /// Decodes the length-prefixed message that begins `skipped` bytes into the buffer, if it has arrived completely.
    fn next_message(&mut self, skipped: usize) -> Result<Option<Message>, FramingError> {
        let Some(length) = self.complete_length(skipped, PEER_MESSAGE_BYTES_MAX)? else { return Ok(None) };
        check_decoded_size(&self.buffer[skipped + LENGTH_BYTES..][..length])?;
        self.decode(skipped + LENGTH_BYTES, length).map(Some)
    }

    /// Decodes a protobuf without copying its data, so entries that arrive together share one allocation.
    ///
    /// Separate copies would have about the size of the store's values, and the allocator would place them among those
    /// values. Freeing the copies would then leave the store's memory pages half empty.
    ///
    /// A large entry or message is the exception, and is copied. Otherwise it would keep a receive buffer of up to
    /// twice its size allocated.
    fn decode<M: prost::Message + Default>(&mut self, skipped: usize, length: usize) -> Result<M, FramingError> {
        self.buffer.advance(skipped);
        let bytes = self.buffer.split_to(length);
        let bytes = if length > LARGE_BUFFER_BYTES / 2 { bytes.to_vec().into() } else { bytes.freeze() };
        M::decode(bytes).map_err(|error| FramingError::Malformed(error.to_string()))
    }

    /// Reads the length prefix at `offset`. Returns `None` until the prefix and that many further bytes have arrived,
    /// and an error if the length exceeds `length_max`.
    fn complete_length(&self, offset: usize, length_max: usize) -> Result<Option<usize>, FramingError> {
        let Some(length) = self.number_at(offset) else { return Ok(None) };
        let length = usize::try_from(length).ok().filter(|length| *length <= length_max);
        let length = length.ok_or(FramingError::TooLong)?;
        Ok((self.buffer.len() - offset - LENGTH_BYTES >= length).then_some(length))
    }

    fn number_at(&self, offset: usize) -> Option<u64> {
        Some(self.buffer.get(offset..offset + LENGTH_BYTES)?.get_u64())
    }
}

/// Whether `message` is a keep-alive heartbeat of the stream. Raft's own heartbeats always have a sender and a
/// receiver.
fn is_heartbeat(message: &Message) -> bool {
    message.r#type() == MessageType::MsgHeartbeat && message.from() == 0 && message.to() == 0
}

/// Decodes the `MsgSnap` at the start of a snapshot request, whose body arrives in pieces.
pub struct EnvelopeDecoder {
    buffer: BytesMut,
    length_max: usize,
}

impl EnvelopeDecoder {
    pub fn new(length_max: usize) -> EnvelopeDecoder {
        EnvelopeDecoder { buffer: BytesMut::new(), length_max }
    }

    /// Adds received bytes. Once the message is complete, returns it together with the database bytes that have arrived
    /// after it. Do not call `push` again after that.
    pub fn push(&mut self, piece: &[u8]) -> Result<Option<(Message, BytesMut)>, FramingError> {
        self.buffer.extend_from_slice(piece);
        let Some(head) = self.buffer.get(..LENGTH_BYTES) else { return Ok(None) };
        let mut head = head;
        let length = usize::try_from(head.get_u64()).ok().filter(|length| *length <= self.length_max);
        let length = length.ok_or(FramingError::TooLong)?;
        if self.buffer.len() - LENGTH_BYTES < length {
            return Ok(None);
        }
        let message = decode_message(&self.buffer[LENGTH_BYTES..LENGTH_BYTES + length])?;
        self.buffer.advance(LENGTH_BYTES + length);
        Ok(Some((message, std::mem::take(&mut self.buffer))))
    }
}

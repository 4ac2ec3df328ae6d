//! Encodes and decodes the two streams between members, and the message that precedes a database: etcd's rafthttp
//! codecs.
//!
//! | stream | frames |
//! |---|---|
//! | message | length (8 bytes, big-endian), `raftpb.Message`; a message without sender and receiver is a heartbeat |
//! | msgapp | 0: heartbeat. 1: number of entries, each as length and `raftpb.Entry`, then the commit index; the rest follows from the frame before. 2: length, `raftpb.Message` |
//!
//! A frame of kind 1, a *compact* one, has no room for the sender's history. Like the term, the history's name follows from
//! the last whole message. An append that says more or something else about the history is sent whole.
//!
//! All numbers have 8 bytes, big-endian. This module reads no sockets, and malformed input is an error. It allocates
//! memory only for received bytes, never for announced ones.

use bytes::{Buf, BufMut, BytesMut};
use kvorum_api::MemberId;
use kvorum_api::raftpb::{Entry, History, Message, MessageType};
use prost::Message as _;

use crate::limits::PEER_MESSAGE_BYTES_MAX;

const LENGTH_BYTES: usize = 8;
/// The maximum overhead of a frame, or of an entry in one, besides its protobuf: kind, length, commit index.
pub const FRAME_HEAD_BYTES: usize = 1 + 2 * LENGTH_BYTES;
const FRAME_HEARTBEAT: u8 = 0;
const FRAME_ENTRIES: u8 = 1;
const FRAME_MESSAGE: u8 = 2;

/// The memory that an entry uses besides its data. It is counted, so that the number of empty entries is bounded as
/// well.
const ENTRY_OVERHEAD_BYTES: usize = size_of::<Entry>();

/// The two streams from one member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    /// Appends. One that continues the previous append is sent without its position.
    Append,
    /// Everything else, including heartbeats.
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
    /// Longer than [`PEER_MESSAGE_BYTES_MAX`].
    #[error("rafthttp: error limit exceeded")]
    TooLong,
    #[error("failed to parse type {0} in msgappv2 stream")]
    UnknownFrame(u8),
    /// The protobuf inside a frame does not decode.
    #[error("{0}")]
    Malformed(String),
}

/// Writes a message with its length, as on the message stream and before a database.
pub fn encode_message(message: &Message, buffer: &mut BytesMut) {
    let length = message.encoded_len();
    buffer.reserve(LENGTH_BYTES + length);
    buffer.put_u64(length as u64);
    message.encode(buffer).expect("a growable buffer has room for every message");
}

/// Encodes one stream. The encoding depends on earlier messages, so every connection needs a new encoder.
pub struct Encoder {
    kind: StreamKind,
    term: u64,
    index: u64,
    /// What the receiver takes for the history of a compact frame.
    history: Option<History>,
}

impl Encoder {
    pub fn new(kind: StreamKind) -> Encoder {
        Encoder { kind, term: 0, index: 0, history: None }
    }

    /// Keeps an idle connection alive.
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

/// The history of the compact frames that follow a whole message: its name, without the rest.
fn history_after(message: &Message) -> Option<History> {
    message.history.as_ref().map(|history| History { name: history.name, ..History::default() })
}

/// The term and index at which the next append would begin.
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
    /// The frame of entries that is still incomplete.
    entries: Option<Entries>,
}

struct Entries {
    missing: u64,
    decoded: Vec<Entry>,
    bytes: usize,
}

impl Decoder {
    /// For a stream from the member `remote` to the member `local`.
    pub fn new(kind: StreamKind, local: MemberId, remote: MemberId) -> Decoder {
        Decoder { kind, local, remote, term: 0, index: 0, history: None, buffer: BytesMut::new(), entries: None }
    }

    /// Adds received bytes. Call [`Self::take_message`] until it returns `None` before adding more.
    pub fn push(&mut self, piece: &[u8]) {
        self.buffer.extend_from_slice(piece);
    }

    /// The next complete message. Heartbeats of the stream itself are skipped.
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

    /// Decodes a length and its message, after `skipped` bytes.
    fn next_message(&mut self, skipped: usize) -> Result<Option<Message>, FramingError> {
        let Some(length) = self.complete_length(skipped, PEER_MESSAGE_BYTES_MAX)? else { return Ok(None) };
        self.decode(skipped + LENGTH_BYTES, length).map(Some)
    }

    /// Entries that arrive together share their memory. Copies would lie between the values of the store, which have about the
    /// same size, and leave its pages half empty when they are freed.
    fn decode<M: prost::Message + Default>(&mut self, skipped: usize, length: usize) -> Result<M, FramingError> {
        self.buffer.advance(skipped);
        M::decode(self.buffer.split_to(length).freeze()).map_err(|error| FramingError::Malformed(error.to_string()))
    }

    /// The length at `offset`, if that many bytes have arrived after it.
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

/// Whether this is a heartbeat of the stream: raft's own messages always have a sender and a receiver.
fn is_heartbeat(message: &Message) -> bool {
    message.r#type() == MessageType::MsgHeartbeat && message.from() == 0 && message.to() == 0
}

/// Decodes the message that precedes a database, from a body that arrives in pieces.
pub struct EnvelopeDecoder {
    buffer: BytesMut,
    length_max: usize,
}

impl EnvelopeDecoder {
    pub fn new(length_max: usize) -> EnvelopeDecoder {
        EnvelopeDecoder { buffer: BytesMut::new(), length_max }
    }

    /// Adds received bytes. Once the message is complete, returns it with the bytes that follow, and must not be called
    /// again.
    pub fn push(&mut self, piece: &[u8]) -> Result<Option<(Message, BytesMut)>, FramingError> {
        self.buffer.extend_from_slice(piece);
        let Some(head) = self.buffer.get(..LENGTH_BYTES) else { return Ok(None) };
        let mut head = head;
        let length = usize::try_from(head.get_u64()).ok().filter(|length| *length <= self.length_max);
        let length = length.ok_or(FramingError::TooLong)?;
        if self.buffer.len() - LENGTH_BYTES < length {
            return Ok(None);
        }
        let message = Message::decode(&self.buffer[LENGTH_BYTES..LENGTH_BYTES + length]);
        let message = message.map_err(|error| FramingError::Malformed(error.to_string()))?;
        self.buffer.advance(LENGTH_BYTES + length);
        Ok(Some((message, std::mem::take(&mut self.buffer))))
    }
}

//! The bounded send queues for a peer, and the stream that writes a queue into the body of an HTTP response.
//!
//! A stream takes messages from its queue only when the socket accepts bytes. So a slow peer fills its own queue, and
//! delays no other peer.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use hyper::body::{Body, Frame};
use kvorum_api::MemberId;
use kvorum_api::raftpb::{Message, MessageType};
use kvorum_node::limits::APPEND_MESSAGE_BYTES_MAX;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::time::Interval;

use super::SharedTransport;
use super::framing::{Encoder, FRAME_HEAD_BYTES, StreamKind};
use super::status::PeerStatus;
use crate::limits::{PEER_QUEUE_BYTES_MAX, PEER_QUEUE_MESSAGES_MAX, PEER_WRITE_BYTES};
use kvorum_base::ids::to_hex;

/// The maximum overhead of an entry inside a message: a tag and a length.
const ENTRY_HEAD_BYTES: usize = 6;

/// The size limit of an append that is merged from queued appends. It equals raft's own limit for one message.
const JOINED_BYTES_MAX: usize = APPEND_MESSAGE_BYTES_MAX as usize;

/// A queue that is bounded in messages and in bytes.
pub struct SendQueue {
    messages: VecDeque<(usize, Message)>,
    bytes: usize,
    messages_max: usize,
}

impl SendQueue {
    pub fn new(messages_max: usize) -> SendQueue {
        SendQueue { messages: VecDeque::new(), bytes: 0, messages_max }
    }

    /// Merges `message` into the last queued message and returns `None`, or returns `message` if they cannot be merged.
    /// Merging lets the receiver do the work in one step, and answer once.
    ///
    /// Two appends merge if the second begins where the first ends. Of two successful append responses, the one with
    /// the higher index replaces the other.
    pub fn join(&mut self, message: Message) -> Option<Message> {
        let Some((length, last)) = self.messages.back_mut() else { return Some(message) };
        let same_term = last.r#type == message.r#type && last.term == message.term && last.to == message.to;
        if !same_term {
            return Some(message);
        }

        match message.r#type() {
            MessageType::MsgApp if follows(last, &message) => {
                let added = message.entries.iter().map(|entry| entry.encoded_len() + ENTRY_HEAD_BYTES).sum::<usize>();
                if added > 0 && (*length + added > JOINED_BYTES_MAX || self.bytes + added > PEER_QUEUE_BYTES_MAX) {
                    return Some(message);
                }
                last.commit = last.commit.max(message.commit);
                last.entries.extend(message.entries);
                *length += added;
                self.bytes += added;
                None
            }
            MessageType::MsgAppResp if !last.reject() && !message.reject() && last.index() <= message.index() => {
                *last = message;
                None
            }
            _ => Some(message),
        }
    }

    /// Appends a message to the queue. If the queue is full, drops the message and returns false. An empty queue
    /// accepts a message of any size.
    pub fn push(&mut self, message: Message) -> bool {
        let length = message.encoded_len();
        let full = self.messages.len() >= self.messages_max || self.bytes.saturating_add(length) > PEER_QUEUE_BYTES_MAX;
        if full && !self.messages.is_empty() {
            return false;
        }
        self.bytes += length;
        self.messages.push_back((length, message));
        true
    }

    pub fn pop(&mut self) -> Option<Message> {
        let (length, message) = self.messages.pop_front()?;
        self.bytes -= length;
        Some(message)
    }

    /// Drops all messages and returns their number.
    pub fn clear(&mut self) -> usize {
        self.bytes = 0;
        std::mem::take(&mut self.messages).len()
    }
}

/// Whether the append `later` begins at the index and log term at which the append `earlier` ends.
fn follows(earlier: &Message, later: &Message) -> bool {
    let (index, term) = match earlier.entries.last() {
        Some(entry) => (entry.index(), entry.term()),
        None => (earlier.index(), earlier.log_term()),
    };
    later.index() == index && later.log_term() == term
}

/// The result of queueing a message.
#[derive(Debug)]
pub enum SendOutcome {
    Queued,
    /// The peer has no connection open for this stream. The caller gets the message back, to send it another way.
    Detached(Box<Message>),
    Full,
}

/// The send queue of one stream to a peer. The queue accepts messages only while the peer has a connection open for the
/// stream. A new connection replaces the previous connection.
pub struct Outbox {
    kind: StreamKind,
    state: Mutex<OutboxState>,
}

struct OutboxState {
    queue: SendQueue,
    /// The serial number of the connection that currently drains the queue, if any.
    reader: Option<u64>,
    connections: u64,
    /// Set by `close`. The stream then ends as soon as its queue is empty.
    is_closed: bool,
    waker: Option<Waker>,
}

impl OutboxState {
    /// Detaches the current connection and clears the queue. Returns the number of lost messages, or `None` if no
    /// connection was attached.
    fn detach(&mut self) -> Option<usize> {
        self.reader.take()?;
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
        Some(self.queue.clear())
    }
}

impl Outbox {
    pub fn new(kind: StreamKind) -> Outbox {
        let queue = SendQueue::new(PEER_QUEUE_MESSAGES_MAX);
        Outbox {
            kind,
            state: Mutex::new(OutboxState { queue, reader: None, connections: 0, is_closed: false, waker: None }),
        }
    }

    /// Queues a message. If the stream is idle, its waker is added to `wakers`, for the caller to wake.
    pub fn offer(&self, message: Message, wakers: &mut Vec<Waker>) -> SendOutcome {
        let mut state = self.state.lock();
        if state.reader.is_none() {
            return SendOutcome::Detached(Box::new(message));
        }
        let Some(message) = state.queue.join(message) else { return SendOutcome::Queued };
        if !state.queue.push(message) {
            return SendOutcome::Full;
        }
        wakers.extend(state.waker.take());
        SendOutcome::Queued
    }

    pub fn is_attached(&self) -> bool {
        self.state.lock().reader.is_some()
    }

    /// Ends the stream once the queued messages are sent. They must not be dropped: the last message tells a removed
    /// member that its removal is committed.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Attaches a new connection to the queue, and returns the response body for that connection. Messages that the
    /// previous connection did not send are lost, as in etcd.
    pub fn attach(
        self: &Arc<Self>,
        shared: &Arc<SharedTransport>,
        member_id: MemberId,
        status: &Arc<PeerStatus>,
    ) -> OutgoingStream {
        let (connection, replaced) = {
            let mut state = self.state.lock();
            let replaced = state.detach();
            state.connections += 1;
            state.reader = Some(state.connections);
            (state.connections, replaced)
        };
        let stream = OutgoingStream {
            outbox: Arc::clone(self),
            shared: Arc::clone(shared),
            status: Arc::clone(status),
            member_id,
            connection,
            encoder: Encoder::new(self.kind),
            heartbeat: tokio::time::interval(shared.config.read_timeout / 3),
        };

        if let Some(lost) = replaced {
            stream.report_lost(lost);
            stream.log("closed TCP streaming connection with remote peer");
        }
        status.activate();
        tracing::info!(
            stream_writer_type = self.kind.name(),
            local_member_id = to_hex(shared.config.member_id).as_str(),
            remote_peer_id = status.hex(),
            member = status.describe(),
            "established TCP streaming connection with remote peer"
        );
        stream
    }
}

/// The response body of a stream: encodes queued messages for as long as the connection is open.
pub struct OutgoingStream {
    outbox: Arc<Outbox>,
    shared: Arc<SharedTransport>,
    status: Arc<PeerStatus>,
    member_id: MemberId,
    connection: u64,
    encoder: Encoder,
    heartbeat: Interval,
}

impl OutgoingStream {
    fn report_lost(&self, messages: usize) {
        if messages > 0 {
            self.status.metrics.sent_failures.add(messages as u64);
            self.shared.reports.unreachable(self.member_id);
        }
    }

    fn log(&self, message: &str) {
        tracing::warn!(
            for_why = false,
            stream_writer_type = self.outbox.kind.name(),
            local_member_id = to_hex(self.shared.config.member_id).as_str(),
            remote_peer_id = self.status.hex(),
            member = self.status.describe(),
            "{message}"
        );
    }
}

impl Body for OutgoingStream {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let mut messages = Vec::new();
        let mut bytes = 0;
        {
            let mut state = self.outbox.state.lock();
            if state.is_closed && state.queue.messages.is_empty() {
                state.detach();
            }
            if state.reader != Some(self.connection) {
                return Poll::Ready(None);
            }

            while bytes < PEER_WRITE_BYTES
                && let Some((length, _)) = state.queue.messages.front()
                && (bytes == 0 || bytes + length <= PEER_WRITE_BYTES)
            {
                bytes += length;
                messages.extend(state.queue.pop());
            }
            if messages.is_empty() {
                state.waker = Some(context.waker().clone());
            }
        }

        let entries: usize = messages.iter().map(|message| message.entries.len()).sum();
        let mut buffer = BytesMut::with_capacity(bytes + (messages.len() + entries) * FRAME_HEAD_BYTES);
        for message in &messages {
            self.encoder.encode(message, &mut buffer);
        }
        if self.heartbeat.poll_tick(context).is_ready() && messages.is_empty() {
            self.encoder.heartbeat(&mut buffer);
        }

        if buffer.is_empty() {
            return Poll::Pending;
        }
        self.status.metrics.sent_bytes.add(buffer.len() as u64);
        Poll::Ready(Some(Ok(Frame::data(buffer.freeze()))))
    }
}

impl Drop for OutgoingStream {
    /// Runs when the connection ends. Reports the peer as unreachable, unless a newer connection has replaced this
    /// connection or the stream was closed on purpose.
    fn drop(&mut self) {
        let lost = {
            let mut state = self.outbox.state.lock();
            if state.reader != Some(self.connection) || state.is_closed {
                return;
            }
            state.detach().unwrap_or_default()
        };
        self.status.deactivate(self.outbox.kind.name(), "write", "the connection was closed");
        self.report_lost(lost.max(1));
        self.log("lost TCP streaming connection with remote peer");
    }
}

#[cfg(test)]
mod tests {
    use kvorum_api::raftpb::Entry;

    use super::*;

    fn append(index: u64, entries: std::ops::Range<u64>, commit: u64) -> Message {
        let entry =
            |index| Entry { index: Some(index), term: Some(3), data: Some(vec![7; 10].into()), r#type: Some(0) };
        Message {
            r#type: Some(MessageType::MsgApp.into()),
            term: Some(3),
            log_term: Some(3),
            index: Some(index),
            entries: entries.map(entry).collect(),
            commit: Some(commit),
            ..Message::default()
        }
    }

    fn acknowledgement(index: u64, reject: bool) -> Message {
        Message {
            r#type: Some(MessageType::MsgAppResp.into()),
            term: Some(3),
            index: Some(index),
            reject: Some(reject),
            ..Message::default()
        }
    }

    /// The messages that are sent if all of these are queued first.
    fn merged(messages: impl IntoIterator<Item = Message>) -> Vec<Message> {
        let mut queue = SendQueue::new(PEER_QUEUE_MESSAGES_MAX);
        for message in messages {
            if let Some(message) = queue.join(message) {
                assert!(queue.push(message));
            }
        }
        let counted = queue.bytes;
        let left: Vec<Message> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(queue.bytes, 0, "the byte count matches the messages");
        assert!(counted >= left.iter().map(Message::encoded_len).sum::<usize>());
        left
    }

    #[test]
    fn consecutive_appends_are_joined() {
        assert_eq!(
            merged([append(4, 5..7, 2), append(6, 7..8, 3), append(7, 8..8, 6)]),
            [append(4, 5..8, 6)],
            "entries are joined, the last commit index is kept"
        );
        let apart = [append(4, 5..7, 2), append(7, 8..9, 3)];
        assert_eq!(merged(apart.clone()), apart, "appends with a gap are not joined");
        let again = [append(4, 5..7, 2), append(4, 5..7, 2)];
        assert_eq!(merged(again.clone()), again, "a repeated append is not joined");
        let later_term = [append(4, 5..7, 2), Message { term: Some(4), ..append(6, 7..8, 2) }];
        assert_eq!(merged(later_term.clone()), later_term);
    }

    #[test]
    fn only_the_highest_acknowledgement_is_sent_and_rejections_are_kept() {
        assert_eq!(merged([5, 6, 9].map(|index| acknowledgement(index, false))), [acknowledgement(9, false)]);
        let refused = [acknowledgement(5, false), acknowledgement(6, true), acknowledgement(6, false)];
        assert_eq!(merged(refused.clone()), refused);
    }

    #[test]
    fn joined_appends_stay_within_the_message_size() {
        let mut queue = SendQueue::new(PEER_QUEUE_MESSAGES_MAX);
        for index in 0..100_000 {
            if let Some(message) = queue.join(append(index, index + 1..index + 2, 0)) {
                assert!(queue.push(message));
            }
        }
        assert!(queue.messages.len() > 1);
        let longest = queue.messages.iter().map(|(_, message)| message.encoded_len()).max();
        assert!(longest.is_some_and(|bytes| bytes <= JOINED_BYTES_MAX));
    }

    #[test]
    fn a_queue_is_limited_in_messages_and_in_bytes() {
        let context = |bytes| Message { context: Some(vec![0; bytes].into()), ..Message::default() };
        // The field's number and length take four bytes.
        for (message, count) in [(context(1), 4096), (context((1 << 20) - 4), 64), (context((1 << 20) - 3), 63)] {
            let mut queue = SendQueue::new(PEER_QUEUE_MESSAGES_MAX);
            assert_eq!((0..5000).position(|_| !queue.push(message.clone())), Some(count));
        }
    }
}

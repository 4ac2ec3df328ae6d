//! The outbox: a bounded queue of encoded gRPC frames, from the hub to the connection of one stream. Both ends are on
//! the same thread.
//!
//! Producers append and never wait; they check [`Outbox::is_full`] first. Small frames share one buffer, so a
//! connection can take many at once. Large values are not copied. A *streamed* response has its place in the queue, but
//! is encoded only when the connection gets there.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Bytes, BytesMut};
use kvorum_api::framing::{HEAD_BYTES, head};
use kvorum_store::KvBytes;
use tokio::sync::Notify;

use super::history::HistoryFailure;
use super::pin::PinnedHistory;
use super::publisher::ThreadCounters;
use super::{WatchLimits, catch_up::CatchUpSignal};
use std::sync::Arc;

/// Encoded values of this size or more are queued by reference instead of being copied into the outbox's buffer.
pub(super) const SHARE_BYTES_MIN: usize = 16 * 1024;

/// The same size within a response that alone fills an outbox, because every watcher may have such a response queued.
const SHARE_BYTES_MIN_IF_LONG: usize = 512;

/// The most bytes that a connection takes from an outbox at once. If the outbox is full, a compaction waits for its
/// watchers only while the connection keeps taking bytes. Small portions keep a client that slowly reads one huge
/// response from appearing stalled.
const TAKEN_BYTES_MAX: usize = 64 * 1024;

/// The outboxes of a thread keep their buffers for the next responses only if those fit into equal parts of this size.
const KEPT_BYTES_PER_THREAD: usize = 1024 * 1024;

/// The memory of a streamed response that waits in an outbox. While it is measured and queued, it takes twice as much.
const STREAMED_RESPONSE_BYTES: usize = 512;

/// The memory for one event that is matched to one watcher: 12 bytes, in a list that is copied whenever it doubles.
const DELIVERY_BYTES: usize = 36;

/// Bytes that are ready to be sent. An empty chunk stands for the rest of a streamed response.
#[derive(Default)]
struct Chunk {
    bytes: Bytes,
    messages: usize,
    events: u64,
    ends_message: bool,
}

/// State shared by a thread's outboxes.
pub(super) struct OutboxShared {
    pub(super) limits: WatchLimits,
    pub(super) thread_bytes: Cell<usize>,
    pub(super) thread_bytes_max: Cell<usize>,
    pub(super) counters: Arc<ThreadCounters>,
    pub(super) catch_up: Rc<CatchUpSignal>,
}

impl OutboxShared {
    /// Whether the thread's unread events are at their limit.
    pub(super) fn is_scarce(&self) -> bool {
        self.thread_bytes.get() >= self.thread_bytes_max.get()
    }

    /// [`WatchLimits::revision_deliveries`], or fewer if they would take more memory than the unread events may.
    pub(super) fn revision_deliveries_max(&self) -> usize {
        let fitting = self.thread_bytes_max.get() / DELIVERY_BYTES;
        fitting.max(self.limits.deliveries_per_turn).min(self.limits.revision_deliveries)
    }

    /// How many streamed responses are measured at a time.
    pub(super) fn measured_responses_max(&self) -> usize {
        (self.thread_bytes_max.get() / (2 * STREAMED_RESPONSE_BYTES)).max(self.limits.moves_per_turn)
    }

    /// The largest buffer that an idle outbox keeps.
    fn kept_bytes_max(self: &Rc<Self>) -> usize {
        // Each outbox has one reference.
        (KEPT_BYTES_PER_THREAD / Rc::strong_count(self)).max(1024)
    }

    /// Whether a revision of this size must be streamed. Each outbox takes one more revision however scarce memory is,
    /// so that no client waits for another; thousands of streams must not hold a large one each.
    pub(super) fn must_stream(&self, revision_bytes: impl FnOnce() -> usize) -> bool {
        self.is_scarce() && revision_bytes() > self.limits.outbox_bytes_floor
    }
}

struct OutboxState {
    shared: Rc<OutboxShared>,
    client: Option<SocketAddr>,
    chunks: VecDeque<Chunk>,
    /// The streamed responses, each with the size of what is not encoded yet.
    streamed: VecDeque<(Size, Box<dyn StreamedFrames>)>,
    tail: BytesMut,
    /// The lengths of the last two tails. The longer predicts the next, because a burst ends with a short one.
    last_tail_bytes: [usize; 2],
    tail_messages: usize,
    tail_events: u64,
    bytes: usize,
    messages: usize,
    /// The memory of the events that the stream's unsynced watchers have gathered for their next responses.
    gathered_bytes: usize,
    /// How many messages end in the chunk that the connection took last; see [`OutboxReceiver::last_messages`].
    last_messages: usize,
    is_inside_message: bool,
    receiver_waker: Option<Waker>,
    receiver_gone: bool,
    producer_gone: bool,
    /// The index of this outbox's stream, set while some of its watchers wait for room in the outbox.
    waiting_stream: Option<usize>,
    /// Keeps compactions from removing the history that the stream's watchers will need once the outbox has room again.
    /// Every chunk that the connection takes restarts the pin's idle timeout.
    pin: Option<PinnedHistory>,
    room_wanted: bool,
    signal: Rc<Notify>,
}

/// The producing half of a stream's response queue. After it is dropped, the receiver still gets the queued responses,
/// and then the end of the stream.
pub struct Outbox {
    state: Rc<RefCell<OutboxState>>,
}

/// The consuming half of a stream's response queue, held by the connection. Dropping it ends `serve_stream`.
pub struct OutboxReceiver {
    state: Rc<RefCell<OutboxState>>,
}

pub(super) fn outbox(shared: Rc<OutboxShared>, client: Option<SocketAddr>) -> (Outbox, OutboxReceiver) {
    let state = Rc::new(RefCell::new(OutboxState {
        shared,
        client,
        chunks: VecDeque::new(),
        streamed: VecDeque::new(),
        tail: BytesMut::new(),
        last_tail_bytes: [0; 2],
        tail_messages: 0,
        tail_events: 0,
        bytes: 0,
        messages: 0,
        gathered_bytes: 0,
        last_messages: 0,
        is_inside_message: false,
        receiver_waker: None,
        receiver_gone: false,
        producer_gone: false,
        waiting_stream: None,
        pin: None,
        room_wanted: false,
        signal: Rc::new(Notify::new()),
    }));
    (Outbox { state: Rc::clone(&state) }, OutboxReceiver { state })
}

impl OutboxState {
    fn is_full(&self) -> bool {
        let limits = &self.shared.limits;
        self.bytes >= limits.outbox_bytes
            || self.messages >= limits.outbox_messages
            || (self.bytes >= limits.outbox_bytes_floor && self.shared.is_scarce())
    }

    /// Whether the outbox is at most half full, and not held back by the thread's limit on queued bytes. Watchers that
    /// found the outbox full resume only then, because resuming costs a history read.
    fn is_roomy(&self) -> bool {
        let limits = &self.shared.limits;
        self.bytes <= limits.outbox_bytes / 2
            && self.messages <= limits.outbox_messages / 2
            && (self.bytes < limits.outbox_bytes_floor || !self.shared.is_scarce())
    }

    fn wake_receiver(&mut self) {
        if let Some(waker) = self.receiver_waker.take() {
            waker.wake();
        }
    }

    fn wake_receiver_later(&mut self, context: &Context<'_>) {
        if !self.receiver_waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            self.receiver_waker = Some(context.waker().clone());
        }
    }

    fn close_tail(&mut self, ends_message: bool) {
        if !self.tail.is_empty() {
            // The rest of a buffer keeps all of it allocated, so only a small buffer is used further.
            let is_small = self.tail.capacity() <= self.shared.kept_bytes_max();
            self.last_tail_bytes = [self.last_tail_bytes[1], self.tail.len()];
            let chunk = Chunk {
                bytes: if is_small { self.tail.split() } else { std::mem::take(&mut self.tail) }.freeze(),
                messages: self.tail_messages,
                events: self.tail_events,
                ends_message,
            };
            self.chunks.push_back(chunk);
            self.tail_messages = 0;
            self.tail_events = 0;
        }
    }

    /// Fills the tail, and begins another with the rest of `bytes`. So each part of a long response is freed once it is
    /// sent.
    #[cold]
    fn continue_in_new_tail(&mut self, bytes: &[u8]) {
        let (fitting, rest) = bytes.split_at(TAKEN_BYTES_MAX.saturating_sub(self.tail.len()));
        self.tail.extend_from_slice(fitting);
        self.close_tail(false);
        self.tail.extend_from_slice(rest);
    }

    /// Takes the first chunk, or as much of it as `cut` says.
    fn take_chunk(&mut self, cut: impl FnOnce(&[u8]) -> usize) -> Option<Bytes> {
        if self.chunks.is_empty() {
            self.close_tail(true);
        }
        let mut chunk = self.pop_joined()?;
        let taken_bytes = cut(&chunk.bytes).min(TAKEN_BYTES_MAX);
        if taken_bytes < chunk.bytes.len() {
            let first = Chunk { bytes: chunk.bytes.split_to(taken_bytes), ..Chunk::default() };
            self.chunks.push_front(std::mem::replace(&mut chunk, first));
        }

        self.bytes -= chunk.bytes.len();
        self.messages -= chunk.messages;
        self.last_messages = chunk.messages;
        self.is_inside_message = !chunk.ends_message;
        let shared = Rc::clone(&self.shared);
        shared.thread_bytes.set(shared.thread_bytes.get() - chunk.bytes.len());
        shared.counters.add_pending_events(-(chunk.events as i64));

        if let Some(pin) = &self.pin {
            pin.record_progress();
        }
        if let Some((_, frames)) = self.streamed.front() {
            frames.record_progress();
        }
        if self.is_roomy() {
            if let Some(stream) = self.waiting_stream.take() {
                self.pin = self.pin.as_ref().and_then(PinnedHistory::for_unparking);
                shared.catch_up.stream_has_room(stream);
            }
            if std::mem::take(&mut self.room_wanted) {
                self.signal.notify_one();
            }
        }
        Some(chunk.bytes)
    }

    /// Takes the first chunk. If it is a small piece of a message, the next small pieces are copied to its end, because
    /// the connection sends every chunk as a frame of its own.
    fn pop_joined(&mut self) -> Option<Chunk> {
        let is_small = |chunk: &Chunk| (1..SHARE_BYTES_MIN).contains(&chunk.bytes.len());
        let mut joined = self.chunks.pop_front()?;
        if joined.ends_message || !is_small(&joined) || !self.chunks.front().is_some_and(is_small) {
            return Some(joined);
        }

        let chunk_bytes = self.shared.limits.chunk_bytes;
        let mut bytes = Vec::with_capacity(chunk_bytes + SHARE_BYTES_MIN);
        bytes.extend_from_slice(&joined.bytes);
        while !joined.ends_message && bytes.len() < chunk_bytes && self.chunks.front().is_some_and(is_small) {
            let next = self.chunks.pop_front()?;
            bytes.extend_from_slice(&next.bytes);
            joined.messages += next.messages;
            joined.events += next.events;
            joined.ends_message = next.ends_message;
        }
        Some(Chunk { bytes: bytes.into(), ..joined })
    }

    /// If a streamed response is next, encodes about `bytes_max` of it.
    fn poll_streamed(&mut self, bytes_max: usize, context: &mut Context<'_>) -> Poll<Result<(), HistoryFailure>> {
        while self.chunks.front().is_some_and(|chunk| chunk.bytes.is_empty()) {
            let (left, frames) = self.streamed.front_mut().expect("an empty chunk stands for a streamed response");
            let mut pieces = Pieces { is_scarce: self.shared.is_scarce(), bytes_max, ..Pieces::default() };
            ready!(frames.poll_encode(&mut pieces, context))?;
            pieces.close_tail();

            let Size { bytes, messages, events } = pieces.size;
            *left =
                Size { bytes: left.bytes - bytes, messages: left.messages - messages, events: left.events - events };
            if left.bytes == 0 {
                self.streamed.pop_front();
                self.chunks.pop_front();
                self.shared.thread_bytes.update(|total| total - STREAMED_RESPONSE_BYTES);
            }
            self.shared.thread_bytes.update(|total| total + bytes);
            pieces.chunks.into_iter().rev().for_each(|chunk| self.chunks.push_front(chunk));
        }
        Poll::Ready(Ok(()))
    }

    /// Drops everything queued, updates the counters, and ends the stream.
    fn discard(&mut self) {
        self.receiver_gone = true;
        self.signal.notify_one();
        for (left, _) in self.streamed.drain(..) {
            self.bytes -= left.bytes;
            self.messages -= left.messages;
            self.shared.thread_bytes.update(|total| total - STREAMED_RESPONSE_BYTES);
            self.shared.counters.add_pending_events(-(left.events as i64));
        }

        self.close_tail(true);
        self.waiting_stream = None;
        while self.take_chunk(<[u8]>::len).is_some() {}
        self.tail = BytesMut::new();
    }
}

impl Outbox {
    /// Whether producers must stop appending. As long as the outbox is not full, one more response of any size may be
    /// appended.
    pub fn is_full(&self) -> bool {
        self.state.borrow().is_full()
    }

    pub(super) fn handle(&self) -> OutboxHandle {
        OutboxHandle { state: Rc::clone(&self.state) }
    }

    /// Waits until a response may be appended or the receiver is gone.
    pub(super) async fn room(&self) {
        let signal = Rc::clone(&self.state.borrow().signal);
        loop {
            {
                let mut state = self.state.borrow_mut();
                if !state.is_full() || state.receiver_gone {
                    return;
                }
                state.room_wanted = true;
            }
            signal.notified().await;
        }
    }

    /// The signal that wakes `serve_stream`: when the outbox has room, the receiver is gone, or the stream has failed.
    pub(super) fn signal(&self) -> Rc<Notify> {
        Rc::clone(&self.state.borrow().signal)
    }

    pub(super) fn receiver_gone(&self) -> bool {
        self.state.borrow().receiver_gone
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        let mut state = self.state.borrow_mut();
        state.producer_gone = true;
        state.wake_receiver();
    }
}

/// The handle through which the thread's event delivery appends to a stream's outbox.
pub(super) struct OutboxHandle {
    state: Rc<RefCell<OutboxState>>,
}

impl OutboxHandle {
    pub(super) fn is_full(&self) -> bool {
        self.state.borrow().is_full()
    }

    /// The size of the queued responses and gathered events, without the parts of streamed responses that are not
    /// encoded yet.
    pub(super) fn memory_bytes(&self) -> usize {
        let state = self.state.borrow();
        let unencoded_bytes: usize = state.streamed.iter().map(|(left, _)| left.bytes).sum();
        state.gathered_bytes + state.bytes - unencoded_bytes + state.streamed.len() * STREAMED_RESPONSE_BYTES
    }

    /// Records that the gathered events of one watcher have changed from `before` to `now` bytes.
    pub(super) fn count_gathered(&self, before: usize, now: usize) {
        let mut state = self.state.borrow_mut();
        state.gathered_bytes = state.gathered_bytes + now - before;
        state.shared.thread_bytes.update(|bytes| bytes + now - before);
    }

    /// Whether gathered events may wait for further ones. No client can read them meanwhile, so they leave half of the
    /// thread's limit to other responses.
    pub(super) fn may_keep_gathered(&self) -> bool {
        let OutboxState { shared, gathered_bytes, .. } = &*self.state.borrow();
        *gathered_bytes <= shared.limits.gathered_bytes
            && shared.thread_bytes.get() <= shared.thread_bytes_max.get() / 2
    }

    /// How many more bytes this stream may queue while the thread's unread watch events are at their limit. `None` if
    /// they are below it.
    pub(super) fn scarce_room(&self) -> Option<usize> {
        let OutboxState { shared, bytes, .. } = &*self.state.borrow();
        shared.is_scarce().then(|| shared.limits.outbox_bytes_floor.saturating_sub(*bytes))
    }

    /// See [`OutboxShared::must_stream`].
    pub(super) fn must_stream(&self, revision_bytes: impl FnOnce() -> usize) -> bool {
        self.state.borrow().shared.must_stream(revision_bytes)
    }

    pub(super) fn client(&self) -> Option<SocketAddr> {
        self.state.borrow().client
    }

    /// Requests a call of [`CatchUpSignal::stream_has_room`] once the outbox has room.
    pub(super) fn notify_when_roomy(&self, stream: usize) {
        self.state.borrow_mut().waiting_stream = Some(stream);
    }

    /// Keeps compactions from removing the history from revision `next` on, for a watcher that waits for room in the
    /// outbox, until [`Self::take_pin`]. Does nothing if the outbox's pin already covers `next`, or if `pin` does not.
    pub(super) fn keep_history(&self, pin: &PinnedHistory, next: i64) {
        let held = &mut self.state.borrow_mut().pin;
        if !held.as_ref().is_some_and(|held| held.covers(next)) && pin.covers(next) {
            *held = Some(pin.for_parked(next));
        }
    }

    pub(super) fn take_pin(&self) -> Option<PinnedHistory> {
        self.state.borrow_mut().pin.take()
    }

    pub(super) fn wake_service(&self) {
        self.state.borrow().signal.notify_one();
    }

    /// Appends frames of exactly this size, which are encoded as the connection takes them.
    pub(super) fn append_streamed(&self, size: Size, frames: Box<dyn StreamedFrames>) {
        let mut state = self.state.borrow_mut();
        if state.receiver_gone {
            return;
        }

        state.close_tail(true);
        state.chunks.push_back(Chunk::default());
        state.streamed.push_back((size, frames));
        state.bytes += size.bytes;
        state.messages += size.messages;
        state.shared.thread_bytes.update(|total| total + STREAMED_RESPONSE_BYTES);
        state.shared.counters.add_pending_events(size.events as i64);
        state.wake_receiver();
    }

    /// Appends one gRPC frame. `write` must write a message of exactly `length` bytes.
    pub(super) fn append(&self, length: usize, events: usize, write: impl FnOnce(&mut FrameWriter<'_>)) {
        let mut state = self.state.borrow_mut();
        if state.receiver_gone {
            return;
        }

        let total = HEAD_BYTES + length;
        if total < SHARE_BYTES_MIN {
            let expected_bytes =
                if state.tail.is_empty() { state.last_tail_bytes[0].max(state.last_tail_bytes[1]) } else { 0 };
            state.tail.reserve(total.max(expected_bytes));
        }
        state.tail.extend_from_slice(&head(length));
        let is_long = total > state.shared.limits.outbox_bytes;
        let share_bytes_min = if is_long { SHARE_BYTES_MIN_IF_LONG } else { SHARE_BYTES_MIN };
        let mut writer = FrameWriter { state: &mut state, written: HEAD_BYTES, share_bytes_min };
        write(&mut writer);
        assert_eq!(writer.written, total, "a frame must have the announced length");

        state.bytes += total;
        state.messages += 1;
        state.shared.thread_bytes.update(|bytes| bytes + total);
        state.shared.counters.add_pending_events(events as i64);
        if state.tail.is_empty() {
            // The frame ended with a value that was passed by reference, so that value's chunk counts the message.
            let last = state.chunks.back_mut().expect("the frame's last chunk was just added");
            last.messages += 1;
            last.ends_message = true;
            last.events += events as u64;
        } else {
            state.tail_messages += 1;
            state.tail_events += events as u64;
            if state.tail.len() >= state.shared.limits.chunk_bytes {
                state.close_tail(true);
            }
        }

        state.wake_receiver();
    }
}

/// Writes the message of one frame.
pub(super) struct FrameWriter<'a> {
    state: &'a mut OutboxState,
    written: usize,
    share_bytes_min: usize,
}

/// A destination for the encoded bytes of a message.
pub(super) trait Sink {
    fn put(&mut self, bytes: &[u8]);

    /// Appends `bytes` by reference, without copying them.
    fn put_piece(&mut self, bytes: Bytes);

    fn share_bytes_min(&self) -> usize;

    /// Appends an encoded `KeyValue`: by reference if it is large, and otherwise as a copy.
    #[inline]
    fn put_shared(&mut self, bytes: &KvBytes) {
        if bytes.len() < self.share_bytes_min() {
            self.put(bytes)
        } else {
            self.put_piece(Bytes::from_owner(Arc::clone(bytes)))
        }
    }
}

impl Sink for FrameWriter<'_> {
    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) {
        self.written += bytes.len();
        if self.state.tail.len() + bytes.len() <= TAKEN_BYTES_MAX {
            self.state.tail.extend_from_slice(bytes);
        } else {
            self.state.continue_in_new_tail(bytes);
        }
    }

    fn put_piece(&mut self, bytes: Bytes) {
        self.state.close_tail(false);
        self.written += bytes.len();
        self.state.chunks.push_back(Chunk { bytes, messages: 0, events: 0, ends_message: false });
    }

    fn share_bytes_min(&self) -> usize {
        self.share_bytes_min
    }
}

/// Frames that are encoded as the connection takes them.
pub(super) trait StreamedFrames {
    /// Encodes a little more, which may be nothing.
    fn poll_encode(&mut self, pieces: &mut Pieces, context: &mut Context<'_>) -> Poll<Result<(), HistoryFailure>>;

    /// Records that the watch's client is still reading, so that a compaction keeps waiting for it.
    fn record_progress(&self);
}

#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) bytes: usize,
    pub(super) messages: usize,
    pub(super) events: usize,
}

/// What one step of [`StreamedFrames`] has encoded.
#[derive(Default)]
pub(super) struct Pieces {
    pub(super) size: Size,
    /// Memory is scarce, so these pieces must not keep a large value allocated.
    pub(super) is_scarce: bool,
    /// What the connection can take now. The rest would stay in memory until its client reads on.
    pub(super) bytes_max: usize,
    chunks: Vec<Chunk>,
    tail: Vec<u8>,
}

impl Pieces {
    pub(super) fn end_message(&mut self, events: usize) {
        self.close_tail();
        let last = self.chunks.pop().expect("a message ends with an event");
        self.chunks.push(Chunk { messages: 1, events: events as u64, ends_message: true, ..last });
        self.size.messages += 1;
        self.size.events += events;
    }

    fn close_tail(&mut self) {
        if !self.tail.is_empty() {
            self.chunks.push(Chunk { bytes: std::mem::take(&mut self.tail).into(), ..Chunk::default() });
        }
    }
}

impl Sink for Pieces {
    fn put(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
        self.size.bytes += bytes.len();
    }

    fn put_piece(&mut self, bytes: Bytes) {
        self.close_tail();
        self.size.bytes += bytes.len();
        self.chunks.push(Chunk { bytes, ..Chunk::default() });
    }

    fn share_bytes_min(&self) -> usize {
        SHARE_BYTES_MIN
    }
}

impl OutboxReceiver {
    /// Whether `poll_next` has ended early, perhaps inside a message, because the rest could not be read. The stream
    /// must be reset. Its client then resumes after the last complete response.
    pub fn is_broken_off(&self) -> bool {
        self.state.borrow().receiver_gone
    }

    /// How many messages end in the bytes that `poll_next` returned last.
    pub fn last_messages(&self) -> usize {
        self.state.borrow().last_messages
    }

    /// Whether the bytes that `poll_next` returned last may end inside a message. The rest of that message is already
    /// queued.
    pub fn is_inside_message(&self) -> bool {
        self.state.borrow().is_inside_message
    }

    /// The next piece of the response body: one or more complete frames, or a part of a large frame. Returns `None`
    /// once the `Outbox` was dropped and everything was taken.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.poll_part(usize::MAX, <[u8]>::len, context)
    }

    /// As [`Self::poll_next`], for a connection with room for `bytes_max`. `cut` says how much of a piece it takes.
    pub fn poll_part(
        &mut self,
        bytes_max: usize,
        cut: impl FnOnce(&[u8]) -> usize,
        context: &mut Context<'_>,
    ) -> Poll<Option<Bytes>> {
        assert!(bytes_max > 0, "the connection can take something");
        let mut state = self.state.borrow_mut();
        if ready!(state.poll_streamed(bytes_max, context)).is_err() {
            state.discard();
        }
        if let Some(bytes) = state.take_chunk(cut) {
            return Poll::Ready(Some(bytes));
        }
        if state.producer_gone || state.receiver_gone {
            return Poll::Ready(None);
        }
        state.wake_receiver_later(context);
        Poll::Pending
    }

    /// Waits until something is queued, or the stream has ended. Returns how many bytes [`Self::poll_next`] would take
    /// at most, so that the caller can wait for that memory before a streamed response is encoded.
    pub fn poll_queued(&mut self, context: &mut Context<'_>) -> Poll<usize> {
        let mut state = self.state.borrow_mut();
        if state.bytes > 0 || state.producer_gone || state.receiver_gone {
            return Poll::Ready(state.bytes.min(TAKEN_BYTES_MAX));
        }
        state.wake_receiver_later(context);
        Poll::Pending
    }

    /// The size of all queued responses.
    pub fn queued_bytes(&self) -> usize {
        self.state.borrow().bytes
    }
}

impl Drop for OutboxReceiver {
    fn drop(&mut self) {
        self.state.borrow_mut().discard();
    }
}

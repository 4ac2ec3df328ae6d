//! The response of one watcher to a large revision. gRPC puts the length of a message before it, so the response is
//! first measured. It is then encoded slice by slice, as its client reads: a stalled client holds one piece.
//!
//! The bytes equal those of [`crate::encode::append_events`].

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use kvorum_api::framing::{HEAD_BYTES, head};
use kvorum_api::status::MESSAGE_BYTES_MAX;
use kvorum_store::watch::Watch;
use kvorum_store::{Event, EventBatch};

use crate::encode::{EventRef, FRAGMENT_FLAG, ResponseShape};
use crate::history::{HistoryFailure, HistoryFuture};
use crate::outbox::{Pieces, Sink, Size, StreamedFrames};
use crate::slices::SlicedRevision;

/// How much of a response is encoded at a time.
const PIECE_BYTES: usize = 32 * 1024;

/// The place of an event in a [`SlicedRevision`].
#[derive(Clone, Copy)]
pub(crate) struct Place {
    pub(crate) slice: usize,
    pub(crate) event: usize,
}

/// The events of one gRPC message.
#[derive(Clone, Copy, Default)]
struct Fragment {
    bytes: usize,
    events: usize,
}

/// The lengths of the messages of a response.
pub(crate) struct MeasuredResponse {
    watch: Watch,
    /// The encoded header and watch id, with which every fragment begins.
    base: Vec<u8>,
    fragment_bytes: usize,
    fragments: VecDeque<Fragment>,
    pub(crate) first: Place,
}

impl MeasuredResponse {
    pub(crate) fn new(watch: Watch, shape: ResponseShape<'_>, first: Place) -> Self {
        let mut base = shape.header_field.as_slice().to_vec();
        shape.write_watch_id(|byte| base.push(byte));
        let fragment_bytes = shape.fragment_bytes.unwrap_or(usize::MAX);
        Self { watch, base, fragment_bytes, fragments: VecDeque::new(), first }
    }

    pub(crate) fn add(&mut self, event: &Event) {
        let bytes = EventRef::of(event, self.watch.wants_previous).field_length();
        match self.fragments.back_mut() {
            Some(last) if self.base.len() + FRAGMENT_FLAG.len() + last.bytes + bytes < self.fragment_bytes => {
                *last = Fragment { bytes: last.bytes + bytes, events: last.events + 1 };
            }
            _ => self.fragments.push_back(Fragment { bytes, events: 1 }),
        }
    }

    pub(crate) fn fits_into_grpc(&self) -> bool {
        self.fragments.iter().all(|fragment| self.base.len() + fragment.bytes <= MESSAGE_BYTES_MAX)
    }

    /// Ends the measurement. Returns the size of the response, and what encodes it.
    pub(crate) fn stream(mut self, revision: Rc<SlicedRevision>) -> (Size, StreamedResponse) {
        let bytes = self.fragments.iter().map(|fragment| fragment.bytes).sum();
        let events = self.fragments.iter().map(|fragment| fragment.events).sum();
        // `add` has allowed for the flag of a fragment, without which all events may fit into one message.
        if self.base.len() + bytes < self.fragment_bytes {
            self.fragments = [Fragment { bytes, events }].into();
        }

        let messages = self.fragments.len();
        let framing_bytes = messages * (HEAD_BYTES + self.base.len()) + (messages - 1) * FRAGMENT_FLAG.len();
        let size = Size { bytes: framing_bytes + bytes, messages, events };
        let next = self.first;
        (size, StreamedResponse { measured: self, revision, next, reading: None, sent_of_event: 0, unsent_bytes: 0 })
    }
}

pub(crate) struct StreamedResponse {
    /// Its first fragment is the one that is being sent.
    measured: MeasuredResponse,
    revision: Rc<SlicedRevision>,
    next: Place,
    reading: Option<HistoryFuture<Rc<EventBatch>>>,
    /// How much of the next event is encoded already.
    sent_of_event: usize,
    /// What is missing of a fragment that has begun; 0 between two fragments.
    unsent_bytes: usize,
}

impl StreamedResponse {
    fn poll_slice(&mut self, context: &mut Context<'_>) -> Poll<Result<Rc<EventBatch>, HistoryFailure>> {
        if self.next.slice == self.revision.slice_count() {
            return Poll::Ready(Err(self.revision.changed()));
        }
        let reading = self.reading.get_or_insert_with(|| Box::pin(Rc::clone(&self.revision).slice(self.next.slice)));
        let slice = ready!(reading.as_mut().poll(context));
        self.reading = None;
        Poll::Ready(slice)
    }

    fn encode(&mut self, event: &Event, pieces: &mut Pieces) -> Result<(), HistoryFailure> {
        let MeasuredResponse { watch, base, fragments, .. } = &mut self.measured;
        let fragment = fragments[0];
        if self.unsent_bytes == 0 {
            let flag = if fragments.len() > 1 { FRAGMENT_FLAG } else { &[] };
            pieces.put(&head(base.len() + flag.len() + fragment.bytes));
            pieces.put(base);
            pieces.put(flag);
            self.unsent_bytes = fragment.bytes;
        }

        let event = EventRef::of(event, watch.wants_previous);
        let rest = event.field_length() - self.sent_of_event;
        let room = pieces.bytes_max.saturating_sub(pieces.size.bytes).clamp(1, PIECE_BYTES);
        // Only a whole value is passed by reference, so the rest of an event is copied in pieces too.
        let length = if pieces.is_scarce || self.sent_of_event > 0 { rest.min(room) } else { rest };
        self.unsent_bytes = self.unsent_bytes.checked_sub(length).ok_or_else(|| self.revision.changed())?;
        event.write(&mut Excerpt { pieces, skipped: self.sent_of_event, length });
        self.sent_of_event = if length < rest { self.sent_of_event + length } else { 0 };
        if self.unsent_bytes == 0 {
            pieces.end_message(fragment.events);
            fragments.pop_front();
        }
        Ok(())
    }
}

impl StreamedFrames for StreamedResponse {
    fn poll_encode(&mut self, pieces: &mut Pieces, context: &mut Context<'_>) -> Poll<Result<(), HistoryFailure>> {
        let slice = ready!(self.poll_slice(context))?;

        // A short message is encoded whole, so that it can leave in one frame.
        if self.measured.fragments.front().is_some_and(|fragment| fragment.bytes < PIECE_BYTES / 2) {
            pieces.bytes_max = pieces.bytes_max.max(PIECE_BYTES);
        }
        for event in &slice.events[self.next.event..] {
            if pieces.size.bytes >= PIECE_BYTES.min(pieces.bytes_max) || self.measured.fragments.is_empty() {
                return Poll::Ready(Ok(()));
            }
            if self.measured.watch.receives(event) {
                self.encode(event, pieces)?;
            }
            if self.sent_of_event > 0 {
                return Poll::Ready(Ok(()));
            }
            self.next.event += 1;
        }
        self.next = Place { slice: self.next.slice + 1, event: 0 };
        Poll::Ready(Ok(()))
    }

    fn record_progress(&self) {
        self.revision.history.record_progress();
    }
}

/// Passes on `length` bytes of what is written, after the first `skipped`.
struct Excerpt<'a> {
    pieces: &'a mut Pieces,
    skipped: usize,
    length: usize,
}

impl Excerpt<'_> {
    /// Which of the next `written` bytes are passed on.
    fn advance(&mut self, written: usize) -> Range<usize> {
        let start = self.skipped.min(written);
        let end = written.min(start + self.length);
        self.skipped -= start;
        self.length -= end - start;
        start..end
    }
}

impl Sink for Excerpt<'_> {
    fn put(&mut self, bytes: &[u8]) {
        let part = self.advance(bytes.len());
        self.pieces.put(&bytes[part]);
    }

    fn put_piece(&mut self, bytes: Bytes) {
        let part = self.advance(bytes.len());
        if part.len() == bytes.len() { self.pieces.put_piece(bytes) } else { self.pieces.put(&bytes[part]) }
    }

    fn share_bytes_min(&self) -> usize {
        self.pieces.share_bytes_min()
    }
}

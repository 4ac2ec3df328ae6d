//! One watch in the task of a [`super::Watcher`]: what it has delivered, and from which revision it resumes.

use kvorum_api::etcdserverpb::WatchCreateRequest;
use tokio::sync::oneshot;

use super::history::SeenHistory;
use super::{Item, WatchError, WatchResponse};
use crate::buffer::Buffer;
use crate::response::{Event, EventExt as _, ResponseHeader};
use crate::streaming::StreamId;

/// How often in a row a watch requests the same events again; see [`WatchEntry::refetches`].
const REFETCHES_MAX: u8 = 5;

/// The state of one watch that is kept when the watch moves to another stream.
pub struct WatchEntry {
    pub request: WatchCreateRequest,
    pub buffer: Buffer<Item>,
    /// Notified when the watch is created for the first time.
    pub created: Option<oneshot::Sender<Result<ResponseHeader, WatchError>>>,
    /// The first revision not yet delivered to the consumer; 0 until the server has reported its current revision.
    pub next_revision: i64,
    /// A stalled member had no events for the watch up to this revision; 0 if unknown. The only evidence is the silence
    /// of that member's stream, so the watch skips these revisions only if they are compacted.
    pub idle_through_revision: i64,
    /// The events of an answer that has not arrived completely.
    pub fragments: Vec<Event>,
    pub state: WatchState,
    /// The stream on which the server last confirmed the watch.
    pub stream: Option<StreamId>,
    pub history: SeenHistory,
    /// Whether the watch continues after its stream was closed.
    pub resumes: bool,
    /// Set from a pause until the watch has caught up: how often the next events were requested again.
    ///
    /// A pause cancels the watch and creates it again, and around both steps etcd may ignore the watch's options. An
    /// answer then lacks the previous values, or is not split into fragments and exceeds the size limit. A quick
    /// consumer would have got a sound answer, so the watch drops such an answer and requests its events again.
    pub refetches: Option<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WatchState {
    /// The watch is requested on every new stream, until one of the streams confirms it.
    Waiting,
    /// The server has confirmed the watch with this watch id.
    Live(i64),
    /// The watch is cancelled on the server, and is created again once the consumer has emptied its buffer.
    Parked,
}

impl WatchEntry {
    /// Whether the watch resumes on etcd, whose older versions silently omit a deletion at exactly the compacted
    /// revision. Such a watch starts one revision early, where the server reports that compaction.
    pub fn may_miss_deletion(&self) -> bool {
        self.next_revision > self.request.start_revision.max(1) && self.history.name().is_none()
    }

    /// Whether the watch is fetching previous values that an answer lacked. They are in the revision before
    /// `next_revision`, so the watch starts there, and ends if that revision is compacted.
    pub fn needs_previous_revision(&self) -> bool {
        self.request.prev_kv && self.refetches.is_some_and(|count| count > 0)
    }

    /// Whether one of these events is new to the watch, and lacks a previous value that was asked for.
    pub fn lacks_previous_value(&self, events: &[Event]) -> bool {
        let lacks = |event: &Event| event.prev_kv.is_none() && !event.is_create();
        self.request.prev_kv && events.iter().any(|event| lacks(event) && event.revision() >= self.next_revision)
    }

    /// Counts a request for the same events. Returns false if the watch may not request them again.
    pub fn count_refetch(&mut self) -> bool {
        self.refetches.as_mut().filter(|count| **count < REFETCHES_MAX).map(|count| *count += 1).is_some()
    }

    pub fn deliver_progress(&self, header: ResponseHeader) {
        let response = WatchResponse { header, events: Vec::new() };
        self.buffer.push_newest(Ok(response), usize::MAX, |last| matches!(last, Ok(last) if last.is_progress()));
    }
}

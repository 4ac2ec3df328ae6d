//! One watch in the task of a [`super::Watcher`]: what it has delivered, and from which revision it resumes.

use kvorum_api::etcdserverpb::WatchCreateRequest;
use tokio::sync::oneshot;

use super::history::SeenHistory;
use super::versions::keeps_compacted_deletions;
use super::{Item, WatchError, WatchResponse};
use crate::buffer::Buffer;
use crate::connection::Connection;
use crate::response::{Event, ResponseHeader};
use crate::streaming::StreamId;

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
    /// The start revision for the next create request. On etcd, a resumed watch starts one revision early, and the
    /// repeated events are dropped. The reason: etcd before 3.5.16 may silently omit a deletion at exactly the
    /// compacted revision, but reports the compaction to a watch that starts before it.
    pub fn start_revision(&self) -> i64 {
        let has_advanced = self.next_revision > self.request.start_revision.max(1);
        self.next_revision - i64::from(has_advanced && !self.history.is_named())
    }

    /// Lets the watch start at exactly `next_revision`, because the revision before it is compacted. Delivery waits for
    /// a lookup of the member's version: the watch ends with `error` if that version may omit a deletion at the
    /// compacted revision.
    pub fn start_exactly(&mut self, error: WatchError, member_id: u64, connection: &Connection) {
        self.request.start_revision = self.next_revision;
        let block = self.buffer.block_delivery();
        let buffer = self.buffer.clone();
        let asked = connection.clone();
        connection.spawn(async move {
            if !keeps_compacted_deletions(&asked, member_id).await {
                buffer.abort(Err(error));
            }
            drop(block);
        });
    }

    pub fn deliver_progress(&self, header: ResponseHeader) {
        let response = WatchResponse { header, events: Vec::new() };
        self.buffer.push_newest(Ok(response), usize::MAX, |last| matches!(last, Ok(last) if last.is_progress()));
    }
}

//! The state of one gRPC watch stream in the task of a [`super::Watcher`]: the requests that wait to be sent or
//! answered, and the watches that the stream serves.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use kvorum_api::HistoryName;
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse};
use prost::Message as _;
use tokio::time::Instant;

use super::IN_FLIGHT_BYTES_MAX;
use super::entry::WatchEntry;
use super::history::HistoryCheck;
use super::probes::Probing;
use super::progress::{ProgressRequests, WatchStart};
use crate::streaming::StreamId;

/// The requests and watches of one gRPC watch stream.
#[derive(Default)]
pub struct StreamState {
    /// The watches that the server has confirmed on this stream, by watch id.
    pub active_watches: BTreeMap<i64, ActiveWatch>,
    /// The create requests that the server has not answered yet, oldest first. Some may still be in `outgoing`.
    pub pending_creates: VecDeque<PendingCreate>,
    /// The watch id of the last create request that was queued.
    pub last_queued_id: i64,
    /// The watch id of the last create request that was sent.
    pub last_sent_id: i64,
    /// Whether the server has confirmed a watch with the id that the client chose.
    pub keeps_ids: bool,
    /// The requests that wait to be sent.
    pub outgoing: VecDeque<RequestUnion>,
    pub progress: ProgressRequests,
    /// Whether too many streams are open, so that each watch moves to the newest stream after its next event or
    /// progress notification.
    pub is_draining: bool,
    /// The stream's endpoint. The first confirmed watch takes it, to start probing the member there.
    pub endpoint: Option<Arc<str>>,
    pub probing: Option<Probing>,
    pub health: Health,
    /// A revision that the stream's member had applied seconds before it counted as stalled; 0 if unknown. This
    /// revision substitutes for the answer to the last progress request, which etcd omits while any watch of the stream
    /// is unsynced.
    pub member_revision: i64,
    /// The watches that started early for others, and were dropped before their first answer, by watch id. They are
    /// cancelled after that answer, because it may report a compaction.
    pub dropped_early_watches: BTreeMap<i64, Vec<ExactStart>>,
    /// The checks for watches that have moved to this stream, by their former stream and the name of their history.
    /// None if there was nothing to check.
    pub history_checks: HashMap<(StreamId, Option<HistoryName>), Option<Arc<HistoryCheck>>>,
}

/// Whether the member of a watch stream still applies entries.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Health {
    #[default]
    Serving,
    /// The member has stalled. The stream is read until this time, to get the answer to a last progress request.
    Leaving { until: Instant },
    /// The member has stalled, and the wait for its last answers is over: the stream must be closed.
    Stalled,
}

/// A create request that the server has not answered yet.
pub struct PendingCreate {
    pub id: i64,
    /// The watch's number within this process, which stays the same on every stream.
    pub number: u64,
    /// The watch's `next_revision` when the request was queued.
    pub next_revision: i64,
    /// How many progress requests were queued on the stream before this create request.
    pub earlier_progress_requests: u64,
    /// If the watch starts early: the watches that are requested once the server has answered this request.
    pub followers: Vec<u64>,
}

/// A watch that [may miss a deletion](WatchEntry::may_miss_deletion), but does not start early. It is listed with
/// another watch, which starts before it and so learns of any compaction that concerns either.
pub struct ExactStart {
    pub number: u64,
    pub revision: i64,
}

impl ExactStart {
    /// The numbers of those watches that start at this revision.
    pub fn numbers_at(starts: &[Self], revision: i64) -> Vec<u64> {
        starts.iter().filter(|start| start.revision == revision).map(|start| start.number).collect()
    }
}

/// A watch that the server has confirmed on one stream.
pub struct ActiveWatch {
    pub number: u64,
    pub start: WatchStart,
    /// The revision of the last answer to a progress request that covered the watch.
    pub reported_revision: i64,
    /// The revision with which a stalled member answered the last progress request for this watch; 0 if there was no
    /// such answer. The consumer does not get that answer.
    pub final_revision: i64,
    /// Whether the member was last seen to send the watch's events as they happen, rather than from its history.
    pub is_synced: bool,
    /// How many of the stream's progress requests are settled for this watch, because they were answered or preceded
    /// the watch. While the stream has made more requests, a progress notification for the watch counts as an answer.
    pub answered_requests: u64,
    /// Set once the watch is cancelled because its buffer is full: the bytes of answers that have arrived since.
    pub in_flight_bytes: Option<usize>,
    /// If the watch started early, and has had no answer yet: the watches that rely on it.
    pub exact_starts: Vec<ExactStart>,
}

impl ActiveWatch {
    /// `revision` is the store's revision in the answer that confirmed the watch.
    pub fn new(creation: &PendingCreate, revision: i64) -> Self {
        Self {
            number: creation.number,
            start: WatchStart { earlier_requests: creation.earlier_progress_requests, revision },
            reported_revision: 0,
            final_revision: 0,
            is_synced: creation.next_revision == 0 || creation.next_revision > revision,
            answered_requests: creation.earlier_progress_requests,
            in_flight_bytes: None,
            exact_starts: Vec::new(),
        }
    }

    /// Whether the watch waits for the server to confirm its pause.
    pub fn is_pausing(&self) -> bool {
        self.in_flight_bytes.is_some()
    }
}

impl StreamState {
    /// When the stream is to be closed, if its member has stalled.
    pub fn leaves_at(&self) -> Option<Instant> {
        match self.health {
            Health::Leaving { until } => Some(until),
            Health::Serving | Health::Stalled => None,
        }
    }

    /// Sets the revision from which a watch resumes after this stream was closed, as late as the stream's answers to
    /// progress requests allow.
    pub fn pass_on_progress(&self, active: &ActiveWatch, entry: &mut WatchEntry) {
        if self.progress.is_ordered() {
            entry.next_revision = entry.next_revision.max(active.reported_revision.max(active.final_revision) + 1);
        } else if active.reported_revision >= entry.next_revision {
            // The consumer was told of progress through this revision, and may have compacted there. So resume at
            // exactly `next_revision`, not one revision earlier.
            entry.request.start_revision = entry.next_revision;
        }

        // Silence proves that there were no events only for a synced watch. An unsynced watch reads old events from the
        // member's disk, which may be what hangs.
        if active.is_synced && !active.is_pausing() && self.health == Health::Stalled {
            entry.idle_through_revision = active.final_revision.max(self.member_revision);
        }
    }

    /// Queues the create requests for these watches.
    ///
    /// A watch that starts early gets its last events again, with their values. So of all watches that may miss a
    /// deletion, only the one with the oldest revision starts early. The others follow once it is confirmed.
    pub fn create_all(&mut self, watches: &[(u64, &WatchEntry)]) {
        let (exposed, others): (Vec<_>, Vec<_>) = watches.iter().partition(|(_, entry)| entry.may_miss_deletion());
        if let Some(&(oldest, entry)) = exposed.iter().min_by_key(|(_, entry)| entry.next_revision) {
            let followers = exposed.iter().map(|(number, _)| *number).filter(|number| *number != oldest);
            self.create(oldest, entry, entry.next_revision - 1, followers.collect());
        }
        others.into_iter().for_each(|(number, entry)| self.create_exactly(number, entry));
    }

    /// Queues the followers of the confirmed watch with this id.
    pub fn create_followers(&mut self, watch_id: i64, followers: &[(u64, &WatchEntry)]) {
        followers.iter().for_each(|(number, entry)| self.create_exactly(*number, entry));
        if let Some(active) = self.active_watches.get_mut(&watch_id) {
            let start = |&(number, entry): &(u64, &WatchEntry)| ExactStart { number, revision: entry.next_revision };
            active.exact_starts = followers.iter().map(start).collect();
        }
    }

    fn create_exactly(&mut self, number: u64, entry: &WatchEntry) {
        self.create(number, entry, entry.next_revision - i64::from(entry.needs_previous_revision()), Vec::new());
    }

    /// The client chooses the watch id, which etcd allows since 3.4. These ids begin at 1; etcd's gRPC proxy ignores
    /// them and counts from 0, so its id for a watch is always lower than the client's.
    fn create(&mut self, number: u64, entry: &WatchEntry, start_revision: i64, followers: Vec<u64>) {
        self.last_queued_id += 1;
        let id = self.last_queued_id;
        let next_revision = entry.next_revision;
        let earlier_progress_requests = self.progress.requests();
        let creation = PendingCreate { id, number, next_revision, earlier_progress_requests, followers };
        self.pending_creates.push_back(creation);

        // Always request progress notifications. Otherwise an idle watch would resume from a revision that was
        // compacted long ago.
        let request =
            WatchCreateRequest { watch_id: id, start_revision, progress_notify: true, ..entry.request.clone() };
        self.outgoing.push_back(RequestUnion::CreateRequest(request));
    }

    /// Whether a request may be sent. Until the server has shown that it keeps the client's watch ids, only one create
    /// request may be unanswered: etcd's gRPC proxy chooses the ids itself and confirms in any order.
    pub fn has_request(&self) -> bool {
        let is_unanswered = self.pending_creates.front().is_some_and(|creation| creation.id <= self.last_sent_id);
        let must_wait = |request: &_| matches!(request, RequestUnion::CreateRequest(_)) && is_unanswered;
        self.outgoing.front().is_some_and(|request| self.keeps_ids || !must_wait(request))
    }

    pub fn next_request(&mut self) -> Option<RequestUnion> {
        let request = self.outgoing.pop_front()?;
        if let RequestUnion::CreateRequest(create) = &request {
            self.last_sent_id = create.watch_id;
        }
        Some(request)
    }

    /// Removes the create request that an answer with this watch id belongs to. An answer with an unknown id belongs to
    /// the oldest request: a refusal has no id, and refusals come in the order of the requests.
    pub fn take_pending_create(&mut self, watch_id: i64) -> Option<PendingCreate> {
        let place = self.pending_creates.iter().position(|creation| creation.id == watch_id);
        self.keeps_ids |= place.is_some();
        self.pending_creates.remove(place.unwrap_or(0))
    }

    /// Cancels a watch on the server, and ignores its further answers.
    pub fn cancel(&mut self, watch_id: i64) {
        match self.active_watches.remove(&watch_id) {
            Some(active) if active.is_pausing() => {}
            Some(active) if !active.exact_starts.is_empty() => {
                self.dropped_early_watches.insert(watch_id, active.exact_starts);
            }
            _ => self.outgoing.push_back(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })),
        }
    }

    /// Cancels a watch on the server because its buffer is full, but keeps accepting its answers until the server
    /// confirms the cancellation. If the answers in flight were dropped, the server would have to send them again.
    pub fn pause(&mut self, watch_id: i64) {
        if let Some(active) = self.active_watches.get_mut(&watch_id).filter(|active| !active.is_pausing()) {
            active.in_flight_bytes = Some(0);
            self.outgoing.push_back(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    /// Adds an answer to the bytes that a pausing watch has received. Returns false once the watch has reached
    /// [`IN_FLIGHT_BYTES_MAX`] and must accept no further answer.
    pub fn count_in_flight(&mut self, watch_id: i64, answer: &WatchResponse) -> bool {
        let Some(bytes) = self.active_watches.get_mut(&watch_id).and_then(|active| active.in_flight_bytes.as_mut())
        else {
            return true;
        };
        *bytes += answer.encoded_len();
        answer.fragment || *bytes < IN_FLIGHT_BYTES_MAX
    }

    pub fn request_progress(&mut self) {
        // If the last queued request is a progress request, its answer serves this caller too.
        if !matches!(self.outgoing.back(), Some(RequestUnion::ProgressRequest(_))) {
            self.progress.record_request();
            self.outgoing.push_back(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        }
    }
}

//! One gRPC stream in the task of a [`super::Watcher`]: the requests that wait to be sent or answered, and its watches.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse};
use prost::Message as _;
use tokio::time::Instant;

use super::IN_FLIGHT_BYTES_MAX;
use super::entry::Entry;
use super::probes::Probing;
use super::progress::{Beginning, Progress};

/// What was requested on one stream.
#[derive(Default)]
pub struct Channel {
    /// The live watches, by their id.
    pub served: BTreeMap<i64, Served>,
    /// In the order of the requests.
    pub creating: VecDeque<Creation>,
    pub last_id: i64,
    /// That of the last creation that was sent.
    pub sent_id: i64,
    /// Whether the server has confirmed a watch with the id that the client chose.
    pub keeps_ids: bool,
    pub outgoing: VecDeque<RequestUnion>,
    pub progress: Progress,
    pub is_draining: bool,
    /// The stream's endpoint, until the first confirmed watch starts the probing of its member.
    pub endpoint: Option<Arc<str>>,
    pub probing: Option<Probing>,
    pub health: Health,
    /// A revision that the member had applied seconds before it counted as stalled; 0 if unknown. It stands in for the
    /// answer to the last progress request, which etcd omits while any watch of the stream is not synced.
    pub member_revision: i64,
}

/// What is known about the member of a stream.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Health {
    #[default]
    Serving,
    /// The member applies nothing. The stream is still read, for the answer to a last progress request.
    Leaving { until: Instant },
    /// The stream is to be closed.
    Stalled,
}

pub struct Creation {
    pub id: i64,
    pub number: u64,
    pub next_revision: i64,
    pub earlier_progress_requests: u64,
}

pub struct Served {
    pub number: u64,
    pub beginning: Beginning,
    /// The revision of the last answer to a progress request that covered the watch.
    pub reported_revision: i64,
    /// The same for the last progress request at a stalled member, whose answer the consumer does not get.
    pub final_revision: i64,
    /// Whether the member was last seen to send the watch's events as they happen, rather than from its history.
    pub is_synced: bool,
    /// How many of the stream's progress requests it is not owed an answer for.
    pub answered_requests: u64,
    /// Set once the watch is cancelled because its buffer is full: the bytes of answers that have arrived since.
    pub in_flight_bytes: Option<usize>,
}

impl Served {
    /// `revision` is the member's when it confirmed the watch.
    pub fn new(creation: &Creation, revision: i64) -> Self {
        Self {
            number: creation.number,
            beginning: Beginning { earlier_requests: creation.earlier_progress_requests, revision },
            reported_revision: 0,
            final_revision: 0,
            is_synced: creation.next_revision == 0 || creation.next_revision > revision,
            answered_requests: creation.earlier_progress_requests,
            in_flight_bytes: None,
        }
    }

    /// Whether the watch waits for the server to confirm its pause.
    pub fn is_pausing(&self) -> bool {
        self.in_flight_bytes.is_some()
    }
}

impl Channel {
    /// When the stream is to be closed, if its member has stalled.
    pub fn leaves_at(&self) -> Option<Instant> {
        match self.health {
            Health::Leaving { until } => Some(until),
            Health::Serving | Health::Stalled => None,
        }
    }

    /// Lets a watch that leaves this stream resume as late as the answers to progress requests allow.
    pub fn pass_on_progress(&self, served: &Served, entry: &mut Entry) {
        if self.progress.is_ordered() {
            entry.next_revision = entry.next_revision.max(served.reported_revision.max(served.final_revision) + 1);
        } else if served.reported_revision >= entry.next_revision {
            // The consumer knows of progress through this revision, so it may have compacted there.
            entry.request.start_revision = entry.next_revision;
        }

        // A watch that reads history needs the member's disk, so it may lack events however long the stream was silent.
        if served.is_synced && !served.is_pausing() && self.health == Health::Stalled {
            entry.idle_through_revision = served.final_revision.max(self.member_revision);
        }
    }

    /// Since etcd 3.4 the client may choose the id. Ours begin at 1, so those of etcd's gRPC proxy are always lower.
    pub fn create(&mut self, number: u64, entry: &Entry) {
        self.last_id += 1;
        let id = self.last_id;
        let next_revision = entry.next_revision;
        let earlier_progress_requests = self.progress.requests();
        self.creating.push_back(Creation { id, number, next_revision, earlier_progress_requests });
        let start_revision = entry.start_revision();
        // Without notifications, an idle watch would resume from a revision that is long compacted.
        let request =
            WatchCreateRequest { watch_id: id, start_revision, progress_notify: true, ..entry.request.clone() };
        self.outgoing.push_back(RequestUnion::CreateRequest(request));
    }

    /// etcd's gRPC proxy chooses the ids itself and confirms in any order, so it may have only one creation to answer.
    pub fn has_request(&self) -> bool {
        let is_unanswered = self.creating.front().is_some_and(|creation| creation.id <= self.sent_id);
        let must_wait = |request: &_| matches!(request, RequestUnion::CreateRequest(_)) && is_unanswered;
        self.outgoing.front().is_some_and(|request| self.keeps_ids || !must_wait(request))
    }

    pub fn next_request(&mut self) -> Option<RequestUnion> {
        let request = self.outgoing.pop_front()?;
        if let RequestUnion::CreateRequest(create) = &request {
            self.sent_id = create.watch_id;
        }
        Some(request)
    }

    /// The creation that an answer with this id is about. A refusal has no id, and comes in the order of the requests.
    pub fn take_creation(&mut self, watch_id: i64) -> Option<Creation> {
        let place = self.creating.iter().position(|creation| creation.id == watch_id);
        self.keeps_ids |= place.is_some();
        self.creating.remove(place.unwrap_or(0))
    }

    /// Cancels a watch on the server, and ignores its further answers.
    pub fn cancel(&mut self, watch_id: i64) {
        if !self.served.remove(&watch_id).is_some_and(|served| served.is_pausing()) {
            self.outgoing.push_back(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    /// Cancels a watch on the server, but keeps it until the server confirms that. If its answers in flight were
    /// dropped, the server would have to send them again.
    pub fn pause(&mut self, watch_id: i64) {
        if let Some(served) = self.served.get_mut(&watch_id).filter(|served| !served.is_pausing()) {
            served.in_flight_bytes = Some(0);
            self.outgoing.push_back(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    /// Counts an answer for a watch that is pausing. Returns false once the watch must accept no further one.
    pub fn count_in_flight(&mut self, watch_id: i64, answer: &WatchResponse) -> bool {
        let Some(bytes) = self.served.get_mut(&watch_id).and_then(|served| served.in_flight_bytes.as_mut()) else {
            return true;
        };
        *bytes += answer.encoded_len();
        answer.fragment || *bytes < IN_FLIGHT_BYTES_MAX
    }

    pub fn request_progress(&mut self) {
        // One answer serves all pending requests.
        if !matches!(self.outgoing.back(), Some(RequestUnion::ProgressRequest(_))) {
            self.progress.record_request();
            self.outgoing.push_back(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        }
    }
}

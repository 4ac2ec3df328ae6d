//! The watch protocol in the background task of a [`super::Watcher`]: it creates watches, re-creates them after their
//! stream failed, and decides what each consumer sees ([`answers`]). The task must never wait for a consumer.

mod answers;
mod resuming;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvorum_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse as Message};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::entry::{WatchEntry, WatchState};
use super::history::SeenHistory;
use super::stream_state::{ExactStart, Health, StreamState};
use super::{BUFFERED_EVENTS_MAX, Item, WatchError, unreadable};
use crate::buffer::Buffer;
use crate::connection::Connection;
use crate::error::{Code, Error, ErrorKind};
use crate::method::{self, Method};
use crate::response::ResponseHeader;
use crate::streaming::{NeededFor, SourceStream, StreamId, StreamProtocol};

/// The watch id in an answer that concerns all watches of the stream, or that refuses a create request.
const NO_ID: i64 = -1;

/// How long the stream of a stalled member is still read after its last progress request. The wait does not end with
/// the answer, because older etcd may send events after it.
const LEAVING_TIME: Duration = Duration::from_secs(1);

/// Commands from watchers and watches to the task.
pub enum Command {
    Create {
        number: u64,
        request: WatchCreateRequest,
        resumes: bool,
        buffer: Buffer<Item>,
        created: oneshot::Sender<Result<ResponseHeader, WatchError>>,
    },
    /// The watch with this number was dropped.
    Cancel(u64),
    /// The consumer of a parked watch has read everything.
    Resume(u64),
    Progress,
    /// The member of this stream has stalled while another member works, so the stream's watches must move. The header
    /// has the stalled member's last known revision.
    Leave(StreamId, ResponseHeader),
}

/// A number for a watch, unique within this process; the protocol's ids are valid only for one stream.
pub fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// The watch protocol, with the state of all watches of one watcher and of their streams.
pub struct WatchProtocol {
    entries: BTreeMap<u64, WatchEntry>,
    /// The entries in the state [`WatchState::Waiting`].
    waiting: BTreeSet<u64>,
    streams: BTreeMap<StreamId, StreamState>,
    /// The stream that gets new watches; it may be closed.
    newest: Option<StreamId>,
    overdue_after: Duration,
    /// A sender to the task's own command queue, through which the probes report a stalled member.
    commands: mpsc::WeakUnboundedSender<Command>,
}

impl StreamProtocol for WatchProtocol {
    type Command = Command;
    type Request = WatchRequest;
    type Answer = Message;

    const METHOD: Method = method::WATCH;

    /// A parked watch keeps its stream open, so that a slow consumer does not cost a new stream for each full buffer.
    fn is_idle(&self) -> bool {
        self.entries.is_empty()
    }

    fn wants_stream(&self) -> bool {
        !self.waiting.is_empty()
    }

    fn overdue_after(&self) -> Option<Duration> {
        self.wants_stream().then_some(self.overdue_after)
    }

    fn needed_for(&self, stream: StreamId) -> NeededFor {
        match &self.streams[&stream] {
            stream_state if !stream_state.active_watches.is_empty() => NeededFor::Users,
            stream_state if !stream_state.pending_creates.is_empty() && self.wants_stream() => NeededFor::Answers,
            _ => NeededFor::Nothing,
        }
    }

    /// Marks the stream so that each of its watches moves after its next event or progress notification. Moving at once
    /// could end an idle watch, whose resume revision may be compacted.
    fn drain(&mut self, stream: StreamId) {
        self.streams.entry(stream).and_modify(|stream_state| stream_state.is_draining = true);
    }

    fn retire(&mut self, stream: StreamId) {
        self.newest.take_if(|newest| *newest == stream);
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Create { number, request, resumes, buffer, created } => {
                let next_revision = request.start_revision;
                let entry = WatchEntry {
                    request,
                    buffer,
                    created: Some(created),
                    next_revision,
                    idle_through_revision: 0,
                    fragments: Vec::new(),
                    state: WatchState::Waiting,
                    stream: None,
                    history: SeenHistory::default(),
                    resumes,
                    refetches: None,
                };
                self.entries.insert(number, entry);
                self.create(number);
            }
            Command::Cancel(number) => {
                self.stop(number);
                self.entries.remove(&number);
            }
            Command::Resume(number) => {
                if self.entries.get(&number).is_some_and(|entry| entry.state == WatchState::Parked) {
                    self.create(number);
                }
            }
            Command::Progress => self.streams.values_mut().for_each(StreamState::request_progress),
            Command::Leave(stream, header) => {
                // The answer to this progress request lets idle watches resume from the member's revision. The revision
                // of their last event may have been compacted long ago.
                if let Some(stream_state) = self.streams.get_mut(&stream) {
                    stream_state.request_progress();
                    if stream_state.probing.as_ref().is_some_and(|probing| probing.is_from_member(header)) {
                        stream_state.member_revision = header.revision;
                    }
                    stream_state.health = Health::Leaving { until: Instant::now() + LEAVING_TIME };
                }
            }
        }
    }

    fn on_open(&mut self, stream: StreamId) {
        self.streams.insert(stream, StreamState::default());
        self.newest = Some(stream);
        self.request_all(self.waiting.clone());
    }

    fn on_endpoint(&mut self, stream: StreamId, endpoint: Arc<str>) {
        self.streams.entry(stream).and_modify(|stream_state| stream_state.endpoint = Some(endpoint));
    }

    fn is_stalled(&self, stream: StreamId) -> bool {
        self.streams[&stream].health == Health::Stalled
    }

    fn next_timer(&self) -> Option<Instant> {
        self.streams.values().filter_map(StreamState::leaves_at).min()
    }

    fn handle_timers(&mut self) {
        for stream_state in self.streams.values_mut() {
            if stream_state.leaves_at().is_some_and(|until| until <= Instant::now()) {
                stream_state.health = Health::Stalled;
            }
        }
    }

    fn on_close(&mut self, stream: StreamId) {
        let Some(stream_state) = self.streams.remove(&stream) else { return };
        let ending = self.entries.iter().filter(|(_, entry)| entry.stream == Some(stream) && !entry.resumes);
        for number in ending.map(|(&number, _)| number).collect::<Vec<_>>() {
            let text = "the connection of the watch was interrupted";
            self.end(number, WatchError::Failed(Error::new(ErrorKind::Unavailable, Code::Unavailable, text)));
        }

        let mut resuming = Vec::new();
        for active in stream_state.active_watches.values() {
            let Some(entry) = self.entries.get_mut(&active.number) else { continue };
            stream_state.pass_on_progress(active, entry);
            if self.wait_or_park(active.number) {
                resuming.push(active.number);
            }
        }
        self.request_all(resuming);
    }

    fn has_request(&self, stream: StreamId) -> bool {
        self.streams[&stream].has_request()
    }

    fn next_request(&mut self, stream: StreamId) -> Option<WatchRequest> {
        let union = self.streams.get_mut(&stream)?.next_request()?;
        Some(WatchRequest { request_union: Some(union) })
    }

    fn handle_answer(&mut self, message: Message, origin: SourceStream, connection: &Connection) -> Result<(), Error> {
        if let Some(probing) =
            self.streams.get_mut(&origin.stream).and_then(|stream_state| stream_state.probing.as_mut())
        {
            probing.record_header(message.header.unwrap_or_default());
        }

        if message.created {
            return self.handle_created(message, origin, connection);
        }
        if let Some(stream_state) = self.streams.get_mut(&origin.stream)
            && let Some(starts) = stream_state.dropped_early_watches.remove(&message.watch_id)
        {
            stream_state.cancel(message.watch_id);
            let (compacted, header) = (message.compact_revision, message.header.unwrap_or_default());
            self.check_deletions(&ExactStart::numbers_at(&starts, compacted), compacted, header, connection);
            return Ok(());
        }
        if message.watch_id == NO_ID && !message.canceled {
            self.handle_progress(message.header.unwrap_or_default(), origin.stream, connection);
            return Ok(());
        }
        if message.canceled {
            return self.handle_end(&message, origin.stream, connection);
        }
        self.handle_update(message, origin.stream);
        Ok(())
    }

    fn handle_unreadable(&mut self, start: &[u8], stream: StreamId, error: &Error) -> bool {
        let Some(watch_id) = unreadable::watch_id(start) else { return false };
        let stream_state = &self.streams[&stream];
        match stream_state.active_watches.get(&watch_id).map(|active| active.number) {
            Some(number) => {
                let entry = self.entries.get_mut(&number).filter(|_| error.kind() == ErrorKind::TooLarge);
                if entry.is_some_and(WatchEntry::count_refetch) {
                    self.create_again(number);
                } else {
                    self.end(number, WatchError::Failed(error.clone()));
                }
                true
            }
            // No active watch has this id. Usually the watch has ended, and the stream can continue. But an invalid
            // answer may be the confirmation that a pending create request waits for.
            None => error.kind() == ErrorKind::TooLarge || stream_state.pending_creates.is_empty(),
        }
    }

    fn fail_waiting(&mut self, error: &Error) {
        // A server ends the stream after a request above its size limit. The culprit is the largest watch that was
        // never confirmed, since a server has accepted the requests of the others.
        let unconfirmed = self.waiting.iter().filter(|number| self.entries[number].created.is_some());
        if error.kind() == ErrorKind::TooLarge
            && let Some(&largest) = unconfirmed.max_by_key(|number| self.entries[number].request.encoded_len())
        {
            return self.end(largest, WatchError::Failed(error.clone()));
        }

        for number in std::mem::take(&mut self.waiting) {
            self.end(number, WatchError::Failed(error.clone()));
        }
    }

    fn fail_all(&mut self, error: &Error) {
        while let Some(&number) = self.entries.keys().next() {
            self.end(number, WatchError::Failed(error.clone()));
        }
    }
}

impl WatchProtocol {
    /// `overdue_after` is how long a stream may be silent while a watch waits for its confirmation.
    pub fn new(overdue_after: Duration, commands: mpsc::WeakUnboundedSender<Command>) -> Self {
        Self {
            entries: BTreeMap::new(),
            waiting: BTreeSet::new(),
            streams: BTreeMap::new(),
            newest: None,
            overdue_after,
            commands,
        }
    }

    /// Requests a watch from the server, on the newest stream or else on the next stream that opens. If the watch's
    /// buffer is full, the watch is parked instead.
    fn create(&mut self, number: u64) {
        if self.wait_or_park(number) {
            self.request_all([number]);
        }
    }

    /// Lets a watch wait for its confirmation, or parks it if its buffer is full. Returns whether it waits.
    fn wait_or_park(&mut self, number: u64) -> bool {
        let Some(entry) = self.entries.get_mut(&number) else { return false };
        entry.fragments.clear();
        if entry.buffer.park_if_full(BUFFERED_EVENTS_MAX) {
            entry.state = WatchState::Parked;
            self.waiting.remove(&number);
            return false;
        }

        entry.state = WatchState::Waiting;
        self.waiting.insert(number);
        true
    }

    /// Requests waiting watches on the newest stream, if that is open.
    fn request_all(&mut self, numbers: impl IntoIterator<Item = u64>) {
        if let Some(stream_state) = self.newest.and_then(|newest| self.streams.get_mut(&newest)) {
            let watches: Vec<_> = numbers.into_iter().map(|number| (number, &self.entries[&number])).collect();
            stream_state.create_all(&watches);
        }
    }

    /// Cancels a watch on the server, ignores its further answers, and requests it again after its last event.
    fn create_again(&mut self, number: u64) {
        self.stop(number);
        self.create(number);
    }

    /// Cancels a watch on the server. A watch whose create request is unanswered is cancelled when its confirmation
    /// arrives.
    fn stop(&mut self, number: u64) {
        let Some(entry) = self.entries.get_mut(&number) else { return };
        if let WatchState::Live(watch_id) = entry.state
            && let Some(stream_state) = entry.stream.and_then(|stream| self.streams.get_mut(&stream))
            && stream_state.active_watches.contains_key(&watch_id)
        {
            stream_state.cancel(watch_id);
        }
        self.waiting.remove(&number);
        entry.state = WatchState::Parked;
        entry.fragments.clear();
    }

    fn end(&mut self, number: u64, error: WatchError) {
        self.stop(number);
        let Some(entry) = self.entries.remove(&number) else { return };
        match entry.created {
            Some(created) => {
                drop(created.send(Err(error)));
                entry.buffer.close();
            }
            None => entry.buffer.finish(Err(error)),
        }
    }
}

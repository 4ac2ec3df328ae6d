//! The watch protocol in the background task of a [`super::Watcher`]: it creates watches, re-creates them after the
//! stream failed, and decides what each consumer sees. The task must never wait for a consumer.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

use kvorum_api::HistoryName;
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse as Message,
};
use tokio::sync::oneshot;

use super::history::History;
use super::{BUFFERED_BYTES_MAX, BUFFERED_EVENTS_MAX, Item, WatchError, WatchResponse};
use crate::buffer::Buffer;
use crate::connection::Connection;
use crate::error::{Code, Error, ErrorKind, EtcdError};
use crate::method::{self, Method};
use crate::response::{Event, EventExt, ResponseHeader};
use crate::streaming::Owner;

/// The watch id in answers about all watches, or about a refused one.
const NO_ID: i64 = -1;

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
}

/// A number for a watch, unique within this process; the protocol's ids are valid only for one stream.
pub fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// One watch.
struct Entry {
    request: WatchCreateRequest,
    buffer: Buffer<Item>,
    /// Notified when the watch is created for the first time.
    created: Option<oneshot::Sender<Result<ResponseHeader, WatchError>>>,
    /// The first revision not yet delivered to the consumer; 0 until the server has reported its current revision.
    next_revision: i64,
    /// The events of an answer that has not arrived completely.
    fragments: Vec<Event>,
    state: WatchState,
    history: History,
    /// Whether the watch continues after its stream was closed.
    resumes: bool,
    /// The stream was closed, and the watch has not been created again since.
    is_interrupted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WatchState {
    /// To be created on the next stream.
    Waiting,
    Creating,
    Live(i64),
    /// Cancelled on the server until the consumer has read its buffer.
    Parked,
}

/// The owner of the stream of all watches.
pub struct Task {
    entries: BTreeMap<u64, Entry>,
    ids: HashMap<i64, u64>,
    /// Watches requested on this stream, with the requested id, in the order of the requests, which is also that of the
    /// answers. None for watches that were cancelled meanwhile.
    creating: VecDeque<(i64, Option<u64>)>,
    last_id: i64,
    outgoing: VecDeque<RequestUnion>,
    has_stream: bool,
    /// That of the stream, if its member names it.
    history_name: Option<HistoryName>,
}

impl Owner for Task {
    type Command = Command;
    type Request = WatchRequest;
    type Answer = Message;

    const METHOD: Method = method::WATCH;

    fn is_idle(&self) -> bool {
        self.entries.values().all(|entry| entry.state == WatchState::Parked && entry.resumes)
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Create { number, request, resumes, buffer, created } => {
                let next_revision = request.start_revision;
                let entry = Entry {
                    request,
                    buffer,
                    created: Some(created),
                    next_revision,
                    fragments: Vec::new(),
                    state: WatchState::Waiting,
                    history: History::default(),
                    resumes,
                    is_interrupted: false,
                };
                self.entries.insert(number, entry);
                self.create(number);
            }
            Command::Cancel(number) => {
                self.stop(number);
                self.entries.remove(&number);
            }
            Command::Resume(number) => {
                if let Some(entry) = self.entries.get_mut(&number).filter(|entry| entry.state == WatchState::Parked) {
                    entry.state = WatchState::Waiting;
                    self.create(number);
                }
            }
            Command::Progress => {
                // One answer serves all pending requests.
                if self.has_stream && !matches!(self.outgoing.back(), Some(RequestUnion::ProgressRequest(_))) {
                    self.outgoing.push_back(RequestUnion::ProgressRequest(WatchProgressRequest {}));
                }
            }
        }
    }

    fn on_open(&mut self) {
        self.has_stream = true;
        let waiting: Vec<u64> = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.state == WatchState::Waiting)
            .map(|(&number, _)| number)
            .collect();
        waiting.into_iter().for_each(|number| self.create(number));
    }

    fn on_history(&mut self, name: Option<HistoryName>) {
        self.history_name = name;
    }

    fn on_close(&mut self) {
        self.has_stream = false;
        self.ids.clear();
        self.creating.clear();
        self.outgoing.clear();
        self.last_id = 0;
        self.entries.retain(|_, entry| {
            if entry.state != WatchState::Parked {
                entry.state = WatchState::Waiting;
            }
            entry.is_interrupted = entry.created.is_none();
            let ends = entry.is_interrupted && !entry.resumes;
            if ends {
                let error = Error::new(
                    ErrorKind::Unavailable,
                    Code::Unavailable,
                    "the connection of the watch was interrupted",
                );
                entry.buffer.finish(Err(WatchError::Failed(error)));
            }
            !ends
        });
    }

    fn has_request(&self) -> bool {
        !self.outgoing.is_empty()
    }

    fn next_request(&mut self) -> Option<WatchRequest> {
        self.outgoing.pop_front().map(|union| WatchRequest { request_union: Some(union) })
    }

    fn handle_answer(&mut self, message: Message, connection: &Connection) -> Result<(), Error> {
        if message.created {
            return self.handle_created(message, connection);
        }
        if message.canceled {
            let Some(number) = self.ids.remove(&message.watch_id) else { return Ok(()) };
            if message.compact_revision > 0 {
                // Until the client cancels such a watch, etcd waits for it to catch up before answering a progress
                // request.
                let watch_id = message.watch_id;
                self.outgoing.push_back(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
            }
            return self.handle_cancelled(number, &message, connection);
        }
        if message.watch_id == NO_ID {
            let numbers: Vec<u64> = self.ids.values().copied().collect();
            numbers.into_iter().for_each(|number| self.deliver_progress(number, &message));
        } else if let Some(&number) = self.ids.get(&message.watch_id) {
            if message.events.is_empty() && !message.fragment && self.entries[&number].fragments.is_empty() {
                self.deliver_progress(number, &message);
            } else {
                self.deliver_events(number, message);
            }
        }
        // Answers for an unknown id belong to a watch whose cancellation is in flight.
        Ok(())
    }

    fn fail_all(&mut self, error: &Error) {
        for (_, entry) in std::mem::take(&mut self.entries) {
            finish(entry, WatchError::Failed(error.clone()));
        }
    }
}

impl Task {
    pub fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            ids: HashMap::new(),
            creating: VecDeque::new(),
            last_id: 0,
            outgoing: VecDeque::new(),
            has_stream: false,
            history_name: None,
        }
    }

    /// Requests a watch from the server, if there is a stream. Since etcd 3.4 the client may choose the id, so that no
    /// request has to wait for an answer.
    fn create(&mut self, number: u64) {
        let Some(entry) = self.entries.get_mut(&number).filter(|_| self.has_stream) else { return };
        self.last_id += 1;
        entry.state = WatchState::Creating;
        entry.fragments.clear();
        let mut request = entry.request.clone();
        request.watch_id = self.last_id;
        request.start_revision = entry.next_revision;
        self.creating.push_back((self.last_id, Some(number)));
        self.outgoing.push_back(RequestUnion::CreateRequest(request));
    }

    /// Cancels a watch on the server.
    fn stop(&mut self, number: u64) {
        let Some(entry) = self.entries.get_mut(&number) else { return };
        match entry.state {
            WatchState::Live(watch_id) => {
                self.ids.remove(&watch_id);
                self.outgoing.push_back(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
            }
            WatchState::Creating => {
                for (_, cancelled) in self.creating.iter_mut().filter(|(_, waiting)| *waiting == Some(number)) {
                    *cancelled = None;
                }
            }
            WatchState::Waiting | WatchState::Parked => {}
        }
        entry.state = WatchState::Parked;
        entry.fragments.clear();
    }

    fn handle_created(&mut self, message: Message, connection: &Connection) -> Result<(), Error> {
        // A refusal has no id, and some servers choose the ids themselves: the order decides then.
        let place = self.creating.iter().position(|(id, _)| *id == message.watch_id).unwrap_or(0);
        let Some((_, number)) = self.creating.remove(place) else {
            return Err(Error::protocol("the server created a watch that was not requested"));
        };
        let Some(number) = number else {
            if !message.canceled {
                let watch_id = message.watch_id;
                self.outgoing.push_back(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
            }
            return Ok(());
        };
        if message.canceled {
            return self.handle_cancelled(number, &message, connection);
        }
        let Some(entry) = self.entries.get_mut(&number) else { return Ok(()) };
        entry.state = WatchState::Live(message.watch_id);
        self.ids.insert(message.watch_id, number);
        let header = message.header.unwrap_or_default();
        if let Err(error) = entry.history.record_header(header) {
            self.leave_history(number, error);
            return Ok(());
        }
        let is_interrupted = std::mem::take(&mut entry.is_interrupted);
        if let Err(error) = entry.history.record_name(self.history_name) {
            entry.history.end(error, &entry.request.key, entry.next_revision, connection, &entry.buffer);
        } else if is_interrupted {
            entry.history.check(header, &entry.request.key, connection, &entry.buffer);
        }
        if entry.next_revision == 0 {
            // Fixes the revision that the watch starts from, in case the stream fails before the first event.
            entry.next_revision = header.revision + 1;
        }
        if let Some(created) = entry.created.take() {
            // If the caller was cancelled, the watch is dropped, which sends a cancel command.
            drop(created.send(Ok(header)));
        }
        Ok(())
    }

    fn handle_cancelled(&mut self, number: u64, message: &Message, connection: &Connection) -> Result<(), Error> {
        let error = Error::from_text(&message.cancel_reason);
        if connection.login_may_help(&error) {
            return Err(error);
        }
        let Some(entry) = self.entries.remove(&number) else { return Ok(()) };
        let error = if message.compact_revision > 0 || error.is(EtcdError::Compacted) {
            WatchError::Compacted { revision: message.compact_revision, header: message.header.unwrap_or_default() }
        } else if error.kind() == ErrorKind::HistoryChanged {
            WatchError::HistoryChanged(error)
        } else {
            let text = "the server gave no reason";
            let error =
                if message.cancel_reason.is_empty() { Error::from_text(text) } else { connection.explain(error) };
            WatchError::Cancelled(error)
        };
        finish(entry, error);
        Ok(())
    }

    /// Ends a watch that got an answer from another cluster.
    fn leave_history(&mut self, number: u64, error: Error) {
        self.stop(number);
        if let Some(entry) = self.entries.remove(&number) {
            finish(entry, WatchError::HistoryChanged(error));
        }
    }

    fn deliver_progress(&mut self, number: u64, message: &Message) {
        let Some(entry) = self.entries.get_mut(&number) else { return };
        let header = message.header.unwrap_or_default();
        if header.revision <= 0 || !entry.fragments.is_empty() {
            return;
        }
        if let Err(error) = entry.history.record_header(header) {
            return self.leave_history(number, error);
        }
        entry.next_revision = entry.next_revision.max(header.revision + 1);
        let response = WatchResponse { header, events: Vec::new() };
        entry.buffer.push_newest(Ok(response), usize::MAX, |last| matches!(last, Ok(last) if last.is_progress()));
    }

    fn deliver_events(&mut self, number: u64, message: Message) {
        let Some(entry) = self.entries.get_mut(&number) else { return };
        let header = message.header.unwrap_or_default();
        if let Err(error) = entry.history.record_header(header) {
            return self.leave_history(number, error);
        }
        entry.fragments.extend(message.events);
        if message.fragment {
            return;
        }
        let mut events = std::mem::take(&mut entry.fragments);
        // A server may resume too early; the consumer must not see an event twice.
        events.retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision >= entry.next_revision));
        let Some(last) = events.last() else { return };
        let next_revision = last.revision() + 1;
        // A filter may hide a later event of the same key and revision, which is the one that a read would find.
        if entry.request.filters.is_empty() {
            entry.history.record_event(last);
        }
        let weight = weight(&events);
        let response = WatchResponse { header, events };
        match entry.buffer.push_or_park(Ok(response), weight, BUFFERED_EVENTS_MAX) {
            Ok(()) => entry.next_revision = next_revision,
            // The rejected events are requested again when the consumer has caught up.
            Err(_) => self.stop(number),
        }
    }
}

/// How much of [`BUFFERED_EVENTS_MAX`] an answer takes: its events, or the same share of [`BUFFERED_BYTES_MAX`].
fn weight(events: &[Event]) -> usize {
    let pairs = events.iter().flat_map(|event| event.kv.iter().chain(&event.prev_kv));
    let bytes: usize = pairs.map(|kv| kv.key.len() + kv.value.len()).sum();
    events.len().max(bytes / (BUFFERED_BYTES_MAX / BUFFERED_EVENTS_MAX))
}

fn finish(entry: Entry, error: WatchError) {
    match entry.created {
        Some(created) => {
            drop(created.send(Err(error)));
            entry.buffer.close();
        }
        None => entry.buffer.finish(Err(error)),
    }
}

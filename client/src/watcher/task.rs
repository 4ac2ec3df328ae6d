//! The watch protocol in the background task of a [`super::Watcher`]: it creates watches, re-creates them after their
//! stream failed, and decides what each consumer sees. The task must never wait for a consumer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvorum_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse as Message};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::channel::{Channel, Health, Served};
use super::entry::{Entry, WatchState};
use super::history::History;
use super::probes::Probing;
use super::{BUFFERED_BYTES_MAX, BUFFERED_EVENTS_MAX, Item, WatchError, WatchResponse, unreadable};
use crate::buffer::Buffer;
use crate::connection::Connection;
use crate::error::{Code, Error, ErrorKind, EtcdError};
use crate::method::{self, Method};
use crate::response::{Event, EventExt, ResponseHeader};
use crate::streaming::{Need, Origin, Owner, StreamId};

/// The watch id in answers about all watches, or about a refused one.
const NO_ID: i64 = -1;

/// How long the stream of a stalled member is still read after its last progress request. On older etcd, events may follow
/// the answer.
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
    /// The member of this stream applies nothing, and another one does.
    Leave(StreamId),
}

/// A number for a watch, unique within this process; the protocol's ids are valid only for one stream.
pub fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// The owner of the streams of all watches.
pub struct Task {
    entries: BTreeMap<u64, Entry>,
    /// The entries in the state [`WatchState::Waiting`].
    waiting: BTreeSet<u64>,
    channels: BTreeMap<StreamId, Channel>,
    /// The stream that gets new watches; it may be closed.
    newest: Option<StreamId>,
    overdue_after: Duration,
    /// The task's own queue, for the verdicts of probes.
    commands: mpsc::WeakUnboundedSender<Command>,
}

impl Owner for Task {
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

    fn need(&self, stream: StreamId) -> Need {
        match &self.channels[&stream] {
            channel if !channel.served.is_empty() => Need::Users,
            channel if !channel.creating.is_empty() && self.wants_stream() => Need::Answers,
            _ => Need::Nothing,
        }
    }

    /// An idle watch may be far behind a compaction, so each moves only after its next event or notification.
    fn drain(&mut self, stream: StreamId) {
        self.channels.entry(stream).and_modify(|channel| channel.is_draining = true);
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
                    idle_through_revision: 0,
                    fragments: Vec::new(),
                    state: WatchState::Waiting,
                    stream: None,
                    history: History::default(),
                    resumes,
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
            Command::Progress => self.channels.values_mut().for_each(Channel::request_progress),
            Command::Leave(stream) => {
                // The answer lets idle watches resume from the member's revision. Their own may be long compacted.
                if let Some(channel) = self.channels.get_mut(&stream) {
                    channel.request_progress();
                    channel.health = Health::Leaving { until: Instant::now() + LEAVING_TIME };
                }
            }
        }
    }

    fn on_open(&mut self, stream: StreamId) {
        let mut channel = Channel::default();
        self.waiting.iter().for_each(|&number| channel.create(number, &self.entries[&number]));
        self.channels.insert(stream, channel);
        self.newest = Some(stream);
    }

    fn on_endpoint(&mut self, stream: StreamId, endpoint: Arc<str>) {
        self.channels.entry(stream).and_modify(|channel| channel.endpoint = Some(endpoint));
    }

    fn is_stalled(&self, stream: StreamId) -> bool {
        self.channels[&stream].health == Health::Stalled
    }

    fn next_timer(&self) -> Option<Instant> {
        self.channels.values().filter_map(Channel::leaves_at).min()
    }

    fn handle_timers(&mut self) {
        for channel in self.channels.values_mut() {
            if channel.leaves_at().is_some_and(|until| until <= Instant::now()) {
                channel.health = Health::Stalled;
            }
        }
    }

    fn on_close(&mut self, stream: StreamId) {
        let Some(channel) = self.channels.remove(&stream) else { return };
        let ending = self.entries.iter().filter(|(_, entry)| entry.stream == Some(stream) && !entry.resumes);
        for number in ending.map(|(&number, _)| number).collect::<Vec<_>>() {
            let text = "the connection of the watch was interrupted";
            self.end(number, WatchError::Failed(Error::new(ErrorKind::Unavailable, Code::Unavailable, text)));
        }
        for served in channel.served.values() {
            let Some(entry) = self.entries.get_mut(&served.number) else { continue };
            channel.pass_on_progress(served, entry);
            self.create(served.number);
        }
    }

    fn has_request(&self, stream: StreamId) -> bool {
        self.channels[&stream].has_request()
    }

    fn next_request(&mut self, stream: StreamId) -> Option<WatchRequest> {
        let union = self.channels.get_mut(&stream)?.next_request()?;
        Some(WatchRequest { request_union: Some(union) })
    }

    fn handle_answer(&mut self, message: Message, origin: Origin, connection: &Connection) -> Result<(), Error> {
        if let Some(probing) = self.channels.get_mut(&origin.stream).and_then(|channel| channel.probing.as_mut()) {
            probing.record_header(message.header.unwrap_or_default());
        }
        if message.created {
            return self.handle_created(message, origin, connection);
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
        let channel = &self.channels[&stream];
        match channel.served.get(&watch_id) {
            Some(served) => {
                self.end(served.number, WatchError::Failed(error.clone()));
                true
            }
            // The answer is for a watch that has ended, unless it is an invalid confirmation that a watch waits for.
            None => error.kind() == ErrorKind::TooLarge || channel.creating.is_empty(),
        }
    }

    fn fail_waiting(&mut self, error: &Error) {
        // A server ends the stream after a request above its size limit. It has accepted those of the confirmed watches.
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

impl Task {
    /// `overdue_after` is how long a stream may be silent while a watch waits for its confirmation.
    pub fn new(overdue_after: Duration, commands: mpsc::WeakUnboundedSender<Command>) -> Self {
        Self {
            entries: BTreeMap::new(),
            waiting: BTreeSet::new(),
            channels: BTreeMap::new(),
            newest: None,
            overdue_after,
            commands,
        }
    }

    /// Requests a watch from the server, now or on the next stream. If its buffer is full, the watch is parked instead.
    fn create(&mut self, number: u64) {
        let Some(entry) = self.entries.get_mut(&number) else { return };
        entry.fragments.clear();
        if entry.buffer.park_if_full(BUFFERED_EVENTS_MAX) {
            entry.state = WatchState::Parked;
            self.waiting.remove(&number);
            return;
        }

        entry.state = WatchState::Waiting;
        self.waiting.insert(number);
        if let Some(channel) = self.newest.and_then(|newest| self.channels.get_mut(&newest)) {
            channel.create(number, entry);
        }
    }

    /// Cancels a watch on the server: now, or when it is confirmed.
    fn stop(&mut self, number: u64) {
        let Some(entry) = self.entries.get_mut(&number) else { return };
        if let WatchState::Live(watch_id) = entry.state
            && let Some(channel) = entry.stream.and_then(|stream| self.channels.get_mut(&stream))
            && channel.served.contains_key(&watch_id)
        {
            channel.cancel(watch_id);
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

    fn handle_created(&mut self, message: Message, origin: Origin, connection: &Connection) -> Result<(), Error> {
        let Some(channel) = self.channels.get_mut(&origin.stream) else { return Ok(()) };
        let Some(creation) = channel.take_creation(message.watch_id) else {
            return Err(Error::protocol("the server created a watch that was not requested"));
        };
        let number = creation.number;
        // The watch may have been dropped, or confirmed on another stream.
        let wanted = self.entries.get_mut(&number);
        let wanted =
            wanted.filter(|entry| entry.state == WatchState::Waiting && entry.next_revision == creation.next_revision);
        let Some(entry) = wanted else {
            if !message.canceled {
                channel.cancel(message.watch_id);
            }
            return Ok(());
        };
        if message.canceled {
            return self.handle_cancelled(number, &message, connection);
        }

        let header = message.header.unwrap_or_default();
        channel.served.insert(message.watch_id, Served::new(&creation, header.revision));
        if let Some(endpoint) = channel.endpoint.take() {
            let commands = self.commands.clone();
            let leave = move || drop(commands.upgrade().map(|commands| commands.send(Command::Leave(origin.stream))));
            channel.probing = Some(Probing::start(connection, endpoint, &entry.request.key, header, Arc::new(leave)));
        }
        self.waiting.remove(&number);
        entry.state = WatchState::Live(message.watch_id);
        let has_moved = entry.stream.replace(origin.stream).is_some_and(|last| last != origin.stream);
        if let Err(error) = entry.history.record_header(header) {
            self.end(number, WatchError::HistoryChanged(error));
            return Ok(());
        }

        if let Err(error) = entry.history.record_name(origin.history) {
            entry.history.end(error, &entry.request.key, entry.next_revision, connection, &entry.buffer);
        } else if has_moved {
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

    /// The server has cancelled a confirmed watch, or confirms its pause.
    fn handle_end(&mut self, message: &Message, stream: StreamId, connection: &Connection) -> Result<(), Error> {
        let Some(channel) = self.channels.get_mut(&stream) else { return Ok(()) };
        let Some(served) = channel.served.remove(&message.watch_id) else { return Ok(()) };
        if served.is_pausing() && message.compact_revision == 0 && message.cancel_reason.is_empty() {
            self.create(served.number);
            return Ok(());
        }

        if message.compact_revision > 0 && !served.is_pausing() {
            // Until the client cancels such a watch, etcd waits for it to catch up before answering a progress request.
            channel.cancel(message.watch_id);
        }
        self.handle_cancelled(served.number, message, connection).inspect_err(|_| {
            // Its stream would refuse it again at once.
            self.newest.take_if(|newest| *newest == stream);
            self.create(served.number);
        })
    }

    /// Events for one watch, or its progress notification.
    fn handle_update(&mut self, message: Message, stream: StreamId) {
        let Some(channel) = self.channels.get_mut(&stream) else { return };
        let watch_id = message.watch_id;
        // Answers for an unknown id belong to a watch whose cancellation is in flight.
        let Some(served) = channel.served.get_mut(&watch_id) else { return };
        let number = served.number;
        let entry = &self.entries[&number];
        let header = message.header.unwrap_or_default();
        let last_event = message.events.last();
        served.is_synced = !message.fragment && last_event.is_none_or(|last| last.revision() == header.revision);
        let mut must_leave_stream = channel.is_draining && entry.resumes && !message.fragment;

        if last_event.is_none() && !message.fragment && entry.fragments.is_empty() {
            // Kvorum's gRPC proxy may answer a progress request for each watch separately.
            let is_answer = served.answered_requests < channel.progress.requests();
            served.answered_requests += u64::from(is_answer);
            let is_requested = is_answer && channel.health == Health::Serving;
            self.handle_notification(number, header, is_requested);
        } else {
            if entry.buffer.is_full(BUFFERED_EVENTS_MAX) {
                channel.pause(watch_id);
            }
            must_leave_stream |= !channel.count_in_flight(watch_id, &message);
            self.deliver_events(number, message);
        }

        if must_leave_stream {
            self.stop(number);
            self.create(number);
        }
    }

    /// Ends the watch, unless the stream's token is stale, or only a revision that it has delivered is compacted.
    fn handle_cancelled(&mut self, number: u64, message: &Message, connection: &Connection) -> Result<(), Error> {
        let error = Error::from_text(&message.cancel_reason);
        if connection.login_may_help(&error) {
            return Err(error);
        }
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

        match self.entries.get_mut(&number) {
            Some(entry)
                if (entry.next_revision.max(1)..=entry.idle_through_revision).contains(&message.compact_revision) =>
            {
                entry.next_revision = entry.idle_through_revision + 1;
                self.create(number);
            }
            Some(entry)
                if message.compact_revision == entry.next_revision && entry.start_revision() < entry.next_revision =>
            {
                entry.start_exactly(error, message.header.unwrap_or_default().member_id, connection);
                self.create(number);
            }
            _ => self.end(number, error),
        }
        Ok(())
    }

    /// The answer to a progress request. Events that it has overtaken may still arrive, so it changes no `next_revision`.
    fn handle_progress(&mut self, header: ResponseHeader, stream: StreamId, connection: &Connection) {
        let Some(channel) = self.channels.get_mut(&stream) else { return };
        let beginnings = channel.served.values().map(|served| served.beginning);
        let preceding = channel.progress.record_answer(header.revision, beginnings);
        let mut covered = Vec::new();
        let mut is_owed = false;
        // The server may have cancelled a pausing watch already, so that the answer says nothing about its events.
        for served in channel.served.values_mut().filter(|served| !served.is_pausing()) {
            let entry = &self.entries[&served.number];
            if served.beginning.earlier_requests > preceding && entry.next_revision <= header.revision {
                // This may have been the answer to a later request, which did cover the watch.
                is_owed |= channel.progress.requests() > served.beginning.earlier_requests;
            } else if entry.fragments.is_empty() {
                match channel.health {
                    Health::Serving => served.reported_revision = header.revision,
                    Health::Leaving { .. } | Health::Stalled => served.final_revision = header.revision,
                }
                served.answered_requests += 1;
                covered.push(served.number);
            }
        }
        if is_owed {
            channel.request_progress();
        }
        if covered.iter().any(|number| self.entries[number].resumes) {
            channel.progress.look_up_version(connection, header.member_id);
        }

        // No consumer has asked for the last progress of a stalled member.
        covered.retain(|_| channel.health == Health::Serving);
        for number in covered {
            if let Some(entry) = self.record_progress(number, header) {
                entry.deliver_progress(header);
            }
        }
    }

    /// The progress of one watch, which all servers send after its events.
    fn handle_notification(&mut self, number: u64, header: ResponseHeader, is_requested: bool) {
        let Some(entry) = self.record_progress(number, header) else { return };
        entry.next_revision = entry.next_revision.max(header.revision + 1);
        if is_requested || entry.request.progress_notify {
            entry.deliver_progress(header);
        }
    }

    /// None if the header has no revision, or ends the watch.
    fn record_progress(&mut self, number: u64, header: ResponseHeader) -> Option<&mut Entry> {
        let entry = self.entries.get_mut(&number).filter(|_| header.revision > 0)?;
        if let Err(error) = entry.history.record_header(header) {
            self.end(number, WatchError::HistoryChanged(error));
        }
        self.entries.get_mut(&number)
    }

    fn deliver_events(&mut self, number: u64, message: Message) {
        let Some(entry) = self.entries.get_mut(&number) else { return };
        let header = message.header.unwrap_or_default();
        if let Err(error) = entry.history.record_header(header) {
            return self.end(number, WatchError::HistoryChanged(error));
        }
        entry.fragments.extend(message.events);
        if message.fragment {
            return;
        }
        let mut events = std::mem::take(&mut entry.fragments);
        // A server may resume too early; the consumer must not see an event twice.
        events.retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision >= entry.next_revision));
        let Some(last) = events.last() else { return };

        entry.next_revision = last.revision() + 1;
        // A filter may hide a later event of the same key and revision, which is the one that a read would find.
        if entry.request.filters.is_empty() {
            entry.history.record_event(last);
        }
        let weight = weight(&events);
        entry.buffer.push(Ok(WatchResponse { header, events }), weight);
    }
}

/// How much of [`BUFFERED_EVENTS_MAX`] an answer takes: its events, or the same share of [`BUFFERED_BYTES_MAX`].
fn weight(events: &[Event]) -> usize {
    let pairs = events.iter().flat_map(|event| event.kv.iter().chain(&event.prev_kv));
    let bytes: usize = pairs.map(|kv| kv.key.len() + kv.value.len()).sum();
    events.len().max(bytes / (BUFFERED_BYTES_MAX / BUFFERED_EVENTS_MAX))
}

//! What the task does with each kind of answer on a watch stream: a confirmation, events, progress, or the end of a
//! watch.

use std::sync::Arc;

use kvorum_api::etcdserverpb::WatchResponse as Message;

use super::{Command, WatchProtocol};
use crate::connection::Connection;
use crate::error::{Error, ErrorKind, EtcdError};
use crate::response::{Event, EventExt, ResponseHeader};
use crate::streaming::{SourceStream, StreamId};
use crate::watched_members::Watched;
use crate::watcher::entry::{WatchEntry, WatchState};
use crate::watcher::history::readable;
use crate::watcher::probes::Probing;
use crate::watcher::stream_state::{ActiveWatch, ExactStart, Health, PendingCreate};
use crate::watcher::{BUFFERED_BYTES_MAX, BUFFERED_EVENTS_MAX, WatchError, WatchResponse};

impl WatchProtocol {
    pub(super) fn handle_created(
        &mut self,
        message: Message,
        origin: SourceStream,
        connection: &Connection,
    ) -> Result<(), Error> {
        let Some(stream_state) = self.streams.get_mut(&origin.stream) else { return Ok(()) };
        let Some(creation) = stream_state.take_pending_create(message.watch_id) else {
            return Err(Error::protocol("the server created a watch that was not requested"));
        };
        self.handle_confirmation(&creation, &message, origin, connection)?;

        let Some(stream_state) = self.streams.get_mut(&origin.stream) else { return Ok(()) };
        let waiting = creation.followers.iter().filter(|number| self.waiting.contains(number));
        let followers: Vec<_> = waiting.map(|number| (*number, &self.entries[number])).collect();
        if !message.canceled && stream_state.active_watches.contains_key(&message.watch_id) {
            stream_state.create_followers(message.watch_id, &followers);
        } else {
            // The watch was refused or dropped, so one of its followers must start early instead.
            stream_state.create_all(&followers);
        }
        Ok(())
    }

    /// Handles the answer to a create request, which confirms or refuses the watch.
    fn handle_confirmation(
        &mut self,
        creation: &PendingCreate,
        message: &Message,
        origin: SourceStream,
        connection: &Connection,
    ) -> Result<(), Error> {
        let Some(stream_state) = self.streams.get_mut(&origin.stream) else { return Ok(()) };
        let number = creation.number;

        // The watch may have been dropped, or confirmed on another stream.
        let wanted = self.entries.get_mut(&number);
        let wanted =
            wanted.filter(|entry| entry.state == WatchState::Waiting && entry.next_revision == creation.next_revision);
        let Some(entry) = wanted else {
            if !message.canceled {
                stream_state.cancel(message.watch_id);
            }
            return Ok(());
        };
        if message.canceled {
            return self.handle_cancelled(number, &[], message, connection);
        }

        let header = message.header.unwrap_or_default();
        stream_state.active_watches.insert(message.watch_id, ActiveWatch::new(creation, header.revision));
        if let Some(endpoint) = stream_state.endpoint.take() {
            let commands = self.commands.clone();
            let leave = move |header| {
                if let Some(commands) = commands.upgrade() {
                    drop(commands.send(Command::Leave(origin.stream, header)));
                }
            };
            let watched = Watched { key: readable(&entry.request.key), is_kvorum: origin.history.is_some() };
            stream_state.probing = Some(Probing::start(connection, endpoint, watched, header, Arc::new(leave)));
        }

        self.waiting.remove(&number);
        entry.state = WatchState::Live(message.watch_id);
        if let Err(error) = entry.history.record_header(header) {
            entry.stream = Some(origin.stream);
            self.end(number, WatchError::HistoryChanged(error));
            return Ok(());
        }

        if let Some(former) = entry.stream.filter(|former| *former != origin.stream) {
            self.check_history(number, former, header, origin, connection);
        }

        let Some(entry) = self.entries.get_mut(&number) else { return Ok(()) };
        entry.stream = Some(origin.stream);
        entry.history.record_name(origin.history);
        if entry.next_revision == 0 {
            // Record the revision that the watch starts from, in case the stream fails before the first event.
            entry.next_revision = header.revision + 1;
        }
        if let Some(created) = entry.created.take() {
            // If the caller was cancelled, the watch is dropped, which sends a cancel command.
            drop(created.send(Ok(header)));
        }
        Ok(())
    }

    /// Handles an answer with `canceled` set for a confirmed watch: either the server has ended the watch, or it
    /// confirms the cancellation with which the client paused it.
    pub(super) fn handle_end(
        &mut self,
        message: &Message,
        stream: StreamId,
        connection: &Connection,
    ) -> Result<(), Error> {
        let Some(stream_state) = self.streams.get_mut(&stream) else { return Ok(()) };
        let Some(active) = stream_state.active_watches.remove(&message.watch_id) else { return Ok(()) };
        if active.is_pausing() && message.compact_revision == 0 && message.cancel_reason.is_empty() {
            self.create(active.number);
            return Ok(());
        }

        if message.compact_revision > 0 && !active.is_pausing() {
            // Cancel a compacted watch explicitly. Otherwise etcd would wait for it to catch up before answering a
            // progress request.
            stream_state.cancel(message.watch_id);
        }
        self.handle_cancelled(active.number, &active.exact_starts, message, connection).inspect_err(|_| {
            // The stream's token is stale, so this stream would refuse the watch again. Create the watch on the next
            // stream.
            self.newest.take_if(|newest| *newest == stream);
            self.create(active.number);
        })
    }

    /// Handles an answer with events for one watch, or with that watch's progress notification.
    pub(super) fn handle_update(&mut self, message: Message, stream: StreamId) {
        let Some(stream_state) = self.streams.get_mut(&stream) else { return };
        let watch_id = message.watch_id;
        // Answers for an unknown id belong to a watch whose cancellation is in flight.
        let Some(active) = stream_state.active_watches.get_mut(&watch_id) else { return };
        let number = active.number;
        let Some(entry) = self.entries.get_mut(&number) else { return };
        active.exact_starts = Vec::new();

        let header = message.header.unwrap_or_default();
        let last_event = message.events.last();
        active.is_synced = is_live(&message, active.start.revision);
        let mut must_leave_stream = stream_state.is_draining && entry.resumes && !message.fragment;

        if last_event.is_none() && !message.fragment && entry.fragments.is_empty() {
            // Kvorum's gRPC proxy may answer a progress request for each watch separately.
            let is_answer = active.answered_requests < stream_state.progress.requests();
            active.answered_requests += u64::from(is_answer);
            let is_requested = is_answer && stream_state.health == Health::Serving;
            self.handle_notification(number, header, is_requested);
        } else {
            if entry.lacks_previous_value(&message.events) && entry.count_refetch() {
                return self.create_again(number);
            }

            let is_full = entry.buffer.is_full(BUFFERED_EVENTS_MAX);
            let is_behind = is_full || active.is_pausing() || (entry.refetches.is_some() && !active.is_synced);
            if is_full || (!message.fragment && last_event.is_some_and(|last| last.revision() >= entry.next_revision)) {
                entry.refetches = is_behind.then_some(0);
            }
            if is_full {
                stream_state.pause(watch_id);
            }
            must_leave_stream |= !stream_state.count_in_flight(watch_id, &message);
            self.deliver_events(number, message);
        }

        if must_leave_stream {
            self.create_again(number);
        }
    }

    /// Handles a watch that the server has cancelled or refused. Returns an error if the stream's token is stale.
    /// Creates the watch again if only revisions that it does not need are compacted, and ends it otherwise.
    fn handle_cancelled(
        &mut self,
        number: u64,
        exact_starts: &[ExactStart],
        message: &Message,
        connection: &Connection,
    ) -> Result<(), Error> {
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

        let compacted = message.compact_revision;
        let mut at_compaction = ExactStart::numbers_at(exact_starts, compacted);
        match self.entries.get_mut(&number) {
            Some(entry) if (entry.next_revision.max(1)..=entry.idle_through_revision).contains(&compacted) => {
                entry.next_revision = entry.idle_through_revision + 1;
                self.create(number);
            }
            Some(entry)
                if compacted == entry.next_revision
                    && entry.may_miss_deletion()
                    && !entry.needs_previous_revision() =>
            {
                // Only the early start is compacted, so the watch starts exactly.
                entry.request.start_revision = entry.next_revision;
                at_compaction.push(number);
                self.create(number);
            }
            _ => self.end(number, error),
        }
        self.check_deletions(&at_compaction, compacted, message.header.unwrap_or_default(), connection);
        Ok(())
    }

    /// Handles the answer to a progress request, which concerns the whole stream. The answer changes no watch's
    /// `next_revision`, because events that it has overtaken may still arrive.
    pub(super) fn handle_progress(&mut self, header: ResponseHeader, stream: StreamId, connection: &Connection) {
        let Some(stream_state) = self.streams.get_mut(&stream) else { return };
        let starts = stream_state.active_watches.values().map(|active| active.start);
        let preceding = stream_state.progress.record_answer(header.revision, starts);

        let mut covered = Vec::new();
        let mut is_owed = false;
        // Skip pausing watches: the server may have cancelled them already, and then the answer says nothing about
        // their events.
        for active in stream_state.active_watches.values_mut().filter(|active| !active.is_pausing()) {
            let entry = &self.entries[&active.number];
            if active.start.earlier_requests > preceding && entry.next_revision <= header.revision {
                // The answer is not known to cover this watch. If a progress request followed the watch's creation,
                // this may have been its only answer, so request progress again.
                is_owed |= stream_state.progress.requests() > active.start.earlier_requests;
            } else if entry.fragments.is_empty() {
                match stream_state.health {
                    Health::Serving => active.reported_revision = header.revision,
                    Health::Leaving { .. } | Health::Stalled => active.final_revision = header.revision,
                }
                active.answered_requests += 1;
                covered.push(active.number);
            }
        }

        if is_owed {
            stream_state.request_progress();
        }
        if covered.iter().any(|number| self.entries[number].resumes) {
            stream_state.progress.look_up_version(connection, header.member_id);
        }

        // The last progress request to a stalled member was the task's own, so no consumer gets its answer.
        covered.retain(|_| stream_state.health == Health::Serving);
        for number in covered {
            if let Some(entry) = self.record_progress(number, header) {
                entry.deliver_progress(header);
            }
        }
    }

    /// Handles the progress notification for one watch. All servers send it after the events that it covers, so the
    /// watch may resume after its revision.
    fn handle_notification(&mut self, number: u64, header: ResponseHeader, is_requested: bool) {
        let Some(entry) = self.record_progress(number, header) else { return };
        entry.next_revision = entry.next_revision.max(header.revision + 1);
        if is_requested || entry.request.progress_notify {
            entry.deliver_progress(header);
        }
    }

    /// Records the header of a progress message, and returns the watch. None if the header has no revision, or if it
    /// comes from another cluster, which ends the watch.
    fn record_progress(&mut self, number: u64, header: ResponseHeader) -> Option<&mut WatchEntry> {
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
        if let Err(error) = entry.history.compare_repeated(&events) {
            return self.end(number, WatchError::HistoryChanged(error));
        }
        // A watch may have started early; the consumer must not see an event twice.
        events.retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision >= entry.next_revision));
        let Some(last) = events.last() else { return };

        entry.next_revision = last.revision() + 1;
        // With a filter, the event is no evidence for the history: a hidden later event of the same key and revision
        // may be what a read finds.
        if entry.request.filters.is_empty() {
            entry.history.record_event(last);
        }
        let weight = weight(&events);
        entry.buffer.push(Ok(WatchResponse { header, events }), weight);
    }
}

/// Whether the member has sent an answer as its events happened, rather than from its history. Such an answer has one
/// revision, that of its header. The last event alone proves nothing: Kvorum puts its revision into the header of an
/// answer from history that it must end early.
fn is_live(message: &Message, created_revision: i64) -> bool {
    let revision = message.header.unwrap_or_default().revision;
    let is_new = |first: &Event| first.revision() == revision && revision >= created_revision;
    !message.fragment && message.events.first().is_none_or(is_new)
}

/// How much of [`BUFFERED_EVENTS_MAX`] an answer uses: the number of its events, or its share of [`BUFFERED_BYTES_MAX`]
/// converted to events, whichever is larger.
fn weight(events: &[Event]) -> usize {
    let pairs = events.iter().flat_map(|event| event.kv.iter().chain(&event.prev_kv));
    let bytes: usize = pairs.map(|kv| kv.key.len() + kv.value.len()).sum();
    events.len().max(bytes / (BUFFERED_BYTES_MAX / BUFFERED_EVENTS_MAX))
}

#[cfg(test)]
mod tests {
    use kvorum_api::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn an_answer_from_history_is_not_live_even_if_its_header_has_its_last_revision() {
        let is_live_after_10 = |revisions: &[i64], revision| {
            let kv = |mod_revision| Some(KeyValue { mod_revision, ..KeyValue::default() });
            let events = revisions.iter().map(|revision| Event { kv: kv(*revision), ..Event::default() }).collect();
            let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
            is_live(&Message { header, events, ..Message::default() }, 10)
        };
        assert!(is_live_after_10(&[11, 11], 11) && is_live_after_10(&[], 11));
        assert!(!is_live_after_10(&[5], 5) && !is_live_after_10(&[11, 12], 12) && !is_live_after_10(&[11], 12));
    }
}

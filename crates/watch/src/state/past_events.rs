//! Turns events from history into responses: decides where each response ends, and which revision its header has.
//! [`super::gathered`] has the reasons.

use std::rc::Rc;

use kvorum_store::watch::Watch;

use super::gathered::GatheredEvents;
use super::{HubState, WatcherLocation};
use crate::encode::streamed::{MeasuredResponse, Place};
use crate::encode::{EventRef, RESPONSE_EVENT_BYTES_MAX, ResponseShape, append_events, header_field};
use crate::slices::SlicedRevision;

/// Why a gathered response ends.
#[derive(Clone, Copy)]
enum ResponseEnd {
    /// It has all events of its watcher up to this revision.
    Complete { through: i64 },
    /// It has as many revisions as etcd's response, and this revision with events follows.
    Full { next: i64 },
    /// It would become too large, or memory is short.
    Early,
}

impl HubState {
    /// Adds events from history to a watcher's responses. They are all its events up to revision `through`. If its
    /// outbox is full, the watcher leaves its group instead. Returns how many events were encoded.
    pub(crate) fn append_from_history(
        &mut self,
        number: u32,
        group: usize,
        events: &[EventRef<'_>],
        through: i64,
    ) -> usize {
        if self.park_if_full(number, group, events[0].event.revision.main) {
            return 0;
        }
        let stream = self.watchers[number as usize].stream;
        let mut scarce_room = self.streams[stream].outbox.scarce_room();

        let mut encoded = 0;
        let revisions = events.chunk_by(|left, right| left.event.revision.main == right.event.revision.main);
        for (index, events) in revisions.enumerate() {
            let revision = events[0].event.revision.main;
            let bytes = events.iter().map(EventRef::field_length).sum();
            if index == 0 && self.streams[stream].outbox.must_stream(|| bytes) {
                // Memory has become scarce during this delivery. The next read streams the revision.
                let pin = self.groups[group].pin.clone();
                self.unsync(number, revision, pin.as_ref());
                return encoded;
            }
            if index > 0 && scarce_room.is_some_and(|room| bytes > room) {
                encoded += self.end_response(number, ResponseEnd::Early);
                self.park(number, group, revision);
                return encoded;
            }
            scarce_room = scarce_room.map(|room| room.saturating_sub(bytes));
            encoded += self.gather(number, group, events, bytes);
        }
        encoded + self.end_or_keep_response(number, through)
    }

    /// Adds one revision to a watcher's response, or to a new one if it does not fit.
    fn gather(&mut self, number: u32, group: usize, events: &[EventRef<'_>], bytes: usize) -> usize {
        let revision = events[0].event.revision.main;
        let watcher = &self.watchers[number as usize];
        let end = match &watcher.gathered {
            Some(gathered) if gathered.is_full() => Some(ResponseEnd::Full { next: revision }),
            Some(gathered) if gathered.encoded_bytes() + bytes > RESPONSE_EVENT_BYTES_MAX => Some(ResponseEnd::Early),
            _ => None,
        };
        let mut encoded = end.map_or(0, |end| self.end_response(number, end));

        let watcher = &mut self.watchers[number as usize];
        let gathered = watcher.gathered.get_or_insert_with(|| {
            self.groups[group].gathering.insert((self.delivered, number));
            Box::new(GatheredEvents::new(self.delivered))
        });
        gathered.add(events, bytes);
        if watcher.keeps_up {
            encoded += self.end_response(number, ResponseEnd::Complete { through: revision });
        }
        encoded
    }

    /// Keeps a watcher's response open for the next history read, unless the response is due or memory is short.
    fn end_or_keep_response(&mut self, number: u32, through: i64) -> usize {
        let watcher = &mut self.watchers[number as usize];
        let Some(gathered) = &mut watcher.gathered else { return 0 };
        if gathered.due_revision <= through {
            return self.end_response(number, ResponseEnd::Complete { through });
        }

        let outbox = &self.streams[watcher.stream].outbox;
        let bytes = gathered.memory_bytes();
        outbox.count_gathered(std::mem::replace(&mut gathered.counted_bytes, bytes), bytes);
        if outbox.may_keep_gathered() { 0 } else { self.end_response(number, ResponseEnd::Early) }
    }

    /// Sends one response that has become due because a group has advanced. Returns the number of its events, or `None`
    /// if no response is due.
    pub(crate) fn end_due_response(&mut self, group: usize) -> Option<usize> {
        self.check_permissions();
        let through = self.groups[group].position - 1;
        let (due_revision, number) = *self.groups[group].gathering.first()?;
        (due_revision <= through).then(|| self.end_response(number, ResponseEnd::Complete { through }))
    }

    /// Appends what a watcher has gathered to its outbox, even if that is full. Returns the number of events.
    fn end_response(&mut self, number: u32, end: ResponseEnd) -> usize {
        let Some(gathered) = self.take_gathered(number) else { return 0 };
        let watcher = &mut self.watchers[number as usize];
        let revision = match end {
            ResponseEnd::Complete { through } => through,
            // Only here does a header run ahead of events that are still to come, because etcd's does too.
            ResponseEnd::Full { next } if next <= watcher.backlog_revision => self.delivered,
            ResponseEnd::Full { .. } | ResponseEnd::Early => {
                watcher.backlog_revision = 0;
                gathered.last_revision()
            }
        };

        let events = gathered.events();
        let field = header_field(&*self.header, revision);
        watcher.last_event_revision = gathered.last_revision();
        append_events(&self.streams[watcher.stream].outbox, watcher.begin_response(&field, &self.config), &events);
        self.queue.counters.add_events(events.len() as u64);
        events.len()
    }

    /// Takes a watcher's gathered events, which then count nowhere.
    pub(super) fn take_gathered(&mut self, number: u32) -> Option<Box<GatheredEvents>> {
        let watcher = &mut self.watchers[number as usize];
        let gathered = watcher.gathered.take()?;
        self.streams[watcher.stream].outbox.count_gathered(gathered.counted_bytes, 0);
        if let WatcherLocation::Group { group, .. } = watcher.location {
            self.groups[group].gathering.remove(&(gathered.due_revision, number));
        }
        Some(gathered)
    }

    /// Whether a watcher is still in a group whose history is being delivered. No watcher joins such a group, so a
    /// reused watcher number cannot be mistaken for the original watcher.
    pub(crate) fn is_in_group(&self, watcher: u32, group: usize) -> bool {
        let location = self.watchers.get(watcher as usize).map(|watcher| watcher.location);
        matches!(location, Some(WatcherLocation::Group { group: current, .. }) if current == group)
    }

    /// Parks a watcher before `revision`, if the watcher is still in the group and its outbox is full. The watcher
    /// keeps what it has gathered. Returns whether it was parked.
    pub(crate) fn park_if_full(&mut self, watcher: u32, group: usize, revision: i64) -> bool {
        let must_wait =
            self.is_in_group(watcher, group) && self.streams[self.watchers[watcher as usize].stream].outbox.is_full();
        if must_wait {
            self.park(watcher, group, revision);
        }
        must_wait
    }

    /// Begins to measure a watcher's response to a large revision. The header has that revision, because the response
    /// has no later one.
    pub(crate) fn begin_large(&self, watch: Watch, revision: i64, first: Place) -> MeasuredResponse {
        let watcher = &self.watchers[watch.watcher as usize];
        let header_field = &header_field(&*self.header, revision);
        let fragment_bytes = watcher.wants_fragments.then_some(self.config.fragment_bytes);
        MeasuredResponse::new(watch, ResponseShape { header_field, watch_id: watcher.watch_id, fragment_bytes }, first)
    }

    /// Appends the response to a large revision after what the watcher has gathered, unless the watcher has left the
    /// group or lost its permission. Returns how many events were encoded.
    pub(crate) fn append_large(
        &mut self,
        number: u32,
        group: usize,
        revision: i64,
        response: MeasuredResponse,
        sliced: &Rc<SlicedRevision>,
    ) -> usize {
        self.check_permissions();
        if !self.is_in_group(number, group) {
            return 0;
        }
        let encoded = self.end_response(number, ResponseEnd::Early);
        if !response.fits_into_grpc() {
            self.cancel_too_large(number, revision);
            return encoded;
        }

        let watcher = &mut self.watchers[number as usize];
        watcher.last_event_revision = revision;
        watcher.backlog_revision = 0;
        watcher.progress_due = watcher.progress_due.and(Some(false));
        let (size, frames) = response.stream(Rc::clone(sliced));
        self.streams[watcher.stream].outbox.append_streamed(size, Box::new(frames));
        self.queue.counters.add_events(size.events as u64);
        encoded
    }
}

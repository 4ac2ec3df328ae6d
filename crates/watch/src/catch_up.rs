//! Brings unsynced watchers up to date: one task per thread reads history for them, group by group, until they are
//! synced.
//!
//! Watchers that need the same revision next form a *group* and share one history read. A group that reaches the
//! revision of another group merges with it. [`Schedule`] chooses the group for each read (a *window*). A window is
//! delivered in *slices*, between which the thread does other work.

mod large;
mod schedule;

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use kvorum_store::watch::{Deliveries, Delivery, Interest};
use kvorum_store::{Event, EventBatch, KvBytes};
use tokio::sync::Notify;

use self::schedule::Schedule;
use super::encode::EventRef;
use super::history::{HistoryFailure, HistoryFuture, HistorySource, HistoryWindow, PreviousRequest, needs_lookup};
use super::hub::Inner;
use super::pin::PinnedHistory;
use super::state::Group;

/// The delay before a history read is repeated, if the read did not return a revision that was already published.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Wakes the catch-up task, which reads history for unsynced watchers. Also tells the task which streams have room in
/// their outbox again.
#[derive(Default)]
pub(super) struct CatchUpSignal {
    wake: Notify,
    roomy_streams: RefCell<Vec<usize>>,
}

impl CatchUpSignal {
    pub(super) fn wake(&self) {
        self.wake.notify_one();
    }

    pub(super) fn stream_has_room(&self, stream: usize) {
        self.roomy_streams.borrow_mut().push(stream);
        self.wake();
    }
}

/// The previous values (`prev_kv`) of the events of one history read, by the index of the batch and the index of the
/// event in that batch.
type PreviousValues = HashMap<(u32, u32), Option<KvBytes>>;

struct CatchUp {
    inner: Rc<Inner>,
    history: Rc<dyn HistorySource>,
    schedule: Schedule,
    /// The next history read, started while the events of the current read are being delivered.
    prefetched: Option<Prefetched>,
    deliveries: Deliveries,
}

struct Prefetched {
    from: i64,
    is_pinned: bool,
    interest: Interest,
    reading: HistoryFuture<HistoryWindow>,
}

pub(super) async fn run(inner: Rc<Inner>, history: Rc<dyn HistorySource>) {
    let mut task =
        CatchUp { inner, history, schedule: Schedule::default(), prefetched: None, deliveries: Deliveries::default() };
    loop {
        match task.next_group() {
            Some(group) => {
                task.advance(group).await;
                tokio::task::yield_now().await;
            }
            None => {
                task.prefetched = None;
                task.inner.catch_up.wake.notified().await;
            }
        }
    }
}

impl CatchUp {
    /// Resumes the watchers of streams that have room again, then takes the next group out of the queue. A group
    /// consists of the unsynced watchers that need the same revision next.
    fn next_group(&mut self) -> Option<usize> {
        let roomy = std::mem::take(&mut *self.inner.catch_up.roomy_streams.borrow_mut());
        let mut state = self.inner.state.borrow_mut();
        for stream in roomy {
            state.unpark(stream);
        }

        loop {
            let position = self.schedule.choose(&state.by_position)?;
            let group = state.by_position.remove(&position).expect("the position was found above");
            state.park_again_without_read(group);
            if !state.groups[group].registry.is_empty() {
                return Some(group);
            }
            state.groups.remove(group);
        }
    }

    /// Does at most one history read for a group of unsynced watchers, and delivers the events. While this runs,
    /// watchers may leave the group, but none joins it.
    async fn advance(&mut self, group: usize) {
        let position = self.inner.state.borrow().groups[group].position;
        if position <= self.inner.state.borrow().delivered {
            let reading = self.begin_read(group, position);
            let Some(read) = self.unless_deserted(group, reading).await else { return self.release(group) };
            let window = match read {
                Ok(window) => window,
                Err(failure) => return self.handle_failure(group, &failure),
            };
            if window.next <= position {
                self.inner.state.borrow_mut().queue_group(group);
                return tokio::time::sleep(RETRY_DELAY).await;
            }

            self.prefetch(group, window.next);
            match self.deliver_window(group, &window).await {
                Ok(group) => self.release(group),
                Err((group, failure)) => self.handle_failure(group, &failure),
            }
            return;
        }
        self.release(group);
    }

    fn begin_read(&mut self, group: usize, position: i64) -> HistoryFuture<HistoryWindow> {
        let pin = self.pin_of(group);
        let interest = self.interest_from(group, position);
        match self.prefetched.take().filter(|next| next.interest.covers(&interest)) {
            Some(next) if next.from == position && next.is_pinned == pin.is_some() => next.reading,
            _ => self.source(pin.as_ref()).history(interest, position, self.revisions_max()),
        }
    }

    /// Waits for a read, but drops it and returns `None` once all watchers have left `group`.
    async fn unless_deserted<T>(
        &self,
        group: usize,
        mut reading: HistoryFuture<T>,
    ) -> Option<Result<T, HistoryFailure>> {
        let is_deserted = || self.inner.state.borrow().groups[group].registry.is_empty();
        while !is_deserted() {
            // No signal is lost here, because the task looks for all kinds of work before it sleeps again.
            tokio::select! {
                biased;
                read = &mut reading => return (!is_deserted()).then_some(read),
                () = self.inner.catch_up.wake.notified() => {}
            }
        }
        None
    }

    /// The events that a read from `position` on must return: those of `group`, and of the groups that it may reach.
    fn interest_from(&self, group: usize, position: i64) -> Interest {
        let state = self.inner.state.borrow();
        let end = position.saturating_add_unsigned(self.revisions_max() as u64);
        let mut interest = state.groups[group].registry.interest().clone();
        for (_, other) in state.by_position.range(position..end) {
            interest.widen(state.groups[*other].registry.interest());
        }
        interest
    }

    fn prefetch(&mut self, group: usize, next: i64) {
        let state = self.inner.state.borrow();
        // Prefetch only if no other group of watchers waits, because the next read would otherwise be for that group.
        if next <= state.delivered && state.by_position.is_empty() {
            drop(state);
            let pin = self.pin_of(group);
            let interest = self.interest_from(group, next);
            let reading = self.source(pin.as_ref()).history(interest.clone(), next, self.revisions_max());
            self.prefetched = Some(Prefetched { from: next, is_pinned: pin.is_some(), interest, reading });
        }
    }

    fn pin_of(&self, group: usize) -> Option<PinnedHistory> {
        self.inner.state.borrow().groups[group].pin.clone()
    }

    fn source<'a>(&'a self, pin: Option<&'a PinnedHistory>) -> &'a dyn HistorySource {
        match pin {
            Some(pin) => &pin.source,
            None => &*self.history,
        }
    }

    fn revisions_max(&self) -> usize {
        self.inner.outbox.limits.history_revisions
    }

    /// Ends the work on a group of unsynced watchers. If they have caught up, up to `moves_per_turn` of them become
    /// synced. A group that still has watchers is queued again.
    fn release(&mut self, group: usize) {
        let mut state = self.inner.state.borrow_mut();
        let position = state.groups[group].position;
        self.schedule.record_progress(position);
        let done = position > state.delivered && state.promote(group);
        if !done {
            state.queue_group(group);
        }
        state.refresh_counters();
    }

    fn handle_failure(&mut self, group: usize, failure: &HistoryFailure) {
        let mut state = self.inner.state.borrow_mut();
        match failure {
            HistoryFailure::Backend(reason) => state.end_streams(group, reason),
            HistoryFailure::Compacted(compact_revision) => {
                state.cancel_compacted(group, *compact_revision);
                // Other groups below the compact revision would fail too, so cancel their watchers without a read,
                // except those whose history is pinned against compaction.
                let late: Vec<usize> = state.by_position.range(..*compact_revision).map(|(_, late)| *late).collect();
                for late in late {
                    state.cancel_unpinned(late, *compact_revision);
                }
            }
        }
        state.refresh_counters();
    }

    /// Delivers the result of one history read to a group of watchers, in slices between which the thread does other
    /// work. Returns the group's index, which changes if the group is merged into another.
    async fn deliver_window(
        &mut self,
        mut group: usize,
        window: &HistoryWindow,
    ) -> Result<usize, (usize, HistoryFailure)> {
        let mut start = 0;
        loop {
            self.inner.state.borrow_mut().cancel_unpinned(group, window.compact_revision);
            let pin = self.pin_of(group);
            let mut slice = self.plan(group, window, start);
            let history = self.source(pin.as_ref());

            let requests = self.previous_requests(window);
            let previous = if requests.is_empty() {
                PreviousValues::new()
            } else {
                let (places, requests): (Vec<(u32, u32)>, Vec<PreviousRequest>) = requests.into_iter().unzip();
                let values = match history.previous_values(requests).await {
                    Ok(values) => values,
                    Err(failure) => return Err((group, failure)),
                };
                let answered = places.get(values.len()).map_or(slice.end, |(batch, _)| *batch as usize);
                slice = slice.cut_at(answered, start, window);
                // During the read, watchers may have left and their numbers may have been reused, so match the events
                // again.
                self.match_batches(group, &window.batches, start, answered, usize::MAX);
                places.into_iter().zip(values).collect()
            };

            if let Some(streamed) = (start..slice.end).find(|batch| self.must_stream(window, *batch, &previous)) {
                slice = slice.cut_at(streamed, start, window);
                self.match_batches(group, &window.batches, start, streamed, usize::MAX);
            }

            if slice.is_large {
                drop(previous);
                let history = self.source(pin.as_ref());
                let delivered = large::deliver(&self.inner, history, group, window, start).await;
                delivered.map_err(|failure| (group, failure))?;
            } else {
                self.deliver(group, window, &previous, slice.next - 1).await;
            }
            start = slice.end;
            group = self.advance_group(group, slice.next);
            self.end_due_responses(group).await;
            if self.is_done_with(group, window) {
                return Ok(group);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Whether the window's batch with this index may be too large for a watcher while memory is scarce.
    fn must_stream(&self, window: &HistoryWindow, batch: usize, previous: &PreviousValues) -> bool {
        let places = (0..window.batches[batch].events.len()).map(|event| (batch as u32, event as u32));
        self.inner
            .outbox
            .must_stream(|| places.map(|place| event_at(window, place, Some(previous)).field_length()).sum())
    }

    /// Records that a group of watchers needs revision `next`, and merges it with any queued group that needs the same
    /// revision. Returns the index of the resulting group.
    fn advance_group(&self, group: usize, next: i64) -> usize {
        let mut state = self.inner.state.borrow_mut();
        let advanced = &mut state.groups[group];
        advanced.position = next;
        advanced.pin = advanced.pin.as_ref().map(|pin| pin.for_group(next));
        state.by_position.remove(&next).map_or(group, |other| state.merge(group, other))
    }

    /// Whether a history read has nothing more for a group.
    fn is_done_with(&self, group: usize, window: &HistoryWindow) -> bool {
        let state = self.inner.state.borrow();
        let Group { position, registry, .. } = &state.groups[group];
        // Watchers that arrived during this history read may watch keys that the read left out. They need a new read.
        let is_used_up = *position >= window.next || !window.interest.covers(registry.interest());
        is_used_up || *position > state.delivered || registry.is_empty()
    }

    /// Chooses the next slice of a history read (the batches that are delivered together), from batch `start` on, and
    /// matches its events against the group's watchers.
    ///
    /// A slice has about `deliveries_per_turn` events. It ends earlier at the end of the history that was read, at the
    /// last revision that this thread has seen, or at the revision of the next group, so that the two groups can merge.
    fn plan(&mut self, group: usize, window: &HistoryWindow, start: usize) -> Slice {
        let (next, deliveries_max) = {
            let state = self.inner.state.borrow();
            let position = state.groups[group].position;
            let mut next = window.next.min(state.delivered + 1);
            if let Some((other, _)) = state.by_position.range(position + 1..).next() {
                next = next.min(*other);
            }
            (next, state.config.limits.deliveries_per_turn)
        };

        let end = start + window.batches[start..].partition_point(|batch| batch.revision < next);
        let matched = self.match_batches(group, &window.batches, start, end, deliveries_max);
        Slice { end, next, is_large: false }.cut_at(matched, start, window)
    }

    /// Matches the batches `start..end` against the group's watchers. Stops early after `enough` deliveries, or before
    /// a batch with too many events or deliveries. Returns the index of the first batch that was not matched.
    fn match_batches(
        &mut self,
        group: usize,
        batches: &[EventBatch],
        start: usize,
        end: usize,
        enough: usize,
    ) -> usize {
        let mut state = self.inner.state.borrow_mut();
        state.check_permissions();
        let registry = &state.groups[group].registry;
        self.deliveries.clear();
        for (index, batch) in batches.iter().enumerate().take(end).skip(start) {
            // The read has left out the events of an empty batch.
            let is_large = batch.events.is_empty() || batch.events.len() > state.config.limits.deliveries_per_turn;
            if self.deliveries.len() >= enough || is_large {
                return index;
            }
            let number = u32::try_from(index).expect("a window is small");
            if !registry.matches_within(
                batch,
                number,
                self.inner.outbox.revision_deliveries_max(),
                &mut self.deliveries,
            ) {
                return index;
            }
        }
        end
    }

    /// The previous values (`prev_kv`) that must be read before the matched events can be sent, each with the indexes
    /// of its batch and event.
    fn previous_requests(&self, window: &HistoryWindow) -> Vec<((u32, u32), PreviousRequest)> {
        let state = self.inner.state.borrow();
        let mut places: Vec<(u32, u32)> = self
            .deliveries
            .iter()
            .filter(|delivery| needs_lookup(event_of(window, delivery)) && state.wants_previous(delivery.watcher))
            .map(|delivery| (delivery.batch, delivery.event))
            .collect();
        places.sort_unstable();
        places.dedup();
        let request =
            |(batch, event): (u32, u32)| PreviousRequest::of(&window.batches[batch as usize].events[event as usize]);
        places.into_iter().map(|place| (place, request(place))).collect()
    }

    /// Adds the matched events, which are all up to revision `through`, to the responses of their watchers. A watcher
    /// whose outbox is full gets nothing, and waits (is parked) until the outbox has room.
    async fn deliver(&mut self, group: usize, window: &HistoryWindow, previous: &PreviousValues, through: i64) {
        let mut turn = Turn::new(&self.inner);
        let mut events = Vec::new();
        for deliveries in self.deliveries.by_watcher() {
            let watcher = deliveries[0].watcher;
            let encoded = {
                let mut state = self.inner.state.borrow_mut();
                state.check_permissions();
                if !state.is_in_group(watcher, group) {
                    continue;
                }
                let previous = state.wants_previous(watcher).then_some(previous);
                events.clear();
                events.extend(deliveries.iter().map(|one| event_at(window, (one.batch, one.event), previous)));
                state.append_from_history(watcher, group, &events, through)
            };
            turn.spend(encoded).await;
        }
    }

    /// Sends the responses that are due although the last slice had no events for them.
    async fn end_due_responses(&self, group: usize) {
        let mut turn = Turn::new(&self.inner);
        let end_one = || self.inner.state.borrow_mut().end_due_response(group);
        while let Some(encoded) = end_one() {
            turn.spend(encoded).await;
        }
    }
}

/// Counts the events that were processed since the thread last did other work.
struct Turn {
    events: usize,
    events_max: usize,
}

impl Turn {
    fn new(inner: &Inner) -> Self {
        Self { events: 0, events_max: inner.outbox.limits.deliveries_per_turn }
    }

    /// Regularly lets the thread do other work. Meanwhile watchers may leave their group, but none joins it.
    async fn spend(&mut self, events: usize) {
        self.events += events;
        if self.events >= self.events_max {
            self.events = 0;
            tokio::task::yield_now().await;
        }
    }
}

/// Consecutive event batches of a history read that are delivered together, before the thread does other work.
struct Slice {
    /// The index of the first batch after the slice.
    end: usize,
    /// The revision that the group of watchers needs next, once the slice is delivered.
    next: i64,
    /// True if the slice is a single batch with too many events to deliver without yielding, or with more previous
    /// values than one read returns. `large::deliver` matches and delivers it.
    is_large: bool,
}

impl Slice {
    /// Ends this slice, which begins with the batch `start`, before the batch `end`. If that leaves nothing, the first
    /// batch becomes a large slice.
    fn cut_at(self, end: usize, start: usize, window: &HistoryWindow) -> Self {
        let is_large = end == start && start < self.end;
        let end = end + usize::from(is_large);
        let next = if end < self.end { window.batches[end].revision } else { self.next };
        Self { end, next, is_large }
    }
}

fn event_of<'a>(window: &'a HistoryWindow, delivery: &Delivery) -> &'a Event {
    &window.batches[delivery.batch as usize].events[delivery.event as usize]
}

/// The event with these indexes of batch and event. `previous` is `None` for a watcher that wants no previous values.
fn event_at<'a>(window: &'a HistoryWindow, place: (u32, u32), previous: Option<&'a PreviousValues>) -> EventRef<'a> {
    let carried = EventRef::of(&window.batches[place.0 as usize].events[place.1 as usize], previous.is_some());
    EventRef { previous: carried.previous.or_else(|| previous?.get(&place)?.as_ref()), ..carried }
}

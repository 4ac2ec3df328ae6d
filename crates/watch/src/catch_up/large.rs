//! Delivers a revision from history that is too large to be in memory, or to deliver without blocking the thread: a
//! deletion of millions of keys, or a transaction with thousands of watchers.
//!
//! One pass over the revision's slices measures the responses of all watchers of a group. Each response is then queued
//! as a whole, but [encoded as its client reads](crate::streamed). During the pass the thread does other work, so
//! watchers may leave the group, but none joins it. If memory is too short for all responses, each *portion* of the
//! group's watchers gets a pass of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use kvorum_store::watch::{Deliveries, Interest, Watch};
use kvorum_store::{EventBatch, Revision};

use super::Turn;
use crate::encode::streamed::{MeasuredResponse, Place};
use crate::history::{HistoryFailure, HistorySource, HistoryWindow, SliceRequest};
use crate::hub::Inner;
use crate::slices::SlicedRevision;

/// How many events are matched against the watchers in one step. The number is small, because each event may have many
/// watchers.
const MATCHED_EVENTS_MAX: usize = 64;

/// How many matched events take about as long as queueing a response, and encoding its first piece.
const RESPONSE_COST_EVENTS: usize = 1024;

/// Queues one response for each watcher of the group that receives events of the window's batch with this index. A
/// watcher whose outbox is full gets nothing, and waits (is parked) until the outbox has room.
pub(super) async fn deliver(
    inner: &Inner,
    history: &dyn HistorySource,
    group: usize,
    window: &HistoryWindow,
    index: usize,
) -> Result<(), HistoryFailure> {
    let revision = window.batches[index].revision;
    let watchers = Vec::from_iter(inner.state.borrow().groups[group].registry.watches().map(|watch| watch.watcher));
    for (number, portion) in watchers.chunks(inner.outbox.measured_responses_max()).enumerate() {
        // The earlier portions may have filled the outboxes, which saves this pass.
        let waits = |watcher: &u32| number > 0 && inner.state.borrow_mut().park_if_full(*watcher, group, revision);
        let portion = BTreeSet::from_iter(portion.iter().copied().filter(|watcher| !waits(watcher)));
        deliver_portion(LargeDelivery::new(inner, group, &portion), history, window, index).await?;
    }
    Ok(())
}

async fn deliver_portion(
    mut delivery: LargeDelivery<'_>,
    history: &dyn HistorySource,
    window: &HistoryWindow,
    index: usize,
) -> Result<(), HistoryFailure> {
    let EventBatch { revision, events, .. } = &window.batches[index];
    let all = SliceRequest {
        interest: window.interest.clone(),
        with_previous: delivery.interest_in_previous(),
        from: Revision::new(*revision, 0),
        events_max: if events.is_empty() { window.left_out_events } else { events.len() },
    };

    let mut sliced = SlicedRevision::new(history, &delivery.inner.slices, all);
    while !delivery.is_deserted()
        && let Some(slice) = sliced.read_next().await?
    {
        history.record_progress();
        delivery.measure(&slice, sliced.slice_count() - 1).await;
    }
    delivery.queue(*revision, Rc::new(sliced)).await;
    Ok(())
}

struct LargeDelivery<'a> {
    inner: &'a Inner,
    group: usize,
    watches: BTreeMap<u32, Watch>,
    responses: BTreeMap<u32, MeasuredResponse>,
    turn: Turn,
}

impl<'a> LargeDelivery<'a> {
    fn new(inner: &'a Inner, group: usize, portion: &BTreeSet<u32>) -> Self {
        let state = inner.state.borrow();
        let watches = state.groups[group].registry.watches().filter(|watch| portion.contains(&watch.watcher));
        let watches = watches.map(|watch| (watch.watcher, watch.clone())).collect();
        Self { inner, group, watches, responses: BTreeMap::new(), turn: Turn::new(inner) }
    }

    fn interest_in_previous(&self) -> Interest {
        let mut interest = Interest::default();
        for watch in self.watches.values().filter(|watch| watch.wants_previous) {
            interest.widen(&Interest::of(watch));
        }
        interest
    }

    fn is_deserted(&self) -> bool {
        self.watches.is_empty() || self.inner.state.borrow().groups[self.group].registry.is_empty()
    }

    /// Adds the events of a slice to the responses of their watchers.
    async fn measure(&mut self, slice: &EventBatch, number: usize) {
        let watchers = self.inner.state.borrow().groups[self.group].registry.len().max(1);
        let step = (self.inner.outbox.revision_deliveries_max() / watchers).clamp(1, MATCHED_EVENTS_MAX);
        let step = step.min(self.inner.outbox.limits.deliveries_per_turn);

        let mut deliveries = Deliveries::default();
        for start in (0..slice.events.len()).step_by(step) {
            let part = start..slice.events.len().min(start + step);
            deliveries.clear();
            self.inner.state.borrow().groups[self.group].registry.matches_part(slice, 0, part, &mut deliveries);

            for of_watcher in deliveries.by_watcher() {
                let watcher = of_watcher[0].watcher;
                let Some(watch) = self.watches.get(&watcher) else { continue };
                let first = Place { slice: number, event: of_watcher[0].event as usize };
                let begin = || self.inner.state.borrow().begin_large(watch.clone(), slice.revision, first);
                let response = self.responses.entry(watcher).or_insert_with(begin);
                of_watcher.iter().for_each(|delivery| response.add(&slice.events[delivery.event as usize]));
            }
            self.turn.spend(step + deliveries.len()).await;
        }
    }

    async fn queue(mut self, revision: i64, sliced: Rc<SlicedRevision>) {
        // Decide who must wait before anything is queued. A queued response takes almost no memory, so it need not keep
        // the other watchers of its stream waiting, which would cost each of them a pass.
        let mut responses = Vec::from_iter(std::mem::take(&mut self.responses));
        for (watcher, _) in &responses {
            self.inner.state.borrow_mut().park_if_full(*watcher, self.group, revision);
        }

        // In this order, a stream with many watchers of single keys needs each slice once.
        responses.sort_by_key(|(_, response)| response.first.slice);
        for (watcher, response) in responses {
            let encoded = self.inner.state.borrow_mut().append_large(watcher, self.group, revision, response, &sliced);
            self.turn.spend(RESPONSE_COST_EVENTS + encoded).await;
        }
    }
}

//! Delivers a revision from history that has too many events to deliver without blocking the thread, such as a deletion
//! of millions of keys, or whose previous values take several reads.
//!
//! A watcher must receive a revision as a whole. So its response is encoded outside the outbox, in many steps, and
//! appended once it is complete. Between steps the thread does other work, so watchers may leave the group that is
//! being served, but none joins it.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use kvorum_store::watch::Deliveries;
use kvorum_store::{Event, EventBatch, Previous};

use crate::encode::{EventRef, LargeResponse};
use crate::history::{HistoryFailure, HistorySource, PreviousRequest, needs_lookup};
use crate::hub::Inner;

/// How many events are matched against the watchers in one step. The number is small, because each event may have many
/// watchers.
const MATCHED_EVENTS_MAX: usize = 64;

/// The most watch events that are encoded at a time, with one read of the store for their `prev_kv` values.
const ENCODED_EVENTS_MAX: usize = 1024;

/// A step encodes twice as many events as the last one, until it adds about this many bytes. The memory of a step is
/// reserved only after it, so every thread can exceed the member's limit by one step.
const STEP_BYTES: usize = 1024 * 1024;

/// How many different responses are kept, so that further watchers of the same events can share them.
const SHARED_RESPONSES_MAX: usize = 8;

/// How many encoded events take about as long as sharing a response.
const SHARING_COST_EVENTS: usize = 1024;

/// A complete response, and which events it has.
struct Encoded {
    runs: Vec<Range<usize>>,
    has_previous: bool,
    response: LargeResponse,
}

/// Why a response was not completed.
#[derive(Clone, Copy)]
enum Refusal {
    /// Its events can never be sent.
    TooLarge { bytes_max: usize },
    /// Other responses leave less memory than it needs.
    NoMemory { bytes_min: usize },
}

/// Counts processed events, and yields to the thread's other tasks after every `events_per_turn` of them.
struct YieldBudget {
    events_per_turn: usize,
    done: usize,
}

impl YieldBudget {
    fn new(inner: &Inner) -> Self {
        Self { events_per_turn: inner.outbox.limits.deliveries_per_turn, done: 0 }
    }

    async fn spend(&mut self, events: usize) {
        self.done += events;
        if self.done >= self.events_per_turn {
            self.done = 0;
            tokio::task::yield_now().await;
        }
    }
}

/// Appends one response for each watcher of the group that receives events of the batch. A watcher whose outbox is full
/// gets nothing, and waits (is parked) until the outbox has room. So does one for whose response the member has no
/// memory at present. One whose response would be too large is canceled.
pub(super) async fn deliver(
    inner: &Inner,
    history: &dyn HistorySource,
    group: usize,
    batch: &EventBatch,
) -> Result<(), HistoryFailure> {
    let mut budget = YieldBudget::new(inner);
    let mut recent: Vec<Encoded> = Vec::new();
    let mut refused = HashMap::new();
    for (watcher, runs) in match_events(inner, group, batch, &mut budget).await {
        let (mut response, wants_previous) = {
            let mut state = inner.state.borrow_mut();
            if !state.is_in_group(watcher, group) {
                continue;
            }
            let Some(response) = state.begin_large(watcher) else {
                state.park(watcher, group, batch.revision);
                continue;
            };
            (response, state.wants_previous(watcher))
        };

        let is_same = |earlier: &&Encoded| {
            (&earlier.runs, earlier.has_previous) == (&runs, wants_previous)
                && earlier.response.is_divided_like(&response)
        };
        let earlier = recent.iter().find(is_same);
        let is_shared = earlier.inspect(|earlier| response.share_events_of(&earlier.response)).is_some();

        if !is_shared && inner.state.borrow().waits_for_others(watcher, batch.revision) {
            inner.state.borrow_mut().park(watcher, group, batch.revision);
            continue;
        }

        let attempt = (runs.clone(), wants_previous, response.event_bytes_max());
        let outcome = if is_shared {
            budget.spend(SHARING_COST_EVENTS).await;
            Ok(())
        } else if let Some(refusal) = refused.get(&attempt) {
            Err(*refusal)
        } else {
            let events = runs.iter().flat_map(|run| &batch.events[run.clone()]);
            let receiver = Receiver { watcher, group, previous_source: wants_previous.then_some(history) };
            encode_all(inner, &receiver, events, &mut response, &mut budget).await?
        };

        // Other tasks ran during the encoding, so the watcher may have been canceled or lost its permission.
        let mut state = inner.state.borrow_mut();
        state.check_permissions();
        if !state.is_in_group(watcher, group) {
            continue;
        }
        if let Err(refusal) = outcome {
            match refusal {
                Refusal::TooLarge { bytes_max } => state.cancel_too_large(watcher, batch.revision, bytes_max),
                Refusal::NoMemory { bytes_min } => {
                    state.awaited_bytes.insert(watcher, bytes_min);
                    state.park(watcher, group, batch.revision);
                }
            }
            refused.insert(attempt, refusal);
            continue;
        }
        // A shared response takes no further memory.
        if !is_shared && state.park_if_oversized(watcher, group, batch.revision, &response) {
            continue;
        }
        state.append_large(watcher, &response);
        if !is_shared {
            recent.truncate(SHARED_RESPONSES_MAX - 1);
            recent.insert(0, Encoded { runs, has_previous: wants_previous, response });
        }
    }
    Ok(())
}

/// The watcher for which a response is encoded.
struct Receiver<'a> {
    watcher: u32,
    group: usize,
    /// `None` if the watcher wants no previous values.
    previous_source: Option<&'a dyn HistorySource>,
}

/// Adds all events to a response in steps, and reserves its memory. Stops early if the watcher leaves its group.
async fn encode_all<'a>(
    inner: &Inner,
    receiver: &Receiver<'_>,
    mut events: impl Iterator<Item = &'a Event>,
    response: &mut LargeResponse,
    budget: &mut YieldBudget,
) -> Result<Result<(), Refusal>, HistoryFailure> {
    let total_max = inner.outbox.limits.revision_bytes;
    let bytes_max = response.event_bytes_max().min(total_max);

    // What an earlier attempt needed is reserved at once, so that other threads do not begin in vain.
    let mut reservation = inner.large_memory.reserve();
    let bytes_min = inner.state.borrow().awaited_bytes.get(&receiver.watcher).copied().unwrap_or(0);
    if !reservation.grow_or_release(bytes_min, total_max) {
        return Ok(Err(Refusal::NoMemory { bytes_min }));
    }

    let mut part: Vec<&Event> = Vec::new();
    let mut step_events: usize = 1;
    while inner.state.borrow().is_in_group(receiver.watcher, receiver.group) {
        part.extend(events.by_ref().take(step_events.saturating_sub(part.len())));
        if part.is_empty() {
            break;
        }
        let bytes_before = response.event_bytes();
        let encoded = encode(&part, receiver.previous_source, response).await?;
        part.drain(..encoded);

        let bytes = response.event_bytes();
        step_events = if bytes - bytes_before < STEP_BYTES { encoded * 2 } else { encoded / 2 };
        step_events = step_events.clamp(1, ENCODED_EVENTS_MAX).min(budget.events_per_turn);

        if bytes > bytes_max {
            return Ok(Err(Refusal::TooLarge { bytes_max }));
        }
        // A response of ordinary size is not counted, so it never waits for another client.
        if inner.outbox.is_oversized(bytes) && !reservation.grow_or_release(bytes.max(bytes_min), total_max) {
            return Ok(Err(Refusal::NoMemory { bytes_min: bytes }));
        }

        if let Some(pin) = &inner.state.borrow().groups[receiver.group].pin {
            pin.record_progress();
        }
        budget.spend(encoded).await;
    }

    response.finish(reservation);
    Ok(Ok(()))
}

/// Drops the batches, and yields in between if they have many events: freeing millions at once would block the thread.
pub(super) async fn free(inner: &Inner, batches: Vec<EventBatch>) {
    let mut budget = YieldBudget::new(inner);
    for mut batch in batches {
        while let Some(rest) = batch.events.len().checked_sub(budget.events_per_turn) {
            batch.events.truncate(rest);
            budget.spend(budget.events_per_turn).await;
        }
    }
}

/// For each watcher of the group, the indexes of the events that it receives, as ranges of consecutive indexes.
async fn match_events(
    inner: &Inner,
    group: usize,
    batch: &EventBatch,
    budget: &mut YieldBudget,
) -> BTreeMap<u32, Vec<Range<usize>>> {
    let mut matched: BTreeMap<u32, Vec<Range<usize>>> = BTreeMap::new();
    let mut deliveries = Deliveries::default();
    let watchers = inner.state.borrow().groups[group].registry.len().max(1);
    let step =
        (inner.outbox.limits.revision_deliveries / watchers).clamp(1, MATCHED_EVENTS_MAX).min(budget.events_per_turn);
    for start in (0..batch.events.len()).step_by(step) {
        let part = start..batch.events.len().min(start + step);
        deliveries.clear();
        inner.state.borrow().groups[group].registry.matches_part(batch, 0, part, &mut deliveries);
        for of_watcher in deliveries.by_watcher() {
            let runs = matched.entry(of_watcher[0].watcher).or_default();
            for position in of_watcher.iter().map(|delivery| delivery.event as usize) {
                match runs.last_mut() {
                    Some(run) if run.end == position => run.end += 1,
                    _ => runs.push(position..position + 1),
                }
            }
        }
        budget.spend(step + deliveries.len()).await;
    }
    matched
}

/// Adds events to a response. If `previous_source` is set, each event gets its previous value, read from there if
/// necessary. Returns how many events were added, which is fewer than all if their previous values are large.
async fn encode(
    events: &[&Event],
    previous_source: Option<&dyn HistorySource>,
    response: &mut LargeResponse,
) -> Result<usize, HistoryFailure> {
    let Some(history) = previous_source else {
        events.iter().for_each(|event| response.add(EventRef { event, previous: None }));
        return Ok(events.len());
    };

    let requests: Vec<_> =
        events.iter().copied().filter(|event| needs_lookup(event)).map(PreviousRequest::of).collect();
    let values = if requests.is_empty() { Vec::new() } else { history.previous_values(requests).await? };

    let mut values = values.iter();
    for (added, event) in events.iter().enumerate() {
        let previous = match &event.previous {
            _ if event.created => None,
            Previous::Known(kv) => Some(kv),
            _ => match values.next() {
                Some(value) => value.as_ref(),
                None => return Ok(added),
            },
        };
        response.add(EventRef { event, previous });
    }
    Ok(events.len())
}

//! Reads a large revision in slices, so that it is never in memory as a whole. The watchers of a thread that are near
//! the same slice share it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use kvorum_store::{EventBatch, Previous, Revision};
use tokio::sync::Mutex;

use crate::history::{HistoryFailure, HistorySource, SliceRequest};

const SLICE_EVENTS_MAX: usize = 1024;

/// The slices that a thread keeps for the responses that it is encoding. Any other slice is read again.
const RECENT_BYTES_MAX: usize = 2 << 20;

/// What the large revisions of one thread share.
#[derive(Default)]
pub(super) struct SliceCache {
    /// The slices that were read last, each with its memory.
    recent: RefCell<VecDeque<(Rc<EventBatch>, usize)>>,
    /// Slices are read again one at a time. That leaves room for other reads, and no slice is read twice at once.
    reading: Mutex<()>,
}

impl SliceCache {
    fn keep(&self, slice: &Rc<EventBatch>, bytes: usize) {
        let mut recent = self.recent.borrow_mut();
        recent.push_back((Rc::clone(slice), bytes));
        while recent.len() > 1 && recent.iter().map(|(_, bytes)| bytes).sum::<usize>() > RECENT_BYTES_MAX {
            recent.pop_front();
        }
    }
}

/// The events of one revision. A first pass divides them into slices, each of which can then be read again.
pub(super) struct SlicedRevision {
    pub(super) history: Rc<dyn HistorySource>,
    cache: Rc<SliceCache>,
    /// The first pass continues with this request.
    next: SliceRequest,
    unread_events: usize,
    slices: Vec<KnownSlice>,
}

struct KnownSlice {
    from: Revision,
    events: usize,
    bytes: usize,
    in_memory: RefCell<Weak<EventBatch>>,
}

impl SlicedRevision {
    /// `all` requests all events of the revision, and has their exact number.
    pub(super) fn new(history: &dyn HistorySource, cache: &Rc<SliceCache>, all: SliceRequest) -> Self {
        let history = history.keeping(all.from.main);
        Self { history, cache: Rc::clone(cache), unread_events: all.events_max, next: all, slices: Vec::new() }
    }

    pub(super) fn slice_count(&self) -> usize {
        self.slices.len()
    }

    /// Continues the first pass. Returns `None` at its end.
    pub(super) async fn read_next(&mut self) -> Result<Option<Rc<EventBatch>>, HistoryFailure> {
        if self.unread_events == 0 {
            return Ok(None);
        }
        self.next.events_max = self.next.events_max.min(self.unread_events).min(SLICE_EVENTS_MAX);
        let slice = self.read(self.next.clone()).await?;
        let (first, last) = slice.events.first().zip(slice.events.last()).ok_or_else(|| self.changed())?;

        let events = slice.events.len();
        let in_memory = Rc::downgrade(&slice).into();
        self.slices.push(KnownSlice { from: first.revision, events, bytes: memory_bytes(&slice), in_memory });
        self.unread_events -= events;
        self.next.from.sub = last.revision.sub + 1;
        // Large previous values end a slice early, and the events after them were then read in vain.
        self.next.events_max = 2 * events;
        Ok(Some(slice))
    }

    /// Returns a slice of the first pass again.
    pub(super) async fn slice(self: Rc<Self>, number: usize) -> Result<Rc<EventBatch>, HistoryFailure> {
        if let Some(slice) = self.slices[number].in_memory.borrow().upgrade() {
            return Ok(slice);
        }
        // In a task of its own, so that a caller who stops polling does not keep the lock.
        let reading = tokio::task::spawn_local(self.read_again(number));
        reading.await.map_err(|error| HistoryFailure::Backend(error.to_string()))?
    }

    async fn read_again(self: Rc<Self>, number: usize) -> Result<Rc<EventBatch>, HistoryFailure> {
        let _reading = self.cache.reading.lock().await;
        let known = &self.slices[number];
        if let Some(slice) = known.in_memory.borrow().upgrade() {
            return Ok(slice);
        }

        let slice = self.read(SliceRequest { from: known.from, events_max: known.events, ..self.next.clone() }).await?;
        if (slice.events.len(), memory_bytes(&slice)) != (known.events, known.bytes) {
            return Err(self.changed());
        }
        known.in_memory.replace(Rc::downgrade(&slice));
        Ok(slice)
    }

    async fn read(&self, request: SliceRequest) -> Result<Rc<EventBatch>, HistoryFailure> {
        self.history.record_progress();
        let revision = request.from.main;
        let events = self.history.slice(request).await?.into();
        let slice = Rc::new(EventBatch { revision, events, omitted: None });
        self.cache.keep(&slice, memory_bytes(&slice));
        Ok(slice)
    }

    /// The error if two reads differ: a compaction to this very revision has stopped waiting, or the disk is at fault.
    pub(super) fn changed(&self) -> HistoryFailure {
        HistoryFailure::Backend(format!("the events of revision {} changed while they were read", self.next.from.main))
    }
}

impl Drop for SlicedRevision {
    fn drop(&mut self) {
        self.slices.clear();
        self.cache.recent.borrow_mut().retain(|(slice, _)| Rc::weak_count(slice) > 0);
    }
}

fn memory_bytes(slice: &EventBatch) -> usize {
    let previous =
        slice.events.iter().map(|event| if let Previous::Known(kv) = &event.previous { kv.len() } else { 0 });
    slice.events.iter().map(|event| size_of_val(event) + event.kv.len()).chain(previous).sum()
}

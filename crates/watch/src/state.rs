//! The state of a hub (the watchers of one connection thread): its streams, its watchers, and the progress of each.
//! Everything here is synchronous; the hub's tasks decide when it runs.
//!
//! `delivered` is the last revision that the hub has seen, and a synced watcher has received everything up to it.
//! Unsynced watchers are grouped by the revision that they need next, which is never above `delivered + 1`. A watcher
//! whose outbox is full is *parked*: it belongs to no group until the outbox has room.

mod gathered;
mod past_events;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::WatchResponse;
use kvorum_base::random::Random;
use kvorum_store::watch::{Deliveries, Registry, Watch, WatchEnd, WatchSlot};
use kvorum_store::{EventBatch, Previous};
use slab::Slab;

use self::gathered::GatheredEvents;
use super::encode::{EventRef, ResponseShape, SmallBuffer, append_control, append_events, header, header_field};
use super::outbox::{OutboxHandle, OutboxShared};
use super::pin::PinnedHistory;
use super::publisher::{Published, PublisherShared, ThreadQueue};
use super::{HeaderSource, WATCHER_BYTES, WatchConfig, WatchPermits, WatcherMemory};

/// Watchers that need the same revision next.
#[derive(Default)]
pub(super) struct Group {
    pub(super) position: i64,
    pub(super) registry: Registry,
    /// Keeps the history from `position` on from being compacted. Set only if a watcher that was once synced has
    /// joined.
    pub(super) pin: Option<PinnedHistory>,
    /// The watchers that have gathered events, each after the revision at which its response is due.
    gathering: BTreeSet<(i64, u32)>,
}

/// Where a watcher is stored.
#[derive(Clone, Copy)]
enum WatcherLocation {
    Group {
        group: usize,
        slot: WatchSlot,
    },
    /// In the `parked` map of its stream, where the watcher waits for room in the outbox, or for a delayed start.
    Parked,
}

pub(super) struct Watcher {
    pub(super) stream: usize,
    watch_id: i64,
    /// The start revision that the client requested. The watcher gets no progress notification before its thread has
    /// seen that revision.
    pub(super) start_revision: i64,
    wants_previous: bool,
    wants_fragments: bool,
    /// Whether the watcher gets a progress notification at the next interval; `None` if it did not request
    /// notifications.
    progress_due: Option<bool>,
    /// The revision of the last event that the watcher was sent; 0 before the first.
    last_event_revision: i64,
    pub(super) user: Option<Arc<str>>,
    pub(super) key: Arc<[u8]>,
    end: WatchEnd,
    location: WatcherLocation,
    /// Whether the watcher has ever been synced. Only then does a compaction wait for the watcher, which may read
    /// history below the compact revision meanwhile.
    was_synced: bool,
    /// The revision of the event at which the watcher last found its outbox full; 0 if it never did.
    parked_at: i64,
    /// The events of an unsynced watcher's next response.
    gathered: Option<Box<GatheredEvents>>,
    /// The latest revision at the watcher's creation: etcd would read the events up to it from history too. It is 0
    /// once a response has ended where etcd's would not.
    backlog_revision: i64,
    /// Set while the watcher is unsynced only because a live revision was not in memory, or had to be streamed. In etcd
    /// it would be synced, so it still gets one response for each revision.
    keeps_up: bool,
}

/// What a watch id of a stream refers to.
pub(super) enum WatchEntry {
    Live(u32),
    /// The watcher was canceled because its revision was compacted. As in etcd, the id stays in use until the client
    /// cancels it.
    Compacted,
}

pub(super) struct StreamState {
    pub(super) outbox: OutboxHandle,
    pub(super) memory: Box<dyn WatcherMemory>,
    pub(super) watches: BTreeMap<i64, WatchEntry>,
    pub(super) next_id: i64,
    /// Watchers that wait for room in the outbox or for a delayed start, with the revision that each needs next.
    pub(super) parked: BTreeMap<u32, (i64, Watch)>,
    /// Why the stream must end, if the history of one of its watchers could not be read.
    pub(super) failure: Option<String>,
}

/// The properties of a new watcher.
pub(super) struct NewWatcher {
    pub(super) stream: usize,
    pub(super) watch_id: i64,
    pub(super) start_revision: i64,
    pub(super) wants_fragments: bool,
    pub(super) wants_progress: bool,
    pub(super) user: Option<Arc<str>>,
    pub(super) watch: Watch,
    /// If set, the watcher gets no events before [`HubState::end_wait`]. `Retries` delays repeated watches of past
    /// revisions this way.
    pub(super) waits: bool,
}

pub(super) struct HubState {
    pub(super) config: WatchConfig,
    header: Rc<dyn HeaderSource>,
    permits: Rc<dyn WatchPermits>,
    /// The generation of permissions with which all watchers were last checked.
    permits_seen: u64,
    shared: Arc<PublisherShared>,
    pub(super) queue: Arc<ThreadQueue>,
    outboxes: Rc<OutboxShared>,
    pub(super) watchers: Slab<Watcher>,
    pub(super) streams: Slab<StreamState>,
    pub(super) groups: Slab<Group>,
    /// The groups of unsynced watchers that wait for their turn to read history, by the revision that they need next.
    pub(super) by_position: BTreeMap<i64, usize>,
    /// The index in `groups` of the group that holds all synced watchers.
    pub(super) synced: usize,
    pub(super) delivered: i64,
    /// How many watchers were canceled as compacted since the last call of `WatchHub::take_compacted`.
    pub(super) compacted: u64,
    active: bool,
    /// The streams whose progress request waits for this thread to receive a revision, each with that revision.
    awaited_progress: BTreeMap<usize, i64>,
    backlog: VecDeque<Published>,
    /// How many batches of the first element of `backlog` have been delivered.
    backlog_offset: usize,
    deliveries: Deliveries,
    jitter: Random,
}

impl HubState {
    pub(super) fn new(
        config: WatchConfig,
        header: Rc<dyn HeaderSource>,
        permits: Rc<dyn WatchPermits>,
        shared: Arc<PublisherShared>,
        queue: Arc<ThreadQueue>,
        outboxes: Rc<OutboxShared>,
    ) -> Self {
        let mut groups = Slab::new();
        let synced = groups.insert(Group::default());
        let delivered = shared.revision();
        Self {
            config,
            header,
            permits_seen: permits.generation(),
            permits,
            shared,
            queue,
            outboxes,
            watchers: Slab::new(),
            streams: Slab::new(),
            groups,
            by_position: BTreeMap::new(),
            synced,
            delivered,
            active: false,
            awaited_progress: BTreeMap::new(),
            backlog: VecDeque::new(),
            backlog_offset: 0,
            compacted: 0,
            deliveries: Deliveries::default(),
            jitter: Random::new(seed()),
        }
    }

    // ---- delivering published events ----

    /// Delivers published events, until `deliveries_per_turn` or `bytes_per_turn` says that the thread must do other
    /// work. Returns true if more are waiting.
    pub(super) fn deliver_turn(&mut self) -> bool {
        let has_more =
            self.deliver_published(self.config.limits.deliveries_per_turn, self.config.limits.bytes_per_turn);
        let due = self.awaited_progress.iter().filter(|(_, revision)| **revision <= self.delivered);
        for stream in Vec::from_iter(due.map(|(stream, _)| *stream)) {
            self.awaited_progress.remove(&stream);
            self.report_progress(stream, self.delivered);
        }
        has_more
    }

    /// Delivers everything that was published before the call.
    pub(super) fn deliver_all(&mut self) {
        self.deliver_published(usize::MAX, usize::MAX);
    }

    fn deliver_published(&mut self, deliveries_max: usize, bytes_max: usize) -> bool {
        self.check_permissions();
        let mut deliveries = 0;
        let mut bytes = 0;
        loop {
            while let Some(front) = self.backlog.front().cloned() {
                if let Some(pin) = &front.pin {
                    pin.record_progress();
                }
                while let Some(batch) = front.batches.get(self.backlog_offset) {
                    if deliveries >= deliveries_max || bytes >= bytes_max {
                        return true;
                    }
                    self.backlog_offset += 1;
                    let (more_deliveries, more_bytes) = self.deliver_live(batch, front.pin.as_ref());
                    deliveries += more_deliveries;
                    bytes += more_bytes;
                }
                self.backlog.pop_front();
                self.backlog_offset = 0;
            }

            let Some(taken) = self.queue.take() else {
                self.refresh_counters();
                return false;
            };
            if let Some(revision) = taken.dropped_up_to {
                self.unsync_all(revision, taken.dropped_pin.as_ref());
            }
            self.backlog = taken.batches;
            // Check again: batches that were published after a change of permissions must reach only users who may
            // still read them.
            self.check_permissions();
        }
    }

    /// Makes all synced watchers unsynced, because this thread has missed the published events up to `revision`. They
    /// read those from history.
    fn unsync_all(&mut self, revision: i64, pin: Option<&PinnedHistory>) {
        if revision <= self.delivered {
            return;
        }
        let position = self.delivered + 1;
        self.delivered = revision;
        if self.groups[self.synced].registry.is_empty() {
            return;
        }

        let behind = std::mem::replace(&mut self.synced, self.groups.insert(Group::default()));
        self.groups[behind].position = position;
        self.groups[behind].pin = pin.map(|pin| pin.for_group(position));
        self.queue_group(behind);
    }

    /// Delivers one batch to the synced watchers. Returns the work done: the number of deliveries plus one for the
    /// batch, and the bytes appended.
    fn deliver_live(&mut self, batch: &EventBatch, pin: Option<&PinnedHistory>) -> (usize, usize) {
        if batch.revision <= self.delivered {
            return (0, 0);
        }
        if batch.revision > self.delivered + 1 {
            self.unsync_all(batch.revision, pin);
            return (0, 0);
        }
        self.delivered = batch.revision;

        // The batch has no events for keys that were deleted in bulk, so their watchers must read the revision from
        // history.
        if let Some(omitted) = &batch.omitted {
            let watches =
                self.groups[self.synced].registry.watches().filter(|watch| watch.needs(batch.revision, omitted));
            for watcher in watches.map(|watch| watch.watcher).collect::<Vec<u32>>() {
                self.read_live_revision(watcher, batch.revision, pin);
            }
        }

        let mut deliveries = std::mem::take(&mut self.deliveries);
        deliveries.clear();
        let count_max = self.outboxes.revision_deliveries_max();
        if !self.groups[self.synced].registry.matches_within(batch, 0, count_max, &mut deliveries) {
            self.delivered = batch.revision - 1;
            self.unsync_all(batch.revision, pin);
            return (count_max, 0);
        }
        let count = deliveries.len();
        if count == 0 {
            self.deliveries = deliveries;
            return (1, 0);
        }

        let field = header_field(&*self.header, batch.revision);
        let mut appended = 0;
        let mut events = Vec::new();
        for group in deliveries.by_watcher() {
            let watcher = &mut self.watchers[group[0].watcher as usize];
            let stream = &self.streams[watcher.stream];
            if stream.outbox.is_full() {
                self.park_with(group[0].watcher, batch.revision, pin);
                continue;
            }

            events.clear();
            let mut missing = false;
            for delivery in group {
                let event = &batch.events[delivery.event as usize];
                let previous = match &event.previous {
                    Previous::Known(kv) if watcher.wants_previous && !event.created => Some(kv),
                    Previous::Stored(_) if watcher.wants_previous && !event.created => {
                        missing = true;
                        break;
                    }
                    _ => None,
                };
                events.push(EventRef { event, previous });
            }
            // This thread must not wait for a previous value from the backend, and only history can be streamed.
            if missing || stream.outbox.must_stream(|| events.iter().map(EventRef::copied_length).sum()) {
                self.read_live_revision(group[0].watcher, batch.revision, pin);
                continue;
            }

            watcher.last_event_revision = batch.revision;
            appended += append_events(&stream.outbox, watcher.begin_response(&field, &self.config), &events);
        }

        self.deliveries = deliveries;
        self.queue.counters.add_events(count as u64);
        (count + 1, appended)
    }

    // ---- moving watchers between groups ----

    /// Adds a watcher to the queued group that needs revision `position` next, and creates that group if necessary.
    fn add_unsynced(&mut self, watch: Watch, position: i64, pin: Option<&PinnedHistory>) {
        let group = match self.by_position.get(&position) {
            Some(group) => *group,
            None => {
                let group = self.groups.insert(Group { position, ..Group::default() });
                self.by_position.insert(position, group);
                self.outboxes.catch_up.wake();
                group
            }
        };
        if let Some(pin) = pin.filter(|_| self.watchers[watch.watcher as usize].was_synced) {
            self.groups[group].pin.get_or_insert_with(|| pin.for_group(position));
        }
        self.insert_into_group(watch, group);
    }

    fn insert_into_group(&mut self, watch: Watch, group: usize) {
        let number = watch.watcher;
        let slot = self.groups[group].registry.insert(watch);
        let watcher = &mut self.watchers[number as usize];
        watcher.location = WatcherLocation::Group { group, slot };
        if group == self.synced {
            assert!(watcher.gathered.is_none(), "a watcher becomes synced only after all its events were sent");
            (watcher.was_synced, watcher.keeps_up) = (true, false);
        }
        self.groups[group].gathering.extend(watcher.gathered.as_ref().map(|gathered| (gathered.due_revision, number)));
    }

    /// Removes a watcher from its group or its stream's parked watchers.
    fn take(&mut self, watcher: u32) -> Watch {
        match self.watchers[watcher as usize].location {
            WatcherLocation::Group { group, slot } => {
                if let Some(gathered) = &self.watchers[watcher as usize].gathered {
                    self.groups[group].gathering.remove(&(gathered.due_revision, watcher));
                }
                self.groups[group].registry.remove(slot)
            }
            WatcherLocation::Parked => {
                let stream = self.watchers[watcher as usize].stream;
                let (_, watch) =
                    self.streams[stream].parked.remove(&watcher).expect("a parked watcher is with its stream");
                watch
            }
        }
    }

    fn unsync(&mut self, watcher: u32, position: i64, pin: Option<&PinnedHistory>) {
        let watch = self.take(watcher);
        self.add_unsynced(watch, position, pin);
    }

    /// Lets a synced watcher whose client keeps up read `revision` from history.
    fn read_live_revision(&mut self, watcher: u32, revision: i64, pin: Option<&PinnedHistory>) {
        self.unsync(watcher, revision, pin);
        self.watchers[watcher as usize].keeps_up = true;
    }

    /// Takes an unsynced watcher out of its group until its outbox has room. The watcher then resumes at revision
    /// `position`.
    fn park(&mut self, watcher: u32, group: usize, position: i64) {
        let pin = self.groups[group].pin.clone();
        self.park_with(watcher, position, pin.as_ref());
    }

    fn park_with(&mut self, watcher: u32, position: i64, pin: Option<&PinnedHistory>) {
        let watch = self.take(watcher);
        let index = self.watchers[watcher as usize].stream;
        let stream = &mut self.streams[index];
        if let Some(pin) = pin.filter(|_| self.watchers[watcher as usize].was_synced) {
            stream.outbox.keep_history(pin, position);
        }
        stream.parked.insert(watcher, (position, watch));
        stream.outbox.notify_when_roomy(index);
        self.watchers[watcher as usize].location = WatcherLocation::Parked;
        self.watchers[watcher as usize].parked_at = position;
        self.watchers[watcher as usize].keeps_up = false;
    }

    /// Parks all watchers of a group again, if each would be parked at its first event after a history read. That is so
    /// if they were resumed together with other watchers of their stream, which have filled its outbox first.
    pub(super) fn park_again_without_read(&mut self, group: usize) {
        let Group { position, registry, .. } = &self.groups[group];
        let is_blocked = |watch: &Watch| {
            let watcher = &self.watchers[watch.watcher as usize];
            let outbox = &self.streams[watcher.stream].outbox;
            watcher.parked_at == *position && outbox.is_full()
        };
        if registry.watches().all(is_blocked) {
            let (position, watchers) = (*position, Vec::from_iter(registry.watches().map(|watch| watch.watcher)));
            for watcher in watchers {
                self.park(watcher, group, position);
            }
        }
    }

    /// Resumes the waiting (parked) watchers of a stream whose outbox has room again. They continue as unsynced
    /// watchers.
    pub(super) fn unpark(&mut self, stream: usize) {
        let Some(state) = self.streams.get_mut(stream) else { return };
        let pin = state.outbox.take_pin();
        for (_, (position, watch)) in std::mem::take(&mut state.parked) {
            self.add_unsynced(watch, position, pin.as_ref());
        }
    }

    /// Queues a group of unsynced watchers for its next history read, merged with any group at the same revision. An
    /// empty group is removed instead.
    pub(super) fn queue_group(&mut self, group: usize) {
        if self.groups[group].registry.is_empty() {
            self.groups.remove(group);
            return;
        }
        let position = self.groups[group].position;
        let merged = match self.by_position.remove(&position) {
            Some(other) => self.merge(group, other),
            None => group,
        };
        self.by_position.insert(position, merged);
        self.outboxes.catch_up.wake();
    }

    /// Moves the watchers of the smaller group into the larger group, and returns the index of the larger group.
    pub(super) fn merge(&mut self, left: usize, right: usize) -> usize {
        let (small, large) = if self.groups[left].registry.len() < self.groups[right].registry.len() {
            (left, right)
        } else {
            (right, left)
        };
        while let Some(watch) = self.groups[small].registry.pop() {
            self.insert_into_group(watch, large);
        }
        if let Some(pin) = self.groups.remove(small).pin {
            self.groups[large].pin = Some(pin);
        }
        large
    }

    /// Makes up to `moves_per_turn` watchers synced, from a group that has caught up. Returns true if the group became
    /// empty and was removed.
    pub(super) fn promote(&mut self, group: usize) -> bool {
        assert_eq!(self.groups[group].position, self.delivered + 1, "only watchers that have caught up become synced");
        for _ in 0..self.config.limits.moves_per_turn {
            let Some(watch) = self.groups[group].registry.pop() else { break };
            let synced = self.synced;
            self.insert_into_group(watch, synced);
        }
        if self.groups[group].registry.is_empty() {
            self.groups.remove(group);
            return true;
        }
        false
    }

    // ---- streams and watchers ----

    pub(super) fn open_stream(&mut self, outbox: OutboxHandle, memory: Box<dyn WatcherMemory>) -> usize {
        let stream = self.streams.insert(StreamState {
            outbox,
            memory,
            watches: BTreeMap::new(),
            next_id: 0,
            parked: BTreeMap::new(),
            failure: None,
        });
        self.refresh_counters();
        stream
    }

    pub(super) fn close_stream(&mut self, stream: usize) {
        self.awaited_progress.remove(&stream);
        let watches = std::mem::take(&mut self.streams[stream].watches);
        for entry in watches.into_values() {
            if let WatchEntry::Live(watcher) = entry {
                self.remove_watcher(watcher);
            }
        }
        // Release the outbox's pin on the history explicitly: the outbox lives on until its client has read everything,
        // and compactions would wait for the pin.
        drop(self.streams.remove(stream).outbox.take_pin());
        self.deactivate_if_idle();
        self.refresh_counters();
    }

    /// Starts receiving published batches, if this thread had no watchers. Returns the revision after which a new
    /// watcher begins.
    pub(super) fn activate(&mut self) -> i64 {
        if !self.active {
            self.active = true;
            self.queue.activate();
            self.delivered = self.shared.revision();
        }
        self.delivered
    }

    fn deactivate_if_idle(&mut self) {
        if self.active && self.watchers.is_empty() {
            self.active = false;
            self.queue.deactivate();
            self.backlog.clear();
            self.backlog_offset = 0;
        }
    }

    /// Delivers all published events, and returns the latest revision that this thread has seen. Synced watchers have
    /// all events up to that revision in their outboxes.
    pub(super) fn current_revision(&mut self) -> i64 {
        if self.active {
            self.deliver_all();
            self.delivered
        } else {
            self.shared.revision()
        }
    }

    /// Adds a watcher. Before this call, the caller must call [`Self::current_revision`], then [`Self::activate`], and
    /// then append the "created" response.
    pub(super) fn add_watcher(&mut self, new: NewWatcher) -> u32 {
        debug_assert!(self.active, "an idle hub receives no events");
        let NewWatcher { stream, watch_id, start_revision, wants_fragments, wants_progress, user, mut watch, waits } =
            new;

        let next = self.delivered + 1;
        let entry = self.watchers.vacant_entry();
        watch.watcher = u32::try_from(entry.key()).expect("a thread has fewer than 2^32 watchers");
        watch.minimum_revision = if start_revision == 0 { next } else { start_revision };
        self.streams[stream].watches.insert(watch_id, WatchEntry::Live(watch.watcher));

        let added = entry.insert(Watcher {
            stream,
            watch_id,
            start_revision,
            wants_previous: watch.wants_previous,
            wants_fragments,
            progress_due: wants_progress.then_some(true),
            last_event_revision: 0,
            user,
            key: Arc::clone(&watch.key),
            end: watch.end.clone(),
            location: WatcherLocation::Parked,
            was_synced: false,
            parked_at: 0,
            gathered: None,
            backlog_revision: self.delivered,
            keeps_up: false,
        });
        self.streams[stream].memory.add(added.memory_bytes());

        let watcher = watch.watcher;
        if waits {
            self.streams[stream].parked.insert(watcher, (watch.minimum_revision, watch));
        } else {
            self.start(watch, None);
        }
        self.refresh_counters();
        watcher
    }

    /// Starts a watcher whose start was delayed (`NewWatcher::waits`). Does nothing if the watcher was removed
    /// meanwhile.
    pub(super) fn end_wait(&mut self, stream: usize, watcher: u32) {
        if let Some((position, watch)) = self.streams[stream].parked.remove(&watcher) {
            self.add_unsynced(watch, position, None);
        }
    }

    /// Makes a watcher synced if its first revision is still to come, and otherwise unsynced, so that it reads history.
    fn start(&mut self, watch: Watch, pin: Option<&PinnedHistory>) {
        let position = watch.minimum_revision;
        if position > self.delivered {
            let synced = self.synced;
            self.insert_into_group(watch, synced);
        } else {
            self.add_unsynced(watch, position, pin);
        }
    }

    /// Removes a watch by its id. Returns false if the stream has no such watch.
    pub(super) fn remove_watch(&mut self, stream: usize, watch_id: i64) -> bool {
        match self.streams[stream].watches.remove(&watch_id) {
            None => return false,
            Some(WatchEntry::Compacted) => {}
            Some(WatchEntry::Live(watcher)) => self.remove_watcher(watcher),
        }
        true
    }

    /// Updates the statistics, and stops receiving batches or reading history if no watcher is left for them. Call it
    /// after removing watchers and answering their streams.
    pub(super) fn after_removal(&mut self) {
        self.outboxes.catch_up.wake();
        self.deactivate_if_idle();
        self.refresh_counters();
    }

    fn remove_watcher(&mut self, watcher: u32) {
        self.take(watcher);
        self.forget(watcher);
    }

    /// If permissions have changed, cancels the watchers whose user may not read the watched keys any more. etcd lets
    /// such watchers continue; in Kvorum, revoking a permission takes effect immediately.
    pub(super) fn check_permissions(&mut self) {
        let generation = self.permits.generation();
        if generation == self.permits_seen {
            return;
        }
        self.permits_seen = generation;

        let mut revoked: Vec<(usize, i64, i64)> = Vec::new();
        for (_, watcher) in &self.watchers {
            let range_end = watcher.range_end();
            if generation != 0 && !self.permits.permits(watcher.user.as_deref(), &watcher.key, range_end) {
                // The header must not cover events that the watcher has missed.
                let sent = watcher.last_event_revision.max(watcher.start_revision - 1).min(self.delivered);
                let revision = if self.is_synced(watcher) { self.delivered } else { sent };
                revoked.push((watcher.stream, watcher.watch_id, revision));
            }
        }

        for (stream, watch_id, revision) in revoked {
            self.remove_watch(stream, watch_id);
            let cancel_reason = super::stream::reason(EtcdError::PermissionDenied);
            let response = WatchResponse { watch_id, canceled: true, cancel_reason, ..WatchResponse::default() };
            self.send_control(stream, revision, response);
        }
        self.after_removal();
    }

    /// If the group needs a revision below `compact_revision`, cancels its watchers as compacted. Watchers that were
    /// once synced stay, if the group holds a pin that makes the compaction wait.
    pub(super) fn cancel_unpinned(&mut self, group: usize, compact_revision: i64) {
        let position = self.groups[group].position;
        if position >= compact_revision {
            return;
        }

        let watchers = self.groups[group].registry.watches().map(|watch| watch.watcher);
        let has_pin = self.groups[group].pin.is_some();
        let is_pinned = |watcher: u32| has_pin && self.watchers[watcher as usize].was_synced;
        let unpinned: Vec<u32> = watchers.filter(|watcher| !is_pinned(*watcher)).collect();

        let late = self.groups.insert(Group { position, ..Group::default() });
        for watcher in unpinned {
            let watch = self.take(watcher);
            self.insert_into_group(watch, late);
        }
        self.cancel_compacted(late, compact_revision);
    }

    /// Removes a group whose history was compacted, and cancels its watchers. A watcher whose start revision is later,
    /// and not compacted, continues from there instead.
    pub(super) fn cancel_compacted(&mut self, group: usize, compact_revision: i64) {
        let pin = self.groups[group].pin.take();
        while let Some(watch) = self.groups[group].registry.pop() {
            // A watcher with a later start revision gets into this group when the queue overflows, because all synced
            // watchers then become unsynced together.
            let begins = watch.minimum_revision;
            if begins >= compact_revision && begins > self.groups[group].position {
                self.start(watch, pin.as_ref());
                continue;
            }

            let watcher = self.forget(watch.watcher);
            let stream = &mut self.streams[watcher.stream];
            stream.watches.insert(watcher.watch_id, WatchEntry::Compacted);
            self.compacted += 1;
            // The header's revision is 0, because etcd sends this cancellation without a revision.
            let response = WatchResponse {
                header: Some(header(&*self.header, 0)),
                watch_id: watcher.watch_id,
                canceled: true,
                compact_revision,
                ..WatchResponse::default()
            };
            append_control(&stream.outbox, &response);
        }
        self.groups.remove(group);
        self.after_removal();
    }

    /// Deletes a watcher from this thread, with the events that it has gathered. The caller must already have taken it
    /// out of event delivery.
    fn forget(&mut self, watcher: u32) -> Watcher {
        self.take_gathered(watcher);
        let removed = self.watchers.remove(watcher as usize);
        self.streams[removed.stream].memory.remove(removed.memory_bytes());
        removed
    }

    /// Cancels a watcher whose events of `revision` exceed a gRPC message. It is told that the revision was
    /// compacted, because clients then read the keys again, and watch from a later revision.
    fn cancel_too_large(&mut self, watcher: u32, revision: i64) {
        tracing::warn!(
            revision,
            hint = "delete many large values in several requests, or watch with fragment or without prev_kv",
            "canceled a watch as compacted, because its events of one revision exceed 2 GiB"
        );
        self.cancel_as_compacted(watcher, revision + 1);
    }

    /// Cancels a watcher that begins below `compact_revision`, as if a compaction had reached that revision.
    pub(super) fn cancel_as_compacted(&mut self, watcher: u32, compact_revision: i64) {
        let alone = self.groups.insert(Group { position: compact_revision - 1, ..Group::default() });
        let watch = self.take(watcher);
        self.insert_into_group(watch, alone);
        self.cancel_compacted(alone, compact_revision);
    }

    /// Ends the streams of all watchers of a group, because their history cannot be read. Clients will reconnect and
    /// retry.
    pub(super) fn end_streams(&mut self, group: usize, reason: &str) {
        while let Some(watch) = self.groups[group].registry.pop() {
            let watcher = watch.watcher;
            let index = self.watchers[watcher as usize].stream;
            let stream = &mut self.streams[index];
            stream.failure.get_or_insert_with(|| reason.to_owned());
            // Put the watcher with those that wait for room in the outbox, but request no notification of room: the
            // stream is about to be closed.
            stream.parked.insert(watcher, (self.groups[group].position, watch));
            stream.outbox.wake_service();
            self.watchers[watcher as usize].location = WatcherLocation::Parked;
        }
        self.groups.remove(group);
    }

    // ---- responses ----

    /// Appends a response without events, with this revision in its header.
    pub(super) fn send_control(&self, stream: usize, revision: i64, mut response: WatchResponse) {
        response.header = Some(header(&*self.header, revision));
        append_control(&self.streams[stream].outbox, &response);
    }

    fn is_synced(&self, watcher: &Watcher) -> bool {
        matches!(watcher.location, WatcherLocation::Group { group, .. } if group == self.synced)
            && self.delivered >= watcher.start_revision
    }

    /// Answers a progress request once this thread has the events of all revisions that an earlier read can have seen.
    /// After an older revision, a GET of Kubernetes would wait 100 ms for its next request. Only one request of a
    /// stream waits; a further one is answered at once.
    pub(super) fn answer_progress_request(&mut self, stream: usize) {
        let wanted = self.header.store_revision();
        let revision = self.current_revision();
        if revision >= wanted || !self.active || self.awaited_progress.insert(stream, wanted).is_some() {
            self.report_progress(stream, revision);
        }
    }

    /// Sends one response for the whole stream, if the stream has watchers and all are synced. Otherwise a progress
    /// request gets no answer, as in etcd, and the client must ask again.
    fn report_progress(&mut self, stream: usize, revision: i64) {
        let mut live = self.streams[stream].watches.values().filter_map(|entry| match entry {
            WatchEntry::Live(watcher) => Some(&self.watchers[*watcher as usize]),
            WatchEntry::Compacted => None,
        });
        let mut any = false;
        if live.all(|watcher| {
            any = true;
            self.is_synced(watcher)
        }) && any
        {
            self.send_control(stream, revision, WatchResponse { watch_id: -1, ..WatchResponse::default() });
        }
    }

    /// Called at each progress interval of a stream: reports progress to its synced watchers that requested it and had
    /// no events since the last interval.
    pub(super) fn progress_tick(&mut self, stream: usize) {
        if self.streams[stream].watches.is_empty() {
            return;
        }
        let revision = self.current_revision();

        let mut due = Vec::new();
        for (watch_id, entry) in &self.streams[stream].watches {
            let WatchEntry::Live(index) = entry else { continue };
            let index = *index as usize;
            if self.watchers[index].progress_due == Some(true) && self.is_synced(&self.watchers[index]) {
                due.push(*watch_id);
            }
            if let Some(progress_due) = &mut self.watchers[index].progress_due {
                *progress_due = true;
            }
        }
        self.notify_progress(stream, revision, due);
    }

    /// Sends a progress notification to the idle, synced watchers of a stream that is about to end, even if they
    /// requested none. Otherwise their client would resume from its last event, which may have been compacted long ago.
    pub(super) fn report_last_progress(&mut self, stream: usize) {
        let revision = self.current_revision();
        let is_idle = |watcher: &Watcher| self.is_synced(watcher) && watcher.last_event_revision < revision;
        let idle = self.streams[stream].watches.iter().filter_map(|(watch_id, entry)| match entry {
            WatchEntry::Live(index) if is_idle(&self.watchers[*index as usize]) => Some(*watch_id),
            _ => None,
        });
        self.notify_progress(stream, revision, idle.collect());
    }

    fn notify_progress(&mut self, stream: usize, revision: i64, watch_ids: Vec<i64>) {
        for watch_id in watch_ids {
            // A full outbox means that the client does not read. Progress notifications are optional, so drop the rest.
            if self.streams[stream].outbox.is_full() {
                break;
            }
            self.send_control(stream, revision, WatchResponse { watch_id, ..WatchResponse::default() });
        }
    }

    /// Whether the watcher with the highest id of a stream, which is normally its newest, is reading history.
    pub(super) fn is_newest_unsynced(&self, stream: usize) -> bool {
        let Some(WatchEntry::Live(watcher)) = self.streams[stream].watches.values().next_back() else { return false };
        let location = self.watchers[*watcher as usize].location;
        matches!(location, WatcherLocation::Group { group, .. } if group != self.synced)
    }

    pub(super) fn wants_previous(&self, watcher: u32) -> bool {
        self.watchers[watcher as usize].wants_previous
    }

    /// A random number for the jitter of a stream's progress interval.
    pub(super) fn next_jitter(&mut self) -> u64 {
        self.jitter.number()
    }

    pub(super) fn refresh_counters(&self) {
        let counters = &self.queue.counters;
        let slow = self.watchers.len() - self.groups[self.synced].registry.len();
        counters.streams.store(self.streams.len() as i64, Ordering::Relaxed);
        counters.watchers.store(self.watchers.len() as i64, Ordering::Relaxed);
        counters.slow_watchers.store(slow as i64, Ordering::Relaxed);
    }
}

impl Watcher {
    fn memory_bytes(&self) -> usize {
        WATCHER_BYTES + self.key.len() + self.range_end().len()
    }

    /// The end of the watched range, in the form of a watch request's `range_end`.
    pub(super) fn range_end(&self) -> &[u8] {
        match &self.end {
            WatchEnd::Single => &[],
            WatchEnd::Unbounded => &[0],
            WatchEnd::Before(end) => end,
        }
    }

    /// Returns the header, watch id and fragment size for a response with events. Also cancels the watcher's next
    /// progress notification, which only idle watchers get.
    fn begin_response<'a>(&mut self, header_field: &'a SmallBuffer, config: &WatchConfig) -> ResponseShape<'a> {
        if let Some(due) = &mut self.progress_due {
            *due = false;
        }
        let fragment_bytes = self.wants_fragments.then_some(config.fragment_bytes);
        ResponseShape { header_field, watch_id: self.watch_id, fragment_bytes }
    }
}

/// A seed for the jitter of progress intervals, different on every thread and in every run.
fn seed() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    std::collections::hash_map::RandomState::new().build_hasher().finish()
}

//! Diagnostics for operators: which watchers lag behind, which wait for a future revision, and which client has the
//! most watchers.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::hub::WatchHub;
use super::state::{HubState, StreamState, WatchEntry};

/// How many streams, watchers or groups of watchers one diagnostic call such as [`WatchHub::lagging`] examines. The
/// limit keeps the call below a millisecond.
const EXAMINED_MAX: usize = 4096;

/// A watcher that has not been sent all past events, because it is catching up or its client does not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaggingWatcher {
    /// The client's address, as given to [`WatchHub::outbox`].
    pub client: Option<SocketAddr>,
    pub user: Option<Arc<str>>,
    pub key: Arc<[u8]>,
    /// The end of the watched range, as in a watch request: empty for a single key.
    pub range_end: Vec<u8>,
    /// How many revisions the watcher is behind.
    pub behind: i64,
}

/// The watchers of one connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchingClient {
    pub client: Option<SocketAddr>,
    pub watchers: usize,
    /// The user of a sample watcher: the watcher with the highest id on one of the connection's streams. `newest_key`
    /// is the key of the same watcher.
    pub user: Option<Arc<str>>,
    pub newest_key: Arc<[u8]>,
}

/// A watcher whose start revision lies in the future, beyond the store's next revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FutureWatcher {
    pub client: Option<SocketAddr>,
    pub user: Option<Arc<str>>,
    pub key: Arc<[u8]>,
    pub start_revision: i64,
}

impl WatchHub {
    /// The watcher of this thread with the highest start revision, if that revision is in the future. Only the first
    /// `EXAMINED_MAX` watchers are examined.
    pub fn furthest_ahead(&self) -> Option<FutureWatcher> {
        let state = self.inner.state.borrow();
        let watchers = state.watchers.iter().take(EXAMINED_MAX).map(|(_, watcher)| watcher);
        let last = watchers.max_by_key(|watcher| watcher.start_revision)?;
        (last.start_revision > state.delivered + 1).then(|| FutureWatcher {
            client: state.streams[last.stream].outbox.client(),
            user: last.user.clone(),
            key: Arc::clone(&last.key),
            start_revision: last.start_revision,
        })
    }

    /// The connection of this thread with the most watchers; `None` if the thread has fewer than `watchers_min` in
    /// total. Only the first `EXAMINED_MAX` streams are examined.
    pub fn most_watching(&self, watchers_min: usize) -> Option<WatchingClient> {
        let state = self.inner.state.borrow();
        if state.watchers.len() < watchers_min {
            return None;
        }

        let mut clients: HashMap<Option<SocketAddr>, (usize, &StreamState)> = HashMap::new();
        for (_, stream) in state.streams.iter().take(EXAMINED_MAX).filter(|(_, stream)| !stream.watches.is_empty()) {
            let known = clients.entry(stream.outbox.client()).or_insert((0, stream));
            *known = (known.0 + stream.watches.len(), stream);
        }

        let (client, (watchers, stream)) = clients.into_iter().max_by_key(|(_, (watchers, _))| *watchers)?;
        let newest = stream.watches.values().rev().take(EXAMINED_MAX).find_map(|entry| match entry {
            WatchEntry::Live(watcher) => Some(&state.watchers[*watcher as usize]),
            WatchEntry::Compacted => None,
        })?;
        Some(WatchingClient { client, watchers, user: newest.user.clone(), newest_key: Arc::clone(&newest.key) })
    }

    /// Up to `limit` watchers of this thread that lag behind, the furthest behind first. With more than `EXAMINED_MAX`
    /// streams or groups of unsynced watchers, some may be missing.
    pub fn lagging(&self, limit: usize) -> Vec<LaggingWatcher> {
        self.inner.state.borrow().lagging(limit)
    }
}

impl HubState {
    fn lagging(&self, limit: usize) -> Vec<LaggingWatcher> {
        if self.watchers.len() == self.groups[self.synced].registry.len() {
            return Vec::new();
        }

        let unsynced = self.groups.iter().take(EXAMINED_MAX).filter(|(index, _)| *index != self.synced);
        let catching_up = unsynced.flat_map(|(_, group)| {
            let watches = group.registry.watches().take(limit);
            watches.map(|watch| (group.position, watch.watcher))
        });
        let parked = self.streams.iter().take(EXAMINED_MAX).flat_map(|(_, stream)| {
            let watches = stream.parked.iter().take(limit);
            watches.map(|(watcher, (position, _))| (*position, *watcher))
        });

        let mut positions: Vec<(i64, u32)> =
            catching_up.chain(parked).filter(|(position, _)| *position <= self.delivered).collect();
        positions.sort_unstable();
        positions.truncate(limit);
        positions.into_iter().map(|(position, watcher)| self.describe(watcher, position)).collect()
    }

    fn describe(&self, watcher: u32, position: i64) -> LaggingWatcher {
        let watcher = &self.watchers[watcher as usize];
        LaggingWatcher {
            client: self.streams[watcher.stream].outbox.client(),
            user: watcher.user.clone(),
            key: Arc::clone(&watcher.key),
            range_end: watcher.range_end().to_vec(),
            behind: self.delivered + 1 - position,
        }
    }
}

//! Which watchers lag behind, for operators.

use std::net::SocketAddr;
use std::sync::Arc;

use super::hub::WatchHub;
use super::state::HubState;

/// Groups and streams that one call of [`WatchHub::lagging`] looks at, so that it takes no longer than a fraction of a
/// millisecond.
const EXAMINED_MAX: usize = 4096;

/// A watcher that has not been sent all events of the past: it is catching up, or its client does not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaggingWatcher {
    /// As given to [`WatchHub::outbox`].
    pub client: Option<SocketAddr>,
    pub user: Option<Arc<str>>,
    pub key: Arc<[u8]>,
    /// As in requests: empty for a single key.
    pub range_end: Vec<u8>,
    /// How many revisions it has not been sent.
    pub behind: i64,
}

impl WatchHub {
    /// Watchers of this thread that lag behind, furthest first. With very many streams, some may be missing.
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

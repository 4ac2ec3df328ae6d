//! Tells a read of history which events it need not copy, because none of its watchers could want them.

use std::sync::Arc;

use super::{Watch, WatchEnd};
use crate::event::EventKind;

/// A set of events that includes all events of some watchers: those between their lowest and their highest key, unless
/// every watcher filters that kind of event out. The default is the empty set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interest {
    puts: Option<Keys>,
    deletions: Option<Keys>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Keys {
    lowest: Arc<[u8]>,
    /// `None` if the keys have no end.
    highest: Option<Arc<[u8]>>,
}

impl Interest {
    pub fn everything() -> Self {
        let all = Some(Keys { lowest: Arc::default(), highest: None });
        Self { puts: all.clone(), deletions: all }
    }

    pub fn of(watch: &Watch) -> Self {
        let highest = match &watch.end {
            WatchEnd::Single => Some(&watch.key),
            WatchEnd::Before(end) => Some(end),
            WatchEnd::Unbounded => None,
        };
        let keys =
            |kind| watch.filters.passes(kind).then(|| Keys { lowest: watch.key.clone(), highest: highest.cloned() });
        Self { puts: keys(EventKind::Put), deletions: keys(EventKind::Delete) }
    }

    /// Adds the events of `other`.
    pub fn widen(&mut self, other: &Self) {
        for (own, added) in [(&mut self.puts, &other.puts), (&mut self.deletions, &other.deletions)] {
            let Some(added) = added else { continue };
            let own = own.get_or_insert_with(|| added.clone());
            own.lowest = (&own.lowest).min(&added.lowest).clone();
            own.highest = own.highest.as_ref().zip(added.highest.as_ref()).map(|(own, added)| own.max(added).clone());
        }
    }

    /// Whether this set has all events of `other`.
    pub fn covers(&self, other: &Self) -> bool {
        let mut both = self.clone();
        both.widen(other);
        both == *self
    }

    pub fn includes(&self, kind: EventKind, key: &[u8]) -> bool {
        let keys = match kind {
            EventKind::Put => &self.puts,
            EventKind::Delete => &self.deletions,
        };
        keys.as_ref().is_some_and(|keys| *keys.lowest <= *key && keys.highest.as_deref().is_none_or(|last| key <= last))
    }
}

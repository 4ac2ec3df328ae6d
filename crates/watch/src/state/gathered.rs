//! The events that an unsynced watcher has gathered for its next response, and the rule for that response's header.
//!
//! Many programs take the revision in a response's header for their position, and resume after it. etcd lets them, as
//! long as they have missed at most 1,000 revisions with events: it sends those in one response, however many other
//! revisions lie between them. History is read in much smaller windows here, so a response is gathered over many reads.
//!
//! A response may have to end sooner than etcd's, because of its size or to save memory. Its header then has the
//! revision of its last event. For example, a watcher needs revisions 10, 20 and 30 of a store at revision 50. One
//! response has the header 50; if 30 does not fit, the two responses have the headers 20 and 50.

use kvorum_store::{Event, KvBytes};

use crate::encode::EventRef;

/// The most revisions in one response: etcd's `watchBatchMaxRevs`.
const REVISIONS_MAX: usize = 1000;

/// Whole revisions, and at least one. Keys and values are shared with the other watchers.
pub(super) struct GatheredEvents {
    /// The response is due once history has been read through this revision, which was the latest when the response
    /// began. Waiting for later ones could take for ever under steady writes.
    pub(super) due_revision: i64,
    /// How much of [`Self::memory_bytes`] the stream's outbox counts.
    pub(super) counted_bytes: usize,
    events: Vec<(Event, Option<KvBytes>)>,
    revisions: usize,
    encoded_bytes: usize,
}

impl GatheredEvents {
    /// The caller must add the first revision at once.
    pub(super) fn new(due_revision: i64) -> Self {
        Self { due_revision, counted_bytes: 0, events: Vec::new(), revisions: 0, encoded_bytes: 0 }
    }

    /// Adds the events of one revision, which take `encoded_bytes` in a response.
    pub(super) fn add(&mut self, events: &[EventRef<'_>], encoded_bytes: usize) {
        self.events.extend(events.iter().map(|one| (one.event.clone(), one.previous.cloned())));
        self.revisions += 1;
        self.encoded_bytes += encoded_bytes;
    }

    /// Whether etcd would end the response here too.
    pub(super) fn is_full(&self) -> bool {
        self.revisions >= REVISIONS_MAX
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        self.encoded_bytes
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.encoded_bytes + size_of_val(self.events.as_slice())
    }

    pub(super) fn last_revision(&self) -> i64 {
        self.events.last().expect("a response has at least one revision").0.revision.main
    }

    pub(super) fn events(&self) -> Vec<EventRef<'_>> {
        self.events.iter().map(|(event, previous)| EventRef { event, previous: previous.as_ref() }).collect()
    }
}

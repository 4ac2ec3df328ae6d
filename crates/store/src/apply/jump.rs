//! Applies a revision jump; `gaps` explains why.
//!
//! A jump stores an *empty record* at the new revision, as `snapshot restore --bump-revision` does. From that record,
//! etcd and the tools learn the store's revision.

use kvorum_api::etcdserverpb::RevisionJumpRequest;

use super::{Effects, Writer};
use crate::backend::{Bucket, Operation};
use crate::event::{EventBatch, Events};
use crate::keyspace::meta;
use crate::revision::{KvBytes, Revision};

impl Writer {
    pub(super) fn jump(&mut self, jump: &RevisionJumpRequest, effects: &mut Effects) {
        let mut gaps = self.shared.gaps.read().clone();
        let Some(main) = gaps.add(jump, self.shared.revision(), self.shared.compact_revision()) else { return };
        self.set(Bucket::Meta, meta::REVISION_GAPS.into(), Some(meta::gaps(&gaps)));
        *self.shared.gaps.write() = gaps;

        let (revision, value) = (Revision::new(main, 0), KvBytes::default());
        self.shared.overlay.write().push(revision, false, value.clone(), self.uncommitted.sequence);
        self.uncommitted.push(Operation::AppendRevision { revision, tombstone: false, value });
        self.shared.index.write().empty_records.push(main);
        self.remove_older_empty_records();

        self.shared.publish_revision(main);
        effects.events.push(EventBatch { revision: main, events: Events::new(), omitted: None });
        effects.revision_jumped = true;
    }

    /// Removes all empty records but the newest. etcd takes them for versions of one key, so it compacts the older
    /// ones, and leaves them out of its hashes.
    pub(crate) fn remove_older_empty_records(&mut self) {
        let mut index = self.shared.index.write();
        let newest = index.empty_records.iter().copied().max();
        for main in index.empty_records.extract_if(.., |main| Some(*main) != newest) {
            self.uncommitted.push(Operation::RemoveRevision { revision: Revision::new(main, 0), tombstone: false });
        }
    }
}

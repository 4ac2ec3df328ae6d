//! Applies a revision jump; `gaps` explains why.
//!
//! A jump stores an *empty record* at the new revision, as `snapshot restore --bump-revision` does. From that record,
//! etcd and the tools learn the store's revision.
//!
//! After a recovery, the gap also covers the *doubtful* writes: those that the survivor did not know to be committed.
//! For example, a deposed leader has `x = 1` at revision 7, while the lost members had `x = 2` there. A client that has
//! read `x = 2` must not win a comparison of the mod revision with 7. But a doubtful write may also have been
//! acknowledged, and later ones may depend on its revision. So those writes are applied unchanged, and the jump then
//! puts their keys again. The create revisions stay, because they say who holds a lock.

use kvorum_api::etcdserverpb::{PutRequest, RevisionJumpRequest};

use super::{Effects, Writer};
use crate::backend::{BackendError, Bucket, Operation};
use crate::event::{EventBatch, Events};
use crate::keyspace::meta;
use crate::kv::index::Interval;
use crate::kv::pending::EntryReads;
use crate::revision::{KvBytes, Revision};

impl Writer {
    pub(super) fn jump(
        &mut self,
        jump: &RevisionJumpRequest,
        reads: &mut EntryReads,
        effects: &mut Effects,
    ) -> Result<(), BackendError> {
        let mut gaps = self.shared.gaps.read().clone();
        let Some(main) = gaps.add(jump, self.shared.revision(), self.shared.compact_revision()) else { return Ok(()) };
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

        if jump.doubtful_revisions > 0 {
            self.put_doubtful_keys_again(reads, effects)?;
        }
        Ok(())
    }

    /// Puts each key whose mod revision is in a gap again, with its value and lease. All get one new revision.
    fn put_doubtful_keys_again(&mut self, reads: &mut EntryReads, effects: &mut Effects) -> Result<(), BackendError> {
        let gaps = self.shared.gaps.read().clone();
        let mut session = self.session(reads);
        let entries = session.index.range(&Interval::new(&[], &[0]));
        let doubtful = entries.filter(|entry| entry.is_live() && gaps.end_of(entry.latest().revision.main).is_some());
        let keys: Vec<Vec<u8>> = doubtful.map(|entry| entry.key().to_vec()).collect();

        for key in keys {
            let put = PutRequest { key: key.into(), ignore_value: true, ignore_lease: true, ..PutRequest::default() };
            session.put_request(&put)?;
        }
        session.finish(&mut effects.events);
        Ok(())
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

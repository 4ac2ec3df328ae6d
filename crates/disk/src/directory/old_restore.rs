//! Completes a restore that `etcdctl` 3.4 has made. That tool writes the log and the snapshot file of a new cluster,
//! but in the database it sets only the consistent index. The term and the members there are still those of the cluster
//! that was backed up, so the take-over corrects them.

use std::ops::ControlFlow;
use std::sync::Arc;

use kvorum_api::raftpb::ConfChange;
use kvorum_api::{LogIndex, Position, Term};
use kvorum_store::keyspace::meta;
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{Backend, BackendError, Bucket, CommitBatch, Member, MemberChange, Operation, ReadTransaction};
use prost::Message as _;

use super::etcd_meta::{consistent_index, meta_value};
use super::{DirectoryError, MemberPaths};
use crate::bolt::{BoltFile, FileBackend};
use crate::{RealFileSystem, SnapDirectory, restore, wal};

/// Every restore writes its log in this term.
const RESTORE_TERM: Term = Term(1);

/// The buckets that [`restore::database_changes`] writes to.
const CHANGED_BUCKETS: [Bucket; 3] = [Bucket::Meta, Bucket::Members, Bucket::MembersRemoved];

/// A restore by `etcdctl` 3.4: the new cluster's members and log position, which the log has but the database lacks.
pub struct OldRestore {
    founders: Vec<Member>,
    position: Position,
}

impl OldRestore {
    /// Detects a restore by `etcdctl` 3.4: the log and a snapshot file record a snapshot of term 1 at the database's
    /// index, but the database does not have that term. The snapshot file is required because it always lies beside the
    /// database, whereas `--wal-dir` may name an unrelated log.
    pub(super) fn find(places: &MemberPaths, database: &BoltFile) -> Result<Option<Self>, DirectoryError> {
        if meta_value(database, meta::TERM)?.as_deref() == Some(&meta::number(RESTORE_TERM.0)) {
            return Ok(None);
        }

        let position = Position { index: consistent_index(database)?, term: RESTORE_TERM };
        let mut recorded = wal::valid_snapshot_entries(&RealFileSystem, &places.wal)?;
        recorded.retain(|at| at.index == position.index && at.term == position.term);
        if recorded.is_empty() {
            return Ok(None);
        }
        let Some(file) = SnapDirectory::read_newest(Arc::new(RealFileSystem), &places.snapshots(), &recorded)? else {
            return Ok(None);
        };

        let entries = wal::read_entries(&RealFileSystem, &places.wal, LogIndex(1), position.index + 1, usize::MAX)?;
        let founders: Vec<Member> = entries.iter().filter_map(|entry| added_member(entry.data())).collect();
        let is_same_cluster = founders.iter().map(|founder| founder.id.0).eq(file.conf_state.voters);
        Ok(is_same_cluster.then_some(Self { founders, position }))
    }

    /// Returns the writes that `etcdctl` 3.4 left out of its restore: they give the database the new cluster's members
    /// and term.
    pub(super) fn changes(&self, database: &dyn Backend) -> Result<Vec<Operation>, BackendError> {
        restore::database_changes(database, &self.founders, self.position)
    }
}

fn added_member(data: &[u8]) -> Option<Member> {
    match MemberChange::from_conf_change(&ConfChange::decode(data).ok()?).ok()? {
        MemberChange::Add { id, name, peer_urls, .. } => Some(Member { id, name, peer_urls, ..Member::default() }),
        _ => None,
    }
}

/// A view of etcd's database as it will be after its conversion to Kvorum's format, with a restore by `etcdctl` 3.4
/// completed in memory. The file itself is only read.
pub struct CompletedDatabase {
    pub(super) file: FileBackend,
    pub(super) old_restore: Option<OldRestore>,
}

impl Backend for CompletedDatabase {
    fn read(
        &self,
        action: &mut dyn FnMut(&dyn ReadTransaction) -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        let Some(old_restore) = &self.old_restore else { return self.file.read(action) };

        let changed = MemoryBackend::new();
        self.file.read(&mut |transaction| {
            transaction.scan(Bucket::Meta, &[], None, &mut |key, value| {
                changed.put(Bucket::Meta, key, value);
                ControlFlow::Continue(())
            })
        })?;
        changed.commit(&CommitBatch { sequence: 1, operations: old_restore.changes(&changed)? })?;

        self.file.read(&mut |file| changed.read(&mut |changed| action(&Overlay { file, changed })))
    }

    fn commit(&self, batch: &CommitBatch) -> Result<(), BackendError> {
        self.file.commit(batch)
    }

    fn size_bytes(&self) -> u64 {
        self.file.size_bytes()
    }

    fn size_in_use_bytes(&self) -> u64 {
        self.file.size_in_use_bytes()
    }
}

/// Reads [`CHANGED_BUCKETS`] from `changed`, and all others from `file`.
struct Overlay<'a> {
    file: &'a dyn ReadTransaction,
    changed: &'a dyn ReadTransaction,
}

impl Overlay<'_> {
    fn holder_of(&self, bucket: Bucket) -> &dyn ReadTransaction {
        if CHANGED_BUCKETS.contains(&bucket) { self.changed } else { self.file }
    }
}

impl ReadTransaction for Overlay<'_> {
    fn fetch(&self, bucket: Bucket, key: &[u8], receive: &mut dyn FnMut(&[u8])) -> Result<bool, BackendError> {
        self.holder_of(bucket).fetch(bucket, key, receive)
    }

    fn scan(
        &self,
        bucket: Bucket,
        from: &[u8],
        until: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), BackendError> {
        self.holder_of(bucket).scan(bucket, from, until, visit)
    }
}

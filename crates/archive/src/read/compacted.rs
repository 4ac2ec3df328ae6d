//! Removes compacted revisions from a restored database.
//!
//! An archive has every revision since its last full copy, including revisions that the cluster had compacted. With
//! these revisions, a restored database may exceed a quota that the original cluster stayed within.

use std::sync::Arc;

use kvorum_api::MemberId;
use kvorum_store::{Backend, CommitBatch, CompactionStep, OpenError, Operation, Reader, StoreConfig, Writer};

use crate::error::Error;

/// The most revisions that one compaction step and its commit remove.
const STEP_REVISIONS: usize = 10_000;

/// Removes the revisions that the restored database's scheduled compaction covers, and changes nothing else. This opens
/// the store, so it needs as much memory as a member's key index.
pub fn remove_compacted(backend: Arc<dyn Backend>) -> Result<(), Error> {
    let failed = |error: &dyn std::fmt::Display| Error::Receiver(format!("the restored database fails: {error}"));
    let (mut writer, reader) = open_store(Arc::clone(&backend)).map_err(|error| failed(&error))?;
    loop {
        let step = writer.compaction_step(STEP_REVISIONS).map_err(|error| failed(&error))?;
        if let Some(CommitBatch { sequence, mut operations }) = writer.take_commit() {
            operations.retain(|operation| matches!(operation, Operation::RemoveRevision { .. }));
            backend.commit(&CommitBatch { sequence, operations }).map_err(|error| failed(&error))?;
            reader.committed(sequence);
        }
        if step == CompactionStep::Finished {
            return Ok(());
        }
    }
}

pub(super) fn open_store(backend: Arc<dyn Backend>) -> Result<(Writer, Reader), OpenError> {
    let config = StoreConfig {
        member_id: MemberId(0),
        value_budget_bytes: 0,
        quota_bytes: None,
        lease_ttl_seconds_min: 0,
        lease_checkpoint_persist: false,
        learners_max: 0,
    };
    kvorum_store::open(config, backend).map(|(writer, reader, _)| (writer, reader))
}

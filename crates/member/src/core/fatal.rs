//! The errors that stop a member. After any of them, the member could not be sure what it has stored or applied.

use kvorum_api::LogIndex;
use kvorum_disk::DiskError;
use kvorum_disk::snap::SnapError;
use kvorum_node::RaftError;
use kvorum_replica::MachineFailure;
use kvorum_store::{BackendError, OpenError};

#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    #[error("write-ahead log: {0}")]
    Log(DiskError),
    #[error(transparent)]
    Database(#[from] BackendError),
    #[error(transparent)]
    SnapshotFile(#[from] SnapError),
    #[error(transparent)]
    Raft(#[from] RaftError),
    #[error(transparent)]
    Apply(#[from] MachineFailure),
    #[error(transparent)]
    Install(#[from] OpenError),
    #[error("raft accepted a database snapshot that this member does not have; this is a bug")]
    SnapshotMissing,
    #[error(
        "raft accepted the database snapshot at entry {accepted}, but the one at {prepared} was received; this is a bug"
    )]
    OtherSnapshot { accepted: LogIndex, prepared: LogIndex },
    #[error("a database snapshot arrived before the peer port was opened; this is a bug")]
    SnapshotTooEarly,
    #[error("this member is stopping")]
    Stopping,
}

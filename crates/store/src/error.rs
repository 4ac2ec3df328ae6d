//! The errors of the store's operations: one type per operation, so that a caller sees only what can happen.

use kvorum_api::{EtcdError, LogIndex};

use crate::backend::BackendError;

/// The error that a client gets when its log entry was applied but its request failed. The state is then unchanged,
/// with one exception: as in etcd, a request that exceeds the quota takes effect and still fails with
/// [`EtcdError::NoSpace`].
pub type ApplyError = EtcdError;

/// An entry that this version cannot apply. The member must stop: if it skipped the entry, its state would differ from
/// that of other members.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot apply entry {index}: {field}: {reason}")]
pub struct ApplyFailure {
    /// The log index of the entry.
    pub index: LogIndex,
    /// The field of `InternalRaftRequest` that cannot be applied.
    pub field: &'static str,
    pub reason: String,
}

/// Why a read failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The revision is compacted.
    #[error("{}", EtcdError::Compacted.text())]
    Compacted,
    /// The revision does not exist yet.
    #[error("{}", EtcdError::FutureRev.text())]
    FutureRevision,
    #[error(transparent)]
    Backend(#[from] BackendError),
}

impl ReadError {
    /// The etcd error for the client. `None` for a backend failure, for which etcd defines no error.
    pub fn etcd(&self) -> Option<EtcdError> {
        match self {
            Self::Compacted => Some(EtcdError::Compacted),
            Self::FutureRevision => Some(EtcdError::FutureRev),
            Self::Backend(_) => None,
        }
    }
}

/// Why past events cannot be returned.
#[derive(Clone, Debug, thiserror::Error)]
pub enum HistoryError {
    /// The requested start revision is below the compact revision, which the variant carries.
    #[error("history up to revision {0} has been compacted")]
    Compacted(i64),
    #[error(transparent)]
    Backend(#[from] BackendError),
}

/// Why the content of a backend cannot be loaded.
#[derive(Clone, Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// The backend has a record that etcd would not have written. `key` is in hexadecimal, and `reason` says what is
    /// wrong.
    #[error("database: bucket {bucket}, key {key}: {reason}")]
    Malformed { bucket: &'static str, key: String, reason: String },
    /// The snapshot from another member is older than the last entry that this member has applied.
    #[error("the received database ends at entry {received}, but this member has applied entry {applied}")]
    Behind { received: LogIndex, applied: LogIndex },
}

/// What is wrong with a stored record.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Text(#[from] std::str::Utf8Error),
    #[error(transparent)]
    MemberId(#[from] std::num::ParseIntError),
    #[error("expected 8 bytes, found {0}")]
    NumberLength(usize),
    #[error("not a revision")]
    Revision,
}

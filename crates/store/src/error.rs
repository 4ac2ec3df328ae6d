//! The errors of the store's operations: one type per operation, so that a caller sees only what can happen.

use std::fmt;

use kvorum_api::{EtcdError, LogIndex};

use crate::backend::BackendError;

/// The error for the client if the entry was applied but its request failed. The state is then unchanged, except for
/// [`EtcdError::NoSpace`] over quota: etcd applies such a request and still fails it.
pub type ApplyError = EtcdError;

/// An entry that this version cannot apply. The member must stop: if it skipped the entry, its state would differ from
/// that of other members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyFailure {
    /// The log index of the entry.
    pub index: LogIndex,
    /// The field of `InternalRaftRequest` that cannot be applied.
    pub field: &'static str,
    pub reason: String,
}

impl fmt::Display for ApplyFailure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "cannot apply entry {}: {}: {}", self.index, self.field, self.reason)
    }
}

impl std::error::Error for ApplyFailure {}

/// Why a read failed.
#[derive(Clone, Debug)]
pub enum ReadError {
    /// The revision is compacted.
    Compacted,
    /// The revision does not exist yet.
    FutureRevision,
    Backend(BackendError),
}

impl ReadError {
    /// The error for the client; etcd's error table has none for a failing backend.
    pub fn etcd(&self) -> Option<EtcdError> {
        match self {
            Self::Compacted => Some(EtcdError::Compacted),
            Self::FutureRevision => Some(EtcdError::FutureRev),
            Self::Backend(_) => None,
        }
    }
}

impl From<BackendError> for ReadError {
    fn from(error: BackendError) -> Self {
        Self::Backend(error)
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Compacted => formatter.write_str(EtcdError::Compacted.text()),
            Self::FutureRevision => formatter.write_str(EtcdError::FutureRev.text()),
            Self::Backend(error) => error.fmt(formatter),
        }
    }
}

impl std::error::Error for ReadError {}

/// Why past events cannot be returned.
#[derive(Clone, Debug)]
pub enum HistoryError {
    /// The requested start is before this compact revision.
    Compacted(i64),
    Backend(BackendError),
}

impl From<BackendError> for HistoryError {
    fn from(error: BackendError) -> Self {
        Self::Backend(error)
    }
}

impl fmt::Display for HistoryError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Compacted(revision) => write!(formatter, "history up to revision {revision} has been compacted"),
            Self::Backend(error) => error.fmt(formatter),
        }
    }
}

impl std::error::Error for HistoryError {}

/// Why the content of a backend cannot be loaded.
#[derive(Clone, Debug)]
pub enum OpenError {
    Backend(BackendError),
    /// A record that etcd would not have written: bucket, key in hexadecimal, what is wrong.
    Malformed {
        bucket: &'static str,
        key: String,
        reason: String,
    },
    /// The received state ends before the last entry that this member has applied. Both are log indexes.
    Behind {
        received: LogIndex,
        applied: LogIndex,
    },
}

impl From<BackendError> for OpenError {
    fn from(error: BackendError) -> Self {
        Self::Backend(error)
    }
}

impl fmt::Display for OpenError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Backend(error) => error.fmt(formatter),
            Self::Malformed { bucket, key, reason } => {
                write!(formatter, "database: bucket {bucket}, key {key}: {reason}")
            }
            Self::Behind { received, applied } => {
                write!(
                    formatter,
                    "the received database ends at entry {received}, but this member has applied entry {applied}"
                )
            }
        }
    }
}

impl std::error::Error for OpenError {}

//! Why a log could not be opened.

use std::fmt;
use std::path::PathBuf;

use kvorum_api::{LogIndex, Term};

use crate::DiskError;

/// What is wrong at the position that [`WalOpenError::Corrupt`] names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptReason {
    /// The length word (the 8-byte header before a record) has a length or padding that no writer produces.
    LengthWord,
    /// The record is not a valid `walpb.Record`.
    Record,
    /// The record's checksum does not match the running checksum of the log's data.
    Checksum,
    /// The record's content does not match its type.
    Content,
    /// A record of this type is not allowed at this position.
    Position,
    /// The segment's metadata differs from that of the previous segment.
    MetadataConflict,
    /// An entry leaves a gap after the previous entry, or has a lower term.
    EntryOrder,
}

impl fmt::Display for CorruptReason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::LengthWord => "the length word is damaged",
            Self::Record => "the record cannot be read",
            Self::Checksum => "crc mismatch",
            Self::Content => "the record's content cannot be read",
            Self::Position => "a record of this type is not allowed here",
            Self::MetadataConflict => "conflicting metadata found",
            Self::EntryOrder => "the entry does not follow the ones before it",
        })
    }
}

/// Why a log could not be opened or created. An existing log is unchanged, unless a disk call failed during or after
/// the repair of a torn tail.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WalOpenError {
    #[error("wal: {0}")]
    Disk(DiskError),
    /// The folder contains no segment.
    #[error("wal: file not found in {directory}")]
    NotFound { directory: PathBuf },
    /// A log cannot be created because there already is one.
    #[error("wal: {directory} holds a log already")]
    Exists { directory: PathBuf },
    /// The segment is locked by another process, or by another [`Wal`](super::Wal) in this process.
    #[error("wal: {path} is locked by another process")]
    Locked { path: PathBuf },
    /// Damage other than a torn tail. The damaged record begins at `offset`.
    #[error("wal: {reason} in file '{path}' at position: {offset}")]
    Corrupt { path: PathBuf, offset: u64, reason: CorruptReason },
    /// All segments begin after `index`, so the log cannot be read from that index on.
    #[error("wal: file not found which matches the snapshot index '{index}' in {directory}")]
    NoSegmentFor { directory: PathBuf, index: LogIndex },
    /// The sequence numbers of the segments have a gap; `path` is the segment after it.
    #[error("wal: file sequence numbers do not increase continuously before {path}")]
    MissingSegment { path: PathBuf },
    /// The log has no record of the snapshot from which the caller wants to read.
    #[error("wal: snapshot not found: index {index}, term {term}")]
    SnapshotNotFound { index: LogIndex, term: Term },
    /// The log records a snapshot at the requested index, but with `recorded_term` instead of the requested `term`.
    #[error("wal: snapshot mismatch: index {index} has term {recorded_term} in the log and {term} in the snapshot")]
    SnapshotMismatch { index: LogIndex, term: Term, recorded_term: Term },
}

impl WalOpenError {
    /// Whether the log is damaged or incomplete, so that retrying does not help.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Disk(error) => error.is_bad_block(),
            _ => !matches!(self, Self::Exists { .. } | Self::Locked { .. }),
        }
    }
}

impl From<DiskError> for WalOpenError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

//! Why a log could not be opened.

use std::fmt;
use std::path::PathBuf;

use kvorum_api::{LogIndex, Term};

use crate::DiskError;

/// What is wrong at the position that [`WalOpenError::Corrupt`] names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptReason {
    /// The length word before a record has a length or padding that no writer produces.
    LengthWord,
    /// The record is not a valid `walpb.Record`.
    Record,
    /// The record's checksum does not continue the checksum chain.
    Checksum,
    /// The record's content does not match its type.
    Content,
    /// A record of this type is not allowed at this position.
    Position,
    /// The segment's metadata differs from that of the previous segment.
    MetadataConflict,
    /// An entry does not follow the entries before it.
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

/// Why a log could not be opened or created. None of these errors changes an existing log.
#[derive(Clone, Debug)]
pub enum WalOpenError {
    Disk(DiskError),
    /// The folder contains no segment.
    NotFound {
        directory: PathBuf,
    },
    /// A log cannot be created because there already is one.
    Exists {
        directory: PathBuf,
    },
    /// The segment is locked by another process, or by another [`Wal`](super::Wal) of this one.
    Locked {
        path: PathBuf,
    },
    /// Damage other than a torn tail. The damaged record begins at `offset`.
    Corrupt {
        path: PathBuf,
        offset: u64,
        reason: CorruptReason,
    },
    /// All segments begin after this index.
    NoSegmentFor {
        directory: PathBuf,
        index: LogIndex,
    },
    /// The sequence numbers of the segments have a gap; `path` is the segment after it.
    MissingSegment {
        path: PathBuf,
    },
    /// The log has no record of the snapshot that it should be read from.
    SnapshotNotFound {
        index: LogIndex,
        term: Term,
    },
    /// The log records a snapshot of this index, but with another term.
    SnapshotMismatch {
        index: LogIndex,
        term: Term,
        recorded_term: Term,
    },
}

impl WalOpenError {
    /// Whether the log is damaged or incomplete, so that retrying does not help.
    pub fn is_damage(&self) -> bool {
        !matches!(self, Self::Disk(_) | Self::Exists { .. } | Self::Locked { .. })
    }
}

impl From<DiskError> for WalOpenError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

impl fmt::Display for WalOpenError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(error) => write!(formatter, "wal: {error}"),
            Self::NotFound { directory } => write!(formatter, "wal: file not found in {}", directory.display()),
            Self::Exists { directory } => write!(formatter, "wal: {} holds a log already", directory.display()),
            Self::Locked { path } => write!(formatter, "wal: {} is locked by another process", path.display()),
            Self::Corrupt { path, offset, reason } => {
                write!(formatter, "wal: {reason} in file '{}' at position: {offset}", path.display())
            }
            Self::NoSegmentFor { directory, index } => write!(
                formatter,
                "wal: file not found which matches the snapshot index '{index}' in {}",
                directory.display()
            ),
            Self::MissingSegment { path } => {
                write!(formatter, "wal: file sequence numbers do not increase continuously before {}", path.display())
            }
            Self::SnapshotNotFound { index, term } => {
                write!(formatter, "wal: snapshot not found: index {index}, term {term}")
            }
            Self::SnapshotMismatch { index, term, recorded_term } => write!(
                formatter,
                "wal: snapshot mismatch: index {index} has term {recorded_term} in the log and {term} in the snapshot"
            ),
        }
    }
}

impl std::error::Error for WalOpenError {}

//! The write-ahead log, in etcd's format: the state that raft must make durable before it sends messages that depend on
//! it.
//!
//! One [`Wal`] owns the folder's segments for writing. [`Wal::append`] encodes a batch into a buffer and writes it with
//! one call; [`Wal::sync`] makes it durable. The log does not decide about batching and starts no thread. A failed
//! write or sync is final: every later call returns the first error, because the contents of the disk are unknown after
//! it.
//!
//! Opening a log verifies every checksum from the chosen snapshot on, repairs a torn tail as etcd does, and rejects any
//! other damage, naming file and offset.

use kvorum_api::LogIndex;

mod entry_reader;
mod error;
mod open;
mod purge;
mod read;
mod record;
mod scan;
#[cfg(test)]
mod tests;
mod write;

pub use entry_reader::EntryReader;
pub use error::{CorruptReason, WalOpenError};
pub use kvorum_api::{HardState, LogEntry};
pub(crate) use open::read_from;
pub use open::{ExaminedWal, Recovered, Repair, read_since, valid_snapshot_entries};
pub use purge::{bytes_from, purge, purge_before};
pub use read::{first_index, read_entries};
pub use record::{WalMetadata, WalSnapshot};
pub use write::{Appended, Wal, WalOptions, WalStatistics};

/// etcd's segment size (`SegmentSizeBytes`). A new segment is started once the current one has reached this size, so
/// segments may be larger.
pub const SEGMENT_SIZE_BYTES: u64 = 64 * 1000 * 1000;

/// The unit that a disk writes atomically. etcd's detection of torn writes relies on it (`minSectorSize`).
pub const SECTOR_BYTES: usize = 512;

/// Initial size of the space that is zeroed ahead of a segment's tail. It doubles up to [`ZERO_WINDOW_BYTES_MAX`], so
/// that idle members use little space, while busy ones sync into blocks that the file system has already allocated.
pub const ZERO_WINDOW_BYTES_MIN: u64 = 64 * 1024;

/// Maximum size of the space that is zeroed at once.
pub const ZERO_WINDOW_BYTES_MAX: u64 = 1024 * 1024;

/// Default of [`WalOptions::large_batch_bytes_min`]: a few dozen requests of typical size.
pub const LARGE_BATCH_BYTES_MIN: usize = 16 * 1024;

/// Default of [`WalOptions::small_batches_min`]. Even a busy log has some small batches; if a single one of them zeroed
/// space ahead, large batches, which do not need it, would use it up.
pub const SMALL_BATCHES_MIN: u32 = 8;

/// The encoding buffer is freed after a batch that made it larger than this.
pub const KEPT_BUFFER_BYTES_MAX: usize = 1024 * 1024;

/// The file name of a segment: its sequence number, and the index of the first entry that it may contain.
pub fn segment_name(sequence: u64, first_index: LogIndex) -> String {
    format!("{sequence:016x}-{:016x}.wal", first_index.0)
}

/// Parses a segment's file name; `None` for other files.
pub fn parse_segment_name(name: &str) -> Option<(u64, LogIndex)> {
    let (sequence, first_index) = name.strip_suffix(".wal")?.split_once('-')?;
    if sequence.len() < 16 || first_index.len() < 16 {
        return None;
    }
    Some((u64::from_str_radix(sequence, 16).ok()?, LogIndex(u64::from_str_radix(first_index, 16).ok()?)))
}

//! The write-ahead log, in etcd's format: the state that raft must make durable before it sends messages that depend on
//! it.
//!
//! One [`Wal`] owns the folder's segments for writing. [`Wal::append`] encodes a batch into a buffer and writes it with
//! one call; [`Wal::sync`] makes it durable. The log does not decide about batching and starts no thread. After a
//! failed write or sync, the contents of the disk are unknown, so every later call returns the first error.
//!
//! Opening a log verifies every checksum from the chosen snapshot on. A torn tail (a last write that a crash left
//! incomplete) is removed, as in etcd. Any other damage is an error that names the file and the offset.

use kvorum_api::LogIndex;

mod entry_reader;
mod error;
mod open;
mod purge;
mod read;
mod record;
mod salvage;
mod scan;
mod segment_reader;
#[cfg(test)]
mod tests;
mod write;

pub use entry_reader::EntryReader;
pub use error::{CorruptReason, WalOpenError};
pub use kvorum_api::{HardState, LogEntry};
pub(crate) use open::read_from;
pub use open::{ExaminedWal, Recovered, Repair, read_since, valid_snapshot_entries};
pub use purge::{bytes_from, count_before, purge, purge_before};
pub use read::{first_index, read_entries};
pub use record::{WalMetadata, WalSnapshot};
pub use salvage::last_committed;
pub use write::{Appended, Wal, WalOptions, WalStatistics};

/// etcd's segment size (`SegmentSizeBytes`). A new segment is started once the current one has reached this size, so
/// segments may be larger.
pub const SEGMENT_SIZE_BYTES: u64 = 64 * 1000 * 1000;

/// The unit that a disk writes atomically. etcd's detection of torn writes relies on it (`minSectorSize`).
pub const SECTOR_BYTES: usize = 512;

/// Initial size of the window of zeros that is written ahead of the last record, so that later syncs go to blocks that
/// are already allocated. Each further window is twice as large, up to [`ZERO_WINDOW_BYTES_MAX`], so only busy members
/// use much space.
pub const ZERO_WINDOW_BYTES_MIN: u64 = 64 * 1024;

/// Maximum size of the window of zeros that is written ahead of the last record to preallocate blocks.
pub const ZERO_WINDOW_BYTES_MAX: u64 = 1024 * 1024;

/// Default of [`WalOptions::large_batch_bytes_min`], the batch size from which no zeros are written ahead to
/// preallocate blocks. It equals a few dozen requests of typical size.
pub const LARGE_BATCH_BYTES_MIN: usize = 16 * 1024;

/// Default of [`WalOptions::small_batches_min`]: how many small batches must come in a row before the log preallocates
/// blocks again, by writing zeros ahead of its last record.
///
/// The number is more than 1 because even a busy log has occasional small batches. If each of them wrote zeros, the
/// large batches that follow would overwrite the zeros without needing them.
pub const SMALL_BATCHES_MIN: u32 = 8;

/// The log reuses its encoding buffer between batches, unless a batch has made the buffer larger than this.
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

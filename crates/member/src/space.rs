//! Frees space in the database.
//!
//! - [`compaction`] removes old revisions, and [`defragmentation`] shrinks the file, as one [`shared_job`].
//! - `quota_recheck` and [`quota_recovery`] decide when the NOSPACE alarm begins and ends.

pub mod compaction;
pub mod defragmentation;
pub(crate) mod quota_recheck;
pub mod quota_recovery;
pub mod shared_job;

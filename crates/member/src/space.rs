//! Keeps the database within its quota and its memory.
//!
//! - [`compaction`] removes old revisions, and [`defragmentation`] shrinks the file, as one [`shared_job`].
//! - `quota_recheck` and [`quota_recovery`] decide when the NOSPACE alarm begins and ends.
//! - [`reclaim`] makes room before the quota or the memory runs out. [`reclaim_plan`] decides how much history to drop.
//!
//! The core keeps their state, and judges whether a write fits.

pub mod compaction;
pub mod defragmentation;
pub(crate) mod quota_recheck;
pub mod quota_recovery;
pub mod reclaim;
mod reclaim_plan;
pub mod shared_job;

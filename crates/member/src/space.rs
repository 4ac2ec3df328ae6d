//! Keeps the database within its quota and its memory.
//!
//! - [`compaction`] removes old revisions, and [`defragmentation`] shrinks the file, as one [`shared_job`].
//! - `quota_recheck` and [`quota_recovery`] decide when the NOSPACE alarm begins and ends.
//! - [`reclaim`] makes room before the quota or the memory runs out. [`reclaim_plan`] decides how much history to drop.
//!
//! The core keeps their state, and judges whether a write fits.

mod compaction;
mod defragmentation;
mod quota_recheck;
mod quota_recovery;
mod reclaim;
mod reclaim_plan;
mod shared_job;

pub use compaction::{run_auto_compaction, run_compactions};
pub(crate) use defragmentation::remove_retired;
pub use defragmentation::{Defragmentation, shrink_at_start};
pub(crate) use quota_recheck::recheck_quota;
pub(crate) use quota_recovery::disarm_alarms;
pub(crate) use reclaim::keep_room;
pub use reclaim::make_room;

//! One member: the replica behind its locks, its background threads, and its connection to the other members. It knows
//! neither client connections nor the configuration. In reading order:
//!
//! - [`core`]: proposes, writes the log, applies entries and delivers replies.
//! - [`background`]: commits of the backend and snapshots; [`compaction`], [`defragmentation`],
//!   [`quota_alarm`] and [`quota_recovery`], [`database_copies`] for operators, and [`housekeeping`], most of which
//!   only the leader does.
//! - [`peer_bridge`]: between raft and the connections to other members; [`outgoing`], [`snapshot_transfer`],
//!   [`leader`], [`leases`], [`membership_changes`], [`unreachable`](mod@unreachable).
//! - [`diagnostics`]: what this member can tell about itself; [`reports`]: that of all members, for a diagnosis.
//! - [`give_back`]: after a downgrade, leaves the data to etcd.
//! - [`archive_tap`] collects what entries changed, and [`archive_thread`] writes it to the archive, with the
//!   times of `archive_clock`; `archive_folder` keeps a folder from blocking it. [`archived_data`] asks whether it has data.
//! - [`outlook`]: watches what may run out, and notes incidents.
//! - [`history`]: keeps the name of the history, and how far the others have come.
//! - [`own_files`] notices that the member's files have lost their paths, and [`lost_files`] pauses the member then.
//! - Checks that stop a member: [`corruption`], [`data_loss`], [`misplaced_data`]; [`fatal`] has the other reasons.

mod archive_clock;
mod archive_folder;
pub mod archive_tap;
pub mod archive_thread;
pub mod archived_data;
pub mod background;
pub mod compaction;
pub mod core;
pub mod corruption;
pub mod data_loss;
pub mod database_copies;
pub mod defragmentation;
pub mod diagnostics;
pub mod fatal;
pub mod folder_lock;
pub mod give_back;
pub mod hashes;
pub mod history;
pub mod housekeeping;
pub mod leader;
pub mod leases;
pub mod lost_files;
pub mod mailbox;
pub mod membership_changes;
pub mod misplaced_data;
pub mod outgoing;
pub mod outlook;
pub mod own_files;
#[cfg(test)]
pub mod panic_points;
pub mod peer_bridge;
pub mod quota_alarm;
pub mod quota_recovery;
pub mod reports;
pub mod shared_job;
pub mod snapshot_transfer;
pub mod task_waits;
pub mod unreachable;

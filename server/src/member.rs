//! One member: the replica behind its locks, its background threads, and its connections to the other members. This
//! module knows neither client connections nor the configuration. In reading order:
//!
//! - [`core`] proposes requests, writes the log, applies entries and delivers replies.
//! - [`background`] runs the [`commits`] to the backend, and takes snapshots. [`compaction`] and [`defragmentation`]
//!   free space. [`quota_alarm`], `quota_recheck` and [`quota_recovery`] handle the NOSPACE alarm.
//! - [`memory_watch`] measures the memory, and [`reclaim`] makes room before it or the quota runs out.
//! - `values` loads the current values into memory.
//! - [`database_copies`] streams the database. `growth` ends a slow reader before it fills the disk.
//! - [`housekeeping`] publishes the member, and runs periodic checks, most of them only on the leader.
//!   [`required_auth`] enables authentication before the first client is served. Before that, `replay_check` compares
//!   the data of a new member with a peer's.
//! - [`peer_bridge`] connects raft with the transport to other members. [`outgoing`] keeps raft's messages in order,
//!   [`snapshot_transfer`] sends and installs databases, and [`unreachable`](mod@unreachable) lists the members without
//!   a connection.
//! - [`leader`] sends a request to whichever member leads. [`leases`] renews leases, and [`membership_changes`] adds,
//!   removes and promotes members.
//! - [`diagnostics`] describes this member. [`reports`] collects the reports of all members for `kvorumctl why`.
//! - [`give_back`] converts the data directory back to etcd's format during a downgrade.
//! - [`archive_tap`] collects the changes of applied entries, and [`archive_thread`] writes them to the archive.
//!   `archive_clock` dates them, and `archive_folder` moves blocking file calls to other threads. [`archived_data`]
//!   asks whether the archive holds data before a cluster is founded.
//! - [`outlook`] monitors resources that may run out, and records incidents.
//! - [`history`] saves the file `member/history`, with which members detect lost or foreign data.
//! - [`own_files`] notices that open files were deleted or moved, and [`lost_files`] then pauses the member.
//! - [`damage`] scrubs the database, and withdraws the member if a checksum does not match. [`repair`] then asks for
//!   the restart that repairs it.
//! - [`corruption`], [`data_loss`] and [`misplaced_data`] detect wrong data, and raise an alarm or stop the member.
//!   [`fatal`] lists the other errors that stop a member. `split_brain` reports a forced new cluster that lacks writes
//!   of this one.

mod archive_clock;
mod archive_folder;
pub mod archive_tap;
pub mod archive_thread;
pub mod archived_data;
pub mod background;
pub mod commits;
pub mod compaction;
pub mod core;
pub mod corruption;
pub mod damage;
pub mod data_loss;
pub mod database_copies;
pub mod defragmentation;
pub mod diagnostics;
pub mod fatal;
pub mod folder_lock;
pub mod give_back;
mod growth;
pub mod hashes;
pub mod history;
pub mod housekeeping;
pub mod leader;
pub mod leases;
pub mod lost_files;
mod lost_majority;
pub mod mailbox;
pub mod membership_changes;
pub mod memory_watch;
pub mod misplaced_data;
pub mod outgoing;
pub mod outlook;
pub mod own_files;
#[cfg(test)]
pub mod panic_points;
pub mod peer_bridge;
pub mod quota_alarm;
mod quota_recheck;
pub mod quota_recovery;
pub mod reclaim;
mod reclaim_plan;
mod reclaim_state;
pub mod repair;
pub mod replay_check;
pub mod reports;
pub mod required_auth;
pub mod role_risks;
pub mod shared_job;
pub mod snapshot_transfer;
mod split_brain;
pub mod task_waits;
pub mod unreachable;
pub(crate) mod values;

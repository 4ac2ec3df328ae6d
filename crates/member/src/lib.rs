//! One running member: the replica behind its locks, its background threads, and its connections to the other members.
//! It knows no client connection, and does not start itself. This crate is a part of `kvorum-server`, and may change in
//! any version.
//!
//! [`core`] proposes requests, writes the log, applies entries and delivers replies. Begin there. The other modules do
//! one job each with the core, and import only those before them in this list:
//!
//! 1. [`forwarding`] sends lease renewals and membership changes to the leader.
//! 2. [`storage`] commits to the database, copies it, and keeps the member's other files.
//! 3. [`integrity`] detects corruption and data loss.
//! 4. [`archive`] writes the continuous backup.
//! 5. [`diagnosis`] collects the reports for `kvorumctl why`.
//! 6. [`space`] compacts and defragments, and makes room before the quota or the memory runs out.
//! 7. [`replication`] connects raft with the other members, and transfers snapshots.
//! 8. [`monitors`] watch memory, disk and other resources.
//! 9. [`recovery`] handles lost files and quorum loss.
//! 10. [`housekeeping`] publishes the member, and runs periodic checks.
//!
//! Below the core are the [`limits`] and the [`process`].
//!
//! The first file of each subject re-exports what other crates may use. Its modules are private, unless callers need
//! their name to tell the functions apart.

#![allow(rustdoc::private_intra_doc_links, reason = "the modules are documented for people who change them")]

pub mod archive;
pub mod core;
pub mod diagnosis;
pub mod forwarding;
pub mod housekeeping;
pub mod integrity;
mod limits;
pub mod monitors;
pub mod process;
pub mod recovery;
pub mod replication;
pub mod space;
pub mod storage;

pub use limits::{MEMORY_CHECK_INTERVAL, SNAPSHOT_BLOB_BYTES};

//! A member's data on disk. No other crate writes a member's database or log.
//!
//! The main modules:
//! - [`wal`]: the write-ahead log, in etcd's format.
//! - [`lmdb`]: the store's backend.
//! - [`snap`]: raft's snapshot files.
//! - [`bolt`]: databases in bbolt's format, which etcd uses.
//! - [`database_file`]: opens a database in LMDB's or bbolt's format, for the tools.
//! - [`reopen`](mod@reopen): recovers a member's log after a restart.
//! - [`format`](mod@format): the version number of the data format.
//! - [`history`]: the file that helps to detect lost data, and data from before a restore.
//! - [`markers`]: where a member's files lie, and the small files in which it leaves facts for its next start.
//! - [`directory`]: converts data directories from and to etcd, and moves files aside for a repair.
//! - [`file`](mod@file): a small file system trait, which tests and the simulator replace. LMDB bypasses it.
//!
//! This crate knows nothing about consensus or the meaning of an entry, starts no thread, and never guesses: any failed
//! read or write is an error that names the file. `docs/formats.md` describes the files.

pub mod bolt;
pub mod database_file;
pub mod directory;
mod error;
pub mod file;
pub mod format;
pub mod history;
pub mod incoming;
pub mod lmdb;
pub mod markers;
pub mod reopen;
pub mod restore;
pub mod snap;
mod take_over_step;
pub mod wal;

pub use error::{DiskError, REPLACE};
pub use file::{File, FileSystem, OpenMode, RealFileSystem, create_durable_directories};
pub use incoming::IncomingDatabase;
pub use lmdb::{
    ExchangeError, Exported, Generation, LmdbBackend, LmdbOptions, PreparedGeneration, RetiredGeneration, Shrink,
};
pub use markers::{Marker, MemberFiles, Stored};
pub use reopen::{Inspected, ReopenError, Reopened, inspect, reopen};
pub use snap::{SnapDirectory, SnapError, SnapshotFile};
pub use take_over_step::TakeOverStep;
pub use wal::{Appended, HardState, Recovered, Repair, Wal, WalMetadata, WalOpenError, WalOptions, WalSnapshot};

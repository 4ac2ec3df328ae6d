//! A member's data on disk. No other crate writes its database or its log.
//!
//! It contains the write-ahead log ([`wal`], in etcd's format), the store's backend ([`lmdb`]), snapshot files
//! ([`snap`]), databases in bbolt's format ([`bolt`]), a file of either format for the tools ([`database_file`]),
//! recovery of a member's log after a restart ([`reopen`](mod@reopen)), the number of the data format ([`format`](mod@format)), what a
//! member knows about its [`history`], and the conversion of data directories from and to etcd ([`directory`]). All of it uses a small file trait ([`file`](mod@file)) that
//! tests and the simulator replace.
//!
//! This crate knows nothing about consensus or the meaning of an entry, starts no thread, and never guesses: any failed
//! read or write is an error that names the file. `docs/formats.md` shows the bytes.

pub mod bolt;
pub mod database_file;
pub mod directory;
mod error;
pub mod file;
pub mod format;
pub mod history;
pub mod incoming;
pub mod lmdb;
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
pub use reopen::{Inspected, ReopenError, Reopened, inspect, reopen};
pub use snap::{SnapDirectory, SnapError, SnapshotFile};
pub use take_over_step::TakeOverStep;
pub use wal::{Appended, HardState, Recovered, Repair, Wal, WalMetadata, WalOpenError, WalOptions, WalSnapshot};

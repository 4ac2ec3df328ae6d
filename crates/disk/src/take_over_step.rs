//! Progress reports while etcd's data is converted.

use std::path::PathBuf;

/// A completed step of a take-over, the conversion of etcd's data directory to Kvorum's format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TakeOverStep {
    /// The checks of etcd's database and log have passed, and the copy of etcd's `database` begins.
    Begun { database: PathBuf, bytes: u64 },
    /// Bytes of records copied so far.
    Copied { bytes: u64 },
    /// The new LMDB environment is complete, but still has a temporary name.
    Prepared,
    /// The new LMDB environment has its final name, so the data directory belongs to Kvorum.
    Switched,
    /// etcd's database has been removed.
    Removed,
}

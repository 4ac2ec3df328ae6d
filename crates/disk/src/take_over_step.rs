//! Progress reports while etcd's data is converted.

use std::path::PathBuf;

/// A completed step of a take-over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TakeOverStep {
    /// All checks passed, and this database is being read.
    Begun { database: PathBuf, bytes: u64 },
    /// Bytes of records copied so far.
    Copied { bytes: u64 },
    /// The new environment is complete, but still has a temporary name.
    Prepared,
    /// The new environment has its final name: the directory now belongs to Kvorum.
    Switched,
    /// etcd's database has been removed.
    Removed,
}

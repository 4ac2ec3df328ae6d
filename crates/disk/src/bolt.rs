//! Files in bbolt's format: etcd's `db`, the snapshots that members send each other, and those that operators save.
//!
//! [`BoltFile`] reads a file, [`BoltWriter`] writes a new one in a single pass, and [`snapshot`] handles the checksum
//! at a snapshot's end and the output of `snapshot status`. All of them use bounded memory and plain reads and writes:
//! a file is never mapped or loaded completely. Nothing in a file is trusted: anything invalid is an error that names
//! file and page. A file is never changed in place. The module `format` has the layout of the pages.

mod backend;
mod error;
mod format;
mod page_set;
mod reader;
pub mod snapshot;
mod writer;

pub use backend::FileBackend;
pub use error::BoltError;
pub use reader::{BoltBucket, BoltCursor, BoltEntry, BoltFile, Walk};
pub use writer::{BoltWriter, Layout};

/// Maximum length of a key in bbolt.
pub const KEY_BYTES_MAX: usize = 32_768;

/// Maximum length of a value that is read or written. The limit exists because the memory for a value is allocated at
/// once. It equals the limit of a message between members; `--max-request-bytes` is not checked against it.
pub const VALUE_BYTES_MAX: usize = 512 << 20;

/// Maximum depth of a page tree. Even with only two children per page, no file is large enough for a deeper tree.
pub const TREE_DEPTH_MAX: usize = 48;

/// Maximum depth of nested buckets. etcd itself does not nest buckets.
pub const BUCKET_DEPTH_MAX: usize = 16;

#[cfg(test)]
mod tests;

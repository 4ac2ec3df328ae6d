//! Where an archive is kept: named objects that are created once and never changed.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// No larger object is written or read, and no body unpacks to more.
pub const OBJECT_BYTES_MAX: u64 = 256 << 20;

/// The slowest transfer that is waited for.
const BYTES_PER_SECOND_MIN: u64 = 100_000;

/// What a request's time limit allows for its bytes.
pub(crate) fn transfer_time(bytes: u64) -> Duration {
    Duration::from_millis(bytes.min(OBJECT_BYTES_MAX) * 1000 / BYTES_PER_SECOND_MIN)
}

/// A request to the store failed or was not answered in time. It may have taken effect, or take effect later.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StoreError(pub String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Creation {
    Created,
    /// The name is taken, perhaps by an earlier attempt of the same writer.
    Exists,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    pub size_bytes: u64,
}

/// A folder or a bucket. Names are relative to the archive, with `/` between their parts. An object is seen whole or
/// not at all, and fits in memory.
pub trait Objects: Send + Sync {
    /// Stores the object durably unless the name is taken.
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<Creation, StoreError>>;

    /// `None` if there is no such object.
    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>>;

    /// All objects below the folder, at any depth, ordered by name. The empty folder is the whole archive.
    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Vec<Listed>, StoreError>>;

    /// An absent object is no error.
    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>>;
}

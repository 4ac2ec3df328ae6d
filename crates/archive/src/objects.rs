//! The interface to the object store that holds an archive: named objects that are created once and never changed.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// The size limit of an object that is written or read, and of a body after decompression.
pub const OBJECT_BYTES_MAX: u64 = 256 << 20;

/// The most names that S3 returns at once.
pub(crate) const PAGE_OBJECTS_MAX: usize = 1_000;

/// The slowest transfer rate that request timeouts allow for.
const BYTES_PER_SECOND_MIN: u64 = 100_000;

/// The time that is added to a request's timeout for transferring `bytes`.
pub(crate) fn transfer_time(bytes: u64) -> Duration {
    Duration::from_millis(bytes.min(OBJECT_BYTES_MAX) * 1000 / BYTES_PER_SECOND_MIN)
}

/// A request to the object store failed or timed out. The request may still have taken effect, or take effect later.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct StoreError {
    pub kind: FailureKind,
    pub text: String,
}

impl StoreError {
    pub fn refused(text: impl Into<String>) -> Self {
        Self { kind: FailureKind::Refused, text: text.into() }
    }
}

/// The kind of a failed request, which tells whether a retry may help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The same request will fail again until an operator fixes the cause.
    Refused,
    /// The object store did not answer: it is down, or its address is wrong.
    Unreachable,
    /// The object store throttles requests, or reports an internal error.
    Busy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Creation {
    Created,
    /// The name is taken, perhaps by an earlier attempt of the same writer.
    Exists,
}

/// An object that a writer expects in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownObject {
    pub name: String,
    /// The checksum in the object's first line.
    pub hash: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    pub size_bytes: u64,
}

/// A request for one page of the objects below a folder, at any depth.
#[derive(Clone, Copy, Debug)]
pub struct ListRequest<'a> {
    /// Empty for the whole archive.
    pub folder: &'a str,
    /// Only names that sort after this one are wanted.
    pub after: &'a str,
    /// The continuation token of the previous page, whose request must have had the same `folder` and `after`.
    pub token: Option<&'a str>,
    pub count_max: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The objects, ordered by name. A page may be empty even if more pages follow.
    pub objects: Vec<Listed>,
    /// The continuation token for the next page. `None` on the last page.
    pub token: Option<String>,
}

impl Page {
    /// Builds a page whose continuation token is the name of its last object. Only a full page gets a token.
    pub(crate) fn ending_with_name(objects: Vec<Listed>, count_max: usize) -> Self {
        let token = objects.last().filter(|_| objects.len() >= count_max).map(|last| last.name.clone());
        Self { objects, token }
    }
}

/// An object store: a folder or a bucket. Names are relative to the archive, with `/` between their parts. A reader
/// sees an object completely or not at all, and every object fits in memory.
pub trait Objects: Send + Sync {
    /// Stores the object durably unless the name is taken.
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<Creation, StoreError>>;

    /// As [`Self::create`], but stores nothing and returns `None` if the store lacks `previous`. Only a folder looks
    /// for it: a file system may be mounted or unmounted at any moment, while a bucket would need a second request.
    fn create_after<'a>(
        &'a self,
        _previous: &'a KnownObject,
        name: &'a str,
        content: Bytes,
    ) -> BoxFuture<'a, Result<Option<Creation>, StoreError>> {
        Box::pin(async move { self.create(name, content).await.map(Some) })
    }

    /// Returns the content of an object, or `None` if the object does not exist.
    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>>;

    /// Lists one page of objects. An implementation may omit names that cannot belong to a timeline, and must not fail
    /// because of such a name.
    fn list<'a>(&'a self, request: ListRequest<'a>) -> BoxFuture<'a, Result<Page, StoreError>>;

    /// Removes an object. Succeeds also if the object does not exist.
    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>>;
}

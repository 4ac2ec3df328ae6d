//! Where an archive is kept: named objects that are created once and never changed.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// No larger object is written or read, and no body unpacks to more.
pub const OBJECT_BYTES_MAX: u64 = 256 << 20;

/// The most names that S3 returns at once.
pub(crate) const PAGE_OBJECTS_MAX: usize = 1_000;

/// The slowest transfer that is waited for.
const BYTES_PER_SECOND_MIN: u64 = 100_000;

/// What a request's time limit allows for its bytes.
pub(crate) fn transfer_time(bytes: u64) -> Duration {
    Duration::from_millis(bytes.min(OBJECT_BYTES_MAX) * 1000 / BYTES_PER_SECOND_MIN)
}

/// A request to the store failed or was not answered in time. It may have taken effect, or take effect later.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct StoreError {
    pub trouble: Trouble,
    pub text: String,
}

impl StoreError {
    pub fn refused(text: impl Into<String>) -> Self {
        Self { trouble: Trouble::Refused, text: text.into() }
    }
}

/// Whether waiting may help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The same request will fail again, until somebody changes something.
    Refused,
    /// There was no answer: an outage, or a wrong address.
    Unreachable,
    /// The store throttles, or has an error of its own.
    Busy,
}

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

/// Asks for the first objects below a folder, at any depth.
#[derive(Clone, Copy, Debug)]
pub struct ListRequest<'a> {
    /// Empty for the whole archive.
    pub folder: &'a str,
    /// Only names that sort after this one are wanted.
    pub after: &'a str,
    /// That of the page before, whose request had the same folder and `after`.
    pub token: Option<&'a str>,
    pub count_max: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Ordered by name. There may be none, although a page follows.
    pub objects: Vec<Listed>,
    /// `None` on the last page.
    pub token: Option<String>,
}

impl Page {
    /// For a store whose tokens are names.
    pub(crate) fn ending_with_name(objects: Vec<Listed>, count_max: usize) -> Self {
        let token = objects.last().filter(|_| objects.len() >= count_max).map(|last| last.name.clone());
        Self { objects, token }
    }
}

/// A folder or a bucket. Names are relative to the archive, with `/` between their parts. An object is seen whole or
/// not at all, and fits in memory.
pub trait Objects: Send + Sync {
    /// Stores the object durably unless the name is taken.
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<Creation, StoreError>>;

    /// `None` if there is no such object.
    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>>;

    /// It may leave out names that no timeline has, and never fails because of one.
    fn list<'a>(&'a self, request: ListRequest<'a>) -> BoxFuture<'a, Result<Page, StoreError>>;

    /// An absent object is no error.
    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>>;
}

//! Reads: [`Get`] and its options.

use std::future::IntoFuture;

use bytes::Bytes;
use kvorum_api::etcdserverpb::RangeRequest;
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::{Chunks, Kv, Pages};
use crate::error::Result;
use crate::keys::{self, IntoBytes};
use crate::response::GetResponse;
use crate::transport::BoxFuture;

/// The property to sort a range by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SortBy {
    /// The key itself.
    Key,
    /// How often the key was written since its creation.
    Version,
    /// The revision of the key's creation.
    CreateRevision,
    /// The revision of the key's last change.
    ModRevision,
    /// The value.
    Value,
}

impl SortBy {
    fn target(self) -> SortTarget {
        match self {
            Self::Key => SortTarget::Key,
            Self::Version => SortTarget::Version,
            Self::CreateRevision => SortTarget::Create,
            Self::ModRevision => SortTarget::Mod,
            Self::Value => SortTarget::Value,
        }
    }
}

/// A read of one key or a range of keys. `.await` sends it if it was created by [`Kv::get`].
///
/// ```no_run
/// # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let before = client.put("a", "1").await?.header.unwrap().revision;
/// client.put("a", "2").await?;
/// let old = client.get("a").at_revision(before).await?;
/// assert_eq!(old.kvs[0].value, "1");
/// assert_eq!(client.get("").prefix().count_only().await?.count, 1);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a read does nothing until it is awaited"]
pub struct Get<B = ()> {
    pub(super) request: RangeRequest,
    pub(super) owner: B,
}

impl Get {
    /// A read that is not bound to a client, for [`super::Txn`] and [`Kv::perform`].
    pub fn new(key: impl IntoBytes) -> Self {
        Self { request: RangeRequest { key: key.into_bytes(), ..RangeRequest::default() }, owner: () }
    }
}

impl<B> Get<B> {
    pub(super) fn bound(self, kv: &Kv) -> Get<Kv> {
        Get { request: self.request, owner: kv.clone() }
    }

    keys::range_methods!();

    /// Returns at most this many keys; `more` in the answer says whether there are others. 0 means no limit.
    pub fn limit(mut self, keys: i64) -> Self {
        self.request.limit = keys;
        self
    }

    /// Reads the store as of this revision. Fails with [`crate::EtcdError::Compacted`] if the revision is compacted,
    /// and with [`crate::EtcdError::FutureRev`] if it does not exist yet.
    pub fn at_revision(mut self, revision: i64) -> Self {
        self.request.revision = revision;
        self
    }

    /// Lets a member answer from its own data without asking the leader: faster, but possibly stale, and older
    /// than the previous answer unless reads are [`Kv::ordered`].
    pub fn serializable(mut self) -> Self {
        self.request.serializable = true;
        self
    }

    /// Returns keys without their values.
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Returns only the number of keys.
    pub fn count_only(mut self) -> Self {
        self.request.count_only = true;
        self
    }

    /// Sorts in ascending order. Without sorting, keys are already in ascending order.
    pub fn ascending_by(mut self, by: SortBy) -> Self {
        // As in clientv3, request no sorting for ascending keys, since the store returns them in that order anyway.
        let order = if by == SortBy::Key { SortOrder::None } else { SortOrder::Ascend };
        self.request.sort_order = order.into();
        self.request.sort_target = by.target().into();
        self
    }

    /// Sorts in descending order.
    pub fn descending_by(mut self, by: SortBy) -> Self {
        self.request.sort_order = SortOrder::Descend.into();
        self.request.sort_target = by.target().into();
        self
    }

    /// Sorts by key in descending order.
    pub fn descending_by_key(self) -> Self {
        self.descending_by(SortBy::Key)
    }

    /// Leaves out keys last changed before this revision.
    pub fn min_mod_revision(mut self, revision: i64) -> Self {
        self.request.min_mod_revision = revision;
        self
    }

    /// Leaves out keys last changed after this revision.
    pub fn max_mod_revision(mut self, revision: i64) -> Self {
        self.request.max_mod_revision = revision;
        self
    }

    /// Leaves out keys created before this revision.
    pub fn min_create_revision(mut self, revision: i64) -> Self {
        self.request.min_create_revision = revision;
        self
    }

    /// Leaves out keys created after this revision.
    pub fn max_create_revision(mut self, revision: i64) -> Self {
        self.request.max_create_revision = revision;
        self
    }

    /// Returns only one of the keys with this prefix: the one where `by` is greatest (clientv3's `WithLastKey`,
    /// `WithLastRev` and the like).
    pub fn last_by(self, by: SortBy) -> Self {
        self.prefix().descending_by(by).limit(1)
    }

    /// Returns only one of the keys with this prefix: the one where `by` is smallest (clientv3's `WithFirstKey` and the
    /// like).
    pub fn first_by(self, by: SortBy) -> Self {
        self.prefix().ascending_by(by).limit(1)
    }
}

impl Get<Kv> {
    /// Reads a range page by page, all as of the same revision.
    pub fn pages(self, keys_per_page: i64) -> Pages {
        Pages::new(self.owner, self.request, keys_per_page)
    }

    /// Reads a range in chunks of the server's choice (etcd 3.7's `RangeStream`), or page by page from servers without
    /// it.
    pub fn stream(self) -> Chunks {
        Chunks::new(self.owner, self.request)
    }
}

impl Kv {
    pub(super) async fn send_get(&self, mut request: RangeRequest) -> Result<GetResponse> {
        self.enter(&mut request.key, &mut request.range_end);
        self.send_entered_get(&request).await
    }

    /// Sends a read whose range already has the namespace's prefix.
    pub(super) async fn send_entered_get(&self, request: &RangeRequest) -> Result<GetResponse> {
        let mut response = self.send_read(request).await?;
        self.leave_all(&mut response.kvs);
        Ok(response)
    }

    pub(super) fn entered(&self, mut request: RangeRequest) -> RangeRequest {
        self.enter(&mut request.key, &mut request.range_end);
        request
    }

    /// The key with the namespace's prefix, as the server stores it.
    pub(crate) fn entered_key(&self, key: &[u8]) -> Bytes {
        let mut key = Bytes::copy_from_slice(key);
        self.enter(&mut key, &mut Bytes::new());
        key
    }
}

impl IntoFuture for Get<Kv> {
    type Output = Result<GetResponse>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.owner.send_get(self.request).await })
    }
}

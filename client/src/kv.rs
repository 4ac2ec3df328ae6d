//! Keys and values: get, put, delete, transactions (compare-and-swap), compaction. Requests are builders. A request
//! that was created by a client is sent with `.await`; a request that was created by `new` becomes part of a
//! transaction.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::{Compare, Get, KeyValueExt, Put};
//!
//! client.put("fruit/apple", "red").await?;
//! client.put("fruit/pear", "green").await?;
//! let fruits = client.get("fruit/").prefix().descending_by_key().limit(10).await?;
//! assert_eq!(fruits.kvs[0].key_text(), "fruit/pear");
//!
//! let outcome = client
//!     .txn()
//!     .when(Compare::value("fruit/apple").equals("red"))
//!     .then((Put::new("fruit/apple", "eaten"), Get::new("fruit/pear")))
//!     .otherwise(Get::new("fruit/apple"))
//!     .await?;
//! assert!(outcome.succeeded);
//! # Ok(()) }
//! ```
//!
//! Reads are linearizable unless [`Get::serializable`] is set. A write is retried only if it was certainly not executed
//! (see [`crate::Connection`]); `at_least_once` changes that for one put or delete.
//!
//! Common transactions are ready-made: [`Kv::create`], [`Kv::compare_and_swap`], [`Kv::update`] and [`Kv::batch`].
//! With [`Kv::ordered`], serializable reads never go back in time.

mod batch;
mod get;
mod ordering;
mod pages;
mod swap;
mod txn;
mod write;

use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use bytes::Bytes;
use kvorum_api::etcdserverpb::{CompactionRequest, RequestOp, ResponseOp};

use crate::connection::Connection;
use crate::error::Result;
use crate::keys::IntoBytes;
use crate::method;
use crate::namespace;
use crate::response::CompactResponse;

pub use batch::{BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX, BatchError};
pub use get::{Get, SortBy};
pub use pages::{Chunks, Pages};
pub use swap::{Swap, SwapResponse};
pub use txn::{Compare, CompareWith, IntoOps, Op, OpResponse, Txn, TxnResponse};
pub use write::{Compact, Delete, Put};

/// The key-value API of a cluster.
#[derive(Clone, Debug)]
pub struct Kv {
    pub(crate) connection: Connection,
    namespace: Option<Bytes>,
    /// The highest revision of any answer so far. None unless reads are [ordered](Self::ordered).
    newest_revision: Option<Arc<AtomicI64>>,
}

impl Kv {
    /// Creates the key-value API on a connection, which may be shared with other modules.
    #[must_use]
    pub fn new(connection: &Connection) -> Self {
        Self { connection: connection.clone(), namespace: None, newest_revision: None }
    }

    /// The same API, with `prefix` added to every key: see [`crate::recipes::namespace`].
    #[must_use]
    pub fn in_namespace(&self, prefix: impl IntoBytes) -> Self {
        let inner = prefix.into_bytes();
        let outer = self.namespace.as_deref().unwrap_or_default();
        Self { namespace: Some([outer, &inner].concat().into()), ..self.clone() }
    }

    pub(crate) fn with_connection(&self, connection: Connection) -> Self {
        Self { connection, ..self.clone() }
    }

    /// Reads a key, or a range with [`Get::prefix`], [`Get::to`] or [`Get::from_key`].
    pub fn get(&self, key: impl IntoBytes) -> Get<Kv> {
        Get::new(key).bound(self)
    }

    /// Binds a read created by [`Get::new`] to this client, so that `.await` sends it.
    pub fn read(&self, get: Get) -> Get<Kv> {
        get.bound(self)
    }

    /// Writes a key.
    pub fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Put<Kv> {
        Put::new(key, value).bound(self)
    }

    /// Deletes a key, or a range with [`Delete::prefix`], [`Delete::to`] or [`Delete::from_key`].
    pub fn delete(&self, key: impl IntoBytes) -> Delete<Kv> {
        Delete::new(key).bound(self)
    }

    /// Starts a transaction: conditions, and the operations to execute if they hold or not.
    pub fn txn(&self) -> Txn<Kv> {
        Txn::new().bound(self)
    }

    /// Compacts the history: removes versions that were overwritten or deleted up to `revision`.
    pub fn compact(&self, revision: i64) -> Compact {
        Compact::new(self, revision)
    }

    /// Sends any kind of operation. clientv3's `Do`.
    ///
    /// # Errors
    /// The errors of the operation.
    pub async fn perform(&self, operation: impl Into<Op>) -> Result<OpResponse> {
        match operation.into() {
            Op::Get(get) => get.bound(self).await.map(OpResponse::Get),
            Op::Put(put) => put.bound(self).await.map(OpResponse::Put),
            Op::Delete(delete) => delete.bound(self).await.map(OpResponse::Delete),
            Op::Txn(txn) => txn.bound(self).await.map(OpResponse::Txn),
        }
    }

    async fn send_compact(self, revision: i64, physical: bool) -> Result<CompactResponse> {
        self.connection.call(method::COMPACT, &CompactionRequest { revision, physical }).await
    }

    /// Adds the namespace's prefix to a key range.
    fn enter(&self, key: &mut Bytes, end: &mut Bytes) {
        if let Some(prefix) = &self.namespace {
            namespace::enter(prefix, key, end);
        }
    }

    fn enter_operation(&self, operation: &mut RequestOp) {
        if let Some(prefix) = &self.namespace {
            namespace::enter_operation(prefix, operation);
        }
    }

    fn leave(&self, kv: &mut kvorum_api::mvccpb::KeyValue) {
        if let Some(prefix) = &self.namespace {
            namespace::leave(prefix, kv);
        }
    }

    fn leave_all(&self, kvs: &mut [kvorum_api::mvccpb::KeyValue]) {
        if self.namespace.is_some() {
            kvs.iter_mut().for_each(|kv| self.leave(kv));
        }
    }

    fn leave_operation(&self, response: &mut ResponseOp) {
        if let Some(prefix) = &self.namespace {
            namespace::leave_operation(prefix, response);
        }
    }
}

//! Transactions: conditions ([`Compare`]), operations ([`Op`]), and their answers.

use std::future::IntoFuture;

use kvorum_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_api::etcdserverpb::{self as pb, RequestOp, ResponseOp, TxnRequest, request_op, response_op};

use super::{Delete, Get, Kv, Put};
use crate::error::{Error, Result};
use crate::keys::{self, IntoBytes};
use crate::method;
use crate::response::{DeleteResponse, GetResponse, Header, LeaseId, PutResponse, ResponseHeader};
use crate::transport::BoxFuture;

/// A condition of a transaction on one key, or on every key of a range. Start with the property to compare.
///
/// ```
/// use kvorum_client::Compare;
///
/// let absent = Compare::version("key").equals(0);
/// let unchanged = Compare::mod_revision("key").equals(17);
/// let all_recent = Compare::create_revision("dir/").greater_than(100).prefix();
/// # let _ = (absent, unchanged, all_recent);
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct Compare(pb::Compare);

/// A key and the property to compare; a method such as [`Self::equals`] turns it into a [`Compare`].
#[derive(Clone, Debug)]
#[must_use]
pub struct CompareWith<T> {
    key: bytes::Bytes,
    target: CompareTarget,
    union: fn(T) -> TargetUnion,
}

impl Compare {
    /// Compares how often the key was written since its creation; 0 if the key does not exist.
    pub fn version(key: impl IntoBytes) -> CompareWith<i64> {
        CompareWith { key: key.into_bytes(), target: CompareTarget::Version, union: TargetUnion::Version }
    }

    /// Compares the revision of the key's creation; 0 if the key does not exist.
    pub fn create_revision(key: impl IntoBytes) -> CompareWith<i64> {
        CompareWith { key: key.into_bytes(), target: CompareTarget::Create, union: TargetUnion::CreateRevision }
    }

    /// Compares the revision of the key's last change; 0 if the key does not exist.
    pub fn mod_revision(key: impl IntoBytes) -> CompareWith<i64> {
        CompareWith { key: key.into_bytes(), target: CompareTarget::Mod, union: TargetUnion::ModRevision }
    }

    /// Compares the lease that the key is attached to; 0 for none.
    pub fn lease(key: impl IntoBytes) -> CompareWith<i64> {
        CompareWith { key: key.into_bytes(), target: CompareTarget::Lease, union: TargetUnion::Lease }
    }

    /// Compares the value. If the key does not exist, the condition never holds.
    pub fn value<V: IntoBytes>(key: impl IntoBytes) -> CompareWith<V> {
        CompareWith {
            key: key.into_bytes(),
            target: CompareTarget::Value,
            union: |value: V| TargetUnion::Value(value.into_bytes()),
        }
    }

    /// Holds if the key exists.
    pub fn exists(key: impl IntoBytes) -> Self {
        Self::version(key).greater_than(0)
    }

    /// Holds if the key does not exist.
    pub fn is_missing(key: impl IntoBytes) -> Self {
        Self::version(key).equals(0)
    }

    /// Applies the condition to all keys with this prefix: it must hold for each. If there are none, it is checked as
    /// for a missing key.
    #[must_use]
    pub fn prefix(mut self) -> Self {
        keys::make_prefix(&mut self.0.key, &mut self.0.range_end);
        self
    }

    /// Applies the condition to all keys from this one up to, but not including, `end`: it must hold for each. If there
    /// are none, it is checked as for a missing key.
    #[must_use]
    pub fn to(mut self, end: impl IntoBytes) -> Self {
        self.0.range_end = end.into_bytes();
        self
    }
}

/// Lets [`Txn::when`] accept a single condition without a list.
impl IntoIterator for Compare {
    type Item = Self;
    type IntoIter = std::iter::Once<Self>;

    fn into_iter(self) -> Self::IntoIter {
        std::iter::once(self)
    }
}

impl<T> CompareWith<T> {
    fn with(self, result: CompareResult, value: T) -> Compare {
        Compare(pb::Compare {
            result: result.into(),
            target: self.target.into(),
            key: self.key,
            range_end: bytes::Bytes::new(),
            target_union: Some((self.union)(value)),
        })
    }

    /// Holds if the property equals `value`.
    pub fn equals(self, value: T) -> Compare {
        self.with(CompareResult::Equal, value)
    }

    /// Holds if the property differs from `value`.
    pub fn differs_from(self, value: T) -> Compare {
        self.with(CompareResult::NotEqual, value)
    }

    /// Holds if the property is greater than `value`.
    pub fn greater_than(self, value: T) -> Compare {
        self.with(CompareResult::Greater, value)
    }

    /// Holds if the property is less than `value`.
    pub fn less_than(self, value: T) -> Compare {
        self.with(CompareResult::Less, value)
    }
}

/// An operation of a transaction.
#[derive(Clone, Debug)]
pub enum Op {
    /// Reads keys.
    Get(Get),
    /// Writes a key.
    Put(Put),
    /// Deletes keys.
    Delete(Delete),
    /// A nested transaction.
    Txn(Txn),
}

impl<B> From<Get<B>> for Op {
    fn from(get: Get<B>) -> Self {
        Self::Get(Get { request: get.request, owner: () })
    }
}

impl<B> From<Put<B>> for Op {
    fn from(put: Put<B>) -> Self {
        Self::Put(put.unbound())
    }
}

impl<B> From<Delete<B>> for Op {
    fn from(delete: Delete<B>) -> Self {
        Self::Delete(delete.unbound())
    }
}

impl<B> From<Txn<B>> for Op {
    fn from(txn: Txn<B>) -> Self {
        Self::Txn(Txn { request: txn.request, owner: () })
    }
}

impl From<Op> for RequestOp {
    fn from(operation: Op) -> Self {
        let request = match operation {
            Op::Get(get) => request_op::Request::RequestRange(get.request),
            Op::Put(put) => request_op::Request::RequestPut(put.request),
            Op::Delete(delete) => request_op::Request::RequestDeleteRange(delete.request),
            Op::Txn(txn) => request_op::Request::RequestTxn(txn.request),
        };
        Self { request: Some(request) }
    }
}

/// The arguments of [`Txn::then`] and [`Txn::otherwise`]: one operation, a tuple of up to eight, an array or a vector.
pub trait IntoOps {
    /// The operations in order.
    fn into_ops(self) -> Vec<Op>;
}

macro_rules! single_into_ops {
    ($($type:ident),*) => {
        $(impl<B> IntoOps for $type<B> {
            fn into_ops(self) -> Vec<Op> {
                vec![self.into()]
            }
        })*
    };
}

single_into_ops!(Get, Put, Delete, Txn);

impl IntoOps for Op {
    fn into_ops(self) -> Vec<Op> {
        vec![self]
    }
}

impl<T: Into<Op>> IntoOps for Vec<T> {
    fn into_ops(self) -> Vec<Op> {
        self.into_iter().map(Into::into).collect()
    }
}

impl<T: Into<Op>, const N: usize> IntoOps for [T; N] {
    fn into_ops(self) -> Vec<Op> {
        self.into_iter().map(Into::into).collect()
    }
}

macro_rules! tuple_into_ops {
    ($(($($name:ident)*))*) => {
        $(impl<$($name: Into<Op>),*> IntoOps for ($($name,)*) {
            #[allow(non_snake_case)]
            fn into_ops(self) -> Vec<Op> {
                let ($($name,)*) = self;
                vec![$($name.into()),*]
            }
        })*
    };
}

tuple_into_ops!((A)(A B)(A B C)(A B C D)(A B C D E)(A B C D E F)(A B C D E F G)(A B C D E F G H));

/// A transaction: if all conditions hold, one list of operations is executed, otherwise another. This is atomic, at a
/// single revision. `.await` sends the transaction if it was created by [`Kv::txn`]. Transactions can be nested.
///
/// A transaction that writes is retried only if it was certainly not executed: a second execution would see the writes
/// of the first.
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is awaited"]
pub struct Txn<B = ()> {
    request: TxnRequest,
    owner: B,
}

impl Txn {
    /// A transaction that is not bound to a client, to be nested in another.
    pub fn new() -> Self {
        Self { request: TxnRequest::default(), owner: () }
    }
}

impl Default for Txn {
    fn default() -> Self {
        Self::new()
    }
}

impl<B> Txn<B> {
    pub(crate) fn bound(self, kv: &Kv) -> Txn<Kv> {
        Txn { request: self.request, owner: kv.clone() }
    }

    /// Adds one condition, or an array or vector of them. All must hold; without any condition, the transaction
    /// succeeds.
    pub fn when(mut self, compares: impl IntoIterator<Item = Compare>) -> Self {
        self.request.compare.extend(compares.into_iter().map(|compare| compare.0));
        self
    }

    /// Adds operations to execute if all conditions hold.
    pub fn then(mut self, operations: impl IntoOps) -> Self {
        self.request.success.extend(operations.into_ops().into_iter().map(RequestOp::from));
        self
    }

    /// Adds operations to execute if some condition does not hold.
    pub fn otherwise(mut self, operations: impl IntoOps) -> Self {
        self.request.failure.extend(operations.into_ops().into_iter().map(RequestOp::from));
        self
    }
}

impl IntoFuture for Txn<Kv> {
    type Output = Result<TxnResponse>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let kv = self.owner;
            let mut operation = RequestOp { request: Some(request_op::Request::RequestTxn(self.request)) };
            kv.enter_operation(&mut operation);
            let Some(request_op::Request::RequestTxn(request)) = operation.request else {
                return Err(Error::configuration("the request is no transaction"));
            };

            let mut response: pb::TxnResponse = if request.success.iter().chain(&request.failure).all(is_read) {
                kv.send_read(&request).await?
            } else {
                kv.connection.call(method::TXN, &request).await?
            };

            kv.observe(response.header);
            response.responses.iter_mut().for_each(|response| kv.leave_operation(response));
            TxnResponse::from_message(response)
        })
    }
}

fn is_read(operation: &RequestOp) -> bool {
    match &operation.request {
        Some(request_op::Request::RequestRange(_)) => true,
        Some(request_op::Request::RequestTxn(txn)) => txn.success.iter().chain(&txn.failure).all(is_read),
        _ => false,
    }
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct TxnResponse {
    /// Cluster, member, revision and raft term.
    pub header: ResponseHeader,
    /// Whether all conditions held.
    pub succeeded: bool,
    /// The answers to the operations that were executed, in order.
    pub responses: Vec<OpResponse>,
}

impl Header for TxnResponse {
    fn header(&self) -> ResponseHeader {
        self.header
    }
}

/// The answer to one operation.
#[derive(Clone, Debug, PartialEq)]
pub enum OpResponse {
    /// The answer to [`Op::Get`].
    Get(GetResponse),
    /// The answer to [`Op::Put`].
    Put(PutResponse),
    /// The answer to [`Op::Delete`].
    Delete(DeleteResponse),
    /// The answer to [`Op::Txn`].
    Txn(TxnResponse),
}

impl OpResponse {
    /// The answer to a get.
    #[must_use]
    pub fn into_get(self) -> Option<GetResponse> {
        if let Self::Get(response) = self { Some(response) } else { None }
    }

    /// The answer to a put.
    #[must_use]
    pub fn into_put(self) -> Option<PutResponse> {
        if let Self::Put(response) = self { Some(response) } else { None }
    }

    /// The answer to a deletion.
    #[must_use]
    pub fn into_delete(self) -> Option<DeleteResponse> {
        if let Self::Delete(response) = self { Some(response) } else { None }
    }

    /// The answer to a nested transaction.
    #[must_use]
    pub fn into_txn(self) -> Option<TxnResponse> {
        if let Self::Txn(response) = self { Some(response) } else { None }
    }
}

impl TxnResponse {
    fn from_message(message: pb::TxnResponse) -> Result<Self> {
        let responses = message.responses.into_iter().map(|ResponseOp { response }| {
            Ok(match response {
                Some(response_op::Response::ResponseRange(response)) => OpResponse::Get(response),
                Some(response_op::Response::ResponsePut(response)) => OpResponse::Put(response),
                Some(response_op::Response::ResponseDeleteRange(response)) => OpResponse::Delete(response),
                Some(response_op::Response::ResponseTxn(response)) => OpResponse::Txn(Self::from_message(response)?),
                None => {
                    return Err(Error::protocol(
                        "the answer to a transaction lacks the answer to one of its operations",
                    ));
                }
            })
        });
        Ok(Self {
            header: message.header.unwrap_or_default(),
            succeeded: message.succeeded,
            responses: responses.collect::<Result<_>>()?,
        })
    }
}

impl CompareWith<i64> {
    /// Holds if the key is attached to this lease; 0 means no lease.
    pub fn is_lease(self, lease: impl Into<LeaseId>) -> Compare {
        self.equals(lease.into().0)
    }
}

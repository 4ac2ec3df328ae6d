//! Unary gRPC calls as values, so that a part can list them in a table. Each states what its replies must contain.

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvorum_api::GrpcMethod;
use kvorum_api::etcdserverpb::response_op::Response;
use kvorum_api::etcdserverpb::{self as pb, request_op};
use kvorum_api::ranges::prefix_end;
use kvorum_testkit::client::put_op;
use prost::Message;

use crate::streams::Channel;
use crate::wire;

/// The calls in flight of a busy client.
pub const BUSY: u64 = 50;
/// The operations of a large transaction. `--max-txn-ops` allows 128.
pub const TXN_OPERATIONS: u64 = 100;

pub struct Calls {
    method: GrpcMethod,
    bodies: Vec<Bytes>,
    in_flight: usize,
    items: u64,
}

impl Calls {
    /// One call after the other, each with a reply of one item.
    pub fn each(method: GrpcMethod, requests: impl IntoIterator<Item = impl Message>) -> Self {
        Self { method, bodies: requests.into_iter().map(|each| wire::frame(&each)).collect(), in_flight: 1, items: 1 }
    }

    pub fn one(method: GrpcMethod, request: impl Message) -> Self {
        Self::each(method, [request])
    }

    pub fn txn(operations: impl IntoIterator<Item = pb::RequestOp>) -> Self {
        let request = txn(operations);
        let items = request.success.len() as u64;
        Self::one(GrpcMethod::Txn, request).returning(items)
    }

    /// Full transactions with `count` operations in all.
    pub fn batches(count: u64, operation: impl Fn(u64) -> pb::RequestOp) -> Self {
        let batch = |first| txn((first..first + TXN_OPERATIONS).map(&operation));
        Self::each(GrpcMethod::Txn, (0..count).step_by(TXN_OPERATIONS as usize).map(batch)).returning(TXN_OPERATIONS)
    }

    pub fn fill(count: u64, put: impl Fn(u64) -> pb::PutRequest) -> Self {
        Self::batches(count, |number| put_op(put(number)))
    }

    /// Each reply must have this many items: keys that were read or changed, or entries of a list.
    pub fn returning(self, items: u64) -> Self {
        Self { items, ..self }
    }

    /// With [`BUSY`] calls in flight.
    pub fn concurrent(self) -> Self {
        Self { in_flight: BUSY as usize, ..self }
    }

    pub fn times(self, times: usize) -> Self {
        Self { bodies: vec![self.bodies; times].concat(), ..self }
    }

    pub fn count(&self) -> u64 {
        self.bodies.len() as u64
    }

    pub async fn send(&self, channel: &Channel) -> Result<(), String> {
        for bodies in self.bodies.chunks(self.in_flight) {
            let replies = try_join_all(bodies.iter().map(|body| channel.call(self.method.path(), body.clone())));
            for (body, reply) in bodies.iter().zip(replies.await?) {
                expect_items(count_items(self.method, body.slice(wire::HEAD_BYTES..), reply)?, self.items)?;
            }
        }
        Ok(())
    }
}

pub fn prefix(prefix: &str) -> pb::RangeRequest {
    let range_end = prefix_end(prefix.as_bytes()).into();
    pb::RangeRequest { key: prefix.to_owned().into(), range_end, ..Default::default() }
}

pub fn delete(range: pb::RangeRequest, prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: range.key, range_end: range.range_end, prev_kv }
}

pub fn txn(operations: impl IntoIterator<Item = pb::RequestOp>) -> pb::TxnRequest {
    pb::TxnRequest { success: operations.into_iter().collect(), ..Default::default() }
}

pub fn range_op(range: pb::RangeRequest) -> pb::RequestOp {
    pb::RequestOp { request: Some(request_op::Request::RequestRange(range)) }
}

pub fn decode<Decoded: Message + Default>(message: Bytes) -> Result<Decoded, String> {
    Decoded::decode(message).map_err(|error| error.to_string())
}

pub fn expect_items(found: u64, expected: u64) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("the reply has {found} items instead of {expected}")) }
}

fn count_items(method: GrpcMethod, request: Bytes, reply: Bytes) -> Result<u64, String> {
    Ok(match method {
        GrpcMethod::Range if decode::<pb::RangeRequest>(request)?.count_only => {
            decode::<pb::RangeResponse>(reply)?.count as usize
        }
        GrpcMethod::Range => count_keys(&Response::ResponseRange(decode(reply)?)),
        GrpcMethod::DeleteRange => count_keys(&Response::ResponseDeleteRange(decode(reply)?)),
        GrpcMethod::Txn => count_keys(&Response::ResponseTxn(decode(reply)?)),
        GrpcMethod::LeaseLeases => decode::<pb::LeaseLeasesResponse>(reply)?.leases.len(),
        GrpcMethod::LeaseTimeToLive => match decode::<pb::LeaseTimeToLiveResponse>(reply)? {
            lease if lease.ttl > 0 => lease.keys.len(),
            _ => return Err("the lease does not exist".to_owned()),
        },
        GrpcMethod::RoleList => decode::<pb::AuthRoleListResponse>(reply)?.roles.len(),
        GrpcMethod::RoleGet => decode::<pb::AuthRoleGetResponse>(reply)?.perm.len(),
        GrpcMethod::UserList => decode::<pb::AuthUserListResponse>(reply)?.users.len(),
        GrpcMethod::UserGet => decode::<pb::AuthUserGetResponse>(reply)?.roles.len(),
        GrpcMethod::MemberList => decode::<pb::MemberListResponse>(reply)?.members.len(),
        _ => 1,
    } as u64)
}

fn count_keys(response: &Response) -> usize {
    match response {
        Response::ResponseRange(range) => range.kvs.len(),
        Response::ResponsePut(_) => 1,
        Response::ResponseDeleteRange(delete) => delete.deleted as usize,
        Response::ResponseTxn(txn) => txn.responses.iter().flat_map(|each| &each.response).map(count_keys).sum(),
    }
}

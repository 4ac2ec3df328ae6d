//! Writes beside etcd's leasing clients (`--experimental-leasing-prefix`). Such a client answers reads of a key by
//! itself while it owns the key: as long as the key PREFIX + key exists. Before anybody else writes the key, the owner
//! must be asked to give it up, and must have done so.
//!
//! This proxy never owns a key. The cluster answers its linearizable reads, so they are never old.

use bytes::Bytes;
use kvorum_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::response_op::Response;
use kvorum_api::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse};
use kvorum_api::mvccpb::KeyValue;
use kvorum_client::namespace;
use prost::Message;

use crate::cache::Keys;

/// The value of an owner's key that asks the owner to give up the key.
const REVOKE: &[u8] = b"REVOKE";

/// The outcome of a guarded write.
pub enum Guarded {
    /// The encoded reply to the write.
    Written(Bytes),
    /// Nothing was written: these keys say that others own what it writes.
    Owned(Vec<KeyValue>),
}

/// The keys below which leasing clients record what they own.
pub struct Ownership {
    prefix: Bytes,
}

impl Ownership {
    /// `None` without a prefix.
    pub fn new(prefix: Bytes) -> Option<Self> {
        (!prefix.is_empty()).then_some(Self { prefix })
    }

    /// The transaction that makes a write if nobody owns the keys that it writes, and otherwise reads who does.
    pub fn guard(&self, write: Request, written: &[Keys]) -> TxnRequest {
        let owners = || {
            written.iter().cloned().map(|Keys { mut key, end: mut range_end }| {
                namespace::enter(&self.prefix, &mut key, &mut range_end);
                (key, range_end)
            })
        };
        let is_absent =
            |(key, range_end)| compare(key, range_end, CompareTarget::Create, TargetUnion::CreateRevision(0));
        let read = |(key, range_end)| {
            operation(Request::RequestRange(RangeRequest { key, range_end, ..RangeRequest::default() }))
        };
        TxnRequest {
            compare: owners().map(is_absent).collect(),
            success: vec![operation(write)],
            failure: owners().map(read).collect(),
        }
    }
}

/// Interprets the reply to [`Ownership::guard`].
pub fn outcome(reply: TxnResponse) -> Guarded {
    let TxnResponse { header, succeeded, responses } = reply;
    let responses = responses.into_iter().filter_map(|response| response.response);
    if !succeeded {
        let owners = responses.flat_map(|response| match response {
            Response::ResponseRange(range) => range.kvs,
            _ => Vec::new(),
        });
        return Guarded::Owned(owners.collect());
    }
    let mut reply = Bytes::new();
    for response in responses {
        // Replies within a transaction have only a part of the header.
        reply = match response {
            Response::ResponsePut(mut put) => {
                put.header = header;
                put.encode_to_vec().into()
            }
            Response::ResponseDeleteRange(mut delete) => {
                delete.header = header;
                delete.encode_to_vec().into()
            }
            Response::ResponseTxn(mut txn) => {
                txn.header = header;
                txn.encode_to_vec().into()
            }
            Response::ResponseRange(_) => continue,
        };
    }
    Guarded::Written(reply)
}

/// The transaction that asks an owner to give up its key; `None` if it was asked already.
pub fn revoke(owner: KeyValue) -> Option<TxnRequest> {
    if owner.value == REVOKE {
        return None;
    }
    let KeyValue { key, mod_revision, .. } = owner;
    // The owner compares the lease with its own.
    let put = PutRequest { key: key.clone(), value: REVOKE.into(), ignore_lease: true, ..PutRequest::default() };
    Some(TxnRequest {
        compare: vec![compare(key, Bytes::new(), CompareTarget::Mod, TargetUnion::ModRevision(mod_revision))],
        success: vec![operation(Request::RequestPut(put))],
        failure: Vec::new(),
    })
}

fn compare(key: Bytes, range_end: Bytes, target: CompareTarget, value: TargetUnion) -> Compare {
    Compare { result: CompareResult::Equal.into(), target: target.into(), key, range_end, target_union: Some(value) }
}

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

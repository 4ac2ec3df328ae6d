//! What a call does, under the names that etcd's spans have: `put` with its `key`, and so on.

use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvorum_api::fields::bytes_field;
use kvorum_store::is_read_only;
use opentelemetry::KeyValue;
use prost::Message;

use super::TracedCall;
use kvorum_api::GrpcMethod;

pub struct Operation {
    pub name: &'static str,
    pub attributes: Vec<KeyValue>,
}

/// The name of a method's operation; `None` if spans do not describe it.
pub fn name(method: GrpcMethod) -> Option<&'static str> {
    Some(match method {
        GrpcMethod::Range => "range",
        GrpcMethod::Put => "put",
        GrpcMethod::DeleteRange => "delete_range",
        GrpcMethod::Txn => "txn",
        GrpcMethod::Compact => "compact",
        GrpcMethod::LeaseGrant => "lease_grant",
        GrpcMethod::LeaseRevoke => "lease_revoke",
        _ => return None,
    })
}

impl Operation {
    /// Describes the call's request. Of a long one, only the keys are known.
    pub fn of(call: &TracedCall) -> Option<Self> {
        let method = call.trace.method;
        let name = name(method)?;
        let request = &call.request[..];
        let key = |attribute, field| text(attribute, bytes_field(request, field).unwrap_or_default());
        let mut attributes = match method {
            GrpcMethod::Put => vec![key("key", 1)],
            GrpcMethod::Range | GrpcMethod::DeleteRange => vec![key("range_begin", 1), key("range_end", 2)],
            _ => Vec::new(),
        };
        if request.len() == call.request_bytes {
            // The member has answered a malformed request, too.
            attributes.extend(details(method, request).unwrap_or_default());
        }
        Some(Self { name, attributes })
    }
}

fn details(method: GrpcMethod, request: &[u8]) -> Option<Vec<KeyValue>> {
    Some(match method {
        GrpcMethod::Range => {
            let range = RangeRequest::decode(request).ok()?;
            vec![
                KeyValue::new("rev", range.revision),
                KeyValue::new("limit", range.limit),
                KeyValue::new("count_only", range.count_only),
                KeyValue::new("keys_only", range.keys_only),
            ]
        }
        GrpcMethod::Txn => of_txn(&TxnRequest::decode(request).ok()?),
        GrpcMethod::Compact => {
            let compaction = CompactionRequest::decode(request).ok()?;
            vec![KeyValue::new("is_physical", compaction.physical), KeyValue::new("rev", compaction.revision)]
        }
        GrpcMethod::LeaseGrant => {
            let lease = LeaseGrantRequest::decode(request).ok()?;
            vec![KeyValue::new("id", lease.id), KeyValue::new("ttl", lease.ttl)]
        }
        GrpcMethod::LeaseRevoke => vec![KeyValue::new("id", LeaseRevokeRequest::decode(request).ok()?.id)],
        _ => Vec::new(),
    })
}

fn of_txn(txn: &TxnRequest) -> Vec<KeyValue> {
    let compared = txn.compare.iter().map(|compare| &compare.key[..]).find(|key| !key.is_empty());
    let operations = || txn.success.iter().map(describe);
    let count = |length: usize| i64::try_from(length).unwrap_or(i64::MAX);
    vec![
        text("compare_first_key", compared.unwrap_or_default()),
        text("success_first_key", operations().map(|(_, key, _)| key).find(|key| !key.is_empty()).unwrap_or_default()),
        KeyValue::new("success_first_type", operations().next().map_or("", |(kind, ..)| kind)),
        KeyValue::new("success_first_lease", operations().find_map(|(.., lease)| lease).unwrap_or(-1)),
        KeyValue::new("compare_len", count(txn.compare.len())),
        KeyValue::new("success_len", count(txn.success.len())),
        KeyValue::new("failure_len", count(txn.failure.len())),
        KeyValue::new("read_only", is_read_only(txn)),
    ]
}

/// Kind, key and lease of an operation; only puts have a lease.
fn describe(operation: &RequestOp) -> (&'static str, &[u8], Option<i64>) {
    match &operation.request {
        Some(Request::RequestPut(put)) => ("put", &put.key, Some(put.lease)),
        Some(Request::RequestRange(range)) => ("range", &range.key, None),
        Some(Request::RequestDeleteRange(delete)) => ("delete_range", &delete.key, None),
        Some(Request::RequestTxn(_)) => ("txn", &[], None),
        None => ("", &[], None),
    }
}

fn text(attribute: &'static str, value: &[u8]) -> KeyValue {
    KeyValue::new(attribute, String::from_utf8_lossy(value).into_owned())
}

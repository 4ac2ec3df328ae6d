//! The KV service: ranges are answered from memory on the connection thread, all writes go through the log.

pub mod log_entry;
pub mod pending_reply;
pub mod range_reply;

use std::rc::Rc;

use bytes::Bytes;
use kvorum_api::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use kvorum_api::{EtcdError, GrpcMethod};
use kvorum_store::{
    Access, DecodeError, RequestKind, check_delete_range, check_put, check_range, check_txn, decode_txn, is_read_only,
    is_serializable_txn, put_cost, txn_cost,
};
use kvorum_telemetry::metrics::RequestType;

use crate::front::transport::call::Call;
use crate::front::transport::grpc::{Responder, decode, malformed};
use crate::front::worker::{CallMeta, Worker};
use log_entry::{COMPACTION_TAG, DELETE_RANGE_TAG, PUT_TAG, TXN_TAG, canonical, canonical_txn, wrap};
use pending_reply::ReplyOwner;
use range_reply::begin_range;

pub fn range(worker: &Rc<Worker>, call: Call, message: Bytes, mut respond: Responder) {
    let request: RangeRequest = match decode(&message) {
        Ok(request) => request,
        Err(status) => return worker.finish(call.method, respond, Err(status)),
    };
    if worker.core.status.is_learner() && !request.serializable {
        return worker.finish(call.method, respond, Err(EtcdError::NotSupportedForLearner.into()));
    }
    if let Err(error) = check_range(&request) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    respond.measure_as(RequestType::Kind(RequestKind::Range));
    if request.serializable {
        return begin_range(worker, call, &request, respond);
    }
    worker.linearize(call.deadline, move |worker, waited, confirmed| {
        respond.note_confirmation(waited);
        match confirmed {
            Ok(()) => begin_range(worker, call, &request, respond),
            Err(status) => worker.finish(call.method, respond, Err(status)),
        }
    });
}

pub fn put(worker: &Rc<Worker>, call: Call, message: Bytes, respond: Responder) {
    let request: PutRequest = match decode(&message) {
        Ok(request) => request,
        Err(status) => return worker.finish(call.method, respond, Err(status)),
    };
    if let Err(error) = check_put(&request) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    let cost = put_cost(&request);
    if !worker.core.has_room(cost) {
        let permitted = worker.check_keys(&call, Access::Write, &request.key, &[]);
        return refuse_for_space(worker, call, cost, permitted, respond);
    }
    propose(worker, call, PUT_TAG, &canonical(&request, message), respond, false);
}

pub fn delete_range(worker: &Rc<Worker>, call: Call, message: Bytes, respond: Responder) {
    let request: DeleteRangeRequest = match decode(&message) {
        Ok(request) => request,
        Err(status) => return worker.finish(call.method, respond, Err(status)),
    };
    match check_delete_range(&request) {
        Ok(()) => propose(worker, call, DELETE_RANGE_TAG, &canonical(&request, message), respond, false),
        Err(error) => worker.finish(call.method, respond, Err(error.into())),
    }
}

pub fn txn(worker: &Rc<Worker>, call: Call, message: Bytes, mut respond: Responder) {
    let request: TxnRequest = match decode_txn(&message) {
        Ok(request) => request,
        // etcd counts each nesting level as an operation.
        Err(DecodeError::NestedTooDeeply) => {
            return worker.finish(call.method, respond, Err(EtcdError::TooManyOps.into()));
        }
        Err(DecodeError::Malformed(error)) => return worker.finish(call.method, respond, Err(malformed(&error))),
    };
    if let Err(error) = check_txn(&request, worker.core.config.max_txn_ops) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    if !is_read_only(&request) {
        let cost = txn_cost(&request);
        if !worker.core.has_room(cost) {
            let permitted = check_txn_permission(worker, &call, &request);
            return refuse_for_space(worker, call, cost, permitted, respond);
        }
        return propose(worker, call, TXN_TAG, &canonical_txn(&request, &message), respond, false);
    }
    respond.measure_as(RequestType::ReadOnlyTxn);
    if is_serializable_txn(&request) {
        return begin_read_only_txn(worker, call, request, respond);
    }
    worker.linearize(call.deadline, move |worker, waited, confirmed| {
        respond.note_confirmation(waited);
        match confirmed {
            Ok(()) => begin_read_only_txn(worker, call, request, respond),
            Err(status) => worker.finish(call.method, respond, Err(status)),
        }
    });
}

fn check_txn_permission(worker: &Worker, call: &Call, request: &TxnRequest) -> Result<(), EtcdError> {
    worker.auth().map_or(Ok(()), |auth| worker.reader.check_txn_permission(&auth, call.caller(), request))
}

fn begin_read_only_txn(worker: &Rc<Worker>, call: Call, request: TxnRequest, respond: Responder) {
    if let Err(error) = check_txn_permission(worker, &call, &request) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    let pending = worker.reader.read_only_txn(request);
    pending_reply::answer(worker, ReplyOwner::ReadOnly(call), pending, respond);
}

pub fn compact(worker: &Rc<Worker>, call: Call, message: Bytes, respond: Responder) {
    match decode::<CompactionRequest>(&message) {
        Ok(request) => {
            propose(worker, call, COMPACTION_TAG, &canonical(&request, message), respond, request.physical);
        }
        Err(status) => worker.finish(call.method, respond, Err(status)),
    }
}

/// Wraps an encoded request in an `InternalRaftRequest` and proposes it.
fn propose(worker: &Rc<Worker>, call: Call, tag: u8, message: &Bytes, respond: Responder, physical: bool) {
    let id = worker.core.ids.next_id();
    let kind = match call.method {
        GrpcMethod::Put => RequestKind::Put,
        GrpcMethod::DeleteRange => RequestKind::DeleteRange,
        GrpcMethod::Compact => RequestKind::Compaction,
        _ => RequestKind::Txn,
    };
    let meta = CallMeta { method: call.method, request_type: RequestType::Kind(kind), deadline: call.deadline };
    let data = wrap(tag, message, id, call.identity.as_ref());
    worker.propose(id, data, respond, &meta, physical);
}

/// Refuses a request that exceeds the quota, after raising the NOSPACE alarm for the cluster, as etcd does. A caller
/// without write permission gets the permission error instead and raises no alarm.
fn refuse_for_space(worker: &Rc<Worker>, call: Call, cost: u64, permitted: Result<(), EtcdError>, respond: Responder) {
    if let Err(error) = permitted {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    let worker = Rc::clone(worker);
    tokio::task::spawn_local(async move {
        raise_no_space(&worker.core, cost).await;
        worker.finish(call.method, respond, Err(EtcdError::NoSpace.into()));
    });
}

/// Proposes the NOSPACE alarm for this member, which has no space for a request of this cost.
pub(super) async fn raise_no_space(core: &crate::member::core::Core, cost: u64) {
    core.quota_alarm.note_refused(cost);
    if let Err(error) = core.propose(core.no_space_request()).await {
        tracing::warn!(error = %error, "failed to raise alarm");
    }
}

//! The Lease service: grants and revocations go through the log, renewals are answered by the leader's lease timers.

use std::future::poll_fn;
use std::rc::Rc;

use bytes::Bytes;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use kvorum_api::kvorumpb::{FirstLeaseKeysRequest, FirstLeaseKeysResponse, FirstLeasesResponse};
use kvorum_store::{Access, Reply, quota_cost};

use super::{Call, linearize};
use crate::front::grpc::{MessageReader, Responder, Status, decode, decode_streamed, frame_of};
use crate::front::worker::Worker;
use crate::limits::{FIRST_LEASE_KEYS_MAX, FIRST_LEASES_MAX};
use crate::member::activity::Load;
use crate::member::authentication::Identity;
use crate::member::leases::{renew, times};

pub async fn grant(worker: &Rc<Worker>, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let core = &worker.core;
    let mut grant: LeaseGrantRequest = decode(&message)?;
    while grant.id == 0 {
        let id = core.ids.next_lease_id();
        if worker.reader.lease(id).is_none() {
            grant.id = id;
        }
    }
    let request = InternalRaftRequest { lease_grant: Some(grant), ..InternalRaftRequest::default() };
    let cost = quota_cost(&request);
    if !core.has_room(cost) {
        super::kv::raise_no_space(core, cost).await;
        return Err(EtcdError::NoSpace.into());
    }
    let applied = core.propose_for(call.identity.as_ref(), request).await?;
    let Reply::LeaseGrant { id, ttl_seconds } = applied.reply else {
        unreachable!("a grant is answered with a grant");
    };
    Ok(frame_of(&LeaseGrantResponse {
        header: core.response_header(applied.revision),
        id,
        ttl: ttl_seconds,
        error: String::new(),
    }))
}

pub async fn revoke(worker: &Rc<Worker>, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let revoke: LeaseRevokeRequest = decode(&message)?;
    let request = InternalRaftRequest { lease_revoke: Some(revoke), ..InternalRaftRequest::default() };
    let applied = worker.core.propose_for(call.identity.as_ref(), request).await?;
    Ok(frame_of(&LeaseRevokeResponse { header: worker.core.response_header(applied.revision) }))
}

/// Returns the remaining TTL of a lease, and its keys if requested. A missing lease has TTL -1; this is not an error.
pub async fn time_to_live(worker: &Rc<Worker>, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let request: LeaseTimeToLiveRequest = decode(&message)?;
    let core = &worker.core;
    let found = times(core, &worker.resources.dialer, &request).await?;
    if let Some(found) = found.as_ref().filter(|found| !found.keys.is_empty())
        && worker.reader.auth_generation() != 0
    {
        // The answer may come from the leader, with keys and permissions that this member has not applied yet.
        linearize(core).await?;
        check_may_read(worker, call, &found.keys)?;
    }
    let missing = || LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..LeaseTimeToLiveResponse::default() };
    let response = found.unwrap_or_else(missing);
    // The header is always this member's own, even if the leader supplied the answer.
    Ok(frame_of(&LeaseTimeToLiveResponse { header: core.response_header(worker.reader.revision()), ..response }))
}

/// Returns an error unless the caller may read all keys of the lease (CVE-2023-32082).
fn check_may_read(worker: &Rc<Worker>, call: &Call, keys: &[Bytes]) -> Result<(), EtcdError> {
    let Some(auth) = worker.auth() else { return Ok(()) };
    if auth.check_admin(call.caller()).is_ok() {
        return Ok(());
    }
    keys.iter().try_for_each(|key| auth.check_keys(call.caller(), Access::Read, key, &[]))
}

/// Lists the leases that this member has applied, which may be out of date, as in etcd. The caller needs permission to
/// read the keys of all leases.
pub fn leases(worker: &Rc<Worker>, call: &Call) -> Result<Bytes, Status> {
    let leases = readable(worker, call, worker.reader.lease_ids())?;
    Ok(frame_of(&LeaseLeasesResponse { header: worker.core.response_header(worker.reader.revision()), leases }))
}

/// `Keys.FirstLeases`: the beginning of [`leases`], for the console.
pub async fn first_leases(worker: &Rc<Worker>, call: &Call) -> Result<Bytes, Status> {
    linearize(&worker.core).await?;
    let leases = readable(worker, call, worker.reader.first_lease_ids(FIRST_LEASES_MAX))?;
    let header = worker.core.response_header(worker.reader.revision());
    Ok(frame_of(&FirstLeasesResponse { header, leases, count: worker.reader.lease_count() as u64 }))
}

/// `Keys.FirstLeaseKeys`: the beginning of the keys of [`time_to_live`], for the console.
pub async fn first_keys(worker: &Rc<Worker>, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let FirstLeaseKeysRequest { lease } = decode(&message)?;
    linearize(&worker.core).await?;
    let (keys, count) = worker.reader.first_lease_keys(lease, FIRST_LEASE_KEYS_MAX);
    let keys: Vec<Bytes> = keys.into_iter().map(Bytes::from).collect();
    check_may_read(worker, call, &keys)?;
    let header = worker.core.response_header(worker.reader.revision());
    Ok(frame_of(&FirstLeaseKeysResponse { header, keys, count: count as u64 }))
}

/// These leases, if the caller may read all their keys.
fn readable(worker: &Rc<Worker>, call: &Call, ids: Vec<i64>) -> Result<Vec<LeaseStatus>, EtcdError> {
    if let Some(auth) = worker.auth() {
        for id in &ids {
            worker.reader.check_lease_permission(&auth, call.caller(), Access::Read, *id)?;
        }
    }
    Ok(ids.into_iter().map(|id| LeaseStatus { id }).collect())
}

/// Answers renewals in order until the client closes the stream.
pub async fn keep_alive(worker: &Rc<Worker>, call: &Call, mut messages: MessageReader, respond: Responder) {
    let Some(mut stream) = respond.stream() else { return };
    let mut stop = worker.core.lifecycle.watch_stop();
    loop {
        let message = tokio::select! {
            message = poll_fn(|context| messages.poll_message(context)) => message,
            () = super::deadline_reached(call.deadline) => return stream.finish(Err(Status::deadline_exceeded())),
            () = super::leader_lost(&worker.core, call) => return stream.finish(Err(EtcdError::NoLeader.into())),
            _ = stop.wait_for(|stopping| *stopping) => return stream.finish(Err(EtcdError::Stopped.into())),
        };
        let renewed = match message {
            None => return stream.finish(Ok(())),
            Some(Err(status)) => return stream.finish(Err(status)),
            Some(Ok(message)) => renew_for(worker, call, message).await,
        };
        match renewed {
            Ok(frame) => {
                if !stream.send(frame).await {
                    return;
                }
            }
            Err(status) => return stream.finish(Err(status)),
        }
    }
}

async fn renew_for(worker: &Rc<Worker>, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let received_bytes = message.len() as u64;
    let (request, identity) = if worker.reader.auth_generation() == 0 {
        (decode_streamed::<LeaseKeepAliveRequest>(message)?, None)
    } else {
        decode_permitted(worker, call, message).await?
    };
    // The header has the revision from before the renewal. A watch that starts there misses no delete that the lease's
    // expiry would have caused.
    let header = worker.core.response_header(worker.reader.revision());
    // For a missing lease, the TTL is 0.
    let ttl = renew(&worker.core, &worker.resources.dialer, request.id).await?.unwrap_or(0);
    let frame = frame_of(&LeaseKeepAliveResponse { header, id: request.id, ttl });
    worker.count_stream(call, identity.as_ref(), &Load { received_bytes, calls: 1, ..Load::sent(frame.len()) });
    Ok(frame)
}

/// Decodes a renewal and checks that the caller may write all keys of the lease. Checked at every renewal, because a
/// stream can outlive a permission.
async fn decode_permitted(
    worker: &Rc<Worker>,
    call: &Call,
    message: Bytes,
) -> Result<(LeaseKeepAliveRequest, Option<Identity>), Status> {
    let mut call = call.clone();
    let identity = worker.identify(&call.credentials).await?;
    worker.admit(&mut call, identity, &[])?;
    let request: LeaseKeepAliveRequest = decode_streamed(message)?;
    if let Some(auth) = worker.auth() {
        worker.reader.check_lease_permission(&auth, call.caller(), Access::Write, request.id)?;
    }
    Ok((request, call.identity))
}

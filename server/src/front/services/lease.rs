//! The Lease service: grants and revocations go through the log, renewals are answered by the leader's lease timers.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, ResponseHeader,
};
use kvorum_api::kvorumpb::{FirstLeaseKeysRequest, FirstLeaseKeysResponse, FirstLeasesResponse};
use kvorum_auth::Identity;
use kvorum_store::{Access, Reply, quota_cost};
use kvorum_telemetry::activity::Load;
use tokio::sync::SemaphorePermit;

use crate::front::thread::reads::linearize;
use crate::front::thread::streams::leader_lost;
use crate::front::transport::call::{Call, deadline_reached};
use crate::front::transport::grpc::{
    MessageReader, Responder, Status, StreamResponder, decode, decode_streamed, frame_of,
};
use crate::front::worker::Worker;
use crate::limits::{FIRST_LEASE_KEYS_MAX, FIRST_LEASES_MAX, RENEWALS_PER_GROUP, STREAM_RENEWALS_MAX};
use crate::member::leases::times;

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

/// Answers renewals in order until the client closes the stream. All that have arrived are renewed together: Go's client
/// sends those of all its leases on one stream, and cannot wait a round trip to the leader for each.
pub async fn keep_alive(worker: &Rc<Worker>, call: &Call, mut messages: MessageReader, respond: Responder) {
    let Some(mut stream) = respond.stream() else { return };
    let mut interrupted = pin!(interruption(worker, call));
    loop {
        let message = tokio::select! {
            message = poll_fn(|context| messages.poll_message(context)) => message,
            status = &mut interrupted => return stream.finish(Err(status)),
        };
        let mut batch = RenewalBatch::default();
        let end = batch.read(worker, call, message, &mut messages).await;
        // The header has the revision from before the renewal. A watch that starts there misses no delete that the lease's
        // expiry would have caused.
        let header = worker.core.response_header(worker.reader.revision());
        let renewed = tokio::select! {
            biased;
            renewed = worker.resources.renewer.renew(&batch.ids) => renewed.map_err(Status::from),
            status = &mut interrupted => Err(status),
        };
        let ttls = match renewed {
            Ok(ttls) => ttls,
            Err(status) => return stream.finish(Err(status)),
        };
        if !batch.answer(worker, call, header, &ttls, &mut stream).await {
            return;
        }
        if let Some(end) = end {
            return stream.finish(end);
        }
    }
}

/// Completes when a keep-alive stream must end, even if renewals wait: only then does its client try another member.
async fn interruption(worker: &Worker, call: &Call) -> Status {
    let mut stop = worker.core.lifecycle.watch_stop();
    tokio::select! {
        () = deadline_reached(call.deadline) => Status::deadline_exceeded(),
        () = leader_lost(&worker.core, call) => EtcdError::NoLeader.into(),
        _ = stop.wait_for(|stopping| *stopping) => EtcdError::Stopped.into(),
    }
}

/// Renewals of one stream that are answered together.
#[derive(Default)]
struct RenewalBatch<'a> {
    ids: Vec<i64>,
    received_bytes: u64,
    identity: Option<Identity>,
    groups: Vec<SemaphorePermit<'a>>,
}

impl<'a> RenewalBatch<'a> {
    /// Adds `next` and the messages that have arrived after it. Returns how the stream ends after them, if it does.
    async fn read(
        &mut self,
        worker: &'a Rc<Worker>,
        call: &Call,
        mut next: Option<Result<Bytes, Status>>,
        messages: &mut MessageReader,
    ) -> Option<Result<(), Status>> {
        loop {
            let Some(message) = next else { return Some(Ok(())) };
            if let Err(status) = self.add(worker, call, message).await {
                return Some(Err(status));
            }
            if self.ids.len() == STREAM_RENEWALS_MAX {
                return None;
            }
            if self.ids.len().is_multiple_of(RENEWALS_PER_GROUP) {
                self.groups.push(worker.renewal_groups.try_acquire().ok()?);
                tokio::task::yield_now().await;
            }
            match poll_fn(|context| Poll::Ready(messages.poll_message(context))).await {
                Poll::Ready(message) => next = message,
                Poll::Pending => return None,
            }
        }
    }

    async fn add(&mut self, worker: &Rc<Worker>, call: &Call, message: Result<Bytes, Status>) -> Result<(), Status> {
        let message = message?;
        self.received_bytes += message.len() as u64;
        let (request, identity) = if worker.reader.auth_generation() == 0 {
            (decode_streamed::<LeaseKeepAliveRequest>(message)?, None)
        } else {
            decode_permitted(worker, call, message).await?
        };
        self.ids.push(request.id);
        self.identity = identity;
        Ok(())
    }

    /// Returns false if the client has disconnected.
    async fn answer(
        self,
        worker: &Worker,
        call: &Call,
        header: Option<ResponseHeader>,
        ttls: &[i64],
        stream: &mut StreamResponder,
    ) -> bool {
        let received_bytes = self.received_bytes / self.ids.len().max(1) as u64;
        for (ids, ttls) in self.ids.chunks(RENEWALS_PER_GROUP).zip(ttls.chunks(RENEWALS_PER_GROUP)) {
            let mut frames = Vec::new();
            for (&id, &ttl) in ids.iter().zip(ttls) {
                let frame = frame_of(&LeaseKeepAliveResponse { header, id, ttl });
                worker.count_stream(
                    call,
                    self.identity.as_ref(),
                    &Load { received_bytes, calls: 1, ..Load::sent(frame.len()) },
                );
                frames.extend_from_slice(&frame);
            }
            if !stream.send_messages(frames.into(), ids.len()).await {
                return false;
            }
        }
        true
    }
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

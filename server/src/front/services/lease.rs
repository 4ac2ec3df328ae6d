//! The Lease service: grants and revocations go through the log, renewals are answered by the leader's lease timers.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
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
use kvorum_peer::Dialer;
use kvorum_store::{Access, Reply, quota_cost};
use kvorum_telemetry::activity::Load;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::front::thread::{CallContext, Callers, Replies, interruption, linearize, raise_no_space};
use crate::front::transport::{
    Call, MessageReader, Responder, Status, StreamResponder, decode, decode_streamed, frame_of,
};
use crate::limits::{FIRST_LEASE_KEYS_MAX, FIRST_LEASES_MAX, RENEWALS_PER_GROUP, STREAM_RENEWALS_MAX};
use crate::member::core::Core;
use crate::member::leases::{Renewer, times};

pub async fn grant(core: &Core, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let mut grant: LeaseGrantRequest = decode(&message)?;
    while grant.id == 0 {
        let id = core.ids.next_lease_id();
        if core.reader.lease(id).is_none() {
            grant.id = id;
        }
    }
    let request = InternalRaftRequest { lease_grant: Some(grant), ..InternalRaftRequest::default() };
    let cost = quota_cost(&request);
    if !core.has_room(cost) {
        raise_no_space(core, cost).await;
        return Err(EtcdError::NoSpace.into());
    }
    let applied = core.propose_for(call.identity.as_ref(), request).await?;
    let Reply::LeaseGrant { id, ttl_seconds } = applied.reply else {
        unreachable!("a grant is answered with a grant");
    };
    let header = core.response_header(applied.revision);
    Ok(frame_of(&LeaseGrantResponse { header, id, ttl: ttl_seconds, error: String::new() }))
}

pub async fn revoke(core: &Core, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let revoke: LeaseRevokeRequest = decode(&message)?;
    let request = InternalRaftRequest { lease_revoke: Some(revoke), ..InternalRaftRequest::default() };
    let applied = core.propose_for(call.identity.as_ref(), request).await?;
    Ok(frame_of(&LeaseRevokeResponse { header: core.response_header(applied.revision) }))
}

/// Returns the remaining TTL of a lease, and its keys if requested. A missing lease has TTL -1; this is not an error.
pub async fn time_to_live(
    core: &Core,
    callers: &Callers,
    dialer: &Dialer,
    call: &Call,
    message: Bytes,
) -> Result<Bytes, Status> {
    let request: LeaseTimeToLiveRequest = decode(&message)?;
    let found = times(core, dialer, &request).await?;
    if let Some(found) = found.as_ref().filter(|found| !found.keys.is_empty())
        && callers.are_checked()
    {
        // The answer may come from the leader, with keys and permissions that this member has not applied yet.
        linearize(core).await?;
        check_may_read(callers, call, &found.keys)?;
    }
    let missing = || LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..LeaseTimeToLiveResponse::default() };
    let response = found.unwrap_or_else(missing);
    // The header is always this member's own, even if the leader supplied the answer.
    Ok(frame_of(&LeaseTimeToLiveResponse { header: core.current_header(), ..response }))
}

/// Returns an error unless the caller may read all keys of the lease (CVE-2023-32082).
fn check_may_read(callers: &Callers, call: &Call, keys: &[Bytes]) -> Result<(), EtcdError> {
    let Some(auth) = callers.auth() else { return Ok(()) };
    if auth.check_admin(call.caller()).is_ok() {
        return Ok(());
    }
    keys.iter().try_for_each(|key| auth.check_keys(call.caller(), Access::Read, key, &[]))
}

/// Lists the leases that this member has applied, which may be out of date, as in etcd. The caller needs permission to
/// read the keys of all leases.
pub fn leases(core: &Core, callers: &Callers, call: &Call) -> Result<Bytes, Status> {
    let leases = readable(callers, call, core.reader.lease_ids())?;
    Ok(frame_of(&LeaseLeasesResponse { header: core.current_header(), leases }))
}

/// `Keys.FirstLeases`: the beginning of [`leases`], for the console.
pub async fn first_leases(core: &Core, callers: &Callers, call: &Call) -> Result<Bytes, Status> {
    linearize(core).await?;
    let leases = readable(callers, call, core.reader.first_lease_ids(FIRST_LEASES_MAX))?;
    let (header, count) = (core.current_header(), core.reader.lease_count() as u64);
    Ok(frame_of(&FirstLeasesResponse { header, leases, count }))
}

/// `Keys.FirstLeaseKeys`: the beginning of the keys of [`time_to_live`], for the console.
pub async fn first_keys(core: &Core, callers: &Callers, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let FirstLeaseKeysRequest { lease } = decode(&message)?;
    linearize(core).await?;
    let (keys, count) = core.reader.first_lease_keys(lease, FIRST_LEASE_KEYS_MAX);
    let keys: Vec<Bytes> = keys.into_iter().map(Bytes::from).collect();
    check_may_read(callers, call, &keys)?;
    Ok(frame_of(&FirstLeaseKeysResponse { header: core.current_header(), keys, count: count as u64 }))
}

/// These leases, if the caller may read all their keys.
fn readable(callers: &Callers, call: &Call, ids: Vec<i64>) -> Result<Vec<LeaseStatus>, EtcdError> {
    callers.check_leases(call, Access::Read, &ids)?;
    Ok(ids.into_iter().map(|id| LeaseStatus { id }).collect())
}

/// Serves keep-alive streams.
pub struct KeepAlive {
    pub context: Rc<CallContext>,
    pub renewer: Arc<Renewer>,
    /// Limits the renewals that the streams of this thread hold.
    pub groups: Semaphore,
}

impl KeepAlive {
    /// Answers renewals in order until the client closes the stream. All that have arrived are renewed together:
    /// Go's client sends those of all its leases on one stream, and cannot wait a round trip to the leader for each.
    pub async fn serve(&self, call: &Call, mut messages: MessageReader, respond: Responder) {
        let Some(mut stream) = respond.stream() else { return };
        let mut interrupted = pin!(interruption(&self.context.core, call));
        loop {
            let message = tokio::select! {
                message = poll_fn(|context| messages.poll_message(context)) => message,
                status = &mut interrupted => return stream.finish(Err(status)),
            };
            let mut batch = RenewalBatch::default();
            let end = batch.read(self, call, message, &mut messages).await;
            // The header has the revision from before the renewal. A watch that starts there misses no delete that
            // the lease's expiry would have caused.
            let header = self.context.core.current_header();
            let renewed = tokio::select! {
                biased;
                renewed = self.renewer.renew(&batch.ids) => renewed.map_err(Status::from),
                status = &mut interrupted => Err(status),
            };
            let ttls = match renewed {
                Ok(ttls) => ttls,
                Err(status) => return stream.finish(Err(status)),
            };
            if !batch.answer(&self.context.replies, call, header, &ttls, &mut stream).await {
                return;
            }
            if let Some(end) = end {
                return stream.finish(end);
            }
        }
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
        service: &'a KeepAlive,
        call: &Call,
        mut next: Option<Result<Bytes, Status>>,
        messages: &mut MessageReader,
    ) -> Option<Result<(), Status>> {
        loop {
            let Some(message) = next else { return Some(Ok(())) };
            if let Err(status) = self.add(&service.context.callers, call, message).await {
                return Some(Err(status));
            }
            if self.ids.len() == STREAM_RENEWALS_MAX {
                return None;
            }
            if self.ids.len().is_multiple_of(RENEWALS_PER_GROUP) {
                self.groups.push(service.groups.try_acquire().ok()?);
                tokio::task::yield_now().await;
            }
            match poll_fn(|context| Poll::Ready(messages.poll_message(context))).await {
                Poll::Ready(message) => next = message,
                Poll::Pending => return None,
            }
        }
    }

    /// The caller must be permitted to write all keys of the lease. That is checked at every renewal, because a stream can
    /// outlive a permission.
    async fn add(&mut self, callers: &Callers, call: &Call, message: Result<Bytes, Status>) -> Result<(), Status> {
        let message = message?;
        self.received_bytes += message.len() as u64;
        let mut admitted = callers.is_checked(&call.credentials).then(|| call.clone());
        if let Some(call) = &mut admitted {
            callers.admit_stream(call).await?;
        }
        let LeaseKeepAliveRequest { id } = decode_streamed(message)?;
        if let Some(call) = &admitted {
            callers.check_leases(call, Access::Write, &[id])?;
        }
        self.ids.push(id);
        self.identity = admitted.and_then(|call| call.identity);
        Ok(())
    }

    /// Returns false if the client has disconnected.
    async fn answer(
        self,
        replies: &Replies,
        call: &Call,
        header: Option<ResponseHeader>,
        ttls: &[i64],
        stream: &mut StreamResponder,
    ) -> bool {
        let received_bytes = self.received_bytes / self.ids.len().max(1) as u64;
        if let unknown @ 1.. = ttls.iter().filter(|ttl| **ttl <= 0).count() {
            replies.count_unknown_renewals(call, self.identity.as_ref(), unknown as u64);
        }
        for (ids, ttls) in self.ids.chunks(RENEWALS_PER_GROUP).zip(ttls.chunks(RENEWALS_PER_GROUP)) {
            let mut frames = Vec::new();
            for (&id, &ttl) in ids.iter().zip(ttls) {
                let frame = frame_of(&LeaseKeepAliveResponse { header, id, ttl });
                let load = Load { received_bytes, calls: 1, ..Load::sent(frame.len()) };
                replies.count_stream(call, self.identity.as_ref(), &load);
                frames.extend_from_slice(&frame);
            }
            if !stream.send_messages(frames.into(), ids.len()).await {
                return false;
            }
        }
        true
    }
}

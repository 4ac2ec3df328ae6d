//! The unary calls of the Lease service: grants and revocations go through the log, remaining times come from the
//! leader's timers.

use std::iter;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_admission::{Account, Charge, Pool};
use kvorum_api::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use kvorum_api::kvorumpb::{FirstLeaseKeysRequest, FirstLeaseKeysResponse, FirstLeasesResponse};
use kvorum_api::{EtcdError, LeaseId};
use kvorum_member::core::Core;
use kvorum_member::forwarding::lease_times;
use kvorum_peer::Dialer;
use kvorum_store::{Access, Reply, quota_cost};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use crate::limits::{FIRST_LEASE_KEYS_MAX, FIRST_LEASES_MAX, RANGE_SLICE_BYTES};
use crate::services::kv::exactly_once;
use crate::thread::{Answer, Callers, LongReply, wait_for_room};
use crate::transport::{Call, HEAD_BYTES, Status, begin_frame, decode, finish_head, frame_of};

/// The size of a lease in an encoded list.
const LISTED_LEASE_BYTES: usize = 12;

/// The field number of [`LeaseTimeToLiveResponse::keys`].
const KEYS_TAG: u32 = 5;

pub async fn grant(core: &Core, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let mut grant: LeaseGrantRequest = decode(&message)?;
    while grant.id == 0 {
        let id = core.ids.next_lease_id();
        if core.reader.lease(id).is_none() {
            grant.id = id.0;
        }
    }
    let request = InternalRaftRequest { lease_grant: Some(grant), ..InternalRaftRequest::default() };
    let cost = quota_cost(&request);
    if !core.quota().has_room(cost) {
        wait_for_room(core, cost).await?;
    }
    let applied = exactly_once::propose(core, call, request).await?;
    let Reply::LeaseGrant { id, ttl_seconds } = applied.reply else {
        unreachable!("a grant is answered with a grant");
    };
    let header = core.response_header(applied.revision);
    Ok(frame_of(&LeaseGrantResponse { header, id: id.0, ttl: ttl_seconds, error: String::new() }))
}

pub async fn revoke(core: &Core, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let revoke: LeaseRevokeRequest = decode(&message)?;
    let request = InternalRaftRequest { lease_revoke: Some(revoke), ..InternalRaftRequest::default() };
    let applied = exactly_once::propose(core, call, request).await?;
    Ok(frame_of(&LeaseRevokeResponse { header: core.response_header(applied.revision) }))
}

/// Returns the remaining TTL of a lease, and its keys if requested. A missing lease has TTL -1; this is not an error.
///
/// The keys come from this member's own store. If the leader sent them, both members would hold the whole list.
pub async fn time_to_live(
    core: &Core,
    callers: &Callers,
    dialer: &Dialer,
    call: &Call,
    account: &Rc<Account>,
    message: Bytes,
) -> Result<Answer, Status> {
    let LeaseTimeToLiveRequest { id, keys: wants_keys } = decode(&message)?;
    let found = lease_times(core, dialer, LeaseId(id)).await?;
    // The response header names this member, even if the TTL came from the leader.
    let with_header = |times| LeaseTimeToLiveResponse { header: core.current_header(), ..times };
    let missing = LeaseTimeToLiveResponse { id, ttl: -1, ..LeaseTimeToLiveResponse::default() };
    let times = match found {
        Some(times) if wants_keys => times,
        found => return Ok(frame_of(&with_header(found.unwrap_or(missing))).into()),
    };

    callers.linearize(call).await?;
    if account.is_full() {
        return Err(EtcdError::RequestTooManyRequests.into());
    }
    let held = account.grant(Pool::Memory, core.reader.lease_key_list_bytes(LeaseId(id))).await;
    let keys = core.reader.lease_keys(LeaseId(id));
    // The lease may have ended since the leader answered.
    if core.reader.lease(LeaseId(id)).is_none() {
        return Ok(frame_of(&with_header(missing)).into());
    }
    check_may_read(callers, call, &keys)?;
    Ok(with_keys(&with_header(times), keys, held))
}

/// A reply whose keys are encoded as its client reads them. A whole copy would not fit beside a full index.
fn with_keys(times: &LeaseTimeToLiveResponse, keys: Vec<Arc<[u8]>>, held: Charge) -> Answer {
    let field_bytes = |key: &Arc<[u8]>| key_len(KEYS_TAG) + encoded_len_varint(key.len() as u64) + key.len();
    let message_bytes = times.encoded_len() + keys.iter().map(field_bytes).sum::<usize>();

    let mut keys = keys.into_iter();
    let mut fill = move |mut piece: Vec<u8>| {
        while piece.len() < RANGE_SLICE_BYTES
            && let Some(key) = keys.next()
        {
            encode_key(KEYS_TAG, WireType::LengthDelimited, &mut piece);
            encode_varint(key.len() as u64, &mut piece);
            piece.extend_from_slice(&key);
        }
        piece
    };

    let mut first = begin_frame(times.encoded_len());
    times.encode_raw(&mut first);
    let first = finish_head(fill(first), message_bytes);
    if first.len() == HEAD_BYTES + message_bytes {
        return first.into();
    }
    let rest = iter::repeat_with(move || Bytes::from(fill(Vec::new()))).take_while(|piece| !piece.is_empty());
    Answer::Long(Box::new(LongReply { message_bytes, first, rest: Box::new(rest), _held: held }))
}

/// Returns an error unless the caller may read all keys of the lease (CVE-2023-32082).
fn check_may_read(callers: &Callers, call: &Call, keys: &[Arc<[u8]>]) -> Result<(), EtcdError> {
    let Some(auth) = callers.auth() else { return Ok(()) };
    if auth.check_admin(call.caller()).is_ok() {
        return Ok(());
    }
    keys.iter().try_for_each(|key| auth.check_keys(call.caller(), Access::Read, key, &[]))
}

/// Lists the leases that this member has applied, which may be out of date, as in etcd. The caller needs permission to
/// read the keys of all leases.
pub async fn leases(core: &Core, callers: &Callers, call: &Call, account: &Rc<Account>) -> Result<Bytes, Status> {
    let _grant = account.grant(Pool::Memory, core.reader.lease_count() * LISTED_LEASE_BYTES).await;
    let leases = readable(callers, call, core.reader.lease_ids())?;
    Ok(frame_of(&LeaseLeasesResponse { header: core.current_header(), leases }))
}

/// `Keys.FirstLeases`: the beginning of [`leases`], for the console.
pub async fn first_leases(core: &Core, callers: &Callers, call: &Call) -> Result<Bytes, Status> {
    callers.linearize(call).await?;
    let leases = readable(callers, call, core.reader.first_lease_ids(FIRST_LEASES_MAX))?;
    let header = core.current_header();
    let count = core.reader.lease_count() as u64;
    Ok(frame_of(&FirstLeasesResponse { header, leases, count }))
}

/// `Keys.FirstLeaseKeys`: the beginning of the keys of [`time_to_live`], for the console.
pub async fn first_keys(core: &Core, callers: &Callers, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let FirstLeaseKeysRequest { lease } = decode(&message)?;
    callers.linearize(call).await?;
    let (keys, count) = core.reader.first_lease_keys(LeaseId(lease), FIRST_LEASE_KEYS_MAX);
    check_may_read(callers, call, &keys)?;
    let keys = keys.into_iter().map(Bytes::from_owner).collect();
    Ok(frame_of(&FirstLeaseKeysResponse { header: core.current_header(), keys, count: count as u64 }))
}

/// These leases, if the caller may read all their keys.
fn readable(callers: &Callers, call: &Call, ids: Vec<LeaseId>) -> Result<Vec<LeaseStatus>, EtcdError> {
    callers.check_leases(call, Access::Read, &ids)?;
    Ok(ids.into_iter().map(|id| LeaseStatus { id: id.0 }).collect())
}

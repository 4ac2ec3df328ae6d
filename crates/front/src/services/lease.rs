//! The unary calls of the Lease service: grants and revocations go through the log, remaining times come from the
//! leader's timers.

use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use kvorum_admission::{Account, Pool};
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

use crate::limits::{FIRST_LEASE_KEYS_MAX, FIRST_LEASES_MAX, LONG_KEY_LIST_BYTES_MIN};
use crate::services::kv::exactly_once;
use crate::thread::{Callers, wait_for_room};
use crate::transport::{Call, Status, decode, frame_of};

/// The size of a lease in an encoded list.
const LISTED_LEASE_BYTES: usize = 12;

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
pub async fn time_to_live(
    core: &Core,
    callers: &Callers,
    dialer: &Dialer,
    long_key_list_turn: &tokio::sync::Mutex<()>,
    call: &Call,
    account: &Rc<Account>,
    message: Bytes,
) -> Result<Bytes, Status> {
    let request: LeaseTimeToLiveRequest = decode(&message)?;
    let list_bytes = if request.keys { core.reader.lease_key_list_bytes(LeaseId(request.id)) } else { 0 };
    let _held = account.grant_for_work(list_bytes).await;

    let began = core.now();
    let _turn = if list_bytes >= LONG_KEY_LIST_BYTES_MIN { Some(long_key_list_turn.lock().await) } else { None };

    let found = lease_times(core, dialer, began, &request).await?;
    if request.keys {
        // A long list of keys is not checked and encoded if the client has left while it was collected.
        tokio::task::yield_now().await;
        if call.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(Status::deadline_exceeded());
        }
    }
    if let Some(found) = found.as_ref().filter(|found| !found.keys.is_empty())
        && callers.are_checked()
    {
        // The answer may come from the leader, with keys and permissions that this member has not applied yet.
        callers.linearize(call).await?;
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
    let keys: Vec<Bytes> = keys.into_iter().map(Bytes::from_owner).collect();
    check_may_read(callers, call, &keys)?;
    Ok(frame_of(&FirstLeaseKeysResponse { header: core.current_header(), keys, count: count as u64 }))
}

/// These leases, if the caller may read all their keys.
fn readable(callers: &Callers, call: &Call, ids: Vec<LeaseId>) -> Result<Vec<LeaseStatus>, EtcdError> {
    callers.check_leases(call, Access::Read, &ids)?;
    Ok(ids.into_iter().map(|id| LeaseStatus { id: id.0 }).collect())
}

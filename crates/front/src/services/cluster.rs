//! The Cluster service: lists members and changes the membership. Response headers carry no revision, as in etcd.

use bytes::Bytes;
use kvorum_api::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};
use kvorum_api::{EtcdError, MemberId};
use kvorum_member::core::Core;
use kvorum_member::forwarding::membership_changes;
use kvorum_peer::Dialer;

use crate::limits::MEMBER_URLS_BYTES_MAX;
use crate::thread::Callers;
use crate::transport::{Call, Status, decode, frame_of};

pub async fn member_list(core: &Core, callers: &Callers, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let request: MemberListRequest = decode(&message)?;
    if request.linearizable {
        callers.linearize(call).await?;
    }
    let members = core.reader.members().members.values().map(to_wire).collect();
    Ok(frame_of(&MemberListResponse { header: core.response_header(0), members }))
}

pub async fn member_add(core: &Core, message: Bytes) -> Result<Bytes, Status> {
    let request: MemberAddRequest = decode(check_size(&message)?)?;
    let (member, members) = membership_changes::add(core, &request.peer_urls, request.is_learner).await?;
    let members = members.iter().map(to_wire).collect();
    let member = Some(to_wire(&member));
    Ok(frame_of(&MemberAddResponse { header: core.response_header(0), member, members }))
}

pub async fn member_remove(core: &Core, message: Bytes) -> Result<Bytes, Status> {
    let request: MemberRemoveRequest = decode(&message)?;
    let members = membership_changes::remove(core, MemberId(request.id)).await?.iter().map(to_wire).collect();
    Ok(frame_of(&MemberRemoveResponse { header: core.response_header(0), members }))
}

pub async fn member_update(core: &Core, message: Bytes) -> Result<Bytes, Status> {
    let request: MemberUpdateRequest = decode(check_size(&message)?)?;
    let members =
        membership_changes::update(core, MemberId(request.id), &request.peer_urls).await?.iter().map(to_wire).collect();
    Ok(frame_of(&MemberUpdateResponse { header: core.response_header(0), members }))
}

pub async fn member_promote(core: &Core, dialer: &Dialer, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let request: MemberPromoteRequest = decode(&message)?;
    let members = membership_changes::promote(core, dialer, MemberId(request.id), call.credentials.token()).await?;
    let members = members.iter().map(to_wire).collect();
    core.metrics.learner_promote_successes.increment();
    Ok(frame_of(&MemberPromoteResponse { header: core.response_header(0), members }))
}

fn check_size(message: &Bytes) -> Result<&Bytes, EtcdError> {
    if message.len() > MEMBER_URLS_BYTES_MAX { Err(EtcdError::RequestTooLarge) } else { Ok(message) }
}

fn to_wire(member: &kvorum_store::Member) -> Member {
    Member {
        id: member.id.0,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}

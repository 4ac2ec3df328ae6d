//! The Lock service: takes a lock for a caller that brings its lease and keeps it alive. The lock is the caller's until
//! it deletes the key or the lease ends.

use bytes::Bytes;
use kvorum_api::Code;
use kvorum_api::etcdserverpb::DeleteRangeRequest;
use kvorum_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use super::parts::Parts;
use super::queue;
use crate::transport::{Responder, Status, decode, frame_of};

pub async fn lock(parts: &Parts<'_>, message: &Bytes, respond: &mut Responder) -> Result<Bytes, Status> {
    let request: LockRequest = decode(message)?;
    let lease = queue::lease(parts, request.lease).await?;
    let mut place = queue::join(parts, &request.name, lease, Bytes::new()).await?;
    if !queue::wait_for_turn(parts, &request.name, &mut place, respond).await? {
        return Err(Status::new(Code::Unknown, "mutex: session is expired"));
    }
    Ok(frame_of(&LockResponse { header: place.header, key: place.key }))
}

pub async fn unlock(parts: &Parts<'_>, message: &Bytes) -> Result<Bytes, Status> {
    let request: UnlockRequest = decode(message)?;
    let deleted = parts.delete(&DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() }).await?;
    Ok(frame_of(&UnlockResponse { header: deleted.header }))
}

//! The Maintenance service: status, alarms, hashes, defragmentation, leadership transfer and downgrades.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kvorum_api::etcdserverpb::downgrade_request::DowngradeAction;
use kvorum_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, DowngradeInfo,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashResponse, InternalRaftRequest,
    MoveLeaderRequest, MoveLeaderResponse, StatusResponse,
};
use kvorum_api::{Code, ETCD_VERSION};
use kvorum_auth::Identity;
use kvorum_store::{Caller, Reply};

use crate::front::thread::reader_pool::read_status;
use crate::front::transport::call::Call;
use crate::front::transport::grpc::{Status, decode, frame_of};
use crate::front::worker::Worker;
use crate::member::membership_changes;

/// The status of this member. While it is short of space, administrators also see which key prefixes use the most.
pub fn status(worker: &Rc<Worker>, call: &Call) -> Result<Bytes, Status> {
    let core = &worker.core;
    let membership = worker.reader.members();
    let mut errors: Vec<String> = Vec::new();
    if core.leader() == 0 {
        errors.push(kvorum_api::EtcdError::NoLeader.text().to_owned());
    }
    errors.extend(worker.reader.alarms().iter().map(alarm_text));
    let is_admin = || {
        let caller = call.identity.as_ref().map_or(Caller::NOBODY, Identity::caller);
        worker.reader.auth_generation() == 0 || worker.reader.auth().check_admin(caller).is_ok()
    };
    if let Some(largest) = core.quota_alarm.largest_prefixes()
        && is_admin()
    {
        errors.push(format!("NOSPACE: key prefixes that use most: {largest}"));
    }
    Ok(frame_of(&StatusResponse {
        header: core.response_header(worker.reader.revision()),
        version: ETCD_VERSION.to_owned(),
        db_size: i64::try_from(core.backend.size_bytes()).unwrap_or(i64::MAX),
        leader: core.leader(),
        raft_index: core.status.commit_index(),
        raft_term: core.term(),
        raft_applied_index: worker.reader.applied_index(),
        errors,
        db_size_in_use: i64::try_from(core.backend.in_use_bytes()).unwrap_or(i64::MAX),
        is_learner: core.status.is_learner(),
        storage_version: worker.reader.storage_version().unwrap_or_default(),
        // etcd reports the flag's value, which is negative if there is no quota.
        db_size_quota: core.config.quota_bytes.map_or(-1, |quota| i64::try_from(quota).unwrap_or(i64::MAX)),
        downgrade_info: Some(DowngradeInfo {
            enabled: membership.downgrade.enabled,
            target_version: membership.downgrade.target_version.clone(),
        }),
    }))
}

/// An alarm as Go prints the protobuf message: zero fields are omitted, and an unknown alarm type is a number.
fn alarm_text(alarm: &AlarmMember) -> String {
    let kind =
        AlarmType::try_from(alarm.alarm).map_or_else(|_| alarm.alarm.to_string(), |kind| kind.as_str_name().to_owned());
    match alarm.member_id {
        0 => format!("alarm:{kind}"),
        member_id => format!("memberID:{member_id} alarm:{kind}"),
    }
}

pub async fn hash(worker: &Rc<Worker>) -> Result<Bytes, Status> {
    let reader = worker.reader.clone();
    let core = Arc::clone(&worker.core);
    let hashed = worker.hashes.run(move |is_wanted| {
        let began = Instant::now();
        let hashed = reader.hash_while(is_wanted);
        core.metrics.hash_seconds.observe_duration(began.elapsed());
        hashed
    });
    let hashed = hashed.await?;
    let hash = hashed.map_err(|error| read_status(&error))?;
    Ok(frame_of(&HashResponse { header: worker.core.response_header(worker.reader.revision()), hash }))
}

pub async fn hash_kv(worker: &Rc<Worker>, message: Bytes) -> Result<Bytes, Status> {
    let request: HashKvRequest = decode(&message)?;
    let reader = worker.reader.clone();
    let core = Arc::clone(&worker.core);
    let hashed = worker.hashes.run(move |is_wanted| {
        let began = Instant::now();
        let hashed = reader.hash_kv_while(request.revision, is_wanted);
        core.metrics.hash_revision_seconds.observe_duration(began.elapsed());
        hashed
    });
    let hashed = hashed.await?;
    let hashed = hashed.map_err(|error| read_status(&error))?;
    Ok(frame_of(&HashKvResponse {
        header: worker.core.response_header(hashed.revision),
        hash: hashed.hash,
        compact_revision: hashed.compact_revision,
        hash_revision: hashed.hash_revision,
    }))
}

/// Defragments this member's database and answers when done. The response has no header, as in etcd.
pub async fn defragment(worker: &Rc<Worker>, message: Bytes) -> Result<Bytes, Status> {
    let DefragmentRequest {} = decode(&message)?;
    tracing::info!("starting defragment");
    worker.resources.defragmentation.run().await.map_err(|reason| Status::new(Code::Unknown, reason))?;
    tracing::info!("finished defragment");
    Ok(frame_of(&DefragmentResponse::default()))
}

/// Transfers leadership to another member; only the leader can. The response has no header, as in etcd.
pub async fn move_leader(worker: &Rc<Worker>, message: Bytes) -> Result<Bytes, Status> {
    let request: MoveLeaderRequest = decode(&message)?;
    membership_changes::move_leader(&worker.core, request.target_id).await?;
    Ok(frame_of(&MoveLeaderResponse::default()))
}

/// Validates, enables or cancels a downgrade. The response contains the cluster version.
pub async fn downgrade(worker: &Rc<Worker>, message: Bytes) -> Result<Bytes, Status> {
    let request: DowngradeRequest = decode(&message)?;
    let core = &worker.core;
    let version = match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate) => membership_changes::downgrade(core, &request.version, false).await?,
        Ok(DowngradeAction::Enable) => membership_changes::downgrade(core, &request.version, true)
            .await
            .inspect_err(|error| tracing::warn!(error = %error, "reject downgrade request"))?,
        Ok(DowngradeAction::Cancel) => membership_changes::cancel_downgrade(core).await?,
        Err(_) => return Err(Status::new(Code::Unknown, "etcdserver: unknown method")),
    };
    let header = core.response_header(worker.reader.revision());
    Ok(frame_of(&DowngradeResponse { header, version: version.major_minor_text() }))
}

/// Lists, activates or deactivates alarms. Every action goes through the log, even listing, as in etcd.
pub async fn alarm(worker: &Rc<Worker>, message: Bytes) -> Result<Bytes, Status> {
    let alarm: AlarmRequest = decode(&message)?;
    let request = InternalRaftRequest { alarm: Some(alarm), ..InternalRaftRequest::default() };
    let applied = worker.core.propose(request).await?;
    let Reply::Alarm(alarms) = applied.reply else {
        unreachable!("an alarm request is answered with alarms");
    };
    Ok(frame_of(&AlarmResponse { header: worker.core.response_header(applied.revision), alarms }))
}

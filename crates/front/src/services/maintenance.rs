//! The Maintenance service: status, alarms, hashes, defragmentation, leadership transfer and downgrades.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::downgrade_request::DowngradeAction;
use kvorum_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, DowngradeInfo,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashResponse, InternalRaftRequest,
    MoveLeaderRequest, MoveLeaderResponse, StatusResponse,
};
use kvorum_api::{Code, ETCD_VERSION, EtcdError, MemberId};
use kvorum_base::instruments::Histogram;
use kvorum_member::core::Core;
use kvorum_member::forwarding::membership_changes;
use kvorum_member::space::Defragmentation;
use kvorum_member::storage::HashLimiter;
use kvorum_store::{HASH_STEP_RECORDS, Reply};
use kvorum_telemetry::progress::{Task, TaskKind};
use tokio::sync::{Mutex, MutexGuard};

use crate::limits::ALARMS_MAX;
use crate::thread::read_status;
use crate::transport::{Call, Status, decode, frame_of};

/// The status of this member. While it is short of space, administrators also see which key prefixes use the most.
pub fn status(core: &Core, call: &Call) -> Result<Bytes, Status> {
    // The sizes are those after the last commit. A client that watches them sees them follow its writes.
    core.backend.hurry_commit();
    let membership = core.reader.members();
    let mut errors: Vec<String> = Vec::new();
    if core.leader().is_none() {
        errors.push(EtcdError::NoLeader.text().to_owned());
    }
    errors.extend(core.files.loss_text());
    errors.extend(core.lifecycle.damage_text().map(str::to_owned));
    errors.extend(core.reader.alarms().iter().map(alarm_text));
    let is_admin = || core.reader.auth_generation() == 0 || core.reader.auth().check_admin(call.caller()).is_ok();
    if let Some(largest) = core.quota_alarm.largest_prefixes().filter(|largest| !largest.is_empty())
        && is_admin()
    {
        errors.push(format!("NOSPACE: key prefixes that use most: {largest}"));
    }
    Ok(frame_of(&StatusResponse {
        header: core.current_header(),
        version: ETCD_VERSION.to_owned(),
        db_size: i64::try_from(core.backend.total_bytes()).unwrap_or(i64::MAX),
        leader: MemberId::to_wire(core.leader()),
        raft_index: core.status.commit_index().0,
        raft_term: core.status.term().0,
        raft_applied_index: core.reader.applied_index().0,
        errors,
        db_size_in_use: i64::try_from(core.backend.in_use_bytes()).unwrap_or(i64::MAX),
        is_learner: core.status.is_learner(),
        storage_version: core.reader.storage_version().unwrap_or_default(),
        // etcd reports the flag's value, which is negative if there is no quota.
        db_size_quota: core.quota().reported(),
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

pub async fn hash(core: &Core, limiter: &HashLimiter) -> Result<Bytes, Status> {
    let reader = core.reader.clone();
    let metrics = Arc::clone(&core.metrics);
    let progress = HashProgress::begin(core);
    let hashed =
        limiter.run(move |is_wanted| timed(&metrics.hash_seconds, || reader.hash_while(&|| progress.step(is_wanted))));
    let hash = hashed.await?.map_err(|error| read_status(&error))?;
    Ok(frame_of(&HashResponse { header: core.current_header(), hash }))
}

pub async fn hash_kv(core: &Core, limiter: &HashLimiter, message: Bytes) -> Result<Bytes, Status> {
    let HashKvRequest { revision } = decode(&message)?;
    let reader = core.reader.clone();
    let metrics = Arc::clone(&core.metrics);
    let progress = HashProgress::begin(core);
    let hashed = limiter.run(move |is_wanted| {
        timed(&metrics.hash_revision_seconds, || reader.hash_kv_while(revision, &|| progress.step(is_wanted)))
    });
    let hashed = hashed.await?.map_err(|error| read_status(&error))?;
    Ok(frame_of(&HashKvResponse {
        header: core.response_header(hashed.revision),
        hash: hashed.hash,
        compact_revision: hashed.compact_revision,
        hash_revision: hashed.hash_revision,
    }))
}

/// Reports how far a hash has come.
struct HashProgress {
    task: Task,
    records: u64,
}

impl HashProgress {
    fn begin(core: &Core) -> Self {
        Self { task: core.records.tasks.begin(TaskKind::HashingForClient), records: core.reader.estimated_records() }
    }

    /// The store asks before each step whether it should continue.
    fn step(&self, is_wanted: &dyn Fn() -> bool) -> bool {
        self.task.advance(HASH_STEP_RECORDS as u64, self.records);
        is_wanted()
    }
}

fn timed<T>(histogram: &Histogram, work: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let done = work();
    histogram.observe_duration(began.elapsed());
    done
}

/// Defragments this member's database and answers when done. The response has no header, as in etcd.
pub async fn defragment(defragmentation: &Defragmentation, message: Bytes) -> Result<Bytes, Status> {
    let DefragmentRequest {} = decode(&message)?;
    tracing::info!("starting defragment");
    defragmentation.run().await.map_err(|reason| Status::new(Code::Unknown, reason))?;
    tracing::info!("finished defragment");
    Ok(frame_of(&DefragmentResponse::default()))
}

/// Transfers leadership to another member; only the leader can. The response has no header, as in etcd.
pub async fn move_leader(core: &Core, message: Bytes) -> Result<Bytes, Status> {
    let request: MoveLeaderRequest = decode(&message)?;
    membership_changes::move_leader(core, MemberId(request.target_id)).await?;
    Ok(frame_of(&MoveLeaderResponse::default()))
}

/// Validates, enables or cancels a downgrade. The response contains the cluster version.
pub async fn downgrade(core: &Core, message: Bytes) -> Result<Bytes, Status> {
    let request: DowngradeRequest = decode(&message)?;
    let version = match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate) => membership_changes::downgrade(core, &request.version, false).await?,
        Ok(DowngradeAction::Enable) => membership_changes::downgrade(core, &request.version, true)
            .await
            .inspect_err(|error| tracing::warn!(for_why = false, error = %error, "reject downgrade request"))?,
        Ok(DowngradeAction::Cancel) => membership_changes::cancel_downgrade(core).await?,
        Err(_) => return Err(Status::new(Code::Unknown, "etcdserver: unknown method")),
    };
    Ok(frame_of(&DowngradeResponse { header: core.current_header(), version: version.major_minor_text() }))
}

/// Lists, activates or deactivates alarms. Every action goes through the log, even listing, as in etcd.
pub async fn alarm(core: &Core, activation_turn: &Mutex<()>, message: Bytes) -> Result<Bytes, Status> {
    let alarm: AlarmRequest = decode(&message)?;
    let activates = alarm.action == i32::from(AlarmAction::Activate);
    let _turn = if activates { Some(turn_to_activate(core, activation_turn, alarm).await?) } else { None };

    let request = InternalRaftRequest { alarm: Some(alarm), ..InternalRaftRequest::default() };
    let applied = core.propose(request).await?;
    let Reply::Alarm(alarms) = applied.reply else {
        unreachable!("an alarm request is answered with alarms");
    };
    Ok(frame_of(&AlarmResponse { header: core.response_header(applied.revision), alarms }))
}

/// Waits for the activations before this one, so that a burst cannot pass the limit of alarms.
async fn turn_to_activate<'turn>(
    core: &Core,
    turn: &'turn Mutex<()>,
    AlarmRequest { member_id, alarm, .. }: AlarmRequest,
) -> Result<MutexGuard<'turn, ()>, Status> {
    let turn = tokio::time::timeout(core.config.request_timeout, turn.lock()).await.map_err(|_| EtcdError::Timeout)?;
    let active = core.reader.alarms();
    if active.len() >= ALARMS_MAX && !active.contains(&AlarmMember { member_id, alarm }) {
        return Err(Status::new(Code::ResourceExhausted, format!("{ALARMS_MAX} alarms are active; disarm some first")));
    }
    Ok(turn)
}

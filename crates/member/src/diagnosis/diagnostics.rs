//! The answers of the gRPC service `Diagnostics`: what this member can tell about itself. The member that a client asks
//! also asks the other members, over their peer ports.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, select_ok};
use kvorum_api::MemberId;
use kvorum_api::kvorumpb::{
    ActivityRequest, ActivityResponse, Condition, Link, MemberActivity, MemberVitals, SlowRequest, SlowRequestsRequest,
    SlowRequestsResponse,
};
use kvorum_base::KVORUM_VERSION;
use kvorum_base::urls::Url;
use kvorum_cluster::verdict::Answer;
use kvorum_net::failure::{ConnectionFailure, FailureKind};
use kvorum_peer::Dialer;
use kvorum_peer::metrics::PeerMetrics;
use kvorum_peer::questions;
use kvorum_store::Member;
use kvorum_telemetry::condition::{READING_INTERVAL, Reading};
use kvorum_telemetry::findings::words;
use kvorum_telemetry::outlook::round_trips;
use kvorum_telemetry::unix_now;
use prost::Message;

use crate::core::Core;

/// How long another member may take to answer.
pub(crate) const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// How long an answer waits for the latest counts of a connection thread that is busy.
const GATHER_TIME_MAX: Duration = Duration::from_millis(500);

/// The length of the lists in an answer, if the request sets no limit.
const LIST_DEFAULT: usize = 10;

/// How long the lists of an answer may be.
pub fn list_limit(requested: u32) -> usize {
    if requested == 0 { LIST_DEFAULT } else { requested as usize }
}

/// This member's status, and its activity during the period that the request names.
pub async fn activity(core: &Core, request: &ActivityRequest) -> MemberActivity {
    let _ = tokio::time::timeout(GATHER_TIME_MAX, core.records.activity.gather()).await;

    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let members = core.reader.members();
    let own = members.members.get(&core.config.member_id);
    let mut answer = MemberActivity {
        member_id: core.config.member_id.0,
        member_name: own.map(|member| member.name.clone()).unwrap_or_default(),
        version: format!("Kvorum {KVORUM_VERSION}"),
        is_learner: core.status.is_learner(),
        leader: MemberId::to_wire(core.leader()),
        revision: core.reader.revision(),
        commit_index: core.status.commit_index().0,
        applied_index: core.reader.applied_index().0,
        db_size: signed(core.backend.total_bytes()),
        db_size_in_use: signed(core.backend.in_use_bytes()),
        db_size_quota: core.quota().reported(),
        uptime_seconds: core.now().as_millis() / 1000,
        watchers: u64::try_from(core.publisher.statistics().watchers).unwrap_or(0),
        leases: core.reader.lease_count() as u64,
        condition: Some(condition(core)),
        links: links(core),
        alarms: core.reader.alarms(),
        ..MemberActivity::default()
    };
    core.records.activity.fill(core.now(), unix_now(), request.period(), list_limit(request.limit), &mut answer);
    answer
}

/// This member's vitals during the period that the request names.
pub fn vitals(core: &Core, request: &ActivityRequest) -> MemberVitals {
    let intervals = core.records.activity.vitals(core.now(), unix_now(), request.period());
    MemberVitals { member_id: core.config.member_id.0, intervals }
}

/// Periodically samples the counters from which the member's statistics of the last minute are computed, until the task
/// is dropped.
///
/// Also passes each result to the outlook, which records incidents for `kvorumctl why`.
pub(crate) async fn watch_condition(core: &Core) {
    let mut last_reading = None;
    loop {
        let reading = read_counters(core);
        if let Some(earlier) = last_reading.replace(reading) {
            core.records.activity.record_process_use(core.now(), &reading.process_use_since(&earlier));
        }

        core.records.readings.add(reading);
        let condition = core.records.readings.since_oldest(&reading);
        let outlook = &core.records.outlook;
        let now = unix_now();
        outlook.record_condition(now, READING_INTERVAL, &condition, core.clock.sync_time());
        outlook.record_processors(now, &condition);
        let tolerated =
            round_trips::tolerated(core.config.cluster.heartbeat_interval, core.config.cluster.election_timeout);
        outlook.record_round_trip(now, slowest_round_trip(core), tolerated);
        tokio::time::sleep(READING_INTERVAL).await;
    }
}

/// The longest round trip to a connected member, and the name of that member.
fn slowest_round_trip(core: &Core) -> Option<(Duration, String)> {
    let connected = links(core).into_iter().filter(|link| link.is_connected);
    let slowest = connected.max_by_key(|link| link.round_trip_microseconds)?;
    let name = words::plain(&core.reader.members().members.get(&MemberId(slowest.member_id))?.name);
    Some((Duration::from_micros(slowest.round_trip_microseconds), name))
}

fn read_counters(core: &Core) -> Reading {
    Reading::now(
        core.now().as_millis(),
        &core.metrics,
        core.authenticator.passwords.work_done(),
        core.status.elections(),
        core.peers.metrics().iter().map(|peer| peer.sent_bytes.value() + peer.received_bytes.value()).sum(),
    )
}

/// The bytes that the member's machine, and the member itself, have sent and received in the last minute.
pub(crate) fn network_bytes(core: &Core) -> (u64, u64) {
    core.records.readings.network_since_oldest(&read_counters(core))
}

/// The member's condition: statistics of the last minute, and the maintenance that is running now.
fn condition(core: &Core) -> Condition {
    Condition {
        is_compacting: core.backend.compactions_scheduled() > core.backend.compactions_finished(),
        is_defragmenting: core.metrics.defrag_inflight.value() != 0,
        is_audit_failing: core.metrics.audit_failing.value() != 0,
        audit_refuses_writes: core.audit.as_ref().is_some_and(|audit| audit.refuses_writes()),
        ..core.records.readings.since_oldest(&read_counters(core))
    }
}

fn links(core: &Core) -> Vec<Link> {
    let link = |peer: &Arc<PeerMetrics>| Link {
        member_id: peer.member_id.0,
        is_connected: peer.active.value() != 0,
        round_trip_microseconds: peer.probes.round_trip().map_or(0, |time| time.as_micros() as u64),
        clock_behind_milliseconds: peer.probes.clock_behind_milliseconds.value(),
    };
    core.peers.metrics().iter().map(link).collect()
}

/// The slowest requests that this member has answered.
pub fn slow_requests(core: &Core, request: &SlowRequestsRequest) -> Vec<SlowRequest> {
    let since = match request.age_seconds_max {
        0 => 0,
        age => unix_now() - i64::from(age) * 1_000,
    };
    core.records.activity.slowest.lock().slowest(core.now(), since, list_limit(request.limit))
}

/// Answers a diagnostics request of another member. `None` for an unknown method, or a request that cannot be decoded.
pub(crate) async fn answer(core: &Core, method: &str, request: Bytes) -> Option<Vec<u8>> {
    let header = core.response_header(core.reader.revision());
    Some(match method {
        "Activity" => {
            let members = vec![activity(core, &ActivityRequest::decode(request).ok()?).await];
            ActivityResponse { header, members }.encode_to_vec()
        }
        "SlowRequests" => {
            let requests = slow_requests(core, &SlowRequestsRequest::decode(request).ok()?);
            SlowRequestsResponse { header, requests }.encode_to_vec()
        }
        "Vitals" => vitals(core, &ActivityRequest::decode(request).ok()?).encode_to_vec(),
        _ => return None,
    })
}

/// Why another member gave no answer.
#[derive(Debug, thiserror::Error)]
pub enum NoAnswer {
    #[error(transparent)]
    Unreachable(ConnectionFailure),
    #[error("it runs etcd")]
    NoDiagnostics,
}

impl NoAnswer {
    pub fn unreachable(kind: FailureKind, text: String) -> Self {
        Self::Unreachable(ConnectionFailure::new(kind, text))
    }

    pub fn kind(&self) -> FailureKind {
        match self {
            Self::Unreachable(failure) => failure.kind,
            Self::NoDiagnostics => FailureKind::Protocol,
        }
    }

    /// The placeholder for a member that gave no answer: its id and name, and the reason.
    pub fn activity_of(&self, member: &Member) -> MemberActivity {
        MemberActivity {
            member_id: member.id.0,
            member_name: member.name.clone(),
            is_learner: member.is_learner,
            unavailable: self.to_string(),
            has_no_diagnostics: matches!(self, Self::NoDiagnostics),
            ..MemberActivity::default()
        }
    }
}

/// Why a member that has served is out of the cluster now, if its peer port says that it has no data.
pub(crate) async fn ask_about_disk(dialer: &Dialer, member: &Member) -> Option<NoAnswer> {
    // The disk of a member that has never run is rightly empty.
    member.client_urls.first()?;
    let urls = member.peer_urls.iter().map(String::as_str);
    let answers = questions::ask_for_evidence(dialer, urls, ANSWER_TIME_MAX / 2).await;
    let text = answers.values().find_map(|answer| match answer {
        Answer::Empty | Answer::Joining => Some("its data directory is empty"),
        Answer::Repairing => Some("it has no usable data"),
        _ => None,
    })?;
    Some(NoAnswer::unreachable(FailureKind::NoData, text.to_owned()))
}

/// Sends a diagnostics request to all other members at once.
pub async fn ask_others<A: Message + Default>(
    core: &Core,
    dialer: &Dialer,
    method: &str,
    request: &impl Message,
) -> Vec<(Member, Result<A, NoAnswer>)> {
    let members = core.reader.members();
    let others = members.members.values().filter(|member| member.id != core.config.member_id);
    join_all(others.map(async |member| (member.clone(), ask(core, dialer, member, method, request).await))).await
}

/// Sends a diagnostics request to all peer URLs of a member at once, and returns the first answer.
pub(crate) async fn ask<A: Message + Default>(
    core: &Core,
    dialer: &Dialer,
    member: &Member,
    method: &str,
    request: &impl Message,
) -> Result<A, NoAnswer> {
    let ask_at = async |url: Url| {
        let answer = questions::diagnostics(dialer, &url, core.config.cluster_id, (method, request), ANSWER_TIME_MAX);
        answer.await.map_err(|failure| NoAnswer::unreachable(failure.kind, format!("{url}: {failure}")))
    };
    let mut questions = Vec::new();
    for url in &member.peer_urls {
        questions.extend(Url::parse(url).ok().map(|url| Box::pin(ask_at(url))));
    }
    if questions.is_empty() {
        return Err(NoAnswer::unreachable(FailureKind::Broken, "it has no peer URL".to_owned()));
    }
    select_ok(questions).await?.0.ok_or(NoAnswer::NoDiagnostics)
}

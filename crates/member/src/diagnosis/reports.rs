//! Collects the reports from which `kvorumctl why` diagnoses the cluster: this member's own, and those of the other
//! members.
//!
//! If this member cannot reach another member, it asks the remaining members to relay the request. So the diagnosis
//! does not depend on which member makes it.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use kvorum_api::MemberId;
use kvorum_api::etcdserverpb;
use kvorum_api::kvorumpb::{
    ActivityRequest, Contact, ContactFailure, DuplicateMember, FailureKind, LastError, LockQueue, MemberReport,
    Position, ReportRequest, ReportResponse, SlowRequestsRequest, Stall,
};
use kvorum_base::ids::to_hex;
use kvorum_base::urls::Url;
use kvorum_diagnosis::{SLOW_REQUESTS_AGE_SECONDS_MAX, considered_requests};
use kvorum_peer::Dialer;
use kvorum_peer::metrics::PeerMetrics;
use kvorum_replica::stalls::Stuck;
use kvorum_store::{Member, Membership};
use kvorum_telemetry::limits::{DISCONNECTIONS_AGE_MAX, MISCONFIGURATIONS_MAX};
use prost::Message as _;

use crate::core::Core;
use crate::core::outages::Outage;
use crate::diagnosis::diagnostics::{self, ANSWER_TIME_MAX, NoAnswer};
use crate::diagnosis::{role_risks, space_use};
use crate::integrity::repair;

/// How long a member may take to send its report before the other members are asked to relay the request.
const RELAY_DELAY: Duration = Duration::from_millis(300);

/// A report counts the probes of a peer within this time.
const PROBES_AGE_MAX: Duration = Duration::from_secs(60);

/// How long a report waits for the addresses of a host name, and how many of them it has.
const LOOKUP_TIME_MAX: Duration = Duration::from_millis(100);
const RESOLVED_MAX: usize = 4;

const POSITION_ATTEMPTS_MAX: usize = 20;

/// The request of the peer method `Relay`, which asks its recipient to fetch the report of `member_id`. The answer is a
/// [`ReportResponse`].
#[derive(prost::Message)]
struct RelayRequest {
    #[prost(uint64, tag = "1")]
    member_id: u64,
}

/// This member's own report. No other member is asked.
pub async fn own(core: &Core) -> MemberReport {
    let mut activity = diagnostics::activity(core, &ActivityRequest::default()).await;
    let (largest_prefixes, history_size) =
        tokio::join!(space_use::largest_prefixes(core), space_use::history_size(core.reader.clone()));
    let position = position(core).await;
    let (leader, leaderless_milliseconds) = core.status.leader_or_time_without(core.now());
    activity.leader = MemberId::to_wire(leader);
    let listed = |member: &Member| etcdserverpb::Member {
        id: member.id.0,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
    };
    let period = Duration::from_millis(activity.condition.map_or(0, |condition| condition.milliseconds.into()));
    let (database_commits, database_commit_microseconds) = core.records.readings.commits_since_oldest(&core.metrics);
    let (machine_network_bytes, network_bytes) = diagnostics::network_bytes(core);
    let most_connected = core.records.activity.most_connected();
    let last_entry = core.raft().consensus().last_position();
    let all_recent =
        SlowRequestsRequest { limit: u32::MAX, age_seconds_max: SLOW_REQUESTS_AGE_SECONDS_MAX, ..Default::default() };
    let recent_slow_requests = diagnostics::slow_requests(core, &all_recent);

    let mut report = MemberReport {
        cluster_id: core.config.cluster_id,
        activity: Some(activity),
        slow_requests: considered_requests(&recent_slow_requests),
        term: core.status.term().0,
        members: core.reader.members().members.values().map(listed).collect(),
        leaderless_milliseconds,
        leader_transfers: core.status.transfers.count_within(period).into(),
        stall: stall(core).into(),
        failed_calls: core.records.activity.failures.lock().of_last_minute(core.now()),
        settings: vec![
            format!("--heartbeat-interval={}", core.config.cluster.heartbeat_interval.as_millis()),
            format!("--election-timeout={}", core.config.cluster.election_timeout.as_millis()),
            format!("--quota-backend-bytes={}", core.config.store.reported_quota()),
            format!("--max-request-bytes={}", core.config.requests.max_request_bytes),
            format!("--max-txn-ops={}", core.config.requests.max_txn_ops),
            format!(
                "--auto-compaction-retention={}",
                if core.config.store.has_auto_compaction() { "(set)" } else { "0" }
            ),
            format!("--auth-token={}", core.authenticator.describe_tokens()),
        ],
        outlook: Some(core.records.outlook.report_with_pauses(kvorum_telemetry::unix_now())),
        largest_prefixes,
        history_size,
        keys: core.reader.statistics().keys,
        compact_revision: core.reader.compact_revision().max(0),
        has_auto_compaction: core.config.store.has_auto_compaction(),
        reclaims_history: core.config.store.auto_reclaim,
        recent_sync_microseconds: u64::try_from(core.clock.sync_time().as_micros()).unwrap_or(u64::MAX),
        auth_revision: auth_revision(core),
        is_not_serving: core.lifecycle.outages.first().is_some_and(|outage| outage != Outage::DamagedDatabase),
        is_forced: core.config.cluster.force_new_cluster,
        history_name: core.history_name().map_or(0, |name| name.0),
        database_commits,
        database_commit_microseconds,
        advertised_peer_urls: core.config.advertised_peer_urls.clone(),
        listen_peer_urls: core.config.listen_peer_urls.clone(),
        position,
        lost_files: core.files.loss().map(|loss| loss.to_string()).unwrap_or_default(),
        damage: core.lifecycle.damage().unwrap_or_default().to_owned(),
        lacks_checksums: core.files.database().is_some_and(|database| !database.has_checksums()),
        tasks: core.records.tasks.report(),
        warnings: kvorum_telemetry::log::recent_warnings(),
        last_repair: repair::last(core),
        repairing_members: repair::repairing_members(&core.reader.members()),
        interventions: core.records.activity.interventions.report(core.now()),
        lock_queues: lock_queues(core),
        further_settings: core.config.compared_settings.clone(),
        misconfigurations: core.config.misconfigurations.iter().take(MISCONFIGURATIONS_MAX).cloned().collect(),
        most_connected_client: most_connected.map(|(client, _)| client.to_string()).unwrap_or_default(),
        most_connections: most_connected.map_or(0, |(_, count)| count),
        machine_network_bytes,
        network_bytes,
        last_log_term: last_entry.term.0,
        last_log_index: last_entry.index.0,
        data_dir: core.config.data_dir.display().to_string(),
        archive: core.archive.as_ref().map(|archive| archive.state()),
        // Without these, release 0.4 ignores parts of the report.
        has_reliable_prefixes: true,
        reports_maintenance: true,
        has_plain_warnings: true,
        ..MemberReport::default()
    };

    core.peers.metrics().iter().for_each(|peer| add_contact(&mut report, peer));
    let members = core.reader.members();
    join_all(report.contact_failures.iter_mut().map(|failure| add_resolved(&members, failure))).await;
    core.records.activity.fill_watchers(&mut report);
    role_risks::fill(core, &mut report);
    core.records.outlook.others.lock().fill(core.now(), &mut report);
    report
}

/// The report of the leader; `None` if no other member leads, or if it does not answer.
pub async fn of_other_leader(core: &Core, dialer: &Dialer) -> Option<MemberReport> {
    let id = core.leader().filter(|id| *id != core.config.member_id)?;
    let leader = core.reader.members().members.get(&id).cloned()?;
    ask(core, dialer, &leader).await.ok()
}

/// The applied index and the revision that belongs to it.
///
/// The two match only between entries, so they are read under the machine's lock. A report must not wait for a slow
/// entry, so this returns `None` if the lock stays busy.
async fn position(core: &Core) -> Option<Position> {
    for _ in 0..POSITION_ATTEMPTS_MAX {
        if let Some(_machine) = core.locks.machine.try_lock() {
            return Some(Position { index: core.reader.applied_index().0, revision: core.reader.revision() });
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    None
}

fn lock_queues(core: &Core) -> Vec<LockQueue> {
    let keys = core.reader.lock_keys();
    core.records.outlook.revision_times.lock().long_queues(core.now(), &keys)
}

/// The revision of the users and roles; 0 while authentication is disabled.
pub fn auth_revision(core: &Core) -> u64 {
    let auth = core.reader.auth();
    if auth.is_enabled() { auth.revision() } else { 0 }
}

fn add_contact(report: &mut MemberReport, peer: &PeerMetrics) {
    let mut contact = Contact {
        member_id: peer.member_id.0,
        disconnections: peer.streams.ends.count_within(DISCONNECTIONS_AGE_MAX),
        probes: peer.probes.answered.count_within(PROBES_AGE_MAX),
        delayed_probes: peer.probes.delayed.count_within(PROBES_AGE_MAX),
        ..Contact::default()
    };
    if let Some((failing_for, failure)) = peer.streams.failure() {
        contact.failure = failure.text;
        contact.failing_milliseconds = u64::try_from(failing_for.as_millis()).unwrap_or(u64::MAX);
        let caller = peer.streams.caller.lock().map(|address| address.to_string()).unwrap_or_default();
        let kind = failure.kind.into();
        report.contact_failures.push(ContactFailure {
            member_id: peer.member_id.0,
            kind,
            caller,
            resolved: Vec::new(),
        });
    }
    report.contacts.push(contact);
    report
        .disconnection_ages_milliseconds
        .push(peer.streams.ends.age_of_latest().map_or(0, |age| age.as_millis() as u64));

    if let Some(addresses) = peer.streams.takeovers.competitors() {
        let addresses = addresses.iter().map(ToString::to_string).collect();
        report.duplicates.push(DuplicateMember { member_id: peer.member_id.0, addresses });
    }
}

/// Looks up the host name of a member that cannot be reached: on this machine, the name may lead to an old address.
async fn add_resolved(members: &Membership, failure: &mut ContactFailure) {
    let urls = members.members.get(&MemberId(failure.member_id)).into_iter().flat_map(|member| &member.peer_urls);
    let has_name = |url: &Url| url.socket_path().is_none() && url.host().parse::<IpAddr>().is_err();
    let Some(url) = urls.filter_map(|url| Url::parse(url).ok()).find(has_name) else { return };

    if let Ok(Ok(found)) = tokio::time::timeout(LOOKUP_TIME_MAX, kvorum_net::lookup::addresses(url.host(), 0)).await {
        failure.resolved = found.iter().take(RESOLVED_MAX).map(|address| address.ip().to_string()).collect();
    }
}

fn stall(core: &Core) -> Stall {
    let stuck = core.raft().stuck();
    match stuck {
        Some(Stuck::Log) => Stall::LogStalled,
        _ if core.backend.commit_time().is_some_and(|time| time >= core.config.request_timeout / 2) => {
            Stall::DatabaseStalled
        }
        Some(Stuck::Database) => Stall::DatabaseStalled,
        Some(Stuck::Apply) => Stall::ApplyStalled,
        Some(Stuck::Commit) => Stall::ReplicationStalled,
        Some(Stuck::Proposals) | None => Stall::NotStalled,
    }
}

/// Adds a report for each member that has none in `reports` yet. For a member that does not answer, the report has only
/// the reason.
pub async fn complete(core: &Core, dialer: &Dialer, reports: &mut Vec<MemberReport>) {
    let is_missing = |id: MemberId| {
        let ours = reports.iter().filter(|report| report.cluster_id == core.config.cluster_id);
        ours.filter_map(|report| report.activity.as_ref()).all(|activity| activity.member_id != id.0)
    };

    let membership = core.reader.members();
    let others: Vec<&Member> = membership.members.values().filter(|other| other.id != core.config.member_id).collect();
    let missing = others.iter().filter(|member| is_missing(member.id));
    let mut added = join_all(missing.map(|member| ask_any_way(core, dialer, member, &others))).await;

    // Make the own report last, so that it is fresh: the other members may take seconds to answer.
    if is_missing(core.config.member_id) {
        added.push(own(core).await);
    }
    reports.extend(added);
}

/// Fetches the report of `member`: directly, and after `RELAY_DELAY` also through `others`. The first report wins.
async fn ask_any_way(core: &Core, dialer: &Dialer, member: &Member, others: &[&Member]) -> MemberReport {
    let request = RelayRequest { member_id: member.id.0 };
    let through = async |other: &Member| {
        let answer: ReportResponse = diagnostics::ask(core, dialer, other, "Relay", &request).await.map_err(drop)?;
        answer.reports.into_iter().next().ok_or(())
    };
    let relayed = async {
        tokio::time::sleep(RELAY_DELAY).await;
        let relays = others.iter().filter(|other| other.id != member.id);
        let relays: Vec<_> = relays.map(|other| Box::pin(through(other))).collect();
        if relays.is_empty() { None } else { select_ok(relays).await.ok().map(|(report, _)| report) }
    };

    let mut relayed = std::pin::pin!(tokio::time::timeout(ANSWER_TIME_MAX, relayed));
    let mut is_relay_over = false;
    let mut direct = std::pin::pin!(ask(core, dialer, member));
    let direct = loop {
        tokio::select! {
            direct = &mut direct => break direct,
            answer = &mut relayed, if !is_relay_over => match answer {
                Ok(Some(report)) => return report,
                _ => is_relay_over = true,
            },
        }
    };

    match direct {
        Ok(report) => report,
        Err(reason) if is_relay_over => without_answer(core.config.cluster_id, member, &reason),
        Err(reason) => {
            relayed.await.ok().flatten().unwrap_or_else(|| without_answer(core.config.cluster_id, member, &reason))
        }
    }
}

/// Fetches a member's report directly. Fails only if the member cannot be reached, or another member answers at its
/// URL.
async fn ask(core: &Core, dialer: &Dialer, member: &Member) -> Result<MemberReport, NoAnswer> {
    let report = match diagnostics::ask(core, dialer, member, "Report", &ReportRequest::default()).await {
        Ok(ReportResponse { mut reports, .. }) => reports.pop().unwrap_or_default(),
        Err(reason @ NoAnswer::NoDiagnostics) => without_answer(core.config.cluster_id, member, &reason),
        // The peer port of a starting member fails all requests for diagnostics.
        Err(reason) if reason.kind() == FailureKind::Broken => {
            return Err(diagnostics::ask_about_disk(dialer, member).await.unwrap_or(reason));
        }
        Err(reason) => return Err(reason),
    };
    let answered = MemberId(report.activity.as_ref().map_or(0, |activity| activity.member_id));
    if answered != member.id {
        let who = core.reader.members().members.get(&answered).map_or_else(|| to_hex(answered), |own| own.name.clone());
        let text = format!("another member answers at its peer URL: {who}");
        return Err(NoAnswer::unreachable(FailureKind::OtherMember, text));
    }
    Ok(report)
}

fn without_answer(cluster_id: u64, member: &Member, reason: &NoAnswer) -> MemberReport {
    MemberReport {
        cluster_id,
        activity: Some(reason.activity_of(member)),
        unavailable_kind: reason.kind().into(),
        ..MemberReport::default()
    }
}

/// Answers a diagnostics request of another member. `None` for an unknown method or an invalid request.
///
/// `dialer` is `None` while this member starts or stops; it then relays no request.
pub(crate) async fn answer(
    core: &Core,
    dialer: Option<&Dialer>,
    method: &str,
    request: bytes::Bytes,
) -> Option<Vec<u8>> {
    let reports = match method {
        "Report" => vec![own(core).await],
        "LastError" => {
            let error = LastError::decode(request).ok()?;
            core.reader.members().members.get(&MemberId(error.member_id))?;
            core.records.outlook.others.lock().record_last_error(core.now(), &error);
            return Some(Vec::new());
        }
        "Relay" => {
            let wanted = MemberId(RelayRequest::decode(request).ok()?.member_id);
            let member = core.reader.members().members.get(&wanted).cloned()?;
            ask(core, dialer?, &member).await.into_iter().collect()
        }
        _ => return diagnostics::answer(core, method, request).await,
    };
    Some(ReportResponse { header: core.current_header(), reports, ..ReportResponse::default() }.encode_to_vec())
}

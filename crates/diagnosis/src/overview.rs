//! What a diagnosis says beside its findings: the summary, each member's place, and what was and was not checked.

use kvorum_api::kvorumpb::{Contact, MemberView};
use kvorum_base::units::count;
use kvorum_telemetry::findings::words::{plain, took};

use super::cluster::{Cluster, Member};
use super::contacts::lasting_failure;

/// Each with whether it needs several members.
const CHECKS: &[(&str, bool)] = &[
    ("the leader", false),
    ("the connections between the members, in both directions", true),
    ("lag, revisions, versions, settings and clocks of the members", true),
    ("alarms, quota and history", false),
    ("stalled and slow disks", false),
    ("disk space, memory, descriptors, threads, connections and certificates", false),
    ("incidents and logged warnings of the last hour", false),
    ("queues at locks and elections", false),
    ("processors, and pauses of the processes", false),
    ("failed requests", false),
    ("the load from ranges, deletes, watchers, leases, logins and compactions", false),
];

/// How the cluster is doing, in one sentence.
pub fn summary(cluster: &Cluster) -> String {
    let answering = cluster.members.iter().filter(|member| !member.is_down()).count();
    let answers = match (answering, cluster.members.len()) {
        (1, 1) => "The only member answers".to_owned(),
        (some, all) if some == all => format!("All {all} members answer"),
        (some, all) => format!("{some} of {all} members answer"),
    };
    let leader = match cluster.leader() {
        Some(id) => format!("{} leads", cluster.name(id)),
        None if cluster.may_have_unseen_majority() => "no leader is known".to_owned(),
        None => "there is no leader".to_owned(),
    };
    let fullest = cluster.answering().filter_map(Member::percent_of_quota).max();
    let space = fullest.map_or(String::new(), |percent| format!("; the database uses {percent} % of its quota"));
    format!("{answers}, {leader}; {}{space}.", requests(cluster))
}

fn requests(cluster: &Cluster) -> String {
    let total: u64 = cluster.intervals().flat_map(|interval| &interval.stages).map(|stage| stage.microseconds).sum();
    let Some(average) = total.checked_div(cluster.calls()) else {
        return "there were no requests in the last minute".to_owned();
    };
    let rate = match cluster.calls_per_second() {
        1 => "was 1 request".to_owned(),
        several => format!("were {} requests", count(several)),
    };
    let slowest = cluster.intervals().map(|interval| interval.slowest_microseconds).max().unwrap_or(0);
    format!(
        "in the last minute there {rate} per second, which took {} on average and {} at most",
        took(average),
        took(slowest)
    )
}

pub fn view(cluster: &Cluster, member: &Member) -> MemberView {
    let activity = &member.activity;
    MemberView {
        member_id: member.id.0,
        name: if activity.member_name.is_empty() { member.name.clone() } else { activity.member_name.clone() },
        is_learner: activity.is_learner,
        client_urls: member.client_urls().to_vec(),
        unavailable: activity.unavailable.clone(),
        has_no_diagnostics: activity.has_no_diagnostics,
        leader: activity.leader,
        term: member.report.term,
        contacts: cluster.members.iter().filter_map(|to| shown_contact(member, to)).collect(),
    }
}

fn shown_contact(from: &Member, to: &Member) -> Option<Contact> {
    let contact = from.report.contacts.iter().find(|contact| contact.member_id == to.id.0)?;
    Some(match lasting_failure(from, to, contact) {
        // The connections to a paused member stay open for some seconds, and those to a starting member fail obscurely.
        _ if to.is_down() => Contact { failure: to.activity.unavailable.clone(), ..*contact },
        Some(_) => contact.clone(),
        None => Contact { failure: String::new(), failing_milliseconds: 0, ..*contact },
    })
}

pub fn checked(cluster: &Cluster) -> Vec<String> {
    let applies = |(_, needs_several): &&(&str, bool)| !needs_several || cluster.members.len() > 1;
    let mut checks: Vec<&str> = CHECKS.iter().filter(applies).map(|(check, _)| *check).collect();
    if cluster.answering().any(|member| member.further_setting("--audit-log") == Some("(set)")) {
        checks.push("the audit file");
    }
    if has_archive(cluster) {
        checks.push("the archive");
    }
    checks.into_iter().map(str::to_owned).collect()
}

fn has_archive(cluster: &Cluster) -> bool {
    cluster.answering().any(|member| member.report.archive.is_some())
}

pub fn not_checked(cluster: &Cluster, are_client_urls_tried: bool) -> Vec<String> {
    let mut gaps = Vec::new();
    for member @ Member { name, activity, report, .. } in &cluster.members {
        if member.is_down() {
            gaps.push(format!("{name}, which does not answer"));
        } else if activity.has_no_diagnostics {
            gaps.push(format!("{name}, except that it answers: {}", activity.unavailable));
        }
        let unchecked = report.outlook.iter().flat_map(|outlook| &outlook.unchecked);
        gaps.extend(unchecked.map(|gap| format!("on {name}, {gap}")));
    }
    let mut links = cluster.answering().flat_map(|member| &member.activity.links);
    if links.any(|link| link.is_connected && link.round_trip_microseconds == 0) {
        gaps.push("some round trips and clocks: they are measured a few seconds after a start".to_owned());
    }
    let is_told = |endpoint: &str| cluster.members.iter().any(|member| member.is_down() && member.is_at(endpoint));
    for silent in cluster.silent_endpoints.iter().filter(|silent| !is_told(&silent.endpoint)) {
        gaps.push(format!("the endpoint {}: {}", plain(&silent.endpoint), silent.reason));
    }
    if cluster.members.len() > 1 {
        gaps.push(
            "whether the members have the same keys and values (`kvorumctl endpoint hashkv --cluster`)".to_owned(),
        );
    }
    if !are_client_urls_tried {
        gaps.push("whether the advertised client URLs work (`kvorumctl endpoint health --cluster`)".to_owned());
    }
    if !has_archive(cluster) {
        gaps.push("backups: no member that answers has --archive".to_owned());
    }
    gaps.push("the clients, and their network".to_owned());
    gaps
}

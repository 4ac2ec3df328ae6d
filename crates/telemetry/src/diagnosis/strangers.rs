//! Reports that do not belong to the cluster: the caller's endpoints lead to another cluster, to a member that was removed,
//! or to two halves that have each become a cluster.

use std::time::Duration;

use kvorum_api::kvorumpb::{MemberActivity, MemberReport, Severity};
use kvorum_base::ids::to_hex;
use kvorum_base::units::time;

use super::Suspicion;
use super::cluster::{Cluster, listed, plain};
use super::states::state;

/// A member that is removed while it runs calls for a moment, until it learns of that.
const CALLING_MILLISECONDS_MIN: u64 = 5_000;

pub fn suspicions(cluster: &Cluster) -> Vec<Suspicion> {
    let strangers = cluster.strangers.iter().filter(|report| !report.endpoint.is_empty());
    let (removed, foreign): (Vec<&MemberReport>, Vec<&MemberReport>) =
        strangers.partition(|report| report.cluster_id == cluster.id);
    let mut found = Vec::from_iter(split(cluster));
    found.extend(cluster.reporting().filter_map(|member| forced(cluster, member)));
    found.extend(restarting_after_removal(cluster).filter(|_| removed.is_empty()));
    if !foreign.is_empty() {
        let described =
            |report: &&MemberReport| format!("{} to {}", plain(&report.endpoint), to_hex(report.cluster_id));
        let summary = format!(
            "The endpoints belong to different clusters: {}, and the others to {}, which this diagnosis is about. Clients with \
             these endpoints may get the data of either.",
            listed(&foreign.iter().map(described).collect::<Vec<_>>()),
            to_hex(cluster.id)
        );
        let advice = "Keep clients away from the other cluster. Unless the endpoint is wrong, that member was restored alone, or started \
                      with another data directory or --initial-cluster; `kvorumctl endpoint status` shows all of them.";
        found.push(state(Severity::Warning, "other-cluster", summary, advice));
    }
    for report in removed {
        let summary =
            format!("The member at {} was removed from the cluster, but still runs.", plain(&report.endpoint));
        let advice = "Its data are no longer updated: take it out of the clients' endpoints.";
        found.push(state(Severity::Warning, "removed-member", summary, advice));
    }
    found
}

fn restarting_after_removal(cluster: &Cluster) -> Option<Suspicion> {
    let callers =
        cluster.reporting().filter(|(_, report)| !report.is_forced).filter_map(|(_, report)| report.removed_caller);
    let caller = callers
        .filter(|caller| caller.lasted_milliseconds >= CALLING_MILLISECONDS_MIN)
        .min_by_key(|caller| (caller.age_milliseconds, caller.member_id))?;
    let summary = format!(
        "The member {} was removed from the cluster, but is started again with its old data. It last called {} ago.",
        to_hex(caller.member_id),
        time(Duration::from_millis(caller.age_milliseconds.max(1000)))
    );
    let advice = "It stops each time: turn it off, and take it out of the clients' endpoints. The line \"rejected stream from remote \
                  peer because it was removed\" in the log has its address. To use that machine again, run `kvorumctl member \
                  add`, and start it with another --data-dir.";
    Some(state(Severity::Warning, "removed-member", summary, advice))
}

/// Former members that call one which was forced into a new cluster are told that they were removed, and stop.
fn forced(cluster: &Cluster, (member, report): (&MemberActivity, &MemberReport)) -> Option<Suspicion> {
    let name = report.is_forced.then(|| cluster.name(member.member_id))?;
    let flag = "Take the flag out of its configuration: each start with it removes all other members.";
    // Later callers may be members that joined and were removed in the ordinary way.
    let suspicion = if report.removed_callers > 0 && cluster.members.len() == 1 {
        let summary = format!(
            "{name} was started with --force-new-cluster while {} of its former members still ran. They were told that they are \
             removed, and stop. Writes that only they have are missing here.",
            report.removed_callers
        );
        let advice = format!(
            "Keep their data directories, and find out which side has the newer data before clients write more. {flag}"
        );
        state(Severity::Critical, "forced-new-cluster", summary, advice)
    } else {
        let summary = format!("{name} was started with --force-new-cluster.");
        let advice = format!("{flag} Make sure that its former members do not run as a cluster of their own.");
        state(Severity::Notice, "forced-new-cluster", summary, advice)
    };
    Some(Suspicion { member_id: member.member_id, ..suspicion })
}

/// `--force-new-cluster` keeps the id of the cluster.
fn split(cluster: &Cluster) -> Option<Suspicion> {
    let following = || {
        let reports = cluster.reports.iter().chain(cluster.strangers).filter(|report| report.cluster_id == cluster.id);
        let members = reports.filter_map(|report| Some((report.activity.as_ref()?, report)));
        members.filter(|(member, report)| member.leader != 0 && !report.members.is_empty())
    };
    let excludes = |(one, report): (&MemberActivity, &MemberReport), other: &MemberActivity| {
        one.leader != other.leader
            && report.members.iter().all(|listed| ![other.member_id, other.leader].contains(&listed.id))
    };
    let (one, other) =
        following().find_map(|one| Some((one.0, following().find(|other| excludes(one, other.0))?.0)))?;
    let summary = format!(
        "The cluster is split: {} and {} have different leaders and different member lists. Both take writes that the other \
         never gets.",
        plain(&one.member_name),
        plain(&other.member_name)
    );
    let advice = "One side was started as a new cluster while the other still had a majority. Send all clients to one side, and \
                  save a snapshot of each before you change anything else.";
    let explains = &["removed-member", "unreachable-member", "member-without-leader", "broken-link", "lagging-member"];
    Some(Suspicion { explains, ..state(Severity::Critical, "split-cluster", summary, advice) })
}

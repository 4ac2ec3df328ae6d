//! Reports that do not belong to the cluster: the caller's endpoints lead to another cluster, to a member that was
//! removed, or to two halves that have each become a cluster. Also a second process with the id of a member.

use std::collections::BTreeSet;

use kvorum_api::{GrpcMethod, MemberId};
use kvorum_base::ids::to_hex;
use kvorum_telemetry::findings::words::{lasted, listed, plain};
use kvorum_telemetry::findings::{Cause, Finding, Subject, catalog, warning_if};

use super::causers;
use super::cluster::{Cluster, Member};

/// A member that is removed while it runs calls for a moment, until it learns of that.
const CALLING_MILLISECONDS_MIN: u64 = 5_000;
/// After a planned removal, its supervisor starts it again until the operator, or the chart, turns it off.
const FORGOTTEN_MILLISECONDS_MIN: u64 = 600_000;

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let strangers = cluster.strangers.iter().filter(|stranger| !stranger.report.endpoint.is_empty());
    let (removed, foreign): (Vec<&Member>, Vec<&Member>) =
        strangers.partition(|stranger| stranger.report.cluster_id == cluster.id);
    let mut found = Vec::from_iter(split(cluster));
    found.extend(cluster.answering().filter(|member| member.report.is_forced).map(|member| forced(cluster, member)));
    let remover = causers::caller_of(cluster, &[GrpcMethod::MemberRemove]);
    let restarting = restarting_after_removal(cluster).filter(|_| removed.is_empty());
    found.extend(restarting.map(|finding| finding.with_evidence(&remover)));
    found.extend(other_cluster(cluster, &foreign));
    for stranger in removed {
        let endpoint = plain(&stranger.report.endpoint);
        let summary = format!("The member at {endpoint} was removed from the cluster, but still runs.");
        found.push(Finding::warning(Cause::RemovedMember, Subject::Cluster, summary).with_evidence(&remover));
    }
    found.extend(cluster.members.iter().filter_map(|member| duplicate(cluster, member)));
    found
}

/// Each of two processes with one id opens its streams again as soon as the other has taken them.
fn duplicate(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let reported = cluster.answering().flat_map(|witness| &witness.report.duplicates);
    let reported: Vec<_> = reported.filter(|duplicate| duplicate.member_id == member.id.0).collect();
    reported.first()?;

    let addresses: BTreeSet<String> = reported.iter().flat_map(|one| &one.addresses).map(|one| plain(one)).collect();
    let summary = format!(
        "Two processes run as {}, so one has a copy of its data directory: their connections from {} keep replacing \
         each other. The member list has {} at {}.",
        member.name,
        listed(&Vec::from_iter(addresses)),
        member.name,
        plain(&member.peer_urls().join(","))
    );
    // Both may vote, so an election is no longer safe.
    Some(Finding::critical(Cause::DuplicateMember, member.subject(), summary))
}

fn other_cluster(cluster: &Cluster, foreign: &[&Member]) -> Option<Finding> {
    foreign.first()?;
    let described = |one: &&Member| format!("{} to {}", plain(&one.report.endpoint), to_hex(one.report.cluster_id));
    let summary = format!(
        "The endpoints belong to different clusters: {}, and the others to {}, which this diagnosis is about. Clients \
         with these endpoints may get the data of either.",
        listed(&foreign.iter().map(described).collect::<Vec<_>>()),
        to_hex(cluster.id)
    );
    Some(Finding::critical(Cause::OtherCluster, Subject::Cluster, summary))
}

fn restarting_after_removal(cluster: &Cluster) -> Option<Finding> {
    let called = cluster.answering().filter(|member| !member.report.is_forced);
    let caller = called
        .filter_map(|member| member.report.removed_caller)
        .filter(|caller| caller.lasted_milliseconds >= CALLING_MILLISECONDS_MIN)
        .min_by_key(|caller| (caller.age_milliseconds, caller.member_id))?;
    let summary = format!(
        "The member {} was removed from the cluster, but is started again with its old data. It last called {} ago.",
        to_hex(caller.member_id),
        lasted(caller.age_milliseconds)
    );
    let severity = warning_if(caller.lasted_milliseconds >= FORGOTTEN_MILLISECONDS_MIN);
    Some(Finding::new(severity, Cause::RemovedMember, Subject::Cluster, summary).with_advice(
        "It stops each time: turn it off, and take it out of the clients' endpoints. The line \"rejected stream from \
         remote peer because it was removed\" in the log has its address. To use that machine again, run `kvorumctl \
         member add`, and start it with another --data-dir.",
    ))
}

/// Former members that call one which was forced into a new cluster are told that they were removed. They stop,
/// unless they have later writes of clients.
fn forced(cluster: &Cluster, member: &Member) -> Finding {
    let Member { name, report, .. } = member;
    let remedy = catalog::entry(Cause::ForcedNewCluster).remedy;
    // Later callers may be members that joined and were removed in the ordinary way.
    if report.removed_callers == 0 || cluster.members.len() > 1 {
        let summary = format!("{name} was started with --force-new-cluster.");
        let advice = format!("{remedy} Make sure that its former members do not run as a cluster of their own.");
        return Finding::notice(Cause::ForcedNewCluster, member.subject(), summary).with_advice(advice);
    }
    let summary = format!(
        "{name} was started with --force-new-cluster while {} of its former members still ran. Writes that only they \
         have are missing here. Those with such writes may keep running as a second cluster (split brain).",
        report.removed_callers
    );
    let advice = format!(
        "Check whether they still run. Keep their data directories, and find out which side has the newer data before \
         clients write more. {remedy}"
    );
    Finding::critical(Cause::ForcedNewCluster, member.subject(), summary).with_advice(advice)
}

/// `--force-new-cluster` keeps the id of the cluster.
fn split(cluster: &Cluster) -> Option<Finding> {
    let has_side = |member: &&Member| {
        member.report.cluster_id == cluster.id && member.leader.is_some() && !member.report.members.is_empty()
    };
    let following = || cluster.members.iter().chain(&cluster.strangers).filter(has_side);
    let (one, other) = following().find_map(|one| Some((one, following().find(|other| excludes(one, other))?)))?;
    let summary = format!(
        "The cluster is split: {} and {} have different leaders and different member lists. Both take writes that the \
         other never gets.",
        one.name, other.name
    );
    Some(Finding::critical(Cause::SplitCluster, Subject::Cluster, summary))
}

fn excludes(one: &Member, other: &Member) -> bool {
    one.leader != other.leader
        && one.report.members.iter().all(|listed| ![Some(other.id), other.leader].contains(&Some(MemberId(listed.id))))
}

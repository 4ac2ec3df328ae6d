//! What runs out or expires, and what happened in the last hour. The rules are in [`kvorum_telemetry::outlook`],
//! because a member's log and metrics follow them too.

use kvorum_api::kvorumpb::{FailureKind, Outlook, Reserve, Severity, incident, reserve};
use kvorum_telemetry::findings::Finding;
use kvorum_telemetry::limits::JUDGED_RESERVES_MAX;
use kvorum_telemetry::outlook::{incidents, recent, reserves};

use super::causers;
use super::cluster::{Cluster, Member};

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let mut found = Vec::new();
    for member in cluster.answering() {
        let Some(outlook) = &member.report.outlook else { continue };
        // `space` has the quota, also for members without an outlook.
        let judged = outlook.reserves.iter().take(JUDGED_RESERVES_MAX).filter(|one| one.kind() != reserve::Kind::Quota);
        found.extend(judged.filter_map(|reserve| of_reserve(member, reserve)));
        found.extend(incidents::kinds().filter_map(|kind| of_incidents(cluster, member, outlook, kind)));
    }
    found
}

fn of_reserve(member: &Member, reserve: &Reserve) -> Option<Finding> {
    let finding = reserves::finding(reserve, member.subject(), &member.name, &[])?;
    Some(match reserve.kind() {
        reserve::Kind::Connections | reserve::Kind::Descriptors => {
            finding.with_evidence(&causers::most_connected(member))
        }
        _ => finding,
    })
}

fn of_incidents(cluster: &Cluster, member: &Member, outlook: &Outlook, kind: incident::Kind) -> Option<Finding> {
    use incident::Kind::{LargeRequests, LeaderChange, Overload, PeerTls, Stranger};
    let finding = recent::finding(outlook, kind, member.subject(), &member.name)?;
    match kind {
        // Refusals that continue belong to the present.
        Overload | LargeRequests if recent::is_flood(outlook, kind) => None,
        // A learner does not vote, so it cannot tell a handover from an election.
        LeaderChange if member.activity.is_learner => None,
        PeerTls if finding.severity == Severity::Notice => Some(finding.with_advice(
            "This is normal for a moment after a member has got a new address. If it lasts, correct the certificate or \
             the settings that the reason names.",
        )),
        // Members that work together are not the ones that went astray. The caller may be at the URL of one of them.
        Stranger if cluster.answering().count() > 1 && cluster.leader().is_some() => {
            let is_listed = cluster.members.iter().any(|other| other.failure == Some(FailureKind::OtherCluster));
            let advice = "The members of this cluster work together, so look at the caller: it has another data \
                directory or --initial-cluster-token, or its cluster still lists this address.";
            (!is_listed).then(|| finding.with_advice(advice))
        }
        _ => Some(finding),
    }
}

//! What runs out or expires, and what happened in the last hour. The rules are in [`crate::outlook`], because a member's log and
//! metrics follow them too.

use super::Suspicion;
use super::cluster::{Cluster, is_foreign};
use super::states::state;
use crate::outlook::Verdict;
use crate::outlook::findings::{MemberOutlook, verdicts};

pub fn suspicions(cluster: &Cluster) -> Vec<Suspicion> {
    let outlooks = cluster.reporting().filter_map(|(member, report)| {
        let id = member.member_id;
        Some(MemberOutlook { id, name: cluster.name(id), outlook: report.outlook.as_ref()? })
    });
    let suspicion = |(member_id, Verdict { severity, cause, summary, advice })| {
        let explains: &[&str] = match cause {
            "database-fills-up" => &["database-nearly-full"],
            "disk-nearly-full" => &["disk-too-small"],
            "archive-lags" => &["archive-not-written", "recent-archive-failures"],
            _ => &[],
        };
        // Members that work together are not the ones that went astray.
        let advice = if cause == "recent-strangers" && cluster.answering().count() > 1 && cluster.leader().is_some() {
            if cluster.members.iter().any(is_foreign) {
                return None;
            }
            "The members of this cluster work together, so look at the caller: it has another data directory or \
             --initial-cluster-token, or its cluster still lists this address."
                .to_owned()
        } else {
            advice.to_owned()
        };
        Some(Suspicion { member_id, explains, ..state(severity, cause, summary, advice) })
    };
    verdicts(&outlooks.collect::<Vec<_>>()).into_iter().filter_map(suspicion).collect()
}

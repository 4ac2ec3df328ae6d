//! What runs out or expires, and what happened in the last hour. The rules are in [`crate::outlook`], because a member's log and
//! metrics follow them too.

use super::Suspicion;
use super::cluster::Cluster;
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
        Suspicion { member_id, explains, ..state(severity, cause, summary, advice) }
    };
    verdicts(&outlooks.collect::<Vec<_>>()).into_iter().map(suspicion).collect()
}

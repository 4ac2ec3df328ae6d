//! Members whose process did not run at times. Whatever is measured across a pause seems slow, so the rules about disks and the
//! network ask here what to leave out.

use std::time::Duration;

use kvorum_api::kvorumpb::{MemberActivity, MemberReport, Severity};
use kvorum_base::units::{count, time};

use super::Suspicion;
use super::cluster::Cluster;
use super::states::state;
use crate::outlook::pauses::Paused;

/// Pauses are a finding from so many in a minute on, if they took this long together.
const PAUSES_MIN: u64 = 3;
const TOTAL_MIN: Duration = Duration::from_secs(3);

/// A round trip is the shortest of the probes in about this time.
const ROUND_TRIP_AGE_MAX: Duration = Duration::from_secs(15);

pub fn of_report(report: &MemberReport) -> Paused {
    report.outlook.as_ref().map(Paused::of).unwrap_or_default()
}

pub fn of_member(cluster: &Cluster, id: u64) -> Paused {
    let own = cluster.reporting().find(|(member, _)| member.member_id == id);
    own.map(|(_, report)| of_report(report)).unwrap_or_default()
}

pub fn are_repeated(paused: Paused) -> bool {
    paused.count >= PAUSES_MIN && paused.total >= TOTAL_MIN
}

/// Whether pauses may have delayed all probes from which the member's round trips are known.
pub fn spoil_round_trips(paused: Paused) -> bool {
    are_repeated(paused) && paused.age < ROUND_TRIP_AGE_MAX
}

pub fn suspicions(cluster: &Cluster) -> Vec<Suspicion> {
    let suspicion = |(member, report): (&MemberActivity, &MemberReport)| {
        let paused = Some(of_report(report)).filter(|paused| are_repeated(*paused))?;
        let name = cluster.name(member.member_id);
        let summary = format!(
            "The process of {name} did not run {} times in the last minute, for {} or more in total, most recently {} ago.",
            count(paused.count),
            time(paused.total),
            time(paused.age.max(Duration::from_secs(1)))
        );
        let advice = format!(
            "Look for what stops {name}: a CPU limit (nr_throttled in cpu.stat), a paused virtual machine or swapping (st, si \
             and so in `vmstat 1`), an overloaded machine, or SIGSTOP. Its clients wait meanwhile, and all writes do if it leads."
        );
        let explains = &["leader-changes", "failing-requests", "lagging-member"];
        let (member_id, cost) = (member.member_id, paused.microseconds_max());
        Some(Suspicion { member_id, cost, explains, ..state(Severity::Warning, "paused-member", summary, advice) })
    };
    cluster.reporting().filter_map(suspicion).collect()
}

//! What the diagnosis has looked at, and what it could not look at.

use super::cluster::{Cluster, is_down, plain};

/// Each with whether it needs several members.
const CHECKS: &[(&str, bool)] = &[
    ("the leader", false),
    ("the connections between the members, in both directions", true),
    ("lag, revisions, versions, settings and clocks of the members", true),
    ("alarms, quota and history", false),
    ("the audit file and the archive", false),
    ("stalled and slow disks", false),
    ("disk space, memory, descriptors, threads, connections and certificates", false),
    ("incidents of the last hour", false),
    ("processors, and pauses of the processes", false),
    ("failed requests", false),
    ("the load from ranges, deletes, watchers, leases, logins and compactions", false),
];

pub fn checked(cluster: &Cluster) -> Vec<String> {
    let applies = |(_, needs_several): &&(&str, bool)| !needs_several || cluster.members.len() > 1;
    CHECKS.iter().filter(applies).map(|(check, _)| (*check).to_owned()).collect()
}

pub fn not_checked(cluster: &Cluster) -> Vec<String> {
    let mut gaps = Vec::new();
    for (member, report) in cluster.members.iter().zip(cluster.reports) {
        let name = cluster.name(member.member_id);
        if is_down(member) {
            gaps.push(format!("{name}, which does not answer"));
        } else if member.has_no_diagnostics {
            gaps.push(format!("{name}, except that it answers: {}", member.unavailable));
        } else if report.is_partial {
            gaps.push(format!(
                "whom {name} reaches, its stalls, errors, reserves and last hour: it runs an older version"
            ));
        }
        gaps.extend(
            report.outlook.iter().flat_map(|outlook| &outlook.unchecked).map(|gap| format!("on {name}, {gap}")),
        );
    }
    let mut links = cluster.answering().flat_map(|member| &member.links);
    if links.any(|link| link.is_connected && link.round_trip_microseconds == 0) {
        gaps.push("some round trips and clocks: they are measured a few seconds after a start".to_owned());
    }
    for silent in cluster.silent_endpoints {
        gaps.push(format!("the endpoint {}: {}", plain(&silent.endpoint), silent.reason));
    }
    if cluster.members.len() > 1 {
        gaps.push(
            "whether the members have the same keys and values (`kvorumctl endpoint hashkv --cluster`)".to_owned(),
        );
    }
    gaps.push("whether the advertised client URLs work (`kvorumctl endpoint health --cluster`)".to_owned());
    gaps.push("the clients, and their network".to_owned());
    gaps
}

//! Roles about whose rights the members of a mixed cluster can disagree. A member reports them only in such a cluster.

use std::collections::BTreeMap;

use kvorum_api::kvorumpb::RoleAtRisk;
use kvorum_base::golang::quote;
use kvorum_telemetry::findings::words::{listed, plain};
use kvorum_telemetry::findings::{Cause, Finding, Subject, warning_if};

use super::cluster::Cluster;

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    // A member that has restarted does not remember a narrowing grant, so any member's word for it counts.
    let mut roles = BTreeMap::<&str, &RoleAtRisk>::new();
    for role in cluster.answering().flat_map(|member| &member.report.roles_at_risk) {
        if role.was_narrowed || !roles.contains_key(role.role.as_str()) {
            roles.insert(&role.role, role);
        }
    }
    if roles.is_empty() {
        return Vec::new();
    }

    let is_mixed = cluster.answering().any(|member| member.report.has_older_peer);
    let start = |role: &&RoleAtRisk| format!("{} (at the key {})", plain(&role.role), quote(&role.key));
    let summary = format!(
        "{} etcd, so a grant that reduces rights can make the data diverge in a role that has or had more than 12 \
         permissions, several with the same start key: {}.",
        if is_mixed { "A member runs" } else { "A member that has not answered may run" },
        listed(&roles.values().map(start).collect::<Vec<_>>()),
    );
    let finding = Finding::new(warning_if(is_mixed), Cause::RoleAtRisk, Subject::Cluster, summary);

    let narrowed: Vec<String> = roles.into_values().filter(|role| is_mixed && role.was_narrowed).map(range).collect();
    if narrowed.is_empty() {
        return vec![finding];
    }
    vec![finding.with_advice(format!(
        "Such a grant has been applied, so the members may already disagree about {}. Revoke each of these permissions \
         and grant it again, and then compare the members with `kvorumctl endpoint hashkv --cluster`.",
        listed(&narrowed)
    ))]
}

fn range(RoleAtRisk { role, key, range_end, .. }: &RoleAtRisk) -> String {
    match range_end[..] {
        [] => format!("the key {} in {}", quote(key), plain(role)),
        _ => format!("the range from {} to {} in {}", quote(key), quote(range_end), plain(role)),
    }
}

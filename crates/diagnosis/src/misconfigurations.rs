//! The settings that guard access or data, and that members report as not in effect. The members word them.

use kvorum_api::kvorumpb::Misconfiguration;
use kvorum_telemetry::findings::{Cause, Finding, Subject};

use super::cluster::{Cluster, Member};

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let members = cluster.answering();
    members.flat_map(|member| member.report.misconfigurations.iter().map(|one| finding(member, one))).collect()
}

fn finding(member: &Member, Misconfiguration { problem, remedy }: &Misconfiguration) -> Finding {
    Finding::warning(Cause::Misconfiguration, Subject::Member(member.id), format!("On {}, {problem}.", member.name))
        .with_advice(format!("To correct it, {remedy}. The member reads its settings when it starts."))
        .with_topic(problem)
}

//! Members that have repaired themselves. The finding comes from the member's record of its repair and from its present
//! role. The error that led to the repair is not quoted, because its advice is for a member that has no data.

use std::time::Duration;

use kvorum_api::kvorumpb::Repair;
use kvorum_telemetry::findings::words::lasted;
use kvorum_telemetry::findings::{Cause, Finding};

use super::cluster::{Cluster, Member};

/// A repair is reported for a day, so that one at night is seen in the morning.
const AGE_MILLISECONDS_MAX: u64 = 86_400_000;

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    cluster.answering().filter_map(finding).collect()
}

fn finding(member: &Member) -> Option<Finding> {
    let Repair { age_milliseconds, awaits_promotion } = member.report.last_repair?;
    let (name, age) = (&member.name, lasted(age_milliseconds));
    let notice = |summary: String| Finding::notice(Cause::RepairedMember, member.subject(), summary);

    if awaits_promotion {
        let summary = format!("{name} began to repair itself {age} ago, and does not vote yet.");
        let advice = "Keep it running. It asks for its promotion by itself once it has caught up.";
        return Some(notice(summary).with_advice(advice).with_topic("unfinished"));
    }
    // Damage that was found after the repair has its own finding.
    let summary = format!("{name} was repaired {age} ago, because its data were damaged, missing or outdated.");
    (age_milliseconds < AGE_MILLISECONDS_MAX && member.report.damage.is_empty())
        .then(|| notice(summary).ended_ago(Duration::from_millis(age_milliseconds)))
}

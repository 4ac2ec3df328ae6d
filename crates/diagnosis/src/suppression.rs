//! Decides which findings are reported, and in which order. No other module drops a finding because of another one.

use std::cmp::Reverse;

use kvorum_api::kvorumpb::{self, Severity};
use kvorum_telemetry::findings::{Cause, Finding, Subject, catalog};

use super::cluster::Cluster;

pub struct Reported {
    /// First what is wrong now, the most important first. Then what has ended, the latest first.
    pub findings: Vec<kvorumpb::Finding>,
    pub ended_findings: u32,
}

/// Leaves out consequences. Equal findings are merged, unless `lists_each_member`.
pub fn reported(cluster: &Cluster, found: Vec<Finding>, lists_each_member: bool) -> Reported {
    let explaining: Vec<&Finding> = found.iter().filter(|one| !consequences(one).is_empty()).collect();
    let is_explained = |one: &Finding| explaining.iter().any(|other| explains(cluster, other, one));
    let explained: Vec<bool> = found.iter().map(is_explained).collect();
    let mut kept: Vec<Finding> =
        found.into_iter().zip(explained).filter(|(_, is_explained)| !is_explained).map(|(one, _)| one).collect();
    // A busy processor accompanies many causes.
    kept.sort_by_key(|one| (one.ended, Reverse((one.severity, one.cause != Cause::BusyProcessor, one.cost))));

    let mut merged: Vec<(Finding, Vec<String>)> = Vec::new();
    for finding in kept {
        match merged.iter_mut().find(|(first, _)| !lists_each_member && first.is_like(&finding)) {
            Some((_, others)) => others.extend(finding.subject.members().iter().map(|id| cluster.name(*id))),
            None => merged.push((finding, Vec::new())),
        }
    }

    let ended_findings = merged.iter().map(|(finding, _)| u32::from(finding.ended.is_some())).sum();
    let findings = merged.into_iter().map(|(finding, others)| finding.into_message(&others)).collect();
    Reported { findings, ended_findings }
}

/// A finding hides a consequence that is no more severe, if both are about the same member or one is about the whole
/// cluster. What has ended does not explain what is wrong now.
fn explains(cluster: &Cluster, reason: &Finding, other: &Finding) -> bool {
    if reason.ended.is_some() && other.ended.is_none() {
        return false;
    }
    if other.is_independent || other.severity > reason.severity || !consequences(reason).contains(&other.cause) {
        return false;
    }
    let members = reason.subject.members();
    // The cluster does not wait for a learner.
    let has_voter = || members.iter().any(|id| cluster.member(*id).is_some_and(|own| !own.activity.is_learner));
    is_cluster_wide(reason)
        || (is_cluster_wide(other) && has_voter())
        || members.iter().any(|id| other.subject.members().contains(id))
}

fn consequences(finding: &Finding) -> &'static [Cause] {
    match finding.cause {
        // Such a member loses lines, and refuses nothing.
        Cause::AuditFailing if finding.severity < Severity::Critical => &[],
        cause => catalog::entry(cause).consequences,
    }
}

fn is_cluster_wide(finding: &Finding) -> bool {
    finding.subject == Subject::Cluster || catalog::entry(finding.cause).is_cluster_wide
}

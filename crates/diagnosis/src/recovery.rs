//! The steps that recover a cluster whose majority is gone for good.
//!
//! If too many voters say that they have lost their data, no wait can help, and the finding is critical. But no report
//! can prove that a silent member is gone. Then the finding is a notice beside `no-leader`, its advice begins with that
//! condition, and it is left out if there is evidence that enough of the missing members still run.

use kvorum_api::kvorumpb::FailureKind;
use kvorum_base::golang::printable;
use kvorum_base::shell;
use kvorum_telemetry::findings::words::{sentences, steps};
use kvorum_telemetry::findings::{Cause, Finding, Subject};

use super::cluster::{Cluster, Member, names};

/// The advice of other findings while [`Cluster::has_lost_majority`].
pub const SEE_STEPS: &str = "Follow the steps of the finding lost-majority.";

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    Vec::from_iter(if cluster.has_lost_majority() { Some(lost_data(cluster)) } else { silent_majority(cluster) })
}

fn lost_data(cluster: &Cluster) -> Finding {
    let lost: Vec<&Member> = cluster.voters().filter(|member| cluster.has_lost_data(member)).collect();
    let state = format!(
        "The data directory of {} is empty or damaged, so the cluster has lost its majority, and nothing can be \
         written. This does not end by itself.",
        names(lost.iter().copied())
    );
    let (prospect, recovery) = match survivor(cluster) {
        Some(survivor) => (
            format!("The cluster can {}", continuation(cluster, survivor, &lost)),
            format!("Otherwise, {}", recover_at(survivor)),
        ),
        None => (
            "No voter that answers has sound data.".to_owned(),
            "Otherwise start any other voter that has its data, and ask again. If there is none, keep all data \
             directories, and restore a backup."
                .to_owned(),
        ),
    };

    let mount = "If a volume is only not mounted, or a --data-dir is wrong, correct that: then no write is lost.";
    // A member that can rebuild its database from its log needs no recovery.
    let start = match names(lost.iter().copied().filter(|member| !member.waits_without_data())) {
        none if none.is_empty() => none,
        ended => format!("Start {ended} with --auto-repair. If a leader is elected now, you are done."),
    };
    let finding = Finding::critical(Cause::LostMajority, Subject::Cluster, sentences(&[&state, &prospect]));
    finding.with_advice(steps(&[mount, &start, &recovery]))
}

fn silent_majority(cluster: &Cluster) -> Option<Finding> {
    let missing: Vec<&Member> = cluster.voters().filter(|member| may_be_gone(cluster, member)).collect();
    if cluster.leader().is_some() || cluster.voters().count() - missing.len() >= cluster.majority() {
        return None;
    }

    let survivor = survivor(cluster)?;
    let continuation = continuation(cluster, survivor, &missing);
    let missing = names(missing);
    let summary = format!("If the data of {missing} are gone for good, the cluster can {continuation}");
    let steps = steps(&[
        "Make sure that they do not run anywhere on their old data.",
        &format!("Then, {}", recover_at(survivor)),
    ]);
    let advice = format!("Only if {missing} cannot come back with the data: {steps}");
    Some(Finding::notice(Cause::LostMajority, Subject::Cluster, summary).with_advice(advice))
}

/// Whether a member is missing, and nothing shows that it runs with its data. One that is starting may wait with an
/// older copy of its disk.
fn may_be_gone(cluster: &Cluster, member: &Member) -> bool {
    let speaks = |kind| matches!(kind, FailureKind::Tls | FailureKind::Protocol);
    let client_port_speaks = cluster.silent_endpoint(member).is_some_and(|one| one.is_connected || speaks(one.kind()));
    let waits = |kind| matches!(kind, FailureKind::Starting | FailureKind::NoData);
    member.failure.is_some_and(|kind| waits(kind) || !(speaks(kind) || client_port_speaks))
}

/// The voter with the newest log, among those that answer and have sound files.
fn survivor(cluster: &Cluster) -> Option<&Member> {
    let is_sound = |member: &&Member| {
        let report = &member.report;
        member.answers() && report.last_log_index > 0 && report.damage.is_empty() && report.lost_files.is_empty()
    };
    cluster.voters().filter(is_sound).max_by_key(|member| (member.report.last_log_term, member.report.last_log_index))
}

/// `continue from m1, which …`
fn continuation(cluster: &Cluster, survivor: &Member, gone: &[&Member]) -> String {
    let is_uncompared =
        |member: &&Member| member.report.last_log_index == 0 && gone.iter().all(|other| other.id != member.id);
    let doubt = match names(cluster.voters().filter(is_uncompared)) {
        none if none.is_empty() => none,
        uncompared => format!(" The log of {uncompared} could not be compared, and may be newer."),
    };
    format!(
        "continue from {}, which has the newest log of the voters that answer. Writes that it lacks are then \
         lost.{doubt}",
        survivor.name
    )
}

fn recover_at(survivor: &Member) -> String {
    // With other characters, the command that an operator sees would name another directory.
    let can_be_shown = |path: &&str| !path.is_empty() && !path.contains('`') && printable(path) == **path;
    let directory = Some(&*survivor.report.data_dir).filter(can_be_shown).unwrap_or("DIR");
    format!(
        "on the machine or in the pod of {}, while it runs: `kvorumutl recover --data-dir {}`. This asks first, and \
         keeps a copy. Members with --auto-repair then return by themselves.",
        survivor.name,
        shell::word(directory)
    )
}

//! The commands that recover a cluster whose majority is gone for good.
//!
//! No report can prove that a silent member is gone. So the finding is a notice beside `no-leader`, its advice begins
//! with that condition, and it is left out if there is evidence that enough of the missing members still run.

use kvorum_api::kvorumpb::FailureKind;
use kvorum_base::golang::printable;
use kvorum_base::shell;

use super::cluster::{Cluster, Member, names};
use crate::findings::words::sentences;
use crate::findings::{Cause, Finding, Subject};

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    Vec::from_iter(lost_majority(cluster))
}

fn lost_majority(cluster: &Cluster) -> Option<Finding> {
    let missing: Vec<&Member> = cluster.voters().filter(|member| may_be_gone(cluster, member)).collect();
    if cluster.leader().is_some() || cluster.voters().count() - missing.len() >= cluster.majority() {
        return None;
    }

    let is_sound = |member: &&Member| {
        let report = &member.report;
        member.answers() && report.last_log_index > 0 && report.damage.is_empty() && report.lost_files.is_empty()
    };
    let newest = |member: &&Member| (member.report.last_log_term, member.report.last_log_index);
    let survivor = cluster.voters().filter(is_sound).max_by_key(newest)?;
    let is_uncompared = |member: &&Member| !may_be_gone(cluster, member) && member.report.last_log_index == 0;
    let uncompared = names(cluster.voters().filter(is_uncompared));

    let name = &survivor.name;
    let missing = names(missing);
    let summary = sentences(&[
        &format!(
            "If the data of {missing} are gone for good, the cluster can continue from {name}, which has the newest \
             log of the voters that answer. Writes that it lacks are then lost."
        ),
        &if uncompared.is_empty() { uncompared } else { format!("The log of {uncompared} could not be compared.") },
    ]);
    let advice = format!("Only if {missing} cannot come back with the data: {}", steps(cluster, survivor));
    Some(Finding::notice(Cause::LostMajority, Subject::Cluster, summary).with_advice(advice))
}

/// Whether a member is missing, and nothing shows that it runs with its data. One that is starting may wait with an
/// empty disk.
fn may_be_gone(cluster: &Cluster, member: &Member) -> bool {
    let speaks = |kind| matches!(kind, FailureKind::Tls | FailureKind::Protocol);
    let client_port_speaks = cluster.silent_endpoint(member).is_some_and(|one| one.is_connected || speaks(one.kind()));
    member.failure.is_some_and(|kind| kind == FailureKind::Starting || !(speaks(kind) || client_port_speaks))
}

fn steps(cluster: &Cluster, survivor: &Member) -> String {
    let word = |text: &str| printable(&shell::word(text)).to_string();
    let name = &survivor.name;
    let directory = survivor.report.data_dir.trim_end_matches('/');
    let endpoint = word(survivor.client_urls().first().map_or("URL", String::as_str));
    let addition = |member: &Member| {
        let own_name = if member.activity.member_name.is_empty() { "NAME" } else { &member.activity.member_name };
        let urls = word(&member.peer_urls().join(","));
        format!("`kvorumctl --endpoints={endpoint} member add --learner --peer-urls={urls} -- {}`", word(own_name))
    };
    let additions: Vec<String> = cluster.members.iter().filter(|one| one.id != survivor.id).map(addition).collect();

    format!(
        "(1) Stop all members, and keep all but {name} from starting on their old data. (2) On {name}, keep a copy: \
         `cp -a {} {}`, and of its --wal-dir if it has one. (3) Start {name} once with its usual flags and \
         --force-new-cluster, then take that flag out. (4) Add the others one at a time: {}. Start each on an empty \
         data directory with the printed settings, and run `kvorumctl member promote` for it. (5) Restart the clients \
         that watch or cache keys.",
        word(directory),
        word(&format!("{directory}.before-recovery")),
        additions.join(", ")
    )
}

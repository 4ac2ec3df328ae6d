//! Members that hold different data: by the alarm of the checks for corruption, by their histories or by their
//! revisions.

use kvorum_api::HistoryName;
use kvorum_api::MemberId;
use kvorum_api::etcdserverpb::AlarmType;
use kvorum_api::kvorumpb::Position;
use kvorum_base::ids::to_hex;
use kvorum_base::units::count;
use kvorum_telemetry::findings::words::listed;
use kvorum_telemetry::findings::{Cause, Finding, Subject};

use super::cluster::{Cluster, Member};

const COMPARE: &str = "`kvorumctl endpoint hashkv --cluster --rev N` compares the members at a revision that all have.";

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let suspects = cluster.alarmed(AlarmType::Corrupt);
    // Without a majority that agrees, the alarm has the id 0.
    let alarms = suspects.iter().map(|id| corrupt(cluster, MemberId::from_wire(id.0), suspects.len()));
    alarms.chain(different_histories(cluster).or_else(|| different_revisions(cluster))).collect()
}

fn corrupt(cluster: &Cluster, suspect: Option<MemberId>, suspects: usize) -> Finding {
    let summary = format!("The alarm CORRUPT is raised: the data of {}.", who_differs(cluster, suspect));
    let advice = match suspect.map(|id| cluster.member(id)) {
        Some(Some(member)) if suspects == 1 && is_dispensable(cluster, member) => {
            format!("{} Then run `kvorumctl alarm disarm`.", replace(member))
        }
        Some(None) => {
            format!("That member has left the cluster. {COMPARE} If they agree, run `kvorumctl alarm disarm`.")
        }
        _ => keep_all(),
    };
    Finding::critical(Cause::Corrupt, suspect.map_or(Subject::Cluster, Subject::Member), summary).with_advice(advice)
}

/// Includes the members at the caller's endpoints that a recovery has left out of the member list.
fn different_histories(cluster: &Cluster) -> Option<Finding> {
    let is_named = |member: &&Member| member.report.cluster_id == cluster.id && member.report.history_name != 0;
    // A member that joins has neither the whole member list nor the cluster's history yet.
    let is_joining =
        |member: &&Member| member.report.is_not_serving && member.report.members.len() < cluster.members.len();
    let named: Vec<&Member> = cluster
        .answering()
        .chain(&cluster.strangers)
        .filter(|member| is_named(member) && !is_joining(member))
        .collect();
    named.windows(2).find(|pair| pair[0].report.history_name != pair[1].report.history_name)?;

    let described = |member: &&Member| format!("{} has {}", member.name, HistoryName(member.report.history_name));
    let summary = format!(
        "The members' data are of different histories, so they ignore each other: {}. They were not all restored or \
         recovered, or not from the same point.",
        listed(&named.iter().map(described).collect::<Vec<_>>())
    );
    let advice = "Keep a copy of each data directory. A majority with the history that you want is enough: start its \
        members, and replace the others. Otherwise stop all members, and restore each from the same snapshot.";
    Some(Finding::critical(Cause::DifferentData, Subject::Cluster, summary).with_advice(advice))
}

/// An entry raises the revision by one at most.
fn can_follow(earlier: Position, later: Position) -> bool {
    let raised = later.revision.checked_sub(earlier.revision).and_then(|raised| u64::try_from(raised).ok());
    raised.zip(later.index.checked_sub(earlier.index)).is_some_and(|(raised, entries)| raised <= entries)
}

fn agree_without(positions: &[(&Member, Position)], left_out: Option<MemberId>) -> bool {
    let rest = || positions.iter().filter(|(member, _)| Some(member.id) != left_out).map(|(_, position)| *position);
    rest().all(|one| rest().all(|other| can_follow(one, other) || can_follow(other, one)))
}

fn different_revisions(cluster: &Cluster) -> Option<Finding> {
    // Only members that follow one leader have the same log.
    let leader = cluster.leader()?;
    let following = || cluster.answering().filter(|member| member.leader == Some(leader));
    let term = following().map(|member| member.report.term).max()?;
    let current = following().filter(|member| member.report.term == term);
    let positions: Vec<_> = current.filter_map(|member| Some((member, member.report.position?))).collect();
    if agree_without(&positions, None) {
        return None;
    }
    let odd: Vec<_> = positions.iter().filter(|(member, _)| agree_without(&positions, Some(member.id))).collect();
    let suspect = if let [(only, _)] = odd[..] { Some(*only) } else { None };
    let described = |(member, at): &(&Member, Position)| {
        format!("{} has revision {} after entry {}", member.name, count(at.revision.unsigned_abs()), count(at.index))
    };
    let summary = format!(
        "The data of {}: {} of the log. This happens if a snapshot is restored on only some members.",
        who_differs(cluster, suspect.map(|member| member.id)),
        listed(&positions.iter().map(described).collect::<Vec<_>>())
    );
    let advice = match suspect.filter(|member| is_dispensable(cluster, member)) {
        Some(member) => format!("Keep clients away from {}. {}", member.name, replace(member)),
        None => keep_all(),
    };
    let subject = suspect.map_or(Subject::Cluster, Member::subject);
    Some(Finding::critical(Cause::DifferentData, subject, summary).with_advice(advice))
}

fn who_differs(cluster: &Cluster, suspect: Option<MemberId>) -> String {
    match suspect {
        None => "the members differ from each other".to_owned(),
        Some(id) => format!("{} differ from those of the other members", cluster.name(id)),
    }
}

fn is_dispensable(cluster: &Cluster, member: &Member) -> bool {
    let others = cluster.voters().filter(|other| other.id != member.id && !other.is_down());
    cluster.leader().is_some() && others.count() >= cluster.majority().max(2)
}

fn replace(member: &Member) -> String {
    format!(
        "{COMPARE} If it confirms that only {} differs, run `kvorumctl member replace {}`, move its data directory \
         away, and start it with the printed settings.",
        member.name,
        to_hex(member.id)
    )
}

fn keep_all() -> String {
    format!(
        "It is not known which data are right: save a snapshot of each member (`kvorumctl snapshot save --own-copy`), \
         and keep all of them. {COMPARE}"
    )
}

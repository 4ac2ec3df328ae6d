//! Members that hold different data: by the alarm of the checks for corruption, or by their revisions.

use kvorum_api::etcdserverpb::AlarmType;
use kvorum_api::kvorumpb::{MemberReport, Position, Severity};
use kvorum_base::units::count;

use super::Suspicion;
use super::cluster::{Cluster, is_down, listed};
use super::states::{alarmed, state};

const COMPARE: &str = "`kvorumctl endpoint hashkv --cluster --rev N` compares the members at a revision that all have.";

pub fn suspicions(cluster: &Cluster) -> Vec<Suspicion> {
    let mut found = corrupt(cluster);
    found.extend(different_revisions(cluster));
    found
}

fn corrupt(cluster: &Cluster) -> Vec<Suspicion> {
    let suspects = alarmed(cluster, AlarmType::Corrupt);
    let suspicion = |id: u64| {
        let summary = format!("The alarm CORRUPT is raised: the data of {}.", who_differs(cluster, id));
        let advice = match cluster.member(id) {
            Some(_) if suspects.len() == 1 && is_dispensable(cluster, id) => {
                format!("{} Then run `kvorumctl alarm disarm`.", replace(cluster, id))
            }
            None if id != 0 => {
                format!("That member has left the cluster. {COMPARE} If they agree, run `kvorumctl alarm disarm`.")
            }
            _ => keep_all(),
        };
        let state = state(Severity::Critical, "corrupt", summary, advice);
        Suspicion { member_id: id, explains: &["failing-requests", "different-data"], ..state }
    };
    suspects.iter().copied().map(suspicion).collect()
}

/// An entry raises the revision by one at most.
fn can_follow(earlier: Position, later: Position) -> bool {
    let raised = later.revision.checked_sub(earlier.revision).and_then(|raised| u64::try_from(raised).ok());
    raised.zip(later.index.checked_sub(earlier.index)).is_some_and(|(raised, entries)| raised <= entries)
}

fn different_revisions(cluster: &Cluster) -> Option<Suspicion> {
    // Only members that follow one leader have the same log.
    let leader = cluster.leader()?;
    let following = || cluster.reporting().filter(|(member, _)| member.leader == leader);
    let term = following().map(|(_, report)| report.term).max()?;
    let position = |report: &MemberReport| report.position.filter(|_| report.term == term);
    let positions: Vec<(u64, Position)> =
        following().filter_map(|(member, report)| Some((member.member_id, position(report)?))).collect();
    let agree_without = |id: u64| {
        let rest = || positions.iter().filter(|(other, _)| *other != id).map(|(_, position)| *position);
        rest().all(|one| rest().all(|other| can_follow(one, other) || can_follow(other, one)))
    };
    if agree_without(0) {
        return None;
    }
    let odd: Vec<u64> = positions.iter().map(|(id, _)| *id).filter(|id| agree_without(*id)).collect();
    let id = if let [only] = odd[..] { only } else { 0 };
    let described = |(id, at): &(u64, Position)| {
        format!(
            "{} has revision {} after entry {}",
            cluster.name(*id),
            count(at.revision.unsigned_abs()),
            count(at.index)
        )
    };
    let summary = format!(
        "The data of {}: {} of the log. This happens if a snapshot is restored on only some members.",
        who_differs(cluster, id),
        listed(&positions.iter().map(described).collect::<Vec<_>>())
    );
    let advice = match id != 0 && is_dispensable(cluster, id) {
        true => format!("Keep clients away from {}. {}", cluster.name(id), replace(cluster, id)),
        false => keep_all(),
    };
    Some(Suspicion { member_id: id, ..state(Severity::Critical, "different-data", summary, advice) })
}

/// Without a majority that agrees, no single member is blamed: then `id` is 0.
fn who_differs(cluster: &Cluster, id: u64) -> String {
    match id {
        0 => "the members differ from each other".to_owned(),
        id => format!("{} differ from those of the other members", cluster.name(id)),
    }
}

fn is_dispensable(cluster: &Cluster, id: u64) -> bool {
    let others = cluster.voters().filter(|member| member.member_id != id && !is_down(member));
    cluster.leader().is_some() && others.count() >= cluster.majority().max(2)
}

fn replace(cluster: &Cluster, id: u64) -> String {
    format!(
        "{COMPARE} If it confirms that only {} differs, remove it from the cluster, move its data directory away, and add it \
         again.",
        cluster.name(id)
    )
}

fn keep_all() -> String {
    format!("It is not known which data are right: save a snapshot of each member, and keep all of them. {COMPARE}")
}

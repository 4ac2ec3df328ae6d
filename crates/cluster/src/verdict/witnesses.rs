//! Whose answers a member with an empty disk needs before it takes an id that the cluster lists as never having run.

use kvorum_store::Member;

use super::{Answer, Evidence, Founding, Pending, Verdict, entries};
use crate::PeerMembers;
use crate::reconfiguration::majority;

/// Keeps a member with `--auto-repair` from believing a minority that it has never run. Without the flag it starts, as
/// in etcd, because the cluster may have no quorum without it.
///
/// A list may lack the last change of the membership, such as this member's promotion. A majority of the listed voters
/// overlaps every majority after that change too.
pub(super) fn wait_for_witnesses(evidence: &Evidence, cluster: &PeerMembers, member: &Member) -> Option<Verdict> {
    if !evidence.flags.repairs_itself {
        return None;
    }

    // Any of the lists may be the newest, so the voters of each one count.
    let mut lists = entries(evidence, |other, listed| (other.cluster_id, listed.id) == (cluster.cluster_id, member.id));
    lists.find_map(|(cluster, member)| {
        let others: Vec<&Member> = cluster.voters().filter(|voter| voter.id != member.id).collect();
        let silent = silent_among(evidence, others.iter().copied());
        let is_minority = others.len() - silent.len() < majority(cluster.voters().count());
        (is_minority && !silent.is_empty()).then_some(Verdict::Wait(Pending::Witnesses(silent)))
    })
}

/// The members that have neither sent a member list nor said that their disk is empty.
pub(super) fn silent_among<'m>(evidence: &Evidence, members: impl IntoIterator<Item = &'m Member>) -> Vec<Member> {
    let has_answered = |url: &String| matches!(evidence.answers.get(url), Some(Answer::Cluster(_) | Answer::Empty));
    members.into_iter().filter(|member| !member.peer_urls.iter().any(has_answered)).cloned().collect()
}

/// The other members of `--initial-cluster` that vote in `cluster` and have not sent a member list, if they and
/// `member` together are a majority; otherwise none. Such a majority could have run without the members that have
/// answered knowing about it.
pub(super) fn missing_witnesses(
    evidence: &Evidence,
    founding: &Founding,
    cluster: &PeerMembers,
    member: &Member,
) -> Vec<Member> {
    let voters: Vec<&Member> = cluster.voters().collect();
    let is_missing = |other: &&Member| {
        let is_voter = voters.iter().any(|voter| voter.peer_urls.iter().any(|url| other.peer_urls.contains(url)));
        is_voter && !evidence.clusters().any(|(url, _)| other.peer_urls.iter().any(|own| own == url))
    };
    let missing: Vec<Member> = founding.others.iter().filter(is_missing).cloned().collect();

    let votes = missing.len() + usize::from(!member.is_learner);
    if votes > voters.len() / 2 { missing } else { Vec::new() }
}

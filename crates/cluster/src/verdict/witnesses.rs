//! Whose answers a member with an empty disk needs before it takes an id that the cluster lists as never having run.
//!
//! The lists can be wrong. Suppose that A and the new voter C store a write while B lags, and that C loses its disk
//! before it has published its client URLs. If C started again under its id and A crashed, B and C would elect a leader
//! without the write.
//!
//! So C publishes its client URLs first, and starts only when A and B have stored that entry. Whatever C may have
//! acknowledged before precedes the entry in the log, and no longer needs C. A read would not do: the leader may commit
//! an entry later, with an acknowledgement from the lost disk.

use kvorum_api::etcdserverpb::{InternalRaftRequest, RequestHeader};
use kvorum_api::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use kvorum_api::raftpb;
use kvorum_store::Member;
use prost::Message as _;

use super::{Answer, Evidence, Founding, Pending, Verdict, entries};
use crate::PeerMembers;
use crate::reconfiguration::majority;
use crate::start_mark::StartMark;

/// The proposal that records the marked client URLs of a member before it starts, to be sent to a voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    pub cluster_id: u64,
    pub recipient: Member,
    /// This member's entry in the list. Its name stays as it is: an added member has none until its keys are confirmed.
    pub own: Member,
    pub mark: StartMark,
}

impl Publication {
    pub fn to_message(&self, client_urls: &[String]) -> raftpb::Message {
        let client_urls = client_urls.iter().map(|url| self.mark.add_to(url)).collect();
        let member_attributes = Some(Attributes { name: self.own.name.clone(), client_urls });
        let request = InternalRaftRequest {
            // Nobody waits for the result, so the request needs no id. But etcd requires a header.
            header: Some(RequestHeader::default()),
            cluster_member_attr_set: Some(ClusterMemberAttrSetRequest { member_id: self.own.id.0, member_attributes }),
            ..InternalRaftRequest::default()
        };
        raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgProp.into()),
            from: Some(self.own.id.0),
            to: Some(self.recipient.id.0),
            entries: vec![raftpb::Entry { data: Some(request.encode_to_vec().into()), ..raftpb::Entry::default() }],
            ..raftpb::Message::default()
        }
    }
}

/// Makes a member with `--auto-repair` wait until no committed entry can depend on an earlier run as `member`. Without
/// the flag the member starts, as in etcd, because the cluster may have no quorum without it.
pub(super) fn wait_for_witnesses(evidence: &Evidence, cluster: &PeerMembers, member: &Member) -> Option<Verdict> {
    if !evidence.flags.repairs_itself {
        return None;
    }

    // If any list has this start's mark, a majority has stored the publication without this member.
    let mut lists = entries(evidence, |other, listed| (other.cluster_id, listed.id) == (cluster.cluster_id, member.id));
    if lists.clone().any(|(_, listed)| StartMark::of(listed) == Some(evidence.mark)) {
        return None;
    }
    if let Some(current) = evidence.survey.current_list(cluster.cluster_id) {
        return wait_beside_quorum(evidence, current, current.member(member.id).unwrap_or(member));
    }

    // Any of the lists may be the newest, so the voters of each one count.
    let silent_in =
        |cluster: &PeerMembers| silent_among(evidence, cluster.voters().filter(|voter| voter.id != member.id));
    let wait = lists.clone().find_map(|(cluster, _)| wait_for(silent_in(cluster)));
    wait.or_else(|| lists.find_map(|(cluster, member)| wait_for(awaited_without_quorum(evidence, cluster, member))))
}

fn wait_for(voters: Vec<Member>) -> Option<Verdict> {
    (!voters.is_empty()).then_some(Verdict::Wait(Pending::Witnesses(voters)))
}

/// What `own`, an entry of the current list `cluster`, waits for.
fn wait_beside_quorum(evidence: &Evidence, cluster: &PeerMembers, own: &Member) -> Option<Verdict> {
    // A learner publishes too: its promotion may be in the log, and its acknowledgements would then count.
    let survey = &evidence.survey;
    let is_current = |voter: &&Member| survey.current_witness(cluster.cluster_id, voter.id).is_some();
    let Some(recipient) = cluster.voters().find(is_current).cloned() else {
        return wait_for(cluster.voters().cloned().collect());
    };

    let publication = Publication { cluster_id: cluster.cluster_id, recipient, own: own.clone(), mark: evidence.mark };
    wait_for(survey.lagging_voters(cluster, own)).or(Some(Verdict::Wait(Pending::Publication(publication))))
}

/// The voters of `cluster` for which `member` waits while all of them answer, but no linearizable read has succeeded.
///
/// There are none if those with data are no majority, as when a cluster grows from one voter to two. The cluster then
/// needs `member`, and no entry was committed without each of those voters. But in a cluster that has served, the empty
/// voters must be no majority either, or they could elect one of themselves.
fn awaited_without_quorum(evidence: &Evidence, cluster: &PeerMembers, member: &Member) -> Vec<Member> {
    let others = || cluster.voters().filter(|voter| voter.id != member.id);
    let is_empty = |url: &String| evidence.answers.get(url).is_some_and(Answer::is_empty_disk);
    let with_data = others().filter(|voter| !voter.peer_urls.iter().any(is_empty)).count();
    let voters = cluster.voters().count();
    let is_needed = with_data < majority(voters);
    let could_outvote_data = cluster.has_served() && voters - with_data >= majority(voters);
    if is_needed && !could_outvote_data { Vec::new() } else { others().cloned().collect() }
}

/// Makes a member wait for the silent founders, instead of founding the cluster without them:
///
/// - once this member or a peer has seen that the cluster exists. The silent founders may have its only data;
/// - with `--auto-repair`, while the others are a minority. They could elect nobody, and the next answer may show that
///   the cluster exists.
pub(super) fn wait_for_silent_founders(evidence: &Evidence, founding: &Founding) -> Option<Verdict> {
    let repairs_itself = evidence.flags.repairs_itself;
    let silent = silent_among(evidence, &founding.others);
    if silent.is_empty() {
        // The only founder can have heard of its cluster only from members that were added later.
        return (repairs_itself && founding.others.is_empty() && evidence.has_met_cluster)
            .then_some(Verdict::Wait(Pending::Cluster));
    }

    let founders = founding.others.len() + 1;
    let is_minority = repairs_itself && founders - silent.len() < majority(founders);
    (is_minority || evidence.has_met_cluster).then_some(Verdict::Wait(Pending::Founders(silent)))
}

/// The members that have neither sent a member list nor said that their disk is empty.
fn silent_among<'m>(evidence: &Evidence, members: impl IntoIterator<Item = &'m Member>) -> Vec<Member> {
    let has_answered = |url: &String| evidence.answers.get(url).is_some_and(Answer::describes_disk);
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
    if votes >= majority(voters.len()) { missing } else { Vec::new() }
}

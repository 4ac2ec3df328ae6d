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

use super::{Answer, Evidence, Founding, Pending, Verdict, entries, rejection_of};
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

/// Makes a member wait until no committed entry can depend on an earlier run as `member`.
pub(super) fn wait_for_witnesses(evidence: &Evidence, cluster: &PeerMembers, member: &Member) -> Option<Verdict> {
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

/// Makes a founder wait while a peer runs that it cannot ask, and that may have the cluster's data.
///
/// A rejected founder that has told of its empty disk holds up no majority, as in etcd. But it waits itself, because it
/// could no longer tell that once it had founded the cluster.
pub(super) fn wait_for_rejecting_peers(evidence: &Evidence, founding: &Founding) -> Option<Verdict> {
    // A rejected caller may be a mere probe, so it counts only where no founder can be asked.
    if founding.others.is_empty() {
        return evidence.peer_port.rejection.clone().map(|reason| Verdict::Wait(Pending::Rejection(reason)));
    }
    if !founding.waits_for_all {
        return None;
    }

    let reason_at = |url: &String| match evidence.answers.get(url) {
        Some(Answer::EmptyButRejected(reason)) => Some(reason.as_str()),
        _ => None,
    };
    let empty: Vec<&str> =
        founding.others.iter().filter_map(|other| other.peer_urls.iter().find_map(reason_at)).collect();
    let founders = founding.others.len() + 1;
    let of_empty = empty.first().copied().filter(|_| founders - empty.len() < majority(founders));

    let of_unknown = founding.others.iter().find_map(|other| rejection_of(other, &evidence.answers));
    of_unknown.or(of_empty).map(|reason| Verdict::Wait(Pending::Rejection(reason.to_owned())))
}

/// Once this member or a peer has seen that the cluster exists, makes a founder wait for the silent members, even with
/// `--wait-for-founders=false`. They may have the cluster's only data.
pub(super) fn wait_for_silent_founders(evidence: &Evidence, founding: &Founding) -> Option<Verdict> {
    if !evidence.has_met_cluster {
        return None;
    }
    // The only founder can have heard of its cluster only from members that were added later.
    if founding.others.is_empty() {
        return Some(Verdict::Wait(Pending::Cluster));
    }

    let silent = silent_among(evidence, &founding.others);
    (!silent.is_empty()).then_some(Verdict::Wait(Pending::Founders(silent)))
}

/// The members that have neither sent a member list nor said that their disk is empty.
fn silent_among<'m>(evidence: &Evidence, members: impl IntoIterator<Item = &'m Member>) -> Vec<Member> {
    let has_answered = |url: &String| evidence.answers.get(url).is_some_and(Answer::describes_disk);
    members.into_iter().filter(|member| !member.peer_urls.iter().any(has_answered)).cloned().collect()
}

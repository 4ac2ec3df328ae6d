//! Membership changes: the checks before a change is proposed, the proposals, and the protocol by which a member
//! forwards a promotion to the leader. The checks that run when a change is applied are in `store`.
//!
//! All functions are pure: the caller supplies times and the state of connections.

use kvorum_api::{EtcdError, MemberId, raftpb};
use kvorum_store::{Member, Membership};
use serde::Serialize;

use kvorum_base::ids;
use kvorum_base::urls::Url;

/// A connection counts as healthy once it has been up for longer than this.
pub const HEALTHY_MILLISECONDS_MIN: u64 = 5_000;

/// The connections of this member to the other members.
pub struct Connections<F> {
    pub own_id: MemberId,
    /// How long the connection to a member has been up without interruption, in milliseconds; `None` while it is down.
    pub up_milliseconds: F,
}

impl<F: Fn(MemberId) -> Option<u64>> Connections<F> {
    /// The number of healthy voters: this member, and the voters that it has been connected to for longer than
    /// `HEALTHY_MILLISECONDS_MIN`.
    fn healthy_voters(&self, membership: &Membership) -> usize {
        let up = |id| (self.up_milliseconds)(id).is_some_and(|time| time > HEALTHY_MILLISECONDS_MIN);
        membership.voters().filter(|member| member.id == self.own_id || up(member.id)).count()
    }

    /// Whether this member has healthy connections to a majority of the voters, counting itself.
    pub fn sees_majority(&self, membership: &Membership) -> bool {
        self.healthy_voters(membership) >= majority(membership.voters().count())
    }
}

/// The size of a quorum in a cluster with this many voters.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// How many of the other voters must be healthy, so that the removal of one of `voters` does not cost the quorum.
pub fn healthy_voters_for_removal(voters: usize) -> usize {
    majority(voters.saturating_sub(1))
}

/// How many of `voters` must be healthy, so that the promotion of a healthy learner does not cost the quorum.
pub fn healthy_voters_for_promotion(voters: usize) -> usize {
    majority(voters + 1) - 1
}

/// How many of `voters` must be healthy, so that the quorum survives the loss of a learner just after its promotion.
/// The exception is a cluster of one: two voters always need each other.
pub fn healthy_voters_for_join(voters: usize) -> usize {
    majority(voters + 1).min(voters)
}

/// The number of started voters, which have published their names, and the number of all voters.
fn started<'a>(voters: impl Iterator<Item = &'a Member>) -> (usize, usize) {
    voters.fold((0, 0), |(started, all), member| (started + usize::from(!member.name.is_empty()), all + 1))
}

/// Checks a `MemberAdd` under `--strict-reconfig-check`. The new member counts as down.
pub fn check_add<F: Fn(MemberId) -> Option<u64>>(
    membership: &Membership,
    learner: bool,
    connections: &Connections<F>,
) -> Result<(), EtcdError> {
    let (started, voters) = started(membership.voters());
    // A single running voter may always add a second member, as when a restored cluster is grown again.
    let restoring = started == 1 && voters == 1;
    if !learner && !restoring && started < majority(voters + 1) {
        return Err(EtcdError::MemberNotEnoughStarted);
    }
    if voters != 1 && connections.healthy_voters(membership) < majority(voters + 1) {
        return Err(EtcdError::Unhealthy);
    }
    Ok(())
}

/// Checks a `MemberRemove` under `--strict-reconfig-check`. A learner may always be removed.
pub fn check_remove<F: Fn(MemberId) -> Option<u64>>(
    membership: &Membership,
    id: MemberId,
    connections: &Connections<F>,
) -> Result<(), EtcdError> {
    if membership.members.get(&id).is_some_and(|member| member.is_learner) {
        return Ok(());
    }

    let (started, left) = started(membership.voters().filter(|member| member.id != id));
    if started < majority(left) {
        return Err(EtcdError::MemberNotEnoughStarted);
    }

    // Removing a member that is down cannot cost the cluster its quorum.
    if id != connections.own_id && (connections.up_milliseconds)(id).is_none() {
        return Ok(());
    }

    let voters = membership.voters().count();
    // Without the removed member, the healthy voters must still be a majority of the rest.
    if connections.healthy_voters(membership) < 2 + voters.saturating_sub(1) / 2 {
        return Err(EtcdError::Unhealthy);
    }
    Ok(())
}

/// Checks a `MemberPromote` under `--strict-reconfig-check`. The learner itself counts as started.
pub fn check_promote(membership: &Membership) -> Result<(), EtcdError> {
    let (started, voters) = started(membership.voters());
    if started + 1 < majority(voters + 1) {
        return Err(EtcdError::MemberNotEnoughStarted);
    }
    Ok(())
}

/// The member that a `MemberAdd` requests, with an id derived from its URLs and the time.
pub fn new_member(peer_urls: &[String], learner: bool, unix_seconds: i64) -> Result<Member, EtcdError> {
    let mut urls = peer_urls.iter().map(|url| Url::parse(url)).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    if urls.is_empty() {
        return Err(EtcdError::MemberBadURLs);
    }
    urls.sort();
    let peer_urls: Vec<String> = urls.iter().map(Url::to_string).collect();
    let id = ids::member_id(&peer_urls, "", Some(unix_seconds));
    Ok(Member { id: MemberId(id), peer_urls, is_learner: learner, ..Member::default() })
}

/// The configuration change that adds a member. As with all changes built here, the proposer sets the change's `id` to
/// the request's id.
///
/// The change for a learner carries `learners_max`, in a field that etcd ignores. Members judge the change by that
/// limit, so a replay of the log gives the same members whatever their flags are by then.
pub fn add_change(member: &Member, learners_max: usize) -> raftpb::ConfChange {
    use raftpb::ConfChangeType::{ConfChangeAddLearnerNode, ConfChangeAddNode};
    let mut context = member.to_json();
    if !member.is_learner {
        return change(ConfChangeAddNode, member.id, Some(context));
    }

    context.pop();
    context.extend(format!(r#","maxLearners":{learners_max}}}"#).bytes());
    change(ConfChangeAddLearnerNode, member.id, Some(context))
}

pub fn remove_change(id: MemberId) -> raftpb::ConfChange {
    change(raftpb::ConfChangeType::ConfChangeRemoveNode, id, None)
}

/// The configuration change that sets a member's peer URLs. As in etcd, the URLs are not validated, and the list may be
/// empty.
pub fn update_change(id: MemberId, peer_urls: &[String]) -> raftpb::ConfChange {
    let member = Member { id, peer_urls: peer_urls.to_vec(), ..Member::default() };
    change(raftpb::ConfChangeType::ConfChangeUpdateNode, id, Some(member.to_json()))
}

pub fn promote_change(id: MemberId) -> raftpb::ConfChange {
    #[derive(Serialize)]
    struct Context {
        id: MemberId,
        #[serde(rename = "peerURLs")]
        peer_urls: Option<()>,
        #[serde(rename = "isPromote")]
        is_promote: bool,
    }

    let context = serde_json::to_vec(&Context { id, peer_urls: None, is_promote: true });
    let context = context.expect("plain fields always serialize");
    change(raftpb::ConfChangeType::ConfChangeAddNode, id, Some(context))
}

fn change(kind: raftpb::ConfChangeType, id: MemberId, context: Option<Vec<u8>>) -> raftpb::ConfChange {
    raftpb::ConfChange { id: None, r#type: Some(kind as i32), node_id: Some(id.0), context: context.map(Into::into) }
}

/// The error text that etcd sends to another member for an unknown member id. Clients get the text of [`EtcdError`]
/// instead.
const NOT_FOUND: &str = "membership: ID not found";
const NOT_LEARNER: &str = "membership: can only promote a learner member";

/// The HTTP status and body with which the leader refuses a forwarded promotion. A successful promotion is answered
/// elsewhere, with status 200 and the members as JSON followed by a newline.
pub fn promotion_refused_page(error: EtcdError) -> (u16, String) {
    match error {
        EtcdError::MemberNotFound => (404, format!("{NOT_FOUND}\n")),
        EtcdError::MemberNotLearner => (412, format!("{NOT_LEARNER}\n")),
        EtcdError::LearnerNotReady => (412, format!("{}\n", EtcdError::LearnerNotReady.text())),
        _ => (500, r#"{"message":"Internal Server Error"}"#.to_owned()),
    }
}

/// The leader's response to a forwarded promotion: an answer for the client, or a reason to retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Promotion {
    Done(Vec<Member>),
    /// The error for the client.
    Refused(EtcdError),
    /// No definite answer, for example because the leader has just changed: retry until the request times out.
    Unknown(String),
}

pub fn read_promotion_page(status: u16, body: &[u8]) -> Promotion {
    let text = String::from_utf8_lossy(body);
    match status {
        200 => match kvorum_store::members_from_json(body) {
            Ok(members) => Promotion::Done(members),
            Err(error) => Promotion::Unknown(error.to_string()),
        },
        404 => Promotion::Refused(EtcdError::MemberNotFound),
        412 if text.contains(EtcdError::LearnerNotReady.text()) => Promotion::Refused(EtcdError::LearnerNotReady),
        412 if text.contains(NOT_LEARNER) => Promotion::Refused(EtcdError::MemberNotLearner),
        _ => Promotion::Unknown(format!("member promote: unknown error({text})")),
    }
}

#[cfg(test)]
mod tests;

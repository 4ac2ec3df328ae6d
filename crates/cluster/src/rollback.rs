//! Decides whether members whose disks are older copies may form their cluster again.
//!
//! Suppose that the volumes of A, B and C are copied one second apart, and that all three are started from these
//! copies. C remembers that A and B had confirmed more than they now have, so A and B stay out of raft, and C has no
//! quorum. But once every voter has answered, it is certain that no voter has newer data than C. A and B then take part
//! again, and vote only for a log that is as new as C's (see [`kvorum_node::VotingFloor`]).
//!
//! If the other voters are a majority, they need no help, and the member returns through a [`repair`](crate::repair).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use kvorum_api::{LogIndex, MemberId, Position};
use kvorum_node::bootstrap::BOOTSTRAP_TERM;
use kvorum_store::Member;
use serde::{Deserialize, Serialize};

use crate::PeerMembers;
use crate::reconfiguration::majority;
use crate::survey::{Report, Resumption, Standing, Survey, Ticket};
use crate::verdict::{Answer, LATE_CALLS_TIME, PeerPort, rejection_of};

/// What a member keeps on disk from the moment when it finds that its disk is an older copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RollbackNote {
    /// The member stays out of raft. `reason` says what it has found, for the operator.
    Waiting {
        ticket: Ticket,
        reason: String,
    },
    Resumed(Resumption),
}

/// What a member whose disk is an older copy does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Wait(Obstacle),
    /// The member takes part again under its id, on these conditions.
    Resume(Resumption),
    /// The member can only return under a new id.
    Replace,
    /// The other members went on from even older copies, and lack entries that are committed on this member.
    StayOut,
}

/// Why a member whose disk is an older copy must wait.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("listening for voters that joined after the copy was made")]
    Callers,
    #[error("{0} does not answer, and may have the newest data. Start it. If it is gone for good, {RECOVER}")]
    Silent(Member),
    #[error("{0} runs, and may have the newest data, but this member cannot ask it: {1}. Correct that, or stop it")]
    Rejecting(Member, String),
    #[error("{0} runs etcd, and so does not tell how new its data are. To continue, {FORCE}")]
    Unknown(Member),
    #[error("the data of {0} come from another restore. Restore all members from the same snapshot")]
    OtherHistory(Member),
    #[error("the disk of {0} is an older copy too, but that member has not noticed it yet")]
    Unaware(Member),
    #[error(
        "the learner {0} has newer data than all voters. To keep those data, start that learner with \
         --force-new-cluster. To give them up, stop it"
    )]
    NewerLearner(Member),
    #[error("the other voters have not elected a leader yet")]
    Election,
    #[error(
        "the other members have a quorum, but nothing shows that they have this member's data: they may have started \
         from even older copies. If they have the data that you want, stop this member, move its data away, and \
         replace it. Otherwise stop them, {FORCE}"
    )]
    Unproven,
}

const RECOVER: &str = "run `kvorumutl recover` at a surviving member";
const FORCE: &str = "start the member with the newest data with --force-new-cluster, and add the others again";

/// Decides for the member that has the standing `own`, and whose stored member list is `cluster`. `port` must have been
/// read after the survey. `lists` tell the members that are silent from those that reject requests.
pub fn next_step(
    own: &Standing,
    cluster: &PeerMembers,
    survey: &Survey,
    port: &PeerPort,
    lists: &BTreeMap<String, Answer>,
) -> Step {
    // Only a learner can have contradicted the only voter, and so has newer data. A log that has seen no election is
    // no older copy: the member has founded its cluster again on an empty disk.
    if cluster.voters().count() < 2 || own.last.term <= BOOTSTRAP_TERM {
        return Step::Replace;
    }

    // Another member may have made conditions for this one too, and may have a leader by now.
    let witnesses = survey.of_cluster(cluster.cluster_id);
    let mut resumptions = witnesses.clone().filter_map(|witness| witness.standing.as_ref()?.resumption.as_ref());
    let invitation = resumptions.find(|made| own.ticket.is_some_and(|own| made.tickets.contains(&own)));
    let Some(list) = survey.current_list(cluster.cluster_id) else {
        // A silent learner is given up, but not one that runs.
        let rejecting =
            |member: &Member| Some(Obstacle::Rejecting(member.clone(), rejection_of(member, lists)?.to_owned()));
        if let Some(obstacle) = cluster.members.iter().find_map(rejecting) {
            return Step::Wait(obstacle);
        }
        return resume(own, cluster, survey, port, invitation.is_some()).map_or_else(Step::Wait, Step::Resume);
    };

    if let Some(fork) = list.fork_from(cluster.history) {
        return if own.has_writes_beyond(cluster.history, fork) { Step::StayOut } else { Step::Replace };
    }

    // A member learns where a term began shortly after the election. Under a leader that runs etcd it never does.
    let mut current = survey.current_standings(cluster.cluster_id);
    if current.clone().any(|standing| standing.lacks_entry_of(own)) {
        Step::StayOut
    } else if survey.are_all_kvorum(cluster.cluster_id) && !current.any(Standing::knows_own_term) {
        Step::Wait(Obstacle::Election)
    } else if let Some(resumption) = invitation {
        Step::Resume(resumption.clone())
    } else if is_superseded(own, list, survey, port) {
        Step::Replace
    } else {
        Step::Wait(Obstacle::Unproven)
    }
}

/// Whether the working quorum, whose member list is `list`, is known to need none of this member's data.
///
/// The report that revealed the loss does not count, because its sender may have gone back to an older copy since.
fn is_superseded(own: &Standing, list: &PeerMembers, survey: &Survey, port: &PeerPort) -> bool {
    let is_removed = list.member(own.member_id).is_none();
    let is_reported = port.report.is_some_and(|report| {
        report.confirmed > own.committed.index && survey.current_witness(list.cluster_id, report.sender).is_some()
    });

    // A confirmation up to a member's own commit index is backed by its log or its leader, so the quorum has those
    // entries. A higher one may be hearsay. Only a leader that runs Kvorum tells what it backs.
    let has_quorum_answered = survey.current_standings(list.cluster_id).count() >= majority(list.voters().count());
    let are_all_kvorum = has_quorum_answered && survey.are_all_kvorum(list.cluster_id);
    let has_lost_entries =
        |other: &Standing| own.loss_known_to(other).is_some_and(|lost| lost <= other.committed.index);
    let has_entries = |other: &Standing| other.has_entries_of(own) || (are_all_kvorum && has_lost_entries(other));
    is_removed || is_reported || survey.current_standings(list.cluster_id).any(has_entries)
}

/// Checks a report of lost entries that anybody could have sent. Returns the index up to which its sender really knows
/// this member to have confirmed entries that it lacks. `own` must have been read after the survey, and `cluster` is
/// this member's view.
///
/// Only a member that has joined or moved without this member's knowledge must post its report. Any other repeats a
/// true report over its stream.
pub fn confirmed_loss(own: &Standing, cluster: &PeerMembers, report: Report, survey: &Survey) -> Option<LogIndex> {
    let witness = survey.current_witness(cluster.cluster_id, report.sender)?;
    let urls_in = |list: &PeerMembers| Some(list.member(report.sender)?.peer_urls.clone());
    if urls_in(cluster) == urls_in(&witness.cluster) {
        return None;
    }

    let Some(standing) = &witness.standing else {
        // etcd cannot be asked. But this member has missed a change of the members, so it is far behind anyway.
        return Some(report.confirmed).filter(|confirmed| *confirmed > own.committed.index);
    };
    let is_other_history = cluster.history.is_some_and(|own| witness.cluster.history != Some(own));
    own.loss_known_to(standing).filter(|_| !is_other_history)
}

/// Makes the conditions for all waiting members, while no quorum works. `is_invited` says that other members have
/// resumed already. They then count as running, but may be unable to elect a leader without this member.
fn resume(
    own: &Standing,
    cluster: &PeerMembers,
    survey: &Survey,
    port: &PeerPort,
    is_invited: bool,
) -> Result<Resumption, Obstacle> {
    check_callers(cluster.cluster_id, survey, port)?;
    let voters = all_voters(own, cluster, survey)?;
    let standings = || voters.iter().map(|voter| voter.standing);

    // A running member that another one is about to contradict would miss these conditions, and need a repair. It
    // believes only the members in its own list.
    let running = || voters.iter().filter(|voter| voter.standing.ticket.is_none());
    let mut sound = 0;
    for voter in running() {
        let mut accusers = running().filter(|other| voter.standing.loss_known_to(other.standing).is_some());
        sound += usize::from(accusers.clone().next().is_none());
        if accusers.any(|other| voter.list.member(other.member.id).is_some()) {
            return Err(Obstacle::Unaware(voter.member.clone()));
        }
    }
    if sound >= majority(voters.len()) && !is_invited {
        return Err(Obstacle::Election);
    }

    let newer = |one: Position, other| if one.is_older_than(other) { other } else { one };
    let newest = standings().map(|standing| standing.last).fold(Position::default(), newer);
    assert!(!newest.is_older_than(own.last), "the member's own log counts among those of the voters");
    for learner in cluster.members.iter().filter(|member| member.is_learner) {
        let standing = survey.witness(cluster.cluster_id, learner).and_then(|witness| witness.standing.as_ref());
        if standing.is_some_and(|standing| newest.is_older_than(standing.last)) {
            return Err(Obstacle::NewerLearner(learner.clone()));
        }
    }

    let confirmed = standings().flat_map(|standing| standing.confirmed.values().copied());
    Ok(Resumption {
        tickets: standings().filter_map(|standing| standing.ticket).collect(),
        term: standings().map(|standing| standing.term).max().unwrap_or_default().next(),
        newest,
        lost_until: confirmed.chain([newest.index]).max().unwrap_or_default(),
    })
}

/// Checks that every member which connects to the peer port has answered. A voter that joined after the other copies
/// were made is in none of their lists, but has the newest data.
fn check_callers(cluster_id: u64, survey: &Survey, port: &PeerPort) -> Result<(), Obstacle> {
    if port.listened < LATE_CALLS_TIME {
        return Err(Obstacle::Callers);
    }
    for caller in port.strangers.iter().filter(|caller| caller.cluster_id == cluster_id) {
        let peer_urls = caller.peer_urls.split(',').map(str::to_owned).collect();
        let member = Member { id: caller.member_id, peer_urls, ..Member::default() };
        let mut standings = survey.of_cluster(cluster_id).flat_map(|witness| &witness.standing);
        if survey.witness(cluster_id, &member).is_none() && !standings.any(|one| one.member_id == member.id) {
            return Err(Obstacle::Silent(member));
        }
    }
    Ok(())
}

/// A voter, and what it has answered.
struct Voter<'a> {
    member: &'a Member,
    list: &'a PeerMembers,
    standing: &'a Standing,
}

/// Every member that any list names as a voter, and that nobody knows as removed. The lists differ if the members
/// changed between the copies.
fn all_voters<'a>(own: &'a Standing, cluster: &'a PeerMembers, survey: &'a Survey) -> Result<Vec<Voter<'a>>, Obstacle> {
    let witnesses = survey.of_cluster(cluster.cluster_id);
    let lists = witnesses.clone().map(|witness| &witness.cluster).chain([cluster]);
    let mut members: BTreeMap<MemberId, &Member> =
        lists.flat_map(PeerMembers::voters).map(|voter| (voter.id, voter)).collect();
    let standings = witnesses.flat_map(|witness| &witness.standing).chain([own]);
    members.retain(|id, _| standings.clone().all(|standing| !standing.removed.contains(id)));

    // A learner, or a member that was removed or replaced, waits for the voters' decision.
    let own_entry = members.get(&own.member_id).ok_or(Obstacle::Election)?;
    if members.values().any(|other| other.id != own.member_id && other.peer_urls == own_entry.peer_urls) {
        return Err(Obstacle::Election);
    }

    let with_answers = |member: &'a Member| {
        if member.id == own.member_id {
            return Ok(Voter { member, list: cluster, standing: own });
        }
        let witness = survey.witness(cluster.cluster_id, member).ok_or_else(|| Obstacle::Silent(member.clone()))?;
        if witness.cluster.history.zip(cluster.history).is_some_and(|(its, own)| its != own) {
            return Err(Obstacle::OtherHistory(member.clone()));
        }
        let standing = witness.standing.as_ref().ok_or_else(|| Obstacle::Unknown(member.clone()))?;
        Ok(Voter { member, list: &witness.cluster, standing })
    };
    members.into_values().map(with_answers).collect()
}

//! Decides how a cluster makes a place for a machine that runs `kvorum join` with a valid token. The place is a learner
//! that [promotes itself](crate::successor::promotes_itself), so the rest of a join is that of a
//! [repair](crate::repair).
//!
//! Each step follows from the member list alone, so a join that was interrupted continues where it stopped.

#[cfg(test)]
mod tests;

use std::net::IpAddr;

use kvorum_api::MemberId;
use kvorum_base::golang::printable;
use kvorum_base::ids::to_hex;
use kvorum_base::urls::Url;
use kvorum_store::Member;
use serde::{Deserialize, Serialize};

use crate::reconfiguration::{healthy_voters_for_join, majority};
use crate::start_mark::has_published;
use crate::successor::{has_joined_as, promotes_itself};
use crate::survey::Survey;

/// The member that a machine wants to become.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Joiner {
    pub name: String,
    pub peer_url: String,
    /// The name, id or host of a dead member whose place the joiner takes.
    pub replaces: Option<String>,
    /// Asks only whether the join would be possible.
    pub is_trial: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Remove(MemberId),
    Add,
    /// The cluster has the joiner's learner.
    Admit,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("the cluster has no quorum")]
    NoQuorum,
    #[error(
        "the member {0} has this machine's name or address. If that member is lost, add --replace {id}. Otherwise give \
         another --name or --address",
        id = to_hex(.0.id)
    )]
    Taken(Member),
    #[error("--replace {} fits several members: give the id from `kvorumctl member list`", printable(.0))]
    Ambiguous(String),
    #[error(
        "no member has the name, id or host {}. After a recovery, give the id from `kvorumctl member list`. If that \
         member is removed already, leave out --replace",
        printable(.0)
    )]
    Unknown(String),
    #[error("a member at a loopback address cannot be in a cluster with other machines: give another --address")]
    Loopback,
    #[error("{0} is still connected to the cluster; only a member that is down can be replaced")]
    Running(Member),
    #[error(
        "the join could cost the quorum, because {0} is down. Start that member. If it is lost, add --replace {id}",
        id = to_hex(.0.id)
    )]
    VoterDown(Member),
}

impl Obstacle {
    /// Whether the obstacle may go away by itself. Members notice a lost machine only after some seconds.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::NoQuorum | Self::Running(_) | Self::VoterDown(_))
    }
}

/// `survey` has the answers of all members of the cluster `cluster_id` that run.
pub fn next_step(cluster_id: u64, joiner: &Joiner, survey: &Survey) -> Result<Step, Obstacle> {
    let cluster = survey.current_list(cluster_id).ok_or(Obstacle::NoQuorum)?;
    let is_here = |member: &Member| member.peer_urls.contains(&joiner.peer_url);
    // A seat is a learner at the joiner's URL that waits for its first start: an earlier attempt or a recovery left it.
    let is_seat =
        |member: &Member| is_here(member) && member.is_learner && promotes_itself(member.id) && !has_published(member);
    let is_named = |member: &Member| joiner.replaces.as_ref().is_some_and(|text| names(text, member));
    let others = cluster.members.iter().filter(|member| !is_seat(member));
    let has_seat = cluster.members.iter().any(is_seat);
    match (&joiner.replaces, others.clone().filter(|member| is_named(member)).count()) {
        (Some(text), 0) if !has_seat => return Err(Obstacle::Unknown(text.clone())),
        (Some(text), 2..) => return Err(Obstacle::Ambiguous(text.clone())),
        _ => {}
    }
    if is_loopback(&joiner.peer_url) && !cluster.voters().flat_map(|voter| &voter.peer_urls).all(|url| is_loopback(url))
    {
        return Err(Obstacle::Loopback);
    }

    // A machine that returns with its name and address takes its own place. Any other needs `--replace`.
    let is_namesake = |member: &Member| {
        member.name == joiner.name || (member.name.is_empty() && has_joined_as(member.id, &joiner.name))
    };
    let leaving: Vec<&Member> = others.filter(|one| is_here(one) || is_namesake(one) || is_named(one)).collect();
    for &member in &leaving {
        if !is_named(member) && !(is_here(member) && (is_namesake(member) || member.name.is_empty())) {
            return Err(Obstacle::Taken(member.clone()));
        }
        let mut standings = survey.of_cluster(cluster_id).filter_map(|witness| witness.standing.as_ref());
        if standings.any(|standing| standing.member_id == member.id || standing.connected.contains(&member.id)) {
            return Err(Obstacle::Running(member.clone()));
        }
    }

    // The remaining voters must commit the removals, and keep the quorum if the joiner fails after its promotion.
    let staying: Vec<&Member> = cluster.voters().filter(|voter| !leaving.contains(voter)).collect();
    let is_healthy = |voter: &&Member| survey.healthy_voters(cluster).any(|healthy| healthy.id == voter.id);
    let (healthy, down): (Vec<&Member>, Vec<&Member>) = staying.iter().copied().partition(is_healthy);
    if healthy.len() < healthy_voters_for_join(staying.len()).max(majority(cluster.voters().count())) {
        return Err(down.first().map_or(Obstacle::NoQuorum, |&voter| Obstacle::VoterDown(voter.clone())));
    }

    // The learner comes first if its URL is free. It shows a repeated join that `--replace` was no slip.
    Ok(match (leaving.iter().find(|member| is_here(member)), leaving.first()) {
        (Some(member), _) => Step::Remove(member.id),
        _ if !has_seat => Step::Add,
        (_, Some(member)) => Step::Remove(member.id),
        (_, None) => Step::Admit,
    })
}

/// The members in the form of `--initial-cluster`. The member at `own_url` gets `own_name`, and others that have not
/// started get their ids as names.
pub fn initial_cluster<'a>(members: impl IntoIterator<Item = &'a Member>, own_name: &str, own_url: &str) -> String {
    let pairs = members.into_iter().flat_map(|member| {
        let name = match member.name.as_str() {
            _ if member.peer_urls.iter().any(|url| url == own_url) => own_name.to_owned(),
            name if name.is_empty() || name == own_name => to_hex(member.id),
            name => name.to_owned(),
        };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    pairs.collect::<Vec<_>>().join(",")
}

/// Whether `text` is the member's name, its id, or the host of one of its peer URLs.
pub fn names(text: &str, member: &Member) -> bool {
    let has_host = |url: &String| Url::parse(url).is_ok_and(|url| url.host() == text);
    !text.is_empty() && (member.name == text || to_hex(member.id) == text || member.peer_urls.iter().any(has_host))
}

fn is_loopback(url: &str) -> bool {
    let is_own = |host: &str| host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    Url::parse(url).is_ok_and(|url| is_own(url.host()))
}

//! Changes of the membership that never cost the quorum, as steps for `Waiting::until`. Each may be repeated after a
//! lost answer.

use kvorum_base::urls::Url;
use kvorum_client::response::Member;
use kvorum_client::{Client, Error, EtcdError, MemberId};
use kvorum_cluster::reconfiguration::{healthy_voters_for_promotion, healthy_voters_for_removal};

use super::names;
use super::waiting::{EXIT_REFUSED, Hold, require_others, require_quorum};
use crate::command::{EXIT_ERROR, Failure};
use crate::ctl::global::Settings;
use crate::ctl::probe::Roster;
use crate::ctl::session;

/// In a form that can be compared.
pub fn normal_urls(urls: &[String]) -> Vec<String> {
    let normal = |text: &String| match Url::parse(text) {
        // Host names have no letter case, but the path of a socket has.
        Ok(url) if url.socket_path().is_none() => url.as_str().to_ascii_lowercase(),
        Ok(url) => url.to_string(),
        Err(_) => text.clone(),
    };
    let mut urls: Vec<String> = urls.iter().map(normal).collect();
    urls.sort();
    urls
}

pub fn at_urls<'a>(members: &'a [Member], peer_urls: &[String]) -> Option<&'a Member> {
    members.iter().find(|member| normal_urls(&member.peer_urls) == normal_urls(peer_urls))
}

pub async fn check_removal(settings: &Settings, roster: &Roster, old: &Member) -> Result<(), Hold> {
    let id = MemberId(old.id);
    match roster.voters().count() {
        _ if old.is_learner => Ok(()),
        // Not a `refusal`: `member retire` may have removed others.
        1 => {
            let failure = Failure::new(EXIT_REFUSED, format!("{} is the only voter, so it stays", roster.name(id)));
            Err(failure.with_detail("add and promote another member first").into())
        }
        voters => require_others(settings, roster, id, healthy_voters_for_removal(voters)).await,
    }
}

pub async fn remove(settings: &Settings, roster: &Roster, id: MemberId) -> Result<(), Hold> {
    require_quorum(roster)?;
    let Some(old) = roster.member(id) else { return Ok(()) };
    check_removal(settings, roster, old).await?;
    let name = roster.name(id);
    let asked = roster.healthy_voters().max_by_key(|seen| (seen.id() != Some(id), seen.leads()));
    let asked = asked.expect("a quorum has a healthy voter");
    // A leader that is removed hands over to nobody. Only the leader itself takes the request for a transfer.
    if let Some(leader) = roster.seen(id).filter(|seen| seen.leads() && seen.is_healthy_voter()) {
        let successor = asked.id().into_iter().chain(roster.healthy_voter_ids()).find(|other| *other != id);
        let successor = successor.expect("the check has found another voter");
        let maintenance = leader.client.maintenance().at(&leader.endpoint);
        maintenance.move_leader(successor).await.map_err(|error| hold(roster, "the transfer of leadership", error))?;
        eprintln!("Moved the leadership from {name} to {}", roster.name(successor));
    }
    asked.client.cluster().remove(id).await.map_err(|error| hold(roster, "the removal", error))?;
    eprintln!("Removed {name} ({id})");
    Ok(())
}

pub async fn add_learner(roster: &Roster, peer_urls: &[String]) -> Result<MemberId, Hold> {
    let added = leader(roster)?.cluster().add_learner(peer_urls).await;
    let id = MemberId(added.map_err(|error| hold(roster, "the addition", error))?.member.map_or(0, |member| member.id));
    eprintln!("Added the learner {id}");
    Ok(id)
}

/// The cluster promotes a learner whose log has nine tenths of the entries, even if it is down or has applied none.
pub async fn promote(roster: &Roster, id: MemberId) -> Result<(), Hold> {
    let member = require_healthy(roster, id)?;
    if member.is_learner {
        if member.name.is_empty() {
            return Err(Hold::Wait(format!("the member list does not have the name of {id} yet")));
        }
        let others = healthy_voters_for_promotion(roster.voters().count());
        if roster.healthy_voter_ids().count() < others {
            let needed = others + 1;
            return Err(Hold::Wait(format!("the quorum will need {needed} healthy voters: {}", roster.troubles())));
        }
        leader(roster)?.cluster().promote(id).await.map_err(|error| hold(roster, "the promotion", error))?;
        eprintln!("Promoted {}", roster.name(id));
    }
    Ok(())
}

pub fn require_healthy(roster: &Roster, id: MemberId) -> Result<&Member, Hold> {
    let member = new_member(roster, id)?;
    roster.trouble(member).map_or(Ok(member), |trouble| Err(Hold::Wait(trouble)))
}

pub fn new_member(roster: &Roster, id: MemberId) -> Result<&Member, Hold> {
    require_quorum(roster)?;
    let removed = || Failure::new(EXIT_ERROR, format!("the new member {id} was removed meanwhile"));
    Ok(roster.member(id).ok_or_else(removed)?)
}

pub fn refusal(reason: String, hint: impl Into<String>) -> Hold {
    Failure::new(EXIT_REFUSED, format!("nothing was changed: {reason}")).with_detail(hint).into()
}

/// Or any healthy voter, if the leader cannot be reached from here.
fn leader(roster: &Roster) -> Result<&Client, Hold> {
    require_quorum(roster)?;
    Ok(&roster.healthy_voters().max_by_key(|seen| seen.leads()).expect("a quorum has a healthy voter").client)
}

/// Waits after an error that time cures, or that means that the roster is out of date.
fn hold(roster: &Roster, change: &str, error: Error) -> Hold {
    use EtcdError as E;
    let too_early = [E::MemberNotEnoughStarted, E::LearnerNotReady, E::TooManyLearners];
    let outdated = [E::MemberNotFound, E::MemberExist, E::MemberNotLearner, E::NotLeader, E::BadLeaderTransferee];
    if !error.is_transient() && !too_early.into_iter().chain(outdated).any(|known| error.is(known)) {
        return Hold::Fail(error.into());
    }
    let cause = match roster.troubles() {
        _ if error.is(E::TooManyLearners) => {
            let learners: Vec<_> = roster.members.iter().filter(|member| member.is_learner).collect();
            format!(": promote or remove a learner: {}", names::with_ids(&learners))
        }
        troubles if !troubles.is_empty() => format!(": {troubles}"),
        _ if error.is(E::Unhealthy) => ": members must have been connected for five seconds".to_owned(),
        _ => String::new(),
    };
    Hold::Wait(format!("{change} is not accepted yet ({}){cause}", session::error_text(&error)))
}

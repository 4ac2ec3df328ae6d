//! Decides whether a member obeys `--force-new-cluster`.
//!
//! The flag is meant for one start, after a cluster has lost its quorum. But it is easily left in the settings, and the
//! first member to start after a power failure would then become a second cluster that takes writes too. So the flag
//! counts only if the member's last run did not have it, whether that run obeyed it or not.
//!
//! A new flag may be a mistake too, as when it is given to all members. So the member also ignores it if it runs at its
//! own address, and its cluster can work without being forced:
//!
//! - the other voters expect this member, and have a quorum without it; or
//! - the voters that answer are a majority together with this member, and the cluster was forced or restored before, or
//!   another voter is starting with the flag too. Without such a sign, the member can leave on purpose, as in etcd.
//!
//! Voters that run but reject this member's requests reveal none of this. The member waits while they could be part of
//! a quorum.

use kvorum_api::MemberId;
use kvorum_base::clock::MemberTime;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::reconfiguration::majority;
use kvorum_cluster::survey::Witness;
use kvorum_cluster::verdict::{Answer, Data, LATE_CALLS_TIME, rejection_of};
use kvorum_store::Member;

use super::Start;
use super::known_peers::own_addresses_in;
use crate::actions::{Action, Heard, Questions};
use crate::reading::Contents;

/// For how many election timeouts the member waits while enough other voters run, but have no leader. This member may
/// have been their leader: an election takes up to two timeouts, and two more after a restart of a voter.
const ELECTION_TIMEOUTS_FOR_QUORUM: u32 = 4;

/// What becomes of the cluster if this member ignores the flag, from worst to best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Prospect {
    NoQuorum,
    MayElectLeader,
    Works,
}

impl Start {
    pub(super) fn ignore_leftover_force_flag(&mut self) {
        if self.notes.has_used_force_flag && std::mem::take(&mut self.may_force) {
            tracing::warn!(
                for_why = false,
                hint = "remove the flag from the settings. To force a new cluster again, run `kvorumutl discard \
                        force-used --data-dir DIR`, and restart this member with the flag",
                "--force-new-cluster is ignored, because it counts for one start, and the last one had it too"
            );
        }
    }

    pub(super) fn consider_forcing(&mut self, now: MemberTime) -> Action {
        let data = match &self.contents {
            Contents::Sound(data) => Some(data.clone()),
            Contents::OlderCopy(copy) => Some(copy.data.clone()),
            _ => None,
        };
        match &data {
            Some(data) if data.is_only_voter() => return self.force(now),
            // A restore has dropped the record of an earlier use of the flag, and the others may only start later.
            Some(data)
                if data.is_just_restored && data.own().is_some_and(|own| self.settings.flags.has_url_of(own)) =>
            {
                tracing::warn!(
                    for_why = false,
                    hint = "remove the flag from the settings. To continue alone, restore again with only this \
                            member in --initial-cluster",
                    "--force-new-cluster is ignored, because this cluster has not served since it was restored"
                );
                self.may_force = false;
                return self.decide(now);
            }
            Some(data) if data.own().is_some() => {
                self.peers.add_stored(data);
                self.peers.own_addresses.extend(own_addresses_in(data));
            }
            _ => self.peers.add(&self.settings.configured_urls),
        }
        if !self.attempt.has_awaited_peers {
            return self.await_peers(now, data.is_some());
        }

        let questions = Questions { lists: self.peers.urls.clone(), ..self.peers.questions() };
        let Some(heard) = self.answers_to(&questions) else { return Action::Ask(questions) };
        let wait_max = LATE_CALLS_TIME + ELECTION_TIMEOUTS_FOR_QUORUM * self.settings.election_timeout;
        match self.prospect_in(&heard, data.as_ref()) {
            Some(Prospect::Works) => {
                tracing::warn!(
                    for_why = false,
                    hint = "remove the flag from the settings. To force a new cluster anyway, stop all members, run \
                            `kvorumutl discard force-used --data-dir DIR`, and start this one with the flag",
                    "--force-new-cluster is ignored, because enough members of this cluster run for a quorum"
                );
                self.may_force = false;
                self.decide(now)
            }
            Some(Prospect::MayElectLeader) if heard.port.listened < wait_max => self.wait(None),
            _ => match self.rejection_by_possible_quorum(&heard, data.as_ref()) {
                Some(reason) => self.wait(Some(format!(
                    "--force-new-cluster waits, because enough members run for a quorum, and this member cannot ask \
                     them: {reason}. Correct that, or stop them to force a new cluster anyway"
                ))),
                None => self.force(now),
            },
        }
    }

    /// Why a request to a running voter has failed, if the voters that are not silent are a majority together with
    /// this member. `None` for a copy of the data at other addresses, which no voter counts on.
    fn rejection_by_possible_quorum<'h>(&self, heard: &'h Heard, data: Option<&Data>) -> Option<&'h str> {
        let others: Vec<Member> = match data.and_then(|data| Some((data, data.own()?))) {
            Some((_, own)) if !self.settings.flags.has_url_of(own) => return None,
            Some((data, _)) => data.other_voters().cloned().collect(),
            None => {
                let at = |url: &String| Member { peer_urls: vec![url.clone()], ..Member::default() };
                self.settings.configured_urls.iter().map(at).collect()
            }
        };

        let may_vote = |url: &String| matches!(heard.lists.get(url), Some(Answer::Rejected(_) | Answer::Cluster(_)));
        let running = others.iter().filter(|voter| voter.peer_urls.iter().any(may_vote)).count();
        let reason = others.iter().find_map(|voter| rejection_of(voter, &heard.lists));
        reason.filter(|_| running + 1 >= majority(others.len() + 1))
    }

    /// Gives members that were restarted together with this one the time to open their ports. Unless the files name
    /// the members (`knows_members`), further ones may connect in that time.
    fn await_peers(&mut self, now: MemberTime, knows_members: bool) -> Action {
        let questions = Questions { lists: self.peers.urls.clone(), ..Questions::default() };
        let Some(heard) = self.answers_to(&questions) else { return Action::Ask(questions) };

        let silent = heard.lists.values().filter(|answer| **answer == Answer::Silent).count();
        if (silent > 0 || !knows_members) && heard.port.listened < LATE_CALLS_TIME {
            return self.wait(None);
        }
        self.attempt.has_awaited_peers = true;
        if silent == heard.lists.len() { self.force(now) } else { self.decide(now) }
    }

    pub(super) fn force(&mut self, now: MemberTime) -> Action {
        assert!(!self.settings.flags.is_forced, "a start decides once to force a new cluster");
        let has_new_flag = self.may_force && !self.notes.has_used_force_flag;
        assert!(has_new_flag || self.obeyed.is_some(), "only a new flag or an order to recover forces a new cluster");

        self.may_force = false;
        self.settings.flags.is_forced = true;
        // The flag makes some files usable that were not.
        if matches!(self.contents, Contents::Sound(_)) {
            self.decide(now)
        } else {
            Action::Read { with_contents: true }
        }
    }

    /// The prospect of the cluster whose address for this member leads to this process. `None` if no such cluster
    /// answers, as for a copy of the data at other addresses.
    fn prospect_in(&self, heard: &Heard, data: Option<&Data>) -> Option<Prospect> {
        let surveyed = heard.survey.0.values().map(|witness| &witness.cluster);
        let lists = surveyed.chain(heard.lists.values().filter_map(Answer::list));
        let lists = lists.filter(|list| data.is_none_or(|data| data.cluster_id == list.cluster_id));
        let judge = |list: &PeerMembers| {
            // A member that has obeyed the same flag a moment earlier has removed this one from its list.
            let former = data.map(|data| data.member_id).filter(|_| list.is_restored());
            let mut ids = list.members.iter().map(|member| member.id).chain(former);
            let own_id = ids.find(|id| heard.reached_as.contains(&(list.cluster_id, *id)))?;
            Some(self.prospect_of(list, own_id, heard))
        };
        lists.filter_map(judge).max()
    }

    fn prospect_of(&self, list: &PeerMembers, own_id: MemberId, heard: &Heard) -> Prospect {
        // This member takes no part in raft now, so a linearizable read at any other one shows a quorum without it.
        if heard.survey.current_list(list.cluster_id).is_some() {
            return Prospect::Works;
        }

        let witness = |voter: &Member| heard.survey.witness(list.cluster_id, voter);
        let can_vote = |witness: &Witness| witness.standing.as_ref().is_none_or(|standing| standing.ticket.is_none());
        let has_data =
            |url| heard.lists.get(url).and_then(Answer::list).is_some_and(|its| its.cluster_id == list.cluster_id);
        let others = || list.voters().filter(|voter| voter.id != own_id);
        let running = others().filter_map(witness).filter(|witness| can_vote(witness)).count();
        // A member that is considering the flag gives its list, but takes no part in a survey.
        let starting =
            others().filter(|voter| witness(voter).is_none() && voter.peer_urls.iter().any(has_data)).count();
        let has_own_vote = matches!(self.contents, Contents::Sound(_)) && list.voters().any(|voter| voter.id == own_id);

        let needed = majority(list.voters().count());
        let is_mistake = list.is_restored() || starting > 0;
        if is_mistake && running + starting + usize::from(has_own_vote) >= needed {
            Prospect::Works
        } else if running >= needed {
            Prospect::MayElectLeader
        } else {
            Prospect::NoQuorum
        }
    }
}

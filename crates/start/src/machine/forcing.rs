//! Decides whether a member obeys `--force-new-cluster`.
//!
//! The flag is meant for one start, after a cluster has lost its quorum. But it is easily left in the settings, and the
//! next restart would then turn one member of the recovered cluster into a second cluster that takes writes too. So the
//! member ignores the flag if the other voters expect it at this very address, and have a quorum without it.

use kvorum_base::clock::MemberTime;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::reconfiguration::majority;
use kvorum_cluster::survey::{Survey, Witness};
use kvorum_cluster::verdict::{Data, LATE_CALLS_TIME};
use kvorum_store::Member;

use super::Start;
use super::known_peers::own_addresses_in;
use crate::actions::{Action, Heard};
use crate::reading::Contents;

/// For how many election timeouts the member waits while enough other voters run, but have no leader. This member may
/// have been their leader: an election takes up to two timeouts, and two more after a restart of a voter.
const ELECTION_TIMEOUTS_FOR_QUORUM: u32 = 4;

/// What the other voters can do without this member.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Others {
    TooFew,
    CouldElectLeader,
    HaveQuorum,
}

impl Start {
    pub(super) fn consider_forcing(&mut self, now: MemberTime) -> Action {
        let data = match &self.contents {
            Contents::Sound(data) => Some(data.clone()),
            Contents::OlderCopy(copy) => Some(copy.data.clone()),
            _ => None,
        };
        match &data {
            Some(data) if data.is_only_voter() => return self.force(now),
            Some(data) if data.own().is_some() => {
                self.peers.add_stored(data);
                self.peers.own_addresses.extend(own_addresses_in(data));
            }
            _ => self.peers.add(&self.settings.configured_urls),
        }

        let questions = self.peers.questions();
        let Some(heard) = self.answers_to(&questions) else { return Action::Ask(questions) };
        let patience = ELECTION_TIMEOUTS_FOR_QUORUM * self.settings.election_timeout;
        match others_in(&heard, data.as_ref()) {
            Some(Others::HaveQuorum) => {
                tracing::warn!(
                    for_why = false,
                    hint = "remove the flag from the settings. To force a new cluster anyway, stop the other members \
                            first",
                    "--force-new-cluster is ignored, because the other members of this cluster have a quorum"
                );
                self.may_force = false;
                self.decide(now)
            }
            Some(Others::CouldElectLeader) if heard.port.listened < patience => self.wait(None),
            // Files that name no members leave only the members that connect here.
            None if data.is_none() && heard.port.listened < LATE_CALLS_TIME => self.wait(None),
            _ => self.force(now),
        }
    }

    fn force(&mut self, now: MemberTime) -> Action {
        self.may_force = false;
        self.settings.flags.is_forced = true;
        // The flag makes some files usable that were not.
        if matches!(self.contents, Contents::Sound(_)) {
            self.decide(now)
        } else {
            Action::Read { with_contents: true }
        }
    }
}

/// The state of the cluster whose entry for this member leads to this process. `None` if no such cluster answers, as
/// for a copy of the data at other addresses.
fn others_in(heard: &Heard, data: Option<&Data>) -> Option<Others> {
    let lists = heard.survey.0.values().map(|witness| &witness.cluster);
    let lists = lists.filter(|list| data.is_none_or(|data| data.cluster_id == list.cluster_id));
    let judge = |list: &PeerMembers| {
        let own = list.members.iter().find(|member| heard.reached_as.contains(&(list.cluster_id, member.id)))?;
        Some(others_of(list, own, &heard.survey))
    };
    lists.filter_map(judge).max()
}

fn others_of(list: &PeerMembers, own: &Member, survey: &Survey) -> Others {
    // This member takes no part in raft now, so a linearizable read at any other one shows a quorum without it.
    if survey.current_list(list.cluster_id).is_some() {
        return Others::HaveQuorum;
    }

    let can_vote = |witness: &Witness| witness.standing.as_ref().is_none_or(|standing| standing.ticket.is_none());
    let others = list.voters().filter(|voter| voter.id != own.id);
    let running = others.filter(|voter| survey.witness(list.cluster_id, voter).is_some_and(can_vote));
    if running.count() >= majority(list.voters().count()) { Others::CouldElectLeader } else { Others::TooFew }
}

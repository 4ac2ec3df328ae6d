//! The start of a member whose data are damaged, missing or an older copy. It stays out of raft until it has got its
//! data back in one of three ways:
//!
//! - It *resumes* on an older copy, under its id, together with the other voters ([`rollback`]).
//! - It *rebuilds* a damaged database from its own log. It keeps its id, and needs no other member.
//! - It *replaces* itself, and returns under a new id ([`repair`]).

use std::collections::BTreeSet;

use kvorum_base::clock::MemberTime;
use kvorum_cluster::bootstrap::BootstrapPlan;
use kvorum_cluster::repair::{self, Local, Obstacle, Remains, RepairNote, Stage, Step};
use kvorum_cluster::rollback;
use kvorum_cluster::verdict::LATE_CALLS_TIME;

use super::first_start::FirstStart;
use super::{Attempt, ROUND_INTERVAL, Start};
use crate::actions::{Action, Exit, Letter, Questions};
use crate::changes::Change;
use crate::reading::{Contents, Damage, OlderCopy, Rebuild};

impl Start {
    pub(super) fn resume(&mut self, now: MemberTime, copy: &OlderCopy) -> Action {
        self.peers.add_stored(&copy.data);
        // Only a heartbeat from after the survey shows what its sender has now.
        let listen = ROUND_INTERVAL.max(self.settings.election_timeout / 4);
        let urls = &self.peers.urls;
        let questions = Questions { lists: urls.clone(), survey: urls.clone(), listen, ..Questions::default() };
        let Some(heard) = self.answers_to(&questions) else { return Action::Ask(questions) };

        match rollback::next_step(&copy.standing, &copy.cluster, &heard.survey, &heard.port, &heard.lists) {
            rollback::Step::Wait(obstacle) => {
                let reason = format!("the disk of this member is an older copy, and it cannot return yet: {obstacle}");
                self.wait((obstacle != rollback::Obstacle::Callers).then_some(reason))
            }
            rollback::Step::Resume(resumption) => Action::Change(Change::Resume(resumption)),
            rollback::Step::Replace => {
                self.attempt.is_superseded = true;
                self.decide(now)
            }
            rollback::Step::StayOut => Action::Exit(Exit::Refusal(format!(
                "data loss in the cluster: the other members went on from older data, after a recovery or from copies \
                 of their disks, and lack committed log entries that this member has. Keep {}, and make a copy before \
                 anything else. If the others have the data that you want, move it away, and replace this member. To \
                 give up all that they have written since, stop them, start this member with --force-new-cluster, and \
                 add the others again with empty data directories",
                self.settings.flags.data_dir.join("member").display()
            ))),
        }
    }

    pub(super) fn repair(&mut self, now: MemberTime, damage: &Damage) -> Action {
        if !self.may_repair() {
            return Action::Exit(Exit::Loss(damage.text.clone()));
        }
        self.loss.get_or_insert_with(|| damage.text.clone());

        let remains = Remains::Files(damage.origin.clone());
        self.rebuild(damage.rebuild, &remains).unwrap_or_else(|| self.replace(now, remains))
    }

    /// Moves a damaged database aside, if the log can rebuild it.
    fn rebuild(&mut self, rebuild: Rebuild, remains: &Remains) -> Option<Action> {
        if rebuild == Rebuild::Impossible || self.pending().is_some() {
            return None;
        }

        let obstacle = match repair::check_disk(&self.local(remains.clone()), std::iter::empty()) {
            _ if rebuild == Rebuild::OtherRules => "another version or other flags may have applied its entries, so a \
                replay could give other data. To accept that for the only member, move the file `replay` beside the \
                log, and the folders member/backend*, away"
                .to_owned(),
            Err(obstacle) => obstacle.to_string(),
            Ok(()) => {
                let note = RepairNote { began_unix_seconds: self.notes.unix_seconds, pending: None, is_rebuild: true };
                return Some(Action::Change(Change::MoveDatabase(note)));
            }
        };
        if !std::mem::replace(&mut self.attempt.has_warned_of_rebuild, true) {
            tracing::warn!(for_why = false, "the damaged database is not rebuilt from the log: {obstacle}");
        }
        None
    }

    pub(super) fn replace(&mut self, now: MemberTime, remains: Remains) -> Action {
        self.may_force = false;
        self.peers.add(&self.settings.configured_urls);
        let pending = self.notes.repair.iter().flat_map(|note| &note.pending);
        self.peers.add(pending.flat_map(|pending| &pending.other_urls));
        let questions = self.questions_without_data();
        let Some(heard) = self.answers_to(&questions) else { return Action::Ask(questions) };

        // The first rounds only find the other members, so their obstacles are not worth telling.
        let has_found_members = heard.port.listened > LATE_CALLS_TIME;
        let loss = self.loss.clone().unwrap_or_default();
        match repair::next_step(&Local { reached_as: heard.reached_as, ..self.local(remains) }, &heard.survey) {
            Step::Save(note) => Action::Change(Change::SaveRepair(note)),
            Step::MoveAside(note) => Action::Change(Change::MoveMember(note)),
            Step::Propose(proposal) => {
                let message = proposal.to_message();
                let letter = Letter { cluster_id: proposal.cluster_id, recipient: proposal.recipient, message };
                self.send(now, letter, "this member is replacing itself".to_owned())
            }
            Step::Join { member_id, cluster } => {
                let (cluster_id, members) = (cluster.cluster_id, cluster.members);
                let plan = BootstrapPlan::Join { cluster_id, member_id, remotes: members.clone(), members };
                self.attempt.first_start = Some(FirstStart::new(&self.settings, plan, true));
                self.round = None;
                self.decide(now)
            }
            Step::StayOut(obstacle) => self.give_up(&obstacle),
            // Nobody is named or calls, so this member may be the only one. A supervisor's next start asks again.
            Step::Wait(_) if has_found_members && self.peers.urls.is_empty() => Action::Exit(Exit::Refusal(loss)),
            Step::Wait(obstacle) => {
                // The peers of a new member may only have been down, and may have no quorum until it joins.
                self.attempt.lacks_plan &= heard.survey.0.is_empty();
                let state = if self.contents == Contents::Empty { " on an empty data directory" } else { "" };
                self.wait(has_found_members.then(|| format!("the repair waits{state}: {obstacle}")))
            }
        }
    }

    /// Continues the repair of `note` on the member's own volume, if that has just been mounted over the empty folder
    /// in which the repair began. A restart from the volume would end for good once the old id is removed.
    pub(super) fn carry_repair_over(&mut self, note: &RepairNote, mounted: &Contents) -> Option<Action> {
        let (Some(pending), Contents::Sound(data)) = (&note.pending, mounted) else { return None };
        if (data.cluster_id, data.member_id) != (pending.cluster_id, pending.old_id) {
            return None;
        }

        // If the others have no quorum, they have not removed the member yet, and may need its vote.
        let has_quorum = self.round.iter().any(|(_, heard)| heard.survey.current_list(data.cluster_id).is_some());
        let stage = match pending.stage {
            Stage::Removing if !has_quorum => return None,
            Stage::Removing => Stage::Removing,
            Stage::Moving | Stage::Joining => Stage::Moving,
        };
        self.contents = Contents::of_interrupted_repair();
        self.attempt = Attempt::default();
        Some(Action::Change(Change::SaveRepair(note.at(stage))))
    }

    pub(super) fn may_repair(&self) -> bool {
        let flags = &self.settings.flags;
        !flags.is_forced && (flags.repairs_itself || self.pending().is_some())
    }

    /// Whether the member's proposals ask for its addition under its new id.
    pub(super) fn is_adding_itself(&self) -> bool {
        self.pending().is_some_and(|pending| pending.stage == Stage::Joining) && self.active_first_start().is_none()
    }

    /// Ends a repair whose new member an operator has removed.
    pub(super) fn give_up_as_removed(&self) -> Action {
        self.give_up(&Obstacle::NotListed)
    }

    fn give_up(&self, obstacle: &Obstacle) -> Action {
        let loss = self.loss().unwrap_or_default();
        Action::Exit(Exit::Refusal(format!("{loss}. --auto-repair cannot help: {obstacle}")))
    }

    fn local(&self, remains: Remains) -> Local {
        Local {
            flags: self.settings.flags.clone(),
            remains,
            note: self.notes.repair.clone(),
            unix_seconds: self.notes.unix_seconds,
            learners_max: self.settings.learners_max,
            room: self.notes.room.clone(),
            reached_as: BTreeSet::new(),
        }
    }
}

//! A member that has lost its data replaces itself, by the steps of [`repair::next_step`]. Meanwhile clients write,
//! faults hit the other members, the member crashes between two steps, and its proposals arrive late and twice.
//!
//! The simulated backend has no checksums. So the damage of the member is only a fact that its start has found, and
//! that of a donor is a flipped bit in every database that it sends.

use std::collections::BTreeMap;

use kvorum_api::{MemberId, raftpb};
use kvorum_base::random::{Random, mix};
use kvorum_cluster::reconfiguration::remove_change;
use kvorum_cluster::repair::{self, Local, Origin, Proposal, Remains, Room, Stage, Step};
use kvorum_cluster::successor::promotes_itself;
use kvorum_history::Violation;
use kvorum_peer::Dialect;
use kvorum_store::backend::Bucket;
use kvorum_store::memory::MemoryBackend;

use super::faults::Fault;
use super::machine::{CLUSTER_ID, LEARNERS_MAX, Machine};
use super::network::Envelope;
use super::{Event, World};
use crate::bug::Bug;
use crate::options::one_of;

/// For how long faults hit the other members during a repair, and how long the repair may take after that.
pub const TROUBLED_MILLISECONDS: u64 = 8_000;
pub const RETURN_MILLISECONDS_MAX: u64 = 60_000;

/// The pause between two rounds of questions, as in the server.
pub const ROUND_MILLISECONDS: u64 = 250;

/// One member's repair.
struct Repair {
    old: usize,
    local: Local,
    /// The machine of the new member, from the time when its id is chosen.
    new: Option<usize>,
    /// All proposals so far. Each may arrive again at any later time.
    proposals: Vec<Proposal>,
    /// The members that must stay in the cluster.
    staying: Vec<MemberId>,
    has_moved_files: bool,
}

impl World {
    pub(super) fn run_with_repairs(&mut self) -> Result<(), Violation> {
        match Random::new(mix(self.options.seed ^ 0x4e9a)).below(1_000) {
            0..400 => self.run_with_older_copies(),
            400..850 => self.run_with_replacement(),
            _ => self.run_with_unpublished_voter(),
        }
    }

    fn run_with_replacement(&mut self) -> Result<(), Violation> {
        self.begin()?;
        self.run_until_steady()?;
        self.dismiss_holders()?;

        let members = self.members();
        let old = one_of(&mut self.random, &members);
        let id = self.machines[old].id;
        let other_learners = self.roster.learners.iter().filter(|learner| **learner != id).count();
        if self.roster.voters.len() >= 3 && other_learners < LEARNERS_MAX {
            self.repair(old)?;
        }
        self.finish()
    }

    fn repair(&mut self, old: usize) -> Result<(), Violation> {
        let id = self.machines[old].id;
        let was_voter = self.roster.voters.contains(&id);
        self.wake_clients();
        self.take_out(old);
        if let Some(donor) = self.leader().filter(|_| self.roster.voters.len() > 3 || !was_voter) {
            self.machines[donor].has_damage = self.random.chance(600);
        }

        let remains = [Remains::Nothing, Remains::Files(Origin::default()), Remains::of(CLUSTER_ID, id)];
        let local = Local {
            flags: self.machines[old].flags(&self.options),
            remains: self.random.pick(&remains).expect("there are three").clone(),
            note: None,
            unix_seconds: 0,
            learners_max: LEARNERS_MAX,
            room: Room::default(),
            reached_as: [(CLUSTER_ID, id)].into(),
        };
        let staying = self.roster.ids().filter(|member| *member != id).collect();
        let mut repair = Repair { old, local, new: None, proposals: Vec::new(), staying, has_moved_files: false };

        let began = self.now;
        let fault_chance = one_of(&mut self.random, &[0, 100, 300]);
        while !self.has_returned(&repair, was_voter) {
            if self.now > began + TROUBLED_MILLISECONDS + RETURN_MILLISECONDS_MAX {
                let text = format!("member {id:x} has not returned; its note is {:?}", repair.local.note);
                return Err(Violation::new("a repair ends", text));
            }
            self.trouble_a_member(if self.now < began + TROUBLED_MILLISECONDS { fault_chance } else { 0 })?;
            self.take_repair_step(&mut repair)?;
            self.repeat_a_proposal(&repair);
            self.run_for(ROUND_MILLISECONDS)?;
            self.check_repair(&mut repair)?;
        }

        self.count(if was_voter { "voter repaired" } else { "learner repaired" });
        self.machines.iter_mut().for_each(|machine| machine.has_damage = false);
        self.disturb(self.now + ROUND_MILLISECONDS);
        Ok(())
    }

    fn has_returned(&self, repair: &Repair, as_voter: bool) -> bool {
        repair
            .new
            .is_some_and(|new| self.could_read(new) && self.roster.voters.contains(&self.machines[new].id) == as_voter)
    }

    fn take_repair_step(&mut self, repair: &mut Repair) -> Result<(), Violation> {
        if let Some(new) = repair.new.filter(|new| !self.machines[*new].is_removed) {
            let id = self.machines[new].id;
            if promotes_itself(id) && self.could_read(new) {
                let survey = self.survey(new, &BTreeMap::new())?;
                repair::promotion(CLUSTER_ID, id, &survey).map(|proposal| self.send_proposal(repair, proposal)).ok();
            }
            return Ok(());
        }

        let survey = self.survey(repair.old, &BTreeMap::new())?;
        match repair::next_step(&repair.local, &survey) {
            Step::Wait(_) => self.count("repair waits"),
            Step::StayOut(obstacle) => return Err(Violation::new("a repair ends", obstacle.to_string())),
            Step::Save(_) if self.has(Bug::OldIdReused) => return self.join_under_old_id(repair.old),
            Step::Save(note) => {
                let replacement = note.pending.as_ref().expect("only the start of the new member ends a repair");
                if replacement.stage == Stage::Removing {
                    // The leader needs a machine to send to as soon as it has added the new member.
                    let machine = Machine::new(replacement.new_id, &[], &mut self.random, &self.options);
                    self.machines.push(Machine { is_removed: true, ..machine });
                    repair.new = Some(self.machines.len() - 1);
                    repair.has_moved_files = self.has(Bug::FilesMovedBeforeRemoval);
                }
                repair.local.note = Some(note);
            }
            Step::Propose(proposal) => self.send_proposal(repair, proposal),
            Step::MoveAside(note) => {
                repair.has_moved_files = true;
                repair.local.remains = Remains::Nothing;
                // The member may crash before it has saved the note.
                if self.random.chance(700) {
                    repair.local.note = Some(note);
                }
            }
            Step::Join { member_id, .. } => {
                let new = self.machine_of(member_id).expect("the new member has a machine");
                self.machines[new].is_removed = false;
                self.boot(new)?;
            }
        }
        Ok(())
    }

    fn join_under_old_id(&mut self, old: usize) -> Result<(), Violation> {
        let Machine { id, start, .. } = self.machines[old];
        self.machines[old] = Machine { start, ..Machine::new(id, &[], &mut self.random, &self.options) };
        self.start_member(old)
    }

    fn send_proposal(&mut self, repair: &mut Repair, proposal: Proposal) {
        self.post_proposal(repair.old, &proposal);
        repair.proposals.push(proposal);
    }

    fn repeat_a_proposal(&mut self, repair: &Repair) {
        let Some(mut proposal) = self.random.pick(&repair.proposals).cloned() else { return };
        let is_removal = proposal.change == remove_change(self.machines[repair.old].id);
        if let Some(new) = repair.new.filter(|_| is_removal && self.has(Bug::RemovalNamesPeerUrl)) {
            proposal.change = remove_change(self.machines[new].id);
        }
        if self.random.chance(300) {
            self.post_proposal(repair.old, &proposal);
        }
    }

    fn post_proposal(&mut self, from: usize, proposal: &Proposal) {
        let to = self.machine_of(proposal.recipient.id).expect("it has answered");
        self.trace("repair proposes", to, proposal.change.node_id());
        self.post_message(from, proposal.to_message());
    }

    /// Sends a raft message from a machine on which no raft runs, to a member that has answered its survey.
    pub(super) fn post_message(&mut self, from: usize, message: raftpb::Message) {
        let to = self.machine_of(message.recipient()).expect("it has answered");
        let envelope = Envelope { message, sent: self.stamp(), dialect: Dialect::Kvorum };
        self.post(from, to, envelope, 1, ROUND_MILLISECONDS);
    }

    fn check_repair(&self, repair: &mut Repair) -> Result<(), Violation> {
        let is_member = |id: MemberId| self.roster.ids().any(|member| member == id);
        let old_id = self.machines[repair.old].id;
        if repair.has_moved_files && is_member(old_id) {
            let text = format!("member {old_id:x} has moved its files aside, but is not removed");
            return Err(Violation::new("files stay until the removal", text));
        }

        let new_id = repair.new.map(|new| self.machines[new].id);
        repair.staying.extend(new_id.filter(|id| is_member(*id) && !repair.staying.contains(id)));
        match repair.staying.iter().find(|id| !is_member(**id)) {
            Some(id) => Err(Violation::new("a repair removes only its old id", format!("member {id:x} is removed"))),
            None => Ok(()),
        }
    }

    /// Verifies a database that a member is about to send. A member that finds damage withdraws, and hands over.
    pub(super) fn verify_database(&mut self, machine: usize, contents: &MemoryBackend) -> bool {
        if !self.machines[machine].has_damage {
            return true;
        }
        if self.has(Bug::DonorDoesNotVerify) {
            if let Some((key, mut value)) = contents.records(Bucket::Key).pop() {
                *value.last_mut().expect("no revision is empty") ^= 1;
                contents.put(Bucket::Key, &key, &value);
            }
            return true;
        }

        self.count("donor finds damage");
        self.machines[machine].has_withdrawn = true;
        self.after(0, Event::Fault { fault: Fault::Transfer, machine });
        false
    }
}

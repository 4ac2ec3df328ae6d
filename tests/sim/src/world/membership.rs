//! Membership changes: what operators ask for, and how members join and leave.

use kvorum_api::MemberId;
use kvorum_api::etcdserverpb::InternalRaftRequest;
use kvorum_api::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use kvorum_api::raftpb::{ConfChange, ConfState};
use kvorum_cluster::reconfiguration::{self, Connections};
use kvorum_cluster::start_mark::has_published;
use kvorum_replica::requests;
use kvorum_store::{Caller, Member, Membership};

use super::faults::Moment;
use super::machine::Machine;
use super::timing::REQUEST_TIMEOUT_MILLISECONDS;
use super::waiters::Purpose;
use super::{Event, Step, World};
use crate::bug::Bug;
use kvorum_history::Violation;
use kvorum_replica::RemovalNotice;

const VOTERS_MAX: usize = 7;

/// How long a removed member keeps running, as in the server.
const REMOVED_GRACE_MILLISECONDS: u64 = 1_000;

/// Time between two attempts of a member to publish itself.
const PUBLISH_INTERVAL_MILLISECONDS: u64 = 1_000;

/// The members after the last entry that any of them has applied.
#[derive(Default)]
pub struct Roster {
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
}

impl Roster {
    pub fn new(voters: Vec<MemberId>) -> Self {
        Self { voters, ..Self::default() }
    }

    pub fn ids(&self) -> impl Iterator<Item = MemberId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    fn to_membership(&self) -> Membership {
        let member = |id| {
            let name = super::initial_member(id).name;
            (id, Member { id, name, is_learner: self.learners.contains(&id), ..Member::default() })
        };
        Membership { members: self.ids().map(member).collect(), ..Membership::default() }
    }
}

impl World {
    /// The machines of all members.
    pub(super) fn members(&self) -> Vec<usize> {
        self.roster.ids().filter_map(|id| self.machine_of(id)).collect()
    }

    pub(super) fn add_initial_learners(&mut self) -> Result<(), Violation> {
        let wanted = self.options.voters + self.options.learners;
        let is_growing = self.options.promotes_learners && self.roster.voters.len() < wanted;
        let promoted = self.roster.learners.first().copied().filter(|_| is_growing);
        if self.is_calm || (self.machines.len() >= wanted && promoted.is_none()) {
            return Ok(());
        }

        self.after(400, Event::AddInitialLearners);
        let Some(leader) = self.leader() else { return Ok(()) };
        match promoted {
            Some(learner) => self.propose_change(leader, reconfiguration::promote_change(learner), Purpose::Operator),
            None => self.add_member(leader, true, Purpose::Operator),
        }
        .map(drop)
    }

    /// Proposes the member's name and client URLs until its list has them. They tell the others that it has run.
    pub(super) fn publish(&mut self, machine: usize) -> Result<(), Violation> {
        let Machine { id, address, running: Some(running), .. } = &mut self.machines[machine] else { return Ok(()) };
        let is_due = running.publishes_from <= self.now && running.raft.consensus().leader().is_some();
        if !is_due || running.reader.members().members.get(id).is_none_or(has_published) {
            return Ok(());
        }
        running.publishes_from = self.now + PUBLISH_INTERVAL_MILLISECONDS;

        let name = super::initial_member(*address).name;
        let attributes = Attributes { client_urls: vec![format!("http://{name}:2379")], name };
        let set = ClusterMemberAttrSetRequest { member_id: id.0, member_attributes: Some(attributes) };
        let request = InternalRaftRequest { cluster_member_attr_set: Some(set), ..InternalRaftRequest::default() };
        let (_, entry) = requests::encode_with_id(&running.ids, Caller::NOBODY, request);
        self.step_raft(machine, |raft, _, _| _ = raft.consensus_mut().propose(std::iter::once(entry)))
    }

    /// Promotes a learner, adds a member, or removes one. Like the calls below, it returns whether it has asked the
    /// member.
    pub(super) fn change_members(&mut self, machine: usize, purpose: Purpose) -> Result<bool, Violation> {
        let may_grow = self.roster.voters.len() < VOTERS_MAX;
        let learner = self.random.pick(&self.roster.learners).copied();
        if let Some(learner) = learner.filter(|_| may_grow && self.random.chance(600)) {
            // Other members pass a promotion on to the leader.
            let leader = self.leader().unwrap_or(machine);
            self.propose_change(leader, reconfiguration::promote_change(learner), purpose)
        } else if may_grow && self.random.chance(500) {
            let is_learner = self.random.chance(600);
            self.add_member(machine, is_learner, purpose)
        } else {
            self.remove_member(machine, purpose)
        }
    }

    fn add_member(&mut self, machine: usize, is_learner: bool, purpose: Purpose) -> Result<bool, Violation> {
        let id = id_of(self.machines.len());
        let member = Member { id, peer_urls: vec![super::peer_url(id)], is_learner, ..Member::default() };
        self.propose_change(machine, reconfiguration::add_change(&member, super::machine::LEARNERS_MAX), purpose)
    }

    /// Asks for the removal of any member, also of the last voter.
    pub(super) fn remove_member(&mut self, machine: usize, purpose: Purpose) -> Result<bool, Violation> {
        let mut candidates: Vec<MemberId> = self.roster.ids().collect();
        // A member may stop before it has answered the call that removes it.
        candidates.retain(|id| !matches!(purpose, Purpose::Script) || *id != self.machines[machine].id);
        let has_never_run = |id: &MemberId| self.machine_of(*id).is_some_and(|blank| self.machines[blank].start == 0);
        if let Some(blank) = self.blank_founder.filter(has_never_run).filter(|id| self.roster.voters.contains(id)) {
            // The server's check, at a member that has long been connected to all but the founder that has never run.
            let up_milliseconds = |id| (id != blank).then_some(u64::MAX);
            let connections = Connections { own_id: self.machines[machine].id, up_milliseconds };
            let membership = self.roster.to_membership();
            candidates.retain(|id| reconfiguration::check_remove(&membership, *id, &connections).is_ok());
        }

        let Some(&id) = self.random.pick(&candidates) else { return Ok(false) };
        self.repairs.may_be_removed.insert(id);
        self.propose_change(machine, reconfiguration::remove_change(id), purpose)
    }

    fn propose_change(&mut self, machine: usize, change: ConfChange, purpose: Purpose) -> Result<bool, Violation> {
        if !self.is_awake(machine) {
            return Ok(false);
        }
        self.trace(change.r#type().as_str_name(), machine, change.node_id());
        self.disturb(self.now);
        self.aim_at(Moment::ChangeProposed, machine);
        let id = self.running(machine).ids.next_id();
        let waiter = self.register(machine, id, purpose, REQUEST_TIMEOUT_MILLISECONDS);
        self.step_raft(machine, |raft, now, output| raft.propose_conf_change(now, id, change, waiter, output))?;
        Ok(true)
    }

    pub(super) fn move_leader(&mut self, leader: usize, to: usize, purpose: Purpose) -> Result<bool, Violation> {
        let target = self.machines[to].id;
        self.trace("move leader", leader, target.0);
        self.disturb(self.now);
        let id = self.running(leader).ids.next_id();
        let waiter = self.register(leader, id, purpose, REQUEST_TIMEOUT_MILLISECONDS);
        self.step_raft(leader, |raft, now, output| raft.move_leader(now, Some(target), waiter, output))?;
        Ok(true)
    }

    /// The first member has applied a change. The operator starts a member that it added.
    pub(super) fn record_membership(&mut self, state: ConfState) -> Result<(), Violation> {
        if state.voters.is_empty() {
            return Err(Violation::new("a voter remains", format!("the last of {:?} is removed", self.roster.voters)));
        }
        self.check_removals(&state)?;
        if state.voters.len() == 1 && self.roster.voters.len() > 1 {
            self.count("shrunk to one voter");
        }
        self.roster.voters = state.voters.into_iter().map(MemberId).collect();
        self.roster.learners = state.learners.into_iter().map(MemberId).collect();
        let machine = self.machines.len();
        let added = self.roster.ids().find(|id| self.machine_of(*id).is_none());
        if let Some(id) = added {
            self.machines.push(Machine::new(id, &[], &mut self.random, &self.options));
            let delay = self.random.between(20, 1_000);
            self.impair(machine, self.now + delay);
            self.after(delay, Event::Restart { machine });
        }
        // Which members are a majority has changed.
        self.impair_all(self.now);
        Ok(())
    }

    pub(super) fn knows_as_removed(&self, machine: usize, id: MemberId) -> bool {
        self.machines[machine].running.as_ref().is_some_and(|running| running.reader.members().removed.contains(&id))
    }

    /// A peer refused something that this member sent, because `member_id` was removed.
    pub(super) fn removal_notice(&mut self, machine: usize, member_id: MemberId) -> Result<(), Violation> {
        let own = self.machines[machine].id;
        self.count(if member_id == own { "refusal of a removed member" } else { "refusal of a forwarded request" });
        let member_id = if self.has(Bug::AnyRemovalNoticeBelieved) { own } else { member_id };
        let notice = self.running(machine).raft.handle_removal_notice(member_id, None);
        if notice == RemovalNotice::Removed { self.stop_as_removed(machine) } else { Ok(()) }
    }

    /// Acts on the members in a machine's store: closes the streams of removed peers, which then dial again, and stops
    /// if it was removed itself.
    pub(super) fn follow_membership(&mut self, machine: usize) -> Result<(), Violation> {
        for peer in (0..self.machines.len()).filter(|peer| *peer != machine) {
            if self.knows_as_removed(machine, self.machines[peer].id) {
                self.dial_later(peer, machine);
            }
        }
        if self.knows_as_removed(machine, self.machines[machine].id) { self.stop_as_removed(machine) } else { Ok(()) }
    }

    pub(super) fn stop_as_removed(&mut self, machine: usize) -> Result<(), Violation> {
        let id = self.machines[machine].id;
        if self.roster.ids().any(|member| member == id) {
            return Err(Violation::new("only removed members stop", format!("member {id:x} stops as removed")));
        }
        if !std::mem::replace(&mut self.machines[machine].is_removed, true) {
            self.trace("removed", machine, id.0);
            self.step_after(REMOVED_GRACE_MILLISECONDS, machine, Step::Exit);
        }
        Ok(())
    }
}

fn id_of(machine: usize) -> MemberId {
    MemberId(machine as u64 + 1)
}

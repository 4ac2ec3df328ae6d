//! What running members answer to a survey, and the helpers of the scripted endings.

use kvorum_api::LogIndex;
use kvorum_cluster::PeerMembers;
use kvorum_cluster::survey::{Standing, Survey, Witness};
use kvorum_history::Violation;

use super::faults::Fault;
use super::machine::CLUSTER_ID;
use super::{Event, World};
use crate::options::one_of;

/// The longest time between two answers.
const ANSWER_MILLISECONDS_MAX: u64 = 60;

impl World {
    /// Asks all other machines from the place of `asker`. The answers are taken one after the other while the cluster
    /// runs on, so they need not fit together.
    pub(super) fn survey(&mut self, asker: usize) -> Result<Survey, Violation> {
        let mut survey = Survey::default();
        for peer in (0..self.machines.len()).filter(|peer| *peer != asker) {
            let delay = self.random.below(ANSWER_MILLISECONDS_MAX);
            self.run_for(delay)?;
            if let Some(witness) = self.witness_at(peer, self.could_read(peer)).filter(|_| self.are_linked(asker, peer))
            {
                survey.0.insert(self.machines[peer].peer_url(), witness);
            }
        }
        self.disturb(self.now);
        Ok(survey)
    }

    pub(super) fn witness_at(&self, machine: usize, is_current: bool) -> Option<Witness> {
        let host = self.host(machine);
        let running = host.running.as_ref().filter(|_| host.faults.paused_until <= self.now)?;
        let consensus = running.raft.consensus();
        let connected = (0..self.machines.len()).filter(|peer| self.is_awake(*peer) && self.are_linked(machine, *peer));
        let standing = Standing {
            is_damaged: host.has_withdrawn,
            connected: connected.map(|peer| self.machines[peer].id).collect(),
            removed: running.reader.members().removed.clone(),
            resumption: host.resumption.clone(),
            ..Standing::of_consensus(consensus)
        };
        let cluster = PeerMembers {
            cluster_id: CLUSTER_ID,
            members: running.reader.members().members.values().cloned().collect(),
            history: consensus.history_name(),
            fork: consensus.fork(),
            first_election: consensus.first_election(),
            log_holders: consensus.log_holders(),
        };
        Some(Witness { cluster, is_current, standing: Some(standing) })
    }

    /// Whether a linearizable read at this member would succeed right now, and find what it has applied.
    pub(super) fn could_read(&self, machine: usize) -> bool {
        self.has_read(machine, self.invariants.committed_kept.last())
    }

    /// Whether a linearizable read at this member, which began when `index` was committed, would succeed right now.
    pub(super) fn has_read(&self, machine: usize, index: LogIndex) -> bool {
        let Some(leader) = self.leader() else { return false };
        let consensus =
            |machine: usize| self.machines[machine].running.as_ref().map(|running| running.raft.consensus());
        let follows = |machine: usize| {
            let (own, leading) = (consensus(machine), consensus(leader));
            let is_follower = own.zip(leading).is_some_and(|(own, leading)| own.leader() == Some(leading.id()));
            is_follower && self.is_awake(machine) && self.are_linked(machine, leader)
        };

        let voters = self.roster.voters.iter().filter_map(|id| self.machine_of(*id));
        let has_quorum = voters.filter(|voter| follows(*voter)).count() > self.roster.voters.len() / 2;
        let applied = self.machines[machine].running.as_ref().map(|running| running.reader.applied_index());
        has_quorum && follows(machine) && applied >= Some(index)
    }

    fn are_linked(&self, one: usize, other: usize) -> bool {
        one == other
            || !(self.network.is_blocked(self.now, one, other) || self.network.is_blocked(self.now, other, one))
    }

    /// Lets the clients of a steady cluster send requests again.
    pub(super) fn wake_clients(&mut self) {
        self.disturb(self.now);
        self.progress.is_quiet = false;
        for client in 0..self.options.clients {
            self.after(0, Event::ClientNext { client });
        }
    }

    /// With a chance of `per_thousand`, lets a fault hit one of the members.
    pub(super) fn trouble_a_member(&mut self, per_thousand: u64) -> Result<(), Violation> {
        use Fault::{BadLinks, Isolation, Kill, Pause, PowerLoss, Transfer};
        let members = self.members();
        let machine = one_of(&mut self.random, &members);
        if !self.random.chance(per_thousand) || !self.is_awake(machine) {
            return Ok(());
        }
        let fault = one_of(&mut self.random, &[Kill, PowerLoss, Pause, Isolation, BadLinks, Transfer]);
        self.inject(fault, machine)
    }

    /// Ends a member's process, and keeps its supervisor from starting it again.
    pub(super) fn take_out(&mut self, machine: usize) {
        self.machines[machine].is_removed = true;
        self.kill(machine);
        self.impair(machine, self.now);
    }
}

//! One voter's disk loses its last synced writes, which looks like an ordinary restart.
//!
//! The fault stays inside the fault model: one disk is bad at a time, and no other member is silent for long when the
//! voter returns. So no guarantee may break. A voter that finds out stops. It repairs itself, or its operator
//! mounts the right disk.

use kvorum_api::MemberId;
use kvorum_node::bootstrap::BOOTSTRAP_TERM;

use super::timing::ELECTION_MILLISECONDS;
use super::volume::Volume;
use super::{Event, World};

/// How long the disk works between the copy and the failure.
const LOST_MILLISECONDS_MAX: u64 = 1_500;

/// How often, in thousandths, all machines fail together with the disk. An election then decides about its lost writes.
const BLACKOUT_CHANCE: u64 = 700;

/// A rollback lasts from the copy of the disk until the cluster is steady again. No other fault begins meanwhile.
pub struct Rollback {
    machine: usize,
    voters: Vec<MemberId>,
    /// The disk that the machine does not use: first the older copy, and then the right one.
    volume: Volume,
    runs_on_copy: bool,
}

impl World {
    /// Copies the disk of a voter, and lets a minority of the voters fall behind until that disk fails.
    pub(super) fn begin_rollback(&mut self, machine: usize) {
        let host = &self.machines[machine];
        let voters = self.roster.voters.clone();
        let Some(consensus) = host.running.as_ref().map(|running| running.raft.consensus()) else { return };
        let has_data = consensus.term_of_entry(consensus.persisted_index()) > Some(BOOTSTRAP_TERM);
        let may_return = self.options.is_plain() || (self.options.has_bad_disks() && self.could_be_repaired(machine));
        if !may_return || host.is_go || !has_data || voters.len() < 3 || !voters.contains(&host.id) {
            return;
        }

        let volume = host.copy_volume(self.random.number());
        let length = self.random.between(100, LOST_MILLISECONDS_MAX);
        let mut others: Vec<usize> = voters.iter().filter_map(|voter| self.machine_of(*voter)).collect();
        others.retain(|other| *other != machine && Some(*other) != self.leader());
        for other in others.into_iter().take((voters.len() - 1) / 2) {
            self.isolate(other, self.now + length);
        }

        self.rollback = Some(Rollback { machine, voters, volume, runs_on_copy: false });
        self.after(length, Event::RollBack);
    }

    /// Gives the voter the copy. The stopped members start within an election timeout after the other faults' end.
    pub(super) fn roll_back(&mut self) {
        let Some(rollback) = &self.rollback else { return };
        let machine = rollback.machine;
        let mut running = self.machines.iter().flat_map(|machine| &machine.running);
        if rollback.voters != self.roster.voters || running.any(|one| one.raft.consensus().has_pending_change()) {
            self.rollback = None;
            return;
        }

        self.count("disk rolled back");
        if self.random.chance(BLACKOUT_CHANCE) {
            (0..self.machines.len()).for_each(|other| self.lose_power(other));
        }
        self.swap_disks(machine);

        let quiet_from = self.progress.disturbed_until;
        for other in 0..self.machines.len() {
            self.machines[other].disk.forget_faults();
            if self.machines[other].running.is_none() {
                let until = quiet_from + self.random.below(ELECTION_MILLISECONDS);
                self.impair(other, until).paused_until = until;
            }
        }
        // The run keeps its time for other faults.
        self.options.milliseconds += quiet_from - self.now;
    }

    pub(super) fn runs_on_older_copy(&self, member_id: MemberId) -> bool {
        self.rollback.as_ref().is_some_and(|one| one.runs_on_copy && self.machines[one.machine].id == member_id)
    }

    /// The voter has found out that it runs on the copy.
    pub(super) fn leave_older_copy(&mut self, machine: usize) {
        // Learners may have been added since the copy, and leave no room for a repair.
        if !self.options.has_bad_disks() || !self.could_be_repaired(machine) {
            return self.swap_disks(machine);
        }
        self.rollback = None;
        self.stop_on_older_copy(machine);
        self.record_bad_disk(machine);
    }

    /// Stops the voter, and gives it the disk that it does not use.
    fn swap_disks(&mut self, machine: usize) {
        self.kill(machine);
        let (Some(rollback), host) = (&mut self.rollback, &mut self.machines[machine]) else { return };
        rollback.volume = host.mount(std::mem::take(&mut rollback.volume));
        rollback.runs_on_copy = !rollback.runs_on_copy;
        host.disk.forget_faults();
        self.invariants.durable_first.forget_promises(host.id);
    }
}

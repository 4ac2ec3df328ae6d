//! So many disks go back to older copies that the other voters are no majority. The members on these copies have
//! forgotten entries and votes, and their starts decide how they return.
//!
//! The leader keeps its disk, so every committed entry survives somewhere, and all invariants of the cluster must hold
//! as if nothing had been forgotten. Each member is taken to know already that its disk is old; [`strangers`] checks
//! that it finds out.
//!
//! [`strangers`]: super::strangers

use std::collections::BTreeMap;

use kvorum_api::MemberId;
use kvorum_cluster::survey::Resumption;
use kvorum_disk::create_durable_directories;
use kvorum_history::Violation;
use kvorum_node::bootstrap::BOOTSTRAP_TERM;
use kvorum_start::reading::Contents;

use super::faults::Fault;
use super::repairs::{RETURN_MILLISECONDS_MAX, ROUND_MILLISECONDS, TROUBLED_MILLISECONDS};
use super::restores::REST_MILLISECONDS;
use super::volume::Volume;
use super::{PROGRESS_CHECK_MILLISECONDS, World};
use crate::options::one_of;

/// A machine's disk as a snapshot of its volume holds it.
struct Copy {
    volume: Volume,
    /// The voters at that time.
    voters: Vec<MemberId>,
}

impl World {
    pub(super) fn run_with_older_copies(&mut self) -> Result<(), Violation> {
        self.begin()?;
        let mut copies = self.copy_disks_during_faults()?;
        self.run_until_steady()?;
        self.dismiss_holders()?;

        let leader = self.leader().expect("a steady cluster has a leader");
        let voters = self.roster.voters.clone();
        copies.retain(|machine, copy| {
            *machine != leader && copy.voters == voters && voters.contains(&self.machines[*machine].id)
        });
        // Some of the copies are not needed to break the quorum.
        while copies.len() > voters.len().div_ceil(2) && self.random.chance(500) {
            copies.pop_last();
        }
        if 2 * copies.len() >= voters.len() {
            let waiting = self.put_back(copies)?;
            if !waiting.iter().all(|machine| self.has_seen_election(*machine)) {
                return Ok(());
            }
            self.resume_all(&waiting, leader)?;
        }
        self.finish()
    }

    fn copy_disks_during_faults(&mut self) -> Result<BTreeMap<usize, Copy>, Violation> {
        let mut copies = BTreeMap::new();
        while self.now < self.options.milliseconds - PROGRESS_CHECK_MILLISECONDS {
            self.check_progress()?;
            self.run_for(PROGRESS_CHECK_MILLISECONDS)?;
            for (place, machine) in self.machines.iter().enumerate().filter(|_| self.now > 2_500) {
                if !copies.contains_key(&place) || self.random.chance(50) {
                    let volume = machine.copy_volume(self.random.number());
                    copies.insert(place, Copy { volume, voters: self.roster.voters.clone() });
                }
            }
        }
        Ok(copies)
    }

    /// Stops the members, and gives them the copies. Returns their machines.
    fn put_back(&mut self, copies: BTreeMap<usize, Copy>) -> Result<Vec<usize>, Violation> {
        let places: Vec<usize> = copies.keys().copied().collect();
        self.disturb(self.now);
        places.iter().for_each(|machine| self.take_out(*machine));
        // The leader syncs what the others had helped it to commit, and messages of the stopped members arrive.
        self.run_for(REST_MILLISECONDS)?;

        for (place, copy) in copies {
            let machine = &mut self.machines[place];
            machine.mount(copy.volume);
            self.invariants.durable_first.forget(machine.id);
            create_durable_directories(&machine.disk, &machine.files().places.member).expect("the copy has no fault");
            self.stop_on_older_copy(place);
        }
        self.repairs.committed_before_copies = self.invariants.committed_kept.last();
        Ok(places)
    }

    /// A log without an election looks like that of a member which has founded its cluster again.
    fn has_seen_election(&self, machine: usize) -> bool {
        let contents = self.read_disk(machine, true).contents;
        matches!(contents, Some(Contents::OlderCopy(copy)) if copy.standing.last.term > BOOTSTRAP_TERM)
    }

    fn resume_all(&mut self, waiting: &[usize], keeper: usize) -> Result<(), Violation> {
        self.wake_clients();
        if self.random.chance(500) {
            self.inject(Fault::Isolation, keeper)?;
        }
        for &machine in waiting {
            self.machines[machine].is_removed = false;
            self.boot(machine)?;
        }

        let began = self.now;
        let fault_chance = one_of(&mut self.random, &[0, 100, 300]);
        while let Some(&machine) = waiting.iter().find(|machine| self.machines[**machine].resumption.is_none()) {
            if self.now > began + TROUBLED_MILLISECONDS + RETURN_MILLISECONDS_MAX {
                return Err(Violation::new("older copies resume", self.machines[machine].describe()));
            }
            self.trouble_a_member(if self.now < began + TROUBLED_MILLISECONDS { fault_chance } else { 0 })?;
            self.run_for(ROUND_MILLISECONDS)?;
        }

        // The newest log is out of reach just when the older ones could elect one of their own.
        if self.random.chance(500) {
            self.inject(Fault::Isolation, keeper)?;
        }
        self.count("older copies resumed");
        self.disturb(self.now + ROUND_MILLISECONDS);
        Ok(())
    }

    pub(super) fn check_resumption(&self, machine: usize, resumption: &Resumption) -> Result<(), Violation> {
        let committed = self.repairs.committed_before_copies;
        if resumption.newest.index < committed {
            let id = self.machines[machine].id;
            let text = format!("member {id:x} resumes with {resumption:?}, but entry {committed} was committed");
            return Err(Violation::new("the newest copy is chosen", text));
        }
        Ok(())
    }
}

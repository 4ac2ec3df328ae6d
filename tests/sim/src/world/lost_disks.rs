//! Disks that are lost or damaged. A cluster runs through its faults. Then some members start on empty disks with their
//! original flags, while the members that have the data are silent for a time. Or one member starts on an old copy, or
//! a damaged log.

use std::collections::BTreeMap;
use std::path::Path;

use kvorum_base::random::{Random, mix};
use kvorum_cluster::bootstrap::BootstrapPlan;
use kvorum_disk::file::{SimulatedFileSystem, read_whole};
use kvorum_disk::{FileSystem, OpenMode};
use kvorum_history::Violation;
use kvorum_node::restart::read_position;
use kvorum_start::reading::Contents;
use kvorum_store::Member;

use super::World;
use super::faults::Fault;
use super::lost_majority::FOR_GOOD;
use super::machine::{LOG_FOLDER, Machine};
use super::restores::REST_MILLISECONDS;
use super::strangers::GUARANTEE;
use super::timing::TICK_MILLISECONDS;
use crate::options::one_of;

/// How long members that lost their disks are started again and again.
const STARTS_MILLISECONDS: u64 = 12_000;

/// How often, in thousandths, the members that have lost their disks have lost their certificates too.
const REJECTION_CHANCE: u64 = 500;

impl World {
    pub(super) fn run_with_lost_disks(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(mix(self.options.seed ^ 0x1057));
        self.begin()?;
        self.finish()?;
        self.run_for(REST_MILLISECONDS)?;
        self.disturb(u64::MAX / 2);

        let members = self.members();
        let member = one_of(&mut random, &members);
        if random.chance(200) {
            return self.damage_log(member);
        }
        if members.len() == 1 || !members.iter().all(|machine| self.has_stored_all_starts(*machine)) {
            return Ok(());
        }
        let is_first_member_left = self.options.voters == 1 && members.contains(&0);
        match random.below(4) {
            0 if is_first_member_left => self.roll_back_first_member(),
            _ if is_first_member_left => self.empty_disks(&[0]),
            0 | 1 => self.empty_disks(&[member]),
            _ => {
                let majority = (members.len() / 2 + 1).min(members.len() - 1);
                let chosen: Vec<usize> =
                    members.iter().copied().filter(|other| *other != member).take(majority).collect();
                self.empty_disks(&chosen)
            }
        }
    }

    /// The start of a member that has run, and has an empty disk, lets it run with this plan.
    pub(super) fn run_on_lost_disk(&mut self, machine: usize, plan: Option<&BootstrapPlan>) -> Result<(), Violation> {
        if !matches!(plan, Some(BootstrapPlan::New { .. })) {
            let id = self.machines[machine].id;
            return Err(Violation::new(GUARANTEE, format!("member {id:x} has lost its disk, and runs: {plan:?}")));
        }

        self.check_founding(machine)?;
        self.count("lost disk founded");
        let mut stranger = self.machines[machine].with_empty_disk(&mut self.random, &self.options);
        stranger.inquiry = self.machines[machine].inquiry.take();
        let booted = stranger.boot(self.now, self.random.number(), &self.options);
        booted.map_err(|reason| Violation::new("members restart", reason))?;
        self.add_stranger(stranger, false);
        Ok(())
    }

    /// A member that has lost its disk may found its cluster again only if nothing could tell it better.
    fn check_founding(&self, machine: usize) -> Result<(), Violation> {
        let Machine { id, initial_members, inquiry, .. } = &self.machines[machine];
        let is_founder = |peer: &Machine| initial_members.iter().any(|founder| founder.id == peer.id);
        if self.options.waits_for_founders
            && let Some(keeper) = self.machines.iter().find(|peer| is_founder(peer) && !peer.has_lost_disk)
        {
            let text = format!("member {id:x} founds a cluster, although founder {:x} has data", keeper.id);
            return Err(Violation::new("silence is no evidence", text));
        }

        if initial_members.len() == 1 && self.machines[machine].has_noted_cluster {
            let text = format!("member {id:x} founds a cluster that it has met in an earlier start");
            return Err(Violation::new("silence is no evidence", text));
        }

        // A founder asks the other founders. A lone one listens for anybody.
        let inquiry = inquiry.as_ref().expect("it is starting");
        let mut reachable = inquiry.reachable_since.iter().filter(|(_, since)| **since == inquiry.began);
        match reachable.find(|(peer, _)| initial_members.len() == 1 || is_founder(&self.machines[**peer])) {
            Some((peer, _)) => {
                let peer = self.machines[*peer].id;
                Err(Violation::new(GUARANTEE, format!("member {id:x} founds a cluster beside member {peer:x}")))
            }
            None => Ok(()),
        }
    }

    /// Whether a machine's database says that every member has run. Nothing reveals the loss of a disk before that.
    pub(super) fn has_stored_all_starts(&self, machine: usize) -> bool {
        let stored = read_position(&*self.machines[machine].backend).expect("the backend has no faults").membership;
        self.roster.ids().all(|id| stored.members.get(&id).is_some_and(Member::has_started))
    }

    fn empty_disks(&mut self, machines: &[usize]) -> Result<(), Violation> {
        self.count(match machines {
            [0] if self.options.voters == 1 => "EmptyFirstMember",
            [_] => "EmptyMember",
            _ => "EmptyMajority",
        });
        for &machine in machines {
            self.kill(machine);
            self.machines[machine] = self.machines[machine].with_empty_disk(&mut self.random, &self.options);
            self.machines[machine].has_lost_disk = true;
        }

        if self.options.waits_for_founders && self.random.chance(REJECTION_CHANCE) {
            self.reject_certificates(machines);
        }

        let silence_chance = one_of(&mut self.random, &[0, 20, 60]);
        for _ in 0..STARTS_MILLISECONDS / TICK_MILLISECONDS {
            if self.random.chance(silence_chance) {
                self.silence_others(machines[0])?;
            }
            if !self.tick_with_strangers()? {
                return Ok(());
            }
        }
        self.watch_strangers()
    }

    /// Lets the members with data reject the certificates of the `emptied` ones, if a founder has data.
    fn reject_certificates(&mut self, emptied: &[usize]) {
        let keepers: Vec<usize> = self.members().into_iter().filter(|member| !emptied.contains(member)).collect();
        if keepers.iter().all(|keeper| *keeper >= self.options.voters) {
            return;
        }
        for (&one, &other) in keepers.iter().flat_map(|keeper| emptied.iter().map(move |empty| (keeper, empty))) {
            for (from, to) in [(one, other), (other, one)] {
                let link = self.network.link(from, to);
                (link.cut_until, link.rejects) = (FOR_GOOD, true);
            }
        }
    }

    /// The first member starts on a copy from the time when it was the only member.
    fn roll_back_first_member(&mut self) -> Result<(), Violation> {
        let mut earlier = World::new(crate::Options { learners: 0, ..self.options.clone() });
        earlier.begin()?;
        earlier.run_for(2_000)?;
        let copy = earlier.machines.swap_remove(0);

        if self.random.chance(500) {
            self.silence_others(0)?;
        }
        if self.begin_stranger(copy, false)? {
            self.count("OldCopyOfFirstMember");
            self.watch_strangers()?;
        }
        Ok(())
    }

    /// Keeps the members with data from answering `machine` for some seconds. They keep what they know about it.
    fn silence_others(&mut self, machine: usize) -> Result<(), Violation> {
        if self.random.chance(400) {
            return self.inject(Fault::Isolation, machine);
        }
        for other in self.members() {
            if other != machine && !self.machines[other].has_lost_disk {
                let fault = one_of(&mut self.random, &[Fault::Kill, Fault::Pause, Fault::Isolation]);
                self.inject(fault, other)?;
            }
        }
        Ok(())
    }

    /// One sector of a stopped member's log reads as zeros. If its start is refused, the log must still be there for a
    /// repair.
    fn damage_log(&mut self, machine: usize) -> Result<(), Violation> {
        self.kill(machine);
        self.zero_sector_of_log(machine);

        let disk = self.machines[machine].disk.clone();
        let found = log_files(&disk);
        let Some(Contents::Damaged(damage)) = self.read_disk(machine, true).contents else { return Ok(()) };
        self.count("DamagedLog");
        if log_files(&disk) != found {
            return Err(Violation::new(
                "a refused start changes nothing",
                format!("the log has changed; {}", damage.text),
            ));
        }
        Ok(())
    }
}

/// The contents of the log's folder, by name.
fn log_files(disk: &SimulatedFileSystem) -> BTreeMap<String, Vec<u8>> {
    let folder = Path::new(LOG_FOLDER);
    let read = |name: &str| read_whole(&*disk.open(&folder.join(name), OpenMode::Read)?);
    let names = disk.list(folder).expect("the disk has no fault");
    names.into_iter().map(|name| (name.clone(), read(&name).expect("the disk has no fault"))).collect()
}

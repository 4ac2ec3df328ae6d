//! One disk at a time is emptied, damaged or rolled back, at any moment and among all other faults. Its member must
//! return, and no guarantee may break meanwhile.
//!
//! With `--auto-repair`, nobody helps. Without the flag, the others must keep working, and an operator sets the flag
//! some time later.

use kvorum_api::MemberId;
use kvorum_cluster::successor::promotes_itself;
use kvorum_cluster::survey::Ticket;
use kvorum_disk::{FileSystem as _, Wal};
use kvorum_history::Violation;
use kvorum_start::notes;
use kvorum_start::reading::Contents;

use super::faults::Fault;
use super::machine::LEARNERS_MAX;
use super::volume::Volume;
use super::{Event, World};
use crate::options::one_of;

/// How long an operator takes to set `--auto-repair`, at most.
const OPERATOR_MILLISECONDS_MAX: u64 = 20_000;

/// A disk loses this much at once.
const SECTOR_BYTES: usize = 512;

/// A disk counts as bad until its member votes again.
pub struct BadDisk {
    /// The address of its member, whose id may change.
    address: MemberId,
    was_voter: bool,
    /// The other members when the disk went bad, as voters and learners.
    others: (Vec<MemberId>, Vec<MemberId>),
    /// The next member that sends its database finds damage in it. This needs enough voters.
    pub damages_donor: bool,
    /// The disk only looks empty, because this volume is not mounted yet.
    late_volume: Option<Volume>,
}

#[derive(Clone, Copy, Debug)]
pub enum DiskLoss {
    Wiped,
    DamagedDatabase,
    DamagedSector,
    DeletedLog,
}

impl World {
    pub(super) fn run_with_bad_disks(&mut self) -> Result<(), Violation> {
        self.begin()?;
        self.finish()
    }

    /// Sometimes puts a bad disk in the place of the next fault. Operators change no members while a disk is bad,
    /// because that can leave too few voters for a repair.
    pub(super) fn choose_fault_among_bad_disks(&mut self, fault: Fault) -> Fault {
        use Fault::{BadDisk, Kill, MembershipChange, OverlappingChanges, RemovalDuringIsolation, Rollback};
        match fault {
            MembershipChange | OverlappingChanges | RemovalDuringIsolation | Rollback if self.bad_disk.is_some() => {
                Kill
            }
            _ if self.bad_disk.is_some() || self.random.chance(400) => fault,
            _ => one_of(&mut self.random, &[BadDisk, BadDisk, BadDisk, Rollback]),
        }
    }

    /// Whether a repair of this member could succeed once all other faults have ended.
    pub(super) fn could_be_repaired(&self, machine: usize) -> bool {
        let id = self.machines[machine].id;
        let other_learners = self.roster.learners.iter().filter(|learner| **learner != id).count();
        let has_log = |other: &usize| {
            let files = self.machines[*other].files();
            Wal::exists(&*files.file_system, &files.places.wal).is_ok_and(|exists| exists)
        };
        // Empty founders may found their cluster again, so all others must have begun.
        let members = self.members();
        let is_whole = members.contains(&machine) && members.iter().all(has_log);
        self.bad_disk.is_none() && is_whole && self.roster.voters.len() >= 3 && other_learners < LEARNERS_MAX
    }

    pub(super) fn break_disk(&mut self, machine: usize) {
        use DiskLoss::*;
        // Without the flag, a member believes peers that have not heard of its start.
        let is_known = |other: usize| self.has_stored_all_starts(other);
        let is_noticed = self.machines[machine].repairs_itself || self.members().into_iter().all(is_known);
        if !self.could_be_repaired(machine) || !is_noticed {
            return;
        }

        self.lose_power(machine);
        let loss = one_of(&mut self.random, &[Wiped, DamagedDatabase, DamagedDatabase, DamagedSector, DeletedLog]);
        let is_late = matches!(loss, Wiped) && self.now.is_multiple_of(2);
        let late_volume = is_late.then(|| self.machines[machine].copy_volume(0));
        if self.lose_data(machine, loss) {
            self.count(&format!("{loss:?}"));
            self.record_bad_disk(machine);
            self.bad_disk.as_mut().expect("it was just recorded").late_volume = late_volume;
        }
    }

    /// Mounts a late volume, if there is one, at the worst moment: its member is removed, and not added again yet.
    pub(super) fn mount_late_volume(&mut self, machine: usize) {
        if self.has_bad_disk(machine)
            && let Some(volume) = self.bad_disk.as_mut().and_then(|bad| bad.late_volume.take())
        {
            self.count("volume mounted during a repair");
            self.machines[machine].mount(volume);
        }
    }

    /// Changes the files of a stopped member. Leaves them as they were, and returns false, if its start could not
    /// notice the change: [`rollbacks`](super::rollbacks) has such losses, because they need further care.
    pub(super) fn lose_data(&mut self, machine: usize, loss: DiskLoss) -> bool {
        let host = &mut self.machines[machine];
        let before = host.disk.crash(self.random.number());
        host.disk = before.crash(0);
        match loss {
            DiskLoss::Wiped => {
                host.disk = Default::default();
                host.lose_database();
                return true;
            }
            DiskLoss::DamagedDatabase => host.has_bad_database = true,
            DiskLoss::DamagedSector => self.zero_sector_of_log(machine),
            DiskLoss::DeletedLog => host.disk.remove_directory(&host.files().places.wal).expect("it has no fault"),
        }

        let is_noticed = matches!(self.read_disk(machine, true).contents, Some(Contents::Damaged(_)));
        if !is_noticed {
            (self.machines[machine].disk, self.machines[machine].has_bad_database) = (before, false);
        }
        is_noticed
    }

    /// Makes one sector of the last segment of a stopped member's log read as zeros.
    pub(super) fn zero_sector_of_log(&mut self, machine: usize) {
        let host = &self.machines[machine];
        let folder = host.files().places.wal;
        let names = host.disk.list(&folder).expect("the disk has no fault");
        let last = names.iter().rfind(|name| name.ends_with(".wal")).expect("it has a log");
        host.disk.tamper(&folder.join(last), |bytes| {
            let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
            let sector = self.random.below((used / SECTOR_BYTES + 1) as u64) as usize;
            bytes.chunks_mut(SECTOR_BYTES).nth(sector).into_iter().for_each(|sector| sector.fill(0));
        });
    }

    /// Stops a member that has found its disk to be an older copy, and leaves the notes that the server leaves.
    pub(super) fn stop_on_older_copy(&mut self, machine: usize) {
        self.kill(machine);
        self.machines[machine].disk.forget_faults();
        let (files, reason) = (self.machines[machine].files(), "the disk is an older copy");
        notes::save_older_copy(&files, Ticket(self.random.number()), reason)
            .and_then(|()| notes::save_data_loss(&files, reason))
            .expect("the disk has no fault");
    }

    pub(super) fn record_bad_disk(&mut self, machine: usize) {
        let (id, address) = (self.machines[machine].id, self.machines[machine].address);
        let was_voter = self.roster.voters.contains(&id);
        let damages_donor = (self.roster.voters.len() > 3 || !was_voter) && self.random.chance(600);
        let others = self.members_apart_from(address);
        self.bad_disk = Some(BadDisk { address, was_voter, others, damages_donor, late_volume: None });
        self.repairs.days_ahead += 1;

        if !self.machines[machine].repairs_itself {
            let delay = self.random.below(OPERATOR_MILLISECONDS_MAX);
            self.disturb(self.now + delay);
            self.after(delay, Event::OperatorSetsAutoRepair { machine });
        }
    }

    pub(super) fn set_auto_repair(&mut self, machine: usize) {
        self.count("operator sets --auto-repair");
        self.machines[machine].repairs_itself = true;
        self.kill(machine);
    }

    pub(super) fn has_bad_disk(&self, machine: usize) -> bool {
        self.bad_disk.as_ref().is_some_and(|bad| bad.address == self.machines[machine].address)
    }

    /// Ends the time of the bad disk if its member runs again in its former role, and has caught up.
    pub(super) fn follow_bad_disk(&mut self) {
        let Some(bad) = &self.bad_disk else { return };
        let is_back = |machine: usize| {
            let id = self.machines[machine].id;
            let is_voter = self.roster.voters.contains(&id);
            self.has_bad_disk(machine) && (is_voter || !promotes_itself(id)) && self.could_read(machine)
        };
        if self.members().into_iter().any(is_back) {
            self.count(if bad.was_voter { "voter repaired" } else { "learner repaired" });
            self.bad_disk = None;
            self.machines.iter_mut().for_each(|machine| (machine.has_damage, machine.has_withdrawn) = (false, false));
        }
    }

    /// Whether a change of the members that was under way has overtaken the repair. It may never succeed then.
    pub(super) fn is_repair_overtaken(&self) -> bool {
        self.bad_disk.as_ref().is_some_and(|bad| {
            let is_given_up =
                (0..self.machines.len()).all(|one| !self.has_bad_disk(one) || self.machines[one].is_removed);
            is_given_up || bad.others != self.members_apart_from(bad.address)
        })
    }

    fn members_apart_from(&self, address: MemberId) -> (Vec<MemberId>, Vec<MemberId>) {
        let is_other = |id: &MemberId| self.machine_of(*id).is_none_or(|one| self.machines[one].address != address);
        let others = |ids: &[MemberId]| ids.iter().copied().filter(is_other).collect();
        (others(&self.roster.voters), others(&self.roster.learners))
    }
}

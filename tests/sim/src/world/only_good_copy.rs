//! The other voters have gone back to older copies of their disks, and continued from there. The one member with the
//! later writes has damaged files, and `--auto-repair`. It must keep those files, although the others have a quorum.
//!
//! The same seed gives the same run, so the older copies are the disks of a second run which ends early.

use kvorum_base::random::Random;
use kvorum_disk::Marker;
use kvorum_history::Violation;

use super::bad_disks::DiskLoss;
use super::faults::Fault;
use super::restores::REST_MILLISECONDS;
use super::{PROGRESS_CHECK_MILLISECONDS, World};
use crate::options::one_of;

/// How long the member is started again and again.
const STARTS_MILLISECONDS: u64 = 10_000;

impl World {
    pub(super) fn run_with_only_good_copy(&mut self) -> Result<(), Violation> {
        let mut earlier = World::new(self.options.clone());
        earlier.begin()?;
        earlier.run_for(self.options.milliseconds - PROGRESS_CHECK_MILLISECONDS)?;
        self.begin()?;
        self.finish()?;
        self.run_for(REST_MILLISECONDS)?;

        earlier.random = Random::new(self.random.number());
        earlier.inject(Fault::Blackout, 0)?;
        let mut later = std::mem::replace(self, earlier);
        self.finish()?;

        let machine = self.random.below(self.options.voters as u64) as usize;
        if !later.members().contains(&machine) || !self.could_be_repaired(machine) {
            return Ok(());
        }
        later.lose_power(machine);
        self.kill(machine);
        self.disturb(u64::MAX / 2);
        let (host, newer) = (&mut self.machines[machine], &mut later.machines[machine]);
        std::mem::swap(&mut host.disk, &mut newer.disk);
        std::mem::swap(&mut host.backend, &mut newer.backend);
        (host.has_received_mark, host.repairs_itself) = (newer.has_received_mark, true);

        // Without this file, the member does not rebuild its database, and so cannot run.
        host.files().remove(Marker::Replay).expect("the disk has no fault");
        let loss =
            one_of(&mut self.random, &[DiskLoss::DamagedDatabase, DiskLoss::DamagedSector, DiskLoss::DeletedLog]);
        if !self.lose_data(machine, loss) {
            return Ok(());
        }
        self.count("only good copy");
        self.repairs.only_good_copy = Some(machine);
        self.run_for(STARTS_MILLISECONDS)
    }
}

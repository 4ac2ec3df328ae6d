//! Restores, and disks that are rolled back. A cluster runs through its faults, possibly after all its members were
//! restored or went back to an earlier moment. Then one member starts on a disk that does not belong to it, as a
//! [stranger](super::strangers).
//!
//! The same seed gives the same run, so an earlier state of a disk is that of a second run which ends early.

use std::path::Path;
use std::sync::Arc;

use kvorum_api::raftpb::History;
use kvorum_api::{HistoryName, LogIndex, MemberId};
use kvorum_base::random::{Random, mix};
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::history::HistoryFile;
use kvorum_disk::wal::WalMetadata;
use kvorum_disk::{FileSystem, create_durable_directories};
use kvorum_node::InvalidMessage;
use kvorum_replica::restore::{NewCluster, Revisions};
use kvorum_store::memory::MemoryBackend;

use super::faults::Fault;
use super::machine::{CLUSTER_ID, LOG_FOLDER, MEMBER_FOLDER, Machine};
use super::strangers::STRANGER_MILLISECONDS_MAX;
use super::{PROGRESS_CHECK_MILLISECONDS, World};
use crate::options::{Options, one_of};
use kvorum_history::Violation;

/// How long the cluster is left alone before the stranger comes, so that its members have stored what they know.
pub const REST_MILLISECONDS: u64 = 1_000;

/// How many writes the former cluster is assumed to have taken after its snapshot.
const LOST_REVISIONS: i64 = 100;

#[derive(Clone, Copy, Debug)]
enum Disaster {
    RolledBackAlone,
    RestoredAlone,
    /// All others went back to an earlier moment, and on from there.
    OthersRolledBack,
    OthersRestored,
    OthersRestoredFromAnotherPoint,
    /// The others were restored, and have never seen the member. Its data are etcd's, so they have no name.
    OthersRestoredWithoutIt,
    /// One founder starts on an empty disk beside restored ones. It is no stranger, and must get their data.
    OneNotRestored,
}

impl Disaster {
    /// The disaster of a run, and the source of its further choices.
    fn draw(options: &Options) -> (Self, Random) {
        use Disaster::*;
        let mut random = Random::new(mix(options.seed ^ 0xd15a));
        let all = [RolledBackAlone, RestoredAlone, OthersRolledBack, OthersRestored, OthersRestoredFromAnotherPoint];
        let mut disaster = one_of(&mut random, &all);
        if options.voters > 2 && Random::new(mix(options.seed ^ 0xab5e)).chance(300) {
            disaster = one_of(&mut random, &[OthersRestoredWithoutIt, OthersRestoredWithoutIt, OneNotRestored]);
        }
        (disaster, random)
    }
}

impl Options {
    /// Whether a member with data of etcd misses the restore of the others, if the run has restores.
    pub fn leaves_member_out_of_restore(&self) -> bool {
        matches!(Disaster::draw(self).0, Disaster::OthersRestoredWithoutIt)
    }
}

impl World {
    pub(super) fn run_disaster(&mut self) -> Result<(), Violation> {
        use Disaster::*;
        let (disaster, mut random) = Disaster::draw(&self.options);
        let mut earlier = World::new(self.options.clone());
        earlier.begin()?;
        let moment = random.between(3_000, self.options.milliseconds - PROGRESS_CHECK_MILLISECONDS);
        while earlier.now < moment {
            earlier.check_progress()?;
            earlier.run_for(PROGRESS_CHECK_MILLISECONDS)?;
        }
        self.begin()?;
        self.finish()?;
        let snapshot = self.machines[self.leader().expect("a run ends with a leader")].backend.snapshot();
        let early_snapshot = earlier.machines[0].backend.snapshot();
        let mut candidates = match disaster {
            RolledBackAlone => earlier.machines,
            RestoredAlone => self.restored(if random.chance(500) { &snapshot } else { &early_snapshot }).machines,
            OthersRolledBack => {
                earlier.random = Random::new(random.number());
                earlier.inject(Fault::Blackout, 0)?;
                self.continue_as(earlier)?
            }
            OthersRestored | OthersRestoredFromAnotherPoint => {
                let mut restored = self.restored(&snapshot);
                restored.begin()?;
                restored.record_restored_leases();
                let former = self.continue_as(restored)?;
                if matches!(disaster, OthersRestored) { former } else { self.restored(&early_snapshot).machines }
            }
            OthersRestoredWithoutIt => return self.restore_without_one(&snapshot),
            OneNotRestored => return self.restore_beside_empty_disk(&snapshot),
        };
        // Later members have other ids in each history. The others must be a majority.
        candidates.truncate(self.options.voters);
        let voters = &self.roster.voters;
        candidates.retain(|machine| voters.len() > 2 && voters.contains(&machine.id));
        if candidates.is_empty() {
            return Ok(());
        }
        let stranger = candidates.swap_remove(random.below(candidates.len() as u64) as usize);
        self.run_for(REST_MILLISECONDS)?;
        if self.begin_stranger(stranger, matches!(disaster, OthersRolledBack))? {
            self.count(&format!("{disaster:?}"));
            self.watch_strangers()?;
        }
        Ok(())
    }

    /// One founder stays down while the restored others run through their faults, and then returns with its old data.
    fn restore_without_one(&mut self, snapshot: &MemoryBackend) -> Result<(), Violation> {
        let absent = self.random.below(self.options.voters as u64) as usize;
        let restored = self.restored(snapshot);
        let mut stranger = std::mem::replace(self, restored).machines.swap_remove(absent);
        stranger.running = None;
        stranger.forget_history();

        // The cluster never becomes steady without the member, so its progress is not checked.
        self.machines[absent].is_removed = true;
        self.absent_founder = Some(stranger.id);
        self.begin()?;
        self.record_restored_leases();
        self.run_for(self.options.milliseconds)?;
        self.calm_down();
        self.run_for(self.progress.disturbed_until.saturating_sub(self.now) + STRANGER_MILLISECONDS_MAX / 3)?;

        let is_missed = self.roster.voters.len() > 2 && self.roster.voters.contains(&stranger.id);
        if is_missed && self.leader().is_some() && self.begin_stranger(stranger, false)? {
            self.count("OthersRestoredWithoutIt");
            self.watch_strangers()?;
        }
        Ok(())
    }

    /// One founder keeps its empty disk, and has the flags of a new cluster or those of a member that joins.
    fn restore_beside_empty_disk(&mut self, snapshot: &MemoryBackend) -> Result<(), Violation> {
        let empty = self.random.below(self.options.voters as u64) as usize;
        let joins = self.random.chance(300);
        *self = self.restored(snapshot);
        let id = self.machines[empty].id;
        let founders = if joins { Vec::new() } else { self.machines[empty].initial_members.clone() };
        self.machines[empty] = Machine::new(id, &founders, &mut self.random, &self.options);
        if !joins {
            self.blank_founder = Some(id);
            self.invariants.same_state.differs_until = Some(LogIndex(founders.len() as u64));
        }

        self.begin()?;
        self.record_restored_leases();
        self.finish()?;
        self.count("OneNotRestored");
        Ok(())
    }

    /// Whether the machine still has its record of the founder that has missed the restore. Only a message of etcd may
    /// make it forget that. `None` if there is no such founder, or the machine is down.
    pub(super) fn remembers_missed_restore(&self, machine: usize) -> Option<bool> {
        let absent = self.absent_founder.filter(|absent| self.roster.voters.contains(absent))?;
        let history = self.machines[machine].running.as_ref()?.raft.consensus().history();
        Some(history.confirmations.iter().any(|row| row.member_id() == absent.0))
    }

    /// Whether a member may refuse a message of `sender`, because one of them is of another history.
    pub(super) fn expects_refusal(&self, member_id: MemberId, sender: MemberId, reason: &InvalidMessage) -> bool {
        let is_from_stranger = self.strangers.values().any(|stranger| stranger.machine.id == sender);
        let has_blank_end = self.blank_founder.is_some_and(|blank| blank == member_id || blank == sender);
        is_from_stranger || (has_blank_end && *reason == InvalidMessage::OtherHistory)
    }

    /// Returns the machines of the history that has ended.
    fn continue_as(&mut self, other: World) -> Result<Vec<Machine>, Violation> {
        let former = std::mem::replace(self, other);
        self.finish()?;
        Ok(former.machines)
    }

    /// A cluster whose initial members were restored, and have not started yet.
    fn restored(&self, snapshot: &MemoryBackend) -> World {
        let mut world = World::new(self.options.clone());
        world.is_restored = true;
        world.former_revision_max = self.highest_revision() + LOST_REVISIONS;
        world.watchers.clear();
        for machine in &mut world.machines {
            machine.restore(snapshot).expect("a new disk has no fault");
        }
        world
    }

    /// The others may restart meanwhile, so that only their disks remember. Returns false if nothing can reveal it.
    pub(super) fn begin_stranger(&mut self, mut machine: Machine, has_newer_data: bool) -> Result<bool, Violation> {
        machine.running = None;
        machine.disk.forget_faults();
        let booted = machine.boot(self.now, self.random.number(), &self.options);
        booted.map_err(|reason| Violation::new("members restart", reason))?;
        let place = self.machine_of(machine.id).expect("it is a member");
        let own = machine.running.as_ref().expect("it has started");
        let confirmed = self.machines[place].running.as_ref().map(|running| running.raft.consensus().commit_index());
        // A tail that was never committed may be longer than all that the member has confirmed since.
        let tail = own.raft.consensus().commit_index()..=own.raft.consensus().last_index();
        if confirmed.is_some_and(|confirmed| tail.contains(&confirmed)) {
            return Ok(false);
        }
        // A restored member that needs nobody's vote is a cluster of its own. So is a copy of the only voter that knows
        // other members, which it takes for its learners: a limit that the manual states.
        let is_restored = own.raft.consensus().history_name().is_some_and(|name| name != HistoryName::ORIGINAL);
        if own.raft.consensus().voters() == [machine.id]
            && (is_restored || self.is_restored || own.has_known_others(machine.id))
        {
            return Ok(false);
        }
        self.add_stranger(machine, has_newer_data);
        self.begin_process(place, None);
        self.poll_running(place)?;
        let chance = one_of(&mut self.random, &[0, 500, 1_000]);
        for other in self.members() {
            if self.random.chance(chance) {
                self.kill(other);
            }
        }
        self.disturb(self.now + STRANGER_MILLISECONDS_MAX);
        Ok(true)
    }
}

impl Machine {
    /// Restores a snapshot onto the empty disk, as `kvorumutl snapshot restore` does. Nothing tells of the history.
    fn restore(&mut self, snapshot: &MemoryBackend) -> Result<(), Box<dyn std::error::Error>> {
        let founders = self.founders();
        let cluster = NewCluster { founders: &founders };
        self.backend = Arc::new(snapshot.snapshot());
        cluster.rewrite_database(&*self.backend)?;

        let disk: Arc<dyn FileSystem> = Arc::new(self.disk.clone());
        let paths = MemberPaths { member: MEMBER_FOLDER.into(), wal: LOG_FOLDER.into() };
        create_durable_directories(&*disk, &paths.snapshots())?;
        Revisions::Jump { known: 0 }.write(&self.files())?;
        Ok(cluster.write_log(disk, &paths, WalMetadata { node_id: self.id, cluster_id: CLUSTER_ID })?)
    }

    /// Makes the disk one that only etcd has used.
    fn forget_history(&mut self) {
        self.disk.forget_faults();
        let mut file = HistoryFile::new(Arc::new(self.disk.clone()), Path::new(MEMBER_FOLDER));
        file.write(History::default()).expect("the disk has no fault");
    }
}

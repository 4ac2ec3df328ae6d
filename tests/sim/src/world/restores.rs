//! Restores, and disks that are rolled back. A cluster runs through its faults, possibly after all its members were restored or
//! went back to an earlier moment. Then one member starts on a disk that does not belong to it, as a *stranger*.
//!
//! The same seed gives the same run, so an earlier state of a disk is that of a second run which ends early.

use std::path::Path;
use std::sync::Arc;

use kvorum_api::raftpb::{ConfState, Message, MessageType};
use kvorum_api::{HardState, LogIndex, MemberId};
use kvorum_base::random::{Random, mix};
use kvorum_disk::snap::SnapshotFile;
use kvorum_disk::wal::{Wal, WalMetadata, WalOptions, WalSnapshot};
use kvorum_disk::{FileSystem, SnapDirectory, create_durable_directories};
use kvorum_node::bootstrap::{BOOTSTRAP_TERM, bootstrap_entries};
use kvorum_node::conf_state;
use kvorum_replica::RaftOutput;
use kvorum_store::backend::{Backend, Bucket};
use kvorum_store::keyspace::{members, meta};
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{CommitBatch, Member, Operation};

use super::faults::Fault;
use super::machine::{CLUSTER_ID, LOG_FOLDER, Machine, SNAPSHOT_FOLDER};
use super::network::Envelope;
use super::timing::TICK_MILLISECONDS;
use super::{PROGRESS_CHECK_MILLISECONDS, World};
use crate::options::one_of;
use kvorum_history::Violation;

const GUARANTEE: &str = "strangers neither vote nor serve";

/// How long the cluster is left alone before the stranger comes, so that its members have stored what they know.
const REST_MILLISECONDS: u64 = 1_000;

/// How long a stranger may run while the others have no new fault.
const STRANGER_MILLISECONDS_MAX: u64 = 30_000;

/// Runs in place of a member, whose own process stays down.
pub struct Stranger {
    pub machine: Machine,
    pub inbox: Vec<Message>,
    /// It is the others whose disks were rolled back. One of them that has no leader may learn that, and must stop then.
    pub has_newer_data: bool,
    pub has_stopped_another: bool,
}

#[derive(Clone, Copy, Debug)]
enum Disaster {
    RolledBackAlone,
    RestoredAlone,
    /// All others went back to an earlier moment, and on from there.
    OthersRolledBack,
    OthersRestored,
    OthersRestoredFromAnotherPoint,
}

impl World {
    pub(super) fn run_disaster(&mut self) -> Result<(), Violation> {
        use Disaster::*;
        let mut random = Random::new(mix(self.options.seed ^ 0xd15a));
        let all = [RolledBackAlone, RestoredAlone, OthersRolledBack, OthersRestored, OthersRestoredFromAnotherPoint];
        let disaster = one_of(&mut random, &all);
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
                restored.note_restored_leases();
                let former = self.continue_as(restored)?;
                if matches!(disaster, OthersRestored) { former } else { self.restored(&early_snapshot).machines }
            }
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
            self.watch_stranger()?;
        }
        Ok(())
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
        world.watchers.clear();
        for machine in &mut world.machines {
            machine.restore(snapshot).expect("a new disk has no fault");
        }
        world
    }

    /// The others may restart meanwhile, so that only their disks remember. Returns false if nothing can reveal it.
    fn begin_stranger(&mut self, mut machine: Machine, has_newer_data: bool) -> Result<bool, Violation> {
        machine.running = None;
        machine.disk.forget_faults();
        let booted = machine.boot(self.now, self.random.number(), &self.options);
        booted.map_err(|reason| Violation::new("members restart", reason))?;
        let place = self.machine_of(machine.id).expect("it is a member");
        let own = machine.running.as_ref().expect("it has started");
        let confirmed = self.running(place).raft.consensus().commit_index();
        // A tail that was never committed may be longer than all that the member has confirmed since.
        if own.raft.consensus().commit_index() <= confirmed && own.raft.consensus().last_index() >= confirmed {
            return Ok(false);
        }
        // It needs nobody's vote, so it is a cluster of its own: a limit that the manual states.
        if own.raft.consensus().voters() == [machine.id] {
            return Ok(false);
        }
        self.kill(place);
        self.machines[place].faults.paused_until = self.now + 2 * STRANGER_MILLISECONDS_MAX;
        self.stranger = Some(Stranger { machine, inbox: Vec::new(), has_newer_data, has_stopped_another: false });
        let chance = one_of(&mut self.random, &[0, 500, 1_000]);
        for other in self.members() {
            if self.random.chance(chance) {
                self.kill(other);
            }
        }
        self.disturb(self.now + STRANGER_MILLISECONDS_MAX);
        Ok(true)
    }

    fn watch_stranger(&mut self) -> Result<(), Violation> {
        for _ in 0..STRANGER_MILLISECONDS_MAX / TICK_MILLISECONDS {
            self.run_for(TICK_MILLISECONDS)?;
            let stranger = self.stranger.as_mut().expect("it has begun");
            let output = stranger.step(self.now)?;
            if output.data_loss.is_some() || stranger.has_stopped_another {
                return Ok(());
            }
            for message in output.messages {
                let sent = self.stamp();
                if let Some(to) = self.machine_of(message.recipient()) {
                    self.deliver(to, vec![Envelope { message, sent }])?;
                }
            }
        }
        Err(Violation::new(GUARANTEE, "the stranger has not stopped"))
    }
}

impl Stranger {
    /// One tick, and the messages since the last. It may only ask whether it could be elected, refuse, and tell its term.
    fn step(&mut self, now: u64) -> Result<RaftOutput<super::Waiter>, Violation> {
        let time = self.machine.local_time(now);
        let running = self.machine.running.as_mut().expect("it has started");
        // A new member writes its first entries.
        drop(running.raft.take_writes());
        let mut output = RaftOutput::default();
        let stepped = running.raft.step(time, &running.shared, &mut output, |raft, output| {
            raft.handle_tick(time, &running.shared, None, output);
            for message in self.inbox.drain(..) {
                if output.data_loss.is_none() {
                    raft.handle_message(message, output);
                }
            }
        });
        stepped.map_err(|failure| Violation::new(GUARANTEE, failure.to_string()))?;
        if running.raft.consensus().leader().is_some() || !output.messages.iter().all(is_harmless) {
            return Err(Violation::new(
                GUARANTEE,
                format!("{}; it sent {:?}", self.machine.describe(), output.messages),
            ));
        }
        Ok(output)
    }
}

fn is_harmless(message: &Message) -> bool {
    // This is how raft answers a leader of an earlier term.
    let confirms_nothing = message.r#type() == MessageType::MsgAppResp && message.index() == 0;
    message.reject() || message.r#type() == MessageType::MsgPreVote || confirms_nothing
}

impl Machine {
    /// What `etcdutl snapshot restore` leaves on an empty disk: nothing tells of the history.
    fn restore(&mut self, snapshot: &MemoryBackend) -> Result<(), Box<dyn std::error::Error>> {
        let index = LogIndex(self.initial_members.len() as u64);
        let term = BOOTSTRAP_TERM;
        let voters = self.initial_members.iter().map(|member| member.id.0).collect();
        let conf_state = ConfState { voters, auto_leave: Some(false), ..ConfState::default() };

        self.backend = Arc::new(snapshot.snapshot());
        for bucket in [Bucket::Members, Bucket::MembersRemoved] {
            let keys = snapshot.records(bucket).into_iter();
            let operations = keys.map(|(key, _)| Operation::Delete { bucket, key: key.into() }).collect();
            self.backend.commit(&CommitBatch { sequence: 0, operations })?;
        }
        for founder in self.initial_members.iter().cloned() {
            let member =
                Member { id: founder.id, name: founder.name, peer_urls: founder.peer_urls, ..Member::default() };
            self.backend.put(Bucket::Members, &members::key(member.id), &members::value(&member));
        }
        self.backend.put(Bucket::Meta, meta::CONSISTENT_INDEX, &meta::number(index.0));
        self.backend.put(Bucket::Meta, meta::TERM, &meta::number(term.0));
        self.backend.put(Bucket::Meta, meta::CONF_STATE, &conf_state::to_json(&conf_state));

        let disk: Arc<dyn FileSystem> = Arc::new(self.disk.clone());
        create_durable_directories(&*disk, Path::new(SNAPSHOT_FOLDER))?;
        let metadata = WalMetadata { node_id: self.id, cluster_id: CLUSTER_ID };
        let mut log = Wal::create(Arc::clone(&disk), Path::new(LOG_FOLDER), metadata, WalOptions::default())?;
        let hard_state = HardState { term, vote: Some(MemberId(1)), commit: index };
        log.append(&bootstrap_entries(&self.initial_members), Some(&hard_state))?;
        log.sync()?;
        let file = SnapshotFile { index, term, conf_state: conf_state.clone(), data: Default::default() };
        SnapDirectory::open(disk, Path::new(SNAPSHOT_FOLDER))?.save(&file)?;
        log.save_snapshot(&WalSnapshot { index, term, conf_state: Some(conf_state) })?;
        Ok(())
    }
}

//! One member's machine: a disk, a backend, clocks, and at times a process that runs on it. A start takes the same
//! steps as in the server: open the log, open the backend, then apply the log entries that the backend lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use kvorum_api::raftpb;
use kvorum_disk::wal::{Wal, WalMetadata, WalOptions};
use kvorum_disk::{FileSystem, SnapDirectory, create_durable_directories, file::SimulatedFileSystem, incoming};
use kvorum_node::bootstrap::BootstrapMember;
use kvorum_node::{
    Consensus, ConsensusConfig, LeaseTimers, LogEntry, Persist, RecoveredLog, RequestIds, Restart, Start, conf_state,
    restart,
};
use kvorum_replica::durable::{Appended, FileRetention, record_received};
use kvorum_replica::{Raft, ReplicaConfig, Shared};
use kvorum_store::backend::{Backend, Bucket};
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{Reader, Restored, StoreConfig, Writer};

use super::Waiter;
#[cfg(doc)]
use crate::bug::Bug;

pub const TICK_MILLISECONDS: u64 = 100;
pub const ELECTION_TICKS: usize = 10;
pub const ELECTION_MILLISECONDS: u64 = TICK_MILLISECONDS * ELECTION_TICKS as u64;
const CLUSTER_ID: u64 = 77;
pub const LOG_FOLDER: &str = "/member/wal";
const SNAPSHOT_FOLDER: &str = "/member/snap";

/// For databases that are being received or sent.
pub const DATABASE_FOLDER: &str = "/member/database";

pub struct Machine {
    pub id: u64,
    /// Behaves like Go's etcd.
    pub is_go: bool,
    pub disk: SimulatedFileSystem,
    pub backend: Arc<MemoryBackend>,
    /// Snapshots received from peers, by index, until raft installs one of them.
    pub staged: BTreeMap<u64, Arc<MemoryBackend>>,
    /// The backend was received from a peer, and the log may not have recorded that yet.
    pub has_received_mark: bool,
    /// How much faster than simulated time its clock runs, in millionths.
    pub drift: i64,
    /// How far its calendar is off, in milliseconds.
    pub calendar_offset: i64,
    pub start: u64,
    pub running: Option<Running>,
    /// Joins the cluster instead of bootstrapping it.
    pub joins: bool,
    /// Removed from the cluster and stopped for good.
    pub is_removed: bool,
    pub paused_until: u64,
    pub initial_members: Vec<BootstrapMember>,
    pub value_budget_bytes: u64,
    pub window_entries: usize,
    /// Small, so that segments are cut and purged within a run.
    pub segment_bytes: u64,
    /// How many log segments and snapshot files a purge keeps.
    pub files_kept: FileRetention,
    pub checkpoint_interval: Option<u64>,
    /// The longest that a sync of its disk takes when the disk is healthy.
    pub sync_milliseconds_max: u64,
    /// While no process runs, its port refuses connections from this time on.
    pub refuses_from: u64,
    pub forgets_tail: bool,
}

pub struct Running {
    pub raft: Raft<Waiter>,
    pub store: kvorum_replica::Machine<Waiter>,
    pub shared: Arc<Shared<Waiter>>,
    pub ids: Arc<RequestIds>,
    /// Entries are being applied, which takes time.
    pub is_applying: bool,
    pub reader: Reader,
    pub wal: Wal,
    pub snap: SnapDirectory,
    /// Simulated time of the start.
    pub started: u64,
    /// The log's entries, as far as this process knows.
    pub log: BTreeMap<u64, LogEntry>,
    /// Index and term of the entry before the log's first.
    pub log_begins: (u64, u64),
    /// Appended to the log, but not synced yet.
    pub writing: Option<Appended>,
    /// For [`Bug::ApplyOutrunsLog`]: acknowledgements that wait for a sync which raft believes to be done.
    pub held_back: Vec<raftpb::Message>,
    pub is_committing: bool,
    /// The steps after a backend commit are running; no other commit starts until they are done.
    pub is_snapshotting: bool,
    /// Incremented when the store is replaced.
    pub generation: u64,
    pub snapshot_newest: u64,
    pub checked_commit: u64,
    /// The last commit index sent to the other members, if this one behaves like Go's etcd.
    pub sent_commit_index: u64,
    pub checked_applied: u64,
    pub is_fetching: bool,
    /// Members that were reported gone and have sent nothing since.
    pub gone: BTreeSet<u64>,
    pub sync_delay_max: u64,
}

impl Machine {
    /// Milliseconds since its process started, by its own clock.
    pub fn local_time(&self, now: u64) -> u64 {
        let Some(running) = &self.running else { return 0 };
        let elapsed = i128::from(now - running.started);
        u64::try_from(elapsed * (1_000_000 + i128::from(self.drift)) / 1_000_000).expect("time never goes back")
    }

    /// Starts the process from what disk and backend hold.
    pub fn boot(&mut self, now: u64, seed: u64) -> Result<(), String> {
        self.start += 1;
        let file_system: Arc<dyn FileSystem> = Arc::new(self.disk.clone());
        let snap = SnapDirectory::open(Arc::clone(&file_system), Path::new(SNAPSHOT_FOLDER)).map_err(text)?;
        let databases = Path::new(DATABASE_FOLDER);
        create_durable_directories(&*file_system, databases).map_err(text)?;
        incoming::remove_incomplete(&*file_system, databases).map_err(text)?;
        let mut found = self.open_log(&file_system, &snap)?;
        self.staged.clear();
        let (writer, reader, restored) = self.open_store()?;
        if self.has_received_mark {
            if let Some(log) = &mut found.recovered {
                record_received(&mut found.wal, log, &restored)?;
            }
            self.has_received_mark = false;
        }
        let snapshot_newest = found.recovered.as_ref().map_or(0, |log| log.snapshot.0);
        let (start, log, log_begins) = self.start_of(found.recovered, &restored)?;
        let checked_commit = log_begins.0;
        let consensus_config =
            ConsensusConfig { member_id: self.id, election_ticks: ELECTION_TICKS, pre_vote: true, seed };
        let mut consensus = Consensus::new(&consensus_config, start)?;
        consensus.limit_log_window(self.window_entries);
        let calendar = (1_700_000_000_000 + i128::from(now) + i128::from(self.calendar_offset)).max(0);
        let ids = Arc::new(RequestIds::new(self.id, u64::try_from(calendar).expect("not negative")));
        let config = ReplicaConfig::new(ELECTION_MILLISECONDS);
        let leases = lease_timers(self.checkpoint_interval, &restored);
        self.running = Some(Running {
            store: kvorum_replica::Machine::new(writer, consensus.conf_state(), config),
            raft: Raft::new(consensus, Arc::clone(&ids), config),
            shared: Arc::new(Shared::new(leases, reader.applied_index())),
            ids,
            is_applying: false,
            reader,
            wal: found.wal,
            snap,
            started: now,
            log,
            log_begins,
            writing: None,
            held_back: Vec::new(),
            is_committing: false,
            is_snapshotting: false,
            generation: 0,
            snapshot_newest,
            checked_commit,
            sent_commit_index: 0,
            checked_applied: 0,
            is_fetching: false,
            gone: BTreeSet::new(),
            sync_delay_max: self.sync_milliseconds_max,
        });
        Ok(())
    }

    fn open_log(&mut self, file_system: &Arc<dyn FileSystem>, snap: &SnapDirectory) -> Result<OpenedLog, String> {
        let options = WalOptions { segment_size_bytes: self.segment_bytes, ..WalOptions::default() };
        let directory = Path::new(LOG_FOLDER);
        if !Wal::exists(&**file_system, directory).map_err(text)? {
            let metadata = WalMetadata { node_id: self.id, cluster_id: CLUSTER_ID };
            let wal = Wal::create(Arc::clone(file_system), directory, metadata, options).map_err(text)?;
            return Ok(OpenedLog { wal, recovered: None });
        }
        let mut reopened = kvorum_disk::reopen(file_system, directory, snap, options).map_err(text)?;
        if self.forgets_tail {
            reopened.recovered.entries.pop();
        }
        let recovered = RecoveredLog {
            hard_state: reopened.recovered.hard_state,
            snapshot: reopened.snapshot,
            conf_state: reopened.conf_state,
            entries: reopened.recovered.entries,
        };
        Ok(OpenedLog { wal: reopened.wal, recovered: Some(recovered) })
    }

    pub fn open_store(&self) -> Result<(Writer, Reader, Restored), String> {
        let config = StoreConfig {
            member_id: self.id,
            value_budget_bytes: self.value_budget_bytes,
            quota_bytes: None,
            lease_ttl_seconds_min: 2,
            lease_checkpoint_persist: true,
            learners_max: 1,
        };
        let backend: Arc<dyn Backend> = Arc::<MemoryBackend>::clone(&self.backend);
        kvorum_store::open(config, backend).map_err(text)
    }

    fn start_of(
        &self,
        recovered: Option<RecoveredLog>,
        restored: &Restored,
    ) -> Result<(Start, BTreeMap<u64, LogEntry>, (u64, u64)), String> {
        let first_start = || match self.joins {
            false => Start::Bootstrap { members: self.initial_members.clone() },
            true => Start::empty(),
        };
        let Some(recovered) = recovered else { return Ok((first_start(), BTreeMap::new(), (0, 0))) };
        let state = recovered.hard_state;
        match restart(recovered, restored)? {
            Restart::From(start) => {
                let Start::Restart { entries, snapshot, .. } = &start else { unreachable!("it is a restart") };
                let log = entries.iter().map(|entry| (entry.index, entry.clone())).collect();
                let begins = *snapshot;
                Ok((start, log, begins))
            }
            // A joining member has written no more than a term and a vote.
            Restart::BootstrapAgain if self.joins => {
                let start = Start::Restart {
                    hard_state: state,
                    conf_state: raftpb::ConfState::default(),
                    snapshot: (0, 0),
                    entries: Vec::new(),
                    applied: 0,
                };
                Ok((start, BTreeMap::new(), (0, 0)))
            }
            Restart::BootstrapAgain => Ok((first_start(), BTreeMap::new(), (0, 0))),
        }
    }
}

struct OpenedLog {
    wal: Wal,
    recovered: Option<RecoveredLog>,
}

impl Running {
    /// Records the log's new contents, before they are durable.
    pub fn note_persist(&mut self, persist: &Persist) {
        if let Some(position) = &persist.snapshot {
            self.log.clear();
            self.log_begins = (position.index, position.term);
            self.checked_commit = self.checked_commit.max(position.index);
        }
        if let Some(first) = persist.entries.first() {
            drop(self.log.split_off(&first.index));
        }
        self.log.extend(persist.entries.iter().map(|entry| (entry.index, entry.clone())));
    }

    pub fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.log_begins.0 { Some(self.log_begins.1) } else { self.log.get(&index).map(|entry| entry.term) }
    }
}

pub fn lease_timers(checkpoint_interval: Option<u64>, restored: &Restored) -> LeaseTimers {
    let mut leases = LeaseTimers::new(checkpoint_interval);
    for lease in &restored.leases {
        leases.insert(0, lease.id, lease.ttl_seconds, lease.remaining_ttl_seconds);
    }
    leases
}

/// The index of the last entry that the backend contains.
pub fn consistent_index(backend: &MemoryBackend) -> u64 {
    number(backend, b"consistent_index")
}

pub fn consistent_term(backend: &MemoryBackend) -> u64 {
    number(backend, b"term")
}

pub fn stored_conf_state(backend: &MemoryBackend) -> Option<raftpb::ConfState> {
    let (_, json) = backend.records(Bucket::Meta).into_iter().find(|(key, _)| key == b"confState")?;
    conf_state::from_json(&json).ok()
}

fn number(backend: &MemoryBackend, key: &[u8]) -> u64 {
    let found = backend.records(Bucket::Meta).into_iter().find(|(name, _)| name == key);
    found.and_then(|(_, value)| value.try_into().ok()).map_or(0, u64::from_be_bytes)
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

//! One member's machine: a disk, a backend, clocks, and at times a process that runs on it. A start takes the same
//! steps as in the server: open the log, open the backend, then apply the log entries that the backend lacks.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::{LogIndex, MemberId, Term, raftpb};
use kvorum_base::clock::MemberTime;
use kvorum_base::random::{Random, mix};
use kvorum_cluster::bootstrap::ClusterState;
use kvorum_cluster::lone_member::PostedMessages;
use kvorum_cluster::survey::Resumption;
use kvorum_cluster::verdict::{Exposure, Flags};
use kvorum_disk::directory::{MemberPaths, log_id};
use kvorum_disk::history::HistoryFile;
use kvorum_disk::wal::{EntryReader, Wal, WalMetadata, WalOptions};
use kvorum_disk::{
    FileSystem, MemberFiles, SnapDirectory, create_durable_directories, file::SimulatedFileSystem, incoming,
};
use kvorum_node::bootstrap::BootstrapMember;
use kvorum_node::{
    Consensus, ConsensusConfig, LeaseTimers, LogEntry, Persist, RecoveredLog, RecoveryError, RequestIds, Role, Start,
    conf_state, restart,
};
use kvorum_replica::auto_compaction::AutoCompactor;
use kvorum_replica::durable::{Appended, FileRetention, record_received};
use kvorum_replica::{Raft, ReplicaConfig, SharedReplica};
use kvorum_start::{Settings, notes, replay};
use kvorum_store::backend::{Backend, Bucket};
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{Member, Position, Reader, Restored, StoreConfig, Writer};

use super::faults::MachineFaults;
use super::inquiry_state::Inquiry;
use super::planted::Planted;
use super::recovery::Sent;
use super::renewals::Renewals;
use super::timing::{ELECTION_TICKS, ELECTION_TIMEOUT};
use super::waiters::{Waiter, Waiting};
use crate::bug::Bug;
use crate::invariants::durable_first::LogExtent;
use crate::invariants::fresh_reads::Evidence;
use crate::options::Options;

/// How much a member's clock runs too fast or slow at most, in millionths.
const DRIFT_MAX: u64 = 10_000;

/// The calendar at the beginning of a run, in milliseconds. It never steps back: as in etcd, request ids are unique
/// only then.
pub const CALENDAR_START: u64 = 1_700_000_000_000;

pub const LEARNERS_MAX: usize = 2;
pub const CLUSTER_ID: u64 = 77;
pub const LOG_FOLDER: &str = "/member/wal";
pub const MEMBER_FOLDER: &str = "/member";
pub const SNAPSHOT_FOLDER: &str = "/member/snap";

/// Small, so that a member whose disk stalls refuses requests within a run.
const UNSYNCED_ENTRIES_MAX: usize = 150;

/// Likewise for a database that stalls.
pub const DATABASE_BACKLOG_BYTES_MAX: usize = 12 * 1024;

/// For databases that are being received or sent.
pub const DATABASE_FOLDER: &str = "/member/database";

pub struct Machine {
    pub id: MemberId,
    /// The id of the first member at its peer URL, from which that URL and its name are derived.
    pub address: MemberId,
    /// Behaves like Go's etcd.
    pub is_go: bool,
    pub disk: SimulatedFileSystem,
    pub backend: Arc<MemoryBackend>,
    /// Snapshots received from peers, by index, until raft installs one of them.
    pub staged: BTreeMap<LogIndex, Arc<MemoryBackend>>,
    /// The backend was received from a peer, and the log may not have recorded that yet.
    pub has_received_mark: bool,
    /// How much faster than simulated time its clock runs, in millionths.
    pub drift: i64,
    pub start: u64,
    /// Every process has one, also while it waits for the verdict on its disk.
    pub inquiry: Option<Inquiry>,
    /// `None` until that verdict.
    pub running: Option<Running>,
    /// The member had run before its disk was emptied.
    pub has_lost_disk: bool,
    /// Its database has damage that only a full copy meets, and whether it has met that damage.
    pub has_damage: bool,
    pub has_withdrawn: bool,
    /// Its database has damage that its start meets.
    pub has_bad_database: bool,
    /// A start on this disk has written the file `cluster-exists`.
    pub has_noted_cluster: bool,
    /// `--auto-repair`.
    pub repairs_itself: bool,
    /// How many starts in a row have ended without a run.
    pub exits: u64,
    /// What its start has last waited for, for the text of a violation.
    pub last_obstacle: Option<String>,
    /// The conditions on which it has returned from an older copy of its disk.
    pub resumption: Option<Resumption>,
    /// Joins the cluster instead of bootstrapping it.
    pub joins: bool,
    /// The voters that a peer has listed for the next start, with which the member joins.
    pub voters_at_join: Vec<MemberId>,
    /// Has learned of its removal, and stops for good.
    pub is_removed: bool,
    pub faults: MachineFaults,
    pub initial_members: Vec<BootstrapMember>,
    pub value_budget_bytes: u64,
    pub window_entries: usize,
    /// Small, so that segments are cut and purged within a run.
    pub segment_bytes: u64,
    /// How many log segments and snapshot files a purge keeps.
    pub files_kept: FileRetention,
    /// The shortest and the longest time that a sync of its disk takes without a fault.
    pub sync_delay: (u64, u64),
    /// While no process runs, its port refuses connections from this time on.
    pub refuses_from: u64,
    /// When a killed process last closed its streams. A loss of power closes none.
    pub streams_closed_at: Option<u64>,
    /// For [`Bug::CommitIndexWrittenLazily`]: the last commit index that was written together with entries.
    pub lazy_commit_index: LogIndex,
}

pub struct Running {
    pub raft: Raft<Waiter>,
    pub store: kvorum_replica::Machine<Waiter>,
    pub shared: Arc<SharedReplica<Waiter>>,
    pub ids: Arc<RequestIds>,
    /// Entries are being applied, which takes time.
    pub is_applying: bool,
    pub posted: PostedMessages,
    pub reader: Reader,
    pub wal: Wal,
    pub snap: SnapDirectory,
    /// `None` in a process that knows nothing of histories, as those of etcd.
    pub history: Option<HistoryFile>,
    /// Simulated time of the start.
    pub started: u64,
    /// The commit index at the start.
    pub replays_until: LogIndex,
    /// When the member may next propose its client URLs, if they are not in its member list.
    pub publishes_from: u64,
    /// The log's entries, as far as this process knows.
    pub log: BTreeMap<LogIndex, LogEntry>,
    /// The entry before the log's first.
    pub log_begins: Position,
    /// The first entry that this process could read from the log for a peer.
    pub first_in_log: LogIndex,
    pub sent: Sent,
    /// The term of the last leader that ordered this process to take over.
    pub was_ordered_in: Option<Term>,
    pub log_reader: EntryReader,
    /// Appended to the log, but not synced yet.
    pub writing: Option<Appended>,
    pub write_began: u64,
    /// What the log holds once that is synced.
    pub written: LogExtent,
    pub is_committing: bool,
    /// The number of commits that have begun.
    pub commits: u64,
    /// The steps after a backend commit are running; no other commit starts until they are done.
    pub is_snapshotting: bool,
    /// Incremented when the store is replaced.
    pub generation: u64,
    pub snapshot_newest: LogIndex,
    pub checked_commit: LogIndex,
    /// The last commit index sent to the other members, if this one behaves like Go's etcd.
    pub sent_commit_index: LogIndex,
    pub checked_applied: LogIndex,
    pub is_fetching: bool,
    pub waiters: BTreeMap<Waiter, Waiting>,
    pub renewals: Renewals,
    pub compactor: Option<AutoCompactor>,
    pub compaction_waits_until: u64,
    pub evidence: Evidence,
    /// Raft's voters while this member leads in `voters_term`; asking raft after every step would be slow.
    pub voters: Vec<MemberId>,
    pub voters_term: Option<Term>,
    pub planted: Planted,
}

impl Machine {
    /// A machine with an empty disk. Without `initial_members` it joins a cluster.
    pub fn new(id: MemberId, initial_members: &[BootstrapMember], random: &mut Random, options: &Options) -> Self {
        let files_kept = random.between(1, 4) as usize;
        Self {
            id,
            address: id,
            is_go: random.chance(400),
            disk: Default::default(),
            backend: Arc::default(),
            staged: BTreeMap::new(),
            has_received_mark: false,
            drift: random.below(2 * DRIFT_MAX) as i64 - DRIFT_MAX as i64,
            start: 0,
            inquiry: None,
            running: None,
            has_lost_disk: false,
            has_damage: false,
            has_withdrawn: false,
            has_bad_database: false,
            has_noted_cluster: false,
            repairs_itself: options.repairs_itself(),
            exits: 0,
            last_obstacle: None,
            resumption: None,
            joins: initial_members.is_empty(),
            voters_at_join: Vec::new(),
            is_removed: false,
            faults: MachineFaults::default(),
            initial_members: initial_members.to_vec(),
            value_budget_bytes: if random.chance(300) { 0 } else { 1 << 20 },
            window_entries: random.between(5, 60) as usize,
            segment_bytes: 1 << random.between(10, 15),
            sync_delay: options.hardware.sync_delay(random),
            files_kept: FileRetention { segments: files_kept, snapshots: files_kept },
            refuses_from: 0,
            streams_closed_at: None,
            lazy_commit_index: LogIndex(0),
        }
    }

    /// The same member with the same flags, after the loss of its disk.
    pub fn with_empty_disk(&self, random: &mut Random, options: &Options) -> Self {
        Self { start: self.start, ..Self::new(self.id, &self.initial_members, random, options) }
    }

    pub fn peer_url(&self) -> String {
        super::peer_url(self.address)
    }

    pub fn files(&self) -> MemberFiles {
        let places = MemberPaths { member: MEMBER_FOLDER.into(), wal: LOG_FOLDER.into() };
        MemberFiles { file_system: Arc::new(self.disk.clone()), places }
    }

    /// What its flags say.
    pub fn flags(&self) -> Flags {
        let BootstrapMember { name, peer_urls, .. } = super::initial_member(self.address);
        Flags { name, peer_urls, exposure: Exposure::Network, repairs_itself: self.repairs_itself, ..Flags::default() }
    }

    pub fn settings(&self, options: &Options) -> Settings {
        let flags = self.flags();
        // The flags of a joining member name the members at the time of its addition, which had the lower ids.
        let named = if self.joins { self.address.0.max(options.voters as u64) } else { options.voters as u64 };
        Settings {
            state: if self.joins { ClusterState::Existing } else { ClusterState::New },
            waits_for_founders: options.waits_for_founders,
            awaits_admission: options.awaits_admission(),
            configured_urls: (1..=named).map(MemberId).filter(|id| *id != self.address).map(super::peer_url).collect(),
            client_urls: vec![format!("http://{}:2379", flags.name)],
            learners_max: LEARNERS_MAX,
            election_timeout: ELECTION_TIMEOUT,
            syncs_log: true,
            replay_rules: String::new(),
            nonce: 0,
            flags,
        }
    }

    /// Whether it has `--avoid-leadership`. In half of the plain runs, half of the Kvorum members do.
    pub fn avoids_leadership(&self, options: &Options) -> bool {
        let is_drawn = |salt: u64| mix(options.seed ^ mix(salt)).is_multiple_of(2);
        options.is_plain() && !self.is_go && is_drawn(u64::MAX) && is_drawn(self.id.0)
    }

    /// The members of `--initial-cluster`; none if it joins.
    pub fn founders(&self) -> Vec<Member> {
        let founders = self.initial_members.iter().cloned();
        founders
            .map(|one| Member { id: one.id, name: one.name, peer_urls: one.peer_urls, ..Member::default() })
            .collect()
    }

    /// The state of its raft, for the text of a violation.
    pub fn describe(&self) -> String {
        let Some(running) = &self.running else {
            return format!("member {:x} is down, and has waited for {:?}", self.id, self.last_obstacle);
        };
        let raft = running.raft.consensus();
        format!(
            "member {:x} is {:?} in term {} with voters {:?}, last entry {}, commit {}, applied {}",
            self.id,
            raft.role(),
            raft.term(),
            raft.voters(),
            raft.last_index(),
            raft.commit_index(),
            raft.applied_index()
        )
    }

    /// What its own clock shows.
    pub fn local_time(&self, now: u64) -> MemberTime {
        let Some(running) = &self.running else { return MemberTime::START };
        let elapsed = i128::from(now - running.started);
        let drifted = elapsed * (1_000_000 + i128::from(self.drift)) / 1_000_000;
        MemberTime::from_millis(u64::try_from(drifted).expect("time never goes back"))
    }

    /// Starts the process from what disk and backend hold.
    pub fn boot(&mut self, now: u64, seed: u64, options: &Options) -> Result<(), String> {
        self.start += 1;
        let file_system: Arc<dyn FileSystem> = Arc::new(self.disk.clone());
        let snap = SnapDirectory::open(Arc::clone(&file_system), Path::new(SNAPSHOT_FOLDER)).map_err(text)?;
        let databases = Path::new(DATABASE_FOLDER);
        create_durable_directories(&*file_system, databases).map_err(text)?;
        incoming::remove_incomplete(&*file_system, databases).map_err(text)?;
        if options.has_leftover_force_flag() {
            notes::record_force_flag(&self.files(), true).map_err(text)?;
        }
        let mut found = self.open_log(&file_system, &snap, options.bug)?;
        self.staged.clear();
        let (writer, reader, restored) = self.open_store()?;
        self.record_start(now, options, restored.consistent_index).map_err(text)?;
        if self.has_received_mark {
            if let Some(log) = &mut found.recovered {
                record_received(&mut found.wal, log, &restored).map_err(text)?;
            }
            self.has_received_mark = false;
        }

        // A machine with `is_go` may start as etcd or as Kvorum. As etcd, it has no file `member/history`.
        let needs_history = options.restores || options.lost_disks || options.repairs;
        let is_other_program = self.is_go && !needs_history && !seed.is_multiple_of(4);
        let history = (!is_other_program && options.bug != Some(Bug::HistoryNotTold))
            .then(|| HistoryFile::new(Arc::clone(&file_system), Path::new(MEMBER_FOLDER)));
        let stored = history.as_ref().filter(|_| options.bug != Some(Bug::HistoryNotStored)).map(HistoryFile::read);
        let stored = stored.transpose().map_err(text)?.unwrap_or_default();
        let snapshot_newest = found.recovered.as_ref().map_or(LogIndex(0), |log| log.snapshot.index);
        if let Some(log) = &mut found.recovered {
            let read = || kvorum_disk::wal::read_since(&*file_system, Path::new(LOG_FOLDER), restored.consistent_index);
            log.continue_backend(self.id, &restored, read).map_err(text)?;
            log.adopt_saved_commit(&stored);
        }
        let written =
            found.recovered.as_ref().map(|log| LogExtent { term: log.hard_state.term, index: log.last_index() });
        let founders = || Ok::<_, RecoveryError>(self.initial_members.clone());
        let start = restart(found.recovered.unwrap_or_default(), &restored, founders).map_err(text)?;
        let (log, log_begins) = match &start {
            Start::Restart { entries, snapshot, .. } => (with_all_data(entries, &*file_system, *snapshot)?, *snapshot),
            Start::Bootstrap { .. } => Default::default(),
        };
        let checked_commit = log_begins.index;
        let consensus_config =
            ConsensusConfig { member_id: self.id, election_ticks: ELECTION_TICKS, pre_vote: true, seed };
        let mut consensus = Consensus::new(&consensus_config, start).map_err(text)?;
        consensus.limit_log_window(self.window_entries);
        let mut floor = self.resumption.as_ref().map(Resumption::floor).unwrap_or_default();
        if options.bug == Some(Bug::OlderCopiesVoteFreely) {
            floor.newest = Position::default();
        }
        consensus.resume_after_rollback(floor);
        if options.bug != Some(Bug::LogsNotCompared) {
            consensus.compare_logs_before_voting(std::mem::take(&mut self.voters_at_join));
        }
        consensus.resume_history(&stored, &reader).map_err(text)?;
        let ids = Arc::new(RequestIds::new(self.id, CALENDAR_START + now));
        let config = ReplicaConfig {
            unsynced_entries_max: UNSYNCED_ENTRIES_MAX,
            database_backlog_bytes_max: DATABASE_BACKLOG_BYTES_MAX,
            recent_writes_bytes_max: super::repetitions::RECENT_WRITES_BYTES_MAX,
            protects_quorum: options.protects_quorum,
            avoids_leadership: self.avoids_leadership(options),
            fast_lease_keep_alive: options.fast_lease_keep_alive,
            ..ReplicaConfig::new(ELECTION_TIMEOUT)
        };
        let replays_until = consensus.commit_index();
        let mut raft = Raft::new(consensus, Arc::clone(&ids), config);
        self.owe_jump(&mut raft, &reader, now, options)?;
        let leases = lease_timers(options.checkpoint_interval, &restored);
        self.running = Some(Running {
            store: kvorum_replica::Machine::new(writer, raft.consensus().conf_state(), config),
            raft,
            shared: Arc::new(SharedReplica::new(leases, reader.applied_index())),
            ids,
            is_applying: false,
            posted: PostedMessages::default(),
            reader,
            wal: found.wal,
            snap,
            history,
            started: now,
            replays_until,
            publishes_from: now,
            log,
            log_begins,
            first_in_log: log_begins.index + 1,
            sent: Sent::new(),
            was_ordered_in: None,
            log_reader: EntryReader::default(),
            writing: None,
            write_began: now,
            written: written.unwrap_or_default(),
            is_committing: false,
            commits: 0,
            is_snapshotting: false,
            generation: 0,
            snapshot_newest,
            checked_commit,
            sent_commit_index: LogIndex(0),
            checked_applied: LogIndex(0),
            is_fetching: false,
            waiters: BTreeMap::new(),
            renewals: Renewals::new(config),
            compactor: None,
            compaction_waits_until: 0,
            evidence: Evidence::default(),
            voters: Vec::new(),
            voters_term: None,
            planted: Planted::default(),
        });
        if let Some(inquiry) = &mut self.inquiry {
            inquiry.start = None;
        }
        (self.exits, self.last_obstacle) = (0, None);
        self.save_history();
        Ok(())
    }

    /// Reads and writes the marker files, as the server does when it opens its data.
    fn record_start(&mut self, now: u64, options: &Options, applied: LogIndex) -> Result<(), kvorum_disk::DiskError> {
        let files = self.files();
        self.resumption = notes::resumption(&files)?;
        notes::finish_repair(&files)?;
        replay::record_rules(&files, &self.settings(options), applied)?;
        log_id::write(&files, Duration::from_millis(CALENDAR_START + now))
    }

    /// As in the server, a member runs on if this fails.
    pub fn save_history(&mut self) {
        if let Some(Running { history: Some(file), raft, .. }) = &mut self.running {
            drop(file.write(raft.consensus().history()));
        }
    }

    pub fn wal_options(&self) -> WalOptions {
        WalOptions { segment_size_bytes: self.segment_bytes, ..WalOptions::default() }
    }

    fn open_log(
        &mut self,
        file_system: &Arc<dyn FileSystem>,
        snap: &SnapDirectory,
        bug: Option<Bug>,
    ) -> Result<OpenedLog, String> {
        let options = self.wal_options();
        let directory = Path::new(LOG_FOLDER);
        if !Wal::exists(&**file_system, directory).map_err(text)? {
            let metadata = WalMetadata { node_id: self.id, cluster_id: CLUSTER_ID };
            let wal = Wal::create(Arc::clone(file_system), directory, metadata, options).map_err(text)?;
            return Ok(OpenedLog { wal, recovered: None });
        }
        let applied = restart::read_position(&*self.backend).map_err(text)?.consistent_index;
        let mut reopened = kvorum_disk::reopen(file_system, directory, snap, applied, options).map_err(text)?;
        if bug == Some(Bug::CommitIndexWrittenLazily) {
            let commit = &mut reopened.recovered.hard_state.commit;
            *commit = self.lazy_commit_index.min(*commit);
        }
        if bug == Some(Bug::ForgottenTail) {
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
            learners_max: LEARNERS_MAX,
        };
        let backend: Arc<dyn Backend> = Arc::<MemoryBackend>::clone(&self.backend);
        let (mut writer, reader, restored) = kvorum_store::open(config, backend).map_err(text)?;
        // Members start to delete in bulk at different points, and every third never does.
        if let after_changes @ 0..2 = self.id.0 as usize % 3 {
            writer.set_bulk_limits(kvorum_store::BulkLimits { after_changes, step_keys: 2 });
        }
        Ok((writer, reader, restored))
    }
}

/// The entries that a member starts with. The member leaves out the data of those that it has applied, but the
/// invariants compare them too, so they are read from the log's files.
fn with_all_data(
    entries: &[LogEntry],
    file_system: &dyn FileSystem,
    snapshot: Position,
) -> Result<BTreeMap<LogIndex, LogEntry>, String> {
    let mut log: BTreeMap<_, _> = entries.iter().map(|entry| (entry.index, entry.clone())).collect();
    let (_, stored) = kvorum_disk::wal::read_since(file_system, Path::new(LOG_FOLDER), snapshot.index).map_err(text)?;
    for stored in stored {
        if let Some(entry) = log.get_mut(&LogIndex(stored.index())).filter(|entry| entry.data.is_empty()) {
            entry.data = stored.data().to_vec().into();
        }
    }
    Ok(log)
}

struct OpenedLog {
    wal: Wal,
    recovered: Option<RecoveredLog>,
}

impl Running {
    pub fn leads(&self) -> bool {
        self.raft.consensus().role() == Role::Leader
    }

    /// Whether its store or its log names another member than `own`.
    pub fn has_known_others(&self, own: MemberId) -> bool {
        let has_change =
            |entry: &LogEntry| entry.kind == raftpb::EntryType::EntryConfChange && entry.index > LogIndex(1);
        self.reader.members().members.keys().any(|id| *id != own) || self.log.values().any(has_change)
    }

    /// Records what is appended to the log's file.
    pub fn record_written(&mut self, persist: &Persist) {
        let last = persist.entries.last().map(|entry| entry.index).or(persist.snapshot.as_ref().map(|at| at.index));
        self.written.index = self.written.index.max(last.unwrap_or(LogIndex(0)));
        self.written.term = self.written.term.max(persist.hard_state.map_or(Term(0), |state| state.term));
    }

    /// Records the log's new contents, before they are durable.
    pub fn record_persist(&mut self, persist: &Persist) {
        if let Some(position) = &persist.snapshot {
            self.log.clear();
            self.log_begins = Position { index: position.index, term: position.term };
            self.first_in_log = position.index + 1;
            self.checked_commit = self.checked_commit.max(position.index);
        }
        if let Some(first) = persist.entries.first() {
            drop(self.log.split_off(&first.index));
        }
        self.log.extend(persist.entries.iter().map(|entry| (entry.index, entry.clone())));
    }

    pub fn term_of(&self, index: LogIndex) -> Option<Term> {
        if index == self.log_begins.index {
            Some(self.log_begins.term)
        } else {
            self.log.get(&index).map(|entry| entry.term)
        }
    }
}

pub fn lease_timers(checkpoint_interval: Option<u64>, restored: &Restored) -> LeaseTimers {
    let mut leases = LeaseTimers::new(checkpoint_interval.map(Duration::from_millis));
    for lease in &restored.leases {
        leases.insert(MemberTime::START, lease.id, lease.ttl_seconds, lease.remaining_ttl_seconds);
    }
    leases
}

/// The index of the last entry that the backend contains.
pub fn consistent_index(backend: &MemoryBackend) -> LogIndex {
    LogIndex(number(backend, b"consistent_index"))
}

pub fn consistent_term(backend: &MemoryBackend) -> Term {
    Term(number(backend, b"term"))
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

//! Recovers a member from its data directory, once `decision` has allowed the start. Opens the database, the
//! write-ahead log and the snapshot files, or creates them for a new member, and rebuilds the store and raft.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvorum_api::{LogEntry, LogIndex, MemberId, Position, raftpb};
use kvorum_base::clock::MemberTime;
use kvorum_base::ids::to_hex;
use kvorum_cluster::addresses::SystemResolver;
use kvorum_cluster::bootstrap::{self, BootstrapPlan};
use kvorum_cluster::forced::{self, Forced};
use kvorum_cluster::lost_majority::seats;
use kvorum_cluster::survey::Resumption;
use kvorum_config::{ClusterState, Config};
use kvorum_disk::directory::log_id;
use kvorum_disk::file::sync_name;
use kvorum_disk::history::HistoryFile;
use kvorum_disk::lmdb::{LmdbBackend, LmdbOptions};
use kvorum_disk::reopen::{Repairs, Unopened};
use kvorum_disk::snap::SnapDirectory;
use kvorum_disk::wal::{Wal, WalMetadata};
use kvorum_disk::{DiskError, FileSystem, Marker, MemberFiles, create_durable_directories};
use kvorum_member::core::ReplicaParts;
use kvorum_member::recovery::Inquiry;
use kvorum_member::space;
use kvorum_member::storage::{FolderLock, HistoryKeeper, SnapshotPolicy};
use kvorum_node::bootstrap::BootstrapMember;
use kvorum_node::{Consensus, ConsensusConfig, LeaseTimers, RecoveredLog, RequestIds, Start};
use kvorum_replica::durable::{self, FileRetention};
use kvorum_replica::{Machine, Raft, ReplicaConfig, SharedReplica};
use kvorum_start::actions::Permit;
use kvorum_start::changes::Change;
use kvorum_start::log::JudgedLog;
use kvorum_start::{notes, replay};
use kvorum_store::{Backend, Member, Restored, StoreConfig};
use kvorum_telemetry::progress::{TaskKind, Tasks};
use tracing::info;

use crate::start::decision::{Allowed, create_and_lock};
use crate::start::inquiry::find_cluster;
use crate::start::stored_data::{self, OwnData, StoredData, wal_options};
use crate::start::{StartError, clamp, take_over, warnings};

/// A member's open files, and what they have shown, before any of its threads runs.
pub struct Opened {
    pub lock: FolderLock,
    pub backend: Arc<LmdbBackend>,
    pub snapshots: SnapshotPolicy,
    pub history: HistoryKeeper,
    /// Whether the last stop interrupted a compaction, which the member must resume.
    pub compaction_pending: bool,
    /// Whether the data directory already had a write-ahead log.
    pub is_restart: bool,
    /// Whether the member has obeyed `--force-new-cluster` or `kvorumutl recover`.
    pub is_forced: bool,
    /// The members that a joining member contacts before its log contains the member list.
    pub initial_peers: Vec<Member>,
    pub inquiry: Inquiry,
    /// The conditions on which the member has last returned from an older copy of its disk.
    pub resumption: Option<Resumption>,
}

/// Opens or creates the files of a member that may run, and rebuilds the store and raft from them.
pub(super) fn open(config: &Config, allowed: Allowed, tasks: &Tasks) -> Result<(Opened, ReplicaParts), StartError> {
    let Allowed { lock, stored, permit, settings, inquiry } = allowed;
    let is_forced = matches!(permit, Permit::Force | Permit::Recover(_));
    let plan = if let Permit::First { plan, .. } = &permit { Some(plan.clone()) } else { None };
    let is_restart = plan.is_none();

    // Create the folders of a new member, or convert the database that etcd has left.
    let files = MemberFiles::real(config.member_paths());
    let file_system = Arc::clone(&files.file_system);
    let lock = lock.map_or_else(|| create_and_lock(&config.files.data_dir), Ok)?;
    prepare_folders(&files, config, is_restart, settings.flags.is_forced)
        .map_err(|error| StartError::new("data directory", error))?;
    let record_force_flag =
        || notes::record_force_flag(&files, config.cluster.force_new_cluster).map_err(StartError::of);
    if !is_forced {
        record_force_flag()?;
    }
    if !is_restart || matches!(stored, StoredData::OfEtcd(_)) {
        // The log is new, or etcd has run on it.
        files.remove(Marker::Replay).map_err(StartError::of)?;
    }
    take_over::take_over_if_etcd(config, &settings, tasks)?;
    let OwnData { backend, index, log } = match stored {
        StoredData::Own(own) => own,
        // The conversion has just written a new database, which nobody has read yet.
        StoredData::OfEtcd(_) => stored_data::examine_own(config, &settings, tasks)?,
    };
    if let Some((_, judged)) = &log {
        warnings::log_for_restart(config, judged);
    }

    // Open the database, and defragment it if `--bootstrap-defrag-threshold-megabytes` asks for that.
    let lmdb_options = LmdbOptions { unsafe_no_fsync: config.files.unsafe_no_fsync };
    // Opening syncs the database. The task lets `kvorumctl why` say where the start is if the disk stalls.
    let opening = tasks.begin(TaskKind::Opening);
    let backend = Arc::new(LmdbBackend::open_examined(backend, lmdb_options).map_err(StartError::of)?);
    drop(opening);
    kvorum_member::process::huge_pages::allow_if_large(backend.size_in_use_bytes());
    space::shrink_at_start(&backend, config.files.bootstrap_defrag_threshold_megabytes).map_err(StartError::of)?;

    // Open the write-ahead log for appending, which repairs a torn last write. A new member creates its log.
    let snap = SnapDirectory::open(Arc::clone(&file_system), &config.snapshot_dir())
        .map_err(|error| StartError::new("snapshot files", error))?;
    let mut log = match (log, plan) {
        (Some((unopened, judged)), _) => reopen_log(unopened, judged, &snap)?,
        (None, Some(plan)) => create_log(config, &files, plan)?,
        (None, None) => return Err(StartError::of("the write-ahead log has vanished during the start")),
    };
    notes::finish_repair(&files).map_err(StartError::of)?;

    // Open the store on the database, with the key index that was built while the database was checked.
    let store_config = StoreConfig {
        member_id: log.metadata.node_id,
        value_budget_bytes: config.store.value_budget_bytes,
        quota_bytes: config.store.quota_backend_bytes,
        lease_ttl_seconds_min: config.lease_ttl_seconds_min(),
        lease_checkpoint_persist: config.feature_gates.lease_checkpoint_persist,
        learners_max: usize::try_from(config.cluster.max_learners).unwrap_or(0),
    };
    let initial_peers = std::mem::take(&mut log.initial_peers);
    let voters_at_join = std::mem::take(&mut log.voters_at_join);
    let store_backend: Arc<dyn Backend> = Arc::clone(&backend) as Arc<dyn Backend>;
    let (writer, reader, restored) =
        kvorum_store::open_with(store_config, store_backend, index).map_err(StartError::of)?;

    if let Err(error) = replay::record_rules(&files, &settings, restored.consistent_index) {
        tracing::warn!(
            %error,
            "cannot write the file `replay` in the folder of the write-ahead log. No data are lost, and the member \
             starts, but it cannot rebuild a damaged database from its log. Check the free space and the permissions \
             of that folder"
        );
    }

    // Start raft from the log, at the position that the database has reached. A founder's log gets its first entries.
    let newest_snapshot = log.judged.as_ref().map_or(LogIndex(0), |judged| judged.newest_snapshot);
    let start = log.into_start(&restored, config, &backend, &permit)?;
    let consensus_config = ConsensusConfig {
        member_id: start.metadata.node_id,
        election_ticks: clamp(config.election_ticks()).max(2),
        pre_vote: config.cluster.pre_vote,
        seed: start.metadata.node_id.0 ^ unix_milliseconds(),
    };
    let mut consensus =
        Consensus::new(&consensus_config, start.start).map_err(|error| StartError::new("raft", error))?;
    consensus.limit_log_window(clamp(config.files.snapshot_catchup_entries));
    let write_stage = config.store.memory_plan().write_stage();
    consensus.limit_log_window_bytes(2 * write_stage);
    consensus.limit_inflight_bytes(4 * write_stage);
    if !replay::can_rebuild(&files, &settings) {
        consensus.send_database_to_empty_members();
    }
    let resumption = notes::resumption(&files).map_err(StartError::of)?.filter(|_| is_restart);
    consensus.resume_after_rollback(resumption.as_ref().map(Resumption::floor).unwrap_or_default());
    consensus.compare_logs_before_voting(voters_at_join);
    let history = resume_history(config, &files, is_restart, is_forced, start.shared, &mut consensus, &reader)?;

    // Give each stored lease a timer, and collect the settings of the replica.
    let ids = Arc::new(RequestIds::new(start.metadata.node_id, unix_milliseconds()));
    let mut leases = LeaseTimers::new(checkpoint_interval(config));
    for lease in &restored.leases {
        leases.insert(MemberTime::from_millis(0), lease.id, lease.ttl_seconds, lease.remaining_ttl_seconds);
    }
    let replica_config = ReplicaConfig {
        prioritizes_revocations: config.feature_gates.priority_request,
        fast_lease_keep_alive: config.feature_gates.fast_lease_keep_alive,
        protects_quorum: config.cluster.strict_reconfig_check,
        avoids_leadership: config.cluster.avoid_leadership,
        unsynced_entries_max: config.requests.proposal_limits.count,
        unsynced_bytes_max: config.requests.proposal_limits.bytes,
        database_backlog_bytes_max: write_stage,
        unapplied_bytes_max: 4 * write_stage,
        recent_writes_bytes_max: (write_stage / 4).min(kvorum_replica::limits::RECENT_WRITES_BYTES_MAX),
        ..ReplicaConfig::new(config.cluster.election_timeout)
    };

    // Until here, a failed start leaves the flag to the next one.
    if is_forced {
        record_force_flag()?;
    }

    // Record the format of the data directory. Then write the file `log-id`, which ties the log to this directory, so
    // that a later start refuses another log, or an older copy of this log.
    if let Err(error) = kvorum_disk::format::record(&*file_system, &config.member_dir(), backend.generation().format())
    {
        // A member on a full disk must start, so that data can be deleted.
        tracing::warn!(error = %error, "cannot write the number of the data format; the next start tries again");
    }
    match log_id::write(&files, since_epoch()) {
        Err(error) if error.is_full() => {
            tracing::warn!(
                error = %error,
                "the disk is full, so the file log-id was not updated. No data are lost, and the member starts. Free \
                 space on this disk"
            );
        }
        written => written.map_err(StartError::of)?,
    }

    info!(
        local_member_id = %to_hex(start.metadata.node_id),
        cluster_id = %to_hex(start.metadata.cluster_id),
        history = consensus.history_name().map(tracing::field::display),
        revision = reader.revision(),
        applied_index = restored.consistent_index.0,
        last_term = consensus.term_of_entry(consensus.last_index()).unwrap_or_default().0,
        last_index = consensus.last_index().0,
        "starting local member"
    );
    let replica = ReplicaParts {
        member_id: start.metadata.node_id,
        cluster_id: start.metadata.cluster_id,
        machine: Machine::new(writer, consensus.conf_state(), replica_config),
        raft: Raft::new(consensus, Arc::clone(&ids), replica_config),
        shared: SharedReplica::new(leases, reader.applied_index()),
        reader,
        wal: start.wal,
        ids,
    };
    let opened = Opened {
        lock,
        backend,
        snapshots: SnapshotPolicy {
            directory: snap,
            file_system,
            wal_directory: config.effective_wal_dir(),
            count: config.files.snapshot_count,
            log_bytes_max: config.log_bytes_per_snapshot(),
            segment_bytes: config.effective_wal_segment_bytes(),
            kept: FileRetention {
                segments: clamp(config.files.max_wals),
                snapshots: clamp(config.files.max_snapshots),
            },
            newest: newest_snapshot,
        },
        history,
        compaction_pending: restored.compaction_pending,
        is_restart,
        is_forced,
        initial_peers,
        inquiry,
        resumption,
    };
    Ok((opened, replica))
}

/// Creates the folders of a new member. For a forced new cluster, removes the notes of lost data, which would refuse
/// later starts.
fn prepare_folders(files: &MemberFiles, config: &Config, is_restart: bool, is_forced: bool) -> Result<(), DiskError> {
    if !is_restart {
        create_folders(&*files.file_system, config)?;
    }
    if is_forced { notes::forget_loss(files) } else { Ok(()) }
}

/// Gives raft the contents of the file `member/history`, with which members detect lost or foreign data, and saves the
/// result. A forced new cluster begins a history with a new name instead; `shared` is [`Forced::shared`].
fn resume_history(
    config: &Config,
    files: &MemberFiles,
    is_restart: bool,
    is_forced: bool,
    shared: Option<Position>,
    consensus: &mut Consensus,
    reader: &kvorum_store::Reader,
) -> Result<HistoryKeeper, StartError> {
    let file = HistoryFile::of(files);
    if is_forced {
        // An unreadable file must not stop the last resort.
        consensus.begin_history(&file.read().unwrap_or_default(), shared);
    } else {
        let stored = if is_restart { file.read().map_err(StartError::of)? } else { raftpb::History::default() };
        consensus.resume_history(&stored, reader).map_err(|error| StartError::new("database", error))?;
    }

    let keeper = HistoryKeeper::new(file, !config.files.unsafe_no_fsync);
    keeper.save(consensus);
    Ok(keeper)
}

/// The time between checkpoints of a lease; `None` if the feature gate `LeaseCheckpoint` is off.
pub fn checkpoint_interval(config: &Config) -> Option<Duration> {
    config.feature_gates.lease_checkpoint.then_some(config.store.lease_checkpoint_interval)
}

pub(super) fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn unix_milliseconds() -> u64 {
    u64::try_from(since_epoch().as_millis()).unwrap_or(u64::MAX)
}

/// Creates the directories for log and backend with private permissions, like etcd's, and makes their names durable.
/// This also covers directories left by an interrupted start, whose names may not have reached the disk.
fn create_folders(file_system: &dyn FileSystem, config: &Config) -> Result<(), DiskError> {
    create_durable_directories(file_system, &config.snapshot_dir())?;
    sync_name(file_system, &config.files.data_dir)?;
    for directory in [&config.files.data_dir, &config.member_dir()] {
        file_system.sync_directory(directory).map_err(DiskError::at("sync", directory))?;
    }
    Ok(())
}

/// The open write-ahead log, and the state recovered from it.
struct Log {
    metadata: WalMetadata,
    wal: Wal,
    /// The entries and the hard state that were read from the log; `None` if the log was just created.
    judged: Option<JudgedLog>,
    /// The initial members of a new cluster; empty if this member joins an existing cluster, or restarts.
    bootstrap_members: Vec<BootstrapMember>,
    initial_peers: Vec<Member>,
    voters_at_join: Vec<MemberId>,
}

/// The open write-ahead log, and the state from which raft starts.
struct StartedLog {
    metadata: WalMetadata,
    wal: Wal,
    start: Start,
    /// [`Forced::shared`], if the member has forced a new cluster.
    shared: Option<Position>,
}

/// Creates the empty write-ahead log of a member that founds or joins a cluster.
fn create_log(config: &Config, files: &MemberFiles, plan: BootstrapPlan) -> Result<Log, StartError> {
    let voters_at_join = plan.voters_at_join();
    let (metadata, bootstrap_members, initial_peers) = match plan {
        BootstrapPlan::New { cluster_id, member_id, members } => {
            files.remove(Marker::ClusterExists).map_err(StartError::of)?;
            let founders = members.into_iter().map(bootstrap_member).collect();
            (WalMetadata { node_id: member_id, cluster_id }, founders, Vec::new())
        }
        BootstrapPlan::Join { cluster_id, member_id, members, remotes } => {
            // Until the log has entries, only this note tells the member from an interrupted founder.
            if config.cluster.initial_cluster_state == ClusterState::New {
                Change::NoteCluster.make(files).map_err(|error| StartError::new("data directory", error))?;
            }
            (WalMetadata { node_id: member_id, cluster_id }, Vec::new(), members.into_iter().chain(remotes).collect())
        }
    };

    let wal = Wal::create(Arc::clone(&files.file_system), &files.places.wal, metadata, wal_options(config))
        .map_err(|error| StartError::new("write-ahead log", error))?;
    Ok(Log { metadata, wal, judged: None, bootstrap_members, initial_peers, voters_at_join })
}

fn bootstrap_member(member: Member) -> BootstrapMember {
    BootstrapMember { id: member.id, name: member.name, peer_urls: member.peer_urls }
}

/// Opens the log of a restarting member for appending, and logs the repairs that this needed.
fn reopen_log(unopened: Unopened, judged: JudgedLog, snap: &SnapDirectory) -> Result<Log, StartError> {
    if unopened.is_file_missing {
        let snapshot_index = judged.newest_snapshot.0;
        tracing::warn!(snapshot_index, "a snapshot file is missing; the log holds the same data");
    }

    let (wal, Repairs { torn_tail, broken }) = unopened.open(snap).map_err(StartError::of)?;
    for (path, reason) in &broken {
        tracing::warn!(
            path = %path.display(),
            reason = %reason,
            "ignored a corrupt snapshot file and renamed it; the log holds the same data, so the file may be removed"
        );
    }
    if let Some(repair) = &torn_tail {
        tracing::warn!(
            path = %repair.path.display(),
            offset = repair.offset,
            broken_copy = %repair.broken_copy.display(),
            "repaired a torn tail of the write-ahead log: the last write before a crash was incomplete"
        );
    }

    let metadata = WalMetadata { node_id: judged.data.member_id, cluster_id: judged.data.cluster_id };
    Ok(Log {
        metadata,
        wal,
        judged: Some(judged),
        bootstrap_members: Vec::new(),
        initial_peers: Vec::new(),
        voters_at_join: Vec::new(),
    })
}

impl Log {
    /// Derives the state from which raft starts. `restored` is what the store has read from the database.
    ///
    /// Writes to the log if a crash interrupted the installation of a database snapshot, or for `--force-new-cluster`.
    fn into_start(
        mut self,
        restored: &Restored,
        config: &Config,
        backend: &LmdbBackend,
        permit: &Permit,
    ) -> Result<StartedLog, StartError> {
        let Some(JudgedLog { log, before_received, data, .. }) = self.judged.take() else {
            let founders = || Ok::<_, StartError>(self.bootstrap_members);
            let start = kvorum_node::restart(RecoveredLog::default(), restored, founders)?;
            return Ok(StartedLog { metadata: self.metadata, wal: self.wal, start, shared: None });
        };

        // The database came from the leader, and a crash may have kept the log from recording that. Write the missing
        // snapshot record first, and only then remove the mark that says that the database was received.
        if let Some(mut stored) = before_received {
            let received = durable::record_received(&mut self.wal, &mut stored, restored).map_err(StartError::of)?;
            if let Some(position) = received {
                tracing::info!(snapshot_index = position.index.0, "Recovering from snapshot backend");
            }
            backend.clear_received_mark().map_err(StartError::of)?;
        }

        let (log, shared) = match permit {
            Permit::Force => self.force(log, restored, &[])?,
            Permit::Recover(_) => self.force(log, restored, &seats(data.members.values(), data.member_id))?,
            Permit::Restart | Permit::First { .. } => (log, None),
        };

        let founders = || self.founders_again(config);
        let start = kvorum_node::restart(log, restored, founders)?;
        Ok(StartedLog { metadata: self.metadata, wal: self.wal, start, shared })
    }

    /// Forces a new cluster: all entries of the log are kept and count as committed, followed by configuration changes
    /// that remove all other members and add `seats`. The changes are synced to the log before this returns the new
    /// log, and the last entry that it has kept.
    fn force(
        &mut self,
        log: RecoveredLog,
        restored: &Restored,
        seats: &[Member],
    ) -> Result<(RecoveredLog, Option<Position>), StartError> {
        let RecoveredLog { snapshot, hard_state: before, .. } = log;
        let conf_state = log.conf_state.clone();
        let own = self.metadata.node_id;
        let Forced { kept, written, hard_state, shared } =
            forced::force(log, restored.consistent_index, own, seats, since_epoch()).map_err(StartError::of)?;

        let added: Result<Vec<LogEntry>, _> = written.iter().cloned().map(LogEntry::from_message).collect();
        let added = added.map_err(StartError::of)?;
        let written_out = self.wal.append(&added, Some(&hard_state)).and_then(|_| self.wal.sync());
        written_out.map_err(|error| StartError::new("write-ahead log", error))?;

        tracing::warn!(
            for_why = false,
            local_member_id = %to_hex(own),
            wal_commit_index = before.commit.0,
            commit_index = hard_state.commit.0,
            "{}: this member continues alone as a new cluster; all entries of its log count as committed",
            if seats.is_empty() { "--force-new-cluster" } else { "kvorumutl recover" }
        );
        let entries = kept.into_iter().chain(written).collect();
        Ok((RecoveredLog { hard_state, snapshot, conf_state, entries }, shared))
    }

    /// The founders of the cluster, for a member whose first start was interrupted before its log had the first
    /// entries.
    ///
    /// The list is empty if the flags do not lead to the member id and cluster id in the log, or if the member has
    /// seen its cluster. It was then joining that cluster, and has not heard from the other members yet.
    fn founders_again(&self, config: &Config) -> Result<Vec<BootstrapMember>, StartError> {
        let has_met_cluster = MemberFiles::real(config.member_paths()).has(Marker::ClusterExists);
        let has_met_cluster = has_met_cluster.map_err(StartError::of)?;
        let configured = match config.cluster.initial_cluster_state {
            ClusterState::New if !has_met_cluster => {
                bootstrap::configured_members(&find_cluster(config)?, &SystemResolver).ok()
            }
            _ => None,
        };
        let members = configured.map(|configured| configured.members).unwrap_or_default();

        let ids: Vec<u64> = members.iter().map(|member| member.id.0).collect();
        let is_new_cluster =
            ids.contains(&self.metadata.node_id.0) && kvorum_base::ids::cluster_id(&ids) == self.metadata.cluster_id;
        if !is_new_cluster {
            return Ok(Vec::new());
        }

        tracing::warn!("the first start was interrupted; initializing the member again");
        Ok(members.into_iter().map(bootstrap_member).collect())
    }
}

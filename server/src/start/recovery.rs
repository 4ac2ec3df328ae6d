//! Recovery at start. Opens the log, backend and snapshots of an earlier run, or creates them for a new member, and
//! assembles the parts of the member. [`kvorum_cluster::bootstrap`] decides whether a new member creates a cluster or
//! joins one.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvorum_api::{LogEntry, LogIndex, MemberId, Position, raftpb};
use kvorum_base::clock::MemberTime;
use kvorum_disk::REPLACE;
use kvorum_disk::directory::log_id;
use kvorum_disk::file::sync_name;
use kvorum_disk::history::HistoryFile;
use kvorum_disk::lmdb::{LmdbBackend, LmdbOptions, OpenStep};
use kvorum_disk::snap::SnapDirectory;
use kvorum_disk::wal::{Recovered, Wal, WalMetadata, WalOptions};
use kvorum_disk::{DiskError, FileSystem, RealFileSystem, ReopenError, Reopened, create_durable_directories};
use kvorum_node::bootstrap::BootstrapMember;
use kvorum_node::{Consensus, ConsensusConfig, LeaseTimers, RecoveredLog, RequestIds, Start};
use kvorum_replica::durable::{self, FileRetention};
use kvorum_replica::{Machine, Raft, ReplicaConfig, SharedReplica};
use kvorum_store::{Backend, Membership, Restored, StoreConfig, StoredRevisions, Version};
use kvorum_telemetry::progress::{Task, TaskKind, Tasks};
use tracing::info;

use crate::index_workers::IndexWorkers;
use crate::member::background::SnapshotPolicy;
use crate::member::core::ReplicaParts;
use crate::member::data_loss;
use crate::member::defragmentation;
use crate::member::folder_lock::FolderLock;
use crate::member::history::HistoryKeeper;
use crate::start::blocking::wait_for;
use crate::start::folders::{check_room_for_first_start, misplaced_logs, warn_of_permissions};
use crate::start::srv_records::find_members;
use crate::start::stored_versions::{check_format, check_stored_versions};
use crate::start::{StartError, clamp};
use crate::start::{descriptors, discovery_service, stored_log, take_over};
use kvorum_base::ids::to_hex;
use kvorum_cluster::addresses::SystemResolver;
use kvorum_cluster::bootstrap::{self, BootstrapPlan, InitialCluster, Logged};
use kvorum_cluster::forced::{self, Forced};
use kvorum_cluster::versions;
use kvorum_config::memory;
use kvorum_config::{ClusterState, Config};
use kvorum_peer::Dialer;
use kvorum_peer::questions::HttpPeers;

/// Refuses to start with data that was found to be incomplete, unless `--force-new-cluster` starts a new cluster from
/// it.
fn check_data_loss(file_system: &dyn FileSystem, config: &Config) -> Result<(), StartError> {
    let directory = config.member_dir();
    let failed = |error| StartError::new("data directory", error);
    if config.cluster.force_new_cluster {
        return data_loss::remove_note(file_system, &directory).map_err(failed);
    }
    match data_loss::read_note(file_system, &directory).map_err(failed)? {
        Some(description) => Err(StartError::of(description)),
        None => Ok(()),
    }
}

/// The recovered state, and the parts assembled from it.
pub struct Opened {
    pub lock: FolderLock,
    pub replica: ReplicaParts,
    pub backend: Arc<LmdbBackend>,
    pub snapshots: SnapshotPolicy,
    pub history: HistoryKeeper,
    pub compaction_pending: bool,
    /// Whether there was a log from an earlier run.
    pub is_restart: bool,
    /// The members that a joining member contacts before its log contains the member list.
    pub initial_peers: Vec<kvorum_store::Member>,
}

pub fn open(config: &Config, dialer: &Dialer, tasks: &Tasks) -> Result<Opened, StartError> {
    descriptors::check_threads(config.requests.connection_threads).map_err(StartError::of)?;
    let wal_directory = config.effective_wal_dir();
    let snapshot_directory = config.snapshot_dir();
    let file_system: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
    create_durable_directories(&*file_system, &config.files.data_dir)
        .map_err(|error| StartError::new("data directory", error))?;
    let lock = FolderLock::take(&config.files.data_dir).map_err(StartError::of)?;
    // Again, under the lock: a later release may have used the directory since the first check.
    check_format(config)?;
    check_data_loss(&*file_system, config)?;
    let log_exists =
        Wal::exists(&*file_system, &wal_directory).map_err(|error| StartError::new("write-ahead log", error))?;
    if !log_exists {
        check_room_for_first_start(config)?;
        create_folders(&*file_system, config).map_err(|error| StartError::new("data directory", error))?;
    }
    warn_of_permissions(&config.files.data_dir);
    for warning in misplaced_logs(config) {
        tracing::warn!("{warning}");
    }
    take_over::take_over_if_etcd(config, tasks)?;
    let lmdb_options = LmdbOptions { unsafe_no_fsync: config.files.unsafe_no_fsync };
    let reading = tasks.begin(TaskKind::Opening);
    let (backend, revisions) = open_backend(config, lmdb_options, &reading)?;
    check_stored_versions(&*backend.generation(), &backend.generation().path()).map_err(StartError::of)?;
    crate::huge_pages::allow_if_large(backend.size_in_use_bytes());
    let index = revisions.into_index().map_err(StartError::of)?;
    drop(reading);
    let backend = Arc::new(backend);
    defragmentation::shrink_at_start(&backend, config.files.bootstrap_defrag_threshold_megabytes)
        .map_err(StartError::of)?;
    let heartbeat = config.cluster.heartbeat_interval.as_millis();
    let lease_ttl_milliseconds_min = u128::from(config.election_ticks()) * 3 / 2 * heartbeat;
    let store_config = StoreConfig {
        member_id: MemberId(0),
        value_budget_bytes: config.store.value_budget_bytes,
        quota_bytes: config.store.quota_backend_bytes,
        lease_ttl_seconds_min: i64::try_from(lease_ttl_milliseconds_min.div_ceil(1_000)).unwrap_or(i64::MAX),
        lease_checkpoint_persist: config.feature_gates.lease_checkpoint_persist,
        learners_max: usize::try_from(config.cluster.max_learners).unwrap_or(0),
    };
    let snap = SnapDirectory::open(Arc::clone(&file_system), &snapshot_directory)
        .map_err(|error| StartError::new("snapshot files", error))?;
    if log_exists && !config.discovery.service.endpoints.is_empty() {
        let wal_dir = wal_directory.display().to_string();
        tracing::warn!(
            "wal-dir" = wal_dir,
            "discovery token is ignored since cluster already initialized; valid logs are found"
        );
    }
    if config.cluster.force_new_cluster && !log_exists {
        tracing::warn!(
            "--force-new-cluster: there are no data to continue with, so the store is empty. Wrong --data-dir?"
        );
    }
    let mut log = if log_exists {
        reopen_log(config, &file_system, &wal_directory, &snap)?
    } else {
        check_without_log(&kvorum_node::restart::read_position(&*backend).map_err(StartError::of)?, config)?;
        create_log(config, dialer, &file_system, &wal_directory)?
    };
    let initial_peers = std::mem::take(&mut log.initial_peers);
    let store_config = StoreConfig { member_id: log.metadata.node_id, ..store_config };
    let store_backend: Arc<dyn Backend> = Arc::clone(&backend) as Arc<dyn Backend>;
    let (writer, reader, restored) =
        kvorum_store::open_with(store_config, store_backend, index).map_err(StartError::of)?;
    check_membership(&restored.membership, config)?;
    let newest_snapshot = log.snapshot.index;
    let start = log.into_start(&restored, config, &backend)?;
    let consensus_config = ConsensusConfig {
        member_id: start.metadata.node_id,
        election_ticks: clamp(config.election_ticks()).max(2),
        pre_vote: config.cluster.pre_vote,
        seed: start.metadata.node_id.0 ^ unix_milliseconds(),
    };
    let mut consensus =
        Consensus::new(&consensus_config, start.start).map_err(|error| StartError::new("raft", error))?;
    consensus.limit_log_window(clamp(config.files.snapshot_catchup_entries));
    let history = resume_history(config, &file_system, log_exists, &mut consensus, &reader)?;
    let ids = Arc::new(RequestIds::new(start.metadata.node_id, unix_milliseconds()));
    let mut leases = LeaseTimers::new(checkpoint_interval(config));
    for lease in &restored.leases {
        leases.insert(MemberTime::from_millis(0), lease.id, lease.ttl_seconds, lease.remaining_ttl_seconds);
    }
    let replica_config = ReplicaConfig {
        prioritizes_revocations: config.feature_gates.priority_request,
        fast_lease_keep_alive: config.feature_gates.fast_lease_keep_alive,
        protects_quorum: config.cluster.strict_reconfig_check,
        unsynced_entries_max: config.requests.proposal_limits.count,
        unsynced_bytes_max: config.requests.proposal_limits.bytes,
        ..ReplicaConfig::new(config.cluster.election_timeout)
    };
    if let Err(error) = kvorum_disk::format::write_if_missing(&*file_system, &config.member_dir()) {
        // A member on a full disk must start, so that data can be deleted.
        tracing::warn!(error = %error, "cannot write the number of the data format; the next start tries again");
    }
    match log_id::write(&*file_system, &config.member_paths(), SystemTime::now()) {
        Err(error) if error.is_full() => {
            tracing::warn!(error = %error, "the disk is full, so the file log-id was not updated. No data are lost, and the member \
                starts. Free space on this disk");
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
    Ok(Opened {
        lock,
        replica: ReplicaParts {
            member_id: start.metadata.node_id,
            cluster_id: start.metadata.cluster_id,
            machine: Machine::new(writer, consensus.conf_state(), replica_config),
            raft: Raft::new(consensus, Arc::clone(&ids), replica_config),
            shared: SharedReplica::new(leases, reader.applied_index()),
            reader,
            wal: start.wal,
            ids,
        },
        backend,
        snapshots: SnapshotPolicy {
            directory: snap,
            file_system,
            wal_directory,
            count: config.files.snapshot_count,
            log_bytes_max: memory::log_bytes_max(config.files.wal_segment_bytes),
            kept: FileRetention {
                segments: clamp(config.files.max_wals),
                snapshots: clamp(config.files.max_snapshots),
            },
            newest: newest_snapshot,
        },
        history,
        compaction_pending: restored.compaction_pending,
        is_restart: log_exists,
        initial_peers,
    })
}

fn resume_history(
    config: &Config,
    file_system: &Arc<dyn FileSystem>,
    log_exists: bool,
    consensus: &mut Consensus,
    reader: &kvorum_store::Reader,
) -> Result<HistoryKeeper, StartError> {
    let file = HistoryFile::new(Arc::clone(file_system), &config.member_dir());
    if config.cluster.force_new_cluster {
        consensus.begin_history();
    } else {
        let stored = if log_exists { file.read().map_err(StartError::of)? } else { raftpb::History::default() };
        consensus.resume_history(&stored, reader).map_err(|error| StartError::new("database", error))?;
    }
    let keeper = HistoryKeeper::new(file, !config.files.unsafe_no_fsync);
    keeper.save(consensus);
    Ok(keeper)
}

impl From<kvorum_node::RecoveryError> for StartError {
    fn from(error: kvorum_node::RecoveryError) -> Self {
        Self::of(error)
    }
}

/// The time between checkpoints of a lease; `None` if the feature gate LeaseCheckpoint is off.
pub fn checkpoint_interval(config: &Config) -> Option<Duration> {
    config.feature_gates.lease_checkpoint.then_some(config.store.lease_checkpoint_interval)
}

/// Checks the cluster that a restarting member finds in its data, as etcd does: it must not have more learners than
/// allowed, or a newer version than this member.
pub(super) fn check_membership(membership: &Membership, config: &Config) -> Result<(), StartError> {
    let learners = membership.learners();
    bootstrap::check_learners(learners, config.cluster.max_learners)
        .map_err(|error| StartError::of(format_args!("{error}: set --max-learners to {learners}")))?;
    let version = membership.cluster_version.as_ref().and_then(|text| text.parse::<Version>().ok());
    versions::check_cluster_version(version.as_ref()).map_err(StartError::of)
}

/// Only an empty database may get a new log.
pub(super) fn check_without_log(restored: &Restored, config: &Config) -> Result<(), StartError> {
    if restored.consistent_index == LogIndex(0) {
        return Ok(());
    }
    Err(StartError::of(format!(
        "the database holds entries up to {}, but there is no write-ahead log in {}. Wrong --wal-dir? If the log is \
         lost, run `kvorumctl member replace` for this member, and start it on an empty data directory; if it is \
         the only member, restore a snapshot",
        restored.consistent_index,
        config.effective_wal_dir().display()
    )))
}

fn unix_milliseconds() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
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

/// The opened log, and the state recovered from it.
struct Log {
    metadata: WalMetadata,
    wal: Wal,
    /// Index and term of the snapshot that the log starts from.
    snapshot: Position,
    snapshot_conf_state: raftpb::ConfState,
    /// `None` if the log was just created.
    recovered: Option<Recovered>,
    /// The initial members of a new cluster; empty if this member joins an existing one.
    bootstrap_members: Vec<BootstrapMember>,
    initial_peers: Vec<kvorum_store::Member>,
}

struct StartedLog {
    metadata: WalMetadata,
    wal: Wal,
    start: Start,
}

fn wal_options(config: &Config) -> WalOptions {
    WalOptions {
        segment_size_bytes: config.files.wal_segment_bytes,
        unsafe_no_fsync: config.files.unsafe_no_fsync,
        ..WalOptions::default()
    }
}

fn create_log(
    config: &Config,
    dialer: &Dialer,
    file_system: &Arc<dyn FileSystem>,
    directory: &Path,
) -> Result<Log, StartError> {
    let identity = identify(config, dialer, None)?;
    let metadata = WalMetadata { node_id: identity.member_id, cluster_id: identity.cluster_id };
    let wal = Wal::create(Arc::clone(file_system), directory, metadata, wal_options(config))
        .map_err(|error| StartError::new("write-ahead log", error))?;
    Ok(Log {
        metadata,
        wal,
        snapshot: Default::default(),
        snapshot_conf_state: raftpb::ConfState::default(),
        recovered: None,
        bootstrap_members: identity.bootstrap_members,
        initial_peers: identity.initial_peers,
    })
}

/// The identity of a new member, and the members it starts with.
struct BootstrapIdentity {
    member_id: MemberId,
    cluster_id: u64,
    bootstrap_members: Vec<BootstrapMember>,
    initial_peers: Vec<kvorum_store::Member>,
}

fn bootstrap_member(member: kvorum_store::Member) -> BootstrapMember {
    BootstrapMember { id: member.id, name: member.name, peer_urls: member.peer_urls }
}

/// The cluster that a new member belongs to: from the flags, from SRV records or from the discovery service. Blocks until
/// enough members have registered there.
fn find_cluster(config: &Config) -> Result<InitialCluster, StartError> {
    let failed = |error: &dyn std::fmt::Display| StartError::new("discovery failed", error);
    if config.discovery.service.endpoints.is_empty() {
        let with_members = if config.cluster.initial_cluster.is_empty() { find_members(config)? } else { None };
        return Ok(with_members.as_ref().unwrap_or(config).initial_cluster());
    }
    if config.cluster.initial_cluster_state == ClusterState::Existing {
        return Err(failed(&"discovery URL should not be set when joining existing initial cluster"));
    }
    info!("Bootstrapping cluster using v3 discovery.");
    let alone = config.initial_cluster();
    let configured = bootstrap::configured_members(&alone, &SystemResolver).map_err(|error| failed(&error))?;
    let own = configured.members.first().ok_or_else(|| failed(&"this member has no peer URL"))?;
    let members = discovery_service::join(config, own.id, &alone.members)?;
    Ok(InitialCluster { members, ..alone })
}

/// Determines the identity from flags and, to join a cluster, from the other members. Blocks until they answer or time
/// out.
fn identify(config: &Config, dialer: &Dialer, logged: Option<Logged>) -> Result<BootstrapIdentity, StartError> {
    let failed = |error: &dyn std::fmt::Display| StartError::new("discovery failed", error);
    let cluster = find_cluster(config)?;
    let bootstrap = wait_for(async || {
        let peers = HttpPeers(dialer.clone());
        bootstrap::plan(&cluster, logged, &peers, &SystemResolver).await
    });
    let bootstrap = bootstrap.map_err(|error| failed(&error))?.map_err(|error| StartError::bootstrap(&error))?;
    Ok(match bootstrap {
        BootstrapPlan::New { cluster_id, member_id, members } => {
            let bootstrap_members = members.into_iter().map(bootstrap_member).collect();
            BootstrapIdentity { member_id, cluster_id, bootstrap_members, initial_peers: Vec::new() }
        }
        BootstrapPlan::Join { cluster_id, member_id, members, remotes } => {
            let initial_peers = members.into_iter().chain(remotes).collect();
            BootstrapIdentity { member_id, cluster_id, bootstrap_members: Vec::new(), initial_peers }
        }
        BootstrapPlan::Restart { cluster_id, member_id } => {
            BootstrapIdentity { member_id, cluster_id, bootstrap_members: Vec::new(), initial_peers: Vec::new() }
        }
    })
}

/// Reads the file once, to check it and for the index.
fn open_backend(
    config: &Config,
    options: LmdbOptions,
    task: &Task,
) -> Result<(LmdbBackend, StoredRevisions), StartError> {
    let directory = &config.member_paths().backend();
    for path in LmdbBackend::unused_folders(directory).map_err(StartError::of)? {
        tracing::warn!(path = %path.display(), "this folder is not used and takes up disk space; an earlier release may have left \
            it when a defragmentation or a database transfer was interrupted. Remove it, unless it is a copy of yours");
    }
    let mut revisions = StoredRevisions::new(config.store.value_budget_bytes, IndexWorkers::new());
    let backend = LmdbBackend::open_reading(directory, options, &mut |step| match step {
        OpenStep::Revision { key, value } => revisions.add(key, value),
        OpenStep::Progress { done_bytes, total_bytes } => {
            crate::huge_pages::allow_if_large(total_bytes);
            task.note(done_bytes, total_bytes);
        }
    });
    Ok((backend.map_err(StartError::of)?, revisions))
}

fn reopen_log(
    config: &Config,
    file_system: &Arc<dyn FileSystem>,
    directory: &Path,
    snap: &SnapDirectory,
) -> Result<Log, StartError> {
    let reopened =
        kvorum_disk::reopen(file_system, directory, snap, wal_options(config)).map_err(|error| match &error {
            ReopenError::Wal(cause) if cause.is_damage() => StartError::of(format!("{error}. {REPLACE}")),
            _ => StartError::of(error),
        })?;
    let Reopened { wal, recovered, snapshot, conf_state, broken, is_file_missing } = reopened;
    for (path, reason) in &broken {
        tracing::warn!(path = %path.display(), reason = %reason, "ignored a corrupt snapshot file and renamed it; the log holds \
            the same data, so the file may be removed");
    }
    if is_file_missing {
        let snapshot_index = snapshot.index.0;
        tracing::warn!(snapshot_index, "a snapshot file is missing; the log holds the same data");
    }
    if let Some(repair) = &recovered.repair {
        tracing::warn!(
            path = %repair.path.display(),
            offset = repair.offset,
            broken_copy = %repair.broken_copy.display(),
            "repaired a torn tail of the write-ahead log: the last write before a crash was incomplete"
        );
    }
    Ok(Log {
        metadata: recovered.metadata,
        wal,
        snapshot,
        snapshot_conf_state: conf_state,
        recovered: Some(recovered),
        bootstrap_members: Vec::new(),
        initial_peers: Vec::new(),
    })
}

impl Log {
    fn into_start(
        mut self,
        restored: &Restored,
        config: &Config,
        backend: &LmdbBackend,
    ) -> Result<StartedLog, StartError> {
        let Some(recovered) = self.recovered.take() else {
            let founders = || Ok::<_, StartError>(self.bootstrap_members);
            let start = kvorum_node::restart(RecoveredLog::default(), restored, founders)?;
            return Ok(StartedLog { metadata: self.metadata, wal: self.wal, start });
        };
        let mut log = RecoveredLog {
            hard_state: recovered.hard_state,
            snapshot: self.snapshot,
            conf_state: std::mem::take(&mut self.snapshot_conf_state),
            entries: recovered.entries,
        };
        if backend.has_received_mark() {
            let received = durable::record_received(&mut self.wal, &mut log, restored).map_err(StartError::of)?;
            if let Some(position) = received {
                tracing::info!(snapshot_index = position.index.0, "Recovering from snapshot backend");
            }
            backend.clear_received_mark().map_err(StartError::of)?;
        }
        for warning in stored_log::reconcile(config, self.metadata, &mut log, restored).map_err(StartError::of)? {
            tracing::warn!("{warning}");
        }
        if config.cluster.force_new_cluster {
            log = self.force(log, restored)?;
        }
        let founders = || self.founders_again(config);
        let start = kvorum_node::restart(log, restored, founders)?;
        Ok(StartedLog { metadata: self.metadata, wal: self.wal, start })
    }

    /// Implements `--force-new-cluster`: all entries of the log are kept and count as committed, followed by changes
    /// that remove all other members. These are written to the log before anything else happens.
    fn force(&mut self, log: RecoveredLog, restored: &Restored) -> Result<RecoveredLog, StartError> {
        let RecoveredLog { snapshot, hard_state: before, .. } = log;
        let conf_state = log.conf_state.clone();
        let own = self.metadata.node_id;
        let Forced { kept, written, hard_state } =
            forced::force(log, restored.consistent_index, own).map_err(StartError::of)?;
        let added: Result<Vec<LogEntry>, _> = written.iter().cloned().map(LogEntry::from_message).collect();
        let added = added.map_err(StartError::of)?;
        let written_out = self.wal.append(&added, Some(&hard_state)).and_then(|_| self.wal.sync());
        written_out.map_err(|error| StartError::new("write-ahead log", error))?;
        tracing::warn!(
            local_member_id = %to_hex(own),
            wal_commit_index = before.commit.0,
            commit_index = hard_state.commit.0,
            "--force-new-cluster: this member continues alone as a new cluster; all entries of its log count as committed"
        );
        let entries = kept.into_iter().chain(written).collect();
        Ok(RecoveredLog { hard_state, snapshot, conf_state, entries })
    }

    /// The members of the new cluster, after an interrupted first start. None if the flags name other members than the
    /// log does: then this member was joining a cluster and has not heard from the others yet.
    fn founders_again(&self, config: &Config) -> Result<Vec<BootstrapMember>, StartError> {
        let configured = match config.cluster.initial_cluster_state {
            ClusterState::New => bootstrap::configured_members(&find_cluster(config)?, &SystemResolver).ok(),
            ClusterState::Existing => None,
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

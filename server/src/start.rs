//! Starts a member. `launch` has the steps, and `docs/reference/start.md` the rules.
//!
//! 1. Bind the client, peer and metrics ports. Client connections wait until step 8.
//! 2. Run the state machine of `kvorum_start` (`decision`). It reads the data directory (`stored_data`), and asks the
//!    other members and the archive if the files cannot show whether it is safe to start (`inquiry`).
//! 3. That machine decides whether to restart, found a cluster, join one, repair the member, wait, or refuse to start.
//!    The decision is called the *verdict*. A refused start changes no data.
//! 4. Open or create the database and the write-ahead log, and rebuild the store and raft from them (`recovery`).
//!    With the feature gate `InitialCorruptCheck`, a restarting member then compares its database with the others'.
//! 5. Apply the committed entries of the log, and connect to the other members. The only voter of a cluster elects
//!    itself, and publishes its name and client URLs through the log.
//! 6. Start the member's threads (`running`).
//! 7. Wait until the member has caught up with the cluster (`kvorum_member::housekeeping`). If the member list already has
//!    its name and client URLs, as after most restarts, a linearizable read shows that. Otherwise the member publishes
//!    them through the log, and waits until that entry is applied.
//! 8. Serve clients, once a second verdict has found that no other member contradicts this member's data
//!    (`kvorum_member::recovery::misplaced_data`). If the second verdict finds that the data are wrong, the member stops.
//!
//! The verdict exists because files and flags can mislead. With kubeadm, the flags of the first member keep saying
//! "found a cluster of one" after two more members have joined. If that member loses its disk, its next start looks
//! like a first start, and it would serve an empty store. Only the other two members, which keep connecting to its peer
//! port, and the archive can show that the cluster exists.

mod archive;
mod blocking;
#[doc(hidden)]
pub mod check;
mod client_port;
mod decision;
mod discovery_service;
mod error;
mod etcd_data;
mod folders;
mod inquiry;
#[doc(hidden)]
pub mod last_error;
mod outlook;
mod ports;
#[doc(hidden)]
pub mod progress;
#[doc(hidden)]
pub mod recovery;
mod running;
mod srv_records;
mod startup_listener;
mod stored_data;
mod stored_versions;
mod take_over;
mod warnings;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use kvorum_api::MemberId;
use kvorum_api::etcdserverpb::InternalRaftRequest;
use kvorum_api::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use kvorum_config::memory::MemoryPlan;
use kvorum_disk::wal::Wal;
use kvorum_disk::{LmdbBackend, MemberFiles, RealFileSystem, SnapDirectory};
use kvorum_node::bootstrap::BOOTSTRAP_TERM;
use kvorum_store::Backend;
use parking_lot::Mutex;

#[doc(hidden)]
pub use crate::descriptor_shares as descriptors;

use crate::archive_settings;
use crate::start::client_port::{PendingClientPort, worker_count, worker_options};
use crate::start::inquiry::Network;
use crate::start::ports::Ports;
use crate::start::progress::StartProgress;
use crate::start::recovery::{checkpoint_interval, open};
use crate::start::startup_listener::StartupListener;
use kvorum_auth::Authenticator;
use kvorum_base::urls::Url;
use kvorum_cluster::lost_majority::Census;
use kvorum_config::{Config, Misconfiguration};
use kvorum_front::resources::Resources;
use kvorum_front::services::shared_answers::SharedAnswers;
use kvorum_member::core::archive_tap::ArchiveTap;
use kvorum_member::core::outages::{ClientTreatment, Outage};
use kvorum_member::core::outgoing::Peers;
use kvorum_member::core::{Core, CoreConfig, CoreParts, ReplicaParts, Waiter};
use kvorum_member::forwarding::leases::RenewalForwarder;
use kvorum_member::housekeeping::Housekeeping;
use kvorum_member::housekeeping::required_auth::RequiredAuth;
use kvorum_member::integrity::corruption::{self, CoreView};
use kvorum_member::integrity::repair::RepairFiles;
use kvorum_member::integrity::replay_check;
use kvorum_member::memory::Budget;
use kvorum_member::recovery::misplaced_data::MisplacedDataCheck;
use kvorum_member::replication::peer_bridge::PeerBridge;
use kvorum_member::replication::snapshot_transfer::Snapshots;
use kvorum_member::space::defragmentation::Defragmentation;
use kvorum_member::storage::background::BackendThread;
use kvorum_member::storage::commits::run_until_applied;
use kvorum_member::storage::database_copies::Databases;
use kvorum_member::storage::history::HistoryKeeper;
use kvorum_member::storage::values;
use kvorum_net::listener::Listener;
use kvorum_net::tls::IncomingTls;
use kvorum_peer::{Dialer, PeerAnswers, PeerConfig, PeerEvents, PeerTransport};
use kvorum_start::actions::Permit;
use kvorum_start::reading::Fault;
use kvorum_telemetry::audit::{Audit, RecoveredLog};
use kvorum_telemetry::metrics::Metrics;
use kvorum_telemetry::traces::{MemberNames, Traces};
use kvorum_watch::WatchPublisher;

pub use error::StartError;
pub use running::Running;

/// Starts a member and returns once it serves clients. The configuration must be valid. A member of a larger cluster
/// only serves once a majority of the members is running; this waits for as long as that takes.
pub fn start(config: &crate::config::Config) -> Result<Running, StartError> {
    let running = begin(config)?;
    running.wait_until_ready()?;
    Ok(running)
}

/// Starts a member without waiting for a leader. [`Running::wait_until_ready`] waits until the member serves clients.
pub fn begin(config: &crate::config::Config) -> Result<Running, StartError> {
    let config = config.grouped().with_absolute_folders();
    for misconfiguration in config.misconfigurations().iter().map(Misconfiguration::to_message) {
        tracing::warn!(for_why = false, hint = misconfiguration.remedy, "{}", misconfiguration.problem);
    }
    launch(&config)
}

/// Starts a member without waiting for a leader. Unlike [`begin`], takes the server's internal form of the
/// configuration.
///
/// Blocks while the data are read, and while the member waits for other members before it founds or joins a cluster.
/// Returns when all threads run; the member may not serve clients yet.
#[doc(hidden)]
pub fn launch(config: &Config) -> Result<Running, StartError> {
    launch_observed(config, &StartProgress::default())
}

/// Like [`launch`], but shows in `progress` what the start does or waits for.
#[doc(hidden)]
pub fn launch_observed(config: &Config, progress: &StartProgress) -> Result<Running, StartError> {
    // Check the settings that need no data. A first start also finds its members in SRV records, if so configured.
    let shares = descriptors::shares().map_err(StartError::of)?;
    let archive = archive_settings::destination(config).map_err(|error| StartError::of(format_args!("{error:#}")))?;
    let required_auth = RequiredAuth::of(config).map_err(StartError::of)?;
    let with_members = if is_first_start(config)? {
        // Only a first start checks `--initial-cluster`. As in etcd, an invalid value does not fail a restart.
        config.initial_cluster().named_members().map_err(StartError::of)?;
        srv_records::find_members(config)?
    } else {
        None
    };
    let config = with_members.as_ref().unwrap_or(config);

    // Refuse a data directory of an unknown format before the ports are opened, because `--auto-tls` writes its
    // certificates into that directory. A damaged number is reported later, where a repair can follow.
    match stored_versions::check_format(config) {
        Err(Fault::Database(_) | Fault::Loss(_)) if config.cluster.auto_repair => {}
        checked => checked?,
    }

    // Bind all ports. Until the connection threads run, the startup listener answers `kvorumctl why` and probes.
    // Clients wait, unless the member waits for other members or repairs itself.
    let Ports { urls, clients, metrics, peers, dialer, secure } = Ports::open(config)?;
    let ports_opened = tokio::time::Instant::now();
    let startup_listener =
        StartupListener::open(metrics.into_iter().chain(clients).collect(), progress, shares.clients)
            .map_err(|error| StartError::new("cannot listen on the client ports", error))?;

    let authenticator =
        Authenticator::new(&config.auth.auth_token, config.auth.auth_token_ttl_seconds, config.auth.bcrypt_cost)
            .map_err(|error| StartError::new("failed to create token provider", error))?;
    // Try `--memory-mlock` once, so that a missing privilege refuses the start before any file changes.
    if config.store.memory_mlock {
        lock_memory()?;
        unlock_memory();
    }

    // Decide whether the member may start on this disk. If so, open or create its database and log.
    let advertised = config.advertised_client_urls(&urls.clients);
    let client_urls = if advertised.is_empty() { &urls.clients } else { &advertised };
    let network = Network {
        dialer: &dialer,
        peer_ports: &peers,
        opened: ports_opened,
        wait_reason: &progress.wait_reason,
        client_urls: client_urls.iter().map(Url::to_string).collect(),
    };
    if let Some(url) = config.unheard_peer_url().filter(|_| config.cluster.is_initial_cluster_given) {
        tracing::warn!(
            for_why = false,
            advertised_peer_url = %url,
            "other members cannot connect, because this member listens only on loopback: add the advertised URL to \
             --listen-peer-urls, unless a proxy forwards it"
        );
    }
    descriptors::check_threads(config.requests.connection_threads).map_err(StartError::of)?;
    let allowed = decision::decide(config, &network, &progress.tasks)?;
    let permit = allowed.permit.clone();
    let opened = open(config, allowed, &progress.tasks)?;
    // Lock memory after the database is open, so that a limit too low for the database is reported here.
    if config.store.memory_mlock {
        lock_memory()?;
    }

    // Build the core, which holds raft, the store and the log behind their locks. No thread drives it yet.
    let core = assemble(config, opened.replica, &opened.backend, authenticator);
    // A member that is new or was just restored has seen no election, so its term is at most the bootstrap term.
    let is_first_run = core.raft().consensus().term() <= BOOTSTRAP_TERM;
    kvorum_replica::restore::keep_term_rising(core.raft().consensus_mut(), &core.reader, recovery::since_epoch());
    let repair_files = RepairFiles::of(config);
    core.metrics.last_repair_time_seconds.set(repair_files.last_began());
    core.backend.record_size(opened.backend.generation().sizes());
    core.machine().writer().set_backend_size(opened.backend.size_in_use_bytes());
    if config.store.auto_reclaim {
        core.machine().writer().leave_quota_to_caller();
    }

    // Prepare the archive before the first entry is applied, so that the archiver misses no change.
    if opened.is_forced {
        archive::mark_as_forced(config, &core)?;
    }
    if let Some(destination) = archive {
        let origin = kvorum_archive::OriginMark::read(&config.member_dir()).unwrap_or_else(|error| {
            // The archive works without `archive-origin`: members that join after a restore never have that file.
            tracing::warn!(
                %error,
                "cannot read the file member/archive-origin. It holds no keys, so the member starts without it. Check \
                 the disk and the file's permissions; if the file is damaged, delete it"
            );
            None
        });
        destination.attach(&core, &opened.backend, opened.snapshots.wal_directory.clone(), origin);
    }

    let resources = resources(config, &core, &opened.backend, &dialer)?;

    // With the feature gate `InitialCorruptCheck`, a restarting member compares the hash of its database with the other
    // members' hashes, and refuses to start if they differ. This happens before the log is applied, as in etcd. A
    // member that has yet to confirm its keys makes its own comparison, which does not cost its vote.
    if opened.is_restart && config.feature_gates.initial_corrupt_check && !replay_check::is_unconfirmed(&core) {
        compare_with_others(&core, &dialer)?;
    }

    // Build the bridge between raft and the other members. It has no connections yet.
    let snapshots = snapshots(config, &opened.backend, opened.history.clone(), dialer.clone())?;
    let log_folder = opened.snapshots.wal_directory.clone();
    let file_system = Arc::clone(&opened.snapshots.file_system);
    let bridge = PeerBridge::new(&core, file_system, log_folder, config.verdict_flags(), snapshots, opened.resumption);

    // If a later step fails, dropping `running` stops the threads that were started until then.
    let mut running = Running::new(&core, resources, &bridge, urls.clone());
    let workers = worker_options(config, shares.clients);
    running.start_outlook(outlook::observer(
        config,
        (&core, &opened.backend, &bridge),
        secure,
        &workers,
        opened.is_restart,
    ))?;

    // Apply the committed entries that the database lacks, on this thread. Then begin to exchange raft messages.
    core.set_peers(Arc::clone(&bridge) as Arc<dyn Peers>);
    run_until_applied(&core, &opened.backend);
    let peer_config = peer_config(config, &core.config, &dialer, shares.peers);
    bridge.connect(|| start_transport(peer_config, &bridge, peers), &opened.initial_peers)?;

    // The only voter needs no other member, so it elects itself and publishes its name and URLs right here.
    let is_alone = core.raft().consensus().is_single_voter();
    if is_alone {
        become_leader(&core, &opened.backend, config, &urls.clients)?;
        if is_first_run {
            // After a crash, only the record of this election tells the member that it has founded this cluster.
            opened.history.save_now(&core);
        }
    }

    // Resume a compaction that the last stop interrupted.
    if opened.compaction_pending {
        core.backend.schedule_compaction();
    }

    // Start the background threads. The backend thread owns the lock of the data directory, because it writes last.
    running.watch_files(config, &opened.backend)?;
    running.start_replica(|last| BackendThread {
        core: Arc::clone(&core),
        backend: Arc::clone(&opened.backend),
        snapshots: opened.snapshots,
        places: config.member_paths(),
        last,
        folder_lock: opened.lock,
    })?;
    running.start_history(opened.history)?;
    running.start_compactions(config, &opened.backend)?;
    running.start_archive()?;
    running.watch_memory()?;
    values::load_in_background(&core.reader, &core.lifecycle);

    // Hand the ports, with the connections that have waited, to the connection threads. These serve the metrics ports
    // at once, and the client ports after `start_serving`.
    if progress.wait_reason.is_repair() {
        core.lifecycle.outages.begin(Outage::Starting, ClientTreatment::LookDead);
    }
    running.start_workers(&workers, worker_count(config), startup_listener.close())?;
    let files = MemberFiles::real(config.member_paths());
    if let Permit::Recover(request) = permit {
        request.reply(&files, Census::default()).map_err(StartError::of)?;
    }
    let client_port = PendingClientPort { core: Arc::clone(&core), urls: urls.clone(), files };

    let housekeeping = Housekeeping {
        core: Arc::clone(&core),
        dialer,
        attributes: attributes(core.config.member_id, config, &urls.clients),
        initial_ticks: (config.cluster.initial_election_tick_advance, config.election_ticks()),
        misplaced_data: MisplacedDataCheck::new(&core, &bridge, opened.inquiry, is_first_run),
        repair_files,
        required_auth,
        has_recovered: matches!(permit, Permit::Recover(_)),
        bridge,
    };

    // The only voter serves clients at once, unless it must first listen on its peer port for members that are missing
    // from its member list, which would show that its data are outdated. In every other case the housekeeping thread
    // opens the client ports, after the member has caught up with the cluster, the member list has its name and URLs,
    // and no other member contradicts its data. With `--require-auth`, that thread first enables authentication.
    let pending_port = if is_alone && !config.auth.is_required && housekeeping.misplaced_data.may_serve_at_once() {
        client_port.start_serving();
        None
    } else {
        Some(client_port)
    };
    running.start_housekeeping(housekeeping, pending_port)?;
    Ok(running)
}

/// Builds the `Core` around the recovered replica. Starts none of the threads that drive the core.
fn assemble(config: &Config, replica: ReplicaParts, backend: &LmdbBackend, authenticator: Authenticator) -> Arc<Core> {
    let mut metrics = Metrics::with_detail(config.listen.extensive_metrics);
    metrics.open_read_transactions = backend.open_reads();
    let metrics = Arc::new(metrics);

    let parts = CoreParts {
        audit: audit(config, &replica, &metrics),
        archive: config.archive.as_ref().map(|_| ArchiveTap::default()),
        publisher: WatchPublisher::new(replica.reader.revision()),
        metrics,
        authenticator,
    };
    Arc::new(Core::new(
        core_config(config, replica.member_id, replica.cluster_id),
        replica,
        parts,
        worker_count(config),
    ))
}

/// Builds what the connection threads share besides the core.
fn resources(
    config: &Config,
    core: &Arc<Core>,
    backend: &Arc<LmdbBackend>,
    dialer: &Dialer,
) -> Result<Arc<Resources>, StartError> {
    Ok(Arc::new(Resources {
        long_key_list_turn: tokio::sync::Mutex::default(),
        databases: Databases::new(Arc::clone(backend), config.snapshot_dir(), config.requests.copy_limits),
        defragmentation: Defragmentation::new(Arc::clone(core), Arc::clone(backend), dialer.clone()),
        dialer: dialer.clone(),
        renewal_forwarder: Arc::new(RenewalForwarder::new(Arc::clone(core), dialer.clone())),
        answers: SharedAnswers::default(),
        traces: start_traces(config, core),
    }))
}

/// Starts the export of traces, if it is configured. As in etcd, a bad collector address is logged, and does not fail
/// the start.
fn start_traces(config: &Config, core: &Core) -> Option<Traces> {
    let member = MemberNames { id: core.config.member_id.0, name: config.name.clone() };
    let report = |error: &_| tracing::warn!(%error, "cannot send traces; check --distributed-tracing-address");
    Traces::start(config.traces.as_ref()?, &member, &core.metrics).inspect_err(report).ok()
}

/// Whether the member has no write-ahead log yet. A restored member has a log, so its start is no first start.
#[doc(hidden)]
pub fn is_first_start(config: &Config) -> Result<bool, StartError> {
    let log_exists = Wal::exists(&RealFileSystem, &config.effective_wal_dir());
    log_exists.map(|exists| !exists).map_err(|error| StartError::new("write-ahead log", error))
}

/// Opens the audit file; `None` without `--audit-log`.
fn audit(config: &Config, replica: &ReplicaParts, metrics: &Arc<Metrics>) -> Option<Audit> {
    let consensus = replica.raft.consensus();
    let log = RecoveredLog { last_index: consensus.last_index(), term_of: &|index| consensus.term_of_entry(index) };
    let audit = Audit::open(config.audit.clone()?, replica.reader.clone(), Arc::clone(metrics), &log);
    audit.start(replica.member_id, replica.cluster_id);
    Some(audit)
}

fn core_config(config: &Config, member_id: MemberId, cluster_id: u64) -> CoreConfig {
    CoreConfig {
        name: config.name.clone(),
        member_id,
        cluster_id,
        cluster: config.cluster.clone(),
        requests: config.requests.clone(),
        store: config.store.clone(),
        feature_gates: config.feature_gates,
        requires_auth: config.auth.is_required,
        request_timeout: config.request_timeout(),
        advertised_peer_urls: config.listen.initial_advertise_peer_urls.iter().map(ToString::to_string).collect(),
        listen_peer_urls: config.listen.listen_peer_urls.iter().map(ToString::to_string).collect(),
        shown_settings: config.shown_settings(),
        compared_settings: config.compared_settings(),
        misconfigurations: config.misconfigurations().iter().map(Misconfiguration::to_message).collect(),
        data_dir: std::path::absolute(&config.files.data_dir).unwrap_or_else(|_| config.files.data_dir.clone()),
        corrupt_check_interval: nonzero(config.cluster.corrupt_check_time),
        compact_hash_check_interval: nonzero(config.cluster.compact_hash_check_time)
            .filter(|_| config.feature_gates.compact_hash_check),
        downgrade_check_interval: nonzero(config.cluster.downgrade_check_time),
    }
}

/// Keeps all memory that the process uses, now or later, from being swapped out. Address space that is not used costs
/// nothing.
fn lock_memory() -> Result<(), StartError> {
    #[cfg(target_os = "linux")]
    {
        use rustix::mm::{MlockAllFlags, mlockall};
        let failed = "--memory-mlock: cannot lock memory; run with CAP_IPC_LOCK or `ulimit -l unlimited`";
        mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)
            .map_err(|error| StartError::new(failed, error))
    }
    #[cfg(not(target_os = "linux"))]
    Err(StartError::of("--memory-mlock is only supported on Linux"))
}

/// Undoes [`lock_memory`]. The error is ignored: `munlockall` fails only where locking would have failed too.
fn unlock_memory() {
    #[cfg(target_os = "linux")]
    rustix::mm::munlockall().ok();
}

fn nonzero(interval: Duration) -> Option<Duration> {
    (!interval.is_zero()).then_some(interval)
}

/// Compares a restarting member's data with the other members' before it joins them (feature gate
/// `InitialCorruptCheck`).
///
/// As in etcd, this covers only the data in the backend, because the log is not applied yet. Blocks until the other
/// members have answered or timed out.
fn compare_with_others(core: &Arc<Core>, dialer: &Dialer) -> Result<(), StartError> {
    let view = CoreView::new(core, dialer, core.config.request_timeout);
    let failed = |error: &dyn fmt::Display| StartError::new("checkInitialHashKV failed", error);
    blocking::wait_for(|| corruption::check_at_start(&view))
        .map_err(|error| failed(&error))?
        .map_err(|error| failed(&error))
}

/// Prepares the sending and receiving of database snapshots, and removes the files of interrupted transfers.
fn snapshots(
    config: &Config,
    backend: &Arc<LmdbBackend>,
    history: HistoryKeeper,
    dialer: Dialer,
) -> Result<Snapshots, StartError> {
    let folder = config.snapshot_dir();
    let directory = SnapDirectory::open(Arc::new(RealFileSystem), &folder)
        .map_err(|error| StartError::new("snapshot files", error))?;
    kvorum_disk::incoming::remove_incomplete(&RealFileSystem, &folder)
        .map_err(|error| StartError::new("snapshot files", error))?;

    Ok(Snapshots {
        backend: Arc::clone(backend),
        history,
        dialer,
        file_system: Arc::new(RealFileSystem),
        directory,
        folder,
        lease_checkpoint_interval: checkpoint_interval(config),
        receiving: AtomicBool::new(false),
        has_filled_disk: Arc::default(),
        prepared: Mutex::new(None),
    })
}

fn peer_config(config: &Config, own: &CoreConfig, dialer: &Dialer, connections_max: usize) -> PeerConfig {
    PeerConfig {
        member_id: own.member_id,
        cluster_id: own.cluster_id,
        urls: config.listen.initial_advertise_peer_urls.clone(),
        data_dir: config.files.data_dir.clone(),
        dial_timeout: Duration::from_secs(1) + config.cluster.election_timeout,
        read_timeout: config.cluster.raft_read_timeout,
        write_timeout: config.cluster.raft_write_timeout,
        dialer: dialer.clone(),
        connections_max,
        head_time: config.requests.connection_limits.peer_head_time,
        write_bytes_max: Budget::log_room_of(MemoryPlan::of_this_process()),
    }
}

fn start_transport(
    config: PeerConfig,
    bridge: &Arc<PeerBridge>,
    listeners: Vec<(Option<Arc<IncomingTls>>, Listener)>,
) -> Result<PeerTransport, StartError> {
    let events = Arc::clone(bridge) as Arc<dyn PeerEvents>;
    let answers = Arc::clone(bridge) as Arc<dyn PeerAnswers>;
    PeerTransport::start(config, listeners, events, answers)
        .map_err(|error| StartError::new("cannot start the peer port", error))
}

pub(crate) fn clamp(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

/// How long the only voting member of a cluster may take to become leader.
const BECOME_LEADER_TIME_MAX: Duration = Duration::from_secs(10);

/// Elects the only voter of a cluster, on the calling thread. Also applies the log, and publishes the member's name and
/// client URLs, and the cluster version if there is none yet.
fn become_leader(core: &Core, backend: &LmdbBackend, config: &Config, client_urls: &[Url]) -> Result<(), StartError> {
    let began = Instant::now();
    run_until_applied(core, backend);

    while core.leader() != Some(core.config.member_id) {
        if let Some(reason) = core.lifecycle.failure() {
            return Err(StartError::of(reason));
        }
        if began.elapsed() > BECOME_LEADER_TIME_MAX {
            return Err(StartError::of(format!(
                "this member is the only voting member, but did not become leader within {BECOME_LEADER_TIME_MAX:?}: \
                 is the disk slow?"
            )));
        }
        core.raft().campaign_if_alone();
        run_until_applied(core, backend);
    }

    replay_check::warn_if_unconfirmed(core);
    core.propose_own(attributes(core.config.member_id, config, client_urls), Waiter::Nobody);
    if core.reader.cluster_version().is_none() {
        let version = InternalRaftRequest {
            cluster_version_set: Some(ClusterVersionSetRequest { ver: kvorum_api::STORAGE_VERSION.to_owned() }),
            ..InternalRaftRequest::default()
        };
        core.propose_own(version, Waiter::Nobody);
    }
    run_until_applied(core, backend);
    core.lifecycle.failure().map_or(Ok(()), |reason| Err(StartError::of(reason)))
}

/// The request that publishes this member's name and client URLs.
fn attributes(member_id: MemberId, config: &Config, client_urls: &[Url]) -> InternalRaftRequest {
    let advertised = config.advertised_client_urls(client_urls);
    InternalRaftRequest {
        cluster_member_attr_set: Some(ClusterMemberAttrSetRequest {
            member_id: member_id.0,
            member_attributes: Some(Attributes {
                name: config.name.clone(),
                client_urls: advertised.iter().map(Url::to_string).collect(),
            }),
        }),
        ..InternalRaftRequest::default()
    }
}

//! Builds the parts of a member from its configuration and its recovered data.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use kvorum_api::etcdserverpb::InternalRaftRequest;
use kvorum_api::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use kvorum_api::{MemberId, kvorumpb};
use kvorum_auth::Authenticator;
use kvorum_base::urls::Url;
use kvorum_config::{Config, Misconfiguration};
use kvorum_disk::{LmdbBackend, RealFileSystem, SnapDirectory};
use kvorum_front::resources::Resources;
use kvorum_front::services::shared_answers::SharedAnswers;
use kvorum_member::core::{ArchiveTap, Core, CoreConfig, CoreParts, ReplicaParts};
use kvorum_member::forwarding::RenewalForwarder;
use kvorum_member::replication::{PeerBridge, Snapshots};
use kvorum_member::space::Defragmentation;
use kvorum_member::storage::{Databases, HistoryKeeper};
use kvorum_net::listener::Listener;
use kvorum_net::tls::IncomingTls;
use kvorum_peer::{Dialer, PeerAnswers, PeerConfig, PeerEvents, PeerTransport};
use kvorum_telemetry::audit::{Audit, RecoveredLog};
use kvorum_telemetry::metrics::Metrics;
use kvorum_telemetry::traces::{MemberNames, Traces};
use kvorum_watch::WatchPublisher;
use parking_lot::Mutex;

use crate::start::StartError;
use crate::start::client_port::worker_count;
use crate::start::recovery::checkpoint_interval;

/// Builds the `Core` around the recovered replica. Starts none of the threads that drive the core.
pub fn core(
    config: &Config,
    replica: ReplicaParts,
    backend: &LmdbBackend,
    authenticator: Authenticator,
    ended_archive: Option<kvorumpb::Misconfiguration>,
) -> Arc<Core> {
    let mut metrics = Metrics::with_detail(config.listen.extensive_metrics);
    metrics.open_read_transactions = backend.open_reads();
    let metrics = Arc::new(metrics);

    let parts = CoreParts {
        audit: audit(config, &replica, &metrics),
        archive: config.archive.as_ref().map(|_| ArchiveTap::new(config.store.memory_plan())),
        publisher: WatchPublisher::new(replica.reader.revision()),
        metrics,
        authenticator,
    };
    Arc::new(Core::new(
        core_config(config, replica.member_id, replica.cluster_id, ended_archive),
        replica,
        parts,
        worker_count(config),
    ))
}

/// Builds what the connection threads share besides the core.
pub fn resources(
    config: &Config,
    core: &Arc<Core>,
    backend: &Arc<LmdbBackend>,
    dialer: &Dialer,
) -> Result<Arc<Resources>, StartError> {
    Ok(Arc::new(Resources {
        alarm_turn: tokio::sync::Mutex::default(),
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

/// Opens the audit file; `None` without `--audit-log`.
fn audit(config: &Config, replica: &ReplicaParts, metrics: &Arc<Metrics>) -> Option<Audit> {
    let consensus = replica.raft.consensus();
    let log = RecoveredLog { last_index: consensus.last_index(), term_of: &|index| consensus.term_of_entry(index) };
    let audit = Audit::open(config.audit.clone()?, replica.reader.clone(), Arc::clone(metrics), &log);
    audit.start(replica.member_id, replica.cluster_id);
    Some(audit)
}

fn core_config(
    config: &Config,
    member_id: MemberId,
    cluster_id: u64,
    ended_archive: Option<kvorumpb::Misconfiguration>,
) -> CoreConfig {
    let misconfigurations = config.misconfigurations().iter().map(Misconfiguration::to_message).collect::<Vec<_>>();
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
        misconfigurations: ended_archive.into_iter().chain(misconfigurations).collect(),
        data_dir: std::path::absolute(&config.files.data_dir).unwrap_or_else(|_| config.files.data_dir.clone()),
        corrupt_check_interval: nonzero(config.cluster.corrupt_check_time),
        compact_hash_check_interval: nonzero(config.cluster.compact_hash_check_time)
            .filter(|_| config.feature_gates.compact_hash_check),
        downgrade_check_interval: nonzero(config.cluster.downgrade_check_time),
    }
}

fn nonzero(interval: Duration) -> Option<Duration> {
    (!interval.is_zero()).then_some(interval)
}

/// Prepares the sending and receiving of database snapshots, and removes the files of interrupted transfers.
pub fn snapshots(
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

pub fn peer_config(config: &Config, core: &Core, dialer: &Dialer, connections_max: usize) -> PeerConfig {
    PeerConfig {
        member_id: core.config.member_id,
        cluster_id: core.config.cluster_id,
        urls: announced_peer_urls(config, core),
        data_dir: config.files.data_dir.clone(),
        dial_timeout: Duration::from_secs(1) + config.cluster.election_timeout,
        read_timeout: config.cluster.raft_read_timeout,
        write_timeout: config.cluster.raft_write_timeout,
        dialer: dialer.clone(),
        connections_max,
        head_time: config.requests.connection_limits.peer_head_time,
        write_bytes_max: config.store.memory_plan().log_window_max(),
    }
}

/// The URLs at which a member that does not know this one can ask it for its member list. A restart needs no
/// `--initial-advertise-peer-urls`, so the stored URLs are added if the flags have none of them.
fn announced_peer_urls(config: &Config, core: &Core) -> Vec<Url> {
    let mut urls = config.listen.initial_advertise_peer_urls.clone();
    let membership = core.reader.members();
    let stored = membership.members.get(&core.config.member_id).into_iter().flat_map(|own| &own.peer_urls);
    let stored: Vec<Url> = stored.filter_map(|url| Url::parse(url).ok()).collect();
    if !stored.iter().any(|url| urls.contains(url)) {
        urls.extend(stored);
    }
    urls
}

pub fn start_transport(
    config: PeerConfig,
    bridge: &Arc<PeerBridge>,
    listeners: Vec<(Option<Arc<IncomingTls>>, Listener)>,
) -> Result<PeerTransport, StartError> {
    let events = Arc::clone(bridge) as Arc<dyn PeerEvents>;
    let answers = Arc::clone(bridge) as Arc<dyn PeerAnswers>;
    PeerTransport::start(config, listeners, events, answers)
        .map_err(|error| StartError::new("cannot start the peer port", error))
}

/// The request that publishes this member's name and client URLs.
pub fn attributes(member_id: MemberId, config: &Config, client_urls: &[Url]) -> InternalRaftRequest {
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

//! The phases of a start. Each type is what one phase has achieved, and its method is the next phase.
//!
//! A failed phase drops what the start holds, in the order of the fields: threads stop first, then the data directory
//! is unlocked, and the ports close last.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use kvorum_auth::Authenticator;
use kvorum_base::urls::Url;
use kvorum_cluster::lost_majority::Census;
use kvorum_config::Config;
use kvorum_disk::MemberFiles;
use kvorum_front::worker_thread::WorkerOptions;
use kvorum_member::archive::Destination;
use kvorum_member::core::outages::{ClientTreatment, Outage};
use kvorum_member::core::{Core, Peers};
use kvorum_member::housekeeping::{Housekeeping, RequiredAuth};
use kvorum_member::integrity::{self, CoreView, RepairFiles};
use kvorum_member::process::huge_pages;
use kvorum_member::recovery::MisplacedDataCheck;
use kvorum_member::replication::PeerBridge;
use kvorum_member::storage::{self, BackendThread, run_until_applied};
use kvorum_net::listener::Listener;
use kvorum_net::tls::IncomingTls;
use kvorum_node::bootstrap::BOOTSTRAP_TERM;
use kvorum_peer::Dialer;
use kvorum_start::actions::Permit;
use kvorum_start::reading::Fault;
use kvorum_store::Backend;
use kvorum_telemetry::outlook::certificates::SecurePorts;

use crate::archive_settings;
use crate::descriptor_shares::{self, ConnectionShares};
use crate::enrollment::{self, Enrollment};
use crate::start::client_port::{PendingClientPort, worker_options};
use crate::start::inquiry::Network;
use crate::start::ports::{PortUrls, Ports};
use crate::start::progress::StartProgress;
use crate::start::recovery::{self, Opened};
use crate::start::startup_listener::StartupListener;
use crate::start::{
    Running, StartError, archive, assembly, blocking, decision, is_first_start, memory_lock, outlook, revisions,
    single_voter, srv_records, stored_versions,
};

/// The settings are valid, as far as that shows without ports and data.
pub struct Checked<'a> {
    /// With the members that a first start has found in SRV records.
    config: Cow<'a, Config>,
    shares: ConnectionShares,
    archive: Option<Destination>,
    required_auth: Option<RequiredAuth>,
}

/// All ports are bound. Until the connection threads run, the startup listener answers `kvorumctl why` and probes.
/// Client connections are queued. They are closed instead while the member waits for its peers or repairs itself.
pub struct Listening<'a> {
    enrollment: Option<Enrollment>,
    startup_listener: StartupListener,
    peer_ports: Vec<(Option<Arc<IncomingTls>>, Listener)>,
    opened_at: tokio::time::Instant,
    urls: PortUrls,
    secure: SecurePorts,
    dialer: Dialer,
    progress: &'a StartProgress,
    checked: Checked<'a>,
}

/// The member may start on its disk. The core holds raft, the store and the log, but no thread drives it yet.
pub struct Recovered<'a> {
    core: Arc<Core>,
    opened: Opened,
    permit: Permit,
    /// Whether the member is new or was just restored, and so has seen no election.
    is_first_run: bool,
    repair_files: RepairFiles,
    listening: Listening<'a>,
}

/// The committed entries of the log are applied, and the member exchanges raft messages.
pub struct Connected<'a> {
    running: Running,
    bridge: Arc<PeerBridge>,
    workers: WorkerOptions,
    /// Whether the member is the only voter, and has elected itself.
    is_alone: bool,
    recovered: Recovered<'a>,
}

/// Checks the settings and the format of the data directory. Changes nothing.
pub fn check(config: &Config) -> Result<Checked<'_>, StartError> {
    let shares = descriptor_shares::shares().map_err(StartError::of)?;
    huge_pages::forgo_if_tight(config.store.memory_plan());
    let archive = archive_settings::destination(config).map_err(|error| StartError::of(format_args!("{error:#}")))?;
    let required_auth = RequiredAuth::of(config).map_err(StartError::of)?;

    // Only a first start checks `--initial-cluster`. As in etcd, an invalid value does not fail a restart.
    let mut config = Cow::Borrowed(config);
    if is_first_start(&config)? {
        config.initial_cluster().named_members().map_err(StartError::of)?;
        if let Some(with_members) = srv_records::find_members(&config)? {
            config = Cow::Owned(with_members);
        }
    }

    // Refuse a data directory of an unknown format before the ports are opened, because `--auto-tls` writes its
    // certificates into that directory. A damaged number is reported later, where a repair can follow.
    match stored_versions::check_format(&config) {
        Err(Fault::Database(_) | Fault::Loss(_)) if config.cluster.auto_repair => {}
        checked => checked?,
    }
    Ok(Checked { config, shares, archive, required_auth })
}

impl<'a> Checked<'a> {
    /// Binds the client, peer and metrics ports. A member that issues its own certificates first renews them.
    pub fn listen(self, progress: &'a StartProgress) -> Result<Listening<'a>, StartError> {
        let enrollment = Enrollment::begin(&self.config).map_err(StartError::of)?;
        let Ports { urls, clients, metrics, peers, dialer, secure } = Ports::open(&self.config, enrollment.as_ref())?;
        let opened_at = tokio::time::Instant::now();
        let startup_listener =
            StartupListener::open(metrics.into_iter().chain(clients).collect(), progress, self.shares.clients)
                .map_err(|error| StartError::new("cannot listen on the client ports", error))?;
        Ok(Listening {
            enrollment,
            startup_listener,
            peer_ports: peers,
            opened_at,
            urls,
            secure,
            dialer,
            progress,
            checked: self,
        })
    }
}

impl<'a> Listening<'a> {
    /// Decides whether the member may start on this disk. If so, opens or creates its database and log.
    pub fn recover(mut self) -> Result<Recovered<'a>, StartError> {
        let config = &*self.checked.config;
        let (auth, token_bytes_max) = (&config.auth, config.store.memory_plan().token_bytes_max());
        let authenticator =
            Authenticator::new(&auth.auth_token, auth.auth_token_ttl_seconds, auth.bcrypt_cost, token_bytes_max)
                .map_err(|error| StartError::new("failed to create token provider", error))?;
        // Try `--memory-mlock` once, so that a missing privilege refuses the start before any file changes.
        if config.store.memory_mlock {
            memory_lock::lock()?;
            memory_lock::unlock();
        }

        warn_if_unreachable(config);
        descriptor_shares::check_threads(config.requests.connection_threads).map_err(StartError::of)?;
        if let Some(reason) = super::client_port::excess_threads(config) {
            tracing::warn!(for_why = false, reason, "lowered --connection-threads to fit the memory limit");
        }
        let allowed = decision::decide(config, &self.network(), &self.progress.tasks)?;
        let permit = allowed.permit.clone();
        let (opened, replica) = recovery::open(config, allowed, &self.progress.tasks)?;
        // Lock memory after the database is open, so that a limit too low for the database is reported here.
        if config.store.memory_mlock {
            memory_lock::lock()?;
        }

        let ended_archive = archive::check_continuity(config);
        let core = assembly::core(config, replica, &opened.backend, authenticator, ended_archive);
        let is_first_run = core.raft().consensus().term() <= BOOTSTRAP_TERM;
        revisions::continue_above_earlier_histories(config, &core)?;
        let repair_files = RepairFiles::of(config);
        core.metrics.last_repair_time_seconds.set(repair_files.last_began());
        core.backend.record_size(opened.backend.generation().sizes());
        core.locks.machine.lock().writer().set_backend_size(opened.backend.size_in_use_bytes());
        if config.store.auto_reclaim {
            core.locks.machine.lock().writer().leave_quota_to_caller();
        }

        // Prepare the archive before the first entry is applied, so that the archiver misses no change.
        if opened.is_forced {
            archive::mark_as_forced(config, &core)?;
        }
        if let Some(destination) = self.checked.archive.take() {
            let origin = archive::read_origin(config);
            destination.attach(&core, &opened.backend, opened.snapshots.wal_directory.clone(), origin);
        }
        Ok(Recovered { core, opened, permit, is_first_run, repair_files, listening: self })
    }

    /// How the start reaches the other members, and what it tells them.
    fn network(&self) -> Network<'_> {
        let advertised = self.checked.config.advertised_client_urls(&self.urls.clients);
        let client_urls = if advertised.is_empty() { &self.urls.clients } else { &advertised };
        Network {
            dialer: &self.dialer,
            peer_ports: &self.peer_ports,
            opened: self.opened_at,
            wait_reason: &self.progress.wait_reason,
            client_urls: client_urls.iter().map(Url::to_string).collect(),
        }
    }
}

impl<'a> Recovered<'a> {
    /// Applies the committed entries that the database lacks, on this thread, and connects to the other members.
    pub fn connect(mut self) -> Result<Connected<'a>, StartError> {
        let Self { core, opened, is_first_run, listening, .. } = &mut self;
        let Listening { peer_ports, urls, secure, dialer, checked, .. } = listening;
        let config = &*checked.config;
        let resources = assembly::resources(config, core, &opened.backend, dialer)?;

        // As in etcd, the comparison happens before the log is applied. A member that has yet to confirm its keys makes
        // its own comparison, which does not cost its vote.
        if opened.is_restart && config.feature_gates.initial_corrupt_check && !integrity::is_unconfirmed(core) {
            compare_with_others(core, dialer)?;
        }

        // Build the bridge between raft and the other members. It has no connections yet.
        let snapshots = assembly::snapshots(config, &opened.backend, opened.history.clone(), dialer.clone())?;
        let log_folder = opened.snapshots.wal_directory.clone();
        let file_system = Arc::clone(&opened.snapshots.file_system);
        let resumption = opened.resumption.take();
        let bridge = PeerBridge::new(core, file_system, log_folder, config.verdict_flags(), snapshots, resumption);

        // If a later step fails, dropping `running` stops the threads that were started until then.
        let mut running = Running::new(core, resources, &bridge, urls.clone());
        let workers = worker_options(config, core, checked.shares.clients);
        let observed = (&*core, &opened.backend, &bridge);
        running.start_outlook(outlook::observer(config, observed, secure.clone(), &workers, opened.is_restart))?;

        core.set_peers(Arc::clone(&bridge) as Arc<dyn Peers>);
        run_until_applied(core, &opened.backend);
        let peer_config = assembly::peer_config(config, core, dialer, checked.shares.peers);
        let peer_ports = std::mem::take(peer_ports);
        bridge.connect(|| assembly::start_transport(peer_config, &bridge, peer_ports), &opened.initial_peers)?;

        let is_alone = core.raft().consensus().is_single_voter();
        if is_alone {
            single_voter::become_leader(core, &opened.backend, config, &urls.clients)?;
            if *is_first_run {
                // After a crash, only the record of this election tells the member that it has founded this cluster.
                opened.history.save_now(core);
            }
        }
        Ok(Connected { running, bridge, workers, is_alone, recovered: self })
    }
}

impl Connected<'_> {
    /// Starts the member's threads. They open the client ports when the member may serve.
    pub fn run(self) -> Result<Running, StartError> {
        // Local variables are dropped in reverse order, so the earliest phase comes first.
        let Listening { enrollment, startup_listener, urls, dialer, progress, checked, .. } = self.recovered.listening;
        let Recovered { opened, core, permit, is_first_run, repair_files, .. } = self.recovered;
        let Self { bridge, workers, is_alone, mut running, .. } = self;
        let config = &*checked.config;

        // Resume a compaction that the last stop interrupted.
        if opened.compaction_pending {
            core.backend.schedule_compaction();
        }

        // The backend thread owns the lock of the data directory, because it writes last.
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
        running.watch_memory(config)?;
        storage::load_values(&core.reader, &core.lifecycle);

        // Hand the ports, with the connections that have waited, to the connection threads. These serve the metrics
        // ports at once, and the client ports after `start_serving`.
        if progress.wait_reason.is_repair() {
            core.lifecycle.outages.begin(Outage::Starting, ClientTreatment::LookDead);
        }
        running.start_workers(&workers, startup_listener.close())?;
        let files = MemberFiles::real(config.member_paths());
        if let Permit::Recover(request) = permit {
            request.reply(&files, Census::default()).map_err(StartError::of)?;
        }
        let client_port = PendingClientPort { core: Arc::clone(&core), urls: urls.clone(), files };

        let mut serve: Box<dyn FnOnce() + Send> = Box::new(|| client_port.start_serving());
        if let Some(enrollment) = enrollment {
            let member = enrollment::Member { core: Arc::clone(&core), dialer: dialer.clone() };
            let handover = running.keep_enrollment(enrollment);
            // The thread takes the member unless that is stopping.
            serve = Box::new(move || drop(handover.send((member, serve))));
        }

        let housekeeping = Housekeeping {
            core: Arc::clone(&core),
            dialer,
            attributes: assembly::attributes(core.config.member_id, config, &urls.clients),
            initial_ticks: (config.cluster.initial_election_tick_advance, config.election_ticks()),
            misplaced_data: MisplacedDataCheck::new(&core, &bridge, opened.inquiry, is_first_run),
            repair_files,
            required_auth: checked.required_auth,
            has_recovered: matches!(permit, Permit::Recover(_)),
            bridge,
        };

        // The only voter serves clients at once, unless it must first listen on its peer port for members that are
        // missing from its member list, which would show that its data are outdated. In every other case the
        // housekeeping thread opens the client ports, after the member has caught up with the cluster, the member list
        // has its name and URLs, and no other member contradicts its data. With `--require-auth`, that thread first
        // enables authentication.
        let serve_later = if is_alone && !config.auth.is_required && housekeeping.misplaced_data.may_serve_at_once() {
            serve();
            None
        } else {
            Some(serve)
        };
        running.start_housekeeping(housekeeping, serve_later)?;
        Ok(running)
    }
}

fn warn_if_unreachable(config: &Config) {
    if let Some(url) = config.unheard_peer_url().filter(|_| config.cluster.is_initial_cluster_given) {
        tracing::warn!(
            for_why = false,
            advertised_peer_url = %url,
            "other members cannot connect, because this member listens only on loopback: add the advertised URL to \
             --listen-peer-urls, unless a proxy forwards it"
        );
    }
}

/// Compares a restarting member's data with the other members' before it joins them (feature gate
/// `InitialCorruptCheck`).
///
/// As in etcd, this covers only the data in the backend, because the log is not applied yet. Blocks until the other
/// members have answered or timed out.
fn compare_with_others(core: &Arc<Core>, dialer: &Dialer) -> Result<(), StartError> {
    let view = CoreView::new(core, dialer, core.config.request_timeout);
    let failed = |error: &dyn fmt::Display| StartError::new("checkInitialHashKV failed", error);
    blocking::wait_for(|| integrity::check_at_start(&view))
        .map_err(|error| failed(&error))?
        .map_err(|error| failed(&error))
}

//! Carries out the actions of [`kvorum_start::Start`] with real files, sockets and time, until the member may run or
//! must exit. Nothing is decided here.

use std::hash::{BuildHasher as _, RandomState};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Instant;

use kvorum_base::KVORUM_VERSION;
use kvorum_base::clock::{ExactTime, MemberTime};
use kvorum_base::ids::to_hex;
use kvorum_base::repeats::RepeatLimit;
use kvorum_cluster::bootstrap::{self, BootstrapPlan};
use kvorum_cluster::repair::{RepairNote, Stage};
use kvorum_config::Config;
use kvorum_disk::directory::{MemberPaths, aside};
use kvorum_disk::{MemberFiles, RealFileSystem, create_durable_directories};
use kvorum_member::integrity::unix_seconds;
use kvorum_member::recovery::Inquiry;
use kvorum_member::storage::FolderLock;
use kvorum_peer::StartupPort;
use kvorum_peer::questions::HttpPeers;
use kvorum_start::actions::{Exit, Permit};
use kvorum_start::changes::Change;
use kvorum_start::{Action, Event, Settings, Start, reading};
use kvorum_telemetry::progress::Tasks;

use crate::start::blocking::wait_for;
use crate::start::error::StartError;
use crate::start::folders::warn_of_folders;
use crate::start::inquiry::{self, Network, Planner};
use crate::start::last_error;
use crate::start::stored_data::{RealDatabase, StoredData};

/// What a member has when it may run.
pub struct Allowed {
    /// `None` if the data directory does not exist yet.
    pub lock: Option<FolderLock>,
    pub stored: StoredData,
    pub permit: Permit,
    pub settings: Settings,
    pub inquiry: Inquiry,
}

/// What [`kvorum_start`] needs to know of the configuration.
pub fn settings_of(config: &Config) -> Settings {
    let replay_rules = format!(
        "version={KVORUM_VERSION} shortest-lease={} max-learners={} lease-checkpoint-persist={}",
        config.lease_ttl_seconds_min(),
        config.cluster.max_learners,
        config.feature_gates.lease_checkpoint_persist,
    );
    Settings {
        flags: config.verdict_flags(),
        state: config.cluster.initial_cluster_state,
        waits_for_founders: config.cluster.wait_for_founders,
        awaits_admission: config.cluster.awaits_admission,
        configured_urls: last_error::configured_others(config).iter().map(ToString::to_string).collect(),
        client_urls: Vec::new(),
        learners_max: usize::try_from(config.cluster.max_learners).unwrap_or(0),
        election_timeout: config.cluster.election_timeout,
        syncs_log: !config.files.unsafe_no_fsync,
        replay_rules,
        nonce: RandomState::new().hash_one(Instant::now()),
    }
}

/// Blocks until the member may run. Fails if it must exit instead.
pub fn decide(config: &Config, network: &Network<'_>, tasks: &Tasks) -> Result<Allowed, StartError> {
    let mut host = Host::new(config, network, tasks);
    host.follow_data_directory()?;
    warn_of_folders(config);

    let settings = Settings { client_urls: network.client_urls.clone(), ..settings_of(config) };
    let (mut start, mut action) = Start::new(settings, host.now());

    // A restart needs no other member, and leaves their connections in the kernel's queue.
    while let Action::Read { with_contents } = action {
        let event = host.read(&start, with_contents)?;
        action = start.handle(host.now(), event);
    }
    let has_used_port = !matches!(action, Action::Run(_) | Action::Exit(_));
    let permit = match action {
        Action::Run(permit) => permit,
        Action::Exit(exit) => return Err(exit.into()),
        action => {
            let port = StartupPort::new(start.startup_disk());
            inquiry::while_serving(&port, network, async || host.run(&mut start, action, &port).await)??
        }
    };
    network.wait_reason.set(None);

    // The startup port would refuse raft messages, so it does not run during this check. New connections queue until
    // the transport starts.
    let mut archive = None;
    if let Permit::First { plan, is_cluster_running } = &permit {
        let peers = HttpPeers(network.dialer.clone());
        wait_for(async || bootstrap::check_admission(plan, &config.initial_cluster(), &peers).await)
            .map_err(|error| StartError::new("discovery failed", error))?
            .map_err(Exit::Flags)?;
        if matches!(plan, BootstrapPlan::New { .. }) && !is_cluster_running {
            archive = host.planner.into_unanswered_lookup();
        }
    }

    let settings = start.settings().clone();
    let inquiry = Inquiry {
        flags: settings.flags.clone(),
        calls_queued_since: network.calls_queued_since(has_used_port),
        listened: start.listened(),
        archive,
    };
    Ok(Allowed { lock: host.lock, stored: host.database.into_stored(), permit, settings, inquiry })
}

pub fn create_and_lock(data_dir: &Path) -> Result<FolderLock, StartError> {
    create_durable_directories(&RealFileSystem, data_dir).map_err(|error| StartError::new("data directory", error))?;
    FolderLock::take(data_dir).map_err(StartError::of)
}

struct Host<'a> {
    config: &'a Config,
    network: &'a Network<'a>,
    began: Instant,
    files: MemberFiles,
    lock: Option<FolderLock>,
    database: RealDatabase<'a>,
    planner: Planner,
    wait_log: WaitLog,
}

impl<'a> Host<'a> {
    fn new(config: &'a Config, network: &'a Network<'a>, tasks: &'a Tasks) -> Self {
        Self {
            config,
            network,
            began: Instant::now(),
            files: MemberFiles::real(config.member_paths()),
            lock: None,
            database: RealDatabase::new(config, tasks),
            planner: Planner::default(),
            wait_log: WaitLog::new(),
        }
    }

    /// Reading and changing files blocks the task, and with it the peer port. So the port never describes a disk that
    /// is being read again.
    async fn run(&mut self, start: &mut Start, mut action: Action, port: &StartupPort) -> Result<Permit, StartError> {
        loop {
            port.describe(start.startup_disk());
            if start.loss().is_some() {
                self.network.wait_reason.begin_repair();
            }

            let event = match action {
                Action::Read { with_contents } => self.read(start, with_contents)?,
                Action::Plan => Event::Planned(self.planner.plan(self.config, self.network).await?),
                Action::Ask(questions) => tokio::select! {
                    heard = inquiry::ask(self.network.dialer, port, &questions) => Event::Heard(heard.into()),
                    () = self.until_other_data_directory(), if start.awaits_volume() => Event::Done,
                },
                Action::Send(letter) => Event::Sent(inquiry::send(self.network.dialer, &letter).await),
                Action::Change(change) => self.change(start, &change)?,
                Action::Wait { pause, reason } => {
                    self.wait_log.record(reason.as_deref(), start.loss());
                    self.network.wait_reason.set(reason);
                    tokio::time::sleep(pause).await;
                    Event::Done
                }
                Action::Run(permit) => return Ok(permit),
                Action::Exit(exit) => return Err(exit.into()),
            };
            action = start.handle(self.now(), event);
        }
    }

    fn read(&mut self, start: &Start, with_contents: bool) -> Result<Event, StartError> {
        loop {
            self.follow_data_directory()?;
            let read = reading::read(&self.files, start.settings(), &mut self.database, with_contents, unix_seconds());
            // A volume that was mounted during the reading would give a mix of two disks.
            if self.holds_data_directory() {
                return Ok(Event::Read(Box::new(read.map_err(StartError::of)?)));
            }
        }
    }

    /// Locks the data directory if it exists, and again if another one has appeared at its path.
    fn follow_data_directory(&mut self) -> Result<(), StartError> {
        let data_dir = &self.config.files.data_dir;
        if !self.holds_data_directory() {
            self.lock = match std::fs::metadata(data_dir) {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                Ok(metadata) if metadata.is_dir() => Some(FolderLock::take(data_dir).map_err(StartError::of)?),
                // Creating the directory fails too, with an error that names the cause.
                _ => Some(create_and_lock(data_dir)?),
            };
        }
        Ok(())
    }

    async fn until_other_data_directory(&self) {
        while self.holds_data_directory() {
            tokio::time::sleep(self.config.cluster.heartbeat_interval).await;
        }
    }

    /// Whether the lock is that of the data directory, or neither exists.
    fn holds_data_directory(&self) -> bool {
        let data_dir = &self.config.files.data_dir;
        match &self.lock {
            Some(lock) => lock.is_of(data_dir),
            None => std::fs::metadata(data_dir).is_err_and(|error| error.kind() == ErrorKind::NotFound),
        }
    }

    fn change(&mut self, start: &Start, change: &Change) -> Result<Event, StartError> {
        let data_dir = &self.config.files.data_dir;
        if self.lock.is_none() {
            self.lock = Some(create_and_lock(data_dir)?);
        }
        change.make(&self.files).map_err(StartError::of)?;
        log_change(change, start.loss().unwrap_or_default(), &self.files.places);
        Ok(Event::Done)
    }

    fn now(&self) -> MemberTime {
        ExactTime::since_start(self.began.elapsed()).rounded_down()
    }
}

/// `loss` says what is wrong with the member's data.
fn log_change(change: &Change, loss: &str, places: &MemberPaths) {
    match change {
        Change::MoveDatabase(note) => tracing::warn!(
            for_why = false,
            error_without_repair = loss,
            path = %aside::folder(aside::parent(places), note.began_unix_seconds).display(),
            "repairing this member: moved its damaged database aside, and rebuilding it from the log"
        ),
        Change::SaveRepair(RepairNote { pending: Some(replacement), .. }) if replacement.stage == Stage::Removing => {
            tracing::warn!(
                for_why = false,
                error_without_repair = loss,
                old_member_id = %to_hex(replacement.old_id),
                new_member_id = %to_hex(replacement.new_id),
                "repairing this member: it replaces itself, and gets the data from the other members"
            );
        }
        Change::Resume(resumption) => tracing::warn!(
            newest_index = resumption.newest.index.0,
            "the disks of several members are older copies; the cluster continues with the newest of them. \
             Acknowledged writes may be lost, and their revisions are used again: restart all clients that watch or \
             cache keys"
        ),
        _ => {}
    }
}

/// Logs why the member waits: soon after the reason has changed, and from time to time while it stays the same.
struct WaitLog {
    logged: String,
    changes: RepeatLimit,
    repeats: RepeatLimit,
}

impl WaitLog {
    fn new() -> Self {
        Self { logged: String::new(), changes: RepeatLimit::per_minute(10), repeats: RepeatLimit::per_minute(1) }
    }

    fn record(&mut self, reason: Option<&str>, loss: Option<&str>) {
        let Some(reason) = reason else { return };
        let limit = if reason == self.logged { &self.repeats } else { &self.changes };
        limit.report(|_| {
            tracing::warn!(
                for_why = false,
                reason,
                error_without_repair = loss,
                "this member waits, and serves nothing"
            );
            reason.clone_into(&mut self.logged);
        });
    }
}

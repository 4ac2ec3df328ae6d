//! The settings of a member, and the values that follow from them. Nothing here parses or checks.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum_base::urls::Url;
use kvorum_cluster::bootstrap::InitialCluster;
use kvorum_cluster::verdict::{Exposure, Flags, Intent};
use kvorum_disk::directory::MemberPaths;
use kvorum_net::tls::TlsOptions;
use kvorum_replica::request_timeout;
use kvorum_telemetry::audit::AuditConfig;
use kvorum_telemetry::log::LogConfig;

use super::{
    ArchiveConfig, AutoCompaction, ClusterState, ConnectionLimits, CopyLimits, DiscoveryConfig, FeatureGates,
    Misconfiguration, ProposalLimits, TracesConfig,
};

/// All settings of a member. The values are effective ones: "0 means the default" is already resolved.
/// `Config::default()` is what etcd uses without flags. A program that embeds a member changes fields and then calls
/// [`Config::validate`].
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    pub name: String,
    pub files: FilesConfig,
    pub listen: ListenConfig,
    pub cluster: ClusterConfig,
    pub discovery: DiscoveryConfig,
    pub store: StoreConfig,
    pub auth: AuthConfig,
    pub requests: RequestsConfig,
    /// `None`: calls are not traced.
    pub traces: Option<TracesConfig>,
    pub feature_gates: FeatureGates,
    pub log: LogConfig,
    pub audit: Option<AuditConfig>,
    pub archive: Option<ArchiveConfig>,
    /// The part of [`Config::misconfigurations`] that only the flags, variables and file have shown.
    pub misconfigured_input: Vec<Misconfiguration>,
}

/// Where a member keeps its data, and how many files it keeps.
#[derive(Clone, Debug, PartialEq)]
pub struct FilesConfig {
    /// The data directory; `${name}.etcd` by default.
    pub data_dir: PathBuf,
    /// Separate directory for the write-ahead log; `None`: under `data_dir`.
    pub wal_dir: Option<PathBuf>,
    pub snapshot_count: u64,
    pub snapshot_catchup_entries: u64,
    /// Number of log files to keep; 0: all.
    pub max_wals: u64,
    /// Number of snapshot files to keep; 0: all.
    pub max_snapshots: u64,
    /// Size at which a segment of the write-ahead log is full and a new one is started.
    pub wal_segment_bytes: u64,
    pub unsafe_no_fsync: bool,
    /// Defragment the database at start if that frees at least this many megabytes; 0: never.
    pub bootstrap_defrag_threshold_megabytes: u64,
}

/// Listening ports, advertised URLs, and TLS.
#[derive(Clone, Debug, PartialEq)]
pub struct ListenConfig {
    /// URLs on which this member accepts connections of other members.
    pub listen_peer_urls: Vec<Url>,
    /// With port 0 the system chooses a free port.
    pub listen_client_urls: Vec<Url>,
    /// Ports for plain HTTP. If there are any, `listen_client_urls` only accept gRPC.
    pub listen_client_http_urls: Vec<Url>,
    /// Additional ports that only serve metrics and health checks.
    pub listen_metrics_urls: Vec<Url>,
    /// The metrics include the durations of gRPC calls.
    pub extensive_metrics: bool,
    pub initial_advertise_peer_urls: Vec<Url>,
    pub advertise_client_urls: Vec<Url>,
    /// TLS for https URLs of clients and metrics.
    pub client_tls: TlsOptions,
    /// TLS for https URLs between members, and for connections to other members.
    pub peer_tls: TlsOptions,
    /// Generate a certificate if `client_tls` has none.
    pub client_auto_tls: bool,
    pub peer_auto_tls: bool,
    /// How long generated certificates are valid.
    pub self_signed_cert_validity_years: u64,
    /// `--certs-dir`. If the folder has a keyring, the member issues its own certificates.
    pub certs_dir: Option<PathBuf>,
    pub certificate_lifetime: Duration,
    pub socket_reuse_port: bool,
    pub socket_reuse_address: bool,
}

/// How the member finds and works with the other members.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterConfig {
    /// `name=url,...` as configured; [`Config::initial_cluster`] parses it.
    pub initial_cluster: String,
    /// Whether `--initial-cluster` has a value other than its default.
    pub is_initial_cluster_given: bool,
    pub initial_cluster_state: ClusterState,
    /// Found a cluster only when every member of `initial_cluster` has answered that it has no data.
    pub wait_for_founders: bool,
    /// `--wait-for-founders` is given as true, as by `kvorumctl member start`. A founder whose cluster exists then
    /// waits until it was added or replaced there, instead of exiting.
    pub awaits_admission: bool,
    /// A member whose data are damaged, missing or an older copy replaces itself.
    pub auto_repair: bool,
    /// The member hands the leadership on whenever a member without this setting can take it.
    pub avoid_leadership: bool,
    pub initial_cluster_token: String,
    /// Turn this member into a cluster of its own, with its data. Data that only the other members had is lost, and
    /// they must not rejoin.
    pub force_new_cluster: bool,
    pub strict_reconfig_check: bool,
    /// Largest number of learners in the cluster. As in etcd, a member does not start if there are more, or if this is
    /// negative.
    pub max_learners: i64,
    /// The time between two heartbeats of the leader, and the duration of one raft tick.
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub initial_election_tick_advance: bool,
    pub pre_vote: bool,
    /// Timeouts of connections between members; at least 5 seconds.
    pub raft_read_timeout: Duration,
    pub raft_write_timeout: Duration,
    /// Interval at which all data is compared with the other members; zero: never.
    pub corrupt_check_time: Duration,
    /// Interval at which the members' compaction hashes are compared.
    pub compact_hash_check_time: Duration,
    /// Interval of checks whether a running downgrade is complete; zero: never.
    pub downgrade_check_time: Duration,
}

/// Limits of the store, and when it compacts and commits.
#[derive(Clone, Debug, PartialEq)]
pub struct StoreConfig {
    /// `None`: no limit.
    pub quota_backend_bytes: Option<u64>,
    /// The number that is reported as the quota if there is no quota: the negative value of `--quota-backend-bytes`.
    #[doc(hidden)]
    pub no_quota_value: i64,
    /// The memory that the whole process may use; `None`: what its cgroup and its machine allow.
    pub memory_limit_bytes: Option<u64>,
    /// Memory for current values; others are read from the backend. 0 keeps none in memory.
    pub value_budget_bytes: u64,
    pub auto_compaction: AutoCompaction,
    /// Whether the member compacts and defragments by itself when it runs short of space or memory.
    pub auto_reclaim: bool,
    pub compaction_batch_limit: u64,
    pub compaction_sleep_interval: Duration,
    pub backend_batch_interval: Duration,
    pub backend_batch_limit: u64,
    /// Time between two scrubs of the database; zero: never.
    pub scrub_interval: Duration,
    /// Lock all memory of the process.
    pub memory_mlock: bool,
    /// Time between two checkpoints of a lease. As in etcd, there is no flag for it.
    pub lease_checkpoint_interval: Duration,
}

impl StoreConfig {
    pub fn has_auto_compaction(&self) -> bool {
        self.auto_compaction != AutoCompaction::Off
    }

    /// The quota as `Status`, the metrics and the log show it.
    pub fn reported_quota(&self) -> i64 {
        self.quota_backend_bytes.map_or(self.no_quota_value, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX))
    }
}

/// Token and password settings.
#[derive(Clone, Debug, PartialEq)]
pub struct AuthConfig {
    /// Type of token with its options; checked when the member starts.
    pub auth_token: String,
    pub auth_token_ttl_seconds: u64,
    /// The value of `--bcrypt-cost`. An invalid cost is replaced when the member starts.
    pub bcrypt_cost: u64,
    /// `--require-auth`.
    pub is_required: bool,
    pub root_password_file: Option<PathBuf>,
    /// `ETCD_ROOT_PASSWORD` in the container image. The file has precedence.
    pub root_password: Option<Password>,
}

/// A password, which `Debug` does not show.
#[derive(Clone, PartialEq)]
pub struct Password(pub String);

impl std::fmt::Debug for Password {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("***")
    }
}

/// Limits for client requests, and settings of client connections.
#[derive(Clone, Debug, PartialEq)]
pub struct RequestsConfig {
    pub max_txn_ops: u64,
    pub max_request_bytes: u64,
    pub max_concurrent_streams: u32,
    /// The three keepalive settings are as configured; 0 means grpc-go's default.
    pub grpc_keepalive_min_time: Duration,
    pub grpc_keepalive_interval: Duration,
    pub grpc_keepalive_timeout: Duration,
    pub watch_progress_notify_interval: Duration,
    pub warning_apply_duration: Duration,
    pub warning_unary_request_duration: Duration,
    pub enable_grpc_gateway: bool,
    /// Serve the web page at `/console`.
    pub console: bool,
    /// Any client may request profiles of this process.
    pub enable_pprof: bool,
    /// 0: one thread per core. A small memory limit lowers either number.
    pub connection_threads: usize,
    /// Origins whose web pages may make requests, besides the member's own; `*`: all.
    pub cors: Vec<String>,
    /// Host names that requests to the HTTP pages may use without TLS; empty or `*`: all.
    pub host_whitelist: Vec<String>,
    /// There is no flag for these limits.
    pub connection_limits: ConnectionLimits,
    /// There is no flag for these limits.
    pub proposal_limits: ProposalLimits,
    pub copy_limits: CopyLimits,
}

impl RequestsConfig {
    /// Whether the web console is served. The console needs the JSON gateway, which it calls.
    pub fn has_console(&self) -> bool {
        self.console && self.enable_grpc_gateway
    }
}

impl Config {
    /// Makes the data and log directories absolute paths, because a program that embeds a member may change its working
    /// directory.
    #[must_use]
    pub fn with_absolute_folders(mut self) -> Self {
        for folder in std::iter::once(&mut self.files.data_dir).chain(&mut self.files.wal_dir) {
            if let Ok(absolute) = std::path::absolute(&folder) {
                *folder = absolute;
            }
        }
        self
    }

    /// The settings that matter at a member's first start.
    pub fn initial_cluster(&self) -> InitialCluster {
        // With a discovery service, the initial cluster is this member alone until the service has listed the others.
        let service = Some(&self.discovery.service).filter(|service| !service.endpoints.is_empty());
        InitialCluster {
            name: self.name.clone(),
            data_dir: self.files.data_dir.clone(),
            state: self.cluster.initial_cluster_state,
            members: service.map_or_else(|| self.cluster.initial_cluster.clone(), |_| self.named_urls()),
            token: service.map_or(&self.cluster.initial_cluster_token, |service| &service.token).clone(),
            advertised_peer_urls: self.listen.initial_advertise_peer_urls.clone(),
            max_learners: self.cluster.max_learners,
            request_timeout: self.request_timeout(),
        }
    }

    /// An advertised peer URL with an IP address at which no connection can arrive, because the member listens only on
    /// loopback.
    pub fn unheard_peer_url(&self) -> Option<&Url> {
        let is_public = |url: &&Url| {
            !is_on_loopback(url) && url.host().parse().is_ok_and(|address: IpAddr| !address.is_unspecified())
        };
        let is_deaf = self.listen.listen_peer_urls.iter().all(is_on_loopback);
        self.listen.initial_advertise_peer_urls.iter().filter(|_| is_deaf).find(is_public)
    }

    /// The settings that the verdict of a start depends on: whether the member serves, founds a cluster, joins one or
    /// waits. `intent` is left at its default; the caller derives it from [`Self::initial_cluster`].
    pub fn verdict_flags(&self) -> Flags {
        let ListenConfig { initial_advertise_peer_urls: advertised, listen_peer_urls: listened, .. } = &self.listen;
        let peer_urls: BTreeSet<String> = advertised.iter().chain(listened).map(ToString::to_string).collect();

        // Other machines can neither call an advertised 0.0.0.0, nor reach a port that listens on loopback.
        let is_unspecified = |url: &Url| url.host().parse().is_ok_and(|address: IpAddr| address.is_unspecified());
        let is_local = listened.iter().all(is_on_loopback)
            || advertised.iter().all(|url| is_on_loopback(url) || is_unspecified(url));
        let exposure = match (is_local, self.cluster.is_initial_cluster_given) {
            (true, false) => Exposure::Private,
            (true, true) => Exposure::Loopback,
            (false, _) => Exposure::Network,
        };
        Flags {
            name: self.name.clone(),
            data_dir: self.files.data_dir.clone(),
            peer_urls: peer_urls.into_iter().collect(),
            exposure,
            intent: Intent::default(),
            is_forced: self.cluster.force_new_cluster,
            repairs_itself: self.cluster.auto_repair,
            abandoned_timeline: self.archive.as_ref().map_or(0, |archive| archive.abandoned_timeline),
        }
    }

    /// This member alone, in the form of `--initial-cluster`.
    pub fn named_urls(&self) -> String {
        let urls = self.listen.initial_advertise_peer_urls.iter();
        urls.map(|url| format!("{}={url}", self.name)).collect::<Vec<_>>().join(",")
    }

    /// Returns this configuration with changed settings, for example
    /// `Config::default().with(|config| config.requests.max_txn_ops = 1000)`.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut Config)) -> Config {
        change(&mut self);
        self
    }

    /// The address from which this member connects to other members if the feature gate SetMemberLocalAddr is on: the
    /// first IP address in the advertised peer URLs that is neither loopback nor unspecified.
    pub fn local_peer_address(&self) -> Option<IpAddr> {
        let urls = self.listen.initial_advertise_peer_urls.iter().filter(|_| self.feature_gates.set_member_local_addr);
        let addresses = urls.filter_map(|url| url.host().parse::<IpAddr>().ok());
        addresses
            .map(|address| address.to_canonical())
            .find(|address| !address.is_loopback() && !address.is_unspecified())
    }

    /// How long a request may take before it times out.
    pub fn request_timeout(&self) -> Duration {
        request_timeout(self.cluster.election_timeout)
    }

    /// The client URLs to advertise. Port 0 is replaced by the port that the matching socket listens on.
    pub fn advertised_client_urls(&self, listening: &[Url]) -> Vec<Url> {
        let bound = |index: usize| listening.get(index).or(listening.first()).and_then(Url::port);
        self.listen
            .advertise_client_urls
            .iter()
            .enumerate()
            .map(|(index, url)| match (url.port(), bound(index)) {
                (Some(0), Some(port)) if url.socket_path().is_none() => url.with_port(port),
                _ => url.clone(),
            })
            .collect()
    }

    /// `<data-dir>/member`, where etcd keeps all its data.
    pub fn member_dir(&self) -> PathBuf {
        self.files.data_dir.join("member")
    }

    /// The directory for snapshot files and temporary copies of the database.
    pub fn snapshot_dir(&self) -> PathBuf {
        self.member_dir().join("snap")
    }

    /// The locations of all files of the member.
    pub fn member_paths(&self) -> MemberPaths {
        MemberPaths { member: self.member_dir(), wal: self.effective_wal_dir() }
    }

    /// The directory of the write-ahead log.
    pub fn effective_wal_dir(&self) -> PathBuf {
        self.files.wal_dir.as_deref().map_or_else(|| self.member_dir().join("wal"), Path::to_path_buf)
    }

    /// Number of ticks without a leader before an election starts.
    pub fn election_ticks(&self) -> u64 {
        let heartbeat = self.cluster.heartbeat_interval.as_millis().max(1);
        u64::try_from(self.cluster.election_timeout.as_millis() / heartbeat).unwrap_or(u64::MAX)
    }

    /// The shortest TTL of a lease. As in etcd, it is 1.5 election timeouts.
    pub fn lease_ttl_seconds_min(&self) -> i64 {
        let milliseconds = u128::from(self.election_ticks()) * 3 / 2 * self.cluster.heartbeat_interval.as_millis();
        i64::try_from(milliseconds.div_ceil(1_000)).unwrap_or(i64::MAX)
    }
}

fn is_on_loopback(url: &Url) -> bool {
    let is_address = url.host().parse().is_ok_and(|address: IpAddr| address.to_canonical().is_loopback());
    is_address || url.host() == "localhost" || url.socket_path().is_some()
}

//! The configuration of a member, read from the command line and `ETCD_*` variables, or from a file. Flags, defaults,
//! checks and messages are those of etcd 3.7.1.
//!
//! This crate starts nothing and changes nothing. It reads only the file of `--config-file`, the machine's address and
//! memory if a default depends on them, and what the machine permits if a setting of an older etcd does.

mod archive;
mod arguments;
mod default_host;
mod describe;
mod discovery;
mod file;
mod flags;
mod gates;
mod help;
mod leftovers;
pub mod limits;
mod logging;
#[doc(hidden)]
pub mod machine;
pub mod memory;
mod notices;
mod old_names;
mod tls;
mod yaml;

use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use crate::limits::{BufferLimits, ConnectionLimits, CopyLimits, ProposalLimits};
pub use archive::ArchiveConfig;
pub use arguments::{is_variable, without_secrets};
pub use discovery::{DiscoveryConfig, DiscoveryService, DiscoveryTls};
pub use gates::FeatureGates;
pub use help::{USAGE, flags_text, manual_page, version_text};
pub use tls::is_secure;

use kvorum_disk::directory::MemberPaths;
use kvorum_node::lease_timers::CHECKPOINT_INTERVAL_MILLISECONDS;

use arguments::Values;
use kvorum_base::golang::{self, quote};
use kvorum_base::urls::{self, Scheme, Url};
pub use kvorum_cluster::bootstrap::ClusterState;
use kvorum_cluster::bootstrap::InitialCluster;
use kvorum_net::tls::TlsOptions;
use kvorum_peer::{READ_TIMEOUT_MIN, WRITE_TIMEOUT_MIN};
pub use kvorum_replica::auto_compaction::AutoCompaction;
use kvorum_replica::request_timeout_milliseconds;
use kvorum_telemetry::audit::AuditConfig;
use kvorum_telemetry::log::{Level, LogConfig, Value as LogValue};
pub use kvorum_telemetry::traces::TracesConfig;

/// The longest election timeout that etcd accepts.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(50_000);
const DEFAULT_NAME: &str = "default";
const DEFAULT_INITIAL_CLUSTER: &str = "default=http://localhost:2380";
const DEFAULT_SNAPSHOT_COUNT: u64 = 10_000;
const DEFAULT_CATCHUP_ENTRIES: u64 = 5_000;
const DEFAULT_QUOTA_BYTES: u64 = 2 * 1024 * 1024 * 1024;
const WATCH_PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Largest configuration file. Anything larger is another file, such as a snapshot.
const FILE_BYTES_MAX: u64 = 4 << 20;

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
    pub socket_reuse_port: bool,
    pub socket_reuse_address: bool,
}

/// How the member finds and works with the other members.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterConfig {
    /// `name=url,...` as configured; [`Config::initial_cluster`] parses it.
    pub initial_cluster: String,
    pub initial_cluster_state: ClusterState,
    pub initial_cluster_token: String,
    /// Turn this member into a cluster of its own, with its data. Data that only the other members had is lost, and
    /// they must not rejoin.
    pub force_new_cluster: bool,
    pub strict_reconfig_check: bool,
    /// Largest number of learners in the cluster. As in etcd, a member does not start if there are more, or if this is
    /// negative.
    pub max_learners: i64,
    /// Also the duration of one raft tick.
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
    /// What is reported in place of a quota if there is none: the negative value of the flag.
    #[doc(hidden)]
    pub no_quota_value: i64,
    /// Memory for current values; others are read from the backend. 0 keeps none in memory.
    pub value_budget_bytes: u64,
    pub auto_compaction: AutoCompaction,
    pub compaction_batch_limit: u64,
    pub compaction_sleep_interval: Duration,
    pub backend_batch_interval: Duration,
    pub backend_batch_limit: u64,
    /// Lock all memory of the process.
    pub memory_mlock: bool,
    /// Time between two checkpoints of a lease. As in etcd, there is no flag for it.
    pub lease_checkpoint_interval: Duration,
}

impl StoreConfig {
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
    /// As configured; an invalid cost is replaced when the member starts.
    pub bcrypt_cost: u64,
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
    /// 0: one thread per core.
    pub connection_threads: usize,
    /// Origins whose web pages may read the HTTP pages; empty or `*`: all.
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
    /// The console calls the JSON gateway.
    pub fn has_console(&self) -> bool {
        self.console && self.enable_grpc_gateway
    }
}

/// The action that a command line requests.
#[derive(Clone, Debug)]
pub enum Command {
    /// Start a member, after logging the notices.
    Serve { config: Box<Config>, notices: Vec<Notice> },
    /// Print [`version_text`].
    Version,
    /// Print [`USAGE`] on standard error and [`flags_text`] on standard output, as etcd does.
    Help,
}

/// A message to log once logging is set up.
#[derive(Clone, Debug, PartialEq)]
pub struct Notice {
    pub level: Level,
    pub message: String,
    pub fields: Vec<(&'static str, LogValue)>,
}

impl Notice {
    pub fn new(level: Level, message: &str, fields: Vec<(&'static str, LogValue)>) -> Notice {
        Notice { level, message: message.to_owned(), fields }
    }
}

/// Why a command line was rejected.
#[derive(Clone, Debug)]
pub enum Failure {
    /// A flag could not be parsed: print message and usage on standard error, exit with code 2.
    Usage { message: String },
    /// Invalid settings: log "failed to verify flags", exit with code 1.
    Refused { message: String, notices: Vec<Notice>, log: LogConfig },
    /// A flag conflicts with an environment variable: log a fatal error, exit with code 1.
    Fatal { message: String, fields: Vec<(&'static str, LogValue)>, notices: Vec<Notice> },
}

impl Failure {
    pub fn refused(message: String, notices: Vec<Notice>) -> Failure {
        Failure::Refused { message, notices, log: LogConfig::default() }
    }
}

/// Why a configuration is invalid. `Display` is etcd's message if etcd has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

fn error<T>(message: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError(message.into()))
}

/// Parses a command line (without the program name) and the environment.
pub fn parse(arguments: &[String], environment: &[(String, String)]) -> Result<Command, Failure> {
    let mut values = Values::defaults();
    match values.read_arguments(arguments) {
        Ok(()) => {}
        Err(None) => return Ok(Command::Help),
        Err(Some(message)) => return Err(Failure::Usage { message }),
    }
    let mut notices = Vec::new();
    if let Some(stray) = &values.stray {
        return Err(Failure::refused(format!("{} is not a valid flag", quote(stray)), notices));
    }
    if values.bool("version") {
        return Ok(Command::Version);
    }
    let variable = environment.iter().find(|(name, _)| name == "ETCD_CONFIG_FILE").map(|(_, value)| value.clone());
    let config_file = Some(values.text("config-file")).filter(|path| !path.is_empty()).or(variable);
    if let Some(path) = config_file.filter(|path| !path.is_empty()) {
        return parse_file(&path, notices);
    }
    let mut environment = environment.to_vec();
    environment.retain(|(name, value)| {
        let special = name == "ETCD_VERSION";
        if special && !value.is_empty() {
            let fields = vec![("key", LogValue::text(name)), ("value", LogValue::text(value))];
            notices.push(Notice::new(Level::Warn, "cannot set special environment variable", fields));
        }
        !special
    });
    values.read_environment(&environment, &mut notices)?;
    finish(values, &file::FileOnlySettings::default(), notices)
}

/// Reads all settings from a configuration file.
fn parse_file(path: &str, notices: Vec<Notice>) -> Result<Command, Failure> {
    let mut bytes = Vec::new();
    match std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(length) if length as u64 > FILE_BYTES_MAX => {
            let message = format!("{path}: larger than {FILE_BYTES_MAX} bytes, so it is no configuration file");
            Err(Failure::refused(message, notices))
        }
        Ok(_) => parse_text(path, bytes, notices),
        Err(error) => Err(Failure::refused(format!("{path}: {error}"), notices)),
    }
}

/// Parses the content of a configuration file; `path` is only used in messages.
pub fn parse_text(path: &str, text: impl AsRef<[u8]>, mut notices: Vec<Notice>) -> Result<Command, Failure> {
    let mut values = Values::defaults();
    let extras = match file::read(text.as_ref(), &mut values, &mut notices) {
        Ok(extras) => extras,
        Err(reason) => return Err(Failure::refused(format!("{path}: {reason}"), notices)),
    };
    notices.push(Notice::new(
        Level::Info,
        "loaded server configuration, other configuration command line flags and environment variables will be ignored \
         if provided",
        vec![("path", LogValue::text(path))],
    ));
    finish(values, &extras, notices)
}

fn finish(mut values: Values, extras: &file::FileOnlySettings, mut notices: Vec<Notice>) -> Result<Command, Failure> {
    notices.extend(notices::deprecations(&values));
    notices.extend(leftovers::apply(&mut values, extras));
    let mut log = LogConfig::default();
    let checked = logging::config(&values).and_then(|configured| {
        log = configured;
        Config::from_values(&values, extras, log.clone())
    });
    match checked {
        Ok(mut config) => {
            notices.extend(config.advertise_default_host(&values.text("initial-cluster"), default_host::find));
            notices.extend(config.notices(&values));
            notices.extend(logging::notices(&values, &config.log));
            notices.extend(archive::notice(&values));
            Ok(Command::Serve { config: Box::new(config), notices })
        }
        Err(failure) => Err(Failure::Refused { message: failure.0, notices, log }),
    }
}

/// A duration for which 0 and negative values mean the same.
fn duration(values: &Values, name: &str, otherwise: Duration) -> Duration {
    u64::try_from(values.signed(name)).ok().filter(|value| *value > 0).map_or(otherwise, Duration::from_nanos)
}

/// A time to wait for which 0 is replaced by `zero_means`. A negative one is over at once.
fn delay(values: &Values, name: &str, zero_means: Duration) -> Duration {
    if values.signed(name) < 0 { Duration::ZERO } else { duration(values, name, zero_means) }
}

/// A duration that is raised to a minimum, as in etcd.
fn at_least(values: &Values, name: &str, minimum: Duration) -> Duration {
    Duration::from_nanos(u64::try_from(values.signed(name)).unwrap_or(0)).max(minimum)
}

/// A count for which 0 and negative values have meanings of their own.
fn count(values: &Values, name: &str, zero_means: u64, negative_means: u64) -> u64 {
    u64::try_from(values.signed(name)).map_or(negative_means, |count| nonzero_or(count, zero_means))
}

/// Parses the retention as etcd does. A plain number means hours in periodic mode and revisions in revision mode.
/// Anything else is a duration; in revision mode its nanoseconds count as revisions.
fn auto_compaction(mode: &str, retention: &str) -> Result<AutoCompaction, ConfigError> {
    let is_periodic = match mode {
        "periodic" => true,
        "revision" => false,
        "" => return error("undefined auto-compaction-mode"),
        other => return error(format!("unknown auto-compaction-mode {}", quote(other))),
    };
    let retention = if retention.is_empty() { "0" } else { retention };
    let parsed = match retention.parse::<i64>() {
        Ok(hours) if is_periodic && hours >= 0 => hours.saturating_mul(3_600_000_000_000),
        Ok(revisions) if revisions >= 0 => revisions,
        _ => match golang::parse_duration(retention) {
            Ok(nanoseconds) => nanoseconds,
            Err(reason) => return error(format!("error parsing CompactionRetention: {reason}")),
        },
    };
    match parsed {
        0 => Ok(AutoCompaction::Off),
        number if number > 0 && is_periodic => {
            Ok(AutoCompaction::Periodic(Duration::from_nanos(number.unsigned_abs())))
        }
        number if number > 0 => Ok(AutoCompaction::Revision(number)),
        _ => error(format!("--auto-compaction-retention {} is negative; 0 turns it off", quote(retention))),
    }
}

/// Refuses values that etcd refuses, too.
fn refuse_unsupported(values: &Values) -> Result<(), ConfigError> {
    if values.text("discovery-fallback") == "proxy" {
        return error(r#"v2 proxy is deprecated, and --discovery-fallback can't be configured as "proxy""#);
    }
    let negative = |name| {
        let nanoseconds = Some(values.signed(name)).filter(|nanoseconds| *nanoseconds < 0)?;
        Some(format!("-{}", golang::duration_text(Duration::from_nanos(nanoseconds.unsigned_abs()))))
    };
    if values.signed("compact-hash-check-time") <= 0 {
        let given = negative("compact-hash-check-time").unwrap_or_else(|| "0s".to_owned());
        return error(format!("--compact-hash-check-time must be >0 (set to {given})"));
    }
    if let Some(given) = negative("corrupt-check-time") {
        return error(format!("--corrupt-check-time must not be negative (set to {given}); 0 turns the check off"));
    }
    Ok(())
}

impl Default for Config {
    fn default() -> Config {
        Config::from_values(&Values::defaults(), &file::FileOnlySettings::default(), LogConfig::default())
            .expect("the defaults are valid; a test checks them")
    }
}

impl Config {
    fn from_values(values: &Values, extras: &file::FileOnlySettings, log: LogConfig) -> Result<Config, ConfigError> {
        let seconds = Duration::from_secs;
        let milliseconds = Duration::from_millis;
        let name = values.text("name");
        let data_dir = match values.text("data-dir") {
            given if given.is_empty() => format!("{name}.etcd"),
            given => given,
        };
        let wal_dir = values.text("wal-dir");
        let initial_advertise_peer_urls = values.urls("initial-advertise-peer-urls");
        let mut initial_cluster = values.text("initial-cluster");
        let finds_members = ["discovery-srv", "discovery-srv-name"].iter().any(|flag| !values.text(flag).is_empty())
            || !values.texts("discovery-endpoints").is_empty();
        if finds_members && !values.is_given("initial-cluster") {
            initial_cluster.clear();
        }
        // If only the name was changed, the initial cluster gets that name, with the advertised URLs.
        if name != DEFAULT_NAME && initial_cluster == DEFAULT_INITIAL_CLUSTER {
            let member = if name.is_empty() { DEFAULT_NAME } else { &name };
            let members: Vec<String> =
                initial_advertise_peer_urls.iter().map(|url| format!("{member}={url}")).collect();
            initial_cluster = members.join(",");
        }
        // etcd clears the default here, so that `validate` reports the missing flag.
        let advertises = values.is_given("advertise-client-urls") || !values.is_given("listen-client-urls");
        let quota = match values.signed("quota-backend-bytes") {
            0 => Some(DEFAULT_QUOTA_BYTES),
            negative if negative < 0 => None,
            bytes => Some(bytes.unsigned_abs()),
        };
        let mut client_tls = tls::options(values, "")?;
        extras.apply(&mut client_tls);
        let discovery = DiscoveryConfig::from_values(values, extras.discovery.clone());
        let mut config = Config {
            files: FilesConfig {
                data_dir: PathBuf::from(data_dir),
                wal_dir: (!wal_dir.is_empty()).then(|| PathBuf::from(wal_dir)),
                snapshot_count: nonzero_or(values.unsigned("snapshot-count"), DEFAULT_SNAPSHOT_COUNT),
                snapshot_catchup_entries: nonzero_or(
                    values.unsigned("snapshot-catchup-entries"),
                    DEFAULT_CATCHUP_ENTRIES,
                ),
                max_wals: values.unsigned("max-wals"),
                max_snapshots: values.unsigned("max-snapshots"),
                wal_segment_bytes: values.unsigned("wal-segment-bytes"),
                unsafe_no_fsync: values.bool("unsafe-no-fsync"),
                bootstrap_defrag_threshold_megabytes: values.unsigned("bootstrap-defrag-threshold-megabytes"),
            },
            listen: ListenConfig {
                listen_peer_urls: values.urls("listen-peer-urls"),
                listen_client_urls: values.urls("listen-client-urls"),
                listen_client_http_urls: values.urls("listen-client-http-urls"),
                listen_metrics_urls: values.urls("listen-metrics-urls"),
                extensive_metrics: values.text("metrics") == "extensive",
                initial_advertise_peer_urls,
                advertise_client_urls: if advertises { values.urls("advertise-client-urls") } else { Vec::new() },
                client_tls,
                peer_tls: tls::options(values, "peer-")?,
                client_auto_tls: values.bool("auto-tls"),
                peer_auto_tls: values.bool("peer-auto-tls"),
                self_signed_cert_validity_years: values.unsigned("self-signed-cert-validity"),
                socket_reuse_port: values.bool("socket-reuse-port"),
                socket_reuse_address: values.bool("socket-reuse-address"),
            },
            cluster: ClusterConfig {
                initial_cluster,
                initial_cluster_state: match values.text("initial-cluster-state").as_str() {
                    "existing" => ClusterState::Existing,
                    _ => ClusterState::New,
                },
                initial_cluster_token: values.text("initial-cluster-token"),
                force_new_cluster: values.bool("force-new-cluster"),
                strict_reconfig_check: values.bool("strict-reconfig-check"),
                max_learners: values.signed("max-learners"),
                heartbeat_interval: milliseconds(values.unsigned("heartbeat-interval")),
                election_timeout: milliseconds(values.unsigned("election-timeout")),
                initial_election_tick_advance: values.bool("initial-election-tick-advance"),
                pre_vote: values.bool("pre-vote"),
                raft_read_timeout: at_least(values, "raft-read-timeout", READ_TIMEOUT_MIN),
                raft_write_timeout: at_least(values, "raft-write-timeout", WRITE_TIMEOUT_MIN),
                corrupt_check_time: duration(values, "corrupt-check-time", Duration::ZERO),
                compact_hash_check_time: duration(values, "compact-hash-check-time", Duration::ZERO),
                downgrade_check_time: match values.signed("downgrade-check-time") {
                    // etcd checks without a pause then.
                    ..0 => milliseconds(values.unsigned("heartbeat-interval")),
                    _ => duration(values, "downgrade-check-time", Duration::ZERO),
                },
            },
            discovery,
            store: StoreConfig {
                quota_backend_bytes: quota,
                no_quota_value: values.signed("quota-backend-bytes").min(-1),
                value_budget_bytes: match values.is_given("value-budget-bytes") {
                    true => values.unsigned("value-budget-bytes"),
                    false => crate::memory::default_value_budget_bytes(),
                },
                auto_compaction: AutoCompaction::Off,
                compaction_batch_limit: count(values, "compaction-batch-limit", 1000, 1000),
                compaction_sleep_interval: delay(values, "compaction-sleep-interval", milliseconds(10)),
                backend_batch_interval: delay(values, "backend-batch-interval", limits::DEFAULT_BACKEND_BATCH_INTERVAL)
                    .max(milliseconds(1)),
                backend_batch_limit: count(values, "backend-batch-limit", 10_000, 1),
                memory_mlock: values.bool("memory-mlock"),
                lease_checkpoint_interval: Duration::from_millis(CHECKPOINT_INTERVAL_MILLISECONDS),
            },
            auth: AuthConfig {
                auth_token: values.text("auth-token"),
                auth_token_ttl_seconds: values.unsigned("auth-token-ttl"),
                bcrypt_cost: values.unsigned("bcrypt-cost"),
            },
            requests: RequestsConfig {
                max_txn_ops: values.unsigned("max-txn-ops"),
                max_request_bytes: values.unsigned("max-request-bytes"),
                max_concurrent_streams: u32::try_from(nonzero_or(values.unsigned("max-concurrent-streams"), u64::MAX))
                    .unwrap_or(u32::MAX),
                grpc_keepalive_min_time: duration(values, "grpc-keepalive-min-time", Duration::ZERO),
                grpc_keepalive_interval: duration(values, "grpc-keepalive-interval", Duration::ZERO),
                grpc_keepalive_timeout: duration(values, "grpc-keepalive-timeout", Duration::ZERO),
                watch_progress_notify_interval: duration(values, "watch-progress-notify-interval", seconds(600))
                    .max(WATCH_PROGRESS_INTERVAL_MIN),
                warning_apply_duration: duration(values, "warning-apply-duration", Duration::ZERO),
                warning_unary_request_duration: delay(values, "warning-unary-request-duration", milliseconds(300)),
                enable_grpc_gateway: values.bool("enable-grpc-gateway"),
                console: values.bool("console"),
                enable_pprof: values.bool("enable-pprof"),
                connection_threads: usize::try_from(values.unsigned("connection-threads")).unwrap_or(usize::MAX),
                cors: values.texts("cors"),
                host_whitelist: values.texts("host-whitelist"),
                connection_limits: ConnectionLimits::default(),
                proposal_limits: ProposalLimits::default(),
                copy_limits: CopyLimits::default(),
            },
            traces: values.bool("enable-distributed-tracing").then(|| TracesConfig {
                address: values.text("distributed-tracing-address"),
                service_name: values.text("distributed-tracing-service-name"),
                instance_id: values.text("distributed-tracing-instance-id"),
                sampling_rate_per_million: values.signed("distributed-tracing-sampling-rate"),
                ..TracesConfig::default()
            }),
            name,
            feature_gates: values.gates("feature-gates").resolve(),
            log,
            audit: logging::audit(values)?,
            archive: archive::config(values)?,
        };
        refuse_unsupported(values)?;
        // etcd checks URLs and times before the retention, so errors are reported in that order.
        config.validate()?;
        extras.misplaced.iter().try_for_each(|setting| setting.check(&config))?;
        config.store.auto_compaction =
            auto_compaction(&values.text("auto-compaction-mode"), &values.text("auto-compaction-retention"))?;
        Ok(config)
    }

    /// Makes the checks that etcd makes before it starts, in its order and with its messages. Reads no files.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let listeners = [
            ("listen-peer-urls", &self.listen.listen_peer_urls),
            ("listen-client-urls", &self.listen.listen_client_urls),
        ];
        for (flag, listen_urls) in listeners {
            if listen_urls.is_empty() {
                return error(format!("--{flag} must not be empty"));
            }
            check_listen_urls(flag, listen_urls)?;
        }
        check_listen_urls("listen-client-http-urls", &self.listen.listen_client_http_urls)?;
        check_listen_urls("listen-metrics-urls", &self.listen.listen_metrics_urls)?;
        let is_for_calls = |url: &&Url| {
            url.port() != Some(0) && self.listen.listen_client_urls.iter().any(|other| other.address() == url.address())
        };
        if let Some(url) = self.listen.listen_client_http_urls.iter().find(is_for_calls) {
            return error(format!(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
            ));
        }
        if let Some(url) = self.listen.initial_advertise_peer_urls.iter().find(|url| hostless(url)) {
            let all = quote(urls::join(&self.listen.initial_advertise_peer_urls));
            return error(format!(
                r#"--initial-advertise-peer-urls {all} must be "host:port" (unexpected empty host ({url}))"#
            ));
        }
        if let Some(url) = self.listen.advertise_client_urls.iter().find(|url| hostless(url)) {
            let all = quote(urls::join(&self.listen.advertise_client_urls));
            return error(format!(
                r#"--advertise-client-urls {all} must be in the format "host:port", "unix:/path/to/socket" or "unixs:/path/to/socket" (unexpected empty host ({url}))"#
            ));
        }
        self.discovery.validate(&self.cluster.initial_cluster)?;
        let heartbeat = self.cluster.heartbeat_interval.as_millis();
        let election = self.cluster.election_timeout.as_millis();
        if heartbeat == 0 {
            return error("--heartbeat-interval must be >0 (set to 0ms)");
        }
        if election == 0 {
            return error("--election-timeout must be >0 (set to 0ms)");
        }
        if 5 * heartbeat > election {
            return error(format!(
                "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
            ));
        }
        if self.cluster.election_timeout > ELECTION_TIMEOUT_MAX {
            return error(format!(
                "--election-timeout[{election}ms] is too long, and should be set less than {}ms",
                ELECTION_TIMEOUT_MAX.as_millis()
            ));
        }
        if self.listen.advertise_client_urls.is_empty() {
            return error("--advertise-client-urls is required when --listen-client-urls is set explicitly");
        }
        if let Some(traces) = &self.traces {
            traces
                .check_sampling_rate()
                .map_err(|reason| ConfigError(format!("distributed tracing configurition is not valid: ({reason})")))?;
        }
        if self.feature_gates.lease_checkpoint_persist && !self.feature_gates.lease_checkpoint {
            return error(
                "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
            );
        }
        self.validate_tls()
    }

    /// The settings that matter at a member's first start.
    pub fn initial_cluster(&self) -> InitialCluster {
        // At the discovery service, this member stands for itself at first.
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

    /// This member alone, in the form of `--initial-cluster`.
    pub fn named_urls(&self) -> String {
        let urls = self.listen.initial_advertise_peer_urls.iter();
        urls.map(|url| format!("{}={url}", self.name)).collect::<Vec<_>>().join(",")
    }

    /// Returns this configuration with changed settings, for example
    /// `embed::config(folder).with(|config| config.requests.max_txn_ops = 1000)`.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut Config)) -> Config {
        change(&mut self);
        self
    }

    /// The address from which this member connects to others, with the feature gate SetMemberLocalAddr: the first in
    /// the advertised peer URLs that other machines can use.
    pub fn local_peer_address(&self) -> Option<IpAddr> {
        let urls = self.listen.initial_advertise_peer_urls.iter().filter(|_| self.feature_gates.set_member_local_addr);
        let addresses = urls.filter_map(|url| url.host().parse::<IpAddr>().ok());
        addresses
            .map(|address| address.to_canonical())
            .find(|address| !address.is_loopback() && !address.is_unspecified())
    }

    /// How long a request may take before it times out.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(request_timeout_milliseconds(self.election_timeout_milliseconds()))
    }

    pub fn election_timeout_milliseconds(&self) -> u64 {
        u64::try_from(self.cluster.election_timeout.as_millis()).expect("`validate` limits the election timeout")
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
}

fn nonzero_or(value: u64, default: u64) -> u64 {
    if value == 0 { default } else { value }
}

fn hostless(url: &Url) -> bool {
    matches!(url.scheme(), Scheme::Http | Scheme::Https) && url.host().is_empty()
}

fn check_listen_urls(flag: &str, listen_urls: &[Url]) -> Result<(), ConfigError> {
    for url in listen_urls {
        if let Some(path) = url.socket_path() {
            if path.is_empty() {
                return error(format!(
                    "--{flag} {url}: the path of the socket is missing, as in unix:///run/kvorum.sock"
                ));
            }
            continue;
        }
        if !url.is_bindable() {
            return error(format!("expected IP in URL for binding ({url})"));
        }
        if url.port().is_none() && !url.port_text().is_empty() {
            return error(format!("listen tcp: address {}: invalid port", url.port_text()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;

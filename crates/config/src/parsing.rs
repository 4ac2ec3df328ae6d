//! Turns a command line, variables or a file into a [`Config`], with etcd's defaults and its meanings of special
//! values.

#![allow(clippy::result_large_err, reason = "a process parses its settings once")]

use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use kvorum_base::golang::{self, quote};
use kvorum_node::lease_timers::CHECKPOINT_INTERVAL;
use kvorum_peer::{READ_TIMEOUT_MIN, WRITE_TIMEOUT_MIN};
use kvorum_telemetry::log::{Level, LogConfig, Value as LogValue};

use super::arguments::Values;
use super::types::{AuthConfig, ClusterConfig, Config, FilesConfig, ListenConfig, RequestsConfig, StoreConfig};
use super::{
    AutoCompaction, ClusterState, ConfigError, ConnectionLimits, CopyLimits, DEFAULT_CATCHUP_ENTRIES,
    DEFAULT_INITIAL_CLUSTER, DEFAULT_NAME, DEFAULT_QUOTA_BYTES, DEFAULT_SNAPSHOT_COUNT, DiscoveryConfig, Failure,
    Mistake, Notice, ProposalLimits, Rejection, StartCheck, TracesConfig, WATCH_PROGRESS_INTERVAL_MIN, archive,
    borrowed, certs_dir, default_host, duration, error, file, leftovers, limits, logging, nonzero_or, notices, tls,
};

/// Largest configuration file. Anything larger is another file, such as a snapshot.
const FILE_BYTES_MAX: u64 = 4 << 20;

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

/// Parses a command line (without the program name) and the environment.
pub fn parse(arguments: &[String], environment: &[(String, String)]) -> Result<Command, Failure> {
    parse_with_mistake(arguments, environment, |_| Ok(())).map_err(|rejection| rejection.failure)
}

/// Like [`parse`], for a caller that gives advice. `start_check` helps to find the `ETCD_*` variables of Kvorum's own
/// flags that would stop the start, and are therefore ignored.
pub fn parse_with_mistake(
    arguments: &[String],
    environment: &[(String, String)],
    start_check: StartCheck,
) -> Result<Command, Rejection> {
    let mut values = Values::defaults();
    match values.read_arguments(arguments) {
        Ok(()) => {}
        Err(None) => return Ok(Command::Help),
        Err(Some(ConfigError { message, mistake })) => {
            return Err(Rejection { failure: Failure::Usage { message }, mistake });
        }
    }
    let mut notices = Vec::new();
    if let Some(stray) = &values.stray {
        let failure = Failure::refused(format!("{} is not a valid flag", quote(stray)), notices);
        return Err(Rejection { failure, mistake: Some(Mistake::StrayArgument) });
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
    notices.extend(borrowed::apply(&mut values, start_check));
    finish(values, &file::FileOnlySettings::default(), notices)
}

/// Reads all settings from a configuration file.
fn parse_file(path: &str, notices: Vec<Notice>) -> Result<Command, Rejection> {
    let mut bytes = Vec::new();
    match std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(length) if length as u64 > FILE_BYTES_MAX => {
            let message = format!("{path}: larger than {FILE_BYTES_MAX} bytes, so it is no configuration file");
            Err(Failure::refused(message, notices).into())
        }
        Ok(_) => parse_content(path, &bytes, notices),
        Err(error) => Err(Failure::refused(format!("{path}: {error}"), notices).into()),
    }
}

/// Parses the content of a configuration file; `path` is only used in messages.
pub fn parse_text(path: &str, text: impl AsRef<[u8]>, notices: Vec<Notice>) -> Result<Command, Failure> {
    parse_content(path, text.as_ref(), notices).map_err(|rejection| rejection.failure)
}

fn parse_content(path: &str, text: &[u8], mut notices: Vec<Notice>) -> Result<Command, Rejection> {
    let mut values = Values::defaults();
    let extras = match file::read(text, &mut values, &mut notices) {
        Ok(extras) => extras,
        Err(reason) => return Err(Failure::refused(format!("{path}: {reason}"), notices).into()),
    };
    notices.push(Notice::new(
        Level::Info,
        "loaded server configuration, other configuration command line flags and environment variables will be ignored \
         if provided",
        vec![("path", LogValue::text(path))],
    ));
    finish(values, &extras, notices)
}

fn finish(mut values: Values, extras: &file::FileOnlySettings, mut notices: Vec<Notice>) -> Result<Command, Rejection> {
    notices.extend(notices::deprecations(&values));
    notices.extend(leftovers::apply(&mut values, extras));
    let mut log = LogConfig::default();
    let checked = logging::config(&values).and_then(|configured| {
        log = configured;
        certs_dir::apply(&mut values)?;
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
        Err(ConfigError { message, mistake }) => {
            Err(Rejection { failure: Failure::Refused { message, notices, log }, mistake })
        }
    }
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
pub(super) fn auto_compaction(mode: &str, retention: &str) -> Result<AutoCompaction, ConfigError> {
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
    pub(super) fn from_values(
        values: &Values,
        extras: &file::FileOnlySettings,
        log: LogConfig,
    ) -> Result<Config, ConfigError> {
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
                is_initial_cluster_given: values.text("initial-cluster") != DEFAULT_INITIAL_CLUSTER,
                wait_for_founders: values.bool("wait-for-founders"),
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
                lease_checkpoint_interval: CHECKPOINT_INTERVAL,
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
}

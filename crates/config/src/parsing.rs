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
use super::flags::{self, Nanoseconds};
use super::memory::{default_value_budget, find_plan, proposal_bytes};
use super::saved::SavedFiles;
use super::types::{AuthConfig, ClusterConfig, Config, FilesConfig, ListenConfig, RequestsConfig, StoreConfig};
use super::{
    AutoCompaction, ClusterState, ConfigError, ConnectionLimits, CopyLimits, DEFAULT_CATCHUP_ENTRIES,
    DEFAULT_INITIAL_CLUSTER, DEFAULT_NAME, DEFAULT_QUOTA_BYTES, DEFAULT_SNAPSHOT_COUNT, DiscoveryConfig, Failure,
    Misconfiguration, Mistake, Notice, ProposalLimits, Rejection, TracesConfig, WATCH_PROGRESS_INTERVAL_MIN, archive,
    beside_file, bitnami, certs_dir, default_host, error, file, limits, logging, nonzero_or, notices, review,
    tentative, tls,
};

/// The largest size of a configuration file. A larger file was named by mistake, and may be a snapshot.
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
    parse_with_mistake(arguments, environment).map_err(|rejection| rejection.failure)
}

/// Like [`parse`], but a rejection also names the [`Mistake`], so that the caller can give advice.
pub fn parse_with_mistake(arguments: &[String], environment: &[(String, String)]) -> Result<Command, Rejection> {
    let mut values = Values::defaults();
    match values.read_arguments(arguments) {
        Ok(()) => {}
        Err(None) => return Ok(Command::Help),
        Err(Some(ConfigError { message, mistake })) => {
            return Err(Rejection { failure: Failure::Usage { message }, mistake });
        }
    }

    if let Some(stray) = &values.stray {
        let notices = Vec::from_iter(values.separate_value());
        let failure = Failure::refused(format!("{} is not a valid flag", quote(stray)), notices);
        return Err(Rejection { failure, mistake: Some(Mistake::StrayArgument) });
    }
    if values.get(&flags::VERSION) {
        return Ok(Command::Version);
    }

    let mut environment = environment.to_vec();
    let mut demands = bitnami::translate(&values, &mut environment)
        .map_err(|error| Failure::refused(error.to_string(), Vec::new()))?;
    values.root_password = demands.root_password.take();
    values.record_empty_variables(&environment);
    if let Some(path) = file_named_by(&values, &environment) {
        let mut notices = Vec::new();
        let (mut of_file, mut extras) = read_content(&path, &read_file(&path)?, &mut notices)?;
        of_file.root_password = values.root_password.take();
        beside_file::apply(&mut of_file, &path, values, &environment, &mut notices)?;
        if let Err(error) = demands.check_data_dir(of_file.data_dir()) {
            return Err(Failure::refused(error.to_string(), notices).into());
        }
        let saved = add_saved_settings(&mut of_file, &mut notices)?;
        if extras.client_allowed_cns.is_empty() {
            extras.client_allowed_cns = saved.client_allowed_cns;
        }
        return finish(of_file, &extras, notices);
    }

    let mut notices = Vec::new();
    environment.retain(|(name, value)| {
        let special = name == "ETCD_VERSION";
        if special && !value.is_empty() {
            let fields = vec![("key", LogValue::text(name)), ("value", LogValue::text(value))];
            notices.push(Notice::new(Level::Warn, "cannot set special environment variable", fields));
        }
        !special
    });
    values.read_environment(&environment, &mut notices)?;
    let extras = add_saved_settings(&mut values, &mut notices)?;
    finish(values, &extras, notices)
}

/// Adds the settings that `kvorum init` or `kvorum join` has saved in the data directory, if there are any.
fn add_saved_settings(values: &mut Values, notices: &mut Vec<Notice>) -> Result<file::FileOnlySettings, Failure> {
    let files = SavedFiles::in_directory(values.data_dir());
    if !files.settings.exists() {
        return Ok(file::FileOnlySettings::default());
    }

    let path = files.settings.display().to_string();
    let mut saved = Values::defaults();
    let read = file::read(&read_file(&path)?, &mut saved, notices).map_err(|reason| format!("{path}: {reason}"));
    let extras = read.and_then(|extras| files.apply(saved, values).map(|()| extras));
    let extras = extras.map_err(|message| Failure::refused(message, std::mem::take(notices)))?;
    let fields = vec![("path", LogValue::Text(path))];
    notices.push(Notice::new(Level::Info, "loaded the settings in the data directory", fields));
    Ok(extras)
}

/// The path from `--config-file` or `ETCD_CONFIG_FILE`.
pub fn config_file(arguments: &[String], environment: &[(String, String)]) -> Option<String> {
    let mut values = Values::defaults();
    values.read_arguments(arguments).ok()?;
    file_named_by(&values, environment)
}

fn file_named_by(values: &Values, environment: &[(String, String)]) -> Option<String> {
    let variable = environment.iter().find(|(name, _)| name == "ETCD_CONFIG_FILE").map(|(_, value)| value.clone());
    [Some(values.get(&flags::CONFIG_FILE)), variable].into_iter().flatten().find(|path| !path.is_empty())
}

fn read_file(path: &str) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    match std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(length) if length as u64 > FILE_BYTES_MAX => {
            let message = format!("{path}: larger than {FILE_BYTES_MAX} bytes, so it is no configuration file");
            Err(Failure::refused(message, Vec::new()))
        }
        Ok(_) => Ok(bytes),
        Err(error) => Err(Failure::refused(format!("{path}: {error}"), Vec::new())),
    }
}

/// Parses the content of a configuration file; `path` is only used in messages.
pub fn parse_text(path: &str, text: impl AsRef<[u8]>, mut notices: Vec<Notice>) -> Result<Command, Failure> {
    let (values, extras) = read_content(path, text.as_ref(), &mut notices)?;
    finish(values, &extras, notices).map_err(|rejection| rejection.failure)
}

fn read_content(
    path: &str,
    text: &[u8],
    notices: &mut Vec<Notice>,
) -> Result<(Values, file::FileOnlySettings), Failure> {
    let mut values = Values::defaults();
    let extras = file::read(text, &mut values, notices)
        .map_err(|reason| Failure::refused(format!("{path}: {reason}"), std::mem::take(notices)))?;
    notices.push(Notice::new(
        Level::Info,
        "loaded server configuration, other configuration command line flags and environment variables will be ignored \
         if provided",
        vec![("path", LogValue::text(path)), ("except", LogValue::text("those that etcd lacks"))],
    ));
    Ok((values, extras))
}

fn finish(mut values: Values, extras: &file::FileOnlySettings, mut notices: Vec<Notice>) -> Result<Command, Rejection> {
    notices.extend(notices::deprecations(&values));
    notices.extend(tentative::apply(&mut values, extras));
    let mut log = LogConfig::default();
    let prepared = logging::config(&values).and_then(|configured| {
        log = configured;
        certs_dir::apply(&mut values)
    });
    // A misconfiguration may also explain why the start is refused.
    let misconfigurations = review::misconfigurations(&mut values, &mut notices);
    let config = prepared.and_then(|()| Config::from_values(&values, extras, log.clone()));
    match config.and_then(|config| misconfigurations.iter().try_for_each(Misconfiguration::check).map(|()| config)) {
        Ok(mut config) => {
            config.misconfigured_input = misconfigurations;
            notices.extend(config.advertise_default_host(&values.get(&flags::INITIAL_CLUSTER), default_host::find));
            notices.extend(config.notices(&values));
            notices.extend(logging::notices(&values, &config.log));
            notices.extend(config.misconfigurations().iter().map(Misconfiguration::to_notice));
            Ok(Command::Serve { config: Box::new(config), notices })
        }
        Err(ConfigError { message, mistake }) => {
            notices.extend(misconfigurations.iter().map(Misconfiguration::to_notice));
            Err(Rejection { failure: Failure::Refused { message, notices, log }, mistake })
        }
    }
}

/// A delay as etcd reads it: 0 stands for `zero_means`, and a negative value for no delay.
fn delay(value: Nanoseconds, zero_means: Duration) -> Duration {
    if value.0 == 0 { zero_means } else { value.or_zero() }
}

/// A count as etcd reads it: 0 stands for `zero_means`, and a negative value for `negative_means`.
fn count(value: i64, zero_means: u64, negative_means: u64) -> u64 {
    u64::try_from(value).map_or(negative_means, |count| nonzero_or(count, zero_means))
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
    if values.get(&flags::DISCOVERY_FALLBACK) == "proxy" {
        return error(r#"v2 proxy is deprecated, and --discovery-fallback can't be configured as "proxy""#);
    }
    let negative = |Nanoseconds(value)| {
        (value < 0).then(|| format!("-{}", golang::duration_text(Duration::from_nanos(value.unsigned_abs()))))
    };
    let compact_hash_check_time = values.get(&flags::COMPACT_HASH_CHECK_TIME);
    if compact_hash_check_time.positive().is_none() {
        let given = negative(compact_hash_check_time).unwrap_or_else(|| "0s".to_owned());
        return error(format!("--compact-hash-check-time must be >0 (set to {given})"));
    }
    if let Some(given) = negative(values.get(&flags::CORRUPT_CHECK_TIME)) {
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
        let name = values.get(&flags::NAME);
        let wal_dir = values.get(&flags::WAL_DIR);

        let initial_advertise_peer_urls = values.get(&flags::INITIAL_ADVERTISE_PEER_URLS);
        let mut initial_cluster = values.get(&flags::INITIAL_CLUSTER);
        let finds_members = !values.get(&flags::DISCOVERY_SRV).is_empty()
            || !values.get(&flags::DISCOVERY_SRV_NAME).is_empty()
            || !values.get(&flags::DISCOVERY_ENDPOINTS).is_empty();
        if finds_members && !values.is_given(&flags::INITIAL_CLUSTER) {
            initial_cluster.clear();
        }
        // If --name was changed but --initial-cluster was not, the initial cluster is this member with its advertised
        // URLs.
        if name != DEFAULT_NAME && initial_cluster == DEFAULT_INITIAL_CLUSTER {
            let member = if name.is_empty() { DEFAULT_NAME } else { &name };
            let members: Vec<String> =
                initial_advertise_peer_urls.iter().map(|url| format!("{member}={url}")).collect();
            initial_cluster = members.join(",");
        }

        // If only --listen-client-urls is given, etcd drops the default advertised URL, so that `validate` reports the
        // missing flag.
        let advertises = values.is_given(&flags::ADVERTISE_CLIENT_URLS) || !values.is_given(&flags::LISTEN_CLIENT_URLS);
        let quota = match values.get(&flags::QUOTA_BACKEND_BYTES) {
            0 => Some(DEFAULT_QUOTA_BYTES),
            negative if negative < 0 => None,
            bytes => Some(bytes.unsigned_abs()),
        };
        let memory_limit_bytes = Some(values.get(&flags::MEMORY_LIMIT_BYTES)).filter(|bytes| *bytes > 0);
        let memory = find_plan(memory_limit_bytes);
        let mut client_tls = tls::client_options(values)?;
        extras.apply(&mut client_tls);
        let discovery = DiscoveryConfig::from_values(values, extras.discovery.clone());

        let mut config = Config {
            files: FilesConfig {
                data_dir: PathBuf::from(values.data_dir()),
                wal_dir: (!wal_dir.is_empty()).then(|| PathBuf::from(wal_dir)),
                snapshot_count: nonzero_or(values.get(&flags::SNAPSHOT_COUNT), DEFAULT_SNAPSHOT_COUNT),
                snapshot_catchup_entries: nonzero_or(
                    values.get(&flags::SNAPSHOT_CATCHUP_ENTRIES),
                    DEFAULT_CATCHUP_ENTRIES,
                ),
                max_wals: values.get(&flags::MAX_WALS),
                max_snapshots: values.get(&flags::MAX_SNAPSHOTS),
                wal_segment_bytes: values.get(&flags::WAL_SEGMENT_BYTES),
                unsafe_no_fsync: values.get(&flags::UNSAFE_NO_FSYNC),
                bootstrap_defrag_threshold_megabytes: values.get(&flags::BOOTSTRAP_DEFRAG_THRESHOLD_MEGABYTES),
            },
            listen: ListenConfig {
                listen_peer_urls: values.get(&flags::LISTEN_PEER_URLS),
                listen_client_urls: values.get(&flags::LISTEN_CLIENT_URLS),
                listen_client_http_urls: values.get(&flags::LISTEN_CLIENT_HTTP_URLS),
                listen_metrics_urls: values.get(&flags::LISTEN_METRICS_URLS),
                extensive_metrics: values.get(&flags::METRICS) == "extensive",
                initial_advertise_peer_urls,
                advertise_client_urls: if advertises { values.get(&flags::ADVERTISE_CLIENT_URLS) } else { Vec::new() },
                client_tls,
                peer_tls: tls::peer_options(values)?,
                client_auto_tls: values.get(&flags::AUTO_TLS),
                peer_auto_tls: values.get(&flags::PEER_AUTO_TLS),
                self_signed_cert_validity_years: values.get(&flags::SELF_SIGNED_CERT_VALIDITY),
                certs_dir: Some(values.get(&flags::CERTS_DIR)).filter(|path| !path.is_empty()).map(PathBuf::from),
                certificate_lifetime: certs_dir::certificate_lifetime(values)?,
                socket_reuse_port: values.get(&flags::SOCKET_REUSE_PORT),
                socket_reuse_address: values.get(&flags::SOCKET_REUSE_ADDRESS),
            },
            cluster: ClusterConfig {
                initial_cluster,
                is_initial_cluster_given: values.get(&flags::INITIAL_CLUSTER) != DEFAULT_INITIAL_CLUSTER,
                avoid_leadership: values.get(&flags::AVOID_LEADERSHIP),
                wait_for_founders: values.get(&flags::WAIT_FOR_FOUNDERS),
                awaits_admission: values.get(&flags::WAIT_FOR_FOUNDERS) && values.is_given(&flags::WAIT_FOR_FOUNDERS),
                auto_repair: values.get(&flags::AUTO_REPAIR),
                initial_cluster_state: match values.get(&flags::INITIAL_CLUSTER_STATE).as_str() {
                    "existing" => ClusterState::Existing,
                    _ => ClusterState::New,
                },
                initial_cluster_token: values.get(&flags::INITIAL_CLUSTER_TOKEN),
                force_new_cluster: values.get(&flags::FORCE_NEW_CLUSTER),
                strict_reconfig_check: values.get(&flags::STRICT_RECONFIG_CHECK),
                max_learners: values.get(&flags::MAX_LEARNERS),
                heartbeat_interval: milliseconds(values.get(&flags::HEARTBEAT_INTERVAL)),
                election_timeout: milliseconds(values.get(&flags::ELECTION_TIMEOUT)),
                initial_election_tick_advance: values.get(&flags::INITIAL_ELECTION_TICK_ADVANCE),
                pre_vote: values.get(&flags::PRE_VOTE),
                raft_read_timeout: values.get(&flags::RAFT_READ_TIMEOUT).or_zero().max(READ_TIMEOUT_MIN),
                raft_write_timeout: values.get(&flags::RAFT_WRITE_TIMEOUT).or_zero().max(WRITE_TIMEOUT_MIN),
                corrupt_check_time: values.get(&flags::CORRUPT_CHECK_TIME).or_zero(),
                compact_hash_check_time: values.get(&flags::COMPACT_HASH_CHECK_TIME).or_zero(),
                downgrade_check_time: values.get(&flags::DOWNGRADE_CHECK_TIME).non_negative().unwrap_or_else(|| {
                    // With a negative value, etcd checks without a pause. Kvorum checks once per heartbeat.
                    milliseconds(values.get(&flags::HEARTBEAT_INTERVAL))
                }),
            },
            discovery,
            store: StoreConfig {
                quota_backend_bytes: quota,
                no_quota_value: values.get(&flags::QUOTA_BACKEND_BYTES).min(-1),
                memory_limit_bytes,
                value_budget_bytes: match values.is_given(&flags::VALUE_BUDGET_BYTES) {
                    true => values.get(&flags::VALUE_BUDGET_BYTES),
                    false => default_value_budget(memory),
                },
                auto_compaction: AutoCompaction::Off,
                auto_reclaim: values.get(&flags::AUTO_RECLAIM),
                compaction_batch_limit: count(values.get(&flags::COMPACTION_BATCH_LIMIT), 1000, 1000),
                compaction_sleep_interval: delay(values.get(&flags::COMPACTION_SLEEP_INTERVAL), milliseconds(10)),
                backend_batch_interval: delay(
                    values.get(&flags::BACKEND_BATCH_INTERVAL),
                    limits::DEFAULT_BACKEND_BATCH_INTERVAL,
                )
                .max(milliseconds(1)),
                backend_batch_limit: count(values.get(&flags::BACKEND_BATCH_LIMIT), 10_000, 1),
                scrub_interval: values.get(&flags::SCRUB_INTERVAL).or_zero(),
                memory_mlock: values.get(&flags::MEMORY_MLOCK),
                lease_checkpoint_interval: CHECKPOINT_INTERVAL,
            },
            auth: AuthConfig {
                auth_token: values.get(&flags::AUTH_TOKEN),
                auth_token_ttl_seconds: values.get(&flags::AUTH_TOKEN_TTL),
                bcrypt_cost: values.get(&flags::BCRYPT_COST),
                is_required: values.get(&flags::REQUIRE_AUTH),
                root_password_file: Some(values.get(&flags::ROOT_PASSWORD_FILE))
                    .filter(|file| !file.is_empty())
                    .map(PathBuf::from),
                root_password: values.root_password.clone(),
            },
            requests: RequestsConfig {
                max_txn_ops: values.get(&flags::MAX_TXN_OPS),
                max_request_bytes: values.get(&flags::MAX_REQUEST_BYTES),
                max_concurrent_streams: u32::try_from(nonzero_or(values.get(&flags::MAX_CONCURRENT_STREAMS), u64::MAX))
                    .unwrap_or(u32::MAX),
                grpc_keepalive_min_time: values.get(&flags::GRPC_KEEPALIVE_MIN_TIME).or_zero(),
                grpc_keepalive_interval: values.get(&flags::GRPC_KEEPALIVE_INTERVAL).or_zero(),
                grpc_keepalive_timeout: values.get(&flags::GRPC_KEEPALIVE_TIMEOUT).or_zero(),
                watch_progress_notify_interval: values
                    .get(&flags::WATCH_PROGRESS_NOTIFY_INTERVAL)
                    .positive()
                    .unwrap_or(seconds(600))
                    .max(WATCH_PROGRESS_INTERVAL_MIN),
                warning_apply_duration: values.get(&flags::WARNING_APPLY_DURATION).or_zero(),
                warning_unary_request_duration: delay(
                    values.get(&flags::WARNING_UNARY_REQUEST_DURATION),
                    milliseconds(300),
                ),
                enable_grpc_gateway: values.get(&flags::ENABLE_GRPC_GATEWAY),
                console: values.get(&flags::CONSOLE),
                enable_pprof: values.get(&flags::ENABLE_PPROF),
                connection_threads: usize::try_from(values.get(&flags::CONNECTION_THREADS)).unwrap_or(usize::MAX),
                cors: values.get(&flags::CORS),
                host_whitelist: values.get(&flags::HOST_WHITELIST),
                connection_limits: ConnectionLimits::default(),
                proposal_limits: ProposalLimits { bytes: proposal_bytes(memory), ..ProposalLimits::default() },
                copy_limits: CopyLimits::default(),
            },
            traces: values.get(&flags::ENABLE_DISTRIBUTED_TRACING).then(|| TracesConfig {
                address: values.get(&flags::DISTRIBUTED_TRACING_ADDRESS),
                service_name: values.get(&flags::DISTRIBUTED_TRACING_SERVICE_NAME),
                instance_id: values.get(&flags::DISTRIBUTED_TRACING_INSTANCE_ID),
                sampling_rate_per_million: values.get(&flags::DISTRIBUTED_TRACING_SAMPLING_RATE),
                ..TracesConfig::default()
            }),
            name,
            feature_gates: values.get(&flags::FEATURE_GATES).resolve(),
            log,
            audit: logging::audit(values)?,
            archive: archive::config(values)?,
            misconfigured_input: Vec::new(),
        };

        refuse_unsupported(values)?;
        // etcd checks URLs and times before the retention, so errors are reported in that order.
        config.validate()?;
        extras.misplaced.iter().try_for_each(|setting| setting.check(&config))?;
        config.store.auto_compaction =
            auto_compaction(&values.get(&flags::AUTO_COMPACTION_MODE), &values.get(&flags::AUTO_COMPACTION_RETENTION))?;
        Ok(config)
    }
}

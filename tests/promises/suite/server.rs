//! A program that configures and runs a member with `kvorum-server`.

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use kvorum_client::{Client, EtcdError, Put};
use kvorum_server::config::{
    self, AutoCompaction, Bootstrap, ClusterState, Command, Config, ConfigError, ConnectionLimits, Failure,
    FeatureGates, HeldLimits, Notice, ProposalLimits, go,
};
use kvorum_server::descriptors::{self, Shares};
use kvorum_server::log::{self, Level, LogConfig, LogFormat, LogOutput, Logger, Value};
use kvorum_server::start::{self, Running, StartError};
use kvorum_server::tls::{self, TlsOptions, TlsVersion, Versions};
use kvorum_server::urls::{self, Scheme, Url, UrlError};
use kvorum_server::{ETCD_VERSION, KVORUM_VERSION, STORAGE_VERSION, embed, ids};

use crate::Outcome;

pub async fn run(folder: &Path) -> Outcome {
    start_with_flags(folder)?;
    start_and_stop(&folder.join("data")).await?;
    restart_with_fields(&folder.join("data")).await?;
    parse_settings()
}

fn start_with_flags(folder: &Path) -> Outcome {
    let member: embed::Member =
        embed::start_with_flags(folder.join("first"), &["--auto-reclaim", "--avoid-leadership"])?;
    assert_eq!(member.failure(), None::<&str>);
    let taken = embed::start_with_flags(folder.join("other"), &["--listen-client-urls", &member.client_url()]).err();
    assert!(taken.is_some_and(|error| error.address_in_use().is_some()));
    Ok(())
}

async fn start_and_stop(folder: &Path) -> Outcome {
    let mut member: Running = embed::start(folder)?;
    let client = Client::connect([member.client_url()]).await?;
    client.put("kept", "yes").await?;
    assert_eq!(client.maintenance().status().await?.version, ETCD_VERSION);
    assert_eq!(client.maintenance().status().await?.storage_version, STORAGE_VERSION);
    assert_eq!(KVORUM_VERSION.split('.').count(), 3);
    member.stop();
    member.wait()?;
    Ok(())
}

async fn restart_with_fields(folder: &Path) -> Outcome {
    let any_port = urls::parse_list("http://127.0.0.1:0")?;
    let mut config = Config { max_txn_ops: 1, listen_metrics_urls: any_port.clone(), ..embed::config(folder) };
    config.listen_client_http_urls = any_port;
    config.quota_backend_bytes = Some(1 << 30);
    config.validate()?;
    let member = start::begin(&config)?;
    member.wait_until_ready()?;
    let others: [Vec<String>; 2] = [member.metrics_urls(), member.client_http_urls()];
    assert!(others.iter().all(|urls| urls.len() == 1 && !urls[0].ends_with(":0")), "{others:?}");
    let client = Client::connect([member.client_url()]).await?;
    assert_eq!(client.get("kept").await?.kvs[0].value, "yes");
    assert!(
        client
            .txn()
            .then([Put::new("a", ""), Put::new("b", "")])
            .await
            .is_err_and(|error| error.is(EtcdError::TooManyOps))
    );
    let (status, ids) = (client.maintenance().status().await?, config.bootstrap()?);
    assert_eq!((status.db_size_quota, status.leader), (1 << 30, ids.member_id));
    assert_eq!(status.header.map(|header| header.cluster_id), Some(ids.cluster_id));
    Ok(())
}

fn parse_settings() -> Outcome {
    let Ok(Command::Serve { mut config, .. }) = config::parse(&["--heartbeat-interval=50".to_owned()], &[]) else {
        return Err("the flag is refused".into());
    };
    assert_eq!(*config, Config { heartbeat_interval: Duration::from_millis(50), ..Config::default() });
    config.data_dir = "elsewhere".into();
    assert_eq!((config.election_ticks(), config.effective_wal_dir()), (20, "elsewhere/member/wal".into()));
    config.election_timeout = Duration::ZERO;
    assert!(config.validate().is_err_and(|error| error.to_string().contains("--election-timeout")));
    assert_eq!((go::parse_unsigned("0x64"), go::parse_signed("x")), (Ok(100), Err(go::NumberError::Syntax)));
    Ok(())
}

// The code below is compiled but never run.
const _: fn(Box<Config>, Url, Command, Failure) -> Outcome = |config, url, command, failure| {
    let (tls, gates, now): (&TlsOptions, FeatureGates, log::Clock) =
        (&config.client_tls, config.feature_gates, SystemTime::now);
    let logger = Logger::to_writer(Level::Info, LogFormat::Json, Box::new(std::io::sink()), now);
    typed! {
        start::start(&config) => Result<Running, StartError>;
        (config.request_timeout(), config.member_dir(), config.snapshot_dir()) => (Duration, PathBuf, PathBuf);
        (config.founding_members()?, config.advertised_client_urls(&[])) => (Vec<(String, Vec<Url>)>, Vec<Url>);
        config.log_fields() => Vec<(&'static str, Value)>;
        config::parse_text("", "", Vec::new()) => Result<Command, Failure>;
        (config::USAGE, config::flags_text(), config::version_text()) => (&str, String, String);
        [AutoCompaction::Off, AutoCompaction::Periodic(Duration::ZERO), AutoCompaction::Revision(1)] => [_; 3];
        [ClusterState::New.as_str(), go::NumberError::Range.flag_text(), go::NumberError::Range.number_text()]
            => [&str; 3];
        [gates.lease_checkpoint, gates.lease_checkpoint_persist, gates.initial_corrupt_check, gates.compact_hash_check]
            => [bool; 4];
        gates.listed().next() => Option<(&'static str, &'static str, bool)>;
        (go::parse_bool(""), go::parse_duration("")?, go::format_duration(Duration::ZERO))
            => (Option<bool>, i64, String);
        (descriptors::raise(), descriptors::shares()?) => ((), Shares);
        (ids::member_id(&[""], "", None), ids::cluster_id(&[1]), ids::to_hex(1)) => (u64, u64, String);
        (url.scheme(), url.port(), url.host_port(), url.with_port(1), url.is_bindable())
            => (Scheme, Option<u16>, String, Url, bool);
        [url.host(), url.port_text(), url.as_str(), url.scheme().as_str()] => [&str; 4];
        (Url::parse(""), urls::parse_many([""])?) => (Result<Url, UrlError>, Vec<Url>);
        [urls::join(&[]), urls::quote(""), log::format_time(now()), tls.describe()] => [String; 4];
        [&tls.cert_file, &tls.key_file, &tls.client_cert_file, &tls.client_key_file] => [&Option<PathBuf>; 4];
        [&tls.trusted_ca_file, &tls.crl_file] => [&Option<PathBuf>; 2];
        (&tls.allowed_cns, &tls.allowed_hostnames, &tls.versions) => (&Vec<String>, &Vec<String>, &Versions);
        [tls.client_cert_auth, tls.skip_client_san_verification, tls.self_signed, tls.is_empty()] => [bool; 4];
        (tls.demands_certificates(), tls.check_pairs()?, TlsVersion::parse("").is_ok()) => (bool, (), bool);
        tls::self_signed(Path::new(""), &[], 1, tls)? => TlsOptions;
        vec![LogOutput::Stderr, LogOutput::Stdout, LogOutput::File(PathBuf::new())] => Vec<_>;
        LogConfig { level: Level::Warn, format: LogFormat::Console, ..LogConfig::default() }.outputs => Vec<LogOutput>;
        (log::init(&config.log)?, log::emit(Level::Error, "", &[("", Value::text(""))])) => ((), ());
        (logger.write(Level::Debug, "", 1, "", &[("", Value::list(&[1]))]),
            log::escape_json_into(&mut String::new(), "")) => ((), ());
        (Logger::open(&config.log)?.into_subscriber(), Level::parse(Level::Fatal.as_str())) => (_, Option<Level>);
    }
    match command {
        Command::Serve { config, notices } => drop::<(Box<Config>, Vec<Notice>)>((config, notices)),
        Command::Version | Command::Help => {}
    }
    match failure {
        Failure::Usage { message } => drop::<String>(message),
        Failure::Refused { message, notices, log } => drop::<(String, Vec<Notice>, LogConfig)>((message, notices, log)),
        Failure::Fatal { message, fields, notices } => drop::<(_, Vec<(&str, Value)>, _)>((message, fields, notices)),
    }
    Ok(())
};

const _: fn(Config, Url) = |config, url| {
    let gates = config.feature_gates;
    typed! {
        [embed::start(""), embed::start(PathBuf::new())] => [Result<embed::Member, embed::StartError>; 2];
        embed::start_with_flags("", &[String::new()]) => Result<Running, StartError>;
        Notice::is_about_default => fn(&Notice) -> bool;
        [gates.fast_lease_keep_alive, gates.priority_request, gates.set_member_local_addr] => [bool; 3];
        [gates.stop_grpc_service_on_defrag, gates.txn_mode_write_with_shared_buffer] => [bool; 2];
        (config.log.rotation.is_some(), config.client_tls.domain) => (bool, Option<String>);
        (LogFormat::Automatic, LogOutput::Journal, log::flush()) => (LogFormat, LogOutput, ());
        (url.socket_path(), url.address()) => (Option<String>, String);
    }
};

macro_rules! settings {
    ($($field:ident: $type:ty),*) => {
        const _: fn(Config) = |config| { $(let _: $type = config.$field;)* };
    };
}

settings! {
    name: String, data_dir: PathBuf, wal_dir: Option<PathBuf>, listen_peer_urls: Vec<Url>, listen_client_urls: Vec<Url>,
    listen_client_http_urls: Vec<Url>, listen_metrics_urls: Vec<Url>, client_tls: TlsOptions, peer_tls: TlsOptions,
    client_auto_tls: bool, peer_auto_tls: bool, self_signed_cert_validity_years: u64,
    initial_advertise_peer_urls: Vec<Url>, advertise_client_urls: Vec<Url>, initial_cluster: String,
    initial_cluster_state: ClusterState, initial_cluster_token: String, heartbeat_interval: Duration,
    election_timeout: Duration, initial_election_tick_advance: bool, pre_vote: bool, strict_reconfig_check: bool,
    force_new_cluster: bool, max_learners: i64, snapshot_count: u64, snapshot_catchup_entries: u64, max_wals: u64,
    max_snapshots: u64, quota_backend_bytes: Option<u64>, auth_token: String, auth_token_ttl_seconds: u64,
    bcrypt_cost: u64, max_txn_ops: u64, max_request_bytes: u64, max_concurrent_streams: u32,
    grpc_keepalive_min_time: Duration, grpc_keepalive_interval: Duration, grpc_keepalive_timeout: Duration,
    auto_compaction: AutoCompaction, compaction_batch_limit: u64, compaction_sleep_interval: Duration,
    backend_batch_interval: Duration, backend_batch_limit: u64, watch_progress_notify_interval: Duration,
    warning_apply_duration: Duration, warning_unary_request_duration: Duration, lease_checkpoint_interval: Duration,
    feature_gates: FeatureGates, corrupt_check_time: Duration, compact_hash_check_time: Duration,
    bootstrap_defrag_threshold_megabytes: u64, downgrade_check_time: Duration, log: LogConfig, unsafe_no_fsync: bool,
    socket_reuse_port: bool, socket_reuse_address: bool, enable_grpc_gateway: bool, value_budget_bytes: u64,
    wal_segment_bytes: u64, connection_threads: usize, cors: Vec<String>, host_whitelist: Vec<String>,
    connection_limits: ConnectionLimits, proposal_limits: ProposalLimits
}

variants! {
    AutoCompaction { Off, Periodic, Revision }
    ClusterState { New, Existing }
    Level { Debug, Info, Warn, Error, Panic, Fatal }
    Scheme { Http, Https, Unix, Unixs }
    Value { Text, Signed, Unsigned, Float, Bool, Duration, List }
}

fields! {
    Bootstrap { member_id: u64, cluster_id: u64, peer_urls: Vec<String> }
    ConnectionLimits {
        preface_time: Duration, page_head_time: Duration, peer_head_time: Duration, client_connections: Option<usize>,
        held: HeldLimits
    }
    HeldLimits { connection_bytes: usize, thread_bytes: usize, connection_bytes_floor: usize }
    Notice { level: Level, message: String, fields: Vec<(&'static str, Value)> }
    ProposalLimits { count: usize, bytes: usize }
    Shares { clients: usize, peers: usize }
}

implemented! {
    [Clone + Debug + Default + PartialEq + Send + Sync] Config, ConnectionLimits, FeatureGates, HeldLimits, LogConfig,
        ProposalLimits, TlsOptions, Versions;
    [Clone + Debug + Send + Sync] Command, Failure, Notice;
    [Clone + Debug + std::fmt::Display + std::hash::Hash + Ord + Send + Sync] Url;
    [std::error::Error + Send + Sync] ConfigError, StartError, UrlError;
    [Send + Sync + Unpin] Running;
}

//! The settings of an embedded member as the fields of one struct, and parsers that make them from a command line or a
//! file. Every check is that of the program `kvorum`; nothing is decided here.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use kvorum_cluster::addresses::SystemResolver;
use kvorum_cluster::bootstrap::{check_learners, configured_members};
use kvorum_config::Config as Grouped;

use crate::log::{LogConfig, Value};
use crate::tls::TlsOptions;
use crate::urls::Url;

#[doc(inline)]
pub use kvorum_config::{
    AutoCompaction, BufferLimits as HeldLimits, ClusterState, ConnectionLimits, Failure, FeatureGates, Notice,
    ProposalLimits, USAGE, flags_text, version_text,
};

/// Defines [`Config`] from the fields of the server's own configuration, which has them in groups.
macro_rules! settings {
    ($($group:tt { $($field:ident: $type:ty),* $(,)? })*) => {
        /// Settings of a member, named like the flags that `kvorum --help` explains. The values are effective ones:
        /// "0 means the default" is already resolved. `Config::default()` is what etcd uses without flags.
        ///
        /// Change fields, call [`Config::validate`], and pass it to [`crate::start::start`]. For a flag that has no
        /// field here, begin with the result of [`parse`].
        #[derive(Clone, Debug)]
        #[allow(missing_docs, reason = "the help of the flags explains them")]
        pub struct Config {
            $($(pub $field: $type,)*)*
            /// Keeps the values of the flags that have no field in `Config`. It is public only so that programs can
            /// write `Config { name, ..other }`.
            #[doc(hidden)]
            pub rest: Box<Grouped>,
        }

        impl From<Grouped> for Config {
            fn from(all: Grouped) -> Config {
                Config {
                    $($($field: Clone::clone(&group!(all $group).$field),)*)*
                    rest: Box::new(all),
                }
            }
        }

        impl Config {
            /// All settings, with the fields that the program has changed.
            pub(crate) fn grouped(&self) -> Grouped {
                let mut all = Grouped::clone(&self.rest);
                $($(group!(all $group).$field.clone_from(&self.$field);)*)*
                all
            }
        }
    };
}

macro_rules! group {
    ($all:tt _) => {
        $all
    };
    ($all:tt $group:ident) => {
        $all.$group
    };
}

settings! {
    _ { name: String, feature_gates: FeatureGates, log: LogConfig }
    files {
        data_dir: PathBuf, wal_dir: Option<PathBuf>, snapshot_count: u64, snapshot_catchup_entries: u64, max_wals: u64,
        max_snapshots: u64, wal_segment_bytes: u64, unsafe_no_fsync: bool, bootstrap_defrag_threshold_megabytes: u64,
    }
    listen {
        listen_peer_urls: Vec<Url>, listen_client_urls: Vec<Url>, listen_client_http_urls: Vec<Url>,
        listen_metrics_urls: Vec<Url>, initial_advertise_peer_urls: Vec<Url>, advertise_client_urls: Vec<Url>,
        client_tls: TlsOptions, peer_tls: TlsOptions, client_auto_tls: bool, peer_auto_tls: bool,
        self_signed_cert_validity_years: u64, socket_reuse_port: bool, socket_reuse_address: bool,
    }
    cluster {
        initial_cluster: String, initial_cluster_state: ClusterState, initial_cluster_token: String,
        force_new_cluster: bool, strict_reconfig_check: bool, max_learners: i64, heartbeat_interval: Duration,
        election_timeout: Duration, initial_election_tick_advance: bool, pre_vote: bool, corrupt_check_time: Duration,
        compact_hash_check_time: Duration, downgrade_check_time: Duration,
    }
    store {
        quota_backend_bytes: Option<u64>, value_budget_bytes: u64, auto_compaction: AutoCompaction,
        compaction_batch_limit: u64, compaction_sleep_interval: Duration, backend_batch_interval: Duration,
        backend_batch_limit: u64, lease_checkpoint_interval: Duration,
    }
    auth { auth_token: String, auth_token_ttl_seconds: u64, bcrypt_cost: u64 }
    requests {
        max_txn_ops: u64, max_request_bytes: u64, max_concurrent_streams: u32, grpc_keepalive_min_time: Duration,
        grpc_keepalive_interval: Duration, grpc_keepalive_timeout: Duration, watch_progress_notify_interval: Duration,
        warning_apply_duration: Duration, warning_unary_request_duration: Duration, enable_grpc_gateway: bool,
        connection_threads: usize, cors: Vec<String>, host_whitelist: Vec<String>,
        connection_limits: ConnectionLimits, proposal_limits: ProposalLimits,
    }
}

impl Default for Config {
    fn default() -> Config {
        Grouped::default().into()
    }
}

impl PartialEq for Config {
    fn eq(&self, other: &Config) -> bool {
        self.grouped() == other.grouped()
    }
}

impl Config {
    /// Makes the checks that etcd makes before it starts, in its order and with its messages. Reads no files.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.grouped().validate().map_err(ConfigError::new)?;
        self.founding_members().map(drop)
    }

    /// The members of `initial_cluster`, sorted by name, each with its sorted URLs.
    pub fn founding_members(&self) -> Result<Vec<(String, Vec<Url>)>, ConfigError> {
        self.grouped().initial_cluster().named_members().map_err(ConfigError::new)
    }

    /// The ids that a first start gives this member and its new cluster. May resolve host names.
    pub fn bootstrap(&self) -> Result<Bootstrap, ConfigError> {
        let cluster = self.grouped().initial_cluster();
        if cluster.state == ClusterState::Existing {
            return Err(ConfigError::new("--initial-cluster-state is existing, so the ids come from the cluster"));
        }
        check_learners(0, cluster.max_learners).map_err(ConfigError::new)?;
        let members = configured_members(&cluster, &SystemResolver).map_err(ConfigError::new)?.members;
        let ids: Vec<u64> = members.iter().map(|member| member.id.0).collect();
        let own = members.into_iter().find(|member| member.name == cluster.name).expect("the name was checked");
        Ok(Bootstrap { member_id: own.id.0, cluster_id: crate::ids::cluster_id(&ids), peer_urls: own.peer_urls })
    }

    /// How long a request may take before it times out.
    pub fn request_timeout(&self) -> Duration {
        self.grouped().request_timeout()
    }

    /// The client URLs to advertise. Port 0 is replaced by the port that the matching socket listens on.
    pub fn advertised_client_urls(&self, listening: &[Url]) -> Vec<Url> {
        self.grouped().advertised_client_urls(listening)
    }

    /// `<data-dir>/member`, where etcd keeps all its data.
    pub fn member_dir(&self) -> PathBuf {
        self.grouped().member_dir()
    }

    /// The directory for snapshot files.
    pub fn snapshot_dir(&self) -> PathBuf {
        self.grouped().snapshot_dir()
    }

    /// The directory of the write-ahead log.
    pub fn effective_wal_dir(&self) -> PathBuf {
        self.grouped().effective_wal_dir()
    }

    /// Number of ticks without a leader before an election starts.
    pub fn election_ticks(&self) -> u64 {
        self.grouped().election_ticks()
    }

    /// The settings as the fields of etcd's first log line.
    pub fn log_fields(&self) -> Vec<(&'static str, Value)> {
        self.grouped().log_fields()
    }
}

/// The result of [`Config::bootstrap`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    /// The id of this member.
    pub member_id: u64,
    /// The id of its cluster.
    pub cluster_id: u64,
    /// Sorted.
    pub peer_urls: Vec<String>,
}

/// Why a configuration is invalid. `Display` is etcd's message if etcd has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

impl ConfigError {
    fn new(reason: impl fmt::Display) -> ConfigError {
        ConfigError(reason.to_string())
    }
}

/// The action that a command line requests.
#[derive(Clone, Debug)]
pub enum Command {
    /// Start a member.
    Serve {
        /// Its settings.
        config: Box<Config>,
        /// What to log first.
        notices: Vec<Notice>,
    },
    /// Print [`version_text`].
    Version,
    /// Print [`USAGE`] and [`flags_text`].
    Help,
}

impl Command {
    fn new(command: kvorum_config::Command) -> Command {
        match command {
            kvorum_config::Command::Serve { config, notices } => {
                Command::Serve { config: Box::new((*config).into()), notices }
            }
            kvorum_config::Command::Version => Command::Version,
            kvorum_config::Command::Help => Command::Help,
        }
    }
}

/// Parses a command line (without the program name) and the environment.
pub fn parse(arguments: &[String], environment: &[(String, String)]) -> Result<Command, Failure> {
    kvorum_config::parse(arguments, environment).map(Command::new)
}

/// Parses the content of a configuration file; `path` is only used in messages.
pub fn parse_text(path: &str, text: impl AsRef<[u8]>, notices: Vec<Notice>) -> Result<Command, Failure> {
    kvorum_config::parse_text(path, text, notices).map(Command::new)
}

/// Values of flags as Go reads them: `0x64`, `1_000`, `1h30m`, `T`.
pub mod go {
    use kvorum_base::golang;

    #[doc(inline)]
    pub use golang::{NumberErrorReason as NumberError, duration_text as format_duration, parse_duration};

    /// `strconv.ParseBool`.
    pub fn parse_bool(text: &str) -> Option<bool> {
        golang::parse_bool(text).ok()
    }

    /// `strconv.ParseUint` with base 0.
    pub fn parse_unsigned(text: &str) -> Result<u64, NumberError> {
        golang::parse_uint(text, 0).map_err(|error| error.reason)
    }

    /// `strconv.ParseInt` with base 0.
    pub fn parse_signed(text: &str) -> Result<i64, NumberError> {
        golang::parse_int(text, 0).map_err(|error| error.reason)
    }
}

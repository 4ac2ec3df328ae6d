//! The configuration of a member, read from the command line and environment variables, or from a file. Flags,
//! defaults, checks and messages are those of etcd 3.7.1.
//!
//! `flags` declares the flags, `types` has the settings, `parsing` fills the settings from the flags, and `validation`
//! checks them.
//!
//! A setting that guards access or data and is not in effect is a [`Misconfiguration`], which stops the start if the
//! member would lack authentication, TLS or encryption. All log lines about settings are a [`Notice`], because logging
//! is not set up yet.
//!
//! This crate starts nothing and changes nothing. It reads only the file of `--config-file`, the settings in the data
//! directory, the folder of `--certs-dir`,
//! and the machine's address and memory if a default depends on them. Before it applies a setting with
//! the name of an older etcd, it also checks that the machine permits the setting. If a path looks like a mistake, it
//! checks whether the path exists.
//!
//! `variable_names` has the list of etcd's flags, which have `ETCD_*` variables. `memory` derives budgets from the
//! machine and the cgroup, and `machine` checks what the process is permitted to do.
//!
//! `bitnami` translates the settings of Bitnami's image and looks for its files, only inside our image.

mod archive;
mod arguments;
mod beside_file;
mod bitnami;
mod certs_dir;
mod default_host;
mod describe;
mod discovery;
mod file;
mod file_names;
mod flags;
mod gates;
mod help;
pub mod limits;
mod logging;
#[doc(hidden)]
pub mod machine;
pub mod memory;
mod misconfiguration;
mod notices;
mod old_names;
mod packages;
mod parsing;
mod review;
mod saved;
mod setting;
mod spelling;
mod tentative;
mod tls;
mod types;
mod validation;
mod value_error;
mod variable_names;
mod yaml;

use std::time::Duration;

use kvorum_telemetry::log::{Level, LogConfig, Value as LogValue};

pub use crate::limits::{BufferLimits, ConnectionLimits, CopyLimits, ProposalLimits};
pub use archive::ArchiveConfig;
pub use arguments::{command_to_repeat, without_secrets};
pub use default_host::interface_addresses;
pub use discovery::{DiscoveryConfig, DiscoveryService, DiscoveryTls};
pub use gates::FeatureGates;
pub use help::{USAGE, flags_text, manual_page, version_text};
pub use kvorum_cluster::bootstrap::ClusterState;
pub use kvorum_replica::auto_compaction::AutoCompaction;
pub use kvorum_telemetry::traces::TracesConfig;
pub use misconfiguration::Misconfiguration;
pub use parsing::{Command, config_file, parse, parse_text, parse_with_mistake};
pub use saved::SavedFiles;
pub use spelling::similar_flag;
pub use tls::is_secure;
pub use types::{AuthConfig, ClusterConfig, Config, FilesConfig, ListenConfig, Password, RequestsConfig, StoreConfig};
pub use variable_names::is_variable;

const DEFAULT_NAME: &str = "default";
const DEFAULT_INITIAL_CLUSTER: &str = "default=http://localhost:2380";
const DEFAULT_SNAPSHOT_COUNT: u64 = 10_000;
const DEFAULT_CATCHUP_ENTRIES: u64 = 5_000;
const DEFAULT_QUOTA_BYTES: u64 = 2 * 1024 * 1024 * 1024;
const WATCH_PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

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

/// A common mistake in the settings. etcd's message for such a mistake does not say what to do, so the caller adds
/// advice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// A flag does not exist. The text is its name, without the dashes.
    UnknownFlag(String),
    StrayArgument,
    ClientUrlNotAdvertised,
    PeerUrlNotAdvertised,
    /// A listen URL has a host name, or an address that this machine lacks.
    ForeignListenHost,
    /// The flags do not describe a cluster that this member can found or join. The text says what to do.
    InitialCluster(String),
    /// A port with TLS lacks its certificate or key.
    TlsFileMissing,
}

/// A [`Failure`] with the mistake that caused it, if that is known. The mistake is not a field of `Failure`, because a
/// new field would break programs that match on all its fields.
#[derive(Debug)]
pub struct Rejection {
    pub failure: Failure,
    pub mistake: Option<Mistake>,
}

impl From<Failure> for Rejection {
    fn from(failure: Failure) -> Self {
        Self { failure, mistake: None }
    }
}

/// Why a configuration is invalid. `Display` is etcd's message if etcd has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    message: String,
    mistake: Option<Mistake>,
}

impl ConfigError {
    fn new(message: String) -> Self {
        Self { message, mistake: None }
    }
}

fn error<T>(message: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError::new(message.into()))
}

fn nonzero_or(value: u64, default: u64) -> u64 {
    if value == 0 { default } else { value }
}

#[cfg(test)]
mod tests;

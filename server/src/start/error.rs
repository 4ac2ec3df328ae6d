//! Why a member did not start.

use std::{fmt, io};

use kvorum_base::golang::io_error_text;
use kvorum_cluster::bootstrap::BootstrapError;
use kvorum_config::Mistake;
use kvorum_start::actions::Exit;
use kvorum_start::reading::Fault;

/// Why a member did not start. The text names the file, flag or address.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct StartError {
    text: String,
    address_in_use: Option<String>,
    mistake: Option<Mistake>,
    is_repairable: bool,
}

impl StartError {
    /// The address on which the member could not listen because another socket has it: `host:port`, or a path.
    pub fn address_in_use(&self) -> Option<&str> {
        self.address_in_use.as_deref()
    }

    #[doc(hidden)]
    pub fn mistake(&self) -> Option<&Mistake> {
        self.mistake.as_ref()
    }

    /// Whether the member has lost data, and could get them back with `--auto-repair`.
    #[doc(hidden)]
    pub fn is_repairable(&self) -> bool {
        self.is_repairable
    }

    /// Wraps an error whose text already says what failed.
    pub(crate) fn of(error: impl fmt::Display) -> Self {
        Self { text: error.to_string(), address_in_use: None, mistake: None, is_repairable: false }
    }

    pub(crate) fn new(what: &str, error: impl fmt::Display) -> Self {
        Self::of(format_args!("{what}: {error}"))
    }

    /// The error for a socket that could not be bound, worded as in Go. `network` is `tcp` or `unix`.
    pub(super) fn bind(network: &str, address: &str, error: &io::Error) -> Self {
        Self {
            address_in_use: (error.kind() == io::ErrorKind::AddrInUse).then(|| address.to_owned()),
            mistake: (error.kind() == io::ErrorKind::AddrNotAvailable).then_some(Mistake::ForeignListenHost),
            ..Self::of(format_args!("listen {network} {address}: bind: {}", io_error_text(error)))
        }
    }
}

impl From<Exit> for StartError {
    fn from(exit: Exit) -> Self {
        let mistake = match &exit {
            Exit::Flags(BootstrapError::PeerUrlNotAdvertised { .. }) => Some(Mistake::PeerUrlNotAdvertised),
            Exit::Flags(other) => other.remedy().map(|remedy| Mistake::InitialCluster(remedy.to_owned())),
            Exit::Loss(_) | Exit::Refusal(_) => None,
        };
        Self { mistake, is_repairable: matches!(exit, Exit::Loss(_)), ..Self::of(exit) }
    }
}

impl From<Fault> for StartError {
    fn from(fault: Fault) -> Self {
        Self { is_repairable: !matches!(fault, Fault::Refusal(_)), ..Self::of(fault) }
    }
}

impl From<kvorum_node::RecoveryError> for StartError {
    fn from(error: kvorum_node::RecoveryError) -> Self {
        Self::of(error)
    }
}

//! The errors of parsing the value of one flag.

use kvorum_base::golang::{NumberError, NumberErrorReason, quote};
use kvorum_base::urls::UrlError;

/// Why a text is not a valid value of a flag. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
pub(super) enum ValueError {
    #[error("{}", .0.flag_text())]
    Unparsable(NumberErrorReason),
    #[error(transparent)]
    Number(#[from] NumberError),
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error("invalid value")]
    NotAllowed,
    /// The value of one of Kvorum's own flags is none of these words. etcd's flags keep etcd's error, `NotAllowed`.
    #[error("invalid value: use {}", .0.join(" or "))]
    NoneOf(&'static [&'static str]),
    #[error("invalid value {}", quote(.0))]
    PartNotAllowed(String),
    #[error("missing bool value for {0}")]
    GateWithoutValue(String),
    #[error("invalid value of {name}={value}, err: {error}")]
    GateValue { name: String, value: String, error: Box<NumberError> },
    #[error("unrecognized feature gate: {0}")]
    UnknownGate(String),
    /// The value asks for a feature that only an older etcd had. The text names the feature.
    #[error("{0}")]
    Obsolete(&'static str),
}

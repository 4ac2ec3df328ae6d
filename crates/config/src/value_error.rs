//! The errors of parsing the value of one flag.

use kvorum_base::golang::{NumberError, NumberErrorReason, quote};
use kvorum_base::urls::UrlError;

/// Why a text is not a valid value of a flag. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
pub(super) enum ValueError {
    #[error("{}", .0.flag_text())]
    Unparsable(NumberErrorReason),
    #[error("parse error: {0}")]
    Size(SizeWithUnit),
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

/// A size such as `8GB` for a setting that takes a plain number of bytes.
#[derive(Debug, thiserror::Error)]
#[error("give the number of bytes without a unit, such as {bytes} for {number} {prefix}iB")]
pub(super) struct SizeWithUnit {
    number: f64,
    prefix: char,
    bytes: f64,
}

impl SizeWithUnit {
    pub fn find(flag_name: &str, text: &str) -> Option<Self> {
        let text = text.to_ascii_uppercase();
        let text = text.trim().trim_end_matches(['I', 'B']);
        let (prefix, power) = "KMGT".chars().zip(1..).find(|(prefix, _)| text.ends_with(*prefix))?;
        let number: f64 = text.strip_suffix(prefix)?.trim().parse().ok()?;
        let bytes = (number * 1024_f64.powi(power)).round();
        (flag_name.ends_with("-bytes") && (0.0..1e18).contains(&bytes)).then_some(Self { number, prefix, bytes })
    }
}

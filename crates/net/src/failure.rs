//! Why a connection fails. The kind is decided where the error occurs, and never from its text.

use std::io;

pub use kvorum_api::kvorumpb::FailureKind;

/// The kind of a failure for programs, and its text for people.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct ConnectionFailure {
    pub kind: FailureKind,
    pub text: String,
}

impl ConnectionFailure {
    pub fn new(kind: FailureKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }
}

impl From<&io::Error> for ConnectionFailure {
    fn from(error: &io::Error) -> Self {
        Self::new(kind_of(error), error.to_string())
    }
}

/// The same error, from which [`kind_of`] reads this kind.
#[must_use]
pub fn classified(kind: FailureKind, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), ConnectionFailure::new(kind, error.to_string()))
}

/// Classifies an error of a TLS handshake.
#[must_use]
pub fn of_handshake(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::TimedOut => error,
        io::ErrorKind::Unsupported => classified(FailureKind::Protocol, &error),
        _ => classified(FailureKind::Tls, &error),
    }
}

#[must_use]
pub fn kind_of(error: &io::Error) -> FailureKind {
    use io::ErrorKind as Io;
    if let Some(failure) = error.get_ref().and_then(|inner| inner.downcast_ref::<ConnectionFailure>()) {
        return failure.kind;
    }
    match error.kind() {
        // A Unix socket without a listener may have no file.
        Io::ConnectionRefused | Io::NotFound => FailureKind::Refused,
        Io::HostUnreachable | Io::NetworkUnreachable | Io::PermissionDenied => FailureKind::Unreachable,
        Io::TimedOut => FailureKind::TimedOut,
        // rustls reports an alert so. In TLS 1.3, that for a client's certificate arrives after the handshake.
        Io::InvalidData => FailureKind::Tls,
        _ => FailureKind::Broken,
    }
}

//! Why the TLS settings of a port cannot be used.

use std::path::PathBuf;

use tokio_rustls::rustls;
use tokio_rustls::rustls::pki_types::InvalidDnsNameError;

use super::files::FileError;
use crate::identity::IdentityError;

/// Why handshakes cannot be set up. The texts about missing files are etcd's, where a missing path is empty.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]")]
    IncompletePair { key: String, certificate: String },
    #[error("ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: {certificate}]")]
    IncompleteClientPair { key: String, certificate: String },
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{certificate} and {key} cannot be used together: {error}")]
    Mismatch { certificate: PathBuf, key: PathBuf, error: IdentityError },
    #[error(transparent)]
    Versions(#[from] rustls::Error),
    #[error(transparent)]
    Domain(#[from] InvalidDnsNameError),
}

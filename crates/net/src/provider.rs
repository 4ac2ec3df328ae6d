//! TLS for a client with a cryptography provider of the program's choice. Certificates are verified by rustls, which
//! refuses some that Go accepts, such as those of version 1. Errors never quote a key.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};

/// Why there is no configuration.
#[derive(Debug, thiserror::Error)]
pub enum ProviderError {
    #[error("no usable certificate authority in PEM format")]
    NoAuthority,
    #[error("the client certificate is not in PEM format")]
    Certificate,
    #[error("the client key is no unencrypted private key in PEM format")]
    Key,
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
}

/// Trusts `authorities`, or else the system's. `identity` is a certificate chain and its key. All are in PEM format.
///
/// # Errors
/// If one of them is malformed, or the provider does not support it.
pub fn client_config(
    provider: Arc<CryptoProvider>,
    authorities: Option<&[u8]>,
    identity: Option<(&[u8], &[u8])>,
) -> Result<ClientConfig, ProviderError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match authorities {
        Some(pem) => certificates(pem).ok_or(ProviderError::NoAuthority)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    if roots.is_empty() {
        return Err(ProviderError::NoAuthority);
    }
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = builder.with_root_certificates(roots);
    let Some((chain, key)) = identity else { return Ok(builder.with_no_client_auth()) };
    let chain = certificates(chain).ok_or(ProviderError::Certificate)?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| ProviderError::Key)?;
    Ok(builder.with_client_auth_cert(chain, key)?)
}

/// None unless there is at least one, and none is malformed.
fn certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().ok().filter(|found| !found.is_empty())
}

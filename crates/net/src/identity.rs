//! This side's certificate chain and private key, read like Go's `tls.X509KeyPair`.

use std::sync::Arc;

use tokio_rustls::rustls::sign::CertifiedKey;

use crate::certificate::{Certificate, Malformed};
use crate::keys::{self, KeyError};
use crate::pem::{blocks, diagnose};
use crate::signatures::HandshakeKey;

/// Why a certificate and a key cannot be used, by the file to correct.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(transparent)]
    Certificate(Malformed),
    #[error(transparent)]
    Key(KeyError),
    /// The key is not that of the first certificate.
    #[error("tls: private key does not match public key: {}", mismatch_remedy(*.matches_later_certificate))]
    Mismatch { matches_later_certificate: bool },
}

/// Reads a chain and the key of its first certificate from PEM files, which may be one and the same.
///
/// # Errors
/// If either is unusable, or they do not belong together.
pub fn certified_key(certificate_file: &[u8], key_file: &[u8]) -> Result<CertifiedKey, IdentityError> {
    let chain = chain(certificate_file).map_err(IdentityError::Certificate)?;
    let own = Certificate::parse(&chain[0]).map_err(IdentityError::Certificate)?;
    let key = keys::private_key(key_file).map_err(IdentityError::Key)?;
    keys::check_for_handshakes(&key).map_err(IdentityError::Key)?;
    let has_key = |certificate: &Certificate| certificate.key.as_ref().is_ok_and(|public| public.matches(&key));
    if !has_key(&own) {
        let matches_later_certificate = chain.iter().flat_map(|der| Certificate::parse(der)).any(|one| has_key(&one));
        return Err(IdentityError::Mismatch { matches_later_certificate });
    }
    Ok(CertifiedKey::new(chain.into_iter().map(Into::into).collect(), Arc::new(HandshakeKey(Arc::new(key)))))
}

/// The certificates of a PEM file in DER; at least one.
///
/// # Errors
/// If there is none.
pub fn chain(file: &[u8]) -> Result<Vec<Vec<u8>>, Malformed> {
    let certificates = blocks(file).into_iter().filter(|block| block.label == "CERTIFICATE");
    let chain: Vec<_> = certificates.map(|block| block.content).collect();
    if chain.is_empty() {
        return Err(Malformed(format!("holds no certificate in PEM format{}", diagnose(file))));
    }
    Ok(chain)
}

fn mismatch_remedy(matches_later_certificate: bool) -> &'static str {
    if matches_later_certificate {
        "it belongs to a later certificate in the file; put that one first, and its issuers after it"
    } else {
        "use the key that this certificate was issued for"
    }
}

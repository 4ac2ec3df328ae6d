//! Decides whether to trust a certificate, for servers and clients alike. The verdict is Go's, and so etcd's:
//! `tests/interop/tests/suite/certificates/verdicts.rs` compares them. Beyond that, ML-DSA keys and signatures are
//! accepted.
//!
//! In reading order: paths to a trusted authority (`chain`), name constraints (`constraints`), and the texts of
//! refusals (`refusal`).

mod chain;
mod constraints;
mod refusal;

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error as TlsError, ProtocolVersion, SignatureScheme,
};

use crate::certificate::{Certificate, CertificateFields, Malformed, Purpose};
use crate::keys::{self, Key, KeyError};
use crate::pem::{blocks, diagnose};
use crate::signatures;
pub use refusal::explain;
pub(crate) use refusal::refusal;

/// The signature methods of a certificate verifier. rustls requires them in each trait.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, TlsError> {
            $crate::trust::verify_handshake(certificate, ProtocolVersion::TLSv1_2, message, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, TlsError> {
            $crate::trust::verify_handshake(certificate, ProtocolVersion::TLSv1_3, message, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            $crate::signatures::schemes()
        }
    };
}
#[cfg(feature = "member")]
pub(crate) use signature_checks;

/// Trusted certificates: authorities, or the peers' own.
#[derive(Clone, Debug)]
pub struct Trusted(Arc<[Certificate]>);

impl Trusted {
    /// Trusts the certificates in a PEM file. Keys and other blocks in it are skipped.
    ///
    /// # Errors
    /// If there is no certificate, or a malformed one.
    pub fn from_pem(file: &[u8]) -> Result<Self, Malformed> {
        let mut certificates = Vec::new();
        for (index, block) in blocks(file).iter().enumerate() {
            match Certificate::parse(&block.content) {
                Ok(certificate) => certificates.push(certificate),
                Err(error) if block.label == "CERTIFICATE" => {
                    return Err(Malformed(format!("cannot read certificates: block {}: {error}", index + 1)));
                }
                Err(_) => {}
            }
        }
        if certificates.is_empty() {
            return Err(Malformed(format!("holds no certificate in PEM format{}", diagnose(file))));
        }
        Ok(Self(certificates.into()))
    }

    /// Trusts one certificate.
    #[cfg(feature = "member")]
    pub(crate) fn of_der(der: &[u8]) -> Result<Self, Malformed> {
        Ok(Self([Certificate::parse(der)?].into()))
    }

    /// Trusts the operating system's certificate authorities; there may be none.
    #[must_use]
    pub fn system() -> Self {
        Self(rustls_native_certs::load_native_certs().certs.iter().flat_map(|der| Certificate::parse(der)).collect())
    }

    /// Whether there are no trusted authorities.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cfg(feature = "member")]
    pub(crate) fn certificates(&self) -> &[Certificate] {
        &self.0
    }

    /// The subjects, by which a client can choose among its certificates. There are none if a client's own certificate
    /// is trusted: Go and Java send no certificate unless the list is empty or has its issuer.
    #[must_use]
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        if self.0.iter().any(|certificate| certificate.fields.is_end_entity) {
            return Vec::new();
        }
        self.0.iter().map(|certificate| certificate.subject.clone().into()).collect()
    }

    /// Verifies the certificates that the other side of a handshake sent, and returns the fields of its own.
    ///
    /// # Errors
    /// If Go would refuse them. [`explain`] says why.
    pub fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<CertificateFields, CertificateError> {
        let leaf = parse_received(end_entity)?;
        handshake_key(&leaf)?;
        let intermediates = intermediates.iter().map(parse_received).collect::<Result<Vec<_>, _>>()?;
        chain::verify(&leaf, &intermediates, &self.0, purpose, now)?;
        Ok(leaf.fields)
    }
}

/// Checks that a server's certificate is valid for the name or address that this side connects to.
pub(crate) fn check_server_name(fields: &CertificateFields, name: &ServerName<'_>) -> Result<(), CertificateError> {
    if fields.is_for_host(&name.to_str()) {
        return Ok(());
    }
    let presented = fields.dns_names.iter().cloned().chain(fields.ip_addresses.iter().map(ToString::to_string));
    Err(CertificateError::NotValidForNameContext { expected: name.to_owned(), presented: presented.collect() })
}

/// Verifies the certificate of the server that this side connects to.
#[derive(Debug)]
pub struct ServerVerifier(pub Trusted);

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        check_server_name(&self.0.verify(end_entity, intermediates, Purpose::Server, now)?, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}

/// Accepts every certificate, but still verifies that the other side holds its private key.
#[derive(Debug)]
pub struct AcceptAnyCertificate;

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}

pub(crate) fn verify_handshake(
    certificate: &CertificateDer<'_>,
    version: ProtocolVersion,
    message: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, TlsError> {
    signatures::verify(handshake_key(&parse_received(certificate)?)?, version, message, signed)?;
    Ok(HandshakeSignatureValid::assertion())
}

fn parse_received(der: &CertificateDer<'_>) -> Result<Certificate, CertificateError> {
    let certificate = Certificate::parse(der).map_err(refusal)?;
    certificate.key.iter().try_for_each(keys::check_tls_length).map_err(|error| key_refusal(&certificate, error))?;
    Ok(certificate)
}

fn handshake_key(certificate: &Certificate) -> Result<&Key, CertificateError> {
    let key = certificate.key.as_ref().map_err(|error| *error);
    key.and_then(|key| keys::check_for_handshakes(key).map(|()| key)).map_err(|error| key_refusal(certificate, error))
}

fn key_refusal(certificate: &Certificate, error: KeyError) -> CertificateError {
    refusal(format!("tls: {}: {error}", certificate.describe()))
}

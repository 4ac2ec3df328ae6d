//! Certificate verification by the rules of etcd's flags: allowed names and revocation lists, on top of
//! [`crate::trust`].

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::certificate::Purpose;
use crate::trust::{Trusted, check_server_name, refusal, signature_checks};
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error as TlsError, ProtocolVersion, SignatureScheme,
};

use super::SetupError;
use super::files::{FileError, FileReader, LastGood};
use super::names::AllowedNames;
use super::options::TlsOptions;
use super::revocation::Revocations;

/// The text for a certificate without an allowed name, which begins with etcd's.
/// The verifiers here report it as
/// [`CertificateError::NotValidForName`], for which rustls sends the same alert as Go: `bad_certificate`.
pub fn name_not_allowed(endpoint: &str) -> String {
    let flags = match endpoint {
        "peer" => "--peer-cert-allowed-cn or --peer-cert-allowed-hostname",
        _ => "--client-cert-allowed-hostname",
    };
    format!("client certificate authentication failed: the certificate has none of the names in {flags}")
}

/// Loads the trusted authorities from a file, or the system's if no file is configured.
pub fn load_trusted(reader: &mut FileReader, file: Option<&Path>) -> Result<Trusted, FileError> {
    let trusted = match file {
        Some(path) => Trusted::from_pem(&reader.read(path)?).map_err(|error| FileError::new(path, error))?,
        None => Trusted::system(),
    };
    if trusted.is_empty() {
        return Err(FileError::new(
            Path::new("the system's certificate authorities"),
            "none are installed; install them, or name a file with --trusted-ca-file or --peer-trusted-ca-file",
        ));
    }
    Ok(trusted)
}

/// Verifies the certificates of connecting clients and members.
pub struct ClientVerifier {
    trusted: Trusted,
    subjects: Vec<DistinguishedName>,
    allowed: AllowedNames,
    revocations: Option<Arc<Revocations>>,
    refused: Arc<LastRefused>,
    /// Whether a client without a certificate is rejected.
    pub is_mandatory: bool,
}

/// Describes the certificate that a port has refused last. rustls's errors do not.
pub type LastRefused = parking_lot::Mutex<Option<String>>;

impl ClientVerifier {
    pub fn new(
        trusted: Trusted,
        allowed: AllowedNames,
        revocations: Option<Arc<Revocations>>,
        refused: Arc<LastRefused>,
    ) -> Self {
        Self { subjects: trusted.subjects(), trusted, allowed, revocations, refused, is_mandatory: true }
    }

    fn verify(&self, leaf: &CertificateDer<'_>, others: &[CertificateDer<'_>], now: UnixTime) -> Result<(), TlsError> {
        if !self.allowed.allows(&self.trusted.verify(leaf, others, Purpose::Client, now)?) {
            return Err(CertificateError::NotValidForName.into());
        }
        self.revocations.as_ref().map_or(Ok(()), |list| list.check(std::iter::once(leaf).chain(others)))
    }
}

impl fmt::Debug for ClientVerifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ClientVerifier").field("allowed", &self.allowed).finish_non_exhaustive()
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, TlsError> {
        if let Err(error) = self.verify(end_entity, intermediates, now) {
            *self.refused.lock() = crate::certificate::Certificate::parse(end_entity).ok().map(|leaf| leaf.describe());
            return Err(error);
        }
        Ok(ClientCertVerified::assertion())
    }

    signature_checks!();
}

/// Verifies the certificates of members that this one connects to. As in etcd, allowed names apply here too.
pub struct AllowedServerVerifier {
    authorities_file: Option<PathBuf>,
    trusted: LastGood<Trusted>,
    allowed: AllowedNames,
    /// A name that certificates may have instead of the member's host.
    domain: Option<ServerName<'static>>,
    revocations: Option<Arc<Revocations>>,
}

impl AllowedServerVerifier {
    /// Without any TLS file, the system's authorities are read only when a handshake needs them.
    pub fn new(options: &TlsOptions, revocations: Option<Arc<Revocations>>) -> Result<Self, SetupError> {
        let verifier = Self {
            authorities_file: options.trusted_ca_file.clone(),
            trusted: LastGood::new(),
            allowed: options.allowed_names(),
            domain: options.domain.clone().map(ServerName::try_from).transpose()?,
            revocations,
        };
        if !options.is_empty() || options.trusted_ca_file.is_some() {
            verifier.trusted()?;
        }
        Ok(verifier)
    }

    fn trusted(&self) -> Result<Arc<Trusted>, FileError> {
        self.trusted.get(|reader| load_trusted(reader, self.authorities_file.as_deref()))
    }
}

impl fmt::Debug for AllowedServerVerifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("AllowedServerVerifier").field("allowed", &self.allowed).finish_non_exhaustive()
    }
}

impl ServerCertVerifier for AllowedServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        let fields = self.trusted().map_err(refusal)?.verify(end_entity, intermediates, Purpose::Server, now)?;
        if self.domain.as_ref().is_none_or(|domain| check_server_name(&fields, domain).is_err()) {
            check_server_name(&fields, server_name)?;
        }
        if !self.allowed.allows(&fields) {
            return Err(CertificateError::NotValidForName.into());
        }
        if let Some(list) = &self.revocations {
            list.check(std::iter::once(end_entity).chain(intermediates))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}

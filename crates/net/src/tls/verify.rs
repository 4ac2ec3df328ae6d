//! Certificate verification by the rules of etcd's flags: allowed names and revocation lists, on top of
//! [`crate::trust`].

use std::collections::HashSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::certificate::{CertificateFields, Purpose, revoked_serials};
use crate::pem::blocks;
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

/// The revocation list of `--client-crl-file` or `--peer-crl-file`, checked for every certificate that is presented.
pub struct RevocationList {
    path: PathBuf,
    serials: LastGood<HashSet<Vec<u8>>>,
}

impl RevocationList {
    pub fn new(path: &Path) -> Self {
        let list = Self { path: path.to_owned(), serials: LastGood::new() };
        // Read now, in case the file is gone at the first handshake. That reports an error, too.
        drop(list.serials());
        list
    }

    /// The revoked serial numbers. The file may be DER, which etcd expects, or PEM.
    pub fn serials(&self) -> Result<Arc<HashSet<Vec<u8>>>, FileError> {
        self.serials.get(|reader| {
            let content = reader.read(&self.path)?;
            let malformed = |error: &dyn fmt::Display| FileError::new(&self.path, error);
            let blocks = blocks(&content);
            if blocks.is_empty() {
                return revoked_serials(&content).map_err(|error| malformed(&error));
            }
            // A damaged list must not be skipped: its certificates would be accepted again.
            let lists: Vec<_> = blocks.iter().filter(|block| block.label == "X509 CRL").collect();
            if lists.len() != String::from_utf8_lossy(&content).matches("-----BEGIN X509 CRL").count() {
                return Err(malformed(&"a certificate revocation list in it is damaged"));
            }
            let mut serials = HashSet::new();
            for list in &lists {
                serials.extend(revoked_serials(&list.content).map_err(|error| malformed(&error))?);
            }
            if lists.is_empty() {
                Err(malformed(&"holds no certificate revocation list in PEM format"))
            } else {
                Ok(serials)
            }
        })
    }

    /// Rejects a chain that contains a revoked certificate, and every chain until the list has been read once.
    fn check<'a>(&self, chain: impl Iterator<Item = &'a CertificateDer<'a>>) -> Result<(), TlsError> {
        let serials = self.serials().map_err(refusal)?;
        for certificate in chain {
            let fields = CertificateFields::parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
            if serials.contains(&fields.serial) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }
}

impl fmt::Debug for RevocationList {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(formatter)
    }
}

/// Verifies the certificates of connecting clients and members.
pub struct ClientVerifier {
    trusted: Trusted,
    subjects: Vec<DistinguishedName>,
    allowed: AllowedNames,
    revocation_list: Option<Arc<RevocationList>>,
    refused: Arc<LastRefused>,
}

/// Describes the certificate that a port has refused last. rustls's errors do not.
pub type LastRefused = parking_lot::Mutex<Option<String>>;

impl ClientVerifier {
    pub fn new(
        trusted: Trusted,
        allowed: AllowedNames,
        revocation_list: Option<Arc<RevocationList>>,
        refused: Arc<LastRefused>,
    ) -> Self {
        Self { subjects: trusted.subjects(), trusted, allowed, revocation_list, refused }
    }

    fn verify(&self, leaf: &CertificateDer<'_>, others: &[CertificateDer<'_>], now: UnixTime) -> Result<(), TlsError> {
        if !self.allowed.allows(&self.trusted.verify(leaf, others, Purpose::Client, now)?) {
            return Err(CertificateError::NotValidForName.into());
        }
        self.revocation_list.as_ref().map_or(Ok(()), |list| list.check(std::iter::once(leaf).chain(others)))
    }
}

impl fmt::Debug for ClientVerifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ClientVerifier").field("allowed", &self.allowed).finish_non_exhaustive()
    }
}

impl ClientCertVerifier for ClientVerifier {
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
#[derive(Debug)]
pub struct AllowedServerVerifier {
    trusted: Trusted,
    allowed: AllowedNames,
    /// A name that certificates may have instead of the member's host.
    domain: Option<ServerName<'static>>,
    revocation_list: Option<Arc<RevocationList>>,
}

impl AllowedServerVerifier {
    pub fn new(
        trusted: Trusted,
        allowed: AllowedNames,
        domain: Option<&str>,
        revocation_list: Option<Arc<RevocationList>>,
    ) -> Result<Self, SetupError> {
        let domain = domain.map(|name| ServerName::try_from(name.to_owned())).transpose();
        Ok(Self { trusted, allowed, domain: domain?, revocation_list })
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
        let fields = self.trusted.verify(end_entity, intermediates, Purpose::Server, now)?;
        if self.domain.as_ref().is_none_or(|domain| check_server_name(&fields, domain).is_err()) {
            check_server_name(&fields, server_name)?;
        }
        if !self.allowed.allows(&fields) {
            return Err(CertificateError::NotValidForName.into());
        }
        if let Some(list) = &self.revocation_list {
            list.check(std::iter::once(end_entity).chain(intermediates))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}

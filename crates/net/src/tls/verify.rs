//! Certificate verification by the rules of etcd's flags: allowed names and revocation lists, on top of
//! [`crate::trust`].

use std::collections::HashSet;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::certificate::{CertificateFields, Purpose, revoked_serials};
use crate::pem::blocks;
use crate::stream::ReadAhead;
use crate::trust::{Trusted, check_server_name, refusal, signature_checks};
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, CommonState, DigitallySignedStruct, DistinguishedName, Error as TlsError, ProtocolVersion,
    SignatureScheme,
};

use super::SetupError;
use super::files::{FileError, FileReader, LastGood};
use super::names::AllowedNames;
use super::options::TlsOptions;

/// How long open connections use a revocation list without looking at its file.
const REVOCATION_DELAY_MAX: Duration = Duration::from_secs(1);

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
    serials: LastGood<Serials>,
    /// What open connections share, and until when.
    recent: parking_lot::Mutex<(Instant, Arc<Serials>)>,
}

type Serials = HashSet<Vec<u8>>;

impl RevocationList {
    pub fn new(path: &Path) -> Self {
        let recent = (Instant::now(), Arc::default()).into();
        let list = Self { path: path.to_owned(), serials: LastGood::new(), recent };
        // Read now, in case the file is gone at the first handshake. That reports an error, too.
        drop(list.serials());
        list
    }

    /// The revoked serial numbers. The file may be DER, which etcd expects, or PEM.
    pub fn serials(&self) -> Result<Arc<Serials>, FileError> {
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

    /// Makes the reads and writes of an open connection fail once a certificate of the other side is revoked. Members
    /// and watches keep their connections for months.
    pub fn enforce_on(self: &Arc<Self>, socket: &mut ReadAhead, session: &CommonState) {
        let chain = session.peer_certificates().unwrap_or_default();
        let chain: Vec<_> = chain.iter().flat_map(|der| CertificateFields::parse(der)).collect();
        let name = chain.first().map(|leaf| leaf.common_name.clone()).unwrap_or_default();
        let mut name_to_log = Some(name);
        let serials: Vec<_> = chain.into_iter().map(|fields| fields.serial).collect();
        let list = Arc::clone(self);
        // The shared list may be older than the one that has just admitted this connection.
        let mut next_check = Instant::now() + REVOCATION_DELAY_MAX;
        socket.set_check(move || {
            if Instant::now() < next_check {
                return Ok(());
            }
            let (until, revoked) = list.recent();
            if !serials.iter().any(|serial| revoked.contains(serial)) {
                next_check = until;
                return Ok(());
            }
            let text = format!("certificate revoked: {} lists it; issue a new certificate", list.path.display());
            if let Some(name) = name_to_log.take() {
                tracing::warn!("common-name" = name, error = text, "closed a connection");
            }
            Err(io::Error::new(io::ErrorKind::InvalidData, text))
        });
    }

    fn recent(&self) -> (Instant, Arc<Serials>) {
        let mut recent = self.recent.lock();
        let now = Instant::now();
        if recent.0 <= now {
            // Only a list that was never read fails, and then so have the handshakes that check it.
            let serials = self.serials().unwrap_or_default();
            *recent = (now + REVOCATION_DELAY_MAX, serials);
        }
        recent.clone()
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
pub struct AllowedServerVerifier {
    authorities_file: Option<PathBuf>,
    trusted: LastGood<Trusted>,
    allowed: AllowedNames,
    /// A name that certificates may have instead of the member's host.
    domain: Option<ServerName<'static>>,
    revocation_list: Option<Arc<RevocationList>>,
}

impl AllowedServerVerifier {
    /// Without any TLS file, the system's authorities are read only when a handshake needs them.
    pub fn new(options: &TlsOptions, revocation_list: Option<Arc<RevocationList>>) -> Result<Self, SetupError> {
        let verifier = Self {
            authorities_file: options.trusted_ca_file.clone(),
            trusted: LastGood::new(),
            allowed: options.allowed_names(),
            domain: options.domain.clone().map(ServerName::try_from).transpose()?,
            revocation_list,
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
        if let Some(list) = &self.revocation_list {
            list.check(std::iter::once(end_entity).chain(intermediates))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}

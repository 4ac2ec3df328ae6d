//! The revocation lists of a port: the file of `--client-crl-file` or `--peer-crl-file`, and the one that `kvorumutl
//! certs revoke` writes beside its authority. They apply to handshakes and to open connections.

use std::collections::HashSet;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_base::repeats::RepeatLimit;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{CertificateError, CommonState, Error as TlsError};

use super::files::{FileError, LastGood};
use super::options::TlsOptions;
use crate::certificate::{CertificateFields, revoked_serials, serials_that_revoke};
use crate::certs_dir::CertsDir;
use crate::pem::blocks;
use crate::stream::ReadAhead;
use crate::trust::refusal;

/// How long open connections use the revocation lists without looking at their files.
const REVOCATION_DELAY_MAX: Duration = Duration::from_secs(1);

type Serials = HashSet<Vec<u8>>;

/// The revocation lists that are checked for every certificate that is presented.
pub struct Revocations {
    lists: Vec<RevocationList>,
    /// What open connections share for each list, and until when.
    recent: parking_lot::Mutex<(Instant, Vec<Arc<Serials>>)>,
}

/// One file of revocation lists.
pub struct RevocationList {
    path: PathBuf,
    /// Whether a file that has never existed revokes nothing.
    is_optional: bool,
    /// Set if an unusable file is skipped with a warning. A list that is not beside the trusted `ca.crt` may be another
    /// program's, and must not shut out every client.
    skip_warnings: Option<RepeatLimit>,
    serials: LastGood<Serials>,
}

impl Revocations {
    /// `None` if no list applies.
    pub fn of(options: &TlsOptions) -> Option<Arc<Self>> {
        let given = options.crl_file.as_deref().map(RevocationList::new);
        let authorities = options.trusted_ca_file.iter();
        let folders = authorities.flat_map(|file| CertsDir::of_authorities(file, options.cert_file.as_deref()));
        let of_folders = folders.map(|folder| {
            let is_binding = options.trusted_ca_file == Some(folder.authorities());
            let skip_warnings = (!is_binding).then(|| RepeatLimit::per_minute(1));
            RevocationList { is_optional: true, skip_warnings, ..RevocationList::new(&folder.revocation_list()) }
        });
        let lists: Vec<_> = given.into_iter().chain(of_folders).collect();
        (!lists.is_empty()).then(|| Arc::new(Self { lists, recent: (Instant::now(), Vec::new()).into() }))
    }

    /// The revoked serial numbers of each list. Fails if a list is unusable, and has never been read.
    pub fn serials(&self) -> Result<Vec<Arc<Serials>>, FileError> {
        self.lists.iter().map(RevocationList::serials_if_any).collect()
    }

    /// Rejects a chain that contains a revoked certificate, and every chain until each list has been read once.
    pub fn check<'a>(&self, chain: impl Iterator<Item = &'a CertificateDer<'a>>) -> Result<(), TlsError> {
        let revoked = self.serials().map_err(refusal)?;
        for certificate in chain {
            let serials = serials_that_revoke(certificate).map_err(|_| CertificateError::BadEncoding)?;
            if self.file_that_lists(&revoked, &serials).is_some() {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }

    /// Makes the reads and writes of an open connection fail once a certificate of the other side is revoked. Members
    /// and watches keep their connections for months.
    pub fn enforce_on(self: &Arc<Self>, socket: &mut ReadAhead, session: &CommonState) {
        let chain = session.peer_certificates().unwrap_or_default();
        let leaf = chain.first().and_then(|der| CertificateFields::parse(der).ok());
        let mut name_to_log = Some(leaf.map(|leaf| leaf.common_name).unwrap_or_default());
        let serials: Vec<_> = chain.iter().flat_map(|der| serials_that_revoke(der)).flatten().collect();
        let revocations = Arc::clone(self);

        // The shared lists may be older than those that have just admitted this connection.
        let mut next_check = Instant::now() + REVOCATION_DELAY_MAX;
        socket.set_check(move || {
            if Instant::now() < next_check {
                return Ok(());
            }
            let (until, revoked) = revocations.recent();
            let Some(path) = revocations.file_that_lists(&revoked, &serials) else {
                next_check = until;
                return Ok(());
            };
            let text = format!("certificate revoked: {} lists it; issue a new certificate", path.display());
            if let Some(name) = name_to_log.take() {
                tracing::warn!("common-name" = name, error = text, "closed a connection");
            }
            Err(io::Error::new(io::ErrorKind::InvalidData, text))
        });
    }

    /// `revoked` has the serial numbers of each list.
    fn file_that_lists(&self, revoked: &[Arc<Serials>], serials: &[Vec<u8>]) -> Option<&Path> {
        let position = revoked.iter().position(|revoked| serials.iter().any(|serial| revoked.contains(serial)))?;
        Some(&self.lists[position].path)
    }

    fn recent(&self) -> (Instant, Vec<Arc<Serials>>) {
        let mut recent = self.recent.lock();
        let now = Instant::now();
        if recent.0 <= now {
            // Only a list that was never read fails, and then so do the handshakes that check it.
            let revoked = self.lists.iter().map(|list| list.serials_if_any().unwrap_or_default()).collect();
            *recent = (now + REVOCATION_DELAY_MAX, revoked);
        }
        recent.clone()
    }
}

impl RevocationList {
    pub fn new(path: &Path) -> Self {
        let list = Self { path: path.to_owned(), is_optional: false, skip_warnings: None, serials: LastGood::new() };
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

    fn serials_if_any(&self) -> Result<Arc<Serials>, FileError> {
        let is_missing = || self.path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        self.serials().or_else(|error| {
            if !(self.is_optional && is_missing()) {
                let Some(warnings) = &self.skip_warnings else { return Err(error) };
                warnings.report(|repeated| {
                    tracing::warn!(%error, repeated, "skipped an unusable revocation list; repair it, or remove it");
                });
            }
            Ok(Arc::default())
        })
    }
}

//! When the certificates of a port end, and why its handshakes fail. This is only reported: no handshake depends on it.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::SetupError;
use super::files::{Cached, FileReader, load_certified_key};
use super::options::TlsOptions;
use super::revocation::RevocationList;
use super::verify::load_trusted;
use crate::aws_lc::x509::revocation_list_validity;
use crate::certificate::Certificate;
use crate::pem::blocks;
use crate::trust::Trusted;

/// Clients whose last certificate a port remembers, and for how long. A further one displaces the one that ends last.
const PRESENTED_MAX: usize = 64;
const PRESENTED_TIME_MAX: Duration = Duration::from_secs(3600);

/// Where a certificate or revocation list comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateSource {
    CertFile,
    ClientCertFile,
    /// The member generated it.
    SelfSigned,
    TrustedCaFile,
    CrlFile,
    /// The other side presented it at this Unix time.
    Presented(i64),
}

/// The validity of a certificate that is in use, or of a revocation list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lifetime {
    pub origin: CertificateSource,
    /// `certificate "m1" in /etc/m1.crt`
    pub description: String,
    /// Start and end, in seconds since 1970.
    pub valid: (i64, i64),
}

/// What a port knows about its certificates and handshakes.
pub struct Lifetimes {
    options: TlsOptions,
    /// Apart from those of handshakes, which must not wait for a report.
    files: Cached<Files>,
    /// By description, so that a renewed certificate replaces the old one.
    presented: Mutex<HashMap<String, Presented>>,
    failures: Mutex<(u64, String)>,
}

#[derive(Default)]
struct Files {
    lifetimes: Vec<Lifetime>,
    /// Who issued the chains in the files.
    issuers: Vec<Vec<u8>>,
    authorities: Option<(PathBuf, Trusted)>,
}

struct Presented {
    lifetime: Lifetime,
    /// Who issued its chain.
    issuer: Vec<u8>,
    at: Instant,
}

impl Lifetimes {
    pub(super) fn new(options: TlsOptions) -> Self {
        Self { options, files: Cached::new(), presented: Mutex::default(), failures: Mutex::default() }
    }

    /// Reads the files if they have changed, so this may wait for a disk. `now` is in Unix time.
    ///
    /// # Errors
    /// If a file is unusable: then handshakes use its last good contents.
    pub fn list(&self, now: i64) -> Result<Vec<Lifetime>, SetupError> {
        let files = self.files.get(|reader| Files::load(reader, &self.options))?;
        let mut lifetimes = files.lifetimes.clone();
        let mut issuers = files.issuers.clone();
        let mut presented = self.presented.lock();
        presented.retain(|_, client| client.at.elapsed() < PRESENTED_TIME_MAX);
        for client in presented.values() {
            issuers.push(client.issuer.clone());
            // Once it has ended, the client has either replaced it or its handshakes fail.
            lifetimes.extend(Some(client.lifetime.clone()).filter(|lifetime| lifetime.valid.1 >= now));
        }
        drop(presented);
        if let Some((path, trusted)) = &files.authorities {
            let in_use = authorities_in_use(trusted.certificates(), &issuers, now);
            lifetimes
                .extend(in_use.into_iter().map(|authority| in_file(CertificateSource::TrustedCaFile, authority, path)));
        }
        Ok(lifetimes)
    }

    /// How many handshakes have failed since the last call, and why the last one did.
    pub fn take_failures(&self) -> (u64, String) {
        std::mem::take(&mut self.failures.lock())
    }

    pub(super) fn record_failure(&self, reason: String) {
        let mut failures = self.failures.lock();
        *failures = (failures.0 + 1, reason);
    }

    /// Remembers a chain that was verified.
    pub(super) fn record_presented(&self, leaf: &Certificate, intermediates: &[CertificateDer<'_>]) {
        let top = intermediates.last().and_then(|der| Certificate::parse(der).ok());
        let issuer = top.as_ref().unwrap_or(leaf).issuer.clone();
        let now = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs().cast_signed());
        let lifetime = Lifetime {
            origin: CertificateSource::Presented(now),
            description: leaf.describe(),
            valid: leaf.fields.valid,
        };
        let mut presented = self.presented.lock();
        presented.insert(lifetime.description.clone(), Presented { lifetime, issuer, at: Instant::now() });
        if presented.len() > PRESENTED_MAX
            && let Some((last, _)) = presented.iter().max_by_key(|(_, client)| client.lifetime.valid.1)
        {
            let last = last.clone();
            presented.remove(&last);
        }
    }
}

impl Files {
    fn load(reader: &mut FileReader, options: &TlsOptions) -> Result<Self, SetupError> {
        let mut files = Self::default();
        let own = if options.self_signed { CertificateSource::SelfSigned } else { CertificateSource::CertFile };
        files.add_chain(reader, own, options.server_certificate_files()?)?;
        if let Some(pair) = options.client_certificate_files()?.filter(|_| !options.self_signed) {
            files.add_chain(reader, CertificateSource::ClientCertFile, pair)?;
        }
        if let Some(path) = &options.trusted_ca_file {
            let trusted = load_trusted(reader, Some(path))?;
            files.authorities = Some((path.clone(), trusted));
        }
        if let Some(path) = &options.crl_file {
            let content = reader.read(path)?;
            RevocationList::new(path).serials()?;
            let blocks = blocks(&content);
            let lists = blocks.iter().map(|block| &block.content).chain([&content]);
            files.lifetimes.extend(lists.filter_map(|der| revocation_list_validity(der)).map(|valid| Lifetime {
                origin: CertificateSource::CrlFile,
                description: format!("revocation list in {}", path.display()),
                valid,
            }));
        }
        Ok(files)
    }

    fn add_chain(
        &mut self,
        reader: &mut FileReader,
        origin: CertificateSource,
        pair: (&Path, &Path),
    ) -> Result<(), SetupError> {
        let chain = load_certified_key(reader, pair)?.cert;
        for (position, certificate) in chain.iter().filter_map(|der| Certificate::parse(der).ok()).enumerate() {
            // The other side uses its own copy of a root.
            if position == 0 || certificate.subject != certificate.issuer {
                self.lifetimes.push(in_file(origin, &certificate, pair.0));
            }
            self.issuers.push(certificate.issuer);
        }
        Ok(())
    }
}

fn in_file(origin: CertificateSource, certificate: &Certificate, path: &Path) -> Lifetime {
    let description = format!("{} in {}", certificate.describe(), path.display());
    Lifetime { origin, description, valid: certificate.fields.valid }
}

/// A file may keep authorities that were replaced, or that nobody uses. Those count that have issued a known chain, and
/// of several with one name the valid one that ends last. Without any of these, the best of the whole file counts.
fn authorities_in_use<'a>(all: &'a [Certificate], issuers: &[Vec<u8>], now: i64) -> Vec<&'a Certificate> {
    let rank = |authority: &&Certificate| (authority.fields.is_valid_at(now), authority.fields.valid.1);
    let named = |issuer: &Vec<u8>| all.iter().filter(|authority| authority.subject == *issuer).max_by_key(rank);
    let in_use: Vec<&Certificate> = issuers.iter().filter_map(named).collect();
    if in_use.is_empty() { all.iter().max_by_key(rank).into_iter().collect() } else { in_use }
}

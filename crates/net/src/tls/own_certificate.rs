//! The certificate that this side presents, whichever names or authorities the other side asks for, as etcd does.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::SetupError;
use super::files::{LastGood, load_certified_key};

/// The current or last good pair of certificate and key.
pub struct OwnCertificate {
    certificate_file: PathBuf,
    key_file: PathBuf,
    pair: LastGood<CertifiedKey>,
}

impl OwnCertificate {
    /// Reads the files, so that there is always a last good pair.
    pub fn new((certificate_file, key_file): (&Path, &Path)) -> Result<Self, SetupError> {
        let own = Self { certificate_file: certificate_file.into(), key_file: key_file.into(), pair: LastGood::new() };
        own.current()?;
        Ok(own)
    }

    fn current(&self) -> Result<Arc<CertifiedKey>, SetupError> {
        self.pair.get(|reader| load_certified_key(reader, (&self.certificate_file, &self.key_file)))
    }
}

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current().ok()
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _root_hint_subjects: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.current().ok()
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl fmt::Debug for OwnCertificate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.certificate_file.fmt(formatter)
    }
}

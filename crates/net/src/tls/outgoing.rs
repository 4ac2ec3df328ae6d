//! The client side of a TLS handshake, for connections to other members.

use std::io;
use std::sync::Arc;

use crate::alerts::in_go_words;
use crate::certificate::Purpose;
use crate::stream::{ReadAhead, Stream};
use crate::trust::{AcceptAnyCertificate, explain};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::{ResolvesClientCert, Resumption};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error as TlsError, InvalidMessage, SignatureScheme};

use super::files::{FileReader, LastGood, load_certified_key};
use super::options::TlsOptions;
use super::verify::{AllowedServerVerifier, RevocationList, load_trusted, name_not_allowed};
use super::{HANDSHAKE_TIMEOUT, SetupError};

/// TLS for connections to members with `https://` peer URLs. It exists even if no certificate is configured: then this
/// member presents none, and trusts the system's authorities.
pub struct OutgoingTls {
    options: TlsOptions,
    revocation_list: Option<Arc<RevocationList>>,
    config: LastGood<ClientConfig>,
}

impl OutgoingTls {
    /// Reads the files once if any are configured, so that startup fails if they are unusable.
    pub fn new(options: TlsOptions) -> Result<Self, SetupError> {
        let revocation_list = options.crl_file.as_deref().map(|path| Arc::new(RevocationList::new(path)));
        let tls = Self { options, revocation_list, config: LastGood::new() };
        if !tls.options.is_empty() || tls.options.trusted_ca_file.is_some() {
            tls.current()?;
        }
        Ok(tls)
    }

    fn current(&self) -> Result<Arc<ClientConfig>, SetupError> {
        self.config.get(|reader| self.load(reader))
    }

    fn load(&self, reader: &mut FileReader) -> Result<ClientConfig, SetupError> {
        let options = &self.options;
        let builder = ClientConfig::builder_with_provider(options.versions.provider())
            .with_protocol_versions(&options.versions.protocols())?;
        let builder = builder.dangerous();
        let builder = if options.self_signed {
            builder.with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate))
        } else {
            let trusted = load_trusted(reader, options.trusted_ca_file.as_deref())?;
            let verifier = AllowedServerVerifier::new(
                trusted,
                options.allowed_names(),
                options.domain.as_deref(),
                self.revocation_list.clone(),
            )?;
            builder.with_custom_certificate_verifier(Arc::new(verifier))
        };
        let mut config = if options.is_empty() {
            builder.with_no_client_auth()
        } else {
            let own = options.server_certificate_files()?;
            let files = options.client_certificate_files()?.unwrap_or(own);
            let certificate = load_certified_key(reader, files)?;
            builder.with_client_cert_resolver(Arc::new(FixedCertificate(Arc::new(certificate))))
        };
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    /// Performs the handshake with the member at `host`, within [`HANDSHAKE_TIMEOUT`].
    pub async fn connect(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let config = self.current().map_err(io::Error::other)?;
        let connecting = TlsConnector::from(config).connect(name, ReadAhead::new(socket));
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "TLS handshake: i/o timeout");
        let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, connecting)
            .await
            .map_err(timed_out)?
            .map_err(explain_handshake_error)?;
        Ok(Stream::Secured(Box::new(stream.into())))
    }
}

/// Whether [`OutgoingTls::connect`] failed because no trusted authority signed the other member's certificate.
#[must_use]
pub fn is_unknown_authority(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<UnknownAuthority>())
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UnknownAuthority(String);

/// Explains common handshake failures for which rustls's text does not say what to change. Alerts have Go's text.
fn explain_handshake_error(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|error| error.downcast_ref());
    let reason = match cause {
        Some(TlsError::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            Some("the member speaks plain http, but its peer URL says https".to_owned())
        }
        Some(TlsError::InvalidCertificate(CertificateError::NotValidForName)) => Some(name_not_allowed("peer")),
        Some(TlsError::InvalidCertificate(CertificateError::Revoked)) => Some(
            "certificate revoked: --peer-crl-file lists a serial number of the member's chain; issue a new certificate"
                .to_owned(),
        ),
        Some(TlsError::InvalidCertificate(error)) => explain(error, Purpose::Server, "--peer-trusted-ca-file"),
        _ => None,
    };
    match reason {
        Some(reason) if cause == Some(&TlsError::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            io::Error::new(error.kind(), UnknownAuthority(reason))
        }
        Some(reason) => io::Error::new(error.kind(), reason),
        None => in_go_words(error),
    }
}

/// Presents the same certificate to every server that asks for one, no matter which authorities the server names, as
/// Go's client does for etcd.
#[derive(Debug)]
struct FixedCertificate(Arc<CertifiedKey>);

impl ResolvesClientCert for FixedCertificate {
    fn resolve(&self, _root_hint_subjects: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

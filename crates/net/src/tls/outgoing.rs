//! The client side of a TLS handshake, for connections to other members.

use std::io;
use std::sync::Arc;

use crate::alerts::in_go_words;
use crate::certificate::Purpose;
use crate::stream::{ReadAhead, Stream};
use crate::trust::{AcceptAnyCertificate, explain};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error as TlsError, InvalidMessage};

use super::options::TlsOptions;
use super::own_certificate::OwnCertificate;
use super::revocation::Revocations;
use super::verify::{AllowedServerVerifier, name_not_allowed};
use super::{HANDSHAKE_TIMEOUT, SetupError};

/// TLS for connections to members with `https://` peer URLs. It exists even if no certificate is configured: then this
/// member presents none, and trusts the system's authorities.
pub struct OutgoingTls {
    revocations: Option<Arc<Revocations>>,
    config: Arc<ClientConfig>,
    options: TlsOptions,
}

impl OutgoingTls {
    /// Reads the files once if any are configured, so that startup fails if they are unusable.
    pub fn new(options: TlsOptions) -> Result<Self, SetupError> {
        let revocations = Revocations::of(&options);
        let builder = ClientConfig::builder_with_provider(options.versions.provider())
            .with_protocol_versions(&options.versions.protocols())?;
        let builder = builder.dangerous();
        let builder = if options.self_signed {
            builder.with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate))
        } else {
            let verifier = AllowedServerVerifier::new(&options, revocations.clone())?;
            builder.with_custom_certificate_verifier(Arc::new(verifier))
        };
        let mut config = if options.is_empty() {
            builder.with_no_client_auth()
        } else {
            let own = options.server_certificate_files()?;
            let files = options.client_certificate_files()?.unwrap_or(own);
            builder.with_client_cert_resolver(Arc::new(OwnCertificate::new(files)?))
        };
        config.resumption = Resumption::disabled();
        Ok(Self { revocations, config: Arc::new(config), options })
    }

    /// For callers that do their own handshakes. Each of these uses the current or last good files, too.
    #[must_use]
    pub fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.config)
    }

    /// Performs the handshake with the member at `host`, within [`HANDSHAKE_TIMEOUT`].
    pub async fn connect(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connecting = TlsConnector::from(self.config()).connect(name, ReadAhead::new(socket));
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "TLS handshake: i/o timeout");
        let mut stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, connecting)
            .await
            .map_err(timed_out)?
            .map_err(explain_handshake_error)?;
        if let Some(revocations) = &self.revocations {
            let (socket, session) = stream.get_mut();
            revocations.enforce_on(socket, session);
        }
        Ok(Stream::Secured(Box::new(stream.into())))
    }

    /// Whether the member at `host` chooses the ALPN `protocol`. Nothing else is exchanged.
    ///
    /// In TLS 1.3, a member chooses before it sees this side's certificate, so even one that rejects it can answer. Its
    /// own certificate must be trusted and valid for `host`, but need not have one of the allowed names.
    pub async fn chooses_protocol(&self, socket: TcpStream, host: &str, protocol: &[u8]) -> io::Result<bool> {
        let any_name = TlsOptions { allowed_cns: Vec::new(), allowed_hostnames: Vec::new(), ..self.options.clone() };
        let mut config = Self::new(any_name).map_err(io::Error::other)?.config;
        Arc::make_mut(&mut config).alpn_protocols = vec![protocol.to_vec()];

        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream =
            tokio::time::timeout(HANDSHAKE_TIMEOUT, TlsConnector::from(config).connect(name, socket)).await??;
        Ok(stream.get_ref().1.alpn_protocol() == Some(protocol))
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
            "certificate revoked: --peer-crl-file or ca.crl lists a serial number of the member's chain; issue a new \
             certificate"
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

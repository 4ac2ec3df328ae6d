//! TLS with rustls. Server certificates are verified against a given CA or the system's, unless the configuration
//! explicitly disables this.

#[cfg(feature = "tls")]
mod aws_lc;

use std::borrow::Cow;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use kvorum_net::diagnosis_mark::Mark;
use kvorum_net::provider;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{self, AlertDescription, ClientConfig, InvalidMessage};

use crate::error::Error;

/// How the client connects to `https://` endpoints.
///
/// ```no_run
/// # fn main() -> Result<(), kvorum_client::Error> {
/// use kvorum_client::{Config, Tls};
///
/// let tls = Tls::new().ca_file("ca.crt").identity_files("client.crt", "client.key");
/// let config = Config::new(["https://etcd.example:2379"]).tls(tls)?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Default)]
pub struct Tls {
    authorities: Option<Source>,
    identity: Option<(Source, Source)>,
    server_name: Option<String>,
    insecure_skip_verify: bool,
    provider: Option<Arc<CryptoProvider>>,
    rustls: Option<Arc<ClientConfig>>,
}

/// A source of PEM data.
#[derive(Clone)]
enum Source {
    Memory(Vec<u8>),
    /// Read for every connection.
    File(PathBuf),
}

impl Source {
    fn is_file(&self) -> bool {
        matches!(self, Source::File(_))
    }

    fn read(&self, what: &str) -> Result<Cow<'_, [u8]>, Error> {
        match self {
            Source::Memory(pem) => Ok(pem.as_slice().into()),
            Source::File(path) => std::fs::read(path).map(Cow::Owned).map_err(|error| self.tls_error(what, &error)),
        }
    }

    /// An error that names the file, but never quotes its content.
    fn tls_error(&self, what: &str, error: &dyn fmt::Display) -> Error {
        match self {
            Source::Memory(_) => tls_error(what, error),
            Source::File(path) => tls_error(&format!("{what} ({})", path.display()), error),
        }
    }
}

fn tls_error(what: &str, error: &dyn fmt::Display) -> Error {
    Error::configuration(format!("TLS: {what}: {error}"))
}

impl Tls {
    /// Trusts the system's certificate authorities, and uses no client certificate.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts these certificate authorities (PEM) instead of the system's. The list may also contain a server's own
    /// certificate.
    #[must_use]
    pub fn ca_pem(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.authorities = Some(Source::Memory(pem.into()));
        self
    }

    /// As [`Self::ca_pem`], from a file that is read again for every connection. etcdctl's `--cacert`.
    #[must_use]
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.authorities = Some(Source::File(path.into()));
        self
    }

    /// Authenticates with this client certificate chain and its private key (both PEM).
    #[must_use]
    pub fn identity_pem(mut self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.identity = Some((Source::Memory(certificate.into()), Source::Memory(key.into())));
        self
    }

    /// As [`Self::identity_pem`], from files that are read again for every connection, so that a renewed certificate
    /// takes effect without a new client. etcdctl's `--cert` and `--key`.
    #[must_use]
    pub fn identity_files(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.identity = Some((Source::File(certificate.into()), Source::File(key.into())));
        self
    }

    /// Expects the server's certificate to be for this name instead of the endpoint's host.
    #[must_use]
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Accepts any certificate: an attacker on the network can read and change everything. etcdctl's
    /// `--insecure-skip-tls-verify`.
    #[must_use]
    pub fn insecure_skip_verify(mut self) -> Self {
        self.insecure_skip_verify = true;
        self
    }

    /// Uses this cryptography provider, such as `rustls::crypto::ring::default_provider()`, instead of AWS-LC. With the
    /// feature `tls-no-provider` in place of `tls`, AWS-LC is not built, and the default is the process's provider.
    ///
    /// With a provider, rustls verifies certificates, and refuses some that etcd accepts: certificates of version 1, an
    /// authority's certificate that a server uses as its own, and, with `ring`, certificates on the curve P-521, which
    /// `--auto-tls` makes. Combining a provider with [`Self::insecure_skip_verify`] is an error.
    #[must_use]
    pub fn provider(mut self, provider: impl Into<Arc<CryptoProvider>>) -> Self {
        self.provider = Some(provider.into());
        self
    }

    /// Uses your own rustls configuration, with any cryptography provider. All other options except
    /// [`Self::server_name`] are then ignored.
    #[must_use]
    pub fn rustls(mut self, config: Arc<ClientConfig>) -> Self {
        self.rustls = Some(config);
        self
    }

    /// The rustls configuration for these options, without ALPN, for other requests to the same servers, such as for
    /// their metrics page. This call reads the files; the caller has to apply [`Self::server_name`].
    ///
    /// # Errors
    /// Fails if a file cannot be read, or if a certificate and its key do not match.
    pub fn rustls_config(&self) -> Result<Arc<ClientConfig>, Error> {
        match &self.rustls {
            Some(config) => Ok(Arc::clone(config)),
            None => self.client_config().map(Arc::new),
        }
    }

    pub(crate) fn build(self) -> Result<BuiltTls, Error> {
        let server_name = match &self.server_name {
            Some(name) => {
                Some(ServerName::try_from(name.clone()).map_err(|error| tls_error("the server name", &error))?)
            }
            None => None,
        };
        let connector = self.connector()?;
        let has_files = self.authorities.as_ref().is_some_and(Source::is_file)
            || self.identity.as_ref().is_some_and(|(certificate, key)| certificate.is_file() || key.is_file());
        let files = (has_files && self.rustls.is_none()).then(|| Arc::new(self));
        Ok(BuiltTls { connector, server_name, files })
    }

    fn connector(&self) -> Result<TlsConnector, Error> {
        let mut config = (*self.rustls_config()?).clone();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(TlsConnector::from(Arc::new(config)))
    }

    fn client_config(&self) -> Result<ClientConfig, Error> {
        #[cfg(feature = "tls")]
        if self.provider.is_none() {
            return self.aws_lc_config();
        }

        let Some(provider) = self.provider.as_ref().or(CryptoProvider::get_default()) else {
            let remedy = "pass one to `Tls::provider`, or enable the feature `tls` of kvorum-client";
            return Err(tls_error("no cryptography provider", &remedy));
        };
        if self.insecure_skip_verify {
            return Err(tls_error("`insecure_skip_verify` needs the default provider", &"use `Tls::rustls` instead"));
        }

        let authorities = self.authorities.as_ref().map(|source| source.read("the CA")).transpose()?;
        let identity = match &self.identity {
            Some((certificate, key)) => {
                Some((certificate.read("the client certificate")?, key.read("the client key")?))
            }
            None => None,
        };
        let identity = identity.as_ref().map(|(certificate, key)| (&**certificate, &**key));
        provider::client_config(Arc::clone(provider), authorities.as_deref(), identity)
            .map_err(|error| Error::configuration(format!("TLS: {error}")))
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Tls").field("insecure_skip_verify", &self.insecure_skip_verify).finish_non_exhaustive()
    }
}

/// The TLS settings of connections.
#[derive(Clone)]
pub struct BuiltTls {
    connector: TlsConnector,
    server_name: Option<ServerName<'static>>,
    /// The options to load again for every connection, if any come from files.
    files: Option<Arc<Tls>>,
}

/// Performs the TLS handshake over a stream.
pub async fn handshake<S>(tls: &BuiltTls, stream: S, host: &str, mark: Option<Mark>) -> io::Result<TlsStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let name = match &tls.server_name {
        Some(name) => name.clone(),
        None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
    };

    let mut connector = match &tls.files {
        Some(files) => files.connector().map_err(|error| io::Error::other(error.to_string()))?,
        None => tls.connector.clone(),
    };

    if let Some(mark) = mark {
        let mut config = ClientConfig::clone(connector.config());
        config.alpn_protocols.push(mark.protocol().to_vec());
        connector = TlsConnector::from(Arc::new(config));
    }
    connector.connect(name, stream).await.map_err(explain)
}

/// Adds advice to a TLS error whose text from rustls does not say what to change. The advice includes Go's error text,
/// which people search for.
pub fn explain(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>()) {
        #[cfg(feature = "tls")]
        Some(rustls::Error::InvalidCertificate(refusal)) => aws_lc::explain(refusal).map_or(error, io::Error::other),
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            let text =
                "tls: first record does not look like a TLS handshake: the server speaks plain http, use http://";
            io::Error::new(io::ErrorKind::Unsupported, text)
        }
        Some(rustls::Error::AlertReceived(alert)) => {
            io::Error::new(error.kind(), format!("{error}: {}", explain_alert(*alert)))
        }
        _ => error,
    }
}

fn explain_alert(alert: AlertDescription) -> &'static str {
    match alert {
        AlertDescription::CertificateRequired => {
            "client certificate required; give one with --cert and --key, --certs-dir, or `Tls::identity_files`"
        }
        AlertDescription::UnknownCA => {
            "the server does not trust who signed the client certificate; use one from an authority in its \
             --trusted-ca-file"
        }
        AlertDescription::CertificateExpired => {
            "the client certificate has expired or is not yet valid; renew it, or correct the server's clock"
        }
        AlertDescription::CertificateRevoked => "the client certificate is revoked; have a new one issued",
        AlertDescription::UnsupportedCertificate => {
            "the client certificate is not for clients; have it issued with clientAuth in its extendedKeyUsage"
        }
        // For a missing client certificate, older versions of Go send `BadCertificate`, or `HandshakeFailure` with TLS
        // 1.2.
        AlertDescription::BadCertificate | AlertDescription::HandshakeFailure => {
            "the server may need another client certificate (--cert, --key); its log says why, as \"rejected \
             connection\""
        }
        _ => "the server's log says why, as \"rejected connection\"",
    }
}

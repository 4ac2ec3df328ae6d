//! Opens the transport's connections: a socket and, for HTTPS, TLS over it. Callers must apply a timeout.

use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use futures_util::future::BoxFuture;
use kvorum_client::transport::open_socket;
use kvorum_net::certificate::Purpose;
use kvorum_net::trust::{ServerVerifier, Trusted, explain};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, Error as TlsError};
use url::Url;

/// The scheme, host and port of a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    pub is_secure: bool,
    /// The host name or IP address. An IPv6 address includes its brackets.
    pub host: String,
    pub port: u16,
}

impl Origin {
    pub fn of(url: &str) -> Option<Self> {
        let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
        let is_secure = url.scheme() == "https";
        Some(Self { is_secure, host: url.host_str()?.to_owned(), port: url.port_or_known_default()? })
    }

    fn bare_host(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "http{}://{}:{}", if self.is_secure { "s" } else { "" }, self.host, self.port)
    }
}

pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Opens every connection to a cloud service. Tests substitute an implementation that opens no socket.
pub trait Dial: Send + Sync {
    /// Connects to `origin`, with TLS if the origin is secure.
    fn dial<'a>(&'a self, origin: &'a Origin, trust: &'a Trust) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>>;
}

pub struct Network;

impl Dial for Network {
    fn dial<'a>(&'a self, origin: &'a Origin, trust: &'a Trust) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        Box::pin(async move {
            // Only TLS connections may go through `HTTPS_PROXY`. A metadata service uses plain HTTP, and must be
            // reached directly.
            if origin.is_secure {
                return trust.secure(origin, open_socket(&origin.to_string(), true).await?.stream).await;
            }
            let socket = kvorum_net::lookup::connect(origin.bare_host(), origin.port).await?;
            socket.set_nodelay(true)?;
            Ok(Box::new(socket) as _)
        })
    }
}

/// The certificate authorities that may sign a server's certificate: those in a CA file if given, else the system's.
pub struct Trust {
    private: Option<Trusted>,
    /// Built on first use, so that the system's certificate authorities are read only if they are needed.
    connector: OnceLock<TlsConnector>,
}

impl Trust {
    pub fn new(private: Option<Trusted>) -> Self {
        Self { private, connector: OnceLock::new() }
    }

    pub async fn secure(&self, origin: &Origin, socket: impl Duplex + 'static) -> io::Result<Box<dyn Duplex>> {
        let connector = self.connector.get_or_init(|| {
            let verifier = ServerVerifier(self.private.clone().unwrap_or_else(Trusted::system));
            let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
                .with_safe_default_protocol_versions()
                .expect("the default provider has the default versions")
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(verifier));
            Arc::new(config.with_no_client_auth()).into()
        });

        let name = ServerName::try_from(origin.bare_host().to_owned()).map_err(io::Error::other)?;
        let stream = connector.connect(name, socket).await.map_err(|error| {
            let text = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                Some(TlsError::InvalidCertificate(reason)) => explain(reason, Purpose::Server, "the URL's ?ca-file="),
                Some(TlsError::InvalidMessage(_)) => {
                    Some("it does not speak TLS; check the endpoint's scheme".to_owned())
                }
                _ => None,
            };
            text.map_or(error, io::Error::other)
        })?;
        Ok(Box::new(stream))
    }
}

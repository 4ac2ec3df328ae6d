//! TLS for the load: certificates for measured servers, and connections that trust them. Cipher suites are offered in
//! the order of Go's clients, so that a server that follows the client's order chooses the same one as for them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_net::stream::{ReadAhead, Stream};
use kvorum_testkit::certificates::{self, CertificateSpec, Issued, write, write_pair};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::WantsClientCert;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{CipherSuite, ClientConfig, ConfigBuilder, RootCertStore};

/// Creates a private key (P-256) and returns its file.
pub fn signing_key(folder: &Path) -> PathBuf {
    write_pair(folder, "token", &certificates::Authority::new("tokens").issue(CertificateSpec::default())).1
}

/// Signs the certificates of servers and clients for one run. All are valid for 127.0.0.1 (P-256).
pub struct Authority(certificates::Authority);

impl Authority {
    pub fn new() -> Authority {
        Authority(certificates::Authority::new("authority"))
    }

    fn issue(&self, common_name: &'static str) -> Issued {
        self.0.issue(CertificateSpec { common_name, names: &["127.0.0.1"], ..CertificateSpec::default() })
    }

    /// The flags of a server with a new certificate, whose files are written into `folder`.
    pub fn server_flags(&self, folder: &Path) -> Vec<String> {
        let (certificate, key) = write_pair(folder, "server", &self.issue("server"));
        vec![format!("--cert-file={}", certificate.display()), format!("--key-file={}", key.display())]
    }

    /// The same for a member that requires certificates from clients and other members.
    pub fn member_flags(&self, folder: &Path) -> Vec<String> {
        let mut flags = self.server_flags(folder);
        flags.extend(flags.clone().iter().map(|flag| flag.replace("--", "--peer-")));
        let authority = write(folder, "authority.crt", self.0.pem());
        for side in ["", "peer-"] {
            flags.push(format!("--{side}client-cert-auth"));
            flags.push(format!("--{side}trusted-ca-file={}", authority.display()));
        }
        flags
    }

    /// A connector for these servers, with a client certificate.
    pub fn connector(&self) -> Result<TlsConnector, String> {
        let issued = self.issue("client");
        let certificate =
            CertificateDer::from_pem_slice(issued.certificate.as_bytes()).expect("the certificate was just issued");
        let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).expect("the certificate was just issued");
        let authority =
            CertificateDer::from_pem_slice(self.0.pem().as_bytes()).expect("the certificate was just issued");
        let config = trusting(authority)?.with_client_auth_cert(vec![certificate], key);
        Ok(http2_connector(config.map_err(|error| error.to_string())?))
    }
}

fn trusting(certificate: CertificateDer<'static>) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, String> {
    let mut roots = RootCertStore::empty();
    roots.add(certificate).map_err(|error| error.to_string())?;
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions();
    Ok(builder.map_err(|error| error.to_string())?.with_root_certificates(roots))
}

fn http2_connector(mut config: ClientConfig) -> TlsConnector {
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config).into()
}

pub async fn connect(connector: &TlsConnector, socket: TcpStream, address: SocketAddr) -> Result<Stream, String> {
    let name = ServerName::from(address.ip());
    let stream = connector.connect(name, ReadAhead::new(socket)).await;
    Ok(Stream::Secured(Box::new(stream.map_err(|error| format!("TLS with {address}: {error}"))?.into())))
}

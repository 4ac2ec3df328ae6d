//! Which members the proxies connect to.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use kvorum_base::golang::quote;
use kvorum_base::urls::{Url, join_host_port, split_host_port};
use kvorum_client::Tls;
use kvorum_net::dns::clients::{self, ClientService, NoServices};
use kvorum_net::dns::{NameServers, Service};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

/// Longest time for the check of one member's certificate, as in etcd.
const VALIDATION_TIME: Duration = Duration::from_secs(5);

/// One member's address for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub host: String,
    pub port: u16,
    /// Servers with the lowest number are used as long as one of them can be reached.
    pub priority: u16,
    /// How often it is used, compared to others of the same priority; 0 for all means equally often.
    pub weight: u16,
}

/// An endpoint lacks a host or a port. The text is etcd's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("error parsing endpoint {}", quote(.0))]
pub struct InvalidEndpoint(String);

impl Server {
    /// Reads an endpoint, with or without a scheme.
    pub fn from_endpoint(endpoint: &str) -> Result<Self, InvalidEndpoint> {
        let address = Url::parse(endpoint).map_or_else(|_| endpoint.to_owned(), |url| url.host_port());
        let (host, port) = split_host_port(&address).ok_or_else(|| InvalidEndpoint(address.clone()))?;
        let port = port.parse().map_err(|_| InvalidEndpoint(address.clone()))?;
        Ok(Self { host: host.to_owned(), port, priority: 0, weight: 0 })
    }

    pub fn address(&self) -> String {
        join_host_port(&self.host, self.port)
    }
}

/// Where the members are listed in the DNS.
#[derive(Clone, Debug)]
pub struct Discovery {
    pub domain: String,
    /// Appended to the service name after a dash; may be empty.
    pub suffix: String,
    /// Whether to use members without TLS. Otherwise the certificates of the others are checked before they are used.
    pub is_insecure_allowed: bool,
    /// The CA that must have signed the certificates; the system's if unset.
    pub ca_file: Option<PathBuf>,
}

/// A member found by a [`Discovery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    pub endpoint: String,
    pub server: Server,
}

impl Discovery {
    /// The members that may be used.
    ///
    /// # Errors
    /// If no name server answers.
    pub async fn find(&self, servers: &NameServers) -> Result<Vec<Found>, NoServices> {
        let found = clients::find(servers, &self.domain, &self.suffix).await?;
        let domain = &*self.domain;
        let endpoints = found.iter().map(ClientService::endpoint).collect::<Vec<_>>();
        tracing::info!(srv_server = domain, ?endpoints, "discovered cluster from SRV");
        let mut usable = Vec::new();
        for client_service in found {
            let endpoint = client_service.endpoint();
            if !self.is_insecure_allowed
                && let Err(error) = self.validate(&client_service).await
            {
                let error = error.to_string();
                tracing::warn!(srv_server = domain, endpoint, error, "failed to validate discovered endpoints");
                continue;
            }
            let Service { priority, weight, port, target: host } = client_service.service;
            usable.push(Found { endpoint, server: Server { host, port, priority, weight } });
        }
        Ok(usable)
    }

    /// Connects to a member and checks that its certificate is for the domain, as in etcd.
    async fn validate(&self, found: &ClientService) -> io::Result<()> {
        if !found.has_tls {
            return Err(io::Error::other("the endpoint is insecure; --insecure-discovery accepts it"));
        }
        let tls = self.ca_file.as_ref().map_or_else(Tls::new, |file| Tls::new().ca_file(file));
        let config = tls.rustls_config().map_err(io::Error::other)?;
        let name = ServerName::try_from(self.domain.clone()).map_err(io::Error::other)?;
        let handshake = async {
            let socket = kvorum_net::lookup::connect(&found.service.target, found.service.port).await?;
            TlsConnector::from(config).connect(name, socket).await
        };
        match tokio::time::timeout(VALIDATION_TIME, handshake).await {
            Ok(done) => done.map(drop),
            Err(_) => Err(io::Error::other("no answer")),
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_testkit::name_server::NameServer;

    use super::*;

    #[tokio::test]
    async fn members_are_found_in_srv_records() {
        let records = [("_etcd-client-blue._tcp.example.org", vec![(1, 5, 2379, "a.example.org".to_owned())])];
        let server = NameServer::start(records);
        let mut discovery = Discovery {
            domain: "example.org".to_owned(),
            suffix: "blue".to_owned(),
            is_insecure_allowed: true,
            ca_file: None,
        };
        let servers = NameServers::new(vec![server.address()]);
        let found = discovery.find(&servers).await.expect("the record exists");
        let server = Server { host: "a.example.org".to_owned(), port: 2379, priority: 1, weight: 5 };
        assert_eq!(found, [Found { endpoint: "http://a.example.org:2379".to_owned(), server }]);
        discovery.is_insecure_allowed = false;
        assert_eq!(discovery.find(&servers).await, Ok(Vec::new()));
    }

    #[test]
    fn endpoints_may_have_a_scheme() {
        let read = |text| Server::from_endpoint(text).map(|server| server.address());
        for (text, address) in [
            ("127.0.0.1:2379", "127.0.0.1:2379"),
            ("http://etcd.example:2379", "etcd.example:2379"),
            ("https://[::1]:2379", "[::1]:2379"),
        ] {
            assert_eq!(read(text), Ok(address.to_owned()));
        }
        for text in ["foo", "::1:2379", "host:port"] {
            assert_eq!(
                read(text).map_err(|error| error.to_string()),
                Err(format!("error parsing endpoint \"{text}\""))
            );
        }
    }
}

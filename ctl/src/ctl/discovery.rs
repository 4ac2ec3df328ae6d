//! `--discovery-srv`: finds the members' addresses in SRV records, by the same rules as etcdctl. The only decision
//! about TLS here is the scheme of each address.

use crate::command::{EXIT_ERROR, Failure};
use kvorum_base::golang;
use kvorum_net::dns::{NameServers, clients};

/// Which SRV records to look up.
#[derive(Clone, Copy, Debug)]
pub struct Discovery<'a> {
    pub domain: &'a str,
    /// Appended to the service name after a dash; may be empty.
    pub suffix: &'a str,
    /// Whether to use members without TLS.
    pub is_insecure_allowed: bool,
}

impl Discovery<'_> {
    /// The endpoints of the domain, those with TLS first; may be empty.
    ///
    /// # Errors
    /// When the lookups of both services (with and without TLS) fail.
    pub fn endpoints(self) -> Result<Vec<String>, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Failure::new(EXIT_ERROR, format!("no runtime: {error}")))?;
        runtime.block_on(self.query(&NameServers::system()))
    }

    async fn query(self, servers: &NameServers) -> Result<Vec<String>, Failure> {
        let found = clients::find(servers, self.domain, self.suffix).await;
        let found = found.map_err(|error| Failure::new(EXIT_ERROR, error.to_string()))?;
        let endpoints = found.iter().map(clients::ClientService::endpoint);
        Ok(endpoints.filter(|endpoint| self.is_allowed(endpoint)).collect())
    }

    fn is_allowed(self, endpoint: &str) -> bool {
        let is_allowed = self.is_insecure_allowed || !endpoint.starts_with("http://");
        if !is_allowed {
            eprintln!("ignoring discovered insecure endpoint {}", golang::quote(endpoint.as_bytes()));
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use kvorum_testkit::name_server::NameServer;

    use super::*;

    #[tokio::test]
    async fn members_without_tls_are_ignored_unless_allowed() {
        let records = |port| vec![(0, 0, port, "a.org".to_owned())];
        let server = NameServer::start([
            ("_etcd-client-ssl._tcp.example.org", records(1)),
            ("_etcd-client._tcp.example.org", records(2)),
        ]);
        let servers = NameServers::new(vec![server.address()]);
        let find = |is_insecure_allowed| Discovery { domain: "example.org", suffix: "", is_insecure_allowed };
        let all = find(true).query(&servers).await.expect("records exist");
        assert_eq!(all, ["https://a.org:1", "http://a.org:2"]);
        assert_eq!(find(false).query(&servers).await.expect("records exist"), ["https://a.org:1"]);
        let missing = Discovery { domain: "a.org", suffix: "", is_insecure_allowed: true };
        let failure = missing.query(&servers).await.expect_err("no record exists");
        assert!(format!("{failure:?}").contains("dns lookup errors: lookup _etcd-client-ssl._tcp.a.org on 127.0.0.1:"));
    }
}

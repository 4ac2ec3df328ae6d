//! `--discovery-*`: how the members of a new cluster find each other without `--initial-cluster`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::arguments::Values;
use super::flags::{self, TypedFlag};
use super::{ConfigError, error};

/// How the members of a new cluster find each other, if the initial cluster is not configured. Read only at the first
/// start.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DiscoveryConfig {
    /// Domain whose SRV records list the members; empty: none.
    pub srv_domain: String,
    /// Suffix of the service name in the SRV records; may be empty.
    pub srv_name: String,
    /// The name servers to query for SRV records; `None`: the system's. There is no flag for it.
    pub name_servers: Option<Vec<SocketAddr>>,
    pub service: DiscoveryService,
}

/// A cluster of etcd or Kvorum at which the members of a new cluster register.
#[derive(Clone, Default, PartialEq)]
pub struct DiscoveryService {
    /// The client endpoints of the discovery service. If the list is empty, no discovery service is used.
    pub endpoints: Vec<String>,
    /// Names the new cluster at the discovery service, and becomes its `initial_cluster_token`.
    pub token: String,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    /// Size limits of requests to the discovery service and of its responses; 0 means the client library's default.
    pub max_request_bytes: u64,
    pub max_recv_bytes: u64,
    pub tls: DiscoveryTls,
    pub user: String,
    pub password: String,
    /// An authentication token that is used instead of user and password. Only a configuration file can set it.
    pub auth_token: String,
}

/// TLS for connections to the discovery service.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DiscoveryTls {
    /// If true, and no certificate, CA or server name is configured, TLS is used only for https endpoints.
    pub insecure_transport: bool,
    pub insecure_skip_verify: bool,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub cacert: Option<PathBuf>,
    /// Name for which the service's certificate must be valid, if it is not that of the endpoint.
    pub server_name: Option<String>,
}

/// Leaves out the password and the authentication token.
impl std::fmt::Debug for DiscoveryService {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { endpoints, token, user, tls, .. } = self;
        formatter
            .debug_struct("DiscoveryService")
            .field("endpoints", endpoints)
            .field("token", token)
            .field("user", user)
            .field("tls", tls)
            .finish_non_exhaustive()
    }
}

impl DiscoveryConfig {
    pub(super) fn from_values(values: &Values, extras: FileOnlyDiscovery) -> Self {
        let path = |flag: &TypedFlag<String>| Some(values.get(flag)).filter(|path| !path.is_empty()).map(PathBuf::from);
        Self {
            srv_domain: values.get(&flags::DISCOVERY_SRV),
            srv_name: values.get(&flags::DISCOVERY_SRV_NAME),
            name_servers: None,
            service: DiscoveryService {
                endpoints: values.get(&flags::DISCOVERY_ENDPOINTS),
                token: values.get(&flags::DISCOVERY_TOKEN),
                dial_timeout: values.get(&flags::DISCOVERY_DIAL_TIMEOUT).or_zero(),
                request_timeout: values.get(&flags::DISCOVERY_REQUEST_TIMEOUT).or_zero(),
                keepalive_time: values.get(&flags::DISCOVERY_KEEPALIVE_TIME).or_zero(),
                keepalive_timeout: values.get(&flags::DISCOVERY_KEEPALIVE_TIMEOUT).or_zero(),
                max_request_bytes: extras.max_request_bytes,
                max_recv_bytes: extras.max_recv_bytes,
                tls: DiscoveryTls {
                    insecure_transport: values.get(&flags::DISCOVERY_INSECURE_TRANSPORT),
                    insecure_skip_verify: values.get(&flags::DISCOVERY_INSECURE_SKIP_TLS_VERIFY),
                    cert: path(&flags::DISCOVERY_CERT),
                    key: path(&flags::DISCOVERY_KEY),
                    cacert: path(&flags::DISCOVERY_CACERT),
                    server_name: Some(extras.server_name).filter(|name| !name.is_empty()),
                },
                user: values.get(&flags::DISCOVERY_USER),
                password: values.get(&flags::DISCOVERY_PASSWORD),
                auth_token: extras.auth_token,
            },
        }
    }

    /// Checks that at most one of `--initial-cluster`, SRV records and a discovery service lists the members, and that
    /// the settings of a discovery service are complete.
    pub(super) fn validate(&self, initial_cluster: &str) -> Result<(), ConfigError> {
        let DiscoveryService { endpoints, token, .. } = &self.service;
        let sources = [!initial_cluster.is_empty(), !self.srv_domain.is_empty(), !endpoints.is_empty()];
        if sources.into_iter().filter(|is_set| *is_set).count() > 1 {
            return error(
                "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                 \"discovery-endpoints\" or \"discovery-srv\"",
            );
        }
        if token.is_empty() != endpoints.is_empty() {
            return error("both --discovery-token and --discovery-endpoints must be set");
        }
        if endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
            return error("--discovery-endpoints must not contain empty endpoints");
        }
        Ok(())
    }
}

/// Settings of a discovery service that exist only in configuration files.
#[derive(Clone, Default)]
pub(super) struct FileOnlyDiscovery {
    pub max_request_bytes: u64,
    pub max_recv_bytes: u64,
    pub server_name: String,
    pub auth_token: String,
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::{Command, Config, parse, parse_text};
    use super::*;

    fn accepted(flags: &str) -> Config {
        let arguments: Vec<String> = flags.split(' ').map(str::to_owned).collect();
        match parse(&arguments, &[]) {
            Ok(Command::Serve { config, .. }) => *config,
            other => panic!("{flags}: {other:?}"),
        }
    }

    fn from_file(text: &str) -> Config {
        match parse_text("FILE", text, Vec::new()) {
            Ok(Command::Serve { config, .. }) => *config,
            other => panic!("{text}: {other:?}"),
        }
    }

    /// Without an initial cluster, its members come from SRV records or a discovery service.
    #[test]
    fn discovery_replaces_the_default_initial_cluster() {
        let config = accepted("--name a --discovery-srv example.org --discovery-srv-name blue");
        assert_eq!(config.cluster.initial_cluster, "");
        assert_eq!((config.discovery.srv_domain.as_str(), config.discovery.srv_name.as_str()), ("example.org", "blue"));
        let config = accepted("--name a --discovery-token b --discovery-endpoints d:1,c:1 --discovery-dial-timeout 3s");
        let service = &config.discovery.service;
        assert_eq!((service.endpoints.join(","), service.dial_timeout), ("c:1,d:1".to_owned(), Duration::from_secs(3)));
        // Until the discovery service has answered, the initial cluster is this member alone, with the discovery token.
        let alone = config.initial_cluster();
        assert_eq!((alone.members.as_str(), alone.token.as_str()), ("a=http://localhost:2380", "b"));
    }

    #[test]
    fn the_discovery_section_of_a_file_has_the_settings_of_the_flags_and_more() {
        let text = "discovery-config:\n  token: t\n  client:\n    endpoints: [a, b]\n    request-timeout: \
            1000000000\n    max-recv-bytes: 1000\n    secure: {cacert: /ca, server-name: x, insecure-transport: \
            false}\n    auth: {username: u, password: p, token: jwt}\n";
        let service = from_file(text).discovery.service;
        assert_eq!((service.token.as_str(), service.endpoints.join(",").as_str()), ("t", "a,b"));
        assert_eq!((service.request_timeout, service.dial_timeout), (Duration::from_secs(1), Duration::from_secs(2)));
        assert_eq!((service.max_recv_bytes, service.max_request_bytes), (1000, 0));
        let tls = &service.tls;
        assert_eq!((tls.cacert.as_deref(), tls.server_name.as_deref()), (Some(Path::new("/ca")), Some("x")));
        assert!(!tls.insecure_transport && !tls.insecure_skip_verify);
        assert_eq!([&service.user, &service.password, &service.auth_token], ["u", "p", "jwt"]);
        assert!(!format!("{service:?}").contains("jwt"));
    }
}

//! What is known about a connection before its first byte: what its port serves, its keepalive settings and limits, and
//! its client's certificate.

use std::net::SocketAddr;
use std::sync::Arc;

use kvorum_config::limits::ConnectionLimits;
use kvorum_net::pings::KeepaliveConfig;
use kvorum_net::tls::IncomingTls;
use tokio::sync::Semaphore;

use super::browser_access::Access;

#[derive(Clone, Debug)]
pub struct ConnectionConfig {
    pub message_bytes_max: usize,
    pub concurrent_streams_max: u32,
    pub keepalive: KeepaliveConfig,
    pub limits: ConnectionLimits,
    /// Which web pages and hosts may make requests (`--cors`, `--host-whitelist`).
    pub access: Access,
    /// Calls that the JSON gateway may still start, over all connections; `None` with `--enable-grpc-gateway=false`.
    pub gateway_calls: Option<Arc<Semaphore>>,
    /// Serve the console, which needs the gateway.
    pub has_console: bool,
    /// Serve the pages below `/debug/pprof/`.
    pub has_profiles: bool,
}

/// What a port serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortContent {
    /// gRPC and all pages.
    Everything,
    /// gRPC only: `--listen-client-urls` when `--listen-client-http-urls` is set too.
    Calls,
    /// All pages, no gRPC.
    Pages,
    /// The pages of `--listen-metrics-urls`.
    Metrics,
    /// Only the calls of `kvorumctl why`, for a connection that has passed others that wait.
    Diagnosis,
}

/// A port that clients connect to. It accepts plain connections, TLS, or both; with both, the first byte of a
/// connection decides, as in etcd.
pub struct Port {
    pub serves: PortContent,
    pub plain: bool,
    pub tls: Option<Arc<IncomingTls>>,
}

impl Port {
    pub fn has_calls(&self) -> bool {
        matches!(self.serves, PortContent::Everything | PortContent::Calls)
    }
}

/// Facts about a connection that its calls can use.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    pub serves: PortContent,
    pub remote: Option<SocketAddr>,
    /// The port that the client has connected to; 0 for a Unix socket.
    pub local_port: u16,
    /// The connection uses TLS.
    pub is_secure: bool,
    /// The client presented a certificate, which was verified.
    pub has_certificate: bool,
    /// The common name in the client's verified certificate. Set only with `--client-cert-auth`: etcd accepts
    /// certificate names as user names then, but not when `--trusted-ca-file` alone requests certificates. An empty
    /// name is a user that does not exist.
    pub client_certificate_common_name: Option<Arc<str>>,
}

//! The ports of both proxies.

use std::net::SocketAddr;

use kvorum_base::golang::io_error_text;
use kvorum_base::urls::split_host_port;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use crate::limits::RESERVED_DESCRIPTORS;

/// Listens on `host:port`; without a host, on all addresses.
pub async fn listen(address: &str) -> Result<TcpListener, String> {
    let failed = |error: &str| format!("listen tcp {address}: {error}");
    let (host, port) = split_host_port(address).ok_or_else(|| failed("missing port in address"))?;
    let port: u16 = port.parse().map_err(|_| failed("invalid port"))?;
    if host.is_empty() {
        let any = [SocketAddr::from(([0; 16], port)), SocketAddr::from(([0; 4], port))];
        return TcpListener::bind(&any[..]).await.map_err(|error| failed(&format!("bind: {}", io_error_text(&error))));
    }
    TcpListener::bind((host, port)).await.map_err(|error| failed(&format!("bind: {}", io_error_text(&error))))
}

/// How many clients may be connected at once, if each needs this many file descriptors.
pub fn connections_max(descriptors: usize) -> usize {
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.unwrap_or(Semaphore::MAX_PERMITS).min(Semaphore::MAX_PERMITS);
    (limit.saturating_sub(RESERVED_DESCRIPTORS) / descriptors).max(1)
}

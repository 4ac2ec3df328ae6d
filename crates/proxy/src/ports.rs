//! The ports of both proxies.

use std::sync::Arc;

use kvorum_base::golang::io_error_text;
use kvorum_base::repeats::RepeatLimit;
use kvorum_base::urls::split_host_port;
use kvorum_net::listener::{BindOptions, bind_tcp, listen_address};
use kvorum_net::{ACCEPT_PAUSE, lookup};
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::limits::RESERVED_DESCRIPTORS;

/// Listens on `host:port`; without a host, on all addresses.
pub async fn listen(address: &str) -> anyhow::Result<TcpListener> {
    let failed = |error: &str| anyhow::anyhow!("listen tcp {address}: {error}");
    let (host, port) = split_host_port(address).ok_or_else(|| failed("missing port in address"))?;
    let port = if port.is_empty() { 0 } else { lookup::port(port).ok_or_else(|| failed("invalid port"))? };
    let address = listen_address(host, port).map_err(|error| failed(&io_error_text(&error)))?;
    let listener = bind_tcp(address, BindOptions::default()).and_then(TcpListener::from_std);
    listener.map_err(|error| failed(&format!("bind: {}", io_error_text(&error))))
}

/// Accepts connections as long as the process runs, and serves each in a task. While `connections` has no permits, new
/// ones wait.
pub async fn accept<F>(listener: TcpListener, connections: Arc<Semaphore>, serve: impl Fn(TcpStream) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let failure_logs = RepeatLimit::per_minute(1);
    while let Ok(permit) = Arc::clone(&connections).acquire_owned().await {
        match listener.accept().await {
            Ok((socket, _)) => {
                // Boxed, or the task would keep room for two copies of the future.
                let serving = Box::pin(serve(socket));
                tokio::spawn(async move {
                    serving.await;
                    drop(permit);
                });
            }
            Err(error) => {
                failure_logs
                    .report(|repeated| tracing::warn!(%error, repeated, "cannot accept a connection; trying again"));
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// How many clients may be connected at once, if each needs this many file descriptors.
pub fn connections_max(descriptors: usize) -> usize {
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.unwrap_or(Semaphore::MAX_PERMITS).min(Semaphore::MAX_PERMITS);
    (limit.saturating_sub(RESERVED_DESCRIPTORS) / descriptors).max(1)
}

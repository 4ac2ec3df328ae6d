//! A pool of idle connections to other members, which saves the next request a connect and a TLS handshake. This module
//! sends nothing itself, and its callers decide which requests may reuse a connection.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use parking_lot::Mutex;

use super::http_client::{AbortOnDrop, Connection};
use crate::limits::{PEER_IDLE_CONNECTIONS_MAX, PEER_IDLE_TIMEOUT, PEER_IDLE_URLS_MAX};
use kvorum_base::urls::Url;

pub type RequestConnection = Connection<Full<Bytes>>;

/// The idle connections of one dialer, by URL.
#[derive(Default)]
pub struct IdleConnections {
    by_url: Mutex<HashMap<String, Vec<IdleConnection>>>,
    next_number: AtomicU64,
}

struct IdleConnection {
    number: u64,
    connection: RequestConnection,
    /// How long the last response on this connection took to arrive.
    took: Duration,
    /// The task that closes the connection when it has been idle for too long.
    _timer: AbortOnDrop,
}

impl IdleConnections {
    /// Takes the most recently used open connection to `url` out of the pool, with the duration of its last request.
    /// The peer may have closed the connection without this side having noticed yet.
    pub fn take(&self, url: &Url) -> Option<(RequestConnection, Duration)> {
        let mut by_url = self.by_url.lock();
        let Entry::Occupied(mut connections) = by_url.entry(url.to_string()) else { return None };
        let found = std::iter::from_fn(|| connections.get_mut().pop()).find(|one| one.connection.is_usable());
        if connections.get().is_empty() {
            connections.remove();
        }
        found.map(|found| (found.connection, found.took))
    }

    /// Returns a connection to the pool; its last response must have been read completely. If the pool is full, the
    /// connection is closed instead.
    pub fn store(self: &Arc<Self>, url: &Url, connection: RequestConnection, took: Duration) {
        if !connection.is_usable() {
            return;
        }

        let key = url.to_string();
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let timer = {
            let idle_connections = Arc::downgrade(self);
            let key = key.clone();
            AbortOnDrop::spawn(async move {
                tokio::time::sleep(PEER_IDLE_TIMEOUT).await;
                if let Some(idle_connections) = idle_connections.upgrade() {
                    idle_connections.close(&key, number);
                }
            })
        };

        let mut by_url = self.by_url.lock();
        if by_url.len() >= PEER_IDLE_URLS_MAX && !by_url.contains_key(&key) {
            return;
        }
        let connections = by_url.entry(key).or_default();
        connections.retain(|one| one.connection.is_usable());
        if connections.len() < PEER_IDLE_CONNECTIONS_MAX {
            connections.push(IdleConnection { number, connection, took, _timer: timer });
        }
    }

    /// Waits for `response`, which is expected on a reused connection. If the caller drops this future first, all idle
    /// connections to `url` are closed. They may have stalled too, and each would cost another failed attempt.
    pub async fn close_unless_answered<T>(&self, url: &Url, response: impl Future<Output = T>) -> T {
        let mut closer = CloseOnDrop { connections: self, url: Some(url) };
        let response = response.await;
        closer.url.take();
        response
    }

    fn close(&self, key: &str, number: u64) {
        let mut by_url = self.by_url.lock();
        if let Some(connections) = by_url.get_mut(key) {
            connections.retain(|one| one.number != number);
            if connections.is_empty() {
                by_url.remove(key);
            }
        }
    }

    #[cfg(test)]
    pub fn count(&self) -> usize {
        self.by_url.lock().values().map(Vec::len).sum()
    }
}

struct CloseOnDrop<'a> {
    connections: &'a IdleConnections,
    url: Option<&'a Url>,
}

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(url) = self.url {
            self.connections.by_url.lock().remove(&url.to_string());
        }
    }
}

/// Whether an error means that the peer closed the connection, as a peer may do with an idle connection.
pub fn is_closed_by_peer(error: &io::Error) -> bool {
    use io::ErrorKind as K;
    matches!(
        error.kind(),
        K::UnexpectedEof | K::ConnectionReset | K::ConnectionAborted | K::BrokenPipe | K::NotConnected
    )
}

//! `gateway start`: passes TCP connections on to the members, round-robin. It neither reads nor changes what they
//! carry, so TLS ends at the member. An endpoint that cannot be reached is left out until it accepts a connection
//! again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kvorum_base::golang::{duration_text, io_error_text};
use kvorum_base::repeats::RepeatLimit;
use kvorum_net::ACCEPT_PAUSE;
use kvorum_net::listener::set_client_options;
use kvorum_net::lookup;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::discovery::Server;
use crate::limits::GATEWAY_DIAL_TIME;

/// The retry interval that stands for zero.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(300);

/// An endpoint and whether it is used.
struct Remote {
    server: Server,
    address: String,
    is_inactive: AtomicBool,
}

impl Remote {
    fn is_active(&self) -> bool {
        !self.is_inactive.load(Ordering::Relaxed)
    }

    async fn connect(&self) -> Result<TcpStream, String> {
        match tokio::time::timeout(GATEWAY_DIAL_TIME, lookup::connect(&self.server.host, self.server.port)).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(error)) => Err(format!("dial tcp {}: connect: {}", self.address, io_error_text(&error))),
            Err(_) => Err(format!("dial tcp {}: i/o timeout", self.address)),
        }
    }
}

/// The endpoints, and whose turn it is.
pub struct Gateway {
    remotes: Vec<Remote>,
    next: AtomicUsize,
    retry_delay: Duration,
}

impl Gateway {
    pub fn new(servers: Vec<Server>, retry_delay: Duration) -> Self {
        let remote = |server: Server| Remote { address: server.address(), server, is_inactive: AtomicBool::new(false) };
        let retry_delay = if retry_delay.is_zero() { DEFAULT_RETRY_DELAY } else { retry_delay };
        Self { remotes: servers.into_iter().map(remote).collect(), next: AtomicUsize::new(0), retry_delay }
    }

    /// Passes on connections as long as the process runs. While `connections` has no permits, new ones wait.
    pub async fn run(self: Arc<Self>, listener: TcpListener, connections: Arc<Semaphore>) {
        let endpoints: Vec<&str> = self.remotes.iter().map(|remote| &*remote.address).collect();
        tracing::info!(?endpoints, "ready to proxy client requests");
        tokio::spawn(Arc::clone(&self).reactivate());
        let failure_logs = RepeatLimit::per_minute(1);
        while let Ok(permit) = Arc::clone(&connections).acquire_owned().await {
            match listener.accept().await {
                Ok((client, _)) => {
                    let gateway = Arc::clone(&self);
                    tokio::spawn(async move {
                        gateway.serve(client).await;
                        drop(permit);
                    });
                }
                Err(error) => {
                    failure_logs.report(
                        |repeated| tracing::warn!(%error, repeated, "cannot accept a connection; trying again"),
                    );
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve(&self, mut client: TcpStream) {
        while let Some(remote) = self.pick() {
            match remote.connect().await {
                Ok(mut member) => {
                    // The connection works without these options, too.
                    drop([&client, &member].map(|socket| set_client_options(socket, Duration::ZERO)));
                    // The error says that one side broke the connection, which ends both.
                    drop(copy_bidirectional(&mut client, &mut member).await);
                    return;
                }
                Err(error) => {
                    remote.is_inactive.store(true, Ordering::Relaxed);
                    let interval = duration_text(self.retry_delay);
                    tracing::warn!(address = remote.address.as_str(), interval, error, "deactivated endpoint");
                }
            }
        }
    }

    /// The next active endpoint of the best priority. Among those with weights, the weights decide how often each is
    /// used.
    fn pick(&self) -> Option<&Remote> {
        let active: Vec<&Remote> = self.remotes.iter().filter(|remote| remote.is_active()).collect();
        let best = active.iter().map(|remote| remote.server.priority).min()?;
        let best: Vec<&Remote> = active.into_iter().filter(|remote| remote.server.priority == best).collect();
        let turn = self.next.fetch_add(1, Ordering::Relaxed);
        let total: usize = best.iter().map(|remote| usize::from(remote.server.weight)).sum();
        if total == 0 {
            return best.get(turn % best.len()).copied();
        }
        let mut place = turn % total;
        best.into_iter().find(|remote| {
            let weight = usize::from(remote.server.weight);
            let is_chosen = place < weight;
            place = place.saturating_sub(weight);
            is_chosen
        })
    }

    /// Tries inactive endpoints again at an interval.
    async fn reactivate(self: Arc<Self>) {
        loop {
            tokio::time::sleep(self.retry_delay).await;
            for remote in self.remotes.iter().filter(|remote| !remote.is_active()) {
                let address = remote.address.as_str();
                match remote.connect().await {
                    Ok(_) => {
                        remote.is_inactive.store(false, Ordering::Relaxed);
                        tracing::info!(address, "activated");
                    }
                    Err(error) => {
                        let interval = duration_text(self.retry_delay);
                        let message = "failed to activate endpoint (stay inactive for another interval)";
                        tracing::warn!(address, interval, error, "{message}");
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gateway(servers: &[(&str, u16, u16)]) -> Gateway {
        let server =
            |&(host, priority, weight): &(&str, u16, u16)| Server { host: host.to_owned(), port: 1, priority, weight };
        Gateway::new(servers.iter().map(server).collect(), Duration::ZERO)
    }

    fn picks(gateway: &Gateway, count: usize) -> String {
        (0..count).filter_map(|_| gateway.pick()).map(|remote| remote.server.host.as_str()).collect()
    }

    #[test]
    fn endpoints_take_turns_and_inactive_ones_are_left_out() {
        let three = gateway(&[("a", 0, 0), ("b", 0, 0), ("c", 0, 0)]);
        assert_eq!(picks(&three, 6), "abcabc");
        three.remotes[1].is_inactive.store(true, Ordering::Relaxed);
        assert_eq!(picks(&three, 4), "acac");
        three.remotes.iter().for_each(|remote| remote.is_inactive.store(true, Ordering::Relaxed));
        assert!(three.pick().is_none());
    }

    #[test]
    fn priorities_and_weights_of_service_records_count() {
        let weighted = gateway(&[("a", 1, 2), ("b", 1, 1), ("c", 2, 9)]);
        assert_eq!(picks(&weighted, 6), "aabaab");
        weighted.remotes[..2].iter().for_each(|remote| remote.is_inactive.store(true, Ordering::Relaxed));
        assert_eq!(picks(&weighted, 2), "cc");
    }
}

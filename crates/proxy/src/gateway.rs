//! `gateway start`: passes TCP connections on to the members, round-robin. It neither changes nor repeats what they
//! carry, so TLS ends at the member. An endpoint that cannot be reached is left out until it accepts a connection
//! again.
//!
//! A member can have an open port and serve nothing, so the gateway also [probes](probe) its endpoints. It has no
//! certificate for that, and a plain request to a port with TLS is logged as a failure. So probes begin only when a
//! client has come without TLS.

mod probe;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kvorum_base::golang::{duration_text, io_error_text};
use kvorum_net::listener::set_client_options;
use kvorum_net::lookup;
use parking_lot::Mutex;
use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};

use self::probe::{Health, probe};
use crate::discovery::Server;
use crate::limits::{
    GATEWAY_DIAL_TIME, GATEWAY_PROBE_INTERVAL, GATEWAY_REQUEST_BUFFER_BYTES, GATEWAY_RESPONSE_BUFFER_BYTES,
    GATEWAY_ROUNDS_BEFORE_MOVE, GATEWAY_UNKNOWN_PROBE_INTERVAL,
};
use crate::ports::accept;

/// The retry interval that stands for zero.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(300);

/// The first byte that a client with TLS sends: the type of a handshake record.
const TLS_HANDSHAKE: u8 = 22;

/// An endpoint and whether it is used.
struct Remote {
    server: Server,
    address: String,
    is_inactive: AtomicBool,
    health: Mutex<Health>,
    /// Closes the connections to this endpoint, so that their clients connect again and get another.
    move_clients: Notify,
}

impl Remote {
    fn new(server: Server) -> Self {
        let (address, health) = (server.address(), Mutex::new(Health::Unknown));
        Self { server, address, is_inactive: AtomicBool::new(false), health, move_clients: Notify::new() }
    }

    fn record_health(&self, health: Health) {
        let address = self.address.as_str();
        let before = std::mem::replace(&mut *self.health.lock(), health);
        match (before.is_poor(), health.is_poor()) {
            (false, true) => tracing::warn!(address, ?health, "endpoint does not serve; preferring the others"),
            (true, false) => tracing::info!(address, "no longer avoiding endpoint"),
            _ => {}
        }
        if health == Health::Serving && self.is_inactive.swap(false, Ordering::Relaxed) {
            tracing::info!(address, "activated");
        }
    }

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
    /// Tells that a client has come without TLS.
    plain_client: Notify,
}

impl Gateway {
    pub fn new(servers: Vec<Server>, retry_delay: Duration) -> Self {
        let remotes = servers.into_iter().map(Remote::new).collect();
        let retry_delay = if retry_delay.is_zero() { DEFAULT_RETRY_DELAY } else { retry_delay };
        Self { remotes, next: AtomicUsize::new(0), retry_delay, plain_client: Notify::new() }
    }

    /// Passes on connections as long as the process runs. While `connections` has no permits, new ones wait.
    pub async fn run(self: Arc<Self>, listener: TcpListener, connections: Arc<Semaphore>) {
        let endpoints: Vec<&str> = self.remotes.iter().map(|remote| &*remote.address).collect();
        tracing::info!(?endpoints, "ready to proxy client requests");
        tokio::spawn(Arc::clone(&self).reactivate());
        // With one endpoint, there is nothing to choose.
        if self.remotes.len() > 1 {
            tokio::spawn(Arc::clone(&self).keep_probing());
        }
        accept(listener, connections, |client| Arc::clone(&self).serve(client)).await;
    }

    async fn serve(self: Arc<Self>, mut client: TcpStream) {
        while let Some(remote) = self.pick() {
            match remote.connect().await {
                Ok(mut member) => {
                    // The connection works without these options, too.
                    drop([&client, &member].map(|socket| set_client_options(socket, Duration::ZERO)));
                    tokio::select! {
                        () = self.forward(&mut client, &mut member) => {}
                        () = remote.move_clients.notified() => {}
                    }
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

    /// Passes on the bytes of one connection until it ends.
    async fn forward(&self, client: &mut TcpStream, member: &mut TcpStream) {
        let (mut from_client, mut from_member) = ([0], [0]);
        tokio::select! {
            biased;
            peeked = client.peek(&mut from_client) => {
                if matches!(peeked, Ok(1)) && from_client != [TLS_HANDSHAKE] {
                    self.plain_client.notify_one();
                }
            }
            _ = member.peek(&mut from_member) => {}
        }

        // The error says that one side broke the connection, which ends both.
        drop(
            copy_bidirectional_with_sizes(client, member, GATEWAY_REQUEST_BUFFER_BYTES, GATEWAY_RESPONSE_BUFFER_BYTES)
                .await,
        );
    }

    /// The next active endpoint of the best health, and then of the best priority. Among those with weights, the
    /// weights decide how often each is used.
    fn pick(&self) -> Option<&Remote> {
        let active = self.remotes.iter().filter(|remote| remote.is_active());
        let ranked: Vec<_> =
            active.map(|remote| ((remote.health.lock().is_poor(), remote.server.priority), remote)).collect();
        let best = ranked.iter().map(|(rank, _)| *rank).min()?;
        let best: Vec<&Remote> =
            ranked.into_iter().filter_map(|(rank, remote)| (rank == best).then_some(remote)).collect();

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

    async fn keep_probing(self: Arc<Self>) {
        loop {
            self.plain_client.notified().await;
            self.probe_while_understood().await;
            self.remotes.iter().for_each(|remote| remote.record_health(Health::Unknown));
            tokio::time::sleep(GATEWAY_UNKNOWN_PROBE_INTERVAL).await;
        }
    }

    /// Probes all endpoints in rounds, and moves clients away from members that cannot serve them. Returns when the
    /// endpoints seem not to know the probe.
    async fn probe_while_understood(&self) {
        let mut rounds_worse = vec![0_u32; self.remotes.len()];
        loop {
            let found = self.probe_all().await;
            let is_any_serving = found.contains(&Health::Serving);
            let is_understood = is_any_serving || found.contains(&Health::NotServing);
            if !is_understood && found.iter().any(|health| *health != Health::Silent) {
                return;
            }

            for ((remote, health), rounds) in self.remotes.iter().zip(found).zip(&mut rounds_worse) {
                remote.record_health(health);
                // Silence moves nobody: a member at its limit of connections still serves the ones that it has.
                *rounds = if health == Health::NotServing && is_any_serving { rounds.saturating_add(1) } else { 0 };
                if *rounds == GATEWAY_ROUNDS_BEFORE_MOVE {
                    let address = remote.address.as_str();
                    tracing::warn!(address, "closing the connections to endpoint, so that its clients use the others");
                }
                if *rounds >= GATEWAY_ROUNDS_BEFORE_MOVE {
                    remote.move_clients.notify_waiters();
                }
            }
            tokio::time::sleep(GATEWAY_PROBE_INTERVAL).await;
        }
    }

    /// Probes the endpoints at the same time, and returns the results in their order.
    async fn probe_all(&self) -> Vec<Health> {
        let probes: Vec<_> = self.remotes.iter().map(|remote| tokio::spawn(probe(remote.server.clone()))).collect();
        let mut found = Vec::new();
        for probe in probes {
            found.push(probe.await.unwrap_or(Health::Unknown));
        }
        found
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
    fn an_endpoint_of_poor_health_is_used_only_if_no_other_is_better() {
        let three = gateway(&[("a", 1, 0), ("b", 2, 0), ("c", 2, 0)]);
        three.remotes[0].record_health(Health::NotServing);
        three.remotes[1].record_health(Health::Serving);
        assert_eq!(picks(&three, 4), "bcbc");
        three.remotes[1].record_health(Health::Closing);
        three.remotes[2].is_inactive.store(true, Ordering::Relaxed);
        assert_eq!(picks(&three, 2), "aa");
        three.remotes[2].record_health(Health::Serving);
        assert_eq!(picks(&three, 2), "cc");
    }

    #[test]
    fn priorities_and_weights_of_service_records_count() {
        let weighted = gateway(&[("a", 1, 2), ("b", 1, 1), ("c", 2, 9)]);
        assert_eq!(picks(&weighted, 6), "aabaab");
        weighted.remotes[..2].iter().for_each(|remote| remote.is_inactive.store(true, Ordering::Relaxed));
        assert_eq!(picks(&weighted, 2), "cc");
    }
}

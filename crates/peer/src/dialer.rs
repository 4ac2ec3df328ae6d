//! Opens connections to other members. No other module of this crate does.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Body;
use kvorum_base::urls::{Scheme, Url};
use kvorum_net::failure::{FailureKind, classified, of_handshake};
use kvorum_net::listener::{connect_local, set_peer_options};
use kvorum_net::lookup::{connect_from, without_zone};
use kvorum_net::stream::Stream;
use kvorum_net::tls::{OutgoingTls, TlsOptions};
use tokio::net::TcpStream;

use super::http_client::Connection;
use super::identity::EMPTY_DISK_PROTOCOL;
use super::idle_connections::IdleConnections;
use super::timed::{PeerStream, Timed, timed_out};

/// What a connection may take on top of the election timeout, as in etcd.
const CONNECT_TIME_MIN: Duration = Duration::from_secs(1);

/// Connects to members. Clones share the TLS configuration and the idle connections.
#[derive(Clone)]
pub struct Dialer {
    tls: Arc<OutgoingTls>,
    /// The source address of outgoing connections. With `None`, the operating system chooses.
    local_address: Option<IpAddr>,
    election_timeout: Duration,
    pub(super) idle_connections: Arc<IdleConnections>,
}

impl Dialer {
    /// Creates a dialer that uses `options` for https URLs. Returns an error if the TLS files are unusable.
    pub fn new(options: TlsOptions) -> Result<Self, String> {
        Ok(Self {
            tls: Arc::new(OutgoingTls::new(options).map_err(|error| error.to_string())?),
            local_address: None,
            election_timeout: Duration::ZERO,
            idle_connections: Arc::default(),
        })
    }

    /// Sets the source address of outgoing connections, so that peers see this address even if the machine has several.
    #[must_use]
    pub fn from_address(mut self, address: Option<IpAddr>) -> Self {
        self.local_address = address;
        self
    }

    /// Makes the timeouts of questions follow the election timeout. Raft works only while a round trip is shorter than
    /// that.
    #[must_use]
    pub fn with_election_timeout(mut self, election_timeout: Duration) -> Self {
        self.election_timeout = election_timeout;
        self
    }

    /// How long a round trip to a peer may take.
    pub fn round_trip_max(&self) -> Duration {
        self.election_timeout.max(CONNECT_TIME_MIN)
    }

    /// How long a peer may take to accept a connection, with the lookup of its name.
    pub fn connect_time_max(&self) -> Duration {
        CONNECT_TIME_MIN + self.round_trip_max()
    }

    /// How long a peer may take to answer a question on a new connection, with the round trips for TCP and TLS.
    pub fn answer_time_max(&self) -> Duration {
        self.connect_time_max() + self.round_trip_max()
    }

    /// Connects to the member at `url`, for HTTP requests.
    pub(super) async fn dial<B>(
        &self,
        url: &Url,
        dial_timeout: Duration,
        write_timeout: Duration,
    ) -> io::Result<Connection<B>>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        Connection::over(self.connect(url, dial_timeout, write_timeout).await?).await
    }

    /// Whether the member at `url` says in a TLS handshake that it starts with an empty disk.
    pub(super) async fn is_told_of_empty_disk(&self, url: &Url) -> bool {
        let ask = async {
            let socket = open_socket(url, self.local_address).await?;
            self.tls.chooses_protocol(socket, host_of(url), EMPTY_DISK_PROTOCOL).await
        };
        uses_tls(url) && matches!(tokio::time::timeout(self.connect_time_max(), ask).await, Ok(Ok(true)))
    }

    async fn connect(&self, url: &Url, dial_timeout: Duration, write_timeout: Duration) -> io::Result<PeerStream> {
        let connecting = tokio::time::timeout(dial_timeout, open_socket(url, self.local_address));
        let socket = connecting.await.map_err(|_| timed_out("dial"))??;
        set_peer_options(&socket, write_timeout)?;
        let stream = match uses_tls(url) {
            true => self.tls.connect(socket, host_of(url)).await.map_err(classify_handshake)?,
            false => Stream::Plain(socket),
        };
        Ok(Timed::new(stream, write_timeout))
    }
}

fn host_of(url: &Url) -> &str {
    if url.host().is_empty() { "localhost" } else { without_zone(url.host()) }
}

pub(super) fn uses_tls(url: &Url) -> bool {
    matches!(url.scheme(), Scheme::Https | Scheme::Unixs)
}

/// Unlike a timeout of the dial, a timeout of the handshake shows an open port.
fn classify_handshake(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::TimedOut { classified(FailureKind::Silent, &error) } else { of_handshake(error) }
}

async fn open_socket(url: &Url, local_address: Option<IpAddr>) -> io::Result<TcpStream> {
    if let Some(path) = url.socket_path() {
        return connect_local(&path).await;
    }
    let port = url.port();
    let port = port.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, format!("{url}: no such port")))?;
    connect_from(local_address, url.host(), port).await
}

impl Default for Dialer {
    /// A dialer that presents no client certificate, and trusts the system's certificate authorities.
    fn default() -> Self {
        Self::new(TlsOptions::default()).expect("options without files cannot fail")
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[tokio::test]
    async fn other_members_see_the_chosen_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        let local_address = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 9));
        let dialer = Dialer::default().from_address(Some(local_address));
        let url = Url::parse(&format!("http://127.0.0.1:{port}")).expect("a URL");
        let timeout = Duration::from_secs(60);
        let (connected, accepted) = tokio::join!(dialer.connect(&url, timeout, timeout), listener.accept());
        connected.expect("connected");
        assert_eq!(accepted.expect("accepted").1.ip(), local_address);
        // An address of another kind cannot be used.
        let failure = connect_from(Some(local_address), "::1", port).await.expect_err("no such connection");
        assert!(failure.to_string().contains("can be reached from 127.0.0.9"), "{failure}");
    }

    /// Without these options, a member that waits for an answer never learns that the other machine has lost power.
    #[tokio::test]
    async fn the_system_probes_both_ends_of_a_silent_connection() {
        use rustix::net::sockopt;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = Url::parse(&format!("http://{}", listener.local_addr().expect("bound"))).expect("a URL");
        let dialer = Dialer::default();
        let minute = Duration::from_secs(60);
        let (dialed, accepted) = tokio::join!(dialer.connect(&url, minute, minute), listener.accept());
        let accepted = crate::timed::accepted(accepted.expect("accepted").0, None, None, Duration::from_secs(5)).await;
        for (stream, timeout_milliseconds) in
            [(dialed.expect("connected"), 60_000), (accepted.expect("accepted"), 20_000)]
        {
            let Stream::Plain(socket) = stream.into_inner() else { panic!("the URL has no TLS") };
            assert_eq!(sockopt::socket_keepalive(&socket), Ok(true));
            assert_eq!(sockopt::tcp_keepidle(&socket), Ok(Duration::from_secs(5)));
            assert_eq!(sockopt::tcp_user_timeout(&socket), Ok(timeout_milliseconds));
        }
    }

    /// Snapshots need that pool too, and a runtime waits for it when it ends.
    #[test]
    fn names_are_not_looked_up_on_the_blocking_pool() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
        runtime.expect("a runtime").block_on(async {
            let (_blocker, blocked) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || blocked.recv());
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let port = listener.local_addr().expect("bound").port();
            let url = Url::parse(&format!("http://localhost:{port}")).expect("a URL");
            let timeout = Duration::from_secs(60);
            for address in [None, Some(Ipv4Addr::LOCALHOST.into())] {
                Dialer::default().from_address(address).connect(&url, timeout, timeout).await.expect("connected");
            }
        });
    }
}

//! The conditions under which users run a member: its threads, and the distance and encryption of its clients.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use kvorum_base::random::{Random, mix};
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::Member;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::Server;
use super::calls::pick;
use crate::tls::{self, Authority};

/// What one direction of a relayed connection has in flight at most. Pieces of one HTTP/2 frame fill the
/// member's widest window twice.
const PIECES_MAX: usize = 512;
const PIECE_BYTES_MAX: usize = 64 * 1024;

/// Thousands of clients connect at once.
const BACKLOG: u32 = 4096;

#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// `--connection-threads`, where 0 is the default. A member starts no more than its memory allows for.
    threads: usize,
    round_trip: Duration,
    has_tls: bool,
}

impl Conditions {
    /// The conditions have a random sequence of their own, so a seed keeps its loads if a condition is added.
    pub fn draw(seed: u64) -> Self {
        let random = &mut Random::new(mix(seed));
        Self {
            threads: pick(random, &[0, 0, 1, 8, 32, 128]),
            round_trip: Duration::from_millis(pick(random, &[0, 0, 0, 20, 100, 300])),
            has_tls: random.chance(400),
        }
    }

    /// Sets the flags of members that have not started yet, and starts the way on which clients reach them.
    pub fn apply(self, server: Server<'_>, members: &mut [Member], flags: &[String]) -> Result<Routes, String> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let mut routes = Routes { urls: Vec::new(), runtime: Some(runtime.map_err(|error| error.to_string())?) };
        let authority = Authority::new();
        let connector = self.has_tls.then(|| authority.connector()).transpose()?;

        for member in members {
            let mut flags = flags.to_vec();
            if let Server::Kvorum(_) = server {
                flags.push(format!("--connection-threads={}", self.threads));
            }
            let mut address = member.url().trim_start_matches("http://").to_owned();
            if self.has_tls {
                address = free_address().to_string();
                flags.push(format!("--listen-client-urls={},https://{address}", member.url()));
                flags.extend(authority.server_flags(member.folder().path()));
            }
            member.set_flags(flags);

            if self.has_tls || !self.round_trip.is_zero() {
                let target = address.parse().map_err(|_| format!("{address} is no address"))?;
                let relay = Relay { target, delay: self.round_trip / 2, connector: connector.clone() };
                address = routes.start(relay).map_err(|error| format!("cannot start a relay: {error}"))?.to_string();
            }
            routes.urls.push(format!("http://{address}"));
        }
        Ok(routes)
    }
}

/// The URLs at which clients reach the members under these conditions, until this is dropped.
pub struct Routes {
    pub urls: Vec<String>,
    /// Runs the relays on a thread of their own.
    runtime: Option<Runtime>,
}

impl Routes {
    fn start(&self, relay: Relay) -> io::Result<SocketAddr> {
        let runtime = self.runtime.as_ref().expect("the routes are not dropped");
        let _entered = runtime.enter();
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0)))?;
        let listener = socket.listen(BACKLOG)?;
        let address = listener.local_addr()?;
        runtime.spawn(relay.accept(listener));
        Ok(address)
    }
}

impl Drop for Routes {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// Delays the connections of plain clients, and encrypts them on their way to a member.
#[derive(Clone)]
struct Relay {
    target: SocketAddr,
    delay: Duration,
    connector: Option<TlsConnector>,
}

impl Relay {
    async fn accept(self, listener: TcpListener) {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(self.clone().serve(client));
        }
    }

    /// A failure closes the client's connection, which its load then reports.
    async fn serve(self, client: TcpStream) -> io::Result<()> {
        let member = TcpStream::connect(self.target).await?;
        client.set_nodelay(true).and(member.set_nodelay(true))?;
        match &self.connector {
            Some(connector) => {
                let member = tls::connect(connector, member, self.target).await.map_err(io::Error::other)?;
                self.exchange(client, member).await
            }
            None => self.exchange(client, member).await,
        }
    }

    async fn exchange(&self, client: TcpStream, member: impl AsyncRead + AsyncWrite) -> io::Result<()> {
        let (from_client, to_client) = client.into_split();
        let (from_member, to_member) = tokio::io::split(member);
        tokio::select! {
            ended = copy_late(from_client, to_member, self.delay) => ended,
            ended = copy_late(from_member, to_client, self.delay) => ended,
        }
    }
}

/// Copies until `source` ends, and delivers each piece `delay` after it has arrived.
async fn copy_late(
    mut source: impl AsyncRead + Unpin,
    mut target: impl AsyncWrite + Unpin,
    delay: Duration,
) -> io::Result<()> {
    let (sender, mut pieces) = mpsc::channel::<(Instant, Vec<u8>)>(PIECES_MAX);
    let reading = async move {
        let mut buffer = Vec::with_capacity(PIECE_BYTES_MAX);
        loop {
            buffer.clear();
            let is_open = source.read_buf(&mut buffer).await? > 0;
            if !is_open || sender.send((Instant::now() + delay, buffer.clone())).await.is_err() {
                return Ok(());
            }
        }
    };
    let writing = async {
        while let Some((due, piece)) = pieces.recv().await {
            if !delay.is_zero() {
                tokio::time::sleep_until(due).await;
            }
            target.write_all(&piece).await?;
            target.flush().await?;
        }
        Ok(())
    };
    tokio::try_join!(reading, writing).map(drop)
}

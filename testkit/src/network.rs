//! The network between members: a TCP proxy in front of each peer port, which members use as that member's address.
//! Each direction between two members can be paused, delayed or cut separately. The preloaded library
//! (`shim/forgetful_disk.c`) gives each member its own source address, by which the proxies recognize it. They never
//! interpret the bytes, and run on a separate thread, so that clients do not slow them down.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// Maximum number of pieces in flight in one direction, and their maximum size.
const PIECES_BOUND: usize = 256;
const PIECE_BYTES_MAX: usize = 64 * 1024;

/// Last byte of the first member's source address.
const SOURCE_FIRST: usize = 1;

/// What happens to the bytes from one member to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flow {
    #[default]
    Open,
    /// Every byte arrives later by this time.
    Delayed(Duration),
    /// Bytes wait until the link opens again, so messages sent before a pause arrive after it.
    Held,
    /// Connections break, and new ones are closed at once. This affects both directions, because TCP cannot close only
    /// one.
    Cut,
}

type Flows = BTreeMap<(usize, usize), Flow>;

/// The proxies of one cluster. Dropping this value stops them.
#[derive(Debug)]
pub struct Network {
    members: usize,
    flows: watch::Sender<Flows>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// The source address of a member's outgoing connections.
pub fn source_address(member: usize) -> Ipv4Addr {
    let last = u8::try_from(member + SOURCE_FIRST).expect("clusters have few members");
    Ipv4Addr::new(127, 0, 1, last)
}

impl Network {
    /// Starts a proxy for each pair of proxy port and member port.
    pub fn start(ports: &[(u16, u16)]) -> io::Result<Network> {
        let flows = watch::Sender::new(Flows::new());
        let (stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        for (member, (proxy, target)) in ports.iter().copied().enumerate() {
            let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, proxy))?;
            listener.set_nonblocking(true)?;
            let entered = runtime.enter();
            let listener = TcpListener::from_std(listener)?;
            drop(entered);
            runtime.spawn(accept(listener, member, target, flows.subscribe()));
        }
        let body = move || {
            // The channel ends when the cluster is dropped, in one way or the other.
            drop(runtime.block_on(stopped));
            runtime.shutdown_background();
        };
        let thread = std::thread::Builder::new().name("network".to_owned()).spawn(body)?;
        Ok(Network { members: ports.len(), flows, stop: Some(stop), thread: Some(thread) })
    }

    /// Sets the flow from one member to another.
    pub fn set(&self, from: usize, to: usize, flow: Flow) {
        self.flows.send_modify(|flows| {
            flows.insert((from, to), flow);
        });
    }

    /// Sets the flow of all links between `members` and the other members, in both directions.
    pub fn set_boundary(&self, members: &[usize], outward: Flow, inward: Flow) {
        self.flows.send_modify(|flows| {
            for inside in members.iter().copied() {
                for outside in (0..self.members).filter(|other| !members.contains(other)) {
                    flows.insert((inside, outside), outward);
                    flows.insert((outside, inside), inward);
                }
            }
        });
    }

    /// Opens all links.
    pub fn heal(&self) {
        self.flows.send_modify(Flows::clear);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // The panic has already been reported on that thread.
            thread.join().ok();
        }
    }
}

async fn accept(listener: TcpListener, member: usize, target: u16, flows: watch::Receiver<Flows>) {
    // Accepting fails only if file descriptors run out; then members see refused connections.
    while let Ok((stream, source)) = listener.accept().await {
        if let Some(from) = dialer(source) {
            tokio::spawn(connect(stream, (from, member), target, flows.clone()));
        }
    }
}

/// The member with this source address; `None` if the connection does not come from a member.
fn dialer(source: SocketAddr) -> Option<usize> {
    let SocketAddr::V4(source) = source else { return None };
    let [127, 0, 1, last] = source.ip().octets() else { return None };
    usize::from(last).checked_sub(SOURCE_FIRST)
}

async fn connect(stream: TcpStream, (from, to): (usize, usize), target: u16, flows: watch::Receiver<Flows>) {
    let is_cut = |flows: &Flows| {
        [(from, to), (to, from)].iter().any(|link| flows.get(link).is_some_and(|flow| *flow == Flow::Cut))
    };
    if is_cut(&flows.borrow()) {
        return;
    }
    let Ok(onward) = TcpStream::connect((Ipv4Addr::LOCALHOST, target)).await else { return };
    // Without this option the proxy is only slower.
    drop((stream.set_nodelay(true), onward.set_nodelay(true)));
    let (near_reader, near_writer) = stream.into_split();
    let (far_reader, far_writer) = onward.into_split();
    let mut cut = flows.clone();
    tokio::select! {
        _ = cut.wait_for(is_cut) => {}
        () = async {
            let there = carry(near_reader, far_writer, (from, to), flows.clone());
            let back = carry(far_reader, near_writer, (to, from), flows.clone());
            tokio::join!(there, back);
        } => {}
    }
}

/// Forwards one direction of a connection until its reader ends or its writer fails.
async fn carry(
    mut reader: OwnedReadHalf,
    mut writer: OwnedWriteHalf,
    link: (usize, usize),
    mut flows: watch::Receiver<Flows>,
) {
    let (sender, mut pieces) = mpsc::channel::<(Instant, Bytes)>(PIECES_BOUND);
    let seen = flows.clone();
    let read = async move {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(PIECE_BYTES_MAX);
            match (&mut reader).take(PIECE_BYTES_MAX as u64).read_buf(&mut buffer).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
            let delay = match seen.borrow().get(&link) {
                Some(Flow::Delayed(delay)) => *delay,
                _ => Duration::ZERO,
            };
            if sender.send((Instant::now() + delay, buffer.split().freeze())).await.is_err() {
                return;
            }
        }
    };
    let write = async move {
        while let Some((due, piece)) = pieces.recv().await {
            tokio::time::sleep_until(due).await;
            let is_free = |flows: &Flows| flows.get(&link).is_none_or(|flow| *flow != Flow::Held);
            if flows.wait_for(is_free).await.is_err() || writer.write_all(&piece).await.is_err() {
                return;
            }
        }
        // Forwards the end of the stream.
        drop(writer.shutdown().await);
    };
    tokio::join!(read, write);
}

//! The network between member processes: a relay in front of each peer port. It adds latency, and delays, holds or cuts
//! traffic by direction and kind. It never changes a byte, and runs on its own thread, so that clients do not slow it down.
//!
//! Raft's requests name their sender in a header. Other requests, and all with TLS, have a known sender only if the member
//! connects from its [`source_address`].

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};

use crate::process::Member;

/// Maximum number of pieces in flight in one direction, and their maximum size. Beyond that, the sender waits.
const PIECES_BOUND: usize = 1_024;
const PIECE_BYTES_MAX: usize = 64 * 1024;

/// How much of a request is searched for its sender.
const HEAD_BYTES_MAX: usize = 1_024;

/// tokio's timers are late by about a millisecond, which is too much for shorter delays than this.
const TIMER_DELAY_MIN: Duration = Duration::from_millis(5);

/// What happens to the bytes of a pipe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flow {
    #[default]
    Open,
    /// Every byte arrives later by this time.
    Delayed(Duration),
    /// Bytes wait until the pipe opens again, so messages sent before a pause arrive after it.
    Held,
    /// Connections break, and new ones are closed at once. This affects both directions, because TCP cannot close only
    /// one.
    Cut,
}

/// What a pipe carries, according to the last request of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// The stream of a leader's appends.
    AppendStream,
    /// The stream of all other raft messages.
    MessageStream,
    /// Raft messages while their stream is down, and database snapshots.
    Posts,
    /// The opposite directions of these, probes, forwarded renewals, questions, and everything with TLS.
    Other,
}

/// One direction of a connection. Members are given by their index, if they are known.
#[derive(Clone, Copy, Debug)]
pub struct Pipe {
    pub from: Option<usize>,
    pub to: Option<usize>,
    pub traffic: Traffic,
    /// Whether this is the connection that [`Network::mark`] has found.
    pub is_marked: bool,
    opened: Instant,
}

impl Pipe {
    pub fn is_stream(&self) -> bool {
        matches!(self.traffic, Traffic::AppendStream | Traffic::MessageStream)
    }
}

/// The relays of one cluster. Dropping this value stops them.
pub struct Network {
    rules: watch::Sender<Rules>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Rules {
    /// The last one that matches a pipe applies.
    flows: Vec<(Box<dyn Fn(&Pipe) -> bool + Send + Sync>, Flow)>,
    latency: Duration,
    marker: Option<&'static str>,
}

impl Rules {
    fn flow(&self, pipe: &Pipe) -> Flow {
        self.flows.iter().rfind(|(matches, _)| matches(pipe)).map_or(Flow::Open, |(_, flow)| *flow)
    }
}

/// The source address by which the relays recognize all connections of a member.
pub fn source_address(member: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, u8::try_from(member + 1).expect("clusters have few members"))
}

impl Network {
    /// Puts relays in front of members that have not started yet.
    pub fn between<'m>(members: impl IntoIterator<Item = &'m mut Member>) -> io::Result<Network> {
        let members: Vec<&mut Member> = members.into_iter().collect();
        let urls: Arc<[String]> = members.iter().map(|member| member.peer_url().to_owned()).collect();
        let rules = watch::Sender::new(Rules::default());
        let mut relays = Vec::new();
        for (index, member) in members.into_iter().enumerate() {
            let listener = std::net::TcpListener::bind(urls[index].rsplit('/').next().unwrap_or_default())?;
            listener.set_nonblocking(true)?;
            let target = member.listen_behind_relay();
            relays.push((listener, Relay { member: index, target, urls: Arc::clone(&urls), rules: rules.clone() }));
        }
        let (stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        for (listener, relay) in relays {
            runtime.spawn(relay.accept(listener));
        }
        let body = move || {
            drop(runtime.block_on(stopped));
            runtime.shutdown_background();
        };
        let thread = std::thread::Builder::new().name("network".to_owned()).spawn(body)?;
        Ok(Network { rules, stop: Some(stop), thread: Some(thread) })
    }

    /// Delays all bytes by half of this time, in addition to their flow.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.rules.send_modify(|rules| rules.latency = round_trip / 2);
    }

    /// Sets the flow of all present and future pipes that match.
    pub fn set_where(&self, flow: Flow, matches: impl Fn(&Pipe) -> bool + Send + Sync + 'static) {
        self.rules.send_modify(|rules| rules.flows.push((Box::new(matches), flow)));
    }

    /// Cuts the present connections with a pipe that matches. New ones are not affected.
    pub fn reset_where(&self, matches: impl Fn(&Pipe) -> bool + Send + Sync + 'static) {
        let now = Instant::now();
        self.set_where(Flow::Cut, move |pipe| pipe.opened < now && matches(pipe));
    }

    /// Sets the flow from one member to another.
    pub fn set(&self, from: usize, to: usize, flow: Flow) {
        self.set_where(flow, move |pipe| (pipe.from, pipe.to) == (Some(from), Some(to)));
    }

    /// Sets the flow between `members` and all others, including unknown ones.
    pub fn set_boundary(&self, members: &[usize], outward: Flow, inward: Flow) {
        for (flow, ends_inside) in [(outward, [true, false]), (inward, [false, true])] {
            let members: Vec<_> = members.iter().copied().map(Some).collect();
            self.set_where(flow, move |pipe| [pipe.from, pipe.to].map(|end| members.contains(&end)) == ends_inside);
        }
    }

    /// Marks the next connection on which a request contains this text.
    pub fn mark(&self, text: &'static str) {
        self.rules.send_modify(|rules| rules.marker = Some(text));
    }

    /// Whether the text of the last [`Self::mark`] was found.
    pub fn has_marked(&self) -> bool {
        self.rules.borrow().marker.is_none()
    }

    /// Opens all pipes. The round trip stays.
    pub fn heal(&self) {
        self.rules.send_modify(|rules| rules.flows.clear());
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

/// The relay in front of one member.
#[derive(Clone)]
struct Relay {
    member: usize,
    target: SocketAddr,
    /// The peer URLs of all members.
    urls: Arc<[String]>,
    rules: watch::Sender<Rules>,
}

impl Relay {
    async fn accept(self, listener: std::net::TcpListener) {
        let listener = TcpListener::from_std(listener).expect("the runtime takes a socket");
        // Accepting fails only if file descriptors run out; then members see refused connections.
        while let Ok((stream, source)) = listener.accept().await {
            let dialer = (0..self.urls.len()).find(|member| source.ip() == source_address(*member));
            let pipe = |from, to| Pipe { from, to, traffic: Traffic::Other, is_marked: false, opened: Instant::now() };
            let pipes = Mutex::new([pipe(dialer, Some(self.member)), pipe(Some(self.member), dialer)]);
            tokio::spawn(Connection { relay: self.clone(), pipes }.run(stream));
        }
    }
}

/// Indexes of [`Connection::pipes`].
const REQUESTS: usize = 0;
const RESPONSES: usize = 1;

struct Connection {
    relay: Relay,
    pipes: Mutex<[Pipe; 2]>,
}

impl Connection {
    async fn run(self, stream: TcpStream) {
        let Ok(onward) = TcpStream::connect(self.relay.target).await else { return };
        // Without this option the relay is only slower.
        drop((stream.set_nodelay(true), onward.set_nodelay(true)));
        let ((near_reader, near_writer), (far_reader, far_writer)) = (stream.into_split(), onward.into_split());
        let (there, back) =
            (self.carry(near_reader, far_writer, REQUESTS), self.carry(far_reader, near_writer, RESPONSES));
        let mut rules = self.relay.rules.subscribe();
        tokio::select! {
            // A new connection is judged when its first request says whose it is.
            () = async { while rules.changed().await.is_ok() && !self.is_cut() {} } => {}
            _ = async { tokio::try_join!(there, back) } => {}
        }
    }

    fn pipes(&self) -> [Pipe; 2] {
        *self.pipes.lock().expect("the relay does not panic")
    }

    fn is_cut(&self) -> bool {
        self.pipes().iter().any(|pipe| self.relay.rules.borrow().flow(pipe) == Flow::Cut)
    }

    /// Forwards one direction until its reader ends or its writer fails. Returns an error if the connection is cut.
    async fn carry(&self, mut reader: OwnedReadHalf, mut writer: OwnedWriteHalf, direction: usize) -> io::Result<()> {
        let (sender, mut pieces) = mpsc::channel::<(Instant, Duration, Bytes)>(PIECES_BOUND);
        let read = async move {
            let mut buffer = vec![0; PIECE_BYTES_MAX];
            while let Ok(length @ 1..) = reader.read(&mut buffer).await {
                let piece = Bytes::copy_from_slice(&buffer[..length]);
                if direction == REQUESTS {
                    self.identify(&piece);
                    if self.is_cut() {
                        return Err(io::ErrorKind::ConnectionAborted.into());
                    }
                }
                if sender.send((Instant::now(), self.delay(direction), piece)).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        let mut rules = self.relay.rules.subscribe();
        let write = async move {
            while let Some((arrived, delay, piece)) = pieces.recv().await {
                sleep_since(arrived, delay).await;
                let is_free = |rules: &Rules| !matches!(rules.flow(&self.pipes()[direction]), Flow::Held | Flow::Cut);
                if rules.wait_for(is_free).await.is_err() || writer.write_all(&piece).await.is_err() {
                    break;
                }
            }
            // Dropping the writer forwards the end of the stream.
            Ok(())
        };
        tokio::try_join!(read, write).map(drop)
    }

    fn delay(&self, direction: usize) -> Duration {
        let rules = self.relay.rules.borrow();
        match rules.flow(&self.pipes()[direction]) {
            Flow::Delayed(delay) => rules.latency + delay,
            _ => rules.latency,
        }
    }

    /// Learns what the connection carries now. Members write the head of a request at once, after the previous response.
    fn identify(&self, piece: &[u8]) {
        let [mut requests, mut responses] = self.pipes();
        let is_found = |marker: &mut &str| piece.windows(marker.len()).any(|part| part == marker.as_bytes());
        if self.relay.rules.send_if_modified(|rules| rules.marker.take_if(is_found).is_some()) {
            (requests.is_marked, responses.is_marked) = (true, true);
        }
        if piece.starts_with(b"GET /") || piece.starts_with(b"POST /") {
            let head = String::from_utf8_lossy(&piece[..piece.len().min(HEAD_BYTES_MAX)]).to_ascii_lowercase();
            (requests.traffic, responses.traffic) = match &head {
                head if head.starts_with("get /raft/stream/msgapp") => (Traffic::Other, Traffic::AppendStream),
                head if head.starts_with("get /raft/stream/message") => (Traffic::Other, Traffic::MessageStream),
                head if head.starts_with("post /raft") => (Traffic::Posts, Traffic::Other),
                _ => (Traffic::Other, Traffic::Other),
            };
            let sender = head.lines().find_map(|line| line.strip_prefix("x-peerurls: "));
            requests.from = requests.from.or(self.relay.urls.iter().position(|url| Some(url.as_str()) == sender));
            responses.to = requests.from;
        }
        *self.pipes.lock().expect("the relay does not panic") = [requests, responses];
    }
}

async fn sleep_since(began: Instant, delay: Duration) {
    if began.elapsed() >= delay {
        return;
    }
    if delay < TIMER_DELAY_MIN {
        tokio::task::spawn_blocking(move || std::thread::sleep(delay.saturating_sub(began.elapsed()))).await.ok();
    } else {
        tokio::time::sleep_until((began + delay).into()).await;
    }
}

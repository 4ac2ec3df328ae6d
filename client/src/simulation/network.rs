//! In-memory links that delay, throttle, drop and block each direction, and an HTTP/2 server behind them that judges
//! pings as grpc-go does. While a [`Network`] exists, the real pool of its thread dials these links.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{Instant, interval, sleep, sleep_until};

use crate::config::KEEPALIVE_TIME_MIN;

/// The first byte of a request's message says what the server does.
pub(super) const ANSWER: u8 = 0;
pub(super) const ANSWER_LARGE: u8 = 1;
pub(super) const HANG: u8 = 2;
/// Sends an empty message at each [`NetworkState::event_interval`].
pub(super) const WATCH: u8 = 3;

pub(super) const LARGE_BYTES: usize = 600_000;

const SOCKET_BUFFER_BYTES: usize = 64 * 1024;
const FRAME_BYTES_MAX: usize = 16 * 1024;

// The kinds and flags of frames (RFC 9113, 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

thread_local! {
    static NETWORK: RefCell<Option<Arc<Mutex<NetworkState>>>> = const { RefCell::new(None) };
}

pub(super) struct Network(Arc<Mutex<NetworkState>>);

#[derive(Default)]
pub(super) struct NetworkState {
    /// Every connection that was dialed.
    pub(super) links: Vec<Link>,
    /// How a new connection begins.
    pub(super) next_link: Link,
    pub(super) event_interval: Option<Duration>,
    pub(super) has_too_many_pings: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Link {
    /// Towards the server, and towards the client.
    pub(super) directions: [Flow; 2],
    /// Makes the server send a GOAWAY that lets open calls continue.
    pub(super) should_drain: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Flow {
    #[default]
    Open,
    BytesPerSecond(u32),
    HeldUntil(Instant),
    /// Takes all bytes, and delivers none.
    Dropped,
    /// Takes no bytes, so that the sender's buffer fills up.
    Blocked,
}

impl Network {
    pub(super) fn start() -> Self {
        let state = Arc::default();
        NETWORK.set(Some(Arc::clone(&state)));
        Self(state)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, NetworkState> {
        self.0.lock()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        NETWORK.set(None);
    }
}

/// A new link to the server; None if this thread has no [`Network`].
pub(crate) fn dial() -> Option<DuplexStream> {
    let state = NETWORK.with_borrow(Clone::clone)?;
    let mut locked = state.lock();
    let (number, link) = (locked.links.len(), locked.next_link);
    locked.links.push(link);

    let (client, near) = duplex(SOCKET_BUFFER_BYTES);
    let (far, server) = duplex(SOCKET_BUFFER_BYTES);
    let (from_client, to_client) = split(near);
    let (from_server, to_server) = split(far);
    let flow = |direction: usize| {
        let state = Arc::clone(&state);
        move || state.lock().links[number].directions[direction]
    };
    tokio::spawn(carry(from_client, to_server, flow(0)));
    tokio::spawn(carry(from_server, to_client, flow(1)));
    tokio::spawn(serve(server, Arc::clone(&state), number));
    Some(client)
}

async fn carry(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, flow: impl Fn() -> Flow) {
    let mut packet = [0; 1400];
    while let Ok(length @ 1..) = from.read(&mut packet).await {
        match flow() {
            Flow::Open => {}
            Flow::BytesPerSecond(rate) => sleep(Duration::from_secs(length as u64) / rate).await,
            Flow::HeldUntil(time) => sleep_until(time).await,
            Flow::Dropped => continue,
            Flow::Blocked => std::future::pending().await,
        }
        if to.write_all(&packet[..length]).await.is_err() {
            return;
        }
    }
}

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

impl Frame {
    async fn read(from: &mut (impl AsyncRead + Unpin)) -> std::io::Result<Self> {
        let mut head = [0; 9];
        from.read_exact(&mut head).await?;
        let [_, high, low, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
        from.read_exact(&mut payload).await?;
        Ok(Self { kind, flags, stream: u32::from_be_bytes(stream), payload })
    }
}

fn encode(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The headers of a response with the status 200.
fn headers(stream: u32) -> Vec<u8> {
    encode(HEADERS, END_HEADERS, stream, &[0x88])
}

fn answer(stream: u32, bytes: usize) -> Vec<u8> {
    let message = [&[0][..], &(bytes as u32).to_be_bytes(), &vec![0; bytes]].concat();
    let data = message.chunks(FRAME_BYTES_MAX).flat_map(|piece| encode(DATA, 0, stream, piece)).collect();
    [headers(stream), data, encode(HEADERS, END_HEADERS | END_STREAM, stream, b"\0\x0bgrpc-status\x010")].concat()
}

async fn serve(socket: DuplexStream, state: Arc<Mutex<NetworkState>>, number: usize) {
    let (mut input, mut output) = split(socket);
    let (send, mut outgoing) = unbounded_channel::<Vec<u8>>();
    tokio::spawn(async move {
        while let Some(bytes) = outgoing.recv().await
            && output.write_all(&bytes).await.is_ok()
        {}
    });
    let mut server = Server::default();

    // The windows are so large that the server needs to send no further update.
    let window = (1_u32 << 30).to_be_bytes();
    drop(send.send(encode(SETTINGS, 0, 0, &[&[0, 4][..], &window].concat())));
    drop(send.send(encode(WINDOW_UPDATE, 0, 0, &window)));

    let (arrival, mut frames) = unbounded_channel();
    tokio::spawn(async move {
        drop(input.read_exact(&mut [0; 24]).await);
        while let Ok(frame) = Frame::read(&mut input).await {
            drop(arrival.send(frame));
        }
    });
    let mut ticks = interval(Duration::from_millis(100));
    loop {
        let reply = tokio::select! {
            biased;
            frame = frames.recv() => match frame {
                Some(frame) => server.handle(&frame),
                None => return,
            },
            _ = ticks.tick() => server.tick(&mut state.lock(), number),
        };
        state.lock().has_too_many_pings |= server.strikes > 2;
        server.has_responded |= matches!(reply.get(3), Some(&(DATA | HEADERS)));
        drop(send.send(reply));
    }
}

/// The server's state of one connection.
#[derive(Default)]
struct Server {
    /// The open calls, each with its command once that has arrived.
    calls: BTreeMap<u32, Option<u8>>,
    last_event: Option<Instant>,
    last_ping: Option<Instant>,
    /// Whether headers or data were sent since the last ping.
    has_responded: bool,
    strikes: u32,
}

impl Server {
    /// Counts strikes like `handlePing` in grpc-go's `http2_server.go`.
    fn judge_ping(&mut self) {
        let gap = if self.calls.is_empty() { Duration::from_secs(2 * 3600) } else { KEEPALIVE_TIME_MIN };
        let is_early = self.last_ping.replace(Instant::now()).is_some_and(|last| last.elapsed() < gap);
        self.strikes = if std::mem::take(&mut self.has_responded) { 0 } else { self.strikes + u32::from(is_early) };
    }

    /// Returns the reply.
    fn handle(&mut self, frame: &Frame) -> Vec<u8> {
        let Frame { kind, flags, stream, ref payload } = *frame;
        match kind {
            SETTINGS if flags & ACK == 0 => return encode(SETTINGS, ACK, 0, &[]),
            PING => {
                self.judge_ping();
                return encode(PING, ACK, 0, payload);
            }
            HEADERS => _ = self.calls.insert(stream, None),
            RESET => _ = self.calls.remove(&stream),
            DATA => {
                let Some(command) = self.calls.get_mut(&stream) else { return Vec::new() };
                let is_first = command.is_none();
                match *command.get_or_insert_with(|| payload.get(5).copied().unwrap_or(HANG)) {
                    WATCH if is_first => return headers(stream),
                    command @ (ANSWER | ANSWER_LARGE) if flags & END_STREAM != 0 => {
                        self.calls.remove(&stream);
                        return answer(stream, if command == ANSWER { 0 } else { LARGE_BYTES });
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        Vec::new()
    }

    /// Returns what the server sends of its own accord.
    fn tick(&mut self, state: &mut NetworkState, number: usize) -> Vec<u8> {
        if std::mem::take(&mut state.links[number].should_drain) {
            return encode(GO_AWAY, 0, 0, &[0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
        }
        if state.event_interval.is_none_or(|interval| self.last_event.is_some_and(|last| last.elapsed() < interval)) {
            return Vec::new();
        }
        self.last_event = Some(Instant::now());
        let watches = self.calls.iter().filter(|(_, command)| **command == Some(WATCH));
        watches.flat_map(|(stream, _)| encode(DATA, 0, *stream, &[0; 5])).collect()
    }
}

//! One HTTP/2 connection of the closed loop. It does only what RFC 9113 requires of a client, and so takes half the CPU
//! of a general library. That matters because it shares the cores with the server. The long-lived calls of the watch
//! and lease cases use the `h2` crate instead. Replies that nobody reads are not buffered.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use kvorum_net::hpack::{Decoder, encode_remembered};
use kvorum_net::stream::Stream;
use kvorum_testkit::frames::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, PREFACE, PUSH_PROMISE, RST_STREAM,
    SETTINGS, WINDOW_UPDATE, put_frame,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::tls;
use crate::wire;

const FRAME_HEAD_BYTES: usize = 9;
/// The largest frame that a peer may send unless we announce another limit; every peer accepts it as well.
const FRAME_BYTES_MAX: usize = 16_384;
const READ_BUFFER_BYTES: usize = 64 * 1024;

const PADDED: u8 = 8;
const PRIORITY: u8 = 0x20;

const SETTING_HEADER_TABLE_SIZE: u16 = 1;
const SETTING_ENABLE_PUSH: u16 = 2;
const SETTING_MAX_CONCURRENT_STREAMS: u16 = 3;
const SETTING_INITIAL_WINDOW_SIZE: u16 = 4;

const WINDOW_BYTES_DEFAULT: u32 = 65_535;
/// Room for the header fields of a call; a JSON Web Token is by far the longest.
const HEADER_TABLE_BYTES_MIN: u32 = 2048;

/// Receive windows large enough that the client never slows a server down.
const WINDOW_BYTES_MAX: u32 = (1 << 31) - 1;
/// The connection's receive window is topped up after this many received bytes.
const WINDOW_TOP_UP_BYTES: u32 = 1 << 29;

/// What a server sent on a stream.
pub enum Received<'a> {
    Data(&'a [u8]),
    /// The call has ended: `Ok` if its status is 0.
    End(Result<(), String>),
}

/// A connection on which all calls go to the same method.
pub struct Connection {
    stream: Stream,
    /// TLS may have buffered written bytes.
    unflushed: bool,
    /// Bytes to send, from `sent` on.
    output: Vec<u8>,
    sent: usize,
    /// Received bytes up to `filled`, handled up to `taken`. At most one frame is incomplete.
    input: Vec<u8>,
    filled: usize,
    taken: usize,
    decoder: Decoder,
    /// The header block of the next call: in full for the first call, then references to the server's table.
    call_block: Vec<u8>,
    later_call_block: Vec<u8>,
    next_stream: u32,
    /// Open calls by stream, from `first_stream` in steps of 2; `None` once ended. The first is always open.
    calls: VecDeque<Option<Call>>,
    first_stream: u32,
    open_calls: usize,
    open_calls_max: usize,
    send_window_bytes: i64,
    stream_window_bytes: u32,
    received_bytes: u32,
}

/// An open call.
struct Call {
    /// The caller's number for it.
    slot: usize,
    status: Option<Result<(), String>>,
}

impl Connection {
    /// Opens a connection, with TLS if there is a connector and authenticated if there is a token.
    pub async fn open(
        address: SocketAddr,
        path: &str,
        tls: Option<&TlsConnector>,
        token: Option<&str>,
    ) -> Result<Connection, String> {
        let stream = TcpStream::connect(address).await.map_err(|error| format!("connect to {address}: {error}"))?;
        stream.set_nodelay(true).map_err(|error| error.to_string())?;
        let stream = match tls {
            None => Stream::Plain(stream),
            Some(connector) => tls::connect(connector, stream, address).await?,
        };
        let mut output = PREFACE.to_vec();
        let mut settings = Vec::new();
        for (setting, value) in [(SETTING_ENABLE_PUSH, 0), (SETTING_INITIAL_WINDOW_SIZE, WINDOW_BYTES_MAX)] {
            settings.extend_from_slice(&setting.to_be_bytes());
            settings.extend_from_slice(&u32::to_be_bytes(value));
        }
        put_frame(&mut output, SETTINGS, 0, 0, &settings);
        put_frame(&mut output, WINDOW_UPDATE, 0, 0, &(WINDOW_BYTES_MAX - WINDOW_BYTES_DEFAULT).to_be_bytes());
        Ok(Connection {
            stream,
            unflushed: false,
            output,
            sent: 0,
            input: vec![0; READ_BUFFER_BYTES],
            filled: 0,
            taken: 0,
            decoder: Decoder::default(),
            call_block: first_call_block(&address.to_string(), path, token),
            later_call_block: later_call_block(token.is_some()),
            next_stream: 1,
            calls: VecDeque::new(),
            first_stream: 1,
            open_calls: 0,
            open_calls_max: usize::MAX,
            send_window_bytes: i64::from(WINDOW_BYTES_DEFAULT),
            stream_window_bytes: WINDOW_BYTES_DEFAULT,
            received_bytes: 0,
        })
    }

    /// Whether the server's limits allow another call now, with a body of this length.
    pub fn admits(&self, body_bytes: usize) -> bool {
        self.open_calls < self.open_calls_max && self.send_window_bytes >= body_bytes as i64
    }

    /// Queues a call; its reply is reported with `slot`. `body` is one complete framed message.
    pub fn call(&mut self, slot: usize, body: &[u8]) -> Result<(), String> {
        if body.len() > FRAME_BYTES_MAX || body.len() > self.stream_window_bytes as usize {
            return Err(format!("a request of {} bytes does not fit into one frame", body.len()));
        }
        let stream = self.next_stream;
        put_frame(&mut self.output, HEADERS, END_HEADERS, stream, &self.call_block);
        put_frame(&mut self.output, DATA, END_STREAM, stream, body);
        if stream == 1 {
            self.call_block = std::mem::take(&mut self.later_call_block);
        }
        self.next_stream += 2;
        self.open_calls += 1;
        self.send_window_bytes -= body.len() as i64;
        self.calls.push_back(Some(Call { slot, status: None }));
        Ok(())
    }

    /// Writes queued bytes, as many as the socket accepts.
    pub fn poll_write(&mut self, context: &mut Context<'_>) -> Result<(), String> {
        while self.sent < self.output.len() {
            match Pin::new(&mut self.stream).poll_write(context, &self.output[self.sent..]) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Ok(0)) => return Err("the server closed the connection".to_owned()),
                Poll::Ready(Ok(written)) => self.sent += written,
                Poll::Ready(Err(error)) => return Err(format!("send: {error}")),
            }
            self.unflushed = true;
        }
        if self.unflushed {
            match Pin::new(&mut self.stream).poll_flush(context) {
                Poll::Pending => return Ok(()),
                Poll::Ready(flushed) => flushed.map_err(|error| format!("send: {error}"))?,
            }
            self.unflushed = false;
        }
        self.output.clear();
        self.sent = 0;
        Ok(())
    }

    /// Reads once, and passes on what arrived for calls. Pending if nothing has arrived.
    pub fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        mut take: impl FnMut(usize, Received<'_>) -> Result<(), String>,
    ) -> Poll<Result<(), String>> {
        self.input.copy_within(self.taken..self.filled, 0);
        self.filled -= self.taken;
        self.taken = 0;
        let mut buffer = ReadBuf::new(&mut self.input[self.filled..]);
        match Pin::new(&mut self.stream).poll_read(context, &mut buffer) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Ok(())) if buffer.filled().is_empty() => {
                return Poll::Ready(Err("the server closed the connection".to_owned()));
            }
            Poll::Ready(Ok(())) => self.filled += buffer.filled().len(),
            Poll::Ready(Err(error)) => return Poll::Ready(Err(format!("receive: {error}"))),
        }
        // Frames borrow the buffer while they change the rest of the connection.
        let input = std::mem::take(&mut self.input);
        let mut rest = &input[..self.filled];
        let mut outcome = Ok(());
        while let Some((frame, after)) = Frame::split(rest) {
            rest = after;
            outcome = self.handle(&frame, &mut take);
            if outcome.is_err() {
                break;
            }
        }
        self.taken = self.filled - rest.len();
        self.input = input;
        Poll::Ready(outcome)
    }

    fn handle(
        &mut self,
        frame: &Frame<'_>,
        take: &mut impl FnMut(usize, Received<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        match frame.kind {
            DATA => {
                self.count_received(frame.payload.len() as u32);
                take(self.open_call(frame.stream)?.slot, Received::Data(frame.content()?))?;
                if frame.flags & END_STREAM != 0 {
                    self.end(frame.stream, take)?;
                }
            }
            HEADERS => {
                if frame.flags & END_HEADERS == 0 {
                    return Err("the load generator does not read headers in several frames".to_owned());
                }
                self.read_status(frame.stream, frame.content()?)?;
                if frame.flags & END_STREAM != 0 {
                    self.end(frame.stream, take)?;
                }
            }
            SETTINGS if frame.flags & ACK == 0 => {
                self.apply_settings(frame.payload)?;
                put_frame(&mut self.output, SETTINGS, ACK, 0, &[]);
            }
            PING if frame.flags & ACK == 0 => put_frame(&mut self.output, PING, ACK, 0, frame.payload),
            WINDOW_UPDATE if frame.stream == 0 => self.send_window_bytes += i64::from(frame.number(0)?),
            RST_STREAM => return Err(format!("the server reset a call with error {}", frame.number(0)?)),
            GOAWAY => return Err(format!("the server ended the connection with error {}", frame.number(4)?)),
            PUSH_PROMISE | CONTINUATION => return Err(format!("unexpected frame of type {}", frame.kind)),
            _ => {}
        }
        Ok(())
    }

    fn count_received(&mut self, bytes: u32) {
        self.received_bytes += bytes;
        if self.received_bytes >= WINDOW_TOP_UP_BYTES {
            put_frame(&mut self.output, WINDOW_UPDATE, 0, 0, &self.received_bytes.to_be_bytes());
            self.received_bytes = 0;
        }
    }

    fn read_status(&mut self, stream: u32, block: &[u8]) -> Result<(), String> {
        let mut status = None;
        let mut message = Vec::new();
        let mut http_status = None;
        let decoded = self.decoder.decode(block, |name, value| match name {
            b"grpc-status" if value == b"0" => status = Some(Ok(())),
            b"grpc-status" => status = Some(Err(value.to_vec())),
            b"grpc-message" => message = value.to_vec(),
            b":status" if value != b"200" => http_status = Some(String::from_utf8_lossy(value).into_owned()),
            _ => {}
        });
        decoded.map_err(|error| error.to_string())?;
        if let Some(http_status) = http_status {
            return Err(format!("HTTP status {http_status}"));
        }
        if let Some(status) = status {
            let status = status.map_err(|number| wire::failure(&number, &message));
            self.open_call(stream)?.status = Some(status);
        }
        Ok(())
    }

    fn end(
        &mut self,
        stream: u32,
        take: &mut impl FnMut(usize, Received<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        self.open_call(stream)?;
        let place = self.position_of(stream);
        let ended = self.calls[place].take().expect("the call is open");
        while let Some(None) = self.calls.front() {
            self.calls.pop_front();
            self.first_stream += 2;
        }
        self.open_calls -= 1;
        take(ended.slot, Received::End(ended.status.unwrap_or_else(|| Err("reply without grpc-status".to_owned()))))
    }

    fn open_call(&mut self, stream: u32) -> Result<&mut Call, String> {
        let place = self.position_of(stream);
        let call = self.calls.get_mut(place).and_then(Option::as_mut);
        call.ok_or_else(|| format!("a frame for stream {stream}, which is not open"))
    }

    /// The position of a stream's call. Out of range for streams that are not ours or ended long ago.
    fn position_of(&self, stream: u32) -> usize {
        (stream.wrapping_sub(self.first_stream) / 2) as usize
    }

    fn apply_settings(&mut self, payload: &[u8]) -> Result<(), String> {
        for setting in payload.as_chunks::<6>().0 {
            let value = u32::from_be_bytes([setting[2], setting[3], setting[4], setting[5]]);
            match u16::from_be_bytes([setting[0], setting[1]]) {
                SETTING_MAX_CONCURRENT_STREAMS => self.open_calls_max = value as usize,
                SETTING_INITIAL_WINDOW_SIZE => self.stream_window_bytes = value,
                // The header blocks of later calls refer to entries that must stay in the server's table.
                SETTING_HEADER_TABLE_SIZE if value < HEADER_TABLE_BYTES_MIN => {
                    return Err(format!("a header table of {value} bytes is too small for the load generator"));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// `:method: POST` and `:scheme: http` are in the static table; the other fields enter the server's dynamic table,
/// where the newest has the index 62.
fn first_call_block(authority: &str, path: &str, token: Option<&str>) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    encode_remembered(b":path", path.as_bytes(), &mut block);
    encode_remembered(b":authority", authority.as_bytes(), &mut block);
    encode_remembered(b"content-type", b"application/grpc", &mut block);
    encode_remembered(b"te", b"trailers", &mut block);
    if let Some(token) = token {
        encode_remembered(b"token", token.as_bytes(), &mut block);
    }
    block
}

/// The same fields by their indexes.
fn later_call_block(with_token: bool) -> Vec<u8> {
    let entries = if with_token { 5 } else { 4 };
    [0x83, 0x86].into_iter().chain((0..entries).rev().map(|entry| 0x80 | (62 + entry))).collect()
}

struct Frame<'a> {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The first frame and the bytes after it; `None` if the frame is incomplete.
    fn split(bytes: &'a [u8]) -> Option<(Frame<'a>, &'a [u8])> {
        let (head, rest) = bytes.split_first_chunk::<FRAME_HEAD_BYTES>()?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        let (payload, rest) = rest.split_at_checked(length)?;
        let stream = u32::from_be_bytes([head[5] & 0x7f, head[6], head[7], head[8]]);
        Some((Frame { kind: head[3], flags: head[4], stream, payload }, rest))
    }

    /// The payload of a DATA or HEADERS frame without padding and priority.
    fn content(&self) -> Result<&'a [u8], String> {
        let mut content = self.payload;
        let cut = "a frame is shorter than its padding";
        if self.flags & PADDED != 0 {
            let (padding, rest) = content.split_first().ok_or(cut)?;
            let length = rest.len().checked_sub(usize::from(*padding)).ok_or(cut)?;
            content = &rest[..length];
        }
        if self.kind == HEADERS && self.flags & PRIORITY != 0 {
            content = content.get(5..).ok_or(cut)?;
        }
        Ok(content)
    }

    fn number(&self, offset: usize) -> Result<u32, String> {
        let bytes = self.payload.get(offset..).and_then(|bytes| bytes.first_chunk::<4>());
        Ok(u32::from_be_bytes(*bytes.ok_or("a frame is too short")?))
    }
}

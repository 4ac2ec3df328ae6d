//! Keepalive pings in both directions, with the rules of grpc-go's server: a client that pings too often is
//! disconnected, and an idle client is pinged. h2 answers pings itself and does not report them, so this module scans
//! the frame heads that pass through the socket. It reads no clock.

use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};

/// Length of the connection preface that a client sends first (RFC 9113, 3.4).
const PREFACE_LENGTH: usize = 24;

/// Length of a frame head: payload length in three bytes, kind, flags, stream in four (RFC 9113, 4.1).
const HEAD_LENGTH: usize = 9;

const KIND_DATA: u8 = 0;
const KIND_HEADERS: u8 = 1;
const KIND_RESET: u8 = 3;
const KIND_PING: u8 = 6;
const KIND_GO_AWAY: u8 = 7;
const FLAG_END_STREAM: u8 = 1;
const FLAG_ACK: u8 = 1;
const ENHANCE_YOUR_CALM: u32 = 11;
const TOO_MANY_PINGS: &[u8] = b"too_many_pings";

/// Early pings that are tolerated (grpc-go's `maxPingStrikes`).
const STRIKES_MAX: u32 = 2;

/// The shortest time between two pings of a client without calls (grpc-go's `defaultPingTimeout`), since etcd does not
/// permit such pings.
const GAP_WITHOUT_CALLS: Duration = Duration::from_secs(2 * 60 * 60);

/// grpc-go's defaults, used instead of zero.
const GAP_DEFAULT: Duration = Duration::from_secs(5 * 60);
const INTERVAL_DEFAULT: Duration = Duration::from_secs(2 * 60 * 60);
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// The shortest interval of grpc-go's server.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Settings from the `--grpc-keepalive-*` flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepaliveConfig {
    /// The shortest time between two pings of a client with calls in progress.
    pub gap_min: Duration,
    /// How long a connection must be idle before the server pings the client.
    pub interval: Duration,
    /// How long the server waits for any data after that ping before it closes the connection.
    pub timeout: Duration,
}

impl KeepaliveConfig {
    /// Applies defaults as etcd does: it passes interval and timeout to grpc-go only if both are set, and grpc-go has
    /// defaults for missing values.
    pub fn new(gap_min: Duration, interval: Duration, timeout: Duration) -> Self {
        let gap_min = if gap_min.is_zero() { GAP_DEFAULT } else { gap_min };
        if interval.is_zero() || timeout.is_zero() {
            return Self { gap_min, interval: INTERVAL_DEFAULT, timeout: TIMEOUT_DEFAULT };
        }
        Self { gap_min, interval: interval.max(INTERVAL_MIN), timeout }
    }
}

/// Finds frame heads in a byte stream that arrives in pieces.
pub struct FrameScanner {
    /// Bytes to skip before the next head.
    skip: usize,
    head: [u8; HEAD_LENGTH],
    head_length: usize,
}

/// The fields of a frame head that are needed here.
struct Head {
    kind: u8,
    flags: u8,
    stream: u32,
}

impl FrameScanner {
    /// For the bytes that a client sends.
    pub fn of_client() -> Self {
        Self { skip: PREFACE_LENGTH, ..Self::of_server() }
    }

    /// For the bytes that a server sends.
    pub fn of_server() -> Self {
        Self { skip: 0, head: [0; HEAD_LENGTH], head_length: 0 }
    }

    #[inline]
    fn scan(&mut self, mut bytes: &[u8], mut see: impl FnMut(Head)) {
        loop {
            let skipped = self.skip.min(bytes.len());
            self.skip -= skipped;
            bytes = &bytes[skipped..];
            if bytes.is_empty() {
                return;
            }
            let taken = (HEAD_LENGTH - self.head_length).min(bytes.len());
            self.head[self.head_length..][..taken].copy_from_slice(&bytes[..taken]);
            self.head_length += taken;
            bytes = &bytes[taken..];
            if self.head_length < HEAD_LENGTH {
                return;
            }
            self.head_length = 0;
            let [a, b, c, kind, flags, stream @ ..] = self.head;
            self.skip = u32::from_be_bytes([0, a, b, c]) as usize;
            see(Head { kind, flags, stream: u32::from_be_bytes(stream) & (u32::MAX >> 1) });
        }
    }
}

/// Limits how often one client may ping, by grpc-go's rules. A ping is a strike if it comes too soon after the previous
/// one. Headers or data sent by the server between two pings clear all strikes.
pub struct PingLimiter {
    /// `None`: any number of pings is allowed.
    gap_min: Option<Duration>,
    incoming: FrameScanner,
    outgoing: FrameScanner,
    /// Headers or data were sent since the last ping, which clears the strikes.
    clears_strikes: bool,
    /// Pings received but not checked yet.
    unchecked_pings: u32,
    last_ping: Option<Instant>,
    last_read: Instant,
    strikes: u32,
    last_stream: u32,
    /// Frames whose head has arrived.
    frames: u64,
}

impl PingLimiter {
    pub fn new(gap_min: Option<Duration>, now: Instant) -> Self {
        Self {
            gap_min,
            incoming: FrameScanner::of_client(),
            outgoing: FrameScanner::of_server(),
            clears_strikes: false,
            unchecked_pings: 0,
            last_ping: None,
            last_read: now,
            strikes: 0,
            last_stream: 0,
            frames: 0,
        }
    }

    /// Inspects bytes received from the client. Returns how many frames count towards a [burst](crate::bursts).
    #[inline]
    pub fn read(&mut self, bytes: &[u8], now: Instant) -> usize {
        let mut burst_frames = 0;
        let Self { incoming, clears_strikes, unchecked_pings, last_ping, strikes, last_stream, frames, .. } = self;
        incoming.scan(bytes, |head| {
            *frames += 1;
            match head.kind {
                KIND_PING if head.flags & FLAG_ACK == 0 => {
                    if std::mem::take(clears_strikes) {
                        *unchecked_pings = 0;
                        *strikes = 0;
                        *last_ping = Some(now);
                    } else {
                        *unchecked_pings += 1;
                    }
                }
                KIND_HEADERS => *last_stream = head.stream.max(*last_stream),
                KIND_DATA if head.flags & FLAG_END_STREAM == 0 => burst_frames += 1,
                KIND_RESET => burst_frames += 1,
                _ => {}
            }
        });
        self.last_read = now;
        burst_frames
    }

    /// Inspects bytes sent to the client.
    #[inline]
    pub fn written(&mut self, bytes: &[u8]) {
        let clears_strikes = &mut self.clears_strikes;
        self.outgoing.scan(bytes, |head| *clears_strikes |= matches!(head.kind, KIND_DATA | KIND_HEADERS));
    }

    /// When data was last received from the client.
    pub fn last_read(&self) -> Instant {
        self.last_read
    }

    /// Whether the client has sent a whole frame after the preface.
    pub fn has_frames(&self) -> bool {
        self.frames > u64::from(self.incoming.skip > 0)
    }

    /// Whether there are pings to check.
    #[inline]
    pub fn has_unchecked(&self) -> bool {
        self.unchecked_pings > 0
    }

    /// Checks the pings received since the last call. Returns false if there were too many.
    pub fn check(&mut self, has_calls: bool) -> bool {
        let now = self.last_read;
        let pings = std::mem::take(&mut self.unchecked_pings);
        let Some(gap_min) = self.gap_min else { return true };
        let gap = if has_calls { gap_min } else { GAP_WITHOUT_CALLS };
        for _ in 0..pings {
            let too_soon = self.last_ping.is_some_and(|last| now < last + gap);
            self.strikes += u32::from(too_soon);
            self.last_ping = Some(now);
            if self.strikes > STRIKES_MAX {
                return false;
            }
        }
        true
    }

    /// The GOAWAY frame for a client that pings too often.
    pub fn go_away(&self) -> Bytes {
        let length = 8 + TOO_MANY_PINGS.len();
        let mut frame = BytesMut::with_capacity(HEAD_LENGTH + length);
        frame.put_uint(length as u64, 3);
        frame.put_u8(KIND_GO_AWAY);
        frame.put_u8(0);
        frame.put_u32(0);
        frame.put_u32(self.last_stream);
        frame.put_u32(ENHANCE_YOUR_CALM);
        frame.put_slice(TOO_MANY_PINGS);
        frame.freeze()
    }
}

/// Decides when the server pings an idle client and when it closes the connection, like grpc-go's keepalive loop.
pub struct Keepalive {
    interval: Duration,
    timeout: Duration,
    /// The last receive time that was seen.
    seen: Instant,
    /// Set after a ping until data is received: how much longer to wait, not counting the current sleep.
    ping_wait_left: Option<Duration>,
}

/// What to do when the timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepaliveStep {
    /// Check again at this time.
    Wait(Instant),
    /// Send a ping, and check again at this time.
    Ping(Instant),
    GiveUp,
}

impl Keepalive {
    pub fn new(config: &KeepaliveConfig, now: Instant) -> Self {
        Self { interval: config.interval, timeout: config.timeout, seen: now, ping_wait_left: None }
    }

    /// Called when the timer fires.
    pub fn step(&mut self, now: Instant, last_read: Instant) -> KeepaliveStep {
        if last_read > self.seen {
            self.seen = last_read;
            self.ping_wait_left = None;
            let until = last_read + self.interval;
            if until > now {
                return KeepaliveStep::Wait(until);
            }
        }
        let is_new = self.ping_wait_left.is_none();
        let left = self.ping_wait_left.unwrap_or(self.timeout);
        if left.is_zero() {
            return KeepaliveStep::GiveUp;
        }
        let sleep = self.interval.min(left);
        self.ping_wait_left = Some(left - sleep);
        if is_new { KeepaliveStep::Ping(now + sleep) } else { KeepaliveStep::Wait(now + sleep) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SECOND: Duration = Duration::from_secs(1);
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    fn frame(kind: u8, flags: u8, stream: u32, length: usize) -> Vec<u8> {
        let mut frame = vec![0, (length >> 8) as u8, length as u8, kind, flags];
        frame.extend(stream.to_be_bytes());
        // Bytes of a payload must not be mistaken for pings.
        frame.extend(std::iter::repeat_n(KIND_PING, length));
        frame
    }

    fn ping() -> Vec<u8> {
        frame(KIND_PING, 0, 0, 8)
    }

    fn begin(now: Instant) -> PingLimiter {
        let mut limiter = PingLimiter::new(Some(5 * SECOND), now);
        limiter.read(PREFACE, now);
        limiter
    }

    /// Sends pings at these seconds; returns the index of the first one that is refused.
    fn refused(has_calls: bool, seconds: &[u64]) -> Option<usize> {
        let now = Instant::now();
        let mut limiter = begin(now);
        seconds.iter().position(|second| {
            limiter.read(&ping(), now + *second as u32 * SECOND);
            !limiter.check(has_calls)
        })
    }

    #[test]
    fn three_early_pings_are_too_many() {
        assert_eq!(refused(true, &[0, 1, 2, 3, 4]), Some(3));
        assert_eq!(refused(true, &[0, 5, 10, 15, 20, 25]), None);
        assert_eq!(refused(true, &[0, 4, 9, 13, 18, 22]), Some(5));
        assert_eq!(refused(false, &[0, 5, 10, 15]), Some(3));
        assert_eq!(refused(false, &[0, 7200, 14_400, 21_600, 28_800]), None);
    }

    #[test]
    fn data_from_the_server_clears_strikes() {
        let now = Instant::now();
        let mut limiter = begin(now);
        for kind in [KIND_DATA, KIND_HEADERS] {
            for _ in 0..3 {
                limiter.read(&ping(), now);
                assert!(limiter.check(true));
            }
            limiter.written(&frame(kind, 0, 1, 10));
        }
        // Settings and answers to pings do not clear strikes.
        limiter.read(&ping(), now);
        for _ in 0..2 {
            limiter.written(&frame(4, 0, 0, 0));
            limiter.written(&frame(KIND_PING, FLAG_ACK, 0, 8));
            limiter.read(&ping(), now);
            assert!(limiter.check(true));
        }
        limiter.read(&ping(), now);
        assert!(!limiter.check(true));
    }

    #[test]
    fn go_away_contains_the_last_stream_id() {
        let mut limiter = begin(Instant::now());
        limiter.read(&frame(KIND_HEADERS, 4, 3, 20), Instant::now());
        limiter.read(&frame(KIND_DATA, 1, 3, 20), Instant::now());
        assert_eq!(&limiter.go_away()[..], b"\0\0\x16\x07\0\0\0\0\0\0\0\0\x03\0\0\0\x0btoo_many_pings");
    }

    #[test]
    fn zero_settings_become_grpc_go_defaults() {
        let config = KeepaliveConfig::new(Duration::ZERO, Duration::ZERO, SECOND);
        let expected = KeepaliveConfig { gap_min: GAP_DEFAULT, interval: INTERVAL_DEFAULT, timeout: TIMEOUT_DEFAULT };
        assert_eq!(config, expected);
        assert_eq!(KeepaliveConfig::new(SECOND, SECOND / 2, SECOND / 4).interval, SECOND);
    }

    #[test]
    fn an_idle_client_is_pinged_and_disconnected() {
        let begin = Instant::now();
        let at = |seconds: u32| begin + seconds * SECOND;
        let config = KeepaliveConfig { gap_min: SECOND, interval: 10 * SECOND, timeout: 25 * SECOND };
        let mut keepalive = Keepalive::new(&config, begin);
        // Data was received at second 4, so the idle time starts there.
        assert_eq!(keepalive.step(at(10), at(4)), KeepaliveStep::Wait(at(14)));
        assert_eq!(keepalive.step(at(14), at(4)), KeepaliveStep::Ping(at(24)));
        // The client answered.
        assert_eq!(keepalive.step(at(24), at(15)), KeepaliveStep::Wait(at(25)));
        assert_eq!(keepalive.step(at(25), at(15)), KeepaliveStep::Ping(at(35)));
        assert_eq!(keepalive.step(at(35), at(15)), KeepaliveStep::Wait(at(45)));
        assert_eq!(keepalive.step(at(45), at(15)), KeepaliveStep::Wait(at(50)));
        assert_eq!(keepalive.step(at(50), at(15)), KeepaliveStep::GiveUp);
    }

    proptest! {
        #[test]
        fn frames_are_found_in_any_pieces(
            frames in proptest::collection::vec((0..10u8, 0..2u8, 0..9u32, 0..40usize), 0..20),
            pieces in proptest::collection::vec(1..30usize, 1..20),
        ) {
            let mut bytes = PREFACE.to_vec();
            let mut expected = Vec::new();
            for (kind, flags, stream, length) in frames {
                bytes.extend(frame(kind, flags, stream, length));
                expected.push((kind, flags, stream));
            }
            let mut scanner = FrameScanner::of_client();
            let mut seen = Vec::new();
            let mut rest = &bytes[..];
            for piece in pieces.iter().cycle() {
                if rest.is_empty() {
                    break;
                }
                let (piece, later) = rest.split_at((*piece).min(rest.len()));
                scanner.scan(piece, |head| seen.push((head.kind, head.flags, head.stream)));
                rest = later;
            }
            prop_assert_eq!(seen, expected);
        }
    }
}

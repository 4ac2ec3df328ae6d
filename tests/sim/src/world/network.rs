//! Links between machines. As between real members, a link has two ordered streams, one for appends and one for all
//! other messages; while they are broken, each message is posted by itself. Every fault has an end time.

use std::collections::{BTreeMap, VecDeque};

use kvorum_api::MemberId;
use kvorum_api::raftpb::Message;
use kvorum_base::random::Random;
use kvorum_history::Time;
use kvorum_peer::Dialect;
use kvorum_peer::framing::{Decoder, Encoder, StreamKind};

/// The longest time by which a straggler is late.
pub const STRAGGLER_MILLISECONDS_MAX: u64 = 1_500;

/// A message on its way.
#[derive(Clone)]
pub struct Envelope {
    pub message: Message,
    pub sent: Time,
    /// What the sending process announces on its connections.
    pub dialect: Dialect,
}

/// Both ends of one connection that carries a stream.
pub struct Codec {
    pub encoder: Encoder,
    pub decoder: Decoder,
}

impl Codec {
    pub fn new(kind: StreamKind, from: MemberId, to: MemberId) -> Self {
        Self { encoder: Encoder::new(kind), decoder: Decoder::new(kind, to, from) }
    }
}

/// One direction between two machines.
#[derive(Default)]
pub struct Link {
    /// Messages are lost.
    pub cut_until: u64,
    /// The link is cut because its ends reject each other's certificates, so a question shows whether a process runs.
    pub rejects: bool,
    /// Messages wait, and arrive afterwards.
    pub stalled_until: u64,
    /// Messages are posted.
    pub broken_until: u64,
    /// The messages in each stream, with the earliest time of their arrival.
    pub streams: [VecDeque<(u64, Envelope)>; 2],
    /// `None` until the first message of a connection.
    pub codecs: [Option<Codec>; 2],
}

/// How many of a thousand messages are lost, duplicated, or overtaken by later ones. Streams do less harm than this,
/// but raft must tolerate it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Weather {
    pub loss: u64,
    pub duplication: u64,
    pub stragglers: u64,
    pub until: u64,
}

#[derive(Default)]
pub struct Network {
    links: BTreeMap<(usize, usize), Link>,
    usual_delay: (u64, u64),
    weather: Weather,
    /// Every message takes `extra_delay` longer until `slow_until`.
    extra_delay: u64,
    slow_until: u64,
}

impl Network {
    pub fn new(usual_delay: (u64, u64)) -> Self {
        Self { usual_delay, ..Self::default() }
    }

    pub fn link(&mut self, from: usize, to: usize) -> &mut Link {
        self.links.entry((from, to)).or_default()
    }

    /// Whether a new connection would get no answer.
    pub fn is_blocked(&self, now: u64, one: usize, other: usize) -> bool {
        let mut links = [(one, other), (other, one)].into_iter().filter_map(|ends| self.links.get(&ends));
        links.any(|link| link.cut_until.max(link.stalled_until) > now)
    }

    pub fn set_weather(&mut self, weather: Weather) {
        self.weather = weather;
    }

    pub fn weather(&self, now: u64) -> Weather {
        if self.weather.until > now { self.weather } else { Weather::default() }
    }

    pub fn slow_down(&mut self, extra_delay: u64, until: u64) {
        self.extra_delay = extra_delay;
        self.slow_until = until;
    }

    pub fn is_slow_since(&self, since: u64) -> bool {
        self.slow_until > since
    }

    pub fn delay(&self, now: u64, random: &mut Random) -> u64 {
        let extra = if self.slow_until > now { self.extra_delay } else { 0 };
        random.between(self.usual_delay.0, self.usual_delay.1 + 1) + extra
    }
}

impl Link {
    /// Ends both streams. What they hold is lost.
    pub fn break_streams(&mut self, until: u64) {
        self.broken_until = self.broken_until.max(until);
        self.streams.iter_mut().for_each(VecDeque::clear);
        self.codecs = Default::default();
    }
}

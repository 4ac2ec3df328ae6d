//! What one connection knows about writes with [tickets](kvorum_api::tickets). Its member gives a floor with the answer
//! to any call that asks for one. etcd gives none.
//!
//! A proxy that routes by path may pass floors on, but answer the methods for tickets itself, with a status such as
//! 503. That status can also hide an execution, so the write could neither succeed nor go on without its ticket. So
//! after its first floor, a connection *probes* the route with an empty request, and uses no ticket before.
//!
//! Members forget old writes, so a write with an old floor cannot be repeated. After a pause, the same request
//! therefore fetches a new floor before a write is sent.

use std::convert::Infallible;
use std::time::Duration;

use http::HeaderMap;
use kvorum_api::tickets::{FLOOR_HEADER, Floor, Ticket, WriteId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::backoff::random;

/// How often calls ask for a new floor. The younger its floor is, the longer a write can be repeated.
const FLOOR_INTERVAL: Duration = Duration::from_millis(50);

/// A floor is old after this time. Members remember the writes of several seconds at all but the highest rates.
const FLOOR_AGE_MAX: Duration = Duration::from_secs(1);

/// A far member's floor is old only after this many round trips, so that fetching floors takes at most 1 % of the time.
const FLOOR_AGE_ROUND_TRIPS: u32 = 100;

/// How long writes wait for the first probe. A proxy may never answer it, and then they go without tickets.
const PROBE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The pause after a failed probe, which is repeated because a proxy also answers 503 while its member restarts.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);

pub struct Tickets {
    state: Mutex<State>,
    route: watch::Sender<Route>,
    /// Held by the one write that fetches a floor for all that wait.
    fetching: tokio::sync::Mutex<()>,
}

/// Whether calls with tickets get through to a member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    /// No member has given a floor.
    Unneeded,
    Probed {
        since: Instant,
    },
    Open,
    Closed,
}

struct State {
    floor: Option<Floor>,
    /// When `floor` arrived, or when fetching a new one last failed.
    floor_at: Instant,
    /// The round-trip time to the member: that of the fastest probe so far.
    round_trip: Option<Duration>,
    /// When a call is next to ask for a floor.
    ask_at: Instant,
    last_id: WriteId,
    /// How long the member took for the last write that it has answered.
    write_time: Duration,
    /// When the member last showed that it is in step with its cluster.
    in_step_at: Instant,
    /// Whether this member lost the race for a repeated call to another member, and has answered no call since.
    is_outrun: bool,
    /// When a late call last checked whether the member still answers.
    checked_at: Option<Instant>,
}

impl Tickets {
    pub fn new() -> Self {
        // The clock tells apart processes that were cloned together with their random keys.
        let clock = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;
        let last_id = WriteId([random() ^ clock, random()]);
        let state = State {
            floor: None,
            floor_at: Instant::now(),
            round_trip: None,
            ask_at: Instant::now(),
            last_id,
            write_time: Duration::ZERO,
            in_step_at: Instant::now(),
            is_outrun: false,
            checked_at: None,
        };
        Self { state: Mutex::new(state), route: watch::Sender::new(Route::Unneeded), fetching: Default::default() }
    }

    /// Whether the call that begins now should ask for a floor.
    pub fn wants_floor(&self) -> bool {
        let (now, mut state) = (Instant::now(), self.state.lock());
        let is_due = state.ask_at <= now;
        if is_due {
            state.ask_at = now + FLOOR_INTERVAL;
        }
        is_due
    }

    /// Takes the floor from the headers of a response, if they speak of one.
    pub fn record_floor(&self, headers: &HeaderMap) {
        let Some(value) = headers.get(FLOOR_HEADER) else { return };
        let mut state = self.state.lock();
        (state.floor, state.floor_at) = (value.to_str().ok().and_then(Floor::parse), Instant::now());
        drop(state);

        self.route.send_if_modified(|route| {
            let is_first = *route == Route::Unneeded;
            if is_first {
                *route = Route::Probed { since: Instant::now() };
            }
            is_first
        });
    }

    pub fn has_old_floor(&self) -> bool {
        let state = self.state.lock();
        let age_max = FLOOR_AGE_MAX.max(state.round_trip.unwrap_or_default() * FLOOR_AGE_ROUND_TRIPS);
        state.floor.is_some() && state.floor_at.elapsed() > age_max && *self.route.borrow() == Route::Open
    }

    /// Sends `probe` to get a new floor if the current one is old. Returns false if the probe fails.
    pub async fn fetch_floor(&self, probe: impl Future<Output = bool>) -> bool {
        let _turn = self.fetching.lock().await;
        !self.has_old_floor() || self.time_probe(probe).await
    }

    async fn time_probe(&self, probe: impl Future<Output = bool>) -> bool {
        let began = Instant::now();
        let is_answered = probe.await;

        let mut state = self.state.lock();
        state.floor_at = Instant::now();
        if is_answered {
            state.round_trip = Some(began.elapsed().min(state.round_trip.unwrap_or(Duration::MAX)));
        }
        is_answered
    }

    /// Calls `probe` whenever the route is in question. It returns whether a member has answered.
    pub async fn keep_route_probed<F: Future<Output = bool>>(&self, probe: impl Fn() -> F) -> Infallible {
        self.until_route(|route| route != Route::Unneeded).await;
        loop {
            let route = if self.time_probe(probe()).await { Route::Open } else { Route::Closed };
            self.route.send_replace(route);
            self.until_route(|route| route == Route::Closed).await;
            sleep(PROBE_INTERVAL).await;
        }
    }

    async fn until_route(&self, is_awaited: impl Fn(Route) -> bool) {
        // The sender lives as long as `self`.
        drop(self.route.subscribe().wait_for(|route| is_awaited(*route)).await);
    }

    /// Records that a proxy has rejected a method for tickets.
    pub fn record_closed_route(&self) {
        self.route.send_replace(Route::Closed);
    }

    pub fn are_taken(&self) -> bool {
        self.state.lock().floor.is_some() && *self.route.borrow() != Route::Closed
    }

    /// The ticket for the first attempt of a write; `None` if the member takes none, or cannot be reached with it.
    pub async fn issue(&self) -> Option<Ticket> {
        let mut route = *self.route.borrow();
        if let Route::Probed { since } = route {
            timeout_at(since + PROBE_WAIT_MAX, self.until_route(|now| now != route)).await.ok()?;
            route = *self.route.borrow();
        }

        let mut state = self.state.lock();
        let floor = state.floor.filter(|_| route == Route::Open)?;
        let WriteId([connection, number]) = state.last_id;
        state.last_id = WriteId([connection, number.wrapping_add(1)]);
        Some(Ticket { id: state.last_id, floor, is_repetition: false })
    }

    pub fn record_write(&self, write_time: Duration) {
        let mut state = self.state.lock();
        (state.write_time, state.in_step_at) = (write_time, Instant::now());
    }

    /// Records that the member has answered a linearizable read.
    pub fn record_in_step(&self) {
        self.state.lock().in_step_at = Instant::now();
    }

    /// When the member last answered a write, or the read that checks it.
    pub fn last_in_step(&self) -> Instant {
        self.state.lock().in_step_at
    }

    pub fn write_time(&self) -> Duration {
        self.state.lock().write_time
    }

    /// Whether the caller should check that the member still answers, because no other call has within `interval`.
    pub fn claim_check(&self, interval: Duration) -> bool {
        let (now, mut state) = (Instant::now(), self.state.lock());
        let is_due = state.checked_at.is_none_or(|checked_at| checked_at + interval <= now);
        if is_due {
            state.checked_at = Some(now);
        }
        is_due
    }

    pub fn set_outrun(&self, is_outrun: bool) {
        self.state.lock().is_outrun = is_outrun;
    }

    pub fn is_outrun(&self) -> bool {
        self.state.lock().is_outrun
    }
}

//! What one connection knows about writes with [tickets](kvorum_api::tickets). Its member gives a floor with the answer
//! to any call that asks for one, so learning that takes no call of its own. etcd and older members give none.

use std::time::Duration;

use http::HeaderMap;
use kvorum_api::tickets::{FLOOR_HEADER, Floor, Ticket, WriteId};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::backoff::random;

/// How often calls ask for a new floor. The younger its floor is, the longer a write can be repeated.
const FLOOR_INTERVAL: Duration = Duration::from_millis(50);

pub struct Tickets(Mutex<State>);

struct State {
    floor: Option<Floor>,
    /// When a call is next to ask for a floor; `None` if tickets do not get through to the member.
    ask_at: Option<Instant>,
    last_id: WriteId,
    /// How long the member took for the last write that it has answered.
    write_time: Duration,
    /// Whether this member lost the race for a repeated call to another member, and has answered no call since.
    is_outrun: bool,
}

impl Tickets {
    pub fn new() -> Self {
        // The clock tells apart processes that were cloned together with their random keys.
        let clock = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;
        let last_id = WriteId([random() ^ clock, random()]);
        let ask_at = Some(Instant::now());
        Self(Mutex::new(State { floor: None, ask_at, last_id, write_time: Duration::ZERO, is_outrun: false }))
    }

    /// Whether the call that begins now should ask for a floor.
    pub fn wants_floor(&self) -> bool {
        let (now, mut state) = (Instant::now(), self.0.lock());
        let is_due = state.ask_at.is_some_and(|at| at <= now);
        if is_due {
            state.ask_at = Some(now + FLOOR_INTERVAL);
        }
        is_due
    }

    /// Takes the floor from the headers of a response, if they speak of one.
    pub fn record_floor(&self, headers: &HeaderMap) {
        if let Some(value) = headers.get(FLOOR_HEADER) {
            let mut state = self.0.lock();
            state.floor = value.to_str().ok().and_then(Floor::parse).filter(|_| state.ask_at.is_some());
        }
    }

    /// Stops using tickets, because a proxy passes floors on, but not the methods that take tickets.
    pub fn give_up(&self) {
        let mut state = self.0.lock();
        (state.floor, state.ask_at) = (None, None);
    }

    pub fn are_taken(&self) -> bool {
        self.0.lock().floor.is_some()
    }

    /// The ticket for the first attempt of a write; `None` if the member takes none.
    pub fn issue(&self) -> Option<Ticket> {
        let mut state = self.0.lock();
        let WriteId([connection, number]) = state.last_id;
        state.last_id = WriteId([connection, number.wrapping_add(1)]);
        Some(Ticket { id: state.last_id, floor: state.floor?, is_repetition: false })
    }

    pub fn record_write(&self, write_time: Duration) {
        self.0.lock().write_time = write_time;
    }

    pub fn write_time(&self) -> Duration {
        self.0.lock().write_time
    }

    pub fn set_outrun(&self, is_outrun: bool) {
        self.0.lock().is_outrun = is_outrun;
    }

    pub fn is_outrun(&self) -> bool {
        self.0.lock().is_outrun
    }
}

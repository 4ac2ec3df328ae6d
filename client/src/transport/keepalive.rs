//! Decides when a connection is pinged, replaced and closed. This state machine has no clock and no socket: the
//! connection's task reports what it has seen, and does what [`Keepalive::next_step`] says.
//!
//! | state | how it ends at the latest, with the default settings |
//! |---|---|
//! | name lookup, dialing, HTTP proxy, TLS, waiting for the server's settings | the pool's dial timeout, 5 s for all |
//! | waiting for the cluster id | the pool uses the connection after 1 s |
//! | no call is open | with the next call: servers forbid pings, and nobody waits |
//! | calls are open, also after a GOAWAY | a ping after 10 s of silence, for a [`PingReason`], or after 5 minutes |
//! | a ping is wanted, but the allowance is spent | a ping 5 s after the last pong, as soon as a call is open |
//! | a ping is in flight on a silent connection | closed after 5 s |
//! | a ping is in flight, and bytes move | *stalled* after 5 s; closed after 15 s of silence, or after 5 minutes |
//! | writes are blocked by TCP | as with a ping in flight: its time counts although it cannot be written |
//! | writes are blocked by flow control | the call's deadline, if the server answers pings |
//! | closing | closed after 5 s |
//!
//! Only a pong proves that a connection works in both directions. If events arrive but no pong, the pong may be queued
//! behind them on a slow link, or a firewall may drop all that the client sends. The client cannot tell which. So the
//! pool replaces a stalled connection for new calls, and its open calls continue for as long as bytes move.

use std::time::Duration;

use tokio::time::Instant;

use super::ping_allowance::PingAllowance;
use crate::config::Config;

/// A connection counts as silent if no byte has moved for this time.
pub const SILENCE_TIMEOUT: Duration = Duration::from_millis(400);

/// The timeout of a ping if the configuration turns keepalive off and also sets its timeout to zero.
const FALLBACK_PING_TIMEOUT: Duration = Duration::from_secs(5);

/// How long moving bytes can put off a ping, and how long they can excuse a missing pong.
pub const BUSY_TIME_MAX: Duration = Duration::from_secs(5 * 60);

/// Upper bound for the configured times, so that adding them to an instant cannot overflow.
const CONFIGURED_TIME_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// The reason for a ping. Each variant is also the bit with which the connection's task is asked for that ping.
#[derive(Clone, Copy)]
#[repr(u8)]
pub enum PingReason {
    /// A call still waits, although its member has answered a ping since the call began. This ping is sent only if the
    /// server's minimum interval between pings has passed.
    Repeated = 2,
    /// A call or stream has become overdue.
    Overdue = 4,
    /// A call has timed out on a silent connection. This ping is sent even if keepalive is off, since nothing else
    /// would ever close a dead connection then.
    TimedOut = 8,
    /// A call has no response, so the link may work in one direction only. This ping is sent only while bytes move, and
    /// once the server's minimum interval has passed.
    Unanswered = 16,
}

/// What the connection's task sees at one moment.
#[derive(Clone, Copy)]
pub struct Observation {
    pub now: Instant,
    /// When a byte last arrived, or a blocked write last continued.
    pub last_moved: Instant,
    pub has_calls: bool,
    /// Whether no new call may start.
    pub is_retired: bool,
}

/// What the connection's task must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Ask again at this time, or when anything happens before.
    WaitUntil(Instant),
    /// Send a ping, and ask again.
    Ping,
    Close,
}

/// The keepalive state of one connection.
pub struct Keepalive {
    /// How long the server may be silent before it is pinged. None if keepalive is off.
    time: Option<Duration>,
    timeout: Duration,
    /// Also ping while no call is open, which servers may treat as abuse (`--grpc-keepalive-min-time`).
    when_idle: bool,
    allowance: PingAllowance,
    /// The [`PingReason`]s that wait for a ping, as bits.
    reasons: u8,
    ping: Option<PingInFlight>,
    /// When the last pong arrived or the connection was last seen idle. The time to the next ping counts from here.
    interval_start: Instant,
    closing_since: Option<Instant>,
}

#[derive(Clone, Copy)]
struct PingInFlight {
    sent_at: Instant,
    /// Set when the ping's deadline has passed for the first time.
    grace_until: Option<Instant>,
}

impl Keepalive {
    pub fn new(config: &Config, now: Instant) -> Self {
        let time = Some(config.keepalive_time.min(CONFIGURED_TIME_MAX)).filter(|time| !time.is_zero());
        let has_no_timeout = time.is_none() && config.keepalive_timeout.is_zero();
        let timeout = if has_no_timeout { FALLBACK_PING_TIMEOUT } else { config.keepalive_timeout };
        Self {
            time,
            timeout: timeout.min(CONFIGURED_TIME_MAX),
            when_idle: config.keepalive_when_idle,
            allowance: PingAllowance::default(),
            reasons: 0,
            ping: None,
            interval_start: now,
            closing_since: None,
        }
    }

    /// Asks for a ping. `reasons` has the bits of [`PingReason`]s.
    pub fn request_ping(&mut self, reasons: u8) {
        self.reasons |= if self.time.is_some() { reasons } else { reasons & PingReason::TimedOut as u8 };
    }

    /// Records that the headers of a response have arrived.
    pub fn record_response(&mut self) {
        self.allowance.record_response();
    }

    pub fn record_pong(&mut self, now: Instant) {
        self.ping = None;
        self.reasons = 0;
        self.interval_start = now;
        self.allowance.record_pong(now);
    }

    /// When the ping in flight was sent, if there is one.
    pub fn pinged(&self) -> Option<Instant> {
        self.ping.map(|ping| ping.sent_at)
    }

    /// Whether the ping in flight is overdue, so that new calls need another connection.
    pub fn is_stalled(&self, now: Instant) -> bool {
        self.pinged().is_some_and(|pinged| pinged + self.timeout <= now)
    }

    pub fn next_step(&mut self, seen: Observation) -> Step {
        // h2 closes a connection that nobody uses, but first waits without a limit until it can write its GOAWAY.
        let is_closing = seen.is_retired && !seen.has_calls;
        self.closing_since = is_closing.then(|| self.closing_since.unwrap_or(seen.now));
        match (self.closing_since, self.ping) {
            (Some(since), _) if since + self.timeout <= seen.now => Step::Close,
            (Some(since), _) => Step::WaitUntil(since + self.timeout),
            (None, Some(ping)) => self.wait_for_pong(ping, seen),
            (None, None) => self.wait_to_ping(seen),
        }
    }

    fn wait_to_ping(&mut self, seen: Observation) -> Step {
        let Observation { now, has_calls, .. } = seen;
        if !has_calls && !self.when_idle {
            self.interval_start = now;
        }
        let regular = self.time.map_or(now + CONFIGURED_TIME_MAX, |time| {
            (self.interval_start.max(seen.last_moved) + time).min(self.interval_start + time.max(BUSY_TIME_MAX))
        });

        let has = |reason: PingReason| self.reasons & reason as u8 != 0;
        let is_urgent = has(PingReason::Overdue) || has(PingReason::TimedOut);
        let is_busy = now < seen.last_moved + SILENCE_TIMEOUT;
        let is_wanted = is_urgent || has(PingReason::Repeated) || (has(PingReason::Unanswered) && is_busy);
        // A waiting call asks again and again, so that reason does not outlive the call.
        self.reasons &= !(PingReason::Repeated as u8);

        let due = if is_urgent && self.allowance.allows_early_ping(now, has_calls) {
            now
        } else if is_wanted && has_calls {
            regular.min(self.allowance.next_regular_ping(now))
        } else {
            regular
        };
        if now < due {
            return Step::WaitUntil(due);
        }

        self.allowance.record_ping(now, has_calls);
        self.ping = Some(PingInFlight { sent_at: now, grace_until: None });
        Step::Ping
    }

    fn wait_for_pong(&mut self, mut ping: PingInFlight, seen: Observation) -> Step {
        let Observation { now, last_moved, .. } = seen;
        let stalled_at = ping.sent_at + self.timeout;
        let deadline = if last_moved <= ping.sent_at {
            stalled_at
        } else {
            // As in grpc-go, a byte starts the keepalive time and the timeout anew.
            let silence_max = self.time.unwrap_or(2 * self.timeout) + self.timeout;
            (last_moved + silence_max).min(ping.sent_at + silence_max.max(BUSY_TIME_MAX))
        };
        if now < deadline {
            return Step::WaitUntil(if now < stalled_at { stalled_at.min(deadline) } else { deadline });
        }

        // If this process was paused, the pong may wait unread in the socket. So the time by which the task is late is
        // granted once more.
        let grace_until = *ping.grace_until.get_or_insert(now + (now - deadline).min(self.timeout));
        self.ping = Some(ping);
        if now < grace_until { Step::WaitUntil(grace_until) } else { Step::Close }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A connection with calls, which has sent a ping after 10 s of silence; and what it saw then.
    fn pinged() -> (Keepalive, Observation) {
        let began = Instant::now();
        let mut keepalive = Keepalive::new(&Config::default(), began);
        let seen = Observation { now: began + 10 * SECOND, last_moved: began, has_calls: true, is_retired: false };
        assert_eq!(keepalive.next_step(seen), Step::Ping);
        (keepalive, seen)
    }

    #[test]
    fn a_silent_connection_is_closed_at_the_timeout_of_its_ping() {
        let (mut keepalive, seen) = pinged();
        let deadline = seen.now + 5 * SECOND;
        assert_eq!(keepalive.next_step(seen), Step::WaitUntil(deadline));
        assert_eq!(keepalive.next_step(Observation { now: deadline, ..seen }), Step::Close);
    }

    #[test]
    fn a_connection_that_was_busy_until_its_ping_is_closed_as_soon() {
        let (mut keepalive, seen) = pinged();
        let last_moved = seen.now - Duration::from_millis(1);
        assert_eq!(keepalive.next_step(Observation { now: seen.now + 5 * SECOND, last_moved, ..seen }), Step::Close);
    }

    #[test]
    fn a_paused_process_gets_time_to_read_the_pong_but_only_once() {
        let (mut keepalive, seen) = pinged();
        let now = seen.now + 60 * SECOND;
        assert_eq!(keepalive.next_step(Observation { now, ..seen }), Step::WaitUntil(now + 5 * SECOND));
        assert_eq!(keepalive.next_step(Observation { now: now + 60 * SECOND, ..seen }), Step::Close);
    }

    #[test]
    fn a_connection_that_cannot_finish_closing_is_closed() {
        let (mut keepalive, seen) = pinged();
        keepalive.record_pong(seen.now);
        let closing = Observation { has_calls: false, is_retired: true, ..seen };
        let deadline = seen.now + 5 * SECOND;
        assert_eq!(keepalive.next_step(closing), Step::WaitUntil(deadline));
        assert_eq!(keepalive.next_step(Observation { now: deadline, ..closing }), Step::Close);
    }
}

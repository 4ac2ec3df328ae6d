//! Decides whether a connection may send a ping, without being closed for "too_many_pings".
//!
//! etcd and Kvorum follow grpc-go. A ping within [`KEEPALIVE_TIME_MIN`] of the previous one is a *strike*, and the
//! third strike closes the connection. A response between two pings makes the second one free, and clears all strikes.

use tokio::time::Instant;

use crate::config::KEEPALIVE_TIME_MIN;

/// One fewer than servers tolerate, since a response and a ping may cross on the wire.
const STRIKES_MAX: u32 = 1;

/// The client's count of its strikes on one connection.
#[derive(Default)]
pub struct PingAllowance {
    /// The server has handled the last ping by then. A server that was paused does that long after it was sent.
    last_pong: Option<Instant>,
    has_response: bool,
    strikes: u32,
}

impl PingAllowance {
    /// Whether the last ping was long enough ago.
    pub fn allows_regular_ping(&self, now: Instant) -> bool {
        self.last_pong.is_none_or(|last| last + KEEPALIVE_TIME_MIN <= now)
    }

    /// Whether the server tolerates a ping, however recent the last one is.
    pub fn allows_early_ping(&self, now: Instant) -> bool {
        self.allows_regular_ping(now) || self.has_response || self.strikes < STRIKES_MAX
    }

    pub fn record_ping(&mut self, now: Instant) {
        if self.has_response {
            self.strikes = 0;
        } else if !self.allows_regular_ping(now) {
            self.strikes += 1;
        }
    }

    pub fn record_pong(&mut self, now: Instant) {
        self.last_pong = Some(now);
        self.has_response = false;
    }

    /// Records that the headers of a response have arrived.
    pub fn record_response(&mut self) {
        self.has_response = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_early_ping_is_allowed_until_a_response_arrives() {
        let mut allowance = PingAllowance::default();
        let ping = |allowance: &mut PingAllowance, now| {
            let is_allowed = allowance.allows_early_ping(now);
            if is_allowed {
                allowance.record_ping(now);
                allowance.record_pong(now);
            }
            is_allowed
        };

        let now = Instant::now();
        assert_eq!([(); 3].map(|()| ping(&mut allowance, now)), [true, true, false]);

        // Time alone clears no strike.
        let later = now + KEEPALIVE_TIME_MIN;
        assert_eq!([(); 2].map(|()| ping(&mut allowance, later)), [true, false]);

        allowance.record_response();
        assert_eq!([(); 3].map(|()| ping(&mut allowance, later)), [true, true, false]);
    }
}

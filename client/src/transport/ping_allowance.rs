//! Decides whether a connection may send a ping, without being closed for "too_many_pings".
//!
//! etcd and Kvorum follow grpc-go. A ping within [`KEEPALIVE_TIME_MIN`] of the previous ping is a *strike*, and so is a
//! ping while no call is open. The third strike closes the connection. If the server has sent a response between two
//! pings, the second ping is no strike, and all earlier strikes are cleared.

use tokio::time::Instant;

use crate::config::KEEPALIVE_TIME_MIN;

/// How many strikes the client allows itself: one fewer than servers tolerate, since a response and a ping may cross on
/// the wire.
const STRIKES_MAX: u32 = 1;

/// The client's count of its strikes on one connection.
#[derive(Default)]
pub struct PingAllowance {
    /// When the last pong arrived. The interval to the next ping counts from here and not from the sending, because a
    /// paused server handles a ping long after it was sent.
    last_pong: Option<Instant>,
    has_response: bool,
    strikes: u32,
}

impl PingAllowance {
    /// When enough time will have passed since the last ping that another ping is no strike, if a call is open.
    pub fn next_regular_ping(&self, now: Instant) -> Instant {
        self.last_pong.map_or(now, |last| last + KEEPALIVE_TIME_MIN)
    }

    /// Whether the server tolerates a ping at this moment, even if it is a strike.
    pub fn allows_early_ping(&self, now: Instant, has_calls: bool) -> bool {
        !self.is_strike(now, has_calls) || self.strikes < STRIKES_MAX
    }

    pub fn record_ping(&mut self, now: Instant, has_calls: bool) {
        if self.has_response {
            self.strikes = 0;
        }
        self.strikes += u32::from(self.is_strike(now, has_calls));
    }

    fn is_strike(&self, now: Instant, has_calls: bool) -> bool {
        !self.has_response && self.last_pong.is_some() && (!has_calls || now < self.next_regular_ping(now))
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
            let is_allowed = allowance.allows_early_ping(now, true);
            if is_allowed {
                allowance.record_ping(now, true);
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

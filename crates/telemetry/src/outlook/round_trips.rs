//! Which round trips between members are slow.

use std::time::Duration;

/// No shorter round trip is slow, whatever the timeouts are.
pub const SLOW_ROUND_TRIP_MICROSECONDS: u64 = 25_000;

/// As etcd advises, the election timeout should be at least so many round trips.
const ROUND_TRIPS_PER_ELECTION_TIMEOUT: u32 = 10;

/// The longest round trip that these timeouts suit.
pub fn tolerated(heartbeat_interval: Duration, election_timeout: Duration) -> Duration {
    heartbeat_interval.min(election_timeout / ROUND_TRIPS_PER_ELECTION_TIMEOUT)
}

//! The timeouts of every member: etcd's defaults.

use std::time::Duration;

pub const TICK_MILLISECONDS: u64 = 100;
pub const ELECTION_TICKS: usize = 10;
pub const ELECTION_MILLISECONDS: u64 = TICK_MILLISECONDS * ELECTION_TICKS as u64;
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(ELECTION_MILLISECONDS);
pub const REQUEST_TIMEOUT_MILLISECONDS: u64 = kvorum_replica::request_timeout(ELECTION_TIMEOUT).as_millis() as u64;

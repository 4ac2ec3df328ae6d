//! The timeouts of every member: etcd's defaults.

pub const TICK_MILLISECONDS: u64 = 100;
pub const ELECTION_TICKS: usize = 10;
pub const ELECTION_MILLISECONDS: u64 = TICK_MILLISECONDS * ELECTION_TICKS as u64;
pub const REQUEST_TIMEOUT_MILLISECONDS: u64 = kvorum_replica::request_timeout_milliseconds(ELECTION_MILLISECONDS);

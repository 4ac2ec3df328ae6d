//! Raft without I/O: consensus, the log window, request ids, lease deadlines.
//!
//! It uses no clock (time is an argument), no disk (writes go out as values), no network, no thread, and no
//! randomness but the seed in its configuration. The `raft` crate's types stay inside this crate.
//!
//! In reading order: [`consensus`] drives raft over a [`log_window`]; [`lease_timers`] decides when leases expire, and
//! [`lease_extensions`] by how much they may outlive their TTL; [`request_ids`] generates request ids as etcd does;
//! [`conf_state`] is raft's configuration, the voters and learners; [`restart`](mod@restart) recovers the state that a
//! member starts from.
//!
//! In `consensus`, `fences` validates messages and `invariants` asserts Raft's rules. `replication` decides what a
//! leader sends, and `failover` who replaces a leader whose process has ended. `history`, `log_comparison`,
//! `stale_tail` and `rollback` guard against wrong disks; `docs/design.md` lists these departures from Raft. `fork`
//! tells whether a member may give way to a forced new cluster, and `renewals` how long a former leader may renew
//! leases.

#![deny(clippy::disallowed_methods)]

pub mod bootstrap;
pub mod conf_state;
pub mod consensus;
pub mod lease_extensions;
pub mod lease_timers;
pub mod limits;
mod log_window;
pub mod request_ids;
pub mod restart;

pub use consensus::{
    Consensus, ConsensusConfig, DataLoss, HardState, InvalidMessage, LogEntry, MessageError, PeerProgress, Persist,
    RaftError, ReadIndex, ReadState, Role, SnapshotPosition, Start, VotingFloor, WantedEntries,
};
pub use lease_extensions::LeaseExtensions;
pub use lease_timers::LeaseTimers;
pub use request_ids::RequestIds;
pub use restart::{RecoveredLog, RecoveryError, restart};

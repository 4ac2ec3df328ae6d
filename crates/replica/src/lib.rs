//! One member of a cluster, in two halves: [`Raft`] decides what is in the log, [`Machine`] applies it to the store.
//! Each may have its own lock and thread, and raft never waits for the store: however long an entry takes to apply,
//! heartbeats, votes and appends continue.
//!
//! The halves communicate only through [`SharedReplica`]: committed entries go one way, decisions made by applying them go the
//! other. The server, with threads, and the simulator, with events, drive them through the same calls. There is no
//! thread, clock or socket in here. The locks in [`SharedReplica`] are held briefly and taken after those of the halves. No
//! caller may hold raft's lock while it waits for the machine's.
//!
//! In reading order: [`raft`], [`machine`], [`shared`] between them; [`durable`], the order in which log, store and snapshot
//! files are written; [`requests`] encodes what goes into the log, and [`proposals`] owns it until it is answered; `reads`
//! and `leases` wait for a confirmed leader, whom other members reach by a [`leader_call`] or their [`renewer`];
//! [`failover`] says how long a member that has lost its leader expects the next one; [`stalls`] notices what makes no
//! progress, and `handover` decides when a leader resigns for it; [`auto_compaction`] decides when history is compacted;
//! [`restore`] makes the files of a member from a saved database.

#![deny(clippy::disallowed_methods)]

pub mod auto_compaction;
pub mod durable;
pub mod failover;
mod forwarded;
mod handover;
pub mod leader_call;
mod leases;
pub mod limits;
pub mod machine;
pub mod proposals;
pub mod raft;
mod reads;
pub mod renewer;
pub mod requests;
pub mod restore;
pub mod shared;
pub mod stalls;

use std::time::Duration;

use kvorum_api::EtcdError;
use kvorum_store::{Applied, ApplyError};

pub use machine::{Answer, ApplyBudget, Machine, MachineFailure, MachineOutput};
pub use proposals::{InDoubt, NotExecuted};
pub use raft::{Raft, RaftOutput};
pub use shared::SharedReplica;

/// The result of an applied request.
pub type Outcome = Result<Applied, ApplyError>;

/// The answer to a linearizable read: it may be served now, or why it failed.
pub type Confirmed = Result<(), EtcdError>;

/// The answer to renewals: the TTL of each lease in seconds, 0 if it does not exist, and `None` if that depends on an entry
/// that is not committed or applied yet: ask again. "No leader" says that this member does not lead.
pub type Renewed = Result<Vec<Option<i64>>, EtcdError>;

/// What the caller of a renewal does while one of its leases is undecided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhileUndecided {
    /// It sends other renewals, and asks again.
    Continues,
    /// It waits, as members of etcd and of release 49e52aa5 do, and so do the later renewals of its stream.
    Blocks,
}

/// Timeouts and limits of a member.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaConfig {
    pub election_timeout: Duration,
    /// How long a request may wait for a leader, or a read for its confirmation.
    pub request_timeout: Duration,
    /// Accept clients' revocations of leases when other requests are already refused.
    pub prioritizes_revocations: bool,
    /// Whether a renewal need not wait until all committed entries are applied.
    pub fast_lease_keep_alive: bool,
    /// `--strict-reconfig-check`: the voters change only while a majority of the new ones answers.
    pub protects_quorum: bool,
    /// Proposals are refused while more entries than this wait for the disk or for a majority, or more bytes.
    pub unsynced_entries_max: usize,
    pub unsynced_bytes_max: usize,
    /// See [`limits::DATABASE_BACKLOG_BYTES_MAX`].
    pub database_backlog_bytes_max: usize,
}

impl ReplicaConfig {
    pub const fn new(election_timeout: Duration) -> Self {
        Self {
            election_timeout,
            request_timeout: request_timeout(election_timeout),
            prioritizes_revocations: false,
            fast_lease_keep_alive: true,
            protects_quorum: false,
            unsynced_entries_max: limits::UNSYNCED_ENTRIES_MAX,
            unsynced_bytes_max: limits::UNSYNCED_BYTES_MAX,
            database_backlog_bytes_max: limits::DATABASE_BACKLOG_BYTES_MAX,
        }
    }
}

/// How long a request may take before it times out, as in etcd: 5 s plus two election timeouts.
pub const fn request_timeout(election_timeout: Duration) -> Duration {
    Duration::from_secs(5).saturating_add(election_timeout.saturating_mul(2))
}

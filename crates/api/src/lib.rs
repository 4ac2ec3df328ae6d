//! etcd's wire format: the messages and services of etcd 3.7, the texts of its errors, and the names of the
//! causes that a diagnosis finds.
//!
//! Messages and services are generated from `crates/api/proto` by `cargo xtask codegen`. The only logic here is gRPC's
//! framing of messages ([`framing`]) and protobuf's of fields ([`fields`], [`nested`]). The feature `grpc` adds the
//! generated tonic clients and servers.
//!
//! `error`, `methods` and `causes` are the tables of errors, methods and causes. `numbers` has the types for ids, terms
//! and indexes that all crates of a member use; messages have plain numbers. `hidden_keys` removes keys from the
//! reports in a support bundle.

#![allow(clippy::all)]

mod causes;
pub mod descriptors;
mod error;
pub mod fields;
pub mod framing;
mod hidden_keys;
mod leases;
mod methods;
pub mod nested;
mod numbers;
mod raft_log;
pub mod ranges;
mod revision_jump;
mod secrets;
mod sent_on;
mod snapshot_options;
pub mod status;
pub mod tickets;

pub use causes::Cause;
pub use error::{Code, EtcdError};
pub use leases::{LeaseId, RenewalOutcome, WhileUndecided};
pub use methods::GrpcMethod;
pub use numbers::{HistoryName, LogIndex, MemberId, Term};
pub use raft_log::{Fork, HardState, LogEntry, Position, UnknownEntryType};
pub use sent_on::SENT_ON_TEXT;
pub use snapshot_options::SnapshotOptions;

/// The etcd release whose behaviour Kvorum matches on the wire, in its files and on its command line.
pub const ETCD_VERSION: &str = "3.7.5";

/// The cluster version and storage version of this release.
pub const STORAGE_VERSION: &str = "3.7.0";

/// The client API and the requests that travel through the log.
pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
}

/// Stored keys and events.
pub mod mvccpb {
    include!("generated/mvccpb.rs");
}

/// Users, roles, permissions.
pub mod authpb {
    include!("generated/authpb.rs");
}

/// Membership changes in the log.
pub mod membershippb {
    include!("generated/membershippb.rs");
}

/// Stored leases.
pub mod leasepb {
    include!("generated/leasepb.rs");
}

/// Raft entries and messages.
pub mod raftpb {
    include!("generated/raftpb.rs");
}

/// Records of the write-ahead log.
pub mod walpb {
    include!("generated/walpb.rs");
}

/// The envelope of a `.snap` file.
pub mod snappb {
    include!("generated/snappb.rs");
}

/// Locks that the server acquires for its caller.
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}

/// Elections in which the server campaigns for its caller.
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}

/// What Kvorum adds to etcd's API.
pub mod kvorumpb {
    include!("generated/kvorumpb.rs");
}

/// The standard gRPC health service.
pub mod healthpb {
    include!("generated/grpc.health.v1.rs");
}

pub use prost;

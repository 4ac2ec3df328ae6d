//! The replicated state of the cluster as a pure state machine: applying the same log entries in the same order gives
//! the same state on every member.
//!
//! This crate uses no clock, network, disk, thread or randomness, and iterates over no `HashMap`. Durable storage is
//! reached through the traits in [`backend`]; side effects are returned as values ([`event`], [`apply::Effects`]).
//!
//! One [`Writer`] changes the state by applying log entries in order ([`Writer::apply`]); any number of [`Reader`]s
//! read concurrently. Applied changes are committed to the backend later, in batches ([`Writer::take_commit`]); until
//! then they live in an overlay that readers consult first.
//!
//! In reading order:
//!
//! - `check` validates a request before it is proposed, `apply` applies it, and `reply` encodes the response.
//! - `kv` has the keys and their revisions. `lease`, `auth`, `member` and `alarm` have the rest of the state.
//! - `gaps` has the revisions that were skipped after a restore.
//! - `keyspace` has one file for each kind of stored record.
//! - `open` builds the index from a database, in jobs that its caller may give to threads.
//! - `watch` is the registry of one group of watchers.

#![deny(clippy::disallowed_methods)]

pub mod apply;
pub mod auth;
pub mod backend;
pub mod check;
pub mod event;
pub mod keyspace;
pub mod member;
pub mod memory;
pub mod reply;
pub mod revision;
pub mod version;
pub mod watch;

mod alarm;
mod decode;
mod error;
mod gaps;
mod kv;
mod lease;
mod open;
mod operations;
mod reader;
mod request_kind;
mod request_v2;
mod shared;
mod tombstones;
mod untrusted;

pub use apply::changes::{Change, EntryChanges};
pub use apply::{Applied, Effects, LeaseChange, ReplyTo, Writer};
pub use auth::{AUTH_NAME_BYTES_MAX, Access, AuthState, Caller, SharedAuth, Token, TokenChange};
pub use backend::{Backend, BackendError, Bucket, CommitBatch, Operation, ReadTransaction};
pub use check::{
    check_delete_range, check_put, check_range, check_txn, is_read_only, is_serializable_txn, put_cost, quota_cost,
    sum_over_puts, txn_cost,
};
pub use decode::{
    DecodeError, NESTED_TXNS_MAX, decode, decode_deep_request, decode_request, decode_request_into, decode_txn,
    decoded_operations_max, has_too_many_ops,
};
pub use error::{ApplyError, ApplyFailure, HistoryError, OpenError, ReadError, RecordError};
pub use event::{Event, EventBatch, EventKind, Events, OmittedDeletions, Previous};
pub use gaps::Gaps;
pub use keyspace::membership_v2::membership_v2_json;
pub use kv::change_counts::Census;
pub use kv::compaction::{CompactionStep, HashJob};
pub use kv::folder::{Folder, FolderItem, FolderQuery};
pub use kv::hash::{FinishedHash, HASH_STEP_RECORDS, HashKv};
pub use kv::history::{HistoryLimits, PastEvents};
pub use kv::key_entry::KeyRevision;
pub use kv::measure::RangeMeasurement;
pub use kv::pending::{PendingReply, ReplyPieces};
pub use kv::range::{Progress, RangeCursor};
pub use kv::reader_wait::READ_IDLE_TIMEOUT;
pub use kv::receipt::{NoReply, Receipt};
pub use kv::reclaimable::{Freed, Reclaimable};
pub use kv::usage::{PrefixUse, SpaceUse};
pub use kv::value_loader::ValueLoader;
pub use kv::write::bulk::BulkLimits;
pub use kvorum_api::Position;
pub use lease::{LeaseInfo, LeaseRules};
pub use member::{Downgrade, Member, MemberChange, MemberChangeError, Membership, members_from_json, members_to_json};
pub use open::{
    Job, Received, Restored, RestoredLease, StoreConfig, StoredIndex, StoredRevisions, Workers, has_client_data,
    membership_of, open, open_with, uncompacted_gap_end,
};
pub use operations::OperationCounts;
pub use reader::lock_keys::LockKey;
pub use reader::resident::Resident;
pub use reader::{Reader, Statistics};
pub use reply::{Header, OpReply, RangeReply, Reply, TxnReply};
pub use request_kind::RequestKind;
pub use request_v2::check_entry_data;
pub use revision::{KvBytes, Revision};
pub use tombstones::Tombstones;
pub use untrusted::{UntrustedEntry, check_untrusted};
pub use version::Version;

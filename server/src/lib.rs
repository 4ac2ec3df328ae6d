//! The Kvorum server as a library. To run a member inside a program or a test, begin with [`embed`]. The other modules
//! in this documentation are for programs that give settings as fields instead of flags.
//!
//! Hidden items are for the binary `kvorum`, for tests and for fuzz targets of this workspace, and may change in any
//! version. The server itself is in:
//!
//! - `start`: recovery from the data directory, ports, shutdown.
//! - `enrollment`: what a member of `kvorum init` or `kvorum join` does besides.
//! - the crate `kvorum-member`: the member behind its locks, its background threads, and its connection to the other
//!   members.
//! - the crate `kvorum-admission`: the memory budget.
//! - the crate `kvorum-front`: connection threads, the gRPC services on them, and the plain HTTP pages.
//!
//! Nothing here decides what the cluster stores: `store` does. Input from outside must never cause a panic here.
//!
//! `Core` proposes requests, asks raft and owns the locks. Give code that needs none of these only the part that it
//! uses, such as `Records`, `Lifecycle` or `Reader`.
//!
//! # Threads
//!
//! | thread | task | may wait for |
//! |---|---|---|
//! | `connections-N` | up to one for each core: connections, calls, watches | raft's lock |
//! | reader pool of each | reads values that are not in memory from the backend | LMDB reads |
//! | `raft` | raft's clock, deadlines, lease expiry; notes when the process was paused | raft's lock |
//! | `log` | writes the log; applies fast entries | the disk |
//! | `apply` | applies slow entries, and with over two connection threads most of a large batch | the machine's lock |
//! | `backend` | LMDB commits when `crates/member/src/core/commit_schedule.rs` says so, snapshot files, purging, the audit file | the disk |
//! | `peers` | all traffic with other members; applies fast entries | raft's lock, LMDB reads of an entry |
//! | `archive` | with `--archive`: writes it as the leader, reads its end as a follower; further ones make the calls to a folder, and ask for its data at a first start. Nothing waits for it but a stop, for at most 12 s | the store, LMDB reads |
//! | `log-output` | one for each output of the log; a program calls `log::flush` before it exits | the reader of the log |
//! | `traces` | sends traces, if they are enabled | the collector |
//! | `outlook` | each second, notes incidents and judges reserves | raft's lock |
//! | `memory` | compares the budget with the memory of the process, the more often the less is free; drops cached values, and asks for compactions | the index's lock |
//! | `outlook-files` | measures disks, memory and certificates; writes `member/incidents`. A stop does not wait for a measurement | the disk |
//! | `history` | writes `member/history` when it has changed, five times a second. A start takes its commit index from there if the log has an older one | raft's lock, the disk |
//! | `own-files` | twice a second, checks that log and database still have their paths, and pauses the member if not (`crates/member/src/recovery/lost_files.rs`); looks for a request of `kvorumutl recover` | the log's lock, the disk |
//! | `scrub` | twice a second, asks the backend whether it has met damage, and withdraws the member if so; scrubs the database (`crates/member/src/integrity/damage.rs`) | the disk, a running commit |
//! | `index` | build the index of a large store at a start and after a transfer; one for each further core, at most 7 | – |
//! | `values` | loads the current values into memory after a start and after a transfer | LMDB reads |
//! | `housekeeping` | publishes the member; its part in a repair; compares its keys with the others'; as the leader, cluster version and corruption checks | – |
//! | `enrollment` | with a keyring in `--certs-dir`: renews certificates, admits machines that join, changes the authority | the disk, other members |
//! | `compaction`, `auto-compaction`, `database-shrink`, `database-copy`, `snapshot-sender`, `snapshot-spool`, `snapshot-receiver`, `log-reader`, `passwords`, `signatures`, `nested-txn`, `profiler`, `symbols`, `log-files`, `name-lookup`, `retired-database`, `reception`, `removed`, `signals`, `systemd`, `greeting` | one job each; most exist only while it runs | the disk, or pauses |

#![deny(missing_docs)]
#![allow(rustdoc::private_intra_doc_links, reason = "hidden modules are documented for people who change them")]

#[allow(missing_docs, reason = "fuzz targets use some of it")]
mod archive_settings;
pub mod config;
mod descriptor_shares;
pub mod embed;
#[doc(hidden)]
pub mod enrollment;
#[doc(hidden)]
pub mod fuzz_entry;
mod limits;
pub mod start;

#[doc(inline)]
pub use kvorum_api::{ETCD_VERSION, STORAGE_VERSION};
#[doc(inline)]
pub use kvorum_base::KVORUM_VERSION;
#[doc(hidden)]
pub use kvorum_member::{
    self as member,
    process::{allocator, huge_pages, service_manager},
};

/// The limit of open files, which bounds the connections of a member.
pub mod descriptors {
    #[doc(inline)]
    pub use crate::descriptor_shares::{ConnectionShares as Shares, raise, shares};
}

/// Ids of members and clusters, computed as etcd does.
pub mod ids {
    #[doc(inline)]
    pub use kvorum_base::ids::{cluster_id, member_id, to_hex};
}

/// etcd's log lines, for a program that has no `tracing` subscriber of its own.
pub mod log {
    #[doc(inline)]
    pub use kvorum_base::{calendar::utc_text as format_time, golang::json::escape_into as escape_json_into};
    #[doc(hidden)]
    pub use kvorum_telemetry::log::*;
    #[doc(inline)]
    pub use kvorum_telemetry::log::{Level, LogConfig, LogFormat, LogOutput, Logger, Value, emit, flush, init};

    /// Where a [`Logger`] gets the time.
    pub type Clock = fn() -> std::time::SystemTime;
}

/// The TLS settings in a [`config::Config`].
pub mod tls {
    #[doc(inline)]
    pub use kvorum_net::tls::{TlsOptions, TlsVersion, Versions, self_signed};
}

/// The URLs in a [`config::Config`].
pub mod urls {
    #[doc(inline)]
    pub use kvorum_base::golang::quote;
    #[doc(inline)]
    pub use kvorum_base::urls::{Scheme, Url, UrlError, join, parse_list, parse_many};
}

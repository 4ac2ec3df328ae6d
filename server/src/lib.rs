//! The Kvorum server as a library. To run a member inside a program or a test, begin with [`embed`]. The other modules
//! in this documentation are for programs that give settings as fields instead of flags.
//!
//! Hidden items are for the binary `kvorum`, for tests and for fuzz targets of this workspace, and may change in any
//! version. The server itself is in:
//!
//! - `start`: recovery from the data directory, ports, shutdown.
//! - `member`: the member behind its locks, its background threads, and its connection to the other members.
//! - `memory`: the budget for which calls wait.
//! - `front`: connection threads, the gRPC services on them, and the plain HTTP pages.
//!
//! Nothing here decides what the cluster stores: `store` does. Input from outside must never cause a panic here.

#![deny(missing_docs)]
#![allow(rustdoc::private_intra_doc_links, reason = "hidden modules are documented for people who change them")]

#[allow(missing_docs, reason = "fuzz targets use some of it")]
mod archive_settings;
pub mod config;
#[doc(hidden)]
pub mod descriptor_shares;
pub mod embed;
mod front;
#[doc(hidden)]
pub mod fuzz_entry;
#[doc(hidden)]
pub mod huge_pages;
mod index_workers;
#[allow(missing_docs, reason = "tests use some of it")]
mod limits;
#[doc(hidden)]
pub mod member;
mod memory;
#[doc(hidden)]
pub mod service_manager;
pub mod start;
mod trial_start;

#[doc(inline)]
pub use kvorum_api::{ETCD_VERSION, STORAGE_VERSION};
#[doc(inline)]
pub use kvorum_base::KVORUM_VERSION;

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

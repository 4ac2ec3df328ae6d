//! The Kvorum server as a library. To run a member inside a program or a test, use [`embed`]: it is the whole public API.
//!
//! The other modules are for the binary `kvorum`, for tests and for fuzz targets of this workspace, and may change in any
//! version:
//!
//! - `start`: recovery from the data directory, ports, shutdown.
//! - `member`: the member behind its locks, its background threads, and its connection to the other members.
//! - `front`: connection threads, the gRPC services on them, and the plain HTTP pages.
//!
//! Nothing here decides what the cluster stores: `store` does. Input from outside must never cause a panic here.

#![deny(missing_docs)]
#![allow(rustdoc::private_intra_doc_links, reason = "hidden modules are documented for people who change them")]

pub mod embed;
#[allow(missing_docs, reason = "fuzz targets use some of it")]
mod front;
#[doc(hidden)]
pub mod fuzz_entry;
#[allow(missing_docs, reason = "tests use some of it")]
mod limits;
#[doc(hidden)]
pub mod member;
#[doc(hidden)]
pub mod service_manager;
#[doc(hidden)]
pub mod start;

#[doc(hidden)]
pub use {kvorum_config as config, kvorum_telemetry::log};

//! Proxies between clients and a cluster, for the subcommands `gateway start` and `grpc-proxy start` of `kvorum`. They
//! take the flags of etcd's subcommands. A proxy keeps no data: it can be stopped and replaced at any time.
//!
//! In reading order:
//!
//! - [`command`] parses a command line and starts one of the two; `ineffective` warns about flags that protect nothing.
//! - [`gateway`] passes on TCP connections.
//! - [`start`] starts the gRPC proxy, with its [`flags`]. Its clients arrive at a [`connection`] (over a [`socket`]),
//!   and [`services`] passes each call to the handler that [`routes`] names: [`kv`] with its [`cache`],
//!   [`permission_checks`] and [`ownership`], [`watch`], [`lease`], [`cluster`], [`diagnostics`], or the members,
//!   through [`upstream`]. [`grpc`] has what all calls have in common; [`unread`] and [`admission`] limit the memory
//!   for a client that does not read.
//! - [`pages`] shows health and [`metrics`].
//! - [`discovery`] finds the members, [`ports`] opens ports, [`limits`] has every limit.
//!
//! Several clients share what the proxy holds, so each module must keep one client from delaying or reading what
//! belongs to another. Nothing from the network may cause a panic.

pub mod admission;
pub mod cache;
pub mod cluster;
pub mod command;
pub mod connection;
pub mod diagnostics;
pub mod discovery;
pub mod flags;
pub mod gateway;
pub mod grpc;
mod ineffective;
pub mod kv;
pub mod lease;
pub mod limits;
pub mod metrics;
pub mod ownership;
pub mod pages;
pub mod permission_checks;
pub mod ports;
pub mod routes;
pub mod services;
pub mod socket;
pub mod start;
pub mod unread;
pub mod upstream;
pub mod watch;

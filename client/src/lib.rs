//! An async client for Kvorum and for etcd 3.4 and later. Connect once, clone the client freely, and `.await` its
//! calls:
//!
//! ```no_run
//! use std::time::Duration;
//! use kvorum_client::{Client, Config};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> kvorum_client::Result<()> {
//!     let config = Config::new(["localhost:2379", "localhost:22379"])
//!         .dial_timeout(Duration::from_secs(3));
//!     let client = Client::connect_with(config).await?;
//!     for member in client.cluster().members().await?.members {
//!         println!("{:x} {} {:?}", member.id, member.name, member.client_urls);
//!     }
//!     // The six modules share this connection.
//!     let _ = (client.cluster(), client.kv(), client.lease());
//!     let _ = (client.watcher(), client.auth(), client.maintenance());
//!     Ok(())
//! }
//! ```
//!
//! The six modules are [`Cluster`] for members, [`Kv`] for keys, [`Lease`], [`Watcher`], [`Auth`] for users and roles,
//! and [`Maintenance`].
//!
//! Put and get:
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! client.put("greeting", "hello").await?;
//! let response = client.get("greeting").await?;
//! assert_eq!(response.kvs[0].value, "hello");
//! # Ok(()) }
//! ```
//!
//! Watch a prefix, and write a key that disappears with this program, because its lease ends:
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::EventExt;
//!
//! let mut watch = client.watch("services/").prefix().await?;
//! let lease = client.lease().hold(10).await?; // 10 seconds, renewed while the value `lease` exists
//! client.put("services/a", "10.0.0.1:80").with_lease(lease.id()).await?;
//! if let Some(response) = watch.next().await {
//!     for event in response?.events {
//!         println!("{} = {:?}", String::from_utf8_lossy(event.key()), event.value());
//!     }
//! }
//! # Ok(()) }
//! ```
//!
//! A request is a builder until it is awaited. [`concurrent`] has `spawn` and `join_all` for requests. To use the
//! functions of other crates, call `into_future`, which turns a request into a future that borrows nothing; before
//! edition 2024, import [`std::future::IntoFuture`]:
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! tokio::spawn(client.put("a", "1").into_future()).await??;
//! let found = futures_util::future::try_join_all(["a", "b"].map(|key| client.get(key).into_future())).await?;
//! assert_eq!((found[0].count, found[1].count), (1, 0));
//! # Ok(()) }
//! ```
//!
//! # Coming from Go's `clientv3`
//!
//! | clientv3 | this crate |
//! |---|---|
//! | `clientv3.New(Config{Endpoints, DialTimeout})` | [`Client::connect_with`]; [`Client::lazy`] does not wait for a connection |
//! | `yaml.NewConfig` | [`Config::from_env`], which reads etcdctl's variables instead of a file |
//! | `Username`, `Password`, `TLS` in `Config` | [`Config::user`], `Config::tls` (feature `tls`) |
//! | `context.WithTimeout` | [`Client::with_timeout`], or dropping the future |
//! | `cli.Get(ctx, k, WithPrefix(), WithRev(r))` | `client.get(k).prefix().at_revision(r).await`; all options: [`Get`] |
//! | `cli.Put(ctx, k, v, WithLease(id), WithPrevKV())` | `client.put(k, v).with_lease(id).with_previous().await`: [`Put`] |
//! | `cli.Delete(ctx, k, WithPrefix())` | `client.delete(k).prefix().await`: [`Delete`] |
//! | `cli.Txn(ctx).If(…).Then(…).Else(…).Commit()` | `client.txn().when(…).then(…).otherwise(…).await`: [`Txn`], [`Compare`] |
//! | `cli.Watch(ctx, k, WithRev(r))` | `client.watch(k).from_revision(r).await`: [`watcher`] |
//! | `cli.Grant`, `KeepAlive`, `Revoke`, `TimeToLive` | [`Lease::grant`], [`Lease::keep_alive`], …; [`Lease::hold`] grants one and renews it |
//! | `cli.MemberList`, `MemberAdd`, … | [`Cluster`], from `client.cluster()` |
//! | `cli.Status`, `Snapshot`, `AlarmList`, `Defragment`, … | [`Maintenance`], from `client.maintenance()` |
//! | `cli.MoveLeader(ctx, id)`, sent to the leader | [`Maintenance::move_leader`], which finds the leader |
//! | `cli.UserAdd`, `RoleGrantPermission`, … | [`Auth`], from `client.auth()` |
//! | `rpctypes.ErrCompacted` and others | [`Error::is`] with an [`EtcdError`]: `error.is(EtcdError::Compacted)` |
//! | `concurrency` (`Session`, `Mutex`, `Election`, `STM`), `experimental/recipes`, `mirror` | [`recipes`] |
//! | `cache` | the module `cache` |
//! | `naming/endpoints` | the module `naming` (feature `serde`) |
//! | `ordering` | [`Kv::ordered`] |
//! | `snapshot.Save` | [`Maintenance::save_snapshot`] |
//! | `namespace` | [`Client::in_namespace`] |
//! | Kubernetes' reflector | [`recipes::listing`] |
//!
//! # Guarantees
//!
//! - **Timeouts.** Every call ends within [`Config::request_timeout`], whatever the network does; the error says what
//!   the call was waiting for. Streams (watches, keep-alives) run until they are dropped; opening one counts as a call.
//!   Waiting for a lock, an election, a barrier or an entry of a queue has no time limit. Helpers that make several
//!   calls, such as [`Kv::batch`] and `unlock`, apply the timeout to each.
//! - **Cancellation.** Any future may be dropped at any time. This cancels its own call and no other.
//! - **Retries.** Reads are retried. Writes are retried only if they cannot be executed twice: see the table at
//!   [`Connection`]. An [`Error`] says whether the request may have been executed.
//! - **Failover.** If one member hangs or dies while a majority is healthy, sessions of 5 s or more keep their locks,
//!   and watches [resume](watcher). This needs several endpoints, and elections within 2 s, as with etcd's default
//!   timeouts. A leader of etcd that hung for longer than a lease's TTL may still revoke the lease when it continues.
//! - **Memory.** Buffers stay bounded even if a consumer is slow or a server is silent; the limits are named constants.
//! - **Secrets** are never logged and never part of an error or of `Debug`, nor is a password in an endpoint's URL.
//!
//! # Features
//!
//! | feature | default | adds |
//! |---|---|---|
//! | `tls` | off | `https://` endpoints, using rustls with AWS-LC |
//! | `tls-no-provider` | off | the same without building AWS-LC: pass your own to `Tls::provider` or `Tls::rustls` |
//! | `serde` | off | service discovery in the module `naming`, and typed values in caches |
//! | `opentelemetry` | off | calls continue the trace of the active OpenTelemetry context, see the module `trace_context` |
//!
//! The oldest supported Rust is 1.100; only a new minor version (0.2, 0.3, …) raises it.
//! There is no `unsafe` code.
//!
//! Every call has a `tracing` span `call` at level debug, with its gRPC path. Spans never contain keys, values,
//! passwords or tokens. With the crate `tracing-opentelemetry`, the span becomes a client span named for the method.
//!
//! # Reading the source
//!
//! - `connection` and `transport` carry all calls. Only `connection` retries them.
//! - `login` and `own_requests` keep the token. `budget` limits all that is sent because an answer is late.
//! - `streaming` is the task that reopens the streams of `watcher` and `lease`. `watched_members` helps to notice a
//!   member that answers but applies nothing.
//! - `runtime` has the client's only thread, which times `lost()` while a runtime is blocked.
//! - `recipes`, `naming`, `cache` and the helpers in `kv` are built on the public calls.
//! - `simulation` tests these tasks against a scripted cluster, from seeds, with paused time.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]
#![deny(missing_docs, missing_debug_implementations)]

// The overload simulation is also compiled outside of this crate, so it refers to this crate as `kvorum_client`.
#[cfg(test)]
extern crate self as kvorum_client;

// In reading order.
mod addresses;
pub mod auth;
pub mod cache;
mod client;
pub mod cluster;
pub mod concurrent;
pub mod config;
mod connection;
pub mod diagnostics;
pub mod error;
mod forward;
mod keys;
pub mod kv;
pub mod lease;
pub mod maintenance;
pub mod namespace;
#[cfg(feature = "serde")]
pub mod naming;
pub mod recipes;
pub mod response;
#[cfg(feature = "opentelemetry")]
pub mod trace_context;
pub mod transport;
pub mod watcher;

mod backoff;
mod boxed;
mod budget;
mod buffer;
mod debug;
mod login;
mod method;
mod own_requests;
mod runtime;
#[cfg(test)]
mod simulation;
mod streaming;
#[cfg(feature = "tls-no-provider")]
mod tls;
mod watched_members;

pub use addresses::IntoAddresses;
#[doc(hidden)]
pub use addresses::{without_password, without_passwords};
pub use auth::{Auth, Permission};
pub use client::Client;
pub use cluster::Cluster;
pub use config::{Config, TokenSource};
pub use connection::Connection;
pub use diagnostics::Diagnostics;
pub use error::{Code, Error, ErrorKind, EtcdError, Result};
pub use keys::{IntoBytes, prefix_end};
pub use kv::{Compare, Delete, Get, Kv, Op, OpResponse, Put, SortBy, Txn, TxnResponse};
pub use lease::{KeepAlive, Lease, LeaseEnd, LeaseGuard};
pub use maintenance::{Maintenance, Snapshot};
pub use response::{Event, EventExt, EventType, Header, KeyValue, KeyValueExt, LeaseId, MemberId, ResponseHeader};
#[cfg(feature = "tls-no-provider")]
pub use tls::Tls;
pub use transport::Transport;
pub use watcher::{Watch, WatchError, WatchResponse, Watcher};

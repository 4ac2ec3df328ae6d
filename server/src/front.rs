//! The client side of the server: connection threads and the services they run. In reading order:
//!
//! - [`worker_thread`] runs one connection thread. [`worker`] is the state that its connections share: it batches
//!   proposals, confirms linearizable reads together, and matches replies from the [`mailbox`](crate::member::mailbox) to their calls.
//! - [`connection`] serves one client on a [`port`]. It uses [`socket`] (gathers writes into few system calls),
//!   `authority` and `pings` of `kvorum-net` (where h2 differs from Go's server), [`grpc`] (responders) and
//!   [`call_record`], [`ended_call`] (what the log and the member's records learn of a call), [`payload`] and [`buffered_bytes`] (limit how much memory a slow client can use),
//!   and [`inflate_turns`] (compressed requests).
//! - [`services`] has one file for each gRPC service.
//! - [`http`] answers plain HTTP requests: with one of the [`pages`], or through the JSON gateway, which calls the same
//!   services over a [`reply_channel`]. [`member_health`] and [`variables`] supply the pages' data, [`browser_access`]
//!   decides which web pages may make requests.

pub mod browser_access;
pub mod buffered_bytes;
pub mod call_record;
pub mod connection;
pub mod ended_call;
pub mod grpc;
pub mod http;
pub mod inflate_turns;
pub mod member_health;
pub mod pages;
pub mod payload;
pub mod port;
pub mod reply_channel;
pub mod services;
pub mod shared_answers;
pub mod socket;
pub mod stream_meter;
pub mod variables;
pub mod worker;
pub mod worker_thread;

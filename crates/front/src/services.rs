//! The gRPC services, a file for each. A service takes only the parts of its [`thread`](super::thread) that it uses,
//! and does not know [`dispatch`](super::dispatch). [`lock`] and [`election`] keep a [`queue`] of keys, with calls of
//! other services as their [`parts`]. [`routes`] says which handler serves which method.

pub mod auth;
pub mod cluster;
pub mod diagnostics;
pub mod election;
pub mod health;
pub mod keep_alive;
pub mod keys;
pub mod kv;
pub mod lease;
pub mod lock;
pub mod maintenance;
pub mod parts;
mod queue;
pub mod range_stream;
pub mod routes;
pub mod shared_answers;
pub mod snapshot;
pub mod watch;

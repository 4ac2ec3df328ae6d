//! The gRPC services.

pub mod auth;
pub mod cluster;
pub mod diagnostics;
pub mod election;
pub mod health;
pub mod keys;
pub mod kv;
pub mod lease;
pub mod lock;
pub mod maintenance;
pub mod parts;
pub mod queue;
pub mod range_stream;
pub mod shared_answers;
pub mod snapshot;
pub mod watch;

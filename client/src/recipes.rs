//! Recipes built on keys, leases and watches: locks, elections, barriers, queues, transactional memory, mirrors. They
//! use the same keys as Go's `concurrency`, `recipe`, `namespace` and `mirror`, so that programs in both languages can
//! share them.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::recipes::{lock::Lock, session::Session};
//!
//! let session = Session::new(&client, 10).await?;
//! let lock = Lock::new(&session, "jobs/nightly").lock().await?;
//! // This write is executed only while we hold the lock.
//! client.txn().when(lock.is_owner()).then(kvorum_client::Put::new("jobs/last", "now")).await?;
//! lock.unlock().await?;
//! # Ok(()) }
//! ```

pub mod barrier;
pub mod election;
mod entry;
mod keeper;
pub mod listing;
pub mod lock;
pub mod mirror;
pub mod mutex;
pub mod queue;
pub mod recovery;
pub mod rwlock;
pub mod session;
pub mod stm;
mod waiting;

/// Keys with a common prefix. Not a recipe of its own, since the client's modules support it directly.
pub use crate::namespace;

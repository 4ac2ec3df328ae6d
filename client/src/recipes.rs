//! Recipes built on keys, leases and watches: locks, elections, barriers, queues, transactional memory, mirrors. They
//! use the same keys as Go's `concurrency`, `recipe`, `namespace` and `mirror`, so that programs in both languages can
//! share them.
//!
//! # Start here
//! Start a session with [`Session::new`](session::Session::new). Lock with [`Lock`](lock::Lock), and elect a leader
//! with [`Election::exclusive`](election::Election::exclusive). Each has one holder at a time.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::recipes::{election::Election, lock::Lock, session::Session};
//!
//! let session = Session::new(&client, 10).await?;
//! let lock = Lock::new(&session, "jobs/nightly").lock().await?;
//! // This write is executed only while we hold the lock.
//! client.txn().when(lock.is_owner()).then(kvorum_client::Put::new("jobs/last", "now")).await?;
//! lock.unlock().await?;
//!
//! let leadership = Election::exclusive(&client, "scheduler").campaign(&session, "10.0.0.1:80").await?;
//! client.txn().when(leadership.is_leader()).then(kvorum_client::Put::new("jobs/next", "soon")).await?;
//! leadership.resign().await?;
//! # Ok(()) }
//! ```
//!
//! # When to take another
//! | take | if |
//! |---|---|
//! | [`Mutex`](mutex::Mutex), [`Election::new`](election::Election::new) | code ported from Go relies on the session being the holder, so that its second call succeeds at once |
//! | [`RwLock`](rwlock::RwLock) | readers may hold the lock together |
//! | [`RecoveringSession`](recovery::RecoveringSession) | a long-running program needs a new session after each loss |
//! | [`Session::from_lease`](session::Session::from_lease) | a restarted program continues with its saved lease id, and gets its locks back with [`regain`](session::Session::regain) |
//! | [`Session::on_lease`](session::Session::on_lease) | the lease must outlive the session, or other processes use it too |

pub mod barrier;
mod claim;
pub mod election;
mod entry;
mod inheritance;
mod keeper;
mod key_names;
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

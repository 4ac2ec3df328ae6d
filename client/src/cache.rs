//! A cache of a prefix: a copy of its keys in memory, which one watch keeps up to date.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::cache::{Cache, Update};
//!
//! client.put("app/a", "1").await?;
//! let cache = Cache::of(&client, "app/").await?;
//! assert_eq!(cache.view()?.get("app/a")?.unwrap().value, "1"); // no call to the server
//!
//! let mut updates = cache.subscribe();
//! assert!(matches!(updates.next().await, Some(Ok(Update::Reset { .. }))));
//! client.put("app/b", "2").await?;
//! assert_eq!(cache.consistent_view().await?.range("app/a".."app/z").count(), 2); // has the put
//! assert!(matches!(updates.next().await, Some(Ok(Update::Changed { .. }))));
//! # Ok(()) }
//! ```
//!
//! # Failures
//!
//! While the cluster cannot be reached, the cache answers with the keys that it has; [`Cache::freshness`] says how old
//! they may be. After a compaction or a restore from a snapshot it loads the keys again. It ends only if it outgrows
//! its memory limit, or its user is refused: then it frees the keys, and all reads fail with that error.
//!
//! # Memory
//!
//! The keys take at most [`CacheRequest::memory_bytes_max`], and twice that while they are loaded again. In addition
//! there are [`BACKLOG_BYTES_MAX`] for subscribers, the [buffer of one watch](crate::watcher::BUFFERED_BYTES_MAX), the
//! answer that is being processed (up to 1,000 keys from a server without `RangeStream`), and old [`View`]s that you
//! keep.
//!
//! # Comparisons
//!
//! After its watch was interrupted, the cache reads all keys and compares them with its own, to notice a restored
//! cluster that has kept its id and passed the cache's revision. Such a restore is **not noticed** behind a gRPC proxy
//! that hides the interruption. A restore that raises the revision, as Kvorum's does, is always noticed.
//!
//! The cache also has a cheaper comparison, in which the server sends only the number of keys and the newest keys. The
//! cache uses it to confirm its revision after writes outside its prefix, if it has no reliable progress notifications:
//! with etcd before 3.4.31 or 3.5.13, behind etcd's gRPC proxy, or if the user may not ask for the server's version.

#[cfg(feature = "serde")]
mod json;
mod source;
mod state;
mod task;
mod tree;
mod view;

use std::future::IntoFuture;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use futures_util::stream::{self, StreamExt};
use tokio::task::AbortHandle;

use crate::boxed::SyncStream;
use crate::client::Client;
use crate::debug::debug_fields;
use crate::error::{Error, Result, Sent};
use crate::keys::IntoBytes;
use crate::runtime;
use crate::transport::BoxFuture;

#[cfg(feature = "serde")]
pub use json::{DecodeError, JsonExt};
use source::Source;
pub use state::{BACKLOG_BYTES_MAX, ResetReason, Update};
use state::{Cursor, SharedCache};
use task::CacheTask;
pub use view::View;

/// The default of [`CacheRequest::memory_bytes_max`].
pub const MEMORY_BYTES_DEFAULT: usize = 1024 * 1024 * 1024;

/// The default of [`CacheRequest::check_interval`].
pub const CHECK_INTERVAL_DEFAULT: Duration = Duration::from_secs(5);

/// A copy of all keys with a prefix. Cheap to clone. Its watch ends when all clones and subscriptions are dropped.
#[derive(Clone)]
pub struct Cache(Arc<Handle>);

debug_fields!(Cache);

struct Handle {
    shared: Arc<SharedCache>,
    timeout: Duration,
    task: AbortHandle,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Cache {
    /// Caches all keys that begin with `prefix`. `.await` waits until they are loaded, and fails with the errors of
    /// reads and watches, or with [`crate::ErrorKind::TooLarge`].
    pub fn of(client: &Client, prefix: impl IntoBytes) -> CacheRequest {
        let client = client.clone();
        let prefix = prefix.into_bytes();
        let source = Source { client, prefix, memory_bytes_max: MEMORY_BYTES_DEFAULT };
        CacheRequest { source, check_interval: CHECK_INTERVAL_DEFAULT }
    }

    /// The keys as the cache has them, without a call to the server. They may lack the latest writes.
    ///
    /// # Errors
    /// Fails if the cache has ended.
    pub fn view(&self) -> Result<View> {
        self.0.shared.state.borrow().view.clone()
    }

    /// The keys with all writes that were acknowledged before this call, like a linearizable read. The call asks the
    /// cluster for its revision, and waits until the cache has reached that revision. Concurrent calls share that work.
    ///
    /// # Errors
    /// Fails if the cache has ended, or is not up to date within the client's request timeout.
    pub async fn consistent_view(&self) -> Result<View> {
        runtime::check()?;
        let Handle { shared, timeout, .. } = &*self.0;
        let request = shared.requests.fetch_add(1, Ordering::SeqCst) + 1;
        shared.requested.notify_one();
        let mut states = shared.state.subscribe();
        let confirmed = states.wait_for(|state| state.confirmed_requests >= request || state.view.is_err());
        if let Ok(Ok(state)) = tokio::time::timeout(*timeout, confirmed).await {
            return state.view.clone();
        }
        let cause = self.freshness().error.map_or(String::new(), |error| format!(": {error}"));
        Err(Error::deadline(format!("the cache was not up to date within {timeout:?}{cause}"), Sent::Never))
    }

    /// How far the cache may be behind the cluster.
    #[must_use]
    pub fn freshness(&self) -> Freshness {
        let state = self.0.shared.state.borrow();
        Freshness { age: state.confirmed_at.elapsed(), error: state.error.clone() }
    }

    /// Returns a stream with all keys, and then every change. Subscribers share the cache's watch, and a slow
    /// subscriber delays nobody: once it is more than [`BACKLOG_BYTES_MAX`] behind, it gets all keys again, with
    /// [`ResetReason::Lagged`].
    pub fn subscribe(&self) -> Subscription {
        let next = async |subscriber: Option<(Cache, Option<Cursor>)>| {
            let (cache, mut cursor) = subscriber?;
            let update = cache.next_update(&mut cursor).await;
            let subscriber = update.is_ok().then_some((cache, cursor));
            Some((update, subscriber))
        };
        Subscription(SyncStream::new(stream::unfold(Some((self.clone(), None)), next).fuse()))
    }

    async fn next_update(&self, cursor: &mut Option<Cursor>) -> Result<Update> {
        let mut states = self.0.shared.state.subscribe();
        loop {
            {
                let state = states.borrow_and_update();
                if let Some(update) = state.backlog.next(cursor, state.view.as_ref().map_err(Error::clone)?) {
                    return Ok(update);
                }
            }
            // This cannot fail, because `self` keeps the sender alive.
            states.changed().await.ok();
        }
    }
}

/// A request to create a cache. `.await` loads it.
#[derive(Clone)]
#[must_use = "a cache is not created until it is awaited"]
pub struct CacheRequest {
    source: Source,
    check_interval: Duration,
}

debug_fields!(CacheRequest: check_interval);

impl CacheRequest {
    /// Limits the memory of the keys; [`View::memory_bytes`] says how much they take. A cache that needs more ends with
    /// [`crate::ErrorKind::TooLarge`]. It never evicts keys, since they would look deleted.
    pub fn memory_bytes_max(mut self, bytes: usize) -> Self {
        self.source.memory_bytes_max = bytes;
        self
    }

    /// How often the cache confirms by itself that it is up to date, as [`Cache::consistent_view`] does. It waits
    /// longer if [comparisons](self#comparisons) would take more than a twentieth of the time.
    pub fn check_interval(mut self, interval: Duration) -> Self {
        self.check_interval = interval;
        self
    }
}

impl IntoFuture for CacheRequest {
    type Output = Result<Cache>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let connection = self.source.client.connection().clone();
            let (task, stream) = CacheTask::start(self.source, self.check_interval).await?;
            let shared = Arc::clone(&task.shared);
            let task = connection.spawn(task.run(stream)).abort_handle();
            Ok(Cache(Arc::new(Handle { shared, timeout: connection.timeout(), task })))
        })
    }
}

/// How far a cache may be behind the cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Freshness {
    /// The cache has every write that was acknowledged longer ago than this. Normally the cache also has later writes,
    /// and the age hardly exceeds [`CacheRequest::check_interval`].
    pub age: Duration,
    /// What went wrong last, if the cache has not been up to date since.
    pub error: Option<Error>,
}

/// A [`Stream`] of [`Update`]s that ends only after the error with which its cache has ended.
#[must_use = "a stream does nothing unless polled"]
pub struct Subscription(SyncStream<Result<Update>>);

debug_fields!(Subscription);

impl Subscription {
    /// The next update; None after an error. Dropping the future loses no update.
    pub async fn next(&mut self) -> Option<Result<Update>> {
        self.0.next().await
    }
}

impl Stream for Subscription {
    type Item = Result<Update>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

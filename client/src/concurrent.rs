//! `spawn` and `join_all` for requests. A request is a builder, which becomes a future when it is awaited, so the
//! functions of tokio and `futures` take only its `into_future()`. The functions of this module take requests and
//! futures alike.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::concurrent::{join_all, spawn, try_join_all};
//!
//! spawn(client.put("a", "1")).await??;
//! let found = try_join_all(["a", "b"].map(|key| client.get(key))).await?;
//! assert_eq!((found[0].count, found[1].count), (1, 0));
//! let outcomes = join_all([client.get("a").at_revision(1_000), client.get("a")]).await;
//! assert!(outcomes[0].is_err() && outcomes[1].is_ok());
//! # Ok(()) }
//! ```

use futures_util::future;
use tokio::task::JoinHandle;

/// Sends a request in a task of its own, which continues if the handle is dropped.
///
/// # Panics
/// Outside of a tokio runtime.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "this task is the caller's own")]
pub fn spawn<R>(request: R) -> JoinHandle<R::Output>
where
    R: IntoFuture<IntoFuture: Send + 'static, Output: Send + 'static>,
{
    tokio::spawn(request.into_future())
}

/// Sends all requests at the same time, and returns their outcomes in order.
pub fn join_all<R: IntoFuture>(requests: impl IntoIterator<Item = R>) -> impl Future<Output = Vec<R::Output>> {
    future::join_all(requests.into_iter().map(R::into_future))
}

/// Like [`join_all`], but the first error cancels the unanswered requests, which may have been executed.
///
/// # Errors
/// The first error of a request.
pub fn try_join_all<R, T, E>(requests: impl IntoIterator<Item = R>) -> impl Future<Output = Result<Vec<T>, E>>
where
    R: IntoFuture<Output = Result<T, E>>,
{
    future::try_join_all(requests.into_iter().map(R::into_future))
}

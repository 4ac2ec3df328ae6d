//! Waiting for conditions: for an event if there is one, else by polling with [`until`]. Time limits only detect hangs;
//! they are far above what any step takes. A wait that fails, or that the failure of its test ends, says what it
//! awaited and last saw.

use std::fmt::{self, Debug, Display};
use std::future::Future;
use std::panic::Location;
use std::pin::pin;
use std::time::Duration;

/// Time limit that only a hang reaches, even on a machine with twenty times as much to do as it can.
pub const LONG: Duration = Duration::from_secs(300);

/// Polling interval for things that send no notification: files, other processes.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs a test while a separate runtime thread serves its connections, so that the test may block while a member stops.
///
/// # Panics
/// If the test hangs.
pub fn run(test: impl Future<Output = ()>) {
    // The test's value outlives the runtime and is dropped by the panic below, so its folders are kept.
    let mut test = pin!(test);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime starts");
    let in_time = runtime.block_on(async { tokio::time::timeout(LONG, test.as_mut()).await });
    runtime.shutdown_background();
    in_time.expect("the test finishes in time");
}

/// Asks until the answer is `Ok`. `what` is the awaited state, as in "all agree on a leader"; an `Err` says what is
/// seen instead.
///
/// # Panics
/// After [`LONG`].
pub async fn until<T, E: Display>(what: &str, ask: impl AsyncFnMut() -> Result<T, E>) -> T {
    try_until(what, LONG, ask).await.unwrap_or_else(|error| panic!("{error}"))
}

/// Like [`until`], but returns an error after `longest`.
pub async fn try_until<T, E: Display>(
    what: &str,
    longest: Duration,
    mut ask: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, String> {
    let mut wait = Wait { what, last_seen: None };
    let polling = async {
        loop {
            match ask().await {
                Ok(answer) => return answer,
                Err(seen) => wait.last_seen = Some(seen.to_string()),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let answer = tokio::time::timeout(longest, polling).await;
    answer.map_err(|_| format!("gave up after {longest:?}: {wait}"))
}

/// [`until`] for a value that can be read at once.
pub async fn until_value<T: Debug>(what: &str, read: impl Fn() -> T, is_awaited: impl Fn(&T) -> bool) {
    until(what, async || {
        let value = read();
        if is_awaited(&value) { Ok(()) } else { Err(format!("{value:?}")) }
    })
    .await;
}

/// [`until`] for a condition that has no value to show. Its place in the source names it.
#[track_caller]
pub fn eventually(condition: impl Fn() -> bool) -> impl Future<Output = ()> {
    let what = format!("the condition at {} holds", Location::caller());
    async move { until(&what, async || condition().then_some(()).ok_or(false)).await }
}

/// Waits for a future that must complete.
///
/// # Panics
/// After [`LONG`].
pub async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    // The future is dropped by the panic below, so its folders are kept and its own waits report.
    let mut future = pin!(future);
    let _wait = Wait { what, last_seen: None };
    tokio::time::timeout(LONG, future.as_mut()).await.expect("no result in time: something hangs")
}

/// [`in_time`] for a future that its place in the source names.
#[track_caller]
pub fn soon<T>(future: impl Future<Output = T>) -> impl Future<Output = T> {
    let what = format!("the future at {} completes", Location::caller());
    async move { in_time(&what, future).await }
}

/// A wait in progress.
struct Wait<'a> {
    what: &'a str,
    last_seen: Option<String>,
}

impl Display for Wait<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "waited until {}; last saw: {}", self.what, self.last_seen.as_deref().unwrap_or("no answer"))
    }
}

impl Drop for Wait<'_> {
    /// The time limit of the whole test ends before that of a wait in it.
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{self}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_says_what_it_awaited_and_last_saw() {
        run(async {
            let mut answers = [Err("one"), Err("two"), Ok(3)].into_iter();
            assert_eq!(until("a number comes", async || answers.next().expect("it ends at a number")).await, 3);
            let refused = try_until("it opens", Duration::ZERO, async || Err::<(), _>("closed")).await;
            assert_eq!(refused, Err("gave up after 0ns: waited until it opens; last saw: closed".to_owned()));
            let silent =
                try_until("it opens", Duration::ZERO, async || std::future::pending::<Result<(), &str>>().await);
            assert_eq!(silent.await, Err("gave up after 0ns: waited until it opens; last saw: no answer".to_owned()));
        });
    }
}

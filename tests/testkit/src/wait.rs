//! Waiting for conditions: for an event if there is one, else by polling. Time limits only detect hangs; they are far
//! above what any step takes.

use std::future::Future;
use std::pin::pin;
use std::time::{Duration, Instant};

use tonic::Status;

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

/// Waits for a future that must complete.
///
/// # Panics
/// If it does not complete within [`LONG`].
pub async fn soon<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    tokio::time::timeout(LONG, future.as_mut()).await.expect("no result in time: something hangs")
}

/// Polls until the condition holds. The only limit is that of the whole test.
pub async fn eventually(condition: impl Fn() -> bool) {
    eventually_after(async || tokio::time::sleep(POLL_INTERVAL).await, condition).await;
}

/// Like [`eventually`], but runs `step` before each check.
pub async fn eventually_after(step: impl AsyncFn(), condition: impl Fn() -> bool) {
    while !condition() {
        step().await;
    }
}

/// Repeats a request until it succeeds. After [`LONG`] it returns the last error.
pub async fn until<T>(mut ask: impl AsyncFnMut() -> Result<T, Status>) -> Result<T, Status> {
    let began = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(error) if began.elapsed() > LONG => return Err(error),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

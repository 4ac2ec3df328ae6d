//! The async runtime of a command, and the signals that end it.

use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use crate::command::{EXIT_ERROR, Failure};

pub fn new() -> Result<Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::new(EXIT_ERROR, format!("no runtime: {error}")))
}

/// Runs a future to completion, without waiting for its background tasks.
///
/// # Errors
/// Those of the future.
pub fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = new()?;
    let outcome = runtime.block_on(work);
    // Do not wait for threads, because one may be blocked on standard input.
    runtime.shutdown_background();
    outcome
}

/// Returns a future that completes on SIGINT or SIGTERM. From now on, these signals do not end the process.
///
/// # Errors
/// When the signal handlers cannot be installed.
pub fn interrupted() -> Result<impl Future<Output = ()>, Failure> {
    let listen = |kind| signal(kind).map_err(|error| Failure::new(EXIT_ERROR, error.to_string()));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

/// Returns a future that completes on SIGTERM, even if it arrives before the future is polled.
///
/// # Errors
/// When the signal handler cannot be installed.
pub fn terminated() -> Result<impl Future<Output = ()>, Failure> {
    let terminate = signal(SignalKind::terminate()).map_err(|error| Failure::new(EXIT_ERROR, error.to_string()));
    let mut terminate = terminate?;
    Ok(async move {
        terminate.recv().await;
    })
}

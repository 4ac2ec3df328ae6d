//! Lets synchronous code wait for a future: for network requests during a start, and for the archive during a stop.

use std::io;

/// Runs a future to its end on a thread of its own, because the caller may already be running on an async runtime.
pub fn wait_for<T: Send, F: Future<Output = T>>(request: impl FnOnce() -> F + Send) -> io::Result<T> {
    let waited = std::thread::scope(|scope| {
        let wait = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(request()))
        };
        scope.spawn(wait).join()
    });
    waited.unwrap_or_else(|_| {
        Err(io::Error::other(
            "the thread that waited for an answer from the network panicked; this is a bug, please report it",
        ))
    })
}

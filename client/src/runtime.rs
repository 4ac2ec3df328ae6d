//! Checks for the tokio runtime that a client needs, and the error texts for a missing one. Without these checks tokio
//! would panic, or a call would wait for tasks that no longer exist. Also a timer that does not depend on that runtime.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};

use crate::error::{Error, Result};

/// The error after the runtime of a client's tasks was dropped.
pub const ENDED: &str = "the tokio runtime in which this client was created has ended, and its connections with it: \
     create the client in the runtime that uses it, or keep that runtime alive";

/// The error after a task of the client panicked, as tokio's timers and sockets do in a runtime that has them disabled.
pub const PANICKED: &str =
    "a task of this client panicked: build its tokio runtime with `enable_all()`, and see standard error";

const MISSING: &str =
    "no tokio runtime: call the client from async code that tokio runs, such as a function under `#[tokio::main]`";

const NO_TIMERS: &str = "cannot start the thread that times leases, so a loss is reported late while the client's \
    runtime is blocked; raise the limit of threads (ulimit -u, pids.max), and restart the program";

/// Fails if called outside of a tokio runtime.
pub fn check() -> Result<()> {
    Handle::try_current().map(drop).map_err(|_| Error::configuration(MISSING))
}

/// The error of calls and streams whose background task ended with its runtime.
pub fn ended() -> Error {
    Error::configuration(ENDED)
}

/// Sleeps in real time, on any executor, even if the client's runtime is blocked. The first call starts one timer
/// thread for the process. If the system refuses to start that thread, the future never completes.
pub async fn sleep_independently(duration: Duration) {
    static TIMERS: LazyLock<Option<Handle>> =
        LazyLock::new(|| start_timers().inspect_err(|error| tracing::warn!(%error, "{NO_TIMERS}")).ok());
    let sleep = TIMERS.as_ref().map(|timers| {
        let _entered = timers.enter();
        tokio::time::sleep(duration)
    });
    match sleep {
        Some(sleep) => sleep.await,
        None => std::future::pending().await,
    }
}

fn start_timers() -> std::io::Result<Handle> {
    let (started, handle) = std::sync::mpsc::channel();
    // The runtime is built on the new thread, because tokio forbids dropping a runtime inside another runtime.
    std::thread::Builder::new().name("kvorum-timers".to_owned()).spawn(move || {
        let runtime = Builder::new_current_thread().enable_time().build()?;
        drop(started.send(runtime.handle().clone()));
        runtime.block_on(std::future::pending::<std::io::Result<()>>())
    })?;
    handle.recv().map_err(std::io::Error::other)
}

//! The signals that end the program. They are caught from its first moment, because the kernel discards those for which
//! process 1 of a container has no handler, and a start may wait for as long as other members are missing.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use kvorum_server::log::{self, Level, Value};
use rustix::process::{Signal, getpid, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

/// How long a request to stop waits for a start to finish, so that a member that already serves shuts down cleanly. An
/// unfinished start is safe to interrupt at any point.
pub const START_WAIT_MAX: Duration = Duration::from_secs(1);

/// The exit code of a Go program that a signal cannot end because it is process 1.
const EXIT_UNHANDLED: i32 = 2;

/// SIGTERM and SIGINT end the process, until somebody takes them over.
pub struct StopRequests {
    taken_over: mpsc::Sender<()>,
    request: oneshot::Receiver<Signal>,
}

impl StopRequests {
    /// A signal waits at most `timeout` for [`Self::take_over`].
    pub fn catch(timeout: Duration) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let inside = runtime.enter();
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        if is_first_process() {
            for kind in [SignalKind::hangup(), SignalKind::quit()] {
                let mut other = signal(kind)?;
                runtime.spawn(async move {
                    other.recv().await;
                    log::flush();
                    std::process::exit(EXIT_UNHANDLED);
                });
            }
        }
        drop(inside);
        let (taken_over, is_taken_over) = mpsc::channel();
        let (requested, request) = oneshot::channel();
        let wait = async move {
            let (signal, name) = tokio::select! {
                _ = terminate.recv() => (Signal::TERM, "terminated"),
                _ = interrupt.recv() => (Signal::INT, "interrupt"),
            };
            log::emit(Level::Info, "received signal; shutting down", &[("signal", Value::text(name))]);
            if requested.send(signal).is_err() || is_taken_over.recv_timeout(timeout).is_err() {
                end_by(signal);
                std::process::exit(EXIT_UNHANDLED);
            }
        };
        std::thread::Builder::new().name("signals".to_owned()).spawn(move || runtime.block_on(wait))?;
        Ok(Self { taken_over, request })
    }

    /// From here on, the caller shuts down when the first signal arrives. It keeps `self` until it has.
    pub async fn take_over(&mut self) -> Option<Signal> {
        self.taken_over.send(()).ok()?;
        (&mut self.request).await.ok()
    }

    /// The signal that has arrived while the member was stopping for another reason.
    pub fn arrived(&mut self) -> Option<Signal> {
        self.request.try_recv().ok()
    }
}

pub fn is_first_process() -> bool {
    std::process::id() == 1
}

/// Ends the process by the signal that it received, as etcd does, so that its parent sees which one that was: a shell
/// reports status 143 for SIGTERM. Returns if this is process 1, which the kernel protects from signals.
#[allow(unsafe_code)]
pub fn end_by(signal: Signal) {
    log::flush();
    if is_first_process() {
        return;
    }
    // SAFETY: this restores the default action, which runs no code of this program.
    unsafe { libc::signal(signal.as_raw(), libc::SIG_DFL) };
    // If this fails, the caller ends the process.
    let _ended = kill_process(getpid(), signal);
}

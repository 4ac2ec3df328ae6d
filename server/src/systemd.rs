//! Tells systemd that the member or proxy is ready, as units with `Type=notify` need: that of Debian's etcd package is
//! one. Afterwards it sends signs of life, if the unit has a `WatchdogSec`, for as long as the member works.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use kvorum_server::log::{self, Level, Value};
use kvorum_server::member::core::lifecycle::Lifecycle;
use kvorum_server::member::core::turns::LivenessCounters;
use kvorum_server::service_manager;

/// How often the watchdog looks at the member within systemd's timeout.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// While this value exists, systemd gets signs of life.
pub struct Starting {
    _ends_thread: mpsc::Sender<()>,
}

/// Sends signs of life until the member is ready, if it has run in this process before. systemd's watchdog then runs
/// already; at a first start it begins only when the member is ready.
pub fn keep_alive_while_starting(is_restart: bool) -> Starting {
    let (sender, ended) = mpsc::channel();
    if let Some(timeout) = service_manager::watchdog_timeout().filter(|_| is_restart) {
        let send = move || {
            while ended.recv_timeout(timeout / CHECKS_PER_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
                drop(service_manager::notify("WATCHDOG=1"));
            }
        };
        // Without the thread, systemd restarts the member, and the start continues from where it was.
        drop(std::thread::Builder::new().name("systemd".to_owned()).spawn(send));
    }
    Starting { _ends_thread: sender }
}

/// Notifies systemd once the member is ready, if systemd has started it.
pub fn notify_when_ready(lifecycle: Arc<Lifecycle>, turns: Arc<LivenessCounters>, starting: Starting) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let wait = move || {
        if lifecycle.wait_until_ready() {
            drop(starting);
            notify();
            if let Some(timeout) = service_manager::watchdog_timeout() {
                run_watchdog(&lifecycle, &turns, timeout);
            }
        }
    };
    if let Err(error) = std::thread::Builder::new().name("systemd".to_owned()).spawn(wait) {
        report(&error);
    }
}

/// Notifies systemd now, if systemd has started this process.
pub fn notify() {
    match service_manager::notify("READY=1") {
        Ok(true) => log::emit(Level::Info, "successfully notified init daemon", &[]),
        Ok(false) => {}
        Err(error) => report(&error),
    }
}

fn report(error: &io::Error) {
    let message = "failed to notify systemd for readiness; it will stop this process after the unit's start timeout";
    log::emit(Level::Error, message, &[("error", Value::Text(error.to_string()))]);
}

/// Sends a sign of life whenever all threads that the member needs have completed a turn since the last one, until the
/// member stops. A slow disk or a lost majority does not keep them from that: a restart would help against neither.
fn run_watchdog(lifecycle: &Lifecycle, turns: &LivenessCounters, timeout: Duration) {
    let mut seen = turns.seen();
    let mut last = Instant::now();
    let mut is_reported = false;
    while !lifecycle.is_stopping() {
        std::thread::sleep(timeout / CHECKS_PER_TIMEOUT);
        let Some(thread) = turns.idle_since(&mut seen) else {
            // If this fails, systemd restarts the member, and its log says so.
            drop(service_manager::notify("WATCHDOG=1"));
            last = Instant::now();
            is_reported = false;
            continue;
        };
        if last.elapsed() > timeout / 2 && !is_reported && !lifecycle.is_stopping() {
            is_reported = true;
            let message = "a thread hangs; systemd will restart this member soon unless the thread continues";
            log::emit(Level::Error, message, &[("thread", Value::Text(thread.to_string()))]);
        }
    }
}

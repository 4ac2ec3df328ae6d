//! Messages to systemd, for units with `Type=notify`. Does nothing if systemd has not started the process.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use kvorum_base::repeats::RepeatLimit;

/// The longest time that a start or a stop may go without progress before systemd kills the process. The longest step
/// is the sync of a whole database.
pub const EXTENSION_MAX: Duration = Duration::from_secs(600);

/// Sends a message, such as `READY=1`. Returns false if there is nobody to notify.
pub fn notify(message: &str) -> io::Result<bool> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(false) };
    let address = kvorum_net::local::address(&socket.to_string_lossy())?;
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(|_| true)
}

/// How long systemd waits for a sign of life (`WATCHDOG=1`) before it kills this process. `None` if it does not.
pub fn watchdog_timeout() -> Option<Duration> {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let is_for_another = number("WATCHDOG_PID").is_some_and(|process| process != u64::from(std::process::id()));
    if is_for_another || std::env::var_os("NOTIFY_SOCKET").is_none() {
        return None;
    }
    number("WATCHDOG_USEC").filter(|microseconds| *microseconds > 0).map(Duration::from_micros)
}

/// Asks systemd for more time for the current stop. To be called again whenever there was progress.
pub fn extend_timeout() {
    static FAILED: RepeatLimit = RepeatLimit::per_minute(1);
    if let Err(error) = notify(&format!("EXTEND_TIMEOUT_USEC={}", EXTENSION_MAX.as_micros())) {
        FAILED.report(|repeated| {
            tracing::warn!(error = %error, repeated, "failed to ask systemd for more time: it may kill this process");
        });
    }
}

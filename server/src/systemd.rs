//! Keeps systemd informed, as units with `Type=notify` need: that of Debian's etcd package is one.
//!
//! Until the member is ready, systemd learns each second what the start does or waits for. It is asked for more time
//! while a restart would not help: the start advances, or waits for other members. A start that hangs asks for nothing,
//! and so times out. Afterwards the member sends signs of life, if the unit has a `WatchdogSec`, while it works.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use kvorum_server::log::{self, Level, Value};
use kvorum_server::member::core::{Core, Lifecycle, LivenessCounters};
use kvorum_server::service_manager::{self, EXTENSION_MAX};
use kvorum_server::start::progress::{Activity, Pace, StartProgress};
use kvorum_telemetry::metrics::process;

/// How often the watchdog looks at the member within systemd's timeout.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// The time between two reports of a start. A shorter start reports only that it is ready.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How long a start that has written little may go without progress.
const EXTENSION_MIN: Duration = Duration::from_secs(30);

/// A sync shows no progress, so a start gets the time to sync all that it has written at this rate.
const SLOW_DISK_BYTES_PER_SECOND: u64 = 1_000_000;

/// Processor time between two reports that counts as work. Answers to probes take much less.
const WORK_MICROSECONDS_MIN: u64 = 20_000;

/// The thread that reports to systemd. It ends if this is dropped before [`Self::follow`].
pub struct Reporter(Option<mpsc::Sender<Arc<Core>>>);

impl Reporter {
    /// Begins to report a start, if systemd has started this process. `is_restart` says that the process has run a
    /// member before, so that systemd's watchdog is running in place of the start timeout.
    pub fn begin(progress: StartProgress, is_restart: bool) -> Self {
        if std::env::var_os("NOTIFY_SOCKET").is_none() {
            return Self(None);
        }
        let (sender, launched) = mpsc::channel();
        let thread = std::thread::Builder::new().name("systemd".to_owned());
        if let Err(error) = thread.spawn(move || run(&progress, &launched, is_restart)) {
            report(&error);
        }
        Self(Some(sender))
    }

    /// Reports on a member whose threads run, until it stops.
    pub fn follow(self, core: &Arc<Core>) {
        if let Some(sender) = self.0 {
            // If the thread could not be started, that is in the log.
            drop(sender.send(Arc::clone(core)));
        }
    }
}

fn run(progress: &StartProgress, launched: &Receiver<Arc<Core>>, is_restart: bool) {
    let watchdog = service_manager::watchdog_timeout();
    let running_watchdog = watchdog.filter(|_| is_restart);
    let interval = running_watchdog.map_or(REPORT_INTERVAL, |time| REPORT_INTERVAL.min(time / CHECKS_PER_TIMEOUT));
    let mut start = StartReports::new(running_watchdog.is_some());

    let core = loop {
        match launched.recv_timeout(interval) {
            Ok(core) => break core,
            Err(RecvTimeoutError::Timeout) => start.send(&progress.activity()),
            Err(RecvTimeoutError::Disconnected) => return,
        }
    };
    while !core.lifecycle.wait_until_ready_for(interval) {
        if core.is_stopping() {
            return;
        }
        start.send(&Activity::of_member(&core));
    }

    notify();
    start.clear_status();
    let (lifecycle, turns) = (Arc::clone(&core.lifecycle), Arc::clone(&core.records.turns));
    drop(core);
    if let Some(timeout) = watchdog {
        run_watchdog(&lifecycle, &turns, timeout);
    }
}

/// The sd_notify messages sent during startup.
struct StartReports {
    feeds_watchdog: bool,
    /// The process's usage at the last report; `None` before the first.
    usage: Option<Usage>,
    /// When the start counts as hanging, unless it makes progress before.
    deadline: Instant,
}

impl StartReports {
    fn new(feeds_watchdog: bool) -> Self {
        Self { feeds_watchdog, usage: None, deadline: Instant::now() + EXTENSION_MIN }
    }

    fn send(&mut self, activity: &Activity) {
        // If a message is lost, systemd may restart the member, and its log then says so.
        drop(service_manager::notify(&self.next_message(activity, Usage::now(), Instant::now())));
    }

    fn next_message(&mut self, activity: &Activity, usage: Usage, now: Instant) -> String {
        let has_worked = self.usage.replace(usage).is_some_and(|before| usage.shows_work_since(before));
        let mut message = format!("STATUS={}", activity.text.replace('\n', " "));
        if activity.pace == Pace::Sound || (activity.pace == Pace::Unknown && has_worked) {
            let extension = usage.extension();
            self.deadline = now + extension;
            message += &format!("\nEXTEND_TIMEOUT_USEC={}", extension.as_micros());
        }
        if self.feeds_watchdog && now < self.deadline {
            message += "\nWATCHDOG=1";
        }
        message
    }

    /// Removes the last report from `systemctl status`.
    fn clear_status(&self) {
        if self.usage.is_some() {
            drop(service_manager::notify("STATUS="));
        }
    }
}

/// What this process has used since it began.
#[derive(Clone, Copy)]
struct Usage {
    processor_microseconds: u64,
    /// Bytes read from disks, and written to them; `None` if the system does not count them.
    disk_bytes: Option<(u64, u64)>,
}

impl Usage {
    fn now() -> Self {
        let counters = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
        let counter = |name| counters.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        let disk_bytes = counter("read_bytes:").zip(counter("write_bytes:"));
        Self { processor_microseconds: process::processor_microseconds(), disk_bytes }
    }

    fn shows_work_since(self, before: Self) -> bool {
        self.disk_bytes != before.disk_bytes
            || self.processor_microseconds >= before.processor_microseconds + WORK_MICROSECONDS_MIN
    }

    /// How long the start may go without further progress.
    fn extension(self) -> Duration {
        let sync_time = |(_, written): (u64, u64)| Duration::from_secs(written / SLOW_DISK_BYTES_PER_SECOND);
        self.disk_bytes.map_or(EXTENSION_MAX, sync_time).clamp(EXTENSION_MIN, EXTENSION_MAX)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_start_that_works_or_waits_on_purpose_gets_more_time() {
        let began = Instant::now();
        let mut reports = StartReports::new(true);
        let mut report = |seconds, pace, processor_microseconds, disk_bytes| {
            let usage = Usage { processor_microseconds, disk_bytes: Some(disk_bytes) };
            reports.next_message(&Activity { text: "a\nb".into(), pace }, usage, began + Duration::from_secs(seconds))
        };
        let extended = |seconds: u64| format!("STATUS=a b\nEXTEND_TIMEOUT_USEC={seconds}000000\nWATCHDOG=1");

        assert_eq!(report(1, Pace::Unknown, 50_000, (0, 0)), "STATUS=a b\nWATCHDOG=1");
        assert_eq!(report(2, Pace::Unknown, 90_000, (0, 0)), extended(30));
        assert_eq!(report(3, Pace::Unknown, 90_000, (4096, 0)), extended(30));
        assert_eq!(report(40, Pace::Unknown, 100_000, (4096, 0)), "STATUS=a b");
        assert_eq!(report(41, Pace::Stalled, 900_000, (4096, 0)), "STATUS=a b");
        assert_eq!(report(42, Pace::Sound, 900_000, (4096, 0)), extended(30));
        assert_eq!(report(43, Pace::Unknown, 900_000, (4096, 200_000_000)), extended(200));
        assert_eq!(report(44, Pace::Unknown, 900_000, (4096, 8_000_000_000)), extended(600));
    }
}

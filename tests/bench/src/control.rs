//! Lets the runner's thread and the load threads agree when to record and when to stop. Never blocks a load thread.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

/// How long a measurement waits for its last replies.
const LAST_REPLIES_TIME_MAX: Duration = Duration::from_secs(30);

/// Shared by all loads of one measurement.
pub struct Control {
    recording: AtomicBool,
    /// Calls of an open loop that began in the recorded time, and have no reply yet.
    unanswered: AtomicU64,
    stop: watch::Sender<bool>,
    failure: Mutex<Option<String>>,
    failed: Condvar,
}

impl Default for Control {
    fn default() -> Self {
        Control {
            recording: AtomicBool::new(false),
            unanswered: AtomicU64::new(0),
            stop: watch::Sender::new(false),
            failure: Mutex::new(None),
            failed: Condvar::new(),
        }
    }
}

impl Control {
    pub fn recording(&self) -> bool {
        self.recording.load(Ordering::Relaxed)
    }

    pub fn record(&self, on: bool) {
        self.recording.store(on, Ordering::Relaxed);
    }

    /// Awaits a call that began in the recorded time.
    pub async fn await_recorded<T>(&self, call: impl Future<Output = T>) -> T {
        self.unanswered.fetch_add(1, Ordering::Relaxed);
        let reply = call.await;
        self.unanswered.fetch_sub(1, Ordering::Relaxed);
        reply
    }

    /// Waits for the calls in [`Self::await_recorded`]. Otherwise a server that stalls until the end of the recorded
    /// time would lose its slowest samples.
    pub fn wait_for_last_replies(&self) {
        let began = Instant::now();
        while self.unanswered.load(Ordering::Relaxed) > 0 && began.elapsed() < LAST_REPLIES_TIME_MAX {
            if self.wait(Duration::from_millis(1)).is_err() {
                return;
            }
        }
    }

    pub fn stop(&self) {
        self.record(false);
        self.stop.send_replace(true);
    }

    /// Returns once `stop` was called.
    pub async fn stopped(&self) {
        self.stop.subscribe().wait_for(|stop| *stop).await.expect("the sender lives as long as `self`");
    }

    /// Keeps the first failure and wakes the runner.
    pub fn fail(&self, error: &str) {
        self.failure().get_or_insert_with(|| error.to_owned());
        self.failed.notify_all();
    }

    /// Waits for `time`, or returns an error as soon as a load fails.
    pub fn wait(&self, time: Duration) -> Result<(), String> {
        let (failure, _) = self
            .failed
            .wait_timeout_while(self.failure(), time, |failure| failure.is_none())
            .unwrap_or_else(PoisonError::into_inner);
        failure.clone().map_or(Ok(()), Err)
    }

    fn failure(&self) -> MutexGuard<'_, Option<String>> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::load;

    #[test]
    fn a_reply_after_the_recorded_time_still_counts() {
        let control = Arc::new(Control::default());
        let (begin, begun) = std::sync::mpsc::channel();
        let running = load::spawn_thread(&control, move |control, tally| async move {
            let call = async {
                begin.send(()).expect("the test waits");
                tokio::time::sleep(Duration::from_millis(50)).await;
            };
            control.await_recorded(call).await;
            tally.borrow_mut().count += 1;
            std::future::pending().await
        });
        begun.recv().expect("the call begins");
        control.wait_for_last_replies();
        control.stop();
        assert_eq!(running.join().expect("no panic").expect("no failure").count, 1);
    }
}

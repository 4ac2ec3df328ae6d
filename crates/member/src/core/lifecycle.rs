//! Whether a member is ready, draining, stopping or has failed, and notifications when that changes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kvorum_cluster::verdict::Divergence;
use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, watch};

use super::outages::{Outage, Outages};

/// How long a stop waits for the calls that have asked for time with `delay_stop`.
const CLEANUP_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Lifecycle {
    /// Whether the member serves clients.
    ready: Mutex<bool>,
    became_ready: Condvar,
    /// True once connections should accept no further requests.
    draining: watch::Sender<bool>,
    /// Each clone of this `Arc` stands for a call that must still delete its keys before the member stops.
    cleanups: Arc<()>,
    /// Why the member serves no data, if it does not.
    pub outages: Outages,
    /// True while a defragmentation wants the gRPC health service to send clients away. This member still answers them.
    sends_clients_away: watch::Sender<bool>,
    /// The damage in the database because of which the member has withdrawn. See `integrity::damage`.
    damage: OnceLock<String>,
    /// Notified when this member may have wrong keys, as after a differing hash of a compaction. See
    /// `integrity::self_check`.
    pub suspicion: Notify,
    /// True once the member needs a new start, which can bring back its lost or damaged data.
    wants_restart: watch::Sender<bool>,
    stopping: AtomicBool,
    /// Mirrors `stopping`, for async tasks that wait for the stop.
    stopped: watch::Sender<bool>,
    failure: OnceLock<String>,
    /// Set if the member has stopped because its data have diverged from the cluster's.
    pub divergence: OnceLock<Divergence>,
    /// Set if the member stops because its own cluster has removed it, and no repair can bring it back.
    pub is_removed_for_good: AtomicBool,
}

impl Lifecycle {
    /// Marks the member as serving clients.
    pub fn set_ready(&self) {
        *self.ready.lock() = true;
        self.became_ready.notify_all();
    }

    /// Whether the member has begun to serve clients.
    pub fn is_ready(&self) -> bool {
        *self.ready.lock()
    }

    /// Waits until the member serves clients; returns false if it stops first.
    pub fn wait_until_ready(&self) -> bool {
        let mut ready = self.ready.lock();
        while !*ready && !self.is_stopping() {
            self.became_ready.wait(&mut ready);
        }
        *ready
    }

    /// Like [`Self::wait_until_ready`], but also returns false after `time`.
    pub fn wait_until_ready_for(&self, time: Duration) -> bool {
        let mut ready = self.ready.lock();
        self.became_ready.wait_while_for(&mut ready, |ready| !*ready && !self.is_stopping(), time);
        *ready
    }

    /// Returns a receiver that becomes true when connections should accept no further requests. In a requested stop,
    /// that is some time before the member's threads end.
    pub fn watch_leaving(&self) -> watch::Receiver<bool> {
        self.draining.subscribe()
    }

    /// Asks connections to drain: clients move to other members, and their running requests are still answered.
    pub fn start_draining(&self) {
        self.draining.send_replace(true);
    }

    /// Makes a requested stop wait, for at most `CLEANUP_TIME_MAX`, until the returned value is dropped. A call that
    /// waits for a lock or an election uses the time to delete its key.
    pub fn delay_stop(&self) -> Arc<()> {
        Arc::clone(&self.cleanups)
    }

    /// Waits until all results of [`Self::delay_stop`] are dropped, for at most `CLEANUP_TIME_MAX`.
    pub fn wait_for_cleanups(&self) {
        let until = Instant::now() + CLEANUP_TIME_MAX;
        while Arc::strong_count(&self.cleanups) > 1 && !self.is_stopping() && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Sets whether the gRPC health service reports `NOT_SERVING`. During an outage it always does.
    pub fn send_clients_away(&self, sends_away: bool) {
        self.sends_clients_away.send_replace(sends_away);
    }

    pub fn sends_clients_away(&self) -> bool {
        *self.sends_clients_away.borrow() || self.outages.first().is_some()
    }

    /// Completes once [`Self::sends_clients_away`] may have another result than `known`.
    pub async fn until_health_changes(&self, known: bool) {
        let mut flag = self.sends_clients_away.subscribe();
        let had_outage = self.outages.first().is_some();
        if self.sends_clients_away() == known {
            tokio::select! {
                _ = flag.changed() => {}
                () = self.outages.until(|refusal| refusal.is_some() != had_outage) => {}
            }
        }
    }

    /// Records the damage because of which the member withdraws. Only the first damage is kept.
    pub fn record_damage(&self, damage: String) {
        self.damage.get_or_init(|| damage);
    }

    /// The damage because of which the member has withdrawn, with the path of its database.
    pub fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    /// The message that this member has withdrawn because its database is damaged; `None` if it has not. The message
    /// names no path, so any client may see it.
    pub fn damage_text(&self) -> Option<&'static str> {
        self.damage().map(|_| Outage::DamagedDatabase.text())
    }

    /// Asks the program to stop the member and to start it again. The binary `kvorum` does; `embed` leaves that to its
    /// caller.
    pub fn ask_for_restart(&self) {
        self.wants_restart.send_replace(true);
    }

    pub fn watch_wants_restart(&self) -> watch::Receiver<bool> {
        self.wants_restart.subscribe()
    }

    /// Blocks the thread for `time`. Returns false, and early, if the member stops.
    pub fn sleep(&self, time: Duration) -> bool {
        self.became_ready.wait_while_for(&mut self.ready.lock(), |_| !self.is_stopping(), time);
        !self.is_stopping()
    }

    /// Records why the member cannot continue. Only the first reason is kept; returns whether this was the first.
    pub fn fail(&self, reason: String) -> bool {
        self.failure.set(reason).is_ok()
    }

    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Returns a receiver that becomes true when the member stops.
    pub fn watch_stop(&self) -> watch::Receiver<bool> {
        self.stopped.subscribe()
    }

    /// Blocks this thread, which must have no runtime, until `work` is done. Fails if the member stops first.
    pub(crate) fn block_on<T>(&self, work: impl Future<Output = T>) -> std::io::Result<T> {
        let mut stop = self.watch_stop();
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            tokio::select! {
                done = work => Ok(done),
                _ = stop.wait_for(|stopping| *stopping) => Err(std::io::Error::other("this member is stopping")),
            }
        })
    }

    /// Makes [`Self::is_stopping`] true. The caller must wake threads that sleep elsewhere.
    pub fn begin_stop(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Wakes all tasks and threads that wait for the member to become ready, to drain or to stop.
    pub fn notify_stop(&self) {
        self.draining.send_replace(true);
        self.stopped.send_replace(true);
        drop(self.ready.lock());
        self.became_ready.notify_all();
    }
}

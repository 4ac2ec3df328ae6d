//! What this member did during the last minute and the last hour, for whom, and its slowest requests of the last day.
//!
//! Each connection thread counts its own calls ([`ThreadActivity`]) and adds them to the member's [`ActivitySeries`]
//! twice a second and before each answer ([`Activity::gather`]), so that a call costs neither a lock nor a cache line
//! that threads share. The memory is fixed, whatever the clients do. Nothing here reads a clock.

pub mod failures;
mod history;
pub mod interventions;
mod key_prefix;
mod slowest;
mod thread;
mod usage;
mod vitals;

pub use history::ActivitySeries;
pub use key_prefix::key_prefix;
pub use slowest::SlowestRequests;
pub use thread::ThreadActivity;
pub use usage::{CallNames, Load};
pub use vitals::ProcessUse;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use kvorum_api::kvorumpb::{
    FutureWatcher, Interval, LaggingWatcher, MemberActivity, MemberReport, Period, Stage, StageTime, Vitals,
    WatchingClient,
};
use kvorum_base::clock::MemberTime;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The number of values of [`Stage`].
const STAGES: usize = 9;

/// How long requests spent in each stage, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StageTimes([u64; STAGES]);

impl StageTimes {
    pub fn add(&mut self, stage: Stage, microseconds: u64) {
        self.0[stage as usize] += microseconds;
    }

    fn add_all(&mut self, other: &Self, weight: u64) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, more)| *sum += more * weight);
    }

    pub fn microseconds(&self, stage: Stage) -> u64 {
        self.0[stage as usize]
    }

    /// The stages that took time, longest first.
    pub fn longest_first(&self) -> Vec<StageTime> {
        let times = (0..).zip(self.0).map(|(stage, microseconds)| StageTime { stage, microseconds });
        let mut times: Vec<StageTime> = times.filter(|time| time.microseconds > 0).collect();
        times.sort_by_key(|time| std::cmp::Reverse(time.microseconds));
        times
    }
}

/// What happened in some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub load: Load,
    pub failures: u64,
    pub slowest_microseconds: u64,
    pub stages: StageTimes,
}

impl Totals {
    fn add(&mut self, other: &Self) {
        self.load.add(&other.load, 1);
        self.failures += other.failures;
        self.slowest_microseconds = self.slowest_microseconds.max(other.slowest_microseconds);
        self.stages.add_all(&other.stages, 1);
    }

    /// `ended` is in Unix time, both in milliseconds.
    fn interval(&self, ended: i64, milliseconds: u64) -> Interval {
        Interval {
            ended_milliseconds: ended,
            milliseconds: u32::try_from(milliseconds).unwrap_or(u32::MAX),
            calls: self.load.calls,
            failures: self.failures,
            received_bytes: self.load.received_bytes,
            sent_bytes: self.load.sent_bytes,
            slowest_microseconds: self.slowest_microseconds,
            stages: self.stages.longest_first(),
        }
    }
}

/// See [`Activity::open_connection`].
pub struct OpenConnection<'a> {
    activity: &'a Activity,
    client: Option<IpAddr>,
}

impl Drop for OpenConnection<'_> {
    fn drop(&mut self) {
        self.activity.connections.fetch_sub(1, Ordering::Relaxed);
        if let Some(client) = self.client
            && let Entry::Occupied(mut count) = self.activity.connections_by_client.lock().entry(client)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// The records of one member.
pub struct Activity {
    minute: Mutex<ActivitySeries>,
    hour: Mutex<ActivitySeries>,
    pub slowest: Mutex<SlowestRequests>,
    pub failures: Mutex<failures::Failures>,
    pub interventions: interventions::Interventions,
    /// Watchers that lag behind, by connection thread.
    lagging: Mutex<Vec<Vec<LaggingWatcher>>>,
    /// The connection with most watchers, and the watcher that is furthest ahead, by connection thread.
    notable: Mutex<Vec<(Option<WatchingClient>, Option<FutureWatcher>)>>,
    /// Open client connections.
    connections: AtomicU64,
    connections_by_client: Mutex<BTreeMap<IpAddr, u64>>,
    /// How often [`Self::gather`] was called, and how many of these calls each thread has served.
    wanted: watch::Sender<u64>,
    served: watch::Sender<Vec<u64>>,
}

impl Activity {
    pub fn new(threads: usize) -> Self {
        Self {
            minute: Mutex::new(ActivitySeries::of(Period::Minute)),
            hour: Mutex::new(ActivitySeries::of(Period::Hour)),
            slowest: Mutex::default(),
            failures: Mutex::default(),
            interventions: interventions::Interventions::default(),
            lagging: Mutex::new(vec![Vec::new(); threads]),
            notable: Mutex::new(vec![(None, None); threads]),
            connections: AtomicU64::new(0),
            connections_by_client: Mutex::default(),
            wanted: watch::Sender::new(0),
            served: watch::Sender::new(vec![0; threads]),
        }
    }

    /// Returns once every connection thread has added what it had counted when this was called.
    pub async fn gather(&self) {
        self.wanted.send_modify(|wanted| *wanted += 1);
        let wanted = *self.wanted.borrow();
        // The sender lives as long as `self`.
        let _ = self.served.subscribe().wait_for(|served| served.iter().all(|served| *served >= wanted)).await;
    }

    /// The number of open client connections.
    pub fn connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    /// Changes whenever a connection thread should call [`Self::collect`] at once.
    pub fn wanted(&self) -> watch::Receiver<u64> {
        self.wanted.subscribe()
    }

    /// Writes what happened in the period into the answer, with up to `limit` entries in each list. `unix_now` is the
    /// same moment as `now`, in milliseconds of Unix time.
    pub fn fill(&self, now: MemberTime, unix_now: i64, period: Period, limit: usize, answer: &mut MemberActivity) {
        self.series(period).lock().fill(now, unix_now, limit, answer);
        answer.connections = self.connections.load(Ordering::Relaxed);
        let mut lagging: Vec<LaggingWatcher> = self.lagging.lock().iter().flatten().cloned().collect();
        lagging.sort_by_key(|watcher| std::cmp::Reverse(watcher.behind));
        lagging.truncate(limit);
        answer.lagging_watchers = lagging;
    }

    pub fn vitals(&self, now: MemberTime, unix_now: i64, period: Period) -> Vec<Vitals> {
        self.series(period).lock().vitals(now, unix_now)
    }

    fn series(&self, period: Period) -> &Mutex<ActivitySeries> {
        match period {
            Period::Minute => &self.minute,
            Period::Hour => &self.hour,
        }
    }

    pub fn record_process_use(&self, now: MemberTime, used: &ProcessUse) {
        self.minute.lock().add_process_use(now, used);
        self.hour.lock().add_process_use(now, used);
    }

    pub fn record_watchers(&self, thread: usize, mut most: Option<WatchingClient>, mut ahead: Option<FutureWatcher>) {
        let keys = most.iter_mut().map(|most| &mut most.newest_key).chain(ahead.iter_mut().map(|ahead| &mut ahead.key));
        keys.for_each(|key| key.truncate(crate::limits::COUNTED_NAME_BYTES_MAX));
        self.notable.lock()[thread] = (most, ahead);
    }

    /// Adds the most notable of what the threads have told [`Self::record_watchers`].
    pub fn fill_watchers(&self, report: &mut MemberReport) {
        let notable = self.notable.lock();
        report.most_watching = notable.iter().flat_map(|(most, _)| most).max_by_key(|most| most.watchers).cloned();
        report.furthest_ahead =
            notable.iter().flat_map(|(_, ahead)| ahead).max_by_key(|ahead| ahead.start_revision).cloned();
    }

    /// Counts a connection as open until the result is dropped.
    pub fn open_connection(&self, client: Option<IpAddr>) -> OpenConnection<'_> {
        self.connections.fetch_add(1, Ordering::Relaxed);
        if let Some(client) = client {
            *self.connections_by_client.lock().entry(client).or_default() += 1;
        }
        OpenConnection { activity: self, client }
    }

    /// The address with the most open connections, and their number.
    pub fn most_connected(&self) -> Option<(IpAddr, u64)> {
        self.connections_by_client
            .lock()
            .iter()
            .map(|(client, count)| (*client, *count))
            .max_by_key(|(_, count)| *count)
    }

    /// Adds what a thread has counted since the last time, and replaces its list of lagging watchers.
    pub fn collect(&self, now: MemberTime, thread: usize, counted: &mut ThreadActivity, lagging: Vec<LaggingWatcher>) {
        self.lagging.lock()[thread] = lagging;
        if let Some(gathered) = counted.take() {
            self.minute.lock().add(now, &gathered);
            self.hour.lock().add(now, &gathered);
        }
        // The thread has ended no call since it took its counts.
        let wanted = *self.wanted.borrow();
        self.served.send_modify(|served| served[thread] = wanted);
    }
}

//! What a member may run out of, and what happened to it in the last hour. Both are one message, [`Outlook`], from
//! which the log, the metrics and the diagnosis all judge by the same functions. In reading order:
//!
//! - [`reserves`]: when a reserve is low, and what to tell the operator. [`system`] and [`certificates`] measure those
//!   that are not the member's own counters, and [`forecast`] adds the time left and writes the log.
//! - [`incidents`]: the list of the last hour. [`journal`] keeps it across restarts, and [`recent`] judges it.
//! - [`pauses`]: when its process did not run. [`syncs`]: when its disk is slow or has stalled. [`processors`]: when
//!   they are busy.
//!   [`round_trips`]: when its network is slow.
//! - [`others`]: what the member has noticed about the other members. [`lock_queues`]: who waits for locks.
//!
//! Only [`system`], [`certificates`] and [`journal`] touch files, and never while they hold a lock that a reader needs.

pub mod certificates;
pub mod forecast;
pub mod incidents;
pub mod journal;
pub mod lock_queues;
pub mod others;
pub mod pauses;
pub mod processors;
pub mod recent;
pub mod reserves;
pub mod round_trips;
pub mod syncs;
pub mod system;
#[cfg(test)]
mod tests;
mod trend;

use std::cell::RefCell;
use std::time::Duration;

use kvorum_api::kvorumpb::incident::Kind;
use kvorum_api::kvorumpb::{Condition, Outlook, PrefixShare, Reserve};
use kvorum_base::units;
use parking_lot::Mutex;

use incidents::Incidents;
use round_trips::SLOW_ROUND_TRIP_MICROSECONDS;
use syncs::{LONG_SYNC_MIN, SLOW_SYNC_MICROSECONDS, SlowSyncs};

/// A long sync is judged this long after its end, when pauses and a change of the leader have been noticed.
const SETTLING: Duration = Duration::from_secs(1);

/// A busy processor is no incident this soon after a start.
const STARTING_MILLISECONDS: u32 = 30_000;

/// Reserves, and what could not be measured.
#[derive(Clone, Default)]
pub struct Measured {
    pub reserves: Vec<Reserve>,
    pub unchecked: Vec<String>,
}

/// The latest outlook of a member. Reading it waits for no disk.
#[derive(Default)]
pub struct OutlookRecords {
    pub measured: Mutex<Measured>,
    pub incidents: Mutex<Incidents>,
    pub others: Mutex<others::Others>,
    pub revision_times: Mutex<lock_queues::RevisionTimes>,
    /// The prefixes that use the most space, while an alarm is active.
    pub largest_prefixes: Mutex<Vec<PrefixShare>>,
    /// When this process has joined in the place of a voter. An empty member that returns after a recovery has no
    /// record of that repair on its disk.
    pub rejoined_unix_seconds: std::sync::OnceLock<u64>,
    pauses: Mutex<pauses::Pauses>,
    /// The length and the end of the longest sync that has not been judged.
    long_sync: Mutex<Option<(Duration, i64)>>,
}

impl OutlookRecords {
    /// `now` is in milliseconds since 1970.
    pub fn report(&self, now: i64) -> Outlook {
        let Measured { reserves, unchecked } = self.measured.lock().clone();
        Outlook { now_milliseconds: now, reserves, incidents: self.incidents.lock().list().to_vec(), unchecked }
    }

    /// Like [`Self::report`], with the pauses of the last minute.
    pub fn report_with_pauses(&self, now: i64) -> Outlook {
        let mut outlook = self.report(now);
        outlook.incidents.extend(self.pauses.lock().of_last_minute(now).incident(now));
        outlook
    }

    /// Notes that a thread has woken this late.
    pub fn record_pause(&self, now: i64, late: Duration, election_timeout: Duration) {
        let is_incident = self.pauses.lock().record(now, late, election_timeout);
        if is_incident {
            self.incidents.lock().add_span(Kind::Pause, (before(now, late), now), "");
        }
    }

    /// Notes a sync of the log that has just ended. A short one takes no lock.
    pub fn record_sync(&self, took: Duration, now: impl FnOnce() -> i64) {
        if took >= LONG_SYNC_MIN {
            let mut longest = self.long_sync.lock();
            *longest = (*longest).max(Some((took, now())));
        }
    }

    /// Makes an incident of a long sync. `led_until` is the time by which the member had lost its leadership, if it
    /// has.
    pub fn judge_long_sync(&self, now: i64, led_until: Option<i64>) {
        let settled = self.long_sync.lock().take_if(|(_, ended)| now.abs_diff(*ended) >= SETTLING.as_millis() as u64);
        let Some((took, ended)) = settled else { return };
        let began = before(ended, took);
        let paused = Duration::from_micros(self.pauses.lock().since(began, now).microseconds_max());
        let mut incidents = self.incidents.lock();
        let earlier = incidents.near(Kind::DiskStall, (began, ended)).map_or(began, |stall| stall.began_milliseconds);
        let has_lost_leadership = led_until.is_some_and(|until| until >= began.min(earlier));
        if syncs::is_stall(took.saturating_sub(paused), has_lost_leadership) {
            let effect = if has_lost_leadership { ", and it lost the leadership" } else { "" };
            let detail = format!("a sync of the write-ahead log took {}{effect}", units::time(took));
            incidents.add_span(Kind::DiskStall, (began, ended), &detail);
        }
    }

    /// Remembers a slow disk for longer than the minute that the condition covers. Called once in each `interval`.
    pub fn record_condition(&self, now: i64, interval: Duration, condition: &Condition, recent_sync: Duration) {
        let recent = u64::try_from(recent_sync.as_micros()).unwrap_or(u64::MAX);
        let slow = SlowSyncs::of(condition, recent, self.pauses.lock().of_last_minute(now));
        if let Some(SlowSyncs::OfMinute { average_microseconds, .. } | SlowSyncs::Recent { average_microseconds }) =
            slow
            && recent >= SLOW_SYNC_MICROSECONDS
        {
            let detail = format!(
                "a sync of its log took {} on average",
                units::time(Duration::from_micros(average_microseconds))
            );
            self.incidents.lock().add_span(Kind::SlowDisk, (before(now, interval), now), &detail);
        }
    }

    /// Remembers a busy processor for longer than the minute that the condition covers.
    pub fn record_processors(&self, now: i64, condition: &Condition) {
        let is_busy = condition.milliseconds >= STARTING_MILLISECONDS && processors::is_busy(condition);
        let share = |microseconds: u64| microseconds as f64 / processors::measured(condition) as f64;
        let own = condition.processor_microseconds;
        let detail = is_busy.then(|| {
            format!(
                "it used {:.1} of {} processors, and other programs on the machine {:.1}",
                share(own),
                condition.processors,
                share(condition.machine_processor_microseconds.saturating_sub(own))
            )
        });
        self.incidents.lock().observe(Kind::BusyProcessor, now, detail.as_deref().map(|detail| (now, detail)));
    }

    /// Remembers a slow network. `slowest` is the longest round trip to a connected member, with that member's name.
    pub fn record_round_trip(&self, now: i64, slowest: Option<(Duration, String)>, tolerated: Duration) {
        if self.pauses.lock().of_last_minute(now).spoils_round_trips() {
            return;
        }
        let limit = tolerated.max(Duration::from_micros(SLOW_ROUND_TRIP_MICROSECONDS));
        let slow = slowest.filter(|(took, _)| *took > limit);
        let detail = slow.map(|(took, name)| format!("a round trip to {name} took {}", units::time(took)));
        self.incidents.lock().observe(Kind::SlowNetwork, now, detail.as_deref().map(|detail| (now, detail)));
    }
}

/// A time in milliseconds since 1970, minus a duration.
pub fn before(now: i64, time: Duration) -> i64 {
    now.saturating_sub_unsigned(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

/// The name of a kind in metrics and in the log: `disk-space` for `DISK_SPACE`.
pub fn label(kind: &str) -> String {
    kind.to_lowercase().replace('_', "-")
}

thread_local! {
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Keeps the message of this thread's panic, for the incident that follows if the member stops.
pub(crate) fn record_panic(message: &str) {
    // A thread that is ending has no place for it.
    PANIC.try_with(|panic| panic.replace(Some(message.replace('\n', " ")))).ok();
}

/// Where and why this thread panicked, if the process has called the log's `report_panics`.
pub fn take_panic() -> Option<String> {
    PANIC.try_with(RefCell::take).ok().flatten()
}

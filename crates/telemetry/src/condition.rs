//! How this process is doing: differences of counters over the last minute, for the diagnosis of the cluster. The
//! counters are those of the metrics and of the operating system, so nothing is counted for this alone.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_api::kvorumpb::Condition;
use parking_lot::Mutex;

use crate::activity::ProcessUse;
use crate::metrics::{Metrics, process};

/// How often the counters are read, and how many such readings are kept: one minute, since the oldest is a reading of
/// the start.
pub const READING_INTERVAL: Duration = Duration::from_secs(5);
const READINGS_MAX: usize = 13;

/// What the counters were, oldest first. At the start of the process they were 0.
pub struct Readings(Mutex<VecDeque<Reading>>);

/// Totals since the start of the process, except for the machine's processor time and network, which count since the
/// machine's start.
#[derive(Clone, Copy, Default)]
pub struct Reading {
    at_milliseconds: u64,
    processor: ProcessorTime,
    log_syncs: u64,
    log_sync_microseconds: u64,
    commits: u64,
    commit_microseconds: u64,
    logins: u64,
    login_microseconds: u64,
    leases_granted: u64,
    leases_expired: u64,
    compaction_steps: u64,
    compaction_microseconds: u64,
    leader_changes: u64,
    network: NetworkBytes,
}

/// Bytes sent and received.
#[derive(Clone, Copy, Default)]
struct NetworkBytes {
    of_machine: u64,
    of_member: u64,
}

/// In microseconds. `waited` is how long threads that exist now were ready to run, but had no processor.
#[derive(Clone, Copy, Default)]
struct ProcessorTime {
    of_process: u64,
    of_machine: u64,
    waited: u64,
}

impl Readings {
    /// Created when the process starts.
    pub fn begin() -> Self {
        let processor = ProcessorTime { of_machine: process::machine_microseconds(), ..ProcessorTime::default() };
        let network = NetworkBytes { of_machine: process::machine_network_bytes(), of_member: 0 };
        Self(Mutex::new(VecDeque::from([Reading { processor, network, ..Reading::default() }])))
    }

    pub fn add(&self, reading: Reading) {
        let mut readings = self.0.lock();
        if readings.len() == READINGS_MAX {
            readings.pop_front();
        }
        readings.push_back(reading);
    }

    /// How many commits the database had in the time of [`Self::since_oldest`], and their microseconds.
    pub fn commits_since_oldest(&self, metrics: &Metrics) -> (u64, u64) {
        let then = self.0.lock().front().copied().unwrap_or_default();
        let now = &metrics.backend_commit_seconds;
        (now.count().saturating_sub(then.commits), now.sum_millionths().saturating_sub(then.commit_microseconds))
    }

    /// The bytes that the machine and the member have sent and received in the time of [`Self::since_oldest`].
    pub fn network_since_oldest(&self, now: &Reading) -> (u64, u64) {
        let then = self.0.lock().front().copied().unwrap_or_default().network;
        (now.network.of_machine.saturating_sub(then.of_machine), now.network.of_member.saturating_sub(then.of_member))
    }

    /// The last minute, or less after a start.
    pub fn since_oldest(&self, now: &Reading) -> Condition {
        let then = self.0.lock().front().copied().unwrap_or_default();
        let processors = std::thread::available_parallelism().map_or(1, |count| count.get() as u32);
        // Threads that ended take their waiting time with them.
        let since = |total: fn(&Reading) -> u64| total(now).saturating_sub(total(&then));
        Condition {
            milliseconds: u32::try_from(since(|reading| reading.at_milliseconds)).unwrap_or(u32::MAX),
            processor_microseconds: since(|reading| reading.processor.of_process),
            machine_processor_microseconds: since(|reading| reading.processor.of_machine),
            processor_wait_microseconds: since(|reading| reading.processor.waited),
            log_syncs: since(|reading| reading.log_syncs),
            log_sync_microseconds: since(|reading| reading.log_sync_microseconds),
            logins: since(|reading| reading.logins),
            login_microseconds: since(|reading| reading.login_microseconds),
            leases_granted: since(|reading| reading.leases_granted),
            leases_expired: since(|reading| reading.leases_expired),
            compaction_steps: since(|reading| reading.compaction_steps),
            compaction_microseconds: since(|reading| reading.compaction_microseconds),
            leader_changes: since(|reading| reading.leader_changes),
            processors,
            machine_processors: process::machine_processors().max(processors),
            ..Condition::default()
        }
    }
}

impl Reading {
    /// The processor time since an earlier reading, and the memory now.
    pub fn process_use_since(&self, earlier: &Self) -> ProcessUse {
        ProcessUse {
            milliseconds: self.at_milliseconds.saturating_sub(earlier.at_milliseconds),
            processor_microseconds: self.processor.of_process.saturating_sub(earlier.processor.of_process),
            resident_bytes: process::resident_bytes(),
        }
    }

    /// What the counters are, at this time on the member's clock. The pair is the work of the password threads.
    /// etcd's metric of leader changes is of no use here: it also counts each time that the same leader is found again.
    pub fn now(
        at_milliseconds: u64,
        metrics: &Metrics,
        (logins, login_microseconds): (u64, u64),
        leader_changes: u64,
        peer_bytes: u64,
    ) -> Self {
        let client_bytes = metrics.client_received_bytes_total.value() + metrics.client_sent_bytes_total.value();
        Self {
            at_milliseconds,
            processor: ProcessorTime {
                of_process: process::processor_microseconds(),
                of_machine: process::machine_microseconds(),
                waited: process::processor_wait_microseconds(),
            },
            log_syncs: metrics.wal_fsync_seconds.count(),
            log_sync_microseconds: metrics.wal_fsync_seconds.sum_millionths(),
            commits: metrics.backend_commit_seconds.count(),
            commit_microseconds: metrics.backend_commit_seconds.sum_millionths(),
            logins,
            login_microseconds,
            leases_granted: metrics.lease_granted_total.value(),
            leases_expired: metrics.lease_expired_total.value(),
            compaction_steps: metrics.compaction_pause_milliseconds.count(),
            // Millionths of a millisecond.
            compaction_microseconds: metrics.compaction_pause_milliseconds.sum_millionths() / 1000,
            leader_changes,
            network: NetworkBytes {
                of_machine: process::machine_network_bytes(),
                of_member: client_bytes + peer_bytes,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_reading_is_a_minute_old() {
        let readings = Readings::begin();
        let at =
            |seconds: u64| Reading { at_milliseconds: seconds * 1000, log_syncs: seconds * 7, ..Reading::default() };
        let first = readings.since_oldest(&at(3));
        assert_eq!((first.milliseconds, first.log_syncs), (3_000, 21));
        (0..100).for_each(|number| readings.add(at(number * 5)));
        let later = readings.since_oldest(&at(99 * 5));
        assert_eq!((later.milliseconds, later.log_syncs), (60_000, 420));
    }

    #[test]
    fn the_system_tells_the_processor_time() {
        while process::processor_microseconds() == 0 {
            std::hint::black_box((0..100_000).sum::<u64>());
        }
        assert!(process::machine_processors() > 0 && process::machine_microseconds() > 0);
        assert!(std::fs::exists("/proc/self/schedstat").is_ok_and(|exists| exists), "for the waiting time");
    }
}

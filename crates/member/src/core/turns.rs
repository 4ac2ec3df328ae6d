//! Liveness counters for systemd's watchdog. The raft thread and each connection thread count their *turns*, the rounds
//! of their periodic work, so the counter of a thread that hangs stands still.
//!
//! No turn depends on the disk or on other members.

use std::sync::atomic::{AtomicU64, Ordering};

/// A thread that counts the rounds of its periodic work, so that systemd's watchdog notices if the thread hangs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CountedThread {
    /// The raft thread, which counts its ticks: one in each heartbeat interval.
    Raft,
    /// A connection thread, which counts its searches for calls that have timed out: two in a second.
    Connections(usize),
}

impl CountedThread {
    fn at(position: usize) -> Self {
        position.checked_sub(1).map_or(Self::Raft, Self::Connections)
    }

    fn position(self) -> usize {
        match self {
            Self::Raft => 0,
            Self::Connections(index) => index + 1,
        }
    }
}

impl std::fmt::Display for CountedThread {
    /// The name of the thread.
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Raft => formatter.write_str("raft"),
            Self::Connections(index) => write!(formatter, "connections-{index}"),
        }
    }
}

pub struct LivenessCounters(Vec<AtomicU64>);

/// How many rounds of periodic work the raft thread and each connection thread had completed at one moment.
pub struct LivenessSample(Vec<u64>);

impl LivenessCounters {
    pub fn new(connection_threads: usize) -> Self {
        Self((0..=connection_threads).map(|_| AtomicU64::default()).collect())
    }

    pub fn count(&self, thread: CountedThread) {
        self.0[thread.position()].fetch_add(1, Ordering::Relaxed);
    }

    pub fn seen(&self) -> LivenessSample {
        LivenessSample(self.0.iter().map(|count| count.load(Ordering::Relaxed)).collect())
    }

    /// Returns the first thread that has not completed a round of its periodic work since the sample `seen`. If all
    /// threads have, updates `seen` instead.
    pub fn idle_since(&self, seen: &mut LivenessSample) -> Option<CountedThread> {
        let now = self.seen();
        let idle = now.0.iter().zip(&seen.0).position(|(now, before)| now == before);
        if idle.is_none() {
            *seen = now;
        }
        idle.map(CountedThread::at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_without_a_turn_is_named() {
        let turns = LivenessCounters::new(2);
        let mut seen = turns.seen();
        assert_eq!(turns.idle_since(&mut seen), Some(CountedThread::Raft));
        turns.count(CountedThread::Raft);
        turns.count(CountedThread::Connections(0));
        let idle = turns.idle_since(&mut seen).expect("one thread is idle");
        assert_eq!((idle, idle.to_string().as_str()), (CountedThread::Connections(1), "connections-1"));
        turns.count(CountedThread::Connections(1));
        assert_eq!(turns.idle_since(&mut seen), None);
        assert_eq!(turns.idle_since(&mut seen), Some(CountedThread::Raft));
    }
}

//! The member's locks. A thread that needs several takes them in the order of [`Rank`], so that no deadlock is
//! possible. Debug builds check the order at every lock, and measure how long each lock is held.

use std::ops::{Deref, DerefMut};

use parking_lot::{Mutex, MutexGuard};

/// The order in which locks are taken. Raft's comes last: its holder never waits for the disk or the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    Log,
    /// Held while the backend commits, and while the database is replaced.
    Commits,
    /// Held by the thread that applies entries.
    Applying,
    Machine,
    Raft,
}

/// A mutex with its rank.
pub struct Ranked<T> {
    mutex: Mutex<T>,
    #[cfg(debug_assertions)]
    checks: checks::Checks,
}

pub struct RankedGuard<'a, T> {
    guard: MutexGuard<'a, T>,
    #[cfg(debug_assertions)]
    _held: checks::HoldGuard<'a>,
}

impl<T> Ranked<T> {
    #[cfg_attr(not(debug_assertions), expect(unused_variables, reason = "only debug builds check the order"))]
    pub fn new(rank: Rank, value: T) -> Self {
        Self {
            mutex: Mutex::new(value),
            #[cfg(debug_assertions)]
            checks: checks::Checks::new(rank),
        }
    }

    pub fn lock(&self) -> RankedGuard<'_, T> {
        #[cfg(debug_assertions)]
        self.checks.check_order();
        self.guard(self.mutex.lock())
    }

    /// Locks without waiting, so the order does not matter.
    pub fn try_lock(&self) -> Option<RankedGuard<'_, T>> {
        self.mutex.try_lock().map(|guard| self.guard(guard))
    }

    /// Takes the lock. If `may_wait` is false and another thread holds the lock, returns `None` instead of waiting.
    pub fn lock_if(&self, may_wait: bool) -> Option<RankedGuard<'_, T>> {
        if may_wait { Some(self.lock()) } else { self.try_lock() }
    }

    fn guard<'a>(&'a self, guard: MutexGuard<'a, T>) -> RankedGuard<'a, T> {
        RankedGuard {
            guard,
            #[cfg(debug_assertions)]
            _held: self.checks.hold(),
        }
    }

    /// The most processor time that any thread has spent while holding the lock.
    #[cfg(debug_assertions)]
    pub fn held_longest(&self) -> std::time::Duration {
        self.checks.held_longest()
    }
}

impl<T> Deref for RankedGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> DerefMut for RankedGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.guard
    }
}

#[cfg(debug_assertions)]
mod checks {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use rustix::time::{ClockId, clock_gettime};

    use super::Rank;

    thread_local! {
        /// One bit for each rank that this thread holds.
        static HELD: Cell<u8> = const { Cell::new(0) };
    }

    pub struct Checks {
        rank: Rank,
        held_longest_nanoseconds: AtomicU64,
    }

    impl Checks {
        pub fn new(rank: Rank) -> Self {
            Self { rank, held_longest_nanoseconds: AtomicU64::new(0) }
        }

        pub fn check_order(&self) {
            let held = HELD.get();
            let is_last = held >> (self.rank as u8) == 0;
            assert!(is_last, "lock {:?} is taken while this thread holds one that comes after it: {held:b}", self.rank);
        }

        pub fn hold(&self) -> HoldGuard<'_> {
            HELD.set(HELD.get() | 1 << self.rank as u8);
            HoldGuard { checks: self, since: processor_time() }
        }

        pub fn held_longest(&self) -> Duration {
            Duration::from_nanos(self.held_longest_nanoseconds.load(Ordering::Relaxed))
        }
    }

    /// Records that the lock is held, until the guard is dropped.
    pub struct HoldGuard<'a> {
        checks: &'a Checks,
        since: Duration,
    }

    impl Drop for HoldGuard<'_> {
        fn drop(&mut self) {
            HELD.set(HELD.get() & !(1 << self.checks.rank as u8));
            let held = processor_time().saturating_sub(self.since);
            let nanoseconds = u64::try_from(held.as_nanos()).unwrap_or(u64::MAX);
            self.checks.held_longest_nanoseconds.fetch_max(nanoseconds, Ordering::Relaxed);
        }
    }

    /// Processor time of this thread. Time in which it does not run is not counted.
    fn processor_time() -> Duration {
        clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_are_taken_in_their_order() {
        let log = Ranked::new(Rank::Log, ());
        let raft = Ranked::new(Rank::Raft, ());
        drop((log.lock(), raft.lock()));
        drop((raft.lock(), log.try_lock().expect("the lock is free")));
        let backwards = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let _raft = raft.lock();
            drop(log.lock());
        }));
        assert!(backwards.is_err(), "no other lock may be taken while raft's is held");
        // The record of held locks is cleared when the guard is dropped.
        drop(log.lock());
    }
}

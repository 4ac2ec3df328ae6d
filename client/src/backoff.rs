//! Exponential backoff with jitter, so that clients do not retry in step. It decides how long to wait, not whether to
//! retry.

use std::time::Duration;

/// The pauses between attempts.
#[derive(Clone, Debug)]
pub struct Backoff {
    base: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub fn new(base: Duration, max: Duration) -> Self {
        Self { base, max, next: base }
    }

    /// How long to wait before the next attempt.
    pub fn pause(&mut self) -> Duration {
        let pause = self.next;
        self.next = (self.next * 2).min(self.max);
        jittered_by(pause, 0.1)
    }

    /// Returns to the shortest pause, after a success.
    pub fn reset(&mut self) {
        self.next = self.base;
    }

    /// Returns to the shortest pause if a connection or stream has lasted longer than the longest pause. If connections
    /// end soon after they are accepted, the pauses keep growing.
    pub fn reset_if_lasted(&mut self, lasted: Duration) {
        if lasted > self.max {
            self.reset();
        }
    }
}

/// Lengthens or shortens a pause by a random share of at most `jitter`.
pub fn jittered_by(pause: Duration, jitter: f64) -> Duration {
    let share = f64::from(u32::try_from(random() >> 32).unwrap_or(0)) / f64::from(u32::MAX);
    pause.mul_f64(1.0 - jitter + 2.0 * jitter * share)
}

/// A random number, good enough for jitter; the standard library seeds it differently each time.
#[cfg(not(test))]
pub fn random() -> u64 {
    use std::hash::{BuildHasher, Hasher, RandomState};
    RandomState::new().build_hasher().finish()
}

#[cfg(test)]
thread_local! {
    /// The generator behind `random` in tests. Simulations seed it, so that their runs are repeatable.
    pub static RANDOM: std::cell::RefCell<kvorum_base::random::Random> = kvorum_base::random::Random::new(0).into();
}

#[cfg(test)]
pub fn random() -> u64 {
    RANDOM.with_borrow_mut(kvorum_base::random::Random::number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_maximum() {
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(40));
        for expected in [10.0, 20.0, 40.0, 40.0] {
            let pause = backoff.pause().as_secs_f64() * 1000.0;
            assert!((expected * 0.9..=expected * 1.1).contains(&pause), "{pause} for {expected}");
        }
        backoff.reset();
        assert!(backoff.pause() <= Duration::from_millis(11));
    }
}

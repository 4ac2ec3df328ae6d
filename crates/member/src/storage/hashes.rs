//! Limits the hashes of the whole database that clients or other members request.
//!
//! Each hash reads all data. So only a few run at once, a few more may wait, and a hash is aborted when its caller has
//! given up. This member's own corruption checks are not limited here.

use std::sync::Arc;

use kvorum_api::EtcdError;
use kvorum_store::ReadError;
use tokio::sync::Semaphore;

use crate::limits::{HASHES_AT_ONCE_MAX, HASHES_WAITING_MAX};

/// Limits concurrent hashes, for one connection thread or for the peer ports.
pub struct HashLimiter {
    /// One permit for each running hash.
    turns: Arc<Semaphore>,
    /// One permit for each running or waiting hash.
    places: Semaphore,
}

impl Default for HashLimiter {
    fn default() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(HASHES_AT_ONCE_MAX)),
            places: Semaphore::new(HASHES_AT_ONCE_MAX + HASHES_WAITING_MAX),
        }
    }
}

impl HashLimiter {
    /// Runs `hash` on the runtime's thread pool, once few enough other hashes are running. `hash` gets a function that
    /// tells whether the caller still waits for the result, and should call that function from time to time.
    ///
    /// # Errors
    /// `RequestTooManyRequests` if too many hashes already wait.
    pub async fn run<T: Send + 'static>(
        &self,
        hash: impl FnOnce(&dyn Fn() -> bool) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<Result<T, ReadError>, EtcdError> {
        let _place = self.places.try_acquire().map_err(|_| EtcdError::RequestTooManyRequests)?;
        let turn = Arc::clone(&self.turns).acquire_owned().await.expect("the semaphore is never closed");

        // `caller` is dropped with this future, which tells the hash that nobody waits for it.
        let caller = Arc::new(());
        let waiting = Arc::downgrade(&caller);
        let hashed = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            hash(&|| waiting.strong_count() > 0)
        });
        let hashed = hashed.await;
        drop(caller);

        // Pass a panic on to the caller. Any other error means that the runtime has shut down.
        hashed.map_err(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => EtcdError::Stopped,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::task::{Context, Waker};

    use super::*;

    /// Abandoned hashes once kept running one after the other, and blocked all other reads.
    #[tokio::test]
    async fn a_hash_that_nobody_waits_for_stops_and_others_have_their_turn() {
        let limiter = HashLimiter::default();
        let mut context = Context::from_waker(Waker::noop());
        let (stopped, stops) = mpsc::channel();
        let mut running = Vec::new();
        for _ in 0..HASHES_AT_ONCE_MAX + HASHES_WAITING_MAX {
            let stopped = stopped.clone();
            let mut hash = Box::pin(limiter.run(move |is_wanted| {
                while is_wanted() {
                    std::thread::yield_now();
                }
                stopped.send(()).expect("the receiver exists");
                Ok(())
            }));
            assert!(hash.as_mut().poll(&mut context).is_pending());
            running.push(hash);
        }
        let refused = limiter.run(|_| Ok(())).await.expect_err("too many wait");
        assert_eq!(refused, EtcdError::RequestTooManyRequests);
        // Those that still wait are dropped without having started.
        running.truncate(HASHES_AT_ONCE_MAX);
        assert!(stops.try_recv().is_err());
        drop(running);
        assert!(matches!(limiter.run(|_| Ok(7)).await, Ok(Ok(7))));
        for _ in 0..HASHES_AT_ONCE_MAX {
            stops.recv().expect("the hash stops");
        }
        assert!(stops.try_recv().is_err());
    }
}

//! Hashes passwords on a few separate threads with a short queue, so that connection threads never do it. When the
//! queue is full, requests are refused: a flood of logins delays only logins. Token signatures have their own pool, so
//! that callers who already have a token do not wait behind logins.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use kvorum_api::EtcdError;
use kvorum_base::instruments::Counter;
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::limits::{PASSWORD_QUEUE_MAX, PASSWORD_THREADS_PER_CORE_DIVISOR, SIGNATURE_QUEUE_MAX};

/// bcrypt ignores all further bytes of a password; Go's implementation refuses to hash longer ones.
pub const PASSWORD_BYTES_MAX: usize = 72;

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    closed: bool,
}

#[derive(Default)]
struct PoolState {
    queue: Mutex<Queue>,
    filled: Condvar,
    finished: Counter,
    busy_microseconds: Counter,
}

/// The kind of work that a pool does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolPurpose {
    /// Each takes about 50 ms at etcd's default cost.
    Passwords,
    /// Each takes a fraction of a millisecond, and requests wait for it.
    Signatures,
}

/// A pool of threads. They start with the first job and end when the pool is dropped.
pub struct Pool {
    purpose: PoolPurpose,
    shared: Arc<PoolState>,
    started: OnceLock<()>,
    threads: usize,
}

impl Pool {
    pub fn new(purpose: PoolPurpose, cores: usize) -> Self {
        let threads = match purpose {
            PoolPurpose::Passwords => (cores / PASSWORD_THREADS_PER_CORE_DIVISOR).max(1),
            PoolPurpose::Signatures => 1,
        };
        Self { purpose, shared: Arc::default(), started: OnceLock::new(), threads }
    }

    fn queue_max(&self) -> usize {
        match self.purpose {
            PoolPurpose::Passwords => PASSWORD_QUEUE_MAX,
            PoolPurpose::Signatures => SIGNATURE_QUEUE_MAX,
        }
    }

    /// Runs `work` on a thread of the pool.
    ///
    /// # Errors
    /// `RequestTooManyRequests` if the queue is full, `Stopped` if the member is stopping.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, EtcdError> {
        self.started.get_or_init(|| self.start());
        let (sender, receiver) = oneshot::channel();
        {
            let mut queue = self.shared.queue.lock();
            if queue.jobs.len() >= self.queue_max() {
                return Err(EtcdError::RequestTooManyRequests);
            }
            queue.jobs.push_back(Box::new(move || {
                // Skip the work if the caller has given up.
                if !sender.is_closed() {
                    drop(sender.send(work()));
                }
            }));
        }
        self.shared.filled.notify_one();
        receiver.await.map_err(|_| EtcdError::Stopped)
    }

    /// How many jobs are finished, and how many microseconds they took together.
    pub fn work_done(&self) -> (u64, u64) {
        (self.shared.finished.value(), self.shared.busy_microseconds.value())
    }

    fn start(&self) {
        let name = match self.purpose {
            PoolPurpose::Passwords => "passwords",
            PoolPurpose::Signatures => "signatures",
        };
        for _ in 0..self.threads {
            let shared = Arc::clone(&self.shared);
            let begun = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
                work(&shared);
            });
            if let Err(error) = begun {
                tracing::error!(error = %error, "cannot start a thread that checks {name}");
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        let mut queue = self.shared.queue.lock();
        queue.closed = true;
        queue.jobs.clear();
        drop(queue);
        self.shared.filled.notify_all();
    }
}

fn work(shared: &PoolState) {
    loop {
        let mut queue = shared.queue.lock();
        let job = loop {
            if queue.closed {
                return;
            }
            match queue.jobs.pop_front() {
                Some(job) => break job,
                None => shared.filled.wait(&mut queue),
            }
        };
        drop(queue);
        let began = Instant::now();
        job();
        shared.finished.increment();
        shared.busy_microseconds.add(u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
}

/// Why a password has no hash. The text is that of etcd's answer.
#[derive(Debug, thiserror::Error)]
pub enum HashError {
    #[error("bcrypt: password length exceeds {PASSWORD_BYTES_MAX} bytes")]
    TooLong,
    #[error("bcrypt: {0}")]
    Failed(bcrypt::BcryptError),
}

/// Hashes a password for storage, in Go's notation.
pub fn hash(password: &str, cost: u32) -> Result<String, HashError> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(HashError::TooLong);
    }
    let salt: [u8; 16] = super::random();
    let parts = bcrypt::hash_with_salt(password, cost, salt).map_err(HashError::Failed)?;
    Ok(parts.format_for_version(bcrypt::Version::TwoA))
}

/// Whether the password matches the hash. An invalid hash matches no password.
pub fn is_password(password: &str, hash: &[u8]) -> bool {
    str::from_utf8(hash).is_ok_and(|hash| bcrypt::verify(password, hash).unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    const QUICK: u32 = 4;

    #[test]
    fn hashes_are_compatible_with_go() {
        let hashed = hash("secret", QUICK).expect("a hash");
        assert!(hashed.starts_with("$2a$04$") && hashed.len() == 60, "{hashed}");
        assert!(is_password("secret", hashed.as_bytes()) && !is_password("Secret", hashed.as_bytes()));
        assert_ne!(hashed, hash("secret", QUICK).expect("another"));
        // A test vector from Go's golang.org/x/crypto/bcrypt.
        let known = b"$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
        assert!(is_password("allmine", known));
        assert!(!is_password("secret", b"") && !is_password("secret", b"$2a$04$short") && !is_password("s", b"\xff"));
        for odd in ["", "a\0b", "\u{e9}"] {
            let hashed = hash(odd, QUICK).expect("a hash");
            assert!(is_password(odd, hashed.as_bytes()) && !is_password("other", hashed.as_bytes()), "{odd:?}");
        }
        let longest = "x".repeat(PASSWORD_BYTES_MAX);
        assert!(hash(&longest, QUICK).is_ok());
        assert_eq!(
            hash(&(longest + "x"), QUICK).map_err(|error| error.to_string()),
            Err("bcrypt: password length exceeds 72 bytes".to_owned())
        );
    }

    #[tokio::test]
    async fn jobs_beyond_the_queue_limit_are_refused_and_the_others_run() {
        assert_eq!([1, 3, 4].map(|cores| Pool::new(PoolPurpose::Passwords, cores).threads), [1, 1, 2]);
        fill_queue(Pool::new(PoolPurpose::Passwords, 1), 64).await;
        fill_queue(Pool::new(PoolPurpose::Signatures, 1), 1024).await;
    }

    async fn fill_queue(pool: Pool, limit: usize) {
        let (open, gate) = std::sync::mpsc::channel::<()>();
        let held = pool.run(move || gate.recv().is_ok());
        let mut held = std::pin::pin!(held);
        let mut context = Context::from_waker(Waker::noop());
        assert!(held.as_mut().poll(&mut context).is_pending());
        while !pool.shared.queue.lock().jobs.is_empty() {
            tokio::task::yield_now().await;
        }
        let mut waiting: Vec<_> = (0..limit).map(|number| Box::pin(pool.run(move || number))).collect();
        for one in &mut waiting {
            assert!(one.as_mut().poll(&mut context).is_pending());
        }
        assert_eq!(pool.run(|| 0).await, Err(EtcdError::RequestTooManyRequests));
        open.send(()).expect("a job waits for the gate");
        assert_eq!(held.await, Ok(true));
        for (number, one) in waiting.into_iter().enumerate() {
            assert_eq!(one.await, Ok(number));
        }
    }
}

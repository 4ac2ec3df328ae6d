//! Hashes passwords on a few separate threads, so that connection threads never do it. Callers take turns, so a flood
//! of logins delays mostly itself. Token signatures have their own pool, so that callers who already have a token do
//! not wait behind logins.
//!
//! The queue has no limit of its own: a job exists as long as its call, whose memory the server counts.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use kvorum_api::EtcdError;
use kvorum_base::fair_queue::{Choice, FairQueue};
use kvorum_base::instruments::Counter;
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::limits::PASSWORD_THREADS_PER_CORE_DIVISOR;

/// bcrypt ignores all further bytes of a password; Go's implementation refuses to hash longer ones.
pub const PASSWORD_BYTES_MAX: usize = 72;

/// Its caller owns a job, so the job is gone when the caller gives up.
type Job = Mutex<Option<Box<dyn FnOnce() + Send>>>;

#[derive(Default)]
struct WaitingJobs {
    /// By address and user.
    jobs: FairQueue<(Option<IpAddr>, String), Weak<Job>>,
    /// Whether a caller has given up waiting since the last job began.
    has_lost_caller: bool,
    /// How many of `jobs` may belong to callers that have given up.
    abandoned: usize,
    closed: bool,
}

impl WaitingJobs {
    /// Once callers give up, the oldest of the others are about to do so too, and the work for them would be in vain.
    /// So the newest job goes first then.
    fn take(&mut self) -> Option<Arc<Job>> {
        let is_overloaded = std::mem::take(&mut self.has_lost_caller);
        let next = || if is_overloaded { self.jobs.take_last() } else { self.jobs.take(|_| Choice::Take) };
        std::iter::from_fn(next).find_map(|job| job.upgrade())
    }
}

/// Tells the pool if it is dropped before its job has begun.
struct QueuedJob<'a> {
    job: Arc<Job>,
    pool: &'a PoolState,
}

impl Drop for QueuedJob<'_> {
    fn drop(&mut self) {
        if self.job.lock().take().is_none() {
            return;
        }
        let mut queue = self.pool.queue.lock();
        queue.has_lost_caller = true;
        queue.abandoned += 1;
        if queue.abandoned > queue.jobs.len() / 2 {
            queue.jobs.retain(|job| job.strong_count() > 0);
            queue.abandoned = 0;
        }
    }
}

#[derive(Default)]
struct PoolState {
    queue: Mutex<WaitingJobs>,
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

    /// Runs `work` on a thread of the pool. All such work shares one turn.
    ///
    /// # Errors
    /// `Stopped` if the member is stopping.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, EtcdError> {
        self.run_for(None, "", work).await
    }

    /// Like [`Self::run`], in the turn of an existing user at this address.
    pub async fn run_for<T: Send + 'static>(
        &self,
        client: Option<SocketAddr>,
        user: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, EtcdError> {
        self.started.get_or_init(|| self.start());
        let (sender, receiver) = oneshot::channel();
        let job: Job = Mutex::new(Some(Box::new(move || drop(sender.send(work())))));
        let queued = QueuedJob { job: Arc::new(job), pool: &self.shared };

        let (address, port) = client.map(|client| (client.ip(), usize::from(client.port()))).unzip();
        self.shared.queue.lock().jobs.push((address, user.to_owned()), port.unwrap_or(0), Arc::downgrade(&queued.job));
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
        self.shared.queue.lock().closed = true;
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
            match queue.take() {
                Some(job) => break job,
                None => shared.filled.wait(&mut queue),
            }
        };
        drop(queue);
        let Some(work) = job.lock().take() else { continue };
        let began = Instant::now();
        work();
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

    /// Queues a job for each user behind a running one, lets the first `leaving` callers give up, and returns the order
    /// in which the others run.
    async fn order_of(users: &[&'static str], leaving: usize) -> Vec<usize> {
        let pool = Pool::new(PoolPurpose::Passwords, 1);
        let (open, gate) = std::sync::mpsc::channel::<()>();
        let mut held = std::pin::pin!(pool.run(move || gate.recv().is_ok()));
        let mut context = Context::from_waker(Waker::noop());
        assert!(held.as_mut().poll(&mut context).is_pending());
        while !pool.shared.queue.lock().jobs.is_empty() {
            tokio::task::yield_now().await;
        }

        let (ran, order) = std::sync::mpsc::channel();
        let mut waiting = Vec::new();
        for (number, user) in users.iter().enumerate() {
            let ran = ran.clone();
            waiting.push(Box::pin(pool.run_for(None, user, move || ran.send(number).is_ok())));
            assert!(waiting[number].as_mut().poll(&mut context).is_pending());
        }
        waiting.drain(..leaving);
        assert!(pool.shared.queue.lock().jobs.len() <= 2 * waiting.len() + 2);

        open.send(()).expect("a job waits for the gate");
        for one in waiting {
            assert_eq!(one.await, Ok(true));
        }
        order.try_iter().collect()
    }

    #[tokio::test]
    async fn a_flood_is_served_whole_and_delays_another_user_by_one_job() {
        assert_eq!([1, 3, 4].map(|cores| Pool::new(PoolPurpose::Passwords, cores).threads), [1, 1, 2]);
        let order = order_of(&[&["flood"; 2000][..], &["quiet"]].concat(), 0).await;
        assert_eq!((order.len(), &order[..3]), (2001, &[0, 2000, 1][..]));
    }

    #[tokio::test]
    async fn the_newest_job_goes_first_when_callers_give_up() {
        assert_eq!(order_of(&["flood"; 100], 97).await, [99, 97, 98]);
    }
}

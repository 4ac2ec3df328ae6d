//! Threads that help to build the index, at a start and when a database is received.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};

use kvorum_store::{Job, Workers};
use parking_lot::Mutex;

/// More would wait for the one that reads the file.
const THREADS_MAX: usize = 7;

/// A thread takes tens of megabytes from the allocator, so one is added only after this many jobs: 128 MiB of
/// revisions that are in memory together.
const JOBS_PER_THREAD: usize = 512;

/// With the caller's, there is at most one thread for each core. They end after this is dropped.
pub struct IndexWorkers {
    threads_max: usize,
    threads: usize,
    jobs: usize,
    sender: SyncSender<Job>,
    receiver: Arc<Mutex<Receiver<Job>>>,
}

impl IndexWorkers {
    pub fn on_spare_cores() -> Self {
        Self::at_most(std::thread::available_parallelism().map_or(0, |cores| cores.get() - 1).min(THREADS_MAX))
    }

    fn at_most(threads_max: usize) -> Self {
        let (sender, receiver) = mpsc::sync_channel(2 * threads_max);
        Self { threads_max, threads: 0, jobs: 0, sender, receiver: Arc::new(Mutex::new(receiver)) }
    }

    fn add_thread(&mut self) {
        let receiver = Arc::clone(&self.receiver);
        let spawned = std::thread::Builder::new().name("index".to_owned()).spawn(move || work(&receiver));
        // Without it, the work only takes longer.
        self.threads += usize::from(spawned.is_ok());
    }
}

impl Workers for IndexWorkers {
    /// The caller does the job if the others are busy, or if there are none.
    fn start(&mut self, job: Job) {
        self.jobs += 1;
        if self.jobs.is_multiple_of(JOBS_PER_THREAD) && self.threads < self.threads_max {
            self.add_thread();
        }
        if self.threads == 0 {
            job();
        } else if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) = self.sender.try_send(job) {
            job();
        }
    }

    fn begin_round(&mut self) {
        self.jobs = 0;
    }
}

fn work(jobs: &Mutex<Receiver<Job>>) {
    let next = || jobs.lock().recv().ok();
    while let Some(job) = next() {
        job();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of the jobs the caller does while all other threads stall in their first. The rest must be done
    /// afterwards.
    fn done_by_caller(threads_max: usize, jobs: usize) -> usize {
        let caller = std::thread::current().id();
        let gate = Arc::new(Mutex::new(()));
        let closed = gate.lock();
        let (done, finished) = mpsc::channel();
        let mut workers = IndexWorkers::at_most(threads_max);
        for _ in 0..jobs {
            let gate = Arc::clone(&gate);
            let done = done.clone();
            workers.start(Box::new(move || {
                if std::thread::current().id() != caller {
                    drop(gate.lock());
                }
                done.send(()).expect("the test waits");
            }));
        }
        let by_caller = finished.try_iter().count();
        drop((workers, closed, done));
        assert_eq!(by_caller + finished.iter().count(), jobs);
        by_caller
    }

    #[test]
    fn a_small_store_or_a_single_core_gets_no_thread() {
        assert_eq!(done_by_caller(THREADS_MAX, JOBS_PER_THREAD - 1), JOBS_PER_THREAD - 1);
        assert_eq!(done_by_caller(0, 3 * JOBS_PER_THREAD), 3 * JOBS_PER_THREAD);
    }

    #[test]
    fn few_jobs_wait_for_stalled_threads() {
        let jobs = 9 * JOBS_PER_THREAD;
        let waiting = jobs - done_by_caller(3, jobs);
        assert!((6..=9).contains(&waiting), "{waiting}");
    }
}

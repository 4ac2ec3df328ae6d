//! Threads that help to build the index, at a start and when a database is received.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};

use kvorum_store::{Job, Workers};
use parking_lot::Mutex;

/// More would wait for the one that reads the file.
const THREADS_MAX: usize = 7;

/// With the caller's, there is a thread for each core. They begin with the first job, and end after this is dropped.
#[derive(Default)]
pub(crate) struct IndexWorkers(Option<SyncSender<Job>>);

impl Workers for IndexWorkers {
    /// The caller does the job if the others are busy, or if there are none.
    fn start(&mut self, job: Job) {
        if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) =
            self.0.get_or_insert_with(spawn).try_send(job)
        {
            job();
        }
    }
}

fn spawn() -> SyncSender<Job> {
    let threads = std::thread::available_parallelism().map_or(0, |cores| cores.get() - 1).min(THREADS_MAX);
    let (sender, receiver) = mpsc::sync_channel(2 * threads);
    let receiver = Arc::new(Mutex::new(receiver));
    for _ in 0..threads {
        let receiver = Arc::clone(&receiver);
        // Without the thread, the work only takes longer.
        drop(std::thread::Builder::new().name("index".to_owned()).spawn(move || work(&receiver)));
    }
    sender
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

    #[test]
    fn the_caller_does_the_jobs_that_stalled_threads_cannot_take() {
        let caller = std::thread::current().id();
        let gate = Arc::new(Mutex::new(()));
        let closed = gate.lock();
        let (done, finished) = mpsc::channel();
        let mut workers = IndexWorkers::default();
        for _ in 0..100 {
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
        assert!(by_caller >= 100 - 3 * THREADS_MAX, "{by_caller}");
        drop((workers, closed, done));
        assert_eq!(by_caller + finished.iter().count(), 100);
    }
}

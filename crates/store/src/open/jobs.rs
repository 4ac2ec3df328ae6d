//! Jobs for building the index, which the caller may spread over threads. The store itself starts no thread, and no
//! result depends on the order in which the jobs run.

use std::sync::mpsc::{self, Receiver, Sender};

pub type Job = Box<dyn FnOnce() + Send>;

/// Runs the jobs that build the index, for example on a thread pool.
pub trait Workers {
    /// Runs `job` now or soon, on any thread. Queued jobs hold memory, so an implementation must queue only a few.
    fn start(&mut self, job: Job);

    /// Tells that all jobs so far are done, and that most of their memory is free again.
    fn begin_round(&mut self) {}
}

/// Runs each job immediately, on the thread that starts it.
pub struct CallingThread;

impl Workers for CallingThread {
    fn start(&mut self, job: Job) {
        job();
    }
}

/// Collects the results of started jobs.
pub(super) struct Jobs<T> {
    count: usize,
    sender: Sender<(usize, T)>,
    receiver: Receiver<(usize, T)>,
}

impl<T: Send + 'static> Jobs<T> {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::channel();
        Self { count: 0, sender, receiver }
    }

    pub(super) fn start(&mut self, workers: &mut dyn Workers, job: impl FnOnce() -> T + Send + 'static) {
        let number = self.count;
        let sender = self.sender.clone();
        self.count += 1;
        // Sending fails if the receiver was dropped because reading the database failed. The result is not needed then.
        workers.start(Box::new(move || drop(sender.send((number, job())))));
    }

    /// Waits for all jobs, and returns their results in the order in which the jobs were started.
    pub(super) fn finish(self) -> Vec<T> {
        drop(self.sender);
        let mut results: Vec<(usize, T)> = self.receiver.into_iter().collect();
        assert_eq!(results.len(), self.count, "a job has panicked");
        results.sort_unstable_by_key(|(number, _)| *number);
        results.into_iter().map(|(_, result)| result).collect()
    }
}

/// Runs all jobs and returns their results in order. The calling thread runs the last job itself, instead of only
/// waiting.
pub(super) fn run_all<T: Send + 'static>(
    workers: &mut dyn Workers,
    jobs: impl Iterator<Item = impl FnOnce() -> T + Send + 'static>,
) -> Vec<T> {
    let mut started = Jobs::new();
    let mut jobs = jobs.peekable();
    while let Some(job) = jobs.next() {
        match jobs.peek() {
            Some(_) => started.start(workers, job),
            None => started.start(&mut CallingThread, job),
        }
    }
    started.finish()
}

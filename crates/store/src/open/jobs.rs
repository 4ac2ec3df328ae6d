//! Work that the caller may spread over threads. The store starts none, and no result depends on the order of the jobs.

use std::sync::mpsc::{self, Receiver, Sender};

pub type Job = Box<dyn FnOnce() + Send>;

/// Whoever does the jobs.
pub trait Workers {
    /// Does the job now or soon, on any thread. Waiting jobs hold memory, so only a few may wait.
    fn start(&mut self, job: Job);
}

/// Does each job at once.
pub struct CallingThread;

impl Workers for CallingThread {
    fn start(&mut self, job: Job) {
        job();
    }
}

/// Jobs that have been started, each with a result.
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
        // Nobody wants the result if reading the database has failed meanwhile.
        workers.start(Box::new(move || drop(sender.send((number, job())))));
    }

    /// Waits for all results, and returns them in the order of the starts.
    pub(super) fn finish(self) -> Vec<T> {
        drop(self.sender);
        let mut results: Vec<(usize, T)> = self.receiver.into_iter().collect();
        assert_eq!(results.len(), self.count, "a job has panicked");
        results.sort_unstable_by_key(|(number, _)| *number);
        results.into_iter().map(|(_, result)| result).collect()
    }
}

/// Does the jobs, and returns their results in order. The caller does the last, instead of waiting for it.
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

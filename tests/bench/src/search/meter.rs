//! Takes the CPU time and the peak of anonymous memory that an action causes in a server.

use std::iter::Sum;
use std::ops::AddAssign;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kvorum_testkit::usage;

use super::ACTION_TIME_MAX;
use crate::server::Server;
use crate::trial::run_task;

/// The kernel keeps no peak of anonymous memory alone, so that is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);

/// A server has finished once it has used less than a tenth of a core for this long.
const QUIET_TIME: Duration = Duration::from_millis(10);

/// What an action has asked of the server.
#[derive(Clone, Copy, Debug, Default)]
pub struct Work {
    pub calls: u64,
    /// The keys that the calls must change or compare, whatever their replies have.
    pub keys: u64,
    pub reply_bytes: u64,
}

impl Work {
    /// A call whose client has not waited for the reply. It justifies no work.
    pub fn of_lost_call() -> Self {
        Self { calls: 1, ..Self::default() }
    }
}

impl AddAssign for Work {
    fn add_assign(&mut self, other: Self) {
        self.calls += other.calls;
        self.keys += other.keys;
        self.reply_bytes += other.reply_bytes;
    }
}

impl Sum for Work {
    fn sum<All: Iterator<Item = Self>>(all: All) -> Self {
        let mut sum = Self::default();
        all.for_each(|work| sum += work);
        sum
    }
}

#[derive(Clone, Debug, Default)]
pub struct Cost {
    pub work: Work,
    /// Why the action has failed.
    pub error: Option<String>,
    pub cpu: Duration,
    /// Anonymous memory before the action.
    pub memory_before: u64,
    pub memory_peak: u64,
}

impl Cost {
    /// In seconds.
    pub fn cpu_per_call(&self) -> f64 {
        self.cpu.as_secs_f64() / self.work.calls as f64
    }
}

pub struct Meter {
    pid: u32,
    cpu_before: Duration,
    memory_before: u64,
    /// Dropping this ends the sampling.
    running: mpsc::Sender<()>,
    sampler: JoinHandle<u64>,
}

impl Meter {
    pub fn start(pid: u32) -> Result<Self, String> {
        let memory_before = usage::memory(pid)?.anonymous_bytes;
        let (running, ended) = mpsc::channel();
        let sampler = std::thread::spawn(move || {
            let mut peak = 0;
            while ended.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                peak = peak.max(usage::memory(pid).map_or(0, |memory| memory.anonymous_bytes));
            }
            peak
        });
        Ok(Self { pid, cpu_before: usage::cpu_time(pid)?, memory_before, running, sampler })
    }

    /// Counts the CPU time from now on. The peak of memory stays.
    pub fn forget_cpu_time(&mut self) -> Result<(), String> {
        self.cpu_before = usage::cpu_time(self.pid)?;
        Ok(())
    }

    /// Waits until the server is quiet, since it may go on working for a client that has left.
    pub async fn finish(self, work: Result<Work, String>) -> Result<Cost, String> {
        let began = Instant::now();
        let mut cpu = usage::cpu_time(self.pid)?;
        while began.elapsed() < ACTION_TIME_MAX {
            tokio::time::sleep(QUIET_TIME).await;
            let earlier = std::mem::replace(&mut cpu, usage::cpu_time(self.pid)?);
            if cpu.saturating_sub(earlier) < QUIET_TIME / 10 {
                break;
            }
        }
        self.into_cost(work, cpu)
    }

    fn into_cost(self, work: Result<Work, String>, cpu_after: Duration) -> Result<Cost, String> {
        drop(self.running);
        let peak = self.sampler.join().map_err(|_| "the sampler panicked".to_owned())?;
        Ok(Cost {
            error: work.clone().err(),
            work: work.unwrap_or_else(|_| Work::of_lost_call()),
            cpu: cpu_after.saturating_sub(self.cpu_before),
            memory_before: self.memory_before,
            memory_peak: peak.max(self.memory_before),
        })
    }
}

/// Kills the server, and starts it again. `memory_before` is that of the running server. The cost includes
/// what the server does after it has begun to answer, such as loading values.
pub fn restart(server: &mut Server) -> Result<Cost, String> {
    let memory_before = usage::memory(server.pid())?.anonymous_bytes;
    server.kill();
    server.member.launch()?;
    usage::wait_for_own_memory(server.pid());

    let meter = Meter { cpu_before: Duration::ZERO, ..Meter::start(server.pid())? };
    let ready = server.member.wait_until_ready(6 * ACTION_TIME_MAX);
    let cost = run_task(move || meter.finish(ready.map(|_| Work::of_lost_call())))?;
    Ok(Cost { memory_before, ..cost })
}

//! Work whose time grows with the store: how far it has come and how long the rest will take, for the log and the
//! diagnosis.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use kvorum_api::kvorumpb::Progress;
pub use kvorum_api::kvorumpb::TaskKind;
use kvorum_base::units::time;
use parking_lot::Mutex;

use crate::limits::EXAMINED_MEMBERS_MAX;

/// A task is long, and is logged, after this time; and again each time it has passed.
const LONG_TASK_TIME: Duration = Duration::from_secs(10);

/// The tasks of a member that are running.
#[derive(Default)]
pub struct Tasks(Mutex<Vec<Weak<Mutex<Measure>>>>);

/// A task runs until this is dropped.
pub struct Task(Arc<Mutex<Measure>>);

impl Tasks {
    pub fn begin(&self, kind: TaskKind) -> Task {
        let measure = Arc::new(Mutex::new(Measure::new(kind, Instant::now())));
        let mut running = self.0.lock();
        running.retain(|task| task.strong_count() > 0);
        running.push(Arc::downgrade(&measure));
        Task(measure)
    }

    /// Oldest first. Many hashes can wait for their turn, and a diagnosis refuses a report with a longer list.
    pub fn report(&self) -> Vec<Progress> {
        let now = Instant::now();
        self.0
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .take(EXAMINED_MEMBERS_MAX)
            .map(|task| task.lock().progress(now))
            .collect()
    }
}

impl Task {
    /// Adds to what is done.
    pub fn advance(&self, amount: u64, total: u64) {
        let done = self.0.lock().done;
        self.record(done.saturating_add(amount), total);
    }

    /// Both numbers have any unit, and `total` may be an estimate.
    pub fn record(&self, done: u64, total: u64) {
        let due = self.0.lock().record(Instant::now(), done, total);
        if let Some(progress) = due {
            let seconds_left = progress.left_milliseconds.map(|left| left / 1000);
            tracing::info!(
                task = activity(progress.kind()),
                percent = progress.percent,
                seconds_left,
                "a long task is under way"
            );
        }
    }
}

/// `reading its database for 12 s: 40 % done, about 18 s left`
pub fn describe(progress: &Progress) -> String {
    let milliseconds = |count| time(Duration::from_millis(count));
    let rest = match progress.left_milliseconds {
        _ if is_stuck(progress) => format!(", and no progress for {}", milliseconds(progress.idle_milliseconds)),
        Some(left) => format!(", about {} left", milliseconds(left.max(1000))),
        None => String::new(),
    };
    let lasted = milliseconds(progress.lasted_milliseconds);
    format!("{} for {lasted}: {} % done{rest}", activity(progress.kind()), progress.percent)
}

pub fn is_stuck(progress: &Progress) -> bool {
    Duration::from_millis(progress.idle_milliseconds) >= 3 * LONG_TASK_TIME
}

fn activity(kind: TaskKind) -> &'static str {
    match kind {
        TaskKind::OtherTask => "working",
        TaskKind::TakingOver => "taking over the database of etcd",
        TaskKind::Opening => "reading its database",
        TaskKind::Sending => "sending its database",
        TaskKind::Receiving => "receiving the leader's database",
        TaskKind::Importing => "importing the leader's database",
        TaskKind::Verifying => "verifying the leader's database",
        TaskKind::Hashing => "hashing its database for a compaction",
        TaskKind::Compacting => "compacting",
        TaskKind::Defragmenting => "defragmenting its database",
        TaskKind::HashingForClient => "hashing its database for a client",
        TaskKind::SendingSnapshot => "sending a snapshot to a client",
    }
}

struct Measure {
    kind: TaskKind,
    began: Instant,
    logged: Instant,
    /// When `done` last changed, and when it was last 0: some tasks must prepare.
    moved: Instant,
    at_zero: Instant,
    done: u64,
    total: u64,
}

impl Measure {
    fn new(kind: TaskKind, now: Instant) -> Self {
        Self { kind, began: now, logged: now, moved: now, at_zero: now, done: 0, total: 0 }
    }

    /// Returns what is to be logged.
    fn record(&mut self, now: Instant, done: u64, total: u64) -> Option<Progress> {
        if (done, total) != (self.done, self.total) {
            self.moved = now;
        }
        if done == 0 {
            self.at_zero = now;
        }
        self.done = done;
        self.total = total;
        (now - self.logged >= LONG_TASK_TIME).then(|| {
            self.logged = now;
            self.progress(now)
        })
    }

    fn progress(&self, now: Instant) -> Progress {
        let milliseconds = |since: Instant| (now - since).as_millis() as u64;
        let share = (self.done as f64 / self.total.max(1) as f64).min(0.99);
        Progress {
            kind: self.kind.into(),
            percent: (share * 100.0) as u32,
            lasted_milliseconds: milliseconds(self.began),
            idle_milliseconds: milliseconds(self.moved),
            left_milliseconds: (self.done > 0)
                .then(|| (milliseconds(self.at_zero) as f64 * (1.0 - share) / share) as u64),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_the_speed_so_far() {
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let mut measure = Measure::new(TaskKind::Compacting, began);
        let mut logged = |seconds, done, total| measure.record(at(seconds), done, total).as_ref().map(describe);
        assert_eq!(logged(9, 0, 50), None);
        assert_eq!(logged(10, 0, 100).as_deref(), Some("compacting for 10 s: 0 % done"));
        assert_eq!(logged(15, 10, 100), None);
        assert_eq!(logged(20, 25, 100).as_deref(), Some("compacting for 20 s: 25 % done, about 30 s left"));
        assert_eq!(logged(50, 25, 100).as_deref(), Some("compacting for 50 s: 25 % done, and no progress for 30 s"));
        assert_eq!(logged(60, 120, 100).as_deref(), Some("compacting for 60 s: 99 % done, about 1.0 s left"));
    }

    #[test]
    fn a_task_is_reported_until_it_is_dropped() {
        let tasks = Tasks::default();
        let first = tasks.begin(TaskKind::Hashing);
        let second = tasks.begin(TaskKind::Sending);
        second.record(1, 2);
        let reported = || tasks.report().iter().map(|progress| (progress.kind(), progress.percent)).collect::<Vec<_>>();
        assert_eq!(reported(), [(TaskKind::Hashing, 0), (TaskKind::Sending, 50)]);
        drop(first);
        assert_eq!(reported(), [(TaskKind::Sending, 50)]);
    }
}

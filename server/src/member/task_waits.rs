//! What a task waited for, so that a slow call can tell.

use std::cell::Cell;
use std::time::{Duration, Instant};

use kvorum_api::LogIndex;
use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::RecvError;

#[derive(Clone, Copy, Default)]
pub struct TaskWaits {
    pub has_proposed: bool,
    /// The last log entry that the task proposed, once it is applied.
    pub entry: Option<LogIndex>,
    /// Until the leader was confirmed, for linearizable reads.
    pub confirmation: Duration,
}

tokio::task_local! {
    static WAITS: Cell<TaskWaits>;
}

/// Runs `work`, and returns also what it waited for.
pub async fn observe<T>(work: impl Future<Output = T>) -> (T, TaskWaits) {
    let observed = async {
        let result = work.await;
        (result, WAITS.with(Cell::get))
    };
    WAITS.scope(Cell::default(), observed).await
}

/// Waits for the outcome of an entry that the current task proposed, which comes with the entry's index.
pub async fn outcome<T>(receiver: Receiver<(T, Option<LogIndex>)>) -> Result<T, RecvError> {
    note(|waits| TaskWaits { has_proposed: true, entry: None, ..waits });
    let (outcome, entry) = receiver.await?;
    note(|waits| TaskWaits { entry, ..waits });
    Ok(outcome)
}

/// Whether the current task has proposed an entry.
pub fn has_proposed() -> bool {
    WAITS.try_with(|waits| waits.get().has_proposed).unwrap_or(false)
}

/// Counts the time until it is dropped as a wait for the leader's confirmation, even if the call gives up.
pub struct Confirming(pub Instant);

impl Drop for Confirming {
    fn drop(&mut self) {
        note(|waits| TaskWaits { confirmation: waits.confirmation + self.0.elapsed(), ..waits });
    }
}

fn note(change: impl FnOnce(TaskWaits) -> TaskWaits) {
    // Not every task is observed.
    let _ = WAITS.try_with(|waits| waits.update(change));
}

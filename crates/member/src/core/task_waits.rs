//! Records what a task has waited for, so that the report of a slow call can name the cause.

use std::cell::Cell;
use std::time::{Duration, Instant};

use kvorum_api::LogIndex;
use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::RecvError;

#[derive(Clone, Copy, Default)]
pub struct TaskWaits {
    pub has_proposed: bool,
    /// The index of the last log entry that the task proposed, once that entry is applied.
    pub entry: Option<LogIndex>,
    /// How long the task's linearizable reads waited for the leader's confirmation.
    pub confirmation: Duration,
}

tokio::task_local! {
    static WAITS: Cell<TaskWaits>;
}

/// Runs `work`, and returns its result together with what it waited for.
pub async fn observe<T>(work: impl Future<Output = T>) -> (T, TaskWaits) {
    let observed = async {
        let result = work.await;
        (result, WAITS.with(Cell::get))
    };
    WAITS.scope(Cell::default(), observed).await
}

/// Waits for the outcome of a proposal of the current task, and records the index of the proposal's entry.
pub(crate) async fn outcome<T>(receiver: Receiver<(T, Option<LogIndex>)>) -> Result<T, RecvError> {
    record(|waits| TaskWaits { has_proposed: true, entry: None, ..waits });
    let (outcome, entry) = receiver.await?;
    record(|waits| TaskWaits { entry, ..waits });
    Ok(outcome)
}

/// Whether the current task has proposed an entry.
pub fn has_proposed() -> bool {
    WAITS.try_with(|waits| waits.get().has_proposed).unwrap_or(false)
}

/// A timer for a linearizable read. When it is dropped, it adds its time to the task's wait for the leader's
/// confirmation, even if the call was cancelled.
pub(crate) struct Confirming(pub Instant);

impl Drop for Confirming {
    fn drop(&mut self) {
        record(|waits| TaskWaits { confirmation: waits.confirmation + self.0.elapsed(), ..waits });
    }
}

fn record(change: impl FnOnce(TaskWaits) -> TaskWaits) {
    // A task that does not run inside `observe` has no `WAITS`, and records nothing.
    let _ = WAITS.try_with(|waits| waits.update(change));
}

//! What a start does or waits for, for `kvorumctl why`, `/readyz` and systemd.

use std::sync::Arc;

use kvorum_member::core::Core;
use kvorum_member::integrity;
use kvorum_replica::stalls::Stuck;
use kvorum_telemetry::progress::{self, Tasks};
use tokio::sync::watch;

/// The state of a start until the member's threads run.
#[derive(Clone, Default)]
pub struct StartProgress {
    pub tasks: Arc<Tasks>,
    pub wait_reason: WaitReason,
}

/// Why a starting member waits for other members, and whether it repairs itself. In both cases its clients are better
/// off at another member, so it turns them away.
#[derive(Clone, Default)]
pub struct WaitReason(watch::Sender<Wait>);

#[derive(Default)]
struct Wait {
    reason: Option<String>,
    is_repair: bool,
}

/// What a starting member is doing.
pub struct Activity {
    /// A phrase such as "it is starting, and waits: …". It names no key or user.
    pub text: String,
    pub pace: Pace,
}

/// Whether a start is getting anywhere, so that a restart would not help it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// The member advances, or waits for other members on purpose.
    Sound,
    /// The member's disk does not complete its work.
    Stalled,
    /// The member works alone on its files. Only the process's use of processor and disk shows whether it advances.
    Unknown,
}

impl WaitReason {
    /// Sets the text that tells the operator why the member waits; `None` when it does not wait.
    pub fn set(&self, reason: Option<String>) {
        self.0.send_modify(|wait| wait.reason = reason);
    }

    /// Records that the rest of this start is a repair.
    pub fn begin_repair(&self) {
        self.0.send_modify(|wait| wait.is_repair = true);
    }

    pub fn is_repair(&self) -> bool {
        self.0.borrow().is_repair
    }

    /// Completes once the member turns clients away, with the reason.
    pub async fn until_clients_must_leave(&self) -> String {
        let mut wait = self.0.subscribe();
        let reason = wait.wait_for(|wait| wait.is_repair || wait.reason.is_some()).await;
        reason.ok().and_then(|wait| wait.reason.clone()).unwrap_or_else(|| "this member is repairing itself".to_owned())
    }
}

impl StartProgress {
    pub fn activity(&self) -> Activity {
        let reason = self.wait_reason.0.borrow().reason.clone();
        match (reason, self.tasks.report().last()) {
            (Some(reason), _) => Activity::waiting(&reason),
            (None, Some(task)) => Activity::working(&progress::describe(task), Pace::Unknown),
            (None, None) if self.wait_reason.is_repair() => Activity::working("repairing itself", Pace::Unknown),
            (None, None) => Activity { text: "it is starting; its log says what it does".into(), pace: Pace::Unknown },
        }
    }
}

impl Activity {
    /// The activity of a member whose threads run, but which serves no clients yet. Unless its own disk is stalled,
    /// such a member either catches up or depends on other members.
    pub fn of_member(core: &Core) -> Self {
        let stuck = core.raft().stuck();
        if let Some(stuck @ (Stuck::Log | Stuck::Apply | Stuck::Database)) = stuck {
            return Self { text: format!("it is starting, but {stuck}"), pace: Pace::Stalled };
        }
        if let Some(task) = core.records.tasks.report().last() {
            let pace = if progress::is_stuck(task) { Pace::Stalled } else { Pace::Sound };
            return Self::working(&progress::describe(task), pace);
        }

        let applied = core.reader.applied_index().0;
        if core.leader().is_none() {
            Self::waiting(&core.peers.reason_for_no_leader(&core.reader.members()))
        } else if integrity::is_unconfirmed(core) {
            Self::waiting(&format!("{}; it has applied {applied} log entries", integrity::UNCONFIRMED_TEXT))
        } else if integrity::is_comparison_pending(core) {
            Self::waiting(integrity::COMPARISON_PENDING_TEXT)
        } else if integrity::awaits_promotion(core) {
            Self::waiting(&format!("its repair ends when it votes again; it has applied {applied} log entries"))
        } else {
            Self::working(&format!("catching up with the leader: it has applied {applied} log entries"), Pace::Sound)
        }
    }

    fn waiting(reason: &str) -> Self {
        Self { text: format!("it is starting, and waits: {reason}"), pace: Pace::Sound }
    }

    fn working(work: &str, pace: Pace) -> Self {
        Self { text: format!("it is starting, and has been {work}"), pace }
    }
}

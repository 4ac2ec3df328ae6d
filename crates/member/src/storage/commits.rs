//! Commits the applied changes to the database: on the backend thread, and during a start, before that thread runs.

use std::sync::Arc;
use std::time::Instant;

use kvorum_disk::LmdbBackend;
use kvorum_replica::durable::Committed;
use kvorum_store::Membership;

use crate::core::Core;
use crate::core::fatal::Fatal;

pub struct FinishedCommit {
    pub committed: Committed,
    /// The membership at the committed index.
    pub members: Arc<Membership>,
    pub is_empty: bool,
    /// Whether a snapshot was requested before the commit began.
    pub is_forced: bool,
}

pub fn commit_applied(core: &Core, backend: &LmdbBackend) -> Result<FinishedCommit, Fatal> {
    let _gate = core.locks.commits.lock();
    let is_forced = core.backend.take_snapshot_forced();

    // The membership changes only under the state machine's lock. Read the membership while that lock is held, so
    // that it matches the index of this commit.
    let operations;
    let has_ended_backlog;
    let finished_compaction;
    let (commit, members) = {
        let mut machine = core.locks.machine.lock();
        has_ended_backlog = core.backend.begin_commit();
        operations = machine.writer().pending_operations();
        finished_compaction = machine.writer().finished_compaction();
        (machine.take_commit(), core.reader.members())
    };
    if has_ended_backlog {
        core.resume_after_backlog();
    }
    if let Some(audit) = &core.audit {
        audit.save();
    }

    // Write the changes. The machine's lock is free meanwhile, so further entries are applied.
    let is_empty = commit.is_empty();
    let began = Instant::now();
    let moment = core.clock.exact_time(began);
    if !is_empty {
        core.records.timeline.begin_background(moment, format!("the backend committed {operations} operations"));
    }
    let committed = commit.commit(backend, &core.reader)?;
    if !is_empty {
        core.metrics.backend_commit_seconds.observe_duration(began.elapsed());
        core.records.timeline.end_background(moment, core.clock.exact_time(Instant::now()));
        let sizes = backend.generation().sizes();
        core.backend.record_size(sizes);
        core.locks.machine.lock().writer().set_backend_size(sizes.in_use_bytes);
    }
    core.budget.record_store(core.store_memory());
    core.backend.record_measured_compaction(finished_compaction.unwrap_or(0).max(0));
    core.backend.record_commit();
    core.quota_alarm.room_measured.notify_waiters();

    Ok(FinishedCommit { committed, members, is_empty, is_forced })
}

/// Runs raft, the log and the store on the calling thread until nothing is left to do, and commits whenever an entry
/// waits for that. A failure stops the member.
pub fn run_until_applied(core: &Core, backend: &LmdbBackend) {
    core.run_until_idle();
    while core.backend.is_awaited_by_entry() && core.lifecycle.failure().is_none() {
        match commit_applied(core, backend) {
            // The backend thread takes that snapshot, with its first commit.
            Ok(FinishedCommit { is_forced: true, .. }) => core.backend.force_snapshot(),
            Ok(_) => {}
            Err(failure) => return core.fail(failure.to_string()),
        }
        core.run_until_idle();
    }
}

//! The three threads that drive the core with the steps in [`super::driving`]: raft's clock, the log, and applying.

use std::time::{Duration, Instant};

use kvorum_base::golang::duration_text;
use kvorum_base::repeats::RepeatLimit;
use kvorum_replica::ApplyBudget;
use kvorum_telemetry::outlook::pauses::BEAT;
use kvorum_telemetry::unix_now;

use super::delivery::Outputs;
use super::driving::ENTRIES_APPLIED_MAX;
use super::fatal::Fatal;
use super::raft_status::RaftStatus;
use super::turns::CountedThread;
use super::{Core, Waiter};

/// How long the log thread and the apply thread sleep if nothing wakes them.
const IDLE_TIME: Duration = Duration::from_secs(1);

/// Runs the raft thread, which is raft's clock. It never waits for the disk or the store.
pub fn run_raft_thread(core: &Core) {
    let mut next_tick = Instant::now() + core.config.cluster.heartbeat_interval;
    while !core.is_stopping() {
        #[cfg(debug_assertions)]
        core.panic_points.strike(crate::core::PanicPoint::RaftThread);
        sleep_and_note_pause(core, next_tick);
        let late = Instant::now().checked_duration_since(next_tick);
        let Some(late) = late else { continue };
        record_late_heartbeats(core, late);
        next_tick = (next_tick + core.config.cluster.heartbeat_interval).max(Instant::now());
        tick(core);
        core.records.turns.count(CountedThread::Raft);
    }
}

/// Sleeps towards `until`, for at most `BEAT` (200 ms). If the thread wakes at least that much too late, records
/// that the process was paused. Only the sleep is timed, because a tick may also be late from waiting for a lock.
fn sleep_and_note_pause(core: &Core, until: Instant) {
    let asleep = Instant::now();
    let time = until.saturating_duration_since(asleep).min(BEAT);
    core.clock.tick.wait(time);
    let overslept = asleep.elapsed().saturating_sub(time);
    if overslept >= BEAT {
        core.records.outlook.record_pause(unix_now(), overslept, core.config.cluster.election_timeout);
    }
}

/// Counts and logs heartbeats that were sent more than one interval late: followers may start an election.
fn record_late_heartbeats(core: &Core, late: Duration) {
    static LIMIT: RepeatLimit = RepeatLimit::per_minute(10);
    let interval = core.config.cluster.heartbeat_interval;
    if late <= interval || core.status.is_alone() || core.leader() != Some(core.config.member_id) {
        return;
    }

    let followers = core.reader.members().members.len() - 1;
    core.metrics.heartbeat_send_failures_total.add(followers as u64);
    LIMIT.report(|repeated| {
        tracing::warn!(
            for_why = false,
            "heartbeat-interval" = duration_text(interval).as_str(),
            "expected-duration" = duration_text(2 * interval).as_str(),
            "exceeded-duration" = duration_text(late - interval).as_str(),
            explanation = "Kvorum's heartbeats do not wait for the disk: the machine is overloaded, or the process \
                           was stopped",
            repeated,
            "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
        );
    });
}

/// Advances raft's clock.
fn tick(core: &Core) {
    core.backend.record_tick(core.reader.applied_index());
    let root = (core.reader.auth_generation() != 0).then(|| core.reader.auth().revision());
    core.with_raft(|raft, now, output| {
        core.withdraw(raft, |waiter| matches!(waiter, Waiter::Channel(sender) if sender.is_closed()), output);
        raft.record_database_commit(core.backend.running_commit());
        // `now` is rounded down. Subtract a millisecond, or a lease that was renewed late in a millisecond could
        // expire a fraction of a millisecond too early.
        raft.handle_tick(now - Duration::from_millis(1), &core.shared, root, output);
        publish_left_behind(&core.status, raft.is_left_behind());
    });
}

/// Tells the watch streams whether this member's disk is stalled while the cluster goes on without it. Logs each
/// change.
fn publish_left_behind(status: &RaftStatus, is_left_behind: bool) {
    if !status.set_left_behind(is_left_behind) {
        return;
    }
    if is_left_behind {
        tracing::warn!(
            "ending watches and waiting lock calls, because this member's disk is stalled and the cluster goes on \
             without it; check the disk"
        );
    } else {
        tracing::info!("serving watches again");
    }
}

/// Runs the log thread. Entries that arrive during one fsync are written together, and share the next fsync.
pub fn run_log_thread(core: &Core) {
    while !core.is_stopping() {
        core.clock.write_wanted.wait(IDLE_TIME);
        #[cfg(debug_assertions)]
        core.panic_points.strike(crate::core::PanicPoint::LogThread);
        core.write_round(core.inline_budget());
    }
    finish_log(core);
}

/// Ends the log thread during a stop: completes the accepted proposals as far as possible, and fails the other
/// requests.
fn finish_log(core: &Core) {
    core.raft().refuse_proposals();
    core.run_until_idle();

    // Write the last hard state, if the log does not have it yet.
    let mut log = core.locks.log.lock();
    let last = core.locks.raft.lock().take_last_write();
    if let Some(append) = last.filter(|_| core.may_write_log()) {
        let written = append.append(&mut log).and_then(|appended| appended.sync(&mut log));
        if let Err(error) = written {
            core.fail(Fatal::Log(error).to_string());
        }
    }
    drop(log);

    // Wait for any thread that is applying entries, so that their proposals get their real outcome instead of an
    // error.
    drop(core.locks.applying.lock());
    let mut outputs = Outputs::default();
    core.raft().stop(&core.shared, &mut outputs.raft);
    core.deliver(outputs);
}

/// Runs the apply thread: applies long-running entries, and those that other threads left.
pub fn run_apply_thread(core: &Core) {
    while !core.is_stopping() {
        core.clock.apply_wanted.wait(IDLE_TIME);
        core.drive(Some(ApplyBudget::Entries(ENTRIES_APPLIED_MAX)), |_, _, _| {});
    }
}

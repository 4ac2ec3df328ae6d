//! What a member does when its open files are deleted, moved or hidden by a mount.
//!
//! Suppose that the data directory is deleted. Every write that the member confirmed from then on would be gone at its
//! next start. But its open files may be the last copy of the data, so the member must not simply exit. It pauses
//! instead: to raft it looks like a member with a stalled disk and no network, and it serves only what an operator
//! needs to save a snapshot. The pause ends in one of two ways:
//!
//! - The same files are back at their paths, as when a rename is undone. Nothing was lost, so the member continues.
//! - The other members keep a leader without this member, so they have all data. The member stops, as etcd does.
//!
//! The member looks dead to clients until it knows whether the others have a leader. If they have none, it accepts
//! clients again and answers with errors, so that tools learn how to save the snapshot.

use std::time::{Duration, Instant};

use kvorum_base::repeats::NEVER_OMITTED;
use kvorum_telemetry::findings::{Cause, catalog};

use crate::core::Core;
use crate::core::outages::{ClientTreatment, Outage};
use crate::core::own_files::{CHECK_INTERVAL, LostPath, Paths, REMINDER_INTERVAL};
use crate::forwarding::membership_changes;
use crate::recovery::lost_majority;

/// Extra time before a paused member trusts the leader's heartbeats. Other members may have lost their files at the
/// same moment, and need this time to notice it.
const NOTICING_TIME: Duration = CHECK_INTERVAL.saturating_mul(4);

/// Checks the member's files periodically, and pauses, resumes or stops the member. Also looks for requests of
/// `kvorumutl recover`. Runs until the member stops.
pub fn watch_own_files(core: &Core) {
    let mut pause = None;
    while core.lifecycle.sleep(CHECK_INTERVAL) {
        lost_majority::look_for_request(core);
        let paths = check(core);
        match (core.files.loss(), &mut pause) {
            (None, _) => {}
            (Some(loss), None) => pause = Some(Pause::begin(core, &loss)),
            (Some(_), Some(_)) if matches!(paths, Ok(Paths::Intact)) => {
                pause = None;
                resume(core);
            }
            (Some(loss), Some(pause)) => {
                if pause.others_have_leader(core) {
                    return leave(core, &loss);
                }
                // A leader would have sent a heartbeat during the third election timeout.
                if pause.has_lasted(core, 3) {
                    core.lifecycle.outages.begin(Outage::LostFiles, ClientTreatment::Error);
                }
                pause.remind(&loss);
            }
        }
    }
}

fn check(core: &Core) -> Result<Paths, LostPath> {
    Ok(core.files.check()?.max(core.files.check_log(&core.locks.log.lock())?))
}

/// The state of a member that is paused because its files are lost.
struct Pause {
    began: Instant,
    logged: Instant,
    /// The count of the leader's heartbeats at the time by which a leader without a quorum would have stepped down.
    /// `None` until then.
    leader_messages: Option<u64>,
}

impl Pause {
    fn begin(core: &Core, loss: &LostPath) -> Self {
        core.lifecycle.outages.begin(Outage::LostFiles, core.status.refusal_of_clients());
        log_loss(loss);
        membership_changes::transfer_leadership_before_stop(core);
        core.isolate(true);
        Self { began: Instant::now(), logged: Instant::now(), leader_messages: None }
    }

    /// Whether a leader has a quorum without this member. A leader without a quorum steps down within two election
    /// timeouts, so a heartbeat after that time proves a quorum.
    fn others_have_leader(&mut self, core: &Core) -> bool {
        let count = core.files.leader_messages();
        self.has_lasted(core, 2) && count > *self.leader_messages.get_or_insert(count)
    }

    /// Whether so many election timeouts have passed since all members that lost their files have noticed it.
    fn has_lasted(&self, core: &Core, election_timeouts: u32) -> bool {
        self.began.elapsed() >= election_timeouts * core.config.cluster.election_timeout + NOTICING_TIME
    }

    fn remind(&mut self, loss: &LostPath) {
        if self.logged.elapsed() >= REMINDER_INTERVAL {
            self.logged = Instant::now();
            log_loss(loss);
        }
    }
}

fn log_loss(loss: &LostPath) {
    tracing::error!(
        for_why = false,
        error = %loss,
        advice = catalog::entry(Cause::LostFiles).remedy,
        repeated = NEVER_OMITTED,
        "the files of this member are no longer in its data directory; it refuses writes and reads"
    );
}

fn leave(core: &Core, loss: &LostPath) {
    core.fail(format!(
        "{loss}. The other members have the data and continue without this one. Put its files back and start it, or \
         replace it with `kvorumctl member replace`"
    ));
    if core.config.cluster.auto_repair {
        core.lifecycle.ask_for_restart();
    }
}

fn resume(core: &Core) {
    core.raft().end_retirement();
    core.files.forget_loss();
    core.isolate(false);
    core.lifecycle.outages.end(Outage::LostFiles);
    tracing::info!("the files of this member are back in its data directory; it serves again");
}

//! What a member does when its database turns out to be damaged, and the scrub that looks for damage.
//!
//! Suppose that a bit of a stored value flips. Whichever read meets that value fails, be it for a client, a peer or a
//! backup, and the backend records the damage. The member then *withdraws* until it is restarted: it looks dead to
//! clients, gives no hash or copy of its data, and hands over leadership. Its log is still sound, so it keeps voting
//! and storing entries, and the cluster keeps its quorum. It raises no CORRUPT alarm, which would stop the healthy
//! members' writes too.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_base::repeats::NEVER_OMITTED;
use kvorum_base::scheduling;
use kvorum_disk::LmdbBackend;
use kvorum_disk::lmdb::Scrubbed;
use kvorum_store::Backend;
use kvorum_telemetry::findings::{Cause, catalog};

use crate::core::outages::Outage;
use crate::core::own_files::{CHECK_INTERVAL, REMINDER_INTERVAL};
use crate::core::{Core, Lifecycle};
use crate::forwarding::membership_changes;
use crate::limits::{SCRUB_BYTES_PER_SECOND, SCRUB_GROWTH_PERCENT, URGENT_SCRUB_BYTES_PER_SECOND};
use crate::storage::growth::Growth;

/// The pause after a scrub that ended without a result, unless scrubs are more frequent anyway.
const SCRUB_RETRY_TIME: Duration = Duration::from_secs(600);

/// Scrubs the database when that is due, and withdraws the member once damage is found. Runs until the member stops.
pub fn watch_for_damage(core: &Core, backend: &LmdbBackend) {
    scheduling::prefer_others();
    let interval = core.config.store.scrub_interval;
    // The start has just verified the whole file.
    let mut next_scrub = after(interval);

    while !withdraw_if_damaged(core) {
        if !core.lifecycle.sleep(CHECK_INTERVAL) {
            return;
        }
        if next_scrub.is_some_and(|due| due <= Instant::now()) || backend.generation().wants_scrub() {
            let is_complete = scrub(core, backend);
            next_scrub = after(if is_complete { interval } else { interval.min(SCRUB_RETRY_TIME) });
        }
    }

    // At any time, raft can elect this member again, and the other voters can be removed.
    let mut logged = Instant::now();
    loop {
        membership_changes::transfer_leadership_before_stop(core);
        if !core.lifecycle.sleep(CHECK_INTERVAL) {
            return;
        }
        core.lifecycle.outages.begin(Outage::DamagedDatabase, core.status.refusal_of_clients());
        if logged.elapsed() >= REMINDER_INTERVAL {
            logged = Instant::now();
            log_damage(&core.lifecycle);
        }
    }
}

/// Withdraws the member if the backend has found damage. Returns whether the member has withdrawn, now or earlier.
pub(super) fn withdraw_if_damaged(core: &Core) -> bool {
    if let Some(damage) = core.files.database().and_then(|database| database.damage().cloned())
        && core.lifecycle.damage().is_none()
    {
        core.lifecycle.record_damage(damage.to_string());
        core.lifecycle.outages.begin(Outage::DamagedDatabase, core.status.refusal_of_clients());
        log_damage(&core.lifecycle);
    }
    core.lifecycle.damage().is_some()
}

fn log_damage(lifecycle: &Lifecycle) {
    tracing::error!(
        for_why = false,
        error = lifecycle.damage(),
        advice = catalog::entry(Cause::DamagedDatabase).remedy,
        repeated = NEVER_OMITTED,
        "the database of this member is damaged; the member refuses clients, but still votes"
    );
}

/// When a pause that begins now ends; `None` for a pause of zero, which turns the scrub off.
fn after(pause: Duration) -> Option<Instant> {
    Instant::now().checked_add(pause).filter(|_| !pause.is_zero())
}

/// Verifies the database on the disk. Returns false if the scrub ended before it had read everything.
fn scrub(core: &Core, backend: &LmdbBackend) -> bool {
    let began = Instant::now();
    let database = backend.generation();
    let growth = Growth::from_now(backend, database.directory(), core.config.requests.copy_limits);
    let was_loss_suspected = database.wants_scrub();
    let pace = |bytes: u64| {
        let is_loss_suspected = was_loss_suspected || database.wants_scrub();
        let rate = bytes_per_second(is_loss_suspected, growth.grown_bytes(), database.size_bytes());

        // Do not keep a replaced database open, and do not let the open transaction fill the disk.
        let goes_on = core.lifecycle.sleep(Duration::from_secs_f64(bytes as f64 / rate as f64))
            && Arc::ptr_eq(&database, &backend.generation())
            && database.damage().is_none()
            && growth.shortage().is_none();
        if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };

    match database.scrub(&pace) {
        Ok(Scrubbed::Intact) => {
            core.metrics.scrubs_total.increment();
            tracing::info!(size_bytes = database.size_bytes(), took = ?began.elapsed(), "scrubbed the database");
            return true;
        }
        Ok(Scrubbed::Cancelled) if growth.shortage().is_some() => tracing::warn!(
            "stopped the scrub of the database, because writes during the scrub were filling the disk; free some space"
        ),
        Err(error) if database.damage().is_none() => tracing::warn!(error = %error, "failed to scrub the database"),
        // The caller reports damage.
        Ok(Scrubbed::Cancelled) | Err(_) => {}
    }
    false
}

/// The pace of a scrub. It hurries if requests fail for a missing record, or if the file grows too much meanwhile.
fn bytes_per_second(is_loss_suspected: bool, grown_bytes: u64, size_bytes: u64) -> u64 {
    let is_urgent = is_loss_suspected || grown_bytes * 100 > size_bytes * SCRUB_GROWTH_PERCENT;
    if is_urgent { URGENT_SCRUB_BYTES_PER_SECOND } else { SCRUB_BYTES_PER_SECOND }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrub_hurries_only_for_a_suspected_loss_or_a_growing_file() {
        let size = 30 << 30;
        assert_eq!(bytes_per_second(false, 1 << 30, size), SCRUB_BYTES_PER_SECOND);
        assert_eq!(bytes_per_second(false, 2 << 30, size), URGENT_SCRUB_BYTES_PER_SECOND);
        assert_eq!(bytes_per_second(true, 0, size), URGENT_SCRUB_BYTES_PER_SECOND);
    }
}

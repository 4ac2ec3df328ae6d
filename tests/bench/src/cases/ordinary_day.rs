//! What three members cost on most days: with 5,000 keys of 1 KiB, first idle, then at 10 puts a second through the
//! leader. All figures are sums over the members.
//!
//! A server may defer writes for longer than a run lasts. So the count of bytes begins after a forced commit of all
//! backends, and that of the puts ends after a clean stop. It includes what the stop itself writes, so the shorter a
//! run is, the more it overstates.

use std::sync::Arc;
use std::time::Instant;

use super::{Case, beside};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::load::Load;
use crate::trial::Trial;
use crate::{paced, requests};

pub const NAME: &str = "day/";
pub const KEYS: u64 = 5_000;
pub const VALUE_BYTES: usize = 1024;
pub const PUTS_PER_SECOND: u64 = 10;

pub const CASE: Case =
    Case { name: "ordinary-day", about: "three members: idle, and 10 puts of 1 KiB a second", floor: false, run };

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let (device, trial) = trial.on_own_device()?;
    let mut cluster = Cluster::start(&trial)?;
    let leader = &cluster.members[cluster.leader()?];
    trial.fill(leader, Load { connections: 1, ..requests::fill(NAME, KEYS, VALUE_BYTES) })?;
    cluster.commit_backends()?;
    beside::settle();

    let written = device.counter();
    let began = Instant::now();
    let idle = Trial { time: trial.time / 2, ..trial.clone() }.record(&cluster, &Arc::default(), Vec::new())?;
    let seconds = began.elapsed().as_secs_f64();
    let idle = idle.cost_row("idle", &cluster)?;
    let idle = idle.with_known(Figure::WrittenPerSecond, written.bytes().map(|bytes| bytes / seconds));

    let revision = cluster.revision()?;
    let written = device.counter();
    let control = Arc::new(Control::default());
    let puts = paced::spawn_at(leader, &control, PUTS_PER_SECOND, NAME, KEYS, VALUE_BYTES);
    let measured = trial.record(&cluster, &control, vec![puts])?;
    let busy = measured.cost_row(format!("{PUTS_PER_SECOND} puts of 1 KiB a second"), &cluster)?;
    let puts = (cluster.revision()? - revision) as f64;
    cluster.stop()?;
    let per_put = written.bytes().map(|bytes| bytes / puts);
    let busy = busy
        .with_known(Figure::P50, measured.tallies[0].latency.percentile(0.5).map(|time| time.as_secs_f64()))
        .with_known(Figure::WrittenPerSecond, per_put.map(|bytes| bytes * PUTS_PER_SECOND as f64))
        .with_known(Figure::WrittenPerPut, per_put);
    Ok(vec![idle, busy])
}

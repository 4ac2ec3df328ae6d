//! One member below the load of [`crate::api_server`], with `--keys` versions of pods: 300,000 are 3 GB. If the disk
//! has too little room, the store is smaller, and the rows say so.

use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use kvorum_base::units;
use kvorum_testkit::usage;

use super::{Case, recovery};
use crate::api_server::{Objects, POD_BYTES, Seen, WRITES_PER_SECOND};
use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::histogram::Histogram;
use crate::server::Server;
use crate::trial::Trial;

/// A run that is shorter than three of these compacts after each third of its time.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(150);

const SAMPLING_INTERVAL: Duration = Duration::from_secs(5);

/// For a member's log, and the history between two compactions.
const SPARE_BYTES: u64 = 5_000_000_000;

pub const STEADY: Case = Case {
    name: "large-kubernetes",
    about: "the load of a large Kubernetes, then a restart with an empty page cache",
    floor: false,
    run: steady,
};

pub const JOIN: Case =
    Case { name: "large-join", about: "a new member under the load of a large Kubernetes", floor: false, run: join };

fn steady(trial: &Trial) -> Result<Vec<Row>, String> {
    let (mut server, objects, size) = prepare(trial, 1)?;
    let control = Arc::default();
    let (running, seen) = objects.spawn(server.address(), &control, COMPACTION_INTERVAL.min(trial.time / 3));
    let (measured, peaks) = trial.record_while(&server, &control, vec![running], || peaks(trial, &server, &control))?;
    let mut rows = latencies(&seen.lock().unwrap_or_else(PoisonError::into_inner), &size);
    let cost = Row { label: format!("{size}: the member"), ..peaks };
    rows.push(cost.with(Figure::CoreShare, measured.core_share()).with(Figure::ForeignCpu, measured.foreign_share()));
    rows.push(recovery::restart_cold(&mut server, format!("{size}: restart, empty page cache"))?);
    Ok(rows)
}

fn join(trial: &Trial) -> Result<Vec<Row>, String> {
    // etcd needs two copies on the new member.
    let (server, objects, size) = prepare(trial, 3)?;
    let control = Arc::default();
    let (running, seen) = objects.spawn(server.address(), &control, COMPACTION_INTERVAL);
    let joining = || recovery::join(trial, &server, format!("{size}: a new member, under load"));
    let (_, (joined, _learner)) = trial.record_while(&server, &control, vec![running], joining)?;
    let seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(vec![
        joined,
        latency(format!("{size}: updates meanwhile"), &seen.writes).with(Figure::Errors, seen.errors as f64),
    ])
}

/// Fills a server, with room for this many copies of its database. Also returns its size.
fn prepare(trial: &Trial, copies: u64) -> Result<(Server, Objects, String), String> {
    let server = trial.start()?;
    let disk = rustix::fs::statvfs(server.member.folder().path()).map_err(|error| error.to_string())?;
    let room = (disk.f_bavail * disk.f_frsize).saturating_sub(SPARE_BYTES) / copies;
    let versions = trial.keys.min(room / (POD_BYTES as u64 * 13 / 10));
    if versions < 2 {
        return Err("the disk is too full".to_owned());
    }
    let objects = Objects::create(server.address(), (versions / 2) as usize)?;
    Ok((server, objects, units::size(versions * POD_BYTES as u64)))
}

/// The highest values during the time of the trial.
fn peaks(trial: &Trial, server: &Server, control: &Control) -> Result<Row, String> {
    let end = Instant::now() + trial.time;
    let mut anonymous_bytes = 0;
    let mut in_use_bytes = 0;
    let mut file_bytes = 0.0_f64;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        control.wait(left.min(SAMPLING_INTERVAL))?;
        let status = recovery::status(trial, server)?;
        anonymous_bytes = anonymous_bytes.max(usage::memory(server.pid())?.anonymous_bytes);
        in_use_bytes = in_use_bytes.max(status.db_size_in_use);
        file_bytes = file_bytes.max(recovery::file_bytes(trial, server)?);
    }
    Ok(Row::default()
        .with(Figure::AnonymousMemory, anonymous_bytes as f64)
        .with(Figure::FileSize, file_bytes)
        .with(Figure::FileOverInUse, file_bytes / in_use_bytes as f64))
}

fn latencies(seen: &Seen, size: &str) -> Vec<Row> {
    let p99 = |latency: &Histogram| latency.percentile(0.99);
    let over_quiet =
        p99(&seen.writes_beside_compaction).zip(p99(&seen.writes)).map(|(busy, quiet)| busy.div_duration_f64(quiet));
    vec![
        latency(format!("{size}: {WRITES_PER_SECOND} updates/s"), &seen.writes)
            .with(Figure::Errors, seen.errors as f64),
        latency(format!("{size}: updates beside a compaction"), &seen.writes_beside_compaction)
            .with_known(Figure::OverQuiet, over_quiet)
            .with_known(Figure::UntilFinished, seen.longest_compaction.map(|time| time.as_secs_f64())),
        latency(format!("{size}: page of 500 pods"), &seen.pages),
    ]
}

fn latency(label: String, latency: &Histogram) -> Row {
    let seconds = |share| latency.percentile(share).map(|time| time.as_secs_f64());
    Row::new(label).with_known(Figure::P50, seconds(0.5)).with_known(Figure::P99, seconds(0.99))
}

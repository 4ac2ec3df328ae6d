//! Shared by the cases that measure how a large operation slows down puts: a history to work on, and the puts without
//! and during the operation. The 99th percentiles are compared, as the ratio of the two on the same server in the same
//! run.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::paced;
use crate::requests::{self, PUT, VALUE_BYTES};
use crate::server::Server;
use crate::trial::{Measured, Trial};

/// The keys of the measured puts.
pub const PUT_NAME: &str = "beside/";

/// Revisions of each key.
const REVISIONS_PER_KEY: u64 = 10;

/// A prime, so it has no common divisor with the number of keys unless that is a multiple of it.
const KEY_STEP: u64 = 611_953;

/// Time for the disk to become idle.
const SETTLING_TIME: Duration = Duration::from_secs(2);

/// Puts every key `REVISIONS_PER_KEY` times, in an order that jumps around, so that neighbouring keys were not written
/// together, as in most stores. (If keys were written in order, a store that deletes by key would find its records side
/// by side.)
pub fn fill(trial: &Trial, server: &Server, name: &'static str, revisions: u64) -> Result<(), String> {
    let keys = revisions.div_ceil(REVISIONS_PER_KEY);
    // Creating a value for each put would be the larger part of the load.
    let values: Vec<Bytes> = (0..REVISIONS_PER_KEY).map(|number| requests::value(VALUE_BYTES, number)).collect();
    let body = move |number: u64| {
        let key = number % keys * KEY_STEP % keys;
        requests::put_body(requests::key(name, key), values[(number % REVISIONS_PER_KEY) as usize].clone())
    };
    trial.fill(server, requests::each(PUT, revisions, body))?;
    settle();
    Ok(())
}

/// Waits until earlier work no longer disturbs a measurement.
pub fn settle() {
    std::thread::sleep(SETTLING_TIME);
}

/// Measures the puts alone, for the time of the trial.
pub fn quiet(trial: &Trial, server: &Server) -> Result<Measured, String> {
    let control = Arc::new(Control::default());
    let puts = paced::spawn(server, &control, PUT_NAME, None);
    trial.record(server, &control, vec![puts])
}

/// Measures the puts and as many reads while `work` runs, with the token if there is one. The tallies are in this
/// order.
pub fn with_reads<Done>(
    trial: &Trial,
    server: &Server,
    token: Option<&str>,
    work: impl FnOnce(&Control) -> Result<Done, String>,
) -> Result<Measured, String> {
    let control = Arc::new(Control::default());
    let puts = paced::spawn(server, &control, PUT_NAME, token);
    let reads = paced::spawn_reads(server, &control, PUT_NAME, token);
    let loads = vec![puts, reads];
    trial.record_while(server, &control, loads, || work(&control)).map(|(measured, _)| measured)
}

/// Measures the puts while `work` runs, and also returns the result of `work`.
pub fn during<Done>(
    trial: &Trial,
    server: &Server,
    work: impl FnOnce() -> Result<Done, String>,
) -> Result<(Measured, Done), String> {
    let control = Arc::new(Control::default());
    let puts = paced::spawn(server, &control, PUT_NAME, None);
    trial.record_while(server, &control, vec![puts], work)
}

/// The two rows of the puts; the second has the ratio of the 99th percentiles.
pub fn rows(what: &str, quiet: &Measured, during: &Measured) -> Vec<Row> {
    rows_of("put", 0, what, quiet, during)
}

/// The two rows of the load at `position`.
pub fn rows_of(name: &str, position: usize, what: &str, quiet: &Measured, during: &Measured) -> Vec<Row> {
    let rate = paced::PUTS_PER_SECOND;
    let quiet = quiet.latency_row(format!("{name} at {rate}/s in quiet times"), position);
    let mut during = during.latency_row(format!("{name} at {rate}/s, {what}"), position);
    if let (Some(before), Some(after)) = (quiet.figures.get(&Figure::P99), during.figures.get(&Figure::P99)) {
        let ratio = after / before;
        during = during.with(Figure::OverQuiet, ratio);
    }
    vec![quiet, during]
}

/// The store's revision.
pub fn revision(trial: &Trial, server: &Server) -> Result<i64, String> {
    trial.count(server, "none/").map(|(_, revision)| revision)
}

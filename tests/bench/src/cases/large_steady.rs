//! Moderate puts and reads at a member with 0.5 GB of other data, which is an eighth of `--keys` values. The case shows
//! what a scrub does to their latency, with `--with scrub`.

use super::{Case, beside, large};
use crate::figures::Row;
use crate::requests;
use crate::trial::Trial;

pub const CASE: Case =
    Case { name: "large-steady", about: "1,000 puts and reads a second beside 0.5 GB", floor: false, run };

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let mut server = trial.start()?;
    trial.fill(&server, requests::fill_in_transactions("large/", trial.keys.div_ceil(8), large::VALUE_BYTES))?;
    // A restart ends the scrub that began while the database was small.
    server.stop()?;
    server.resume()?;
    beside::settle();

    let measured = beside::with_reads(trial, &server, None, |control| control.wait(trial.time))?;
    Ok(vec![measured.latency_row("put at 1000/s, 0.5 GB", 0), measured.latency_row("range at 1000/s, 0.5 GB", 1)])
}

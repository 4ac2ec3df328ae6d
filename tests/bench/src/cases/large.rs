//! A store that is far larger than the memory for values: `--keys` keys with values of 3,900 bytes, put once each.
//! Measures how fast it fills, the latency of puts and reads across all keys, the memory it uses, how soon it is ready
//! after a restart, and how soon a new member has all data. For comparison, run it with few keys as well.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_testkit::usage;

use super::Case;
use super::recovery::{file_bytes, join, with_memory};
use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::server::Server;
use crate::trial::Trial;
use crate::{paced, requests};

const NAME: &str = "large/";

/// One page of 4 KiB, together with the key and the header.
pub const VALUE_BYTES: usize = 3900;

/// Time for the disk to become idle.
const SETTLING_TIME: Duration = Duration::from_secs(5);

pub const CASE: Case =
    Case { name: "large", about: "a store of 1,000,000 values of 3,900 B, and a new member for it", floor: false, run };

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let mut server = trial.start()?;
    let mut rows = vec![fill(trial, &server)?];
    rows.extend(use_all_over(trial, &server)?);

    server.stop()?;
    let until_ready = server.resume()?;
    let restarted = Row::new(format!("restart with {} values", trial.keys));
    rows.push(with_memory(restarted.with(Figure::UntilReady, until_ready.as_secs_f64()), &server)?);

    rows.push(join(trial, &server, format!("a new member gets {} values", trial.keys))?.0);
    Ok(rows)
}

fn fill(trial: &Trial, server: &Server) -> Result<Row, String> {
    let cpu_before = usage::cpu_time(server.pid())?;
    let started = Instant::now();
    trial.fill(server, requests::fill(NAME, trial.keys, VALUE_BYTES))?;
    let elapsed = started.elapsed();
    std::thread::sleep(SETTLING_TIME);
    let cpu = usage::cpu_time(server.pid())? - cpu_before;
    let keys = trial.keys as f64;
    let row = Row::new(format!("{} new keys of {VALUE_BYTES} B", trial.keys))
        .with(Figure::PerSecond, keys / elapsed.as_secs_f64())
        .with(Figure::ServerCpu, cpu.as_secs_f64() / keys * 1e5)
        .with(Figure::FileSize, file_bytes(trial, server)?);
    with_memory(row, server)
}

/// Puts and reads at a fixed rate, each to another key.
fn use_all_over(trial: &Trial, server: &Server) -> Result<Vec<Row>, String> {
    let control = Arc::new(Control::default());
    let puts = paced::spawn_spread_puts(server, &control, NAME, trial.keys, VALUE_BYTES);
    let reads = paced::spawn_spread_reads(server, &control, NAME, trial.keys);
    let measured = trial.record(server, &control, vec![puts, reads])?;
    let rate = paced::PUTS_PER_SECOND;
    let label = |what| format!("{what} at {rate}/s all over {} values", trial.keys);
    Ok(vec![measured.latency_row(label("put"), 0), measured.latency_row(label("read"), 1)])
}

//! A large store: `--keys` keys (1,000,000) with values of 256 bytes, put once each on 10 x 50 streams. Measures the
//! memory it uses, the bytes it writes to the disk for each put, and how soon it answers after a clean restart.
//! Resident memory includes the pages of mapped files, which the kernel can drop; anonymous memory cannot be dropped.

use std::time::{Duration, Instant};

use kvorum_testkit::usage;

use super::Case;
use crate::device::Counter;
use crate::figures::{Figure, Row};
use crate::requests::{self, VALUE_BYTES};
use crate::trial::Trial;

const NAME: &str = "many/";

/// Time for the server to finish what it does in the background.
const SETTLING_TIME: Duration = Duration::from_secs(2);

pub const CASE: Case =
    Case { name: "many-keys", about: "memory, bytes written and restart with 1,000,000 keys", floor: false, run };

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let mut server = trial.start()?;
    let written = Counter::start(&trial.folder);
    let cpu_before = usage::cpu_time(server.pid())?;
    let started = Instant::now();
    trial.fill(&server, requests::fill(NAME, trial.keys, VALUE_BYTES))?;
    let elapsed = started.elapsed();
    std::thread::sleep(SETTLING_TIME);
    let cpu = usage::cpu_time(server.pid())? - cpu_before;
    let memory = usage::memory(server.pid())?;
    let keys = trial.keys as f64;
    let filled = Row::new(format!("{} new keys of 256 B", trial.keys))
        .with(Figure::PerSecond, keys / elapsed.as_secs_f64())
        .with(Figure::ServerCpu, cpu.as_secs_f64() / keys * 1e5)
        .with(Figure::PeakMemory, memory.peak_bytes as f64)
        .with(Figure::ResidentMemory, memory.resident_bytes as f64)
        .with(Figure::AnonymousMemory, memory.anonymous_bytes as f64);

    server.stop()?;
    let filled = filled.with_known(Figure::WrittenPerPut, written.bytes().map(|bytes| bytes / keys));
    let started = Instant::now();
    let until_ready = server.resume()?;
    let (found, _) = trial.count(&server, NAME)?;
    let until_answer = started.elapsed();
    if found != trial.keys {
        return Err(format!("{found} of {} keys after the restart", trial.keys));
    }
    // Kvorum loads its values after it has begun to answer.
    std::thread::sleep(SETTLING_TIME);
    let memory = usage::memory(server.pid())?;
    let restarted = Row::new(format!("restart with {} keys", trial.keys))
        .with(Figure::UntilReady, until_ready.as_secs_f64())
        .with(Figure::UntilAnswer, until_answer.as_secs_f64())
        .with(Figure::PeakMemory, memory.peak_bytes as f64)
        .with(Figure::ResidentMemory, memory.resident_bytes as f64)
        .with(Figure::AnonymousMemory, memory.anonymous_bytes as f64);
    Ok(vec![filled, restarted])
}

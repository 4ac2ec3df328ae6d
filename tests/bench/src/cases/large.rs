//! A store that is far larger than the memory for values: `--keys` keys with values of 3,900 bytes, put once each.
//! Measures how fast it fills, the latency of puts and reads across all keys, the memory it uses, how soon it is ready
//! after a restart, and how soon a new member has all data. For comparison, run it with few keys as well, and set
//! `ETCD_VALUE_BUDGET_BYTES`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::etcdserverpb::{MemberAddRequest, StatusRequest, StatusResponse};
use kvorum_testkit::process::initial_cluster;
use kvorum_testkit::usage;
use prost::Message;

use super::Case;
use crate::control::Control;
use crate::figures::{Figure, Row};
use crate::requests::{self, MEMBER_ADD, STATUS};
use crate::server::Server;
use crate::trial::Trial;
use crate::{paced, wire};

const NAME: &str = "large/";

/// One page of 4 KiB, together with the key and the header.
pub const VALUE_BYTES: usize = 3900;

/// Time for the disk to become idle.
const SETTLING_TIME: Duration = Duration::from_secs(5);

/// How long a new member may take to get all data.
const JOIN_TIME_MAX: Duration = Duration::from_secs(900);

/// Interval between checks of the new member's progress.
const JOIN_CHECK: Duration = Duration::from_millis(100);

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

    let mut joining = Server::prepare(&trial.program, &trial.folder)?;
    joining.member.name = "joining".to_owned();
    joining.member.set_initial_cluster(initial_cluster([&server.member, &joining.member]), true);
    let add = MemberAddRequest { peer_urls: vec![joining.member.peer_url().to_owned()], is_learner: true };
    trial.call(&server, MEMBER_ADD, wire::frame(&add))?;
    let goal = status(trial, &server)?.raft_index;
    let started = Instant::now();
    joining.resume_within(JOIN_TIME_MAX)?;
    while status(trial, &joining)?.raft_applied_index < goal {
        if started.elapsed() > JOIN_TIME_MAX {
            return Err(format!("the new member does not have all data after {} s", JOIN_TIME_MAX.as_secs()));
        }
        std::thread::sleep(JOIN_CHECK);
    }
    let joined = Row::new(format!("a new member gets {} values", trial.keys));
    rows.push(with_memory(joined.with(Figure::UntilFinished, started.elapsed().as_secs_f64()), &joining)?);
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
        .with(Figure::FileSize, status(trial, server)?.db_size as f64);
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

fn with_memory(row: Row, server: &Server) -> Result<Row, String> {
    let memory = usage::memory(server.pid())?;
    Ok(row
        .with(Figure::PeakMemory, memory.peak_bytes as f64)
        .with(Figure::ResidentMemory, memory.resident_bytes as f64)
        .with(Figure::AnonymousMemory, memory.anonymous_bytes as f64))
}

fn status(trial: &Trial, server: &Server) -> Result<StatusResponse, String> {
    let reply = trial.call(server, STATUS, wire::frame(&StatusRequest::default()))?;
    StatusResponse::decode(reply).map_err(|error| format!("StatusResponse: {error}"))
}

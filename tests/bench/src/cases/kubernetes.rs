//! Writes through Kubernetes' API server on a cluster of three members, with watches, lists and expiring events beside
//! them. The clients and the API server run in a Go program; they need far more CPU time than the members.

use std::process::Command;
use std::time::Duration;

use kvorum_testkit::tools;
use kvorum_testkit::usage;

use super::Case;
use crate::cluster::Cluster;
use crate::figures::{Figure, Row};
use crate::server::Processes;
use crate::trial::Trial;

/// Requests of the clients per second of the trial's time: about what the API server manages on two cores.
const REQUESTS_PER_SECOND: f64 = 1000.0;

pub const CASE: Case = Case {
    name: "kubernetes",
    about: "three members below Kubernetes' API server: writes of custom resources by 8 clients",
    floor: false,
    run,
};

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let program = tools::kubernetes_program("apiserver")?;
    let cluster = Cluster::start(trial)?;
    let pids = cluster.pids();
    let cpu = || pids.iter().map(|pid| usage::cpu_time(*pid)).sum::<Result<Duration, String>>();
    let addresses = cluster.urls();
    let requests = trial.time.as_secs_f64() * REQUESTS_PER_SECOND;
    let before = cpu()?;
    let mut load = Command::new(program);
    load.arg("-endpoints").arg(addresses.join(",")).arg("-requests").arg(format!("{requests:.0}"));
    let printed = tools::run(&mut load)?;
    let used = cpu()? - before;
    let number = |name: &str| {
        let line = printed.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        line.and_then(|value| value.parse::<f64>().ok()).ok_or_else(|| format!("no {name} in:\n{printed}"))
    };
    let writes = number("successful writes")?;
    let memory = pids.iter().map(|pid| usage::memory(*pid).map(|memory| memory.peak_bytes));
    let row = Row::new(CASE.about)
        .with(Figure::PerSecond, writes / number("seconds")?)
        .with(Figure::P50, number("median ms")? / 1e3)
        .with(Figure::P99, number("p99 ms")? / 1e3)
        .with(Figure::ServerCpu, used.as_secs_f64() / writes * 1e5)
        .with(Figure::PeakMemory, memory.sum::<Result<u64, String>>()? as f64);
    Ok(vec![row])
}

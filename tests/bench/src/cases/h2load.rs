//! Puts on 100 connections from nghttp2's `h2load`: a load generator that is not ours. It sends the same request each
//! time, so all puts have one key.

use std::process::Command;

use kvorum_testkit::{certificates, tools, usage};

use super::{Case, beside};
use crate::figures::{Figure, Row};
use crate::requests::{self, PUT, VALUE_BYTES};
use crate::trial::Trial;

pub const CASE: Case =
    Case { name: "put-h2load", about: "put 256 B to one key from h2load, 100 connections x 1", floor: false, run };

fn run(trial: &Trial) -> Result<Vec<Row>, String> {
    let program = tools::program("h2load").map_err(|error| format!("{error}; Debian has it in nghttp2-client"))?;
    let server = trial.start()?;
    let body = requests::put_body(requests::key("put/", 0), requests::value(VALUE_BYTES, 0));
    let mut h2load = Command::new(program);
    h2load.args(["--clients=100", "--header=content-type: application/grpc", "--header=te: trailers", "--data"]);
    h2load.arg(certificates::write(server.member.folder(), "request", body));
    h2load.arg(format!("--duration={}ms", trial.time.as_millis())).arg(format!("{}{PUT}", server.member.url()));
    trial.wait_for_others();
    let revision = beside::revision(trial, &server)?;
    let cpu_before = usage::cpu_time(server.pid())?;
    let printed = tools::run(&mut h2load)?;
    let cpu = usage::cpu_time(server.pid())? - cpu_before;
    let replies = successes(&printed).ok_or_else(|| format!("h2load had failures or no replies:\n{printed}"))?;
    // h2load sees HTTP's status, which is 200 for gRPC's errors too.
    let executed = beside::revision(trial, &server)? - revision;
    if executed < replies {
        return Err(format!("only {executed} of {replies} answered puts were executed"));
    }
    let row = Row::new(CASE.about)
        .with(Figure::PerSecond, replies as f64 / trial.time.as_secs_f64())
        .with(Figure::ServerCpu, cpu.as_secs_f64() / replies as f64 * 1e5)
        .with(Figure::PeakMemory, usage::memory(server.pid())?.peak_bytes as f64);
    Ok(vec![row])
}

/// The number of requests that succeeded, unless there was none or one failed.
fn successes(printed: &str) -> Option<i64> {
    let counts = printed.lines().find_map(|line| line.strip_prefix("requests: "))?;
    let count = |name| counts.split(", ").find_map(|part| part.strip_suffix(name)?.trim().parse::<i64>().ok());
    count("succeeded").filter(|&succeeded| succeeded > 0 && count("failed") == Some(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_without_failures_counts() {
        let printed = |succeeded, failed| {
            format!(
                "finished in 1.00s, 70.00 req/s, 4.1KB/s\nrequests: 70 total, 170 started, 70 done, \
                 {succeeded} succeeded, {failed} failed, 0 errored, 0 timeout\n"
            )
        };
        assert_eq!(successes(&printed(70, 0)), Some(70));
        assert_eq!([successes(&printed(69, 1)), successes(&printed(0, 0)), successes("")], [None; 3]);
    }
}

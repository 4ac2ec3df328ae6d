//! `kvorum-bench`: measures Kvorum and etcd with the same load, and prints a table. It tunes neither of them: both get
//! the same flags, the same disk and the same order of cases.
//!
//! How to read it. Every run starts a server on an empty folder, prepares what its case needs, warms up for a quarter
//! of the time (at most a second), then records. The servers take turns, in changing order; the table has
//! medians. The load is a closed loop in this process, on the same cores as the server. So requests per second depend
//! on what the load generator leaves of the machine, while CPU seconds per 100,000 requests hardly do. Where "others'
//! CPU" is more than a few percent, something else was running, and rates and latencies mean little. The floor is an
//! empty tonic service with replies of the same size.

mod abuse;
mod api_server;
mod cases;
mod clients;
mod cluster;
mod compare;
mod console;
mod control;
mod control_plane;
mod costs;
mod device;
mod difference;
mod extras;
mod figures;
mod floor;
mod histogram;
mod http2;
mod isolation;
mod json;
mod load;
mod log_records;
mod metrics;
mod paced;
mod page;
mod report;
mod requests;
mod search;
mod server;
mod start_line;
mod streams;
mod tls;
mod trial;
mod watching;
mod width;
mod wire;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "usage: kvorum-bench compare [--etcd PATH | --before PATH] --kvorum PATH [options]
       kvorum-bench page --etcd PATH --kvorum PATH --page PATH --build NAME [--only TABLE,...] [--scale N] [--dir PATH]
       kvorum-bench compare-clients [--etcd PATH] [--kvorum PATH] --client NAME=PATH... [options]
       kvorum-bench abuse [--etcd PATH] [--kvorum PATH] [--only ATTACK,...] [--seconds N] [--dir PATH]
       kvorum-bench costs --kvorum PATH [--only NAME,... | --write]
       kvorum-bench list
       kvorum-bench floor --listen-client-urls=http://ADDRESS

options of compare:
  --before PATH     compare with another build of Kvorum, and print the differences with their margins of error
  --with EXTRA,...  the same for Kvorum without and with archive, audit, traces, a console in use, a constant scrub,
                    or no-budget (no values in memory)
  --together        run the servers at the same time, so that a noisy machine slows both alike; use it with taskset -c 0
  --only CASE,...   only these cases; `list` prints all
  --profile NAME    cloud (5 ms syncs with a long tail, 1 ms round trips between members) or distant (20 ms, 60 ms)
  --sync-ms N       add this time to every sync. With this or --profile, the default case is cluster-steady
  --seconds N       recorded time of a run (default 5)
  --runs N          runs per case and server; the median is printed (default 3)
  --keys N          keys of the large cases (default 1000000)
  --dir PATH        where the servers keep their data (default target/bench)
  --others-max N    repeat a run, up to 8 times, while other processes use more than N percent of the machine
  --no-floor        leave out the empty tonic service
  --markdown        print a Markdown table
  --search N        in place of the cases, try N random combinations of data and requests, and print those that cost
                    more than in etcd, or more than their reply justifies. --keys is 32000 then
  --memory-search N in place of the cases, try N mixes of loads on members in small control groups, five for each seed.
                    With --etcd, the error of a load counts only if etcd serves that load in the same memory
  --floods N        in place of the cases, compare the latency of a quiet client with etcd's beside N random floods
  --width           in place of the cases, compare the CPU time of each feature with etcd's, on a small and a ten times
                    larger input. The tools must be beside their servers. --only takes parts: reads, writes, watches,
                    leases, locks, auth, connections, maintenance, json, proxies, kvorumctl, kvorumutl, archive
  --seed S          the seed of the inputs (default 1). In a search, each further 25 combinations have the next seed

options of compare-clients: --only, --seconds (default 3), --runs, --dir, --markdown";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.split_first() {
        Some((command, rest)) if command == "compare" => compare::run(rest),
        Some((command, rest)) if command == "compare-clients" => clients::run(rest),
        Some((command, rest)) if command == "costs" => costs::run(rest),
        Some((command, rest)) if command == "page" => page::run(rest),
        Some((command, rest)) if command == "abuse" => abuse::run(rest),
        Some((command, rest)) if command == "floor" => floor::run(rest),
        Some((command, [])) if command == "list" => {
            for case in cases::ALL.iter().chain(cases::BY_NAME) {
                println!("{:20} {}", case.name, case.about);
            }
            Ok(())
        }
        _ => Err(USAGE.to_owned()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("{message}");
            ExitCode::FAILURE
        }
    }
}

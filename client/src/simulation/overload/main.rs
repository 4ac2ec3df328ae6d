//! The program with which `tests/interop` compares releases. It copies this folder into the examples of each client,
//! so this file is no module of the crate. It prints one line of figures for each seed below its argument.

mod server;
mod workload;

fn main() {
    let seeds: u64 = std::env::args().nth(1).and_then(|seeds| seeds.parse().ok()).expect("the number of seeds");
    for seed in 0..seeds {
        let workload::Outcome { scenario, requests, logins, failed_reads, lost_sessions, lasting_outages, .. } =
            workload::run(seed);
        println!("{requests} {logins} {failed_reads} {lost_sessions} {lasting_outages} {scenario}");
    }
}

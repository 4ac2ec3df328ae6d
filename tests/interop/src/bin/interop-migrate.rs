//! `cargo xtask migrate`: repeatedly migrates a live cluster from etcd to Kvorum and back, and prints a table of what
//! that cost clients. Fails at once if an event or write is lost or repeated.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use kvorum_interop::migration::{Migration, Pace, Programs, Report, Step, run};
use kvorum_testkit::tools;

const USAGE: &str = "usage: cargo xtask migrate [--rounds N] [--calm-seconds N] [--in-place | --replace] [--kvorum \
    PATH] [--etcd PATH]";

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match migrate(std::env::args().skip(1)).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

async fn migrate(mut arguments: impl Iterator<Item = String>) -> Result<(), String> {
    let mut rounds = 1;
    let mut calm = 2;
    let mut steps = Step::ALL.to_vec();
    let mut kvorum = None;
    let mut etcd = None;
    while let Some(flag) = arguments.next() {
        let mut value = || arguments.next().ok_or_else(|| USAGE.to_owned());
        let number = |text: String| text.parse::<u64>().map_err(|_| USAGE.to_owned());
        match flag.as_str() {
            "--rounds" => rounds = number(value()?)?,
            "--calm-seconds" => calm = number(value()?)?,
            "--in-place" => steps.retain(|step| step.is_in_place()),
            "--replace" => steps.retain(|step| !step.is_in_place()),
            "--kvorum" => kvorum = Some(value()?.into()),
            "--etcd" => etcd = Some(value()?.into()),
            _ => return Err(USAGE.to_owned()),
        }
    }
    let kvorum = kvorum.unwrap_or_else(tools::server_under_test);
    let programs = Programs { kvorum, etcd: etcd.map_or_else(tools::etcd, Ok)? };
    let pace = Pace {
        writers: 8,
        pause: Duration::from_millis(10),
        watchers: 4,
        leases: 10,
        lease_seconds: 90,
        calm: Duration::from_secs(calm),
    };
    let mut sums = BTreeMap::<Step, Vec<Report>>::new();
    let mut events = 0;
    let mut watchers = 0;
    let mut leases = 0;
    for round in 0..rounds {
        let migration =
            Migration { programs: programs.clone(), steps: steps.clone(), pace: pace.clone(), flags: Vec::new() };
        let reports = run(&migration).await?;
        println!("round {}: {reports}", round + 1);
        events += reports.events;
        watchers = reports.watchers;
        leases = reports.leases;
        for report in reports.steps {
            sums.entry(report.step).or_default().push(report);
        }
    }
    println!(
        "{rounds} rounds; {events} events, each seen once and in order by each of {watchers} watchers; {leases} leases"
    );
    print_table(&sums);
    Ok(())
}

fn print_table(sums: &BTreeMap<Step, Vec<Report>>) {
    println!(
        "\n| step | members changed | requests | failed | of these writes in doubt | longest pause of writes | slowest \
         request |"
    );
    println!("|---|---|---|---|---|---|---|");
    for (step, reports) in sums {
        let sum = |of: &dyn Fn(&Report) -> u64| reports.iter().map(of).sum::<u64>();
        let requests = sum(&|report| report.counts.writes + report.counts.reads);
        let failed = sum(&|report| report.counts.failures());
        let in_doubt = sum(&|report| report.counts.in_doubt);
        let pause = reports.iter().map(|report| report.counts.longest_pause).max().unwrap_or_default();
        let slowest = reports.iter().map(|report| report.counts.slowest).max().unwrap_or_default();
        let changed = reports.len() * 3;
        println!("| {step} | {changed} | {requests} | {failed} | {in_doubt} | {pause:.2?} | {slowest:.2?} |");
    }
}

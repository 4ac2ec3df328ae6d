//! `cargo xtask faults`: runs clusters of real processes under faults for as long as requested and prints statistics.
//! It judges nothing itself.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use kvorum_interop::damage_trial;
use kvorum_interop::disk::forgetful_disk;
use kvorum_interop::faults::{Programs, Report, Round, repeat, run as run_round};
use kvorum_testkit::profile::Profile;
use kvorum_testkit::{tools, wait};

const USAGE: &str = "usage: cargo xtask faults [--profile local|cloud|distant] [--kvorum PATH] [--minutes N] [--seed \
    S] [--members 3|5] [--round-seconds N] [--rounds N] [--why-percent N]
       cargo xtask faults --damages N [--kvorum PATH] [--seed S] [--members 1|3]";

/// How many damage trials run at the same time. They mostly wait.
const TRIALS_AT_ONCE: usize = 6;

/// Leases in each cluster of the local profile.
const LEASES: usize = 100_000;

/// How often faults last until the answer of `kvorumctl why` can be compared with them. That takes about ten seconds.
const WHY_PERCENT: usize = 20;

fn main() -> ExitCode {
    match run_all(std::env::args().skip(1)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

fn run_all(mut arguments: impl Iterator<Item = String>) -> Result<(), String> {
    let mut minutes = 5;
    let mut seed = 1;
    let mut members = None;
    let mut round_seconds = 30;
    let mut rounds = u64::MAX;
    let mut profile = Profile::LOCAL;
    let mut server = None;
    let mut why_percent = WHY_PERCENT;
    let mut damages = None;
    while let Some(flag) = arguments.next() {
        let value = arguments.next().ok_or(USAGE)?;
        match (flag.as_str(), value.parse::<u64>().ok()) {
            ("--profile", _) => profile = Profile::named(&value)?,
            ("--kvorum", _) => server = Some(value.into()),
            ("--minutes", Some(number)) => minutes = number,
            ("--seed", Some(number)) => seed = number,
            ("--members", Some(number @ (1 | 3 | 5))) => members = Some(number),
            ("--damages", Some(number)) => damages = Some(number),
            ("--round-seconds", Some(number)) => round_seconds = number,
            ("--rounds", Some(number)) => rounds = number,
            ("--why-percent", Some(number @ ..=100)) => why_percent = number as usize,
            _ => return Err(USAGE.to_owned()),
        }
    }
    let server = server.unwrap_or_else(tools::server_under_test);
    match (damages, members) {
        (Some(count), _) => return run_damage_trials(&server, seed..seed + count, members),
        (None, Some(1)) => return Err(USAGE.to_owned()),
        (None, _) => {}
    }
    let programs = Programs { server, kvorumctl: tools::kvorumctl(), library: forgetful_disk()? };
    let began = Instant::now();
    let mut sum = Report::default();
    for number in 0..rounds {
        // Alternate between both cluster sizes.
        let size = members.unwrap_or(if number.is_multiple_of(2) { 3 } else { 5 });
        let mut round = Round::new(seed + number, size as usize, Duration::from_secs(round_seconds), profile);
        round.why_percent = why_percent;
        if profile == Profile::LOCAL {
            round.load.leases = LEASES;
        }
        let report =
            run_round(&programs, &round).map_err(|failure| format!("{failure}\nrepeat: {}", repeat(&round)))?;
        println!("seed {}, {size} members: {report}", round.seed);
        report.tally.why.missed.iter().for_each(|text| println!("  why missed that {text}"));
        report.tally.why.wrong.iter().for_each(|text| println!("  why was wrong about {text}"));
        sum.add(&report);
        if rounds == u64::MAX && began.elapsed() >= Duration::from_secs(60 * minutes) {
            break;
        }
    }
    println!("all: {sum}");
    for (fault, count) in &sum.tally.faults {
        println!("  {fault:?}: {count}");
    }
    Ok(())
}

/// Runs one damage trial for each seed. Without `members`, clusters have one and three members in turn.
fn run_damage_trials(server: &Path, seeds: Range<u64>, members: Option<u64>) -> Result<(), String> {
    let seeds = Mutex::new(seeds);
    let counts = Mutex::new(BTreeMap::new());
    let next_seed = || seeds.lock().expect("no panic").next();
    let run_trials = || {
        while let Some(seed) = next_seed() {
            let size = members.unwrap_or(if seed.is_multiple_of(2) { 3 } else { 1 }) as usize;
            wait::run(async {
                let outcome = damage_trial::run(server, seed, size).await;
                let outcome = outcome.inspect_err(|failure| eprintln!("{failure}")).ok();
                *counts.lock().expect("no panic").entry((size, outcome)).or_insert(0) += 1;
            });
        }
    };
    std::thread::scope(|scope| (0..TRIALS_AT_ONCE).for_each(|_| _ = scope.spawn(run_trials)));

    let counts = counts.into_inner().expect("no panic");
    for ((size, outcome), count) in &counts {
        let outcome = outcome.map_or_else(|| "FAILED".to_owned(), |outcome| format!("{outcome:?}"));
        println!("clusters of {size}: {outcome}: {count}");
    }
    if counts.keys().all(|(_, outcome)| outcome.is_some()) { Ok(()) } else { Err("some trials failed".to_owned()) }
}

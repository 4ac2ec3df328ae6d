//! `cargo xtask test`: builds the tests, runs each in a process of its own, and ends with one summary. It uses nothing
//! but cargo, so that it does the same on every machine. It never repeats a test: one that fails only sometimes has
//! found a race.
//!
//! `list` finds the tests and says which [`Set`] each is in, `schedule` decides which may run together, `process` runs
//! one.

mod list;
mod process;
mod schedule;

use std::fmt::Write;
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use self::list::{Set, Test};
use self::process::{Outcome, Verdict};
use self::schedule::Schedule;
use crate::cargo::target_folder;

/// Runs with the arguments after the command's name.
pub fn run(arguments: &[&str]) -> Result<(), String> {
    let sets: &[Set] = match arguments {
        [] => &[Set::Basic],
        ["--extended", ..] => &[Set::Extended],
        _ => &[Set::Basic, Set::Extended],
    };
    let filters = match arguments {
        ["--extended" | "--all", rest @ ..] => rest,
        _ => arguments,
    };
    let (wants_alone, filters) = match filters {
        ["--alone", rest @ ..] => (Some(true), rest),
        ["--not-alone", rest @ ..] => (Some(false), rest),
        _ => (None, filters),
    };
    if let Some(unknown) = filters.iter().find(|filter| filter.starts_with('-')) {
        return Err(format!("test: unknown argument {unknown:?}"));
    }

    let mut tests = list::build(sets)?;
    if sets.contains(&Set::Extended) {
        schedule::check_names(&tests)?;
    }
    tests.retain(|test| filters.is_empty() || filters.iter().any(|filter| test.name.contains(filter)));
    tests.retain(|test| wants_alone.is_none_or(|wanted| schedule::runs_alone(&test.name) == wanted));
    if tests.is_empty() {
        return Err(format!("no test has one of these texts in its name: {filters:?}"));
    }
    list::optimize_simulations(&mut tests)?;

    let logs = target_folder()?.join("test-logs").join(std::process::id().to_string());
    std::fs::create_dir_all(&logs).map_err(|error| format!("{}: {error}", logs.display()))?;
    let began = Instant::now();
    let outcomes = run_all(&tests, &logs);
    // The folder stays if it has the output of a failed test.
    std::fs::remove_dir(&logs).ok();
    let summary = summary(&outcomes, began.elapsed());
    if outcomes.iter().any(Outcome::has_failed) {
        return Err(summary);
    }
    println!("{summary}");
    Ok(())
}

fn run_all(tests: &[Test], logs: &Path) -> Vec<Outcome> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut schedule = Schedule::new(tests.iter().map(|test| test.name.as_str()), cores);
    let mut outcomes = Vec::new();
    let (sender, ended) = channel();
    std::thread::scope(|scope| {
        while outcomes.len() < tests.len() {
            while let Some(number) = schedule.start_next() {
                let sender = sender.clone();
                let log = logs.join(format!("{number}.log"));
                scope.spawn(move || sender.send((number, process::run(&tests[number], &log))));
            }
            let (number, outcome) = ended.recv().expect("this thread has a sender");
            schedule.finish(number);
            println!("[{:4}/{}] {outcome}", outcomes.len() + 1, tests.len());
            outcomes.push(outcome);
        }
    });
    outcomes
}

/// Names each test that was skipped or has failed. The last line has the counts.
fn summary(outcomes: &[Outcome], time: Duration) -> String {
    let mut skipped = String::new();
    let mut failed = String::new();
    for Outcome { name, verdict, .. } in outcomes {
        let written = match verdict {
            Verdict::Passed => Ok(()),
            Verdict::Skipped { reasons } => writeln!(skipped, "SKIPPED {name}: {}", reasons.join("; ")),
            Verdict::Failed { reason, log, .. } => writeln!(failed, "FAILED {name}: {reason}; see {}", log.display()),
        };
        written.expect("a string takes any text");
    }
    let skipped_count = outcomes.iter().filter(|outcome| matches!(outcome.verdict, Verdict::Skipped { .. })).count();
    let failed_count = outcomes.iter().filter(|outcome| outcome.has_failed()).count();
    let passed_count = outcomes.len() - skipped_count - failed_count;
    let seconds = time.as_secs();
    format!("\n{skipped}{failed}{passed_count} passed, {failed_count} failed, {skipped_count} skipped in {seconds} s")
}

#[cfg(test)]
mod summaries {
    use super::*;

    #[test]
    fn failed_and_skipped_tests_are_named() {
        let failed = Verdict::Failed { reason: "exit status: 101".into(), log: "0.log".into(), output: String::new() };
        let skipped = Verdict::Skipped { reasons: vec!["go not installed".into()] };
        let outcomes = [("a", failed), ("b", Verdict::Passed), ("c", skipped), ("d", Verdict::Passed)]
            .map(|(name, verdict)| Outcome { name: name.into(), time: Duration::ZERO, verdict });
        assert_eq!(
            summary(&outcomes, Duration::from_secs(7)),
            "\nSKIPPED c: go not installed\nFAILED a: exit status: 101; see 0.log\n2 passed, 1 failed, 1 skipped in 7 s"
        );
    }
}

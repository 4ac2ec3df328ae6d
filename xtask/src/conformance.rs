//! `cargo xtask conformance`: runs etcd's own e2e tests, unchanged, against our programs under etcd's names. Each test
//! must pass, or end as `tests/clients/e2e/exceptions.txt` says. No test is ever repeated.
//!
//! `suite` runs one test, `results` reads its output, and `exceptions` judges the results.

mod exceptions;
mod results;
mod suite;

use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use self::exceptions::{Exceptions, Kind, Verdict};
use self::results::Results;
use self::suite::Suite;
use crate::cargo::{target_folder, workspace_root};

const EXCEPTIONS: &str = "tests/clients/e2e/exceptions.txt";

/// Most tests wait for elections and timeouts.
const JOBS_PER_CORE: usize = 3;

/// A test that runs for longer hangs. Go then prints its goroutines and exits.
const TIME_MAX: Duration = Duration::from_secs(600);

/// The limit for a test that is listed as hanging. It must be long enough for the test to pass once it is fixed.
const KNOWN_HANG_TIME_MAX: Duration = Duration::from_secs(75);

/// Tests whose names begin like this keep the processors busy and have tight deadlines, so each runs alone.
const ALONE: &[&str] = &[
    "TestWatchDelay",
    "TestCtlV3AuthCertCNWithWithConcurrentOperation",
    "TestCtlV3AuthFromKeyPerm",
    "TestEtcdHealthyWithTinySnapshotCatchupEntries",
];

/// Tests whose names begin like this take longest, so they start first.
const LONGEST: &[&str] = &[
    "TestMixVersions",
    "TestEtctlutlMigrate",
    "TestInPlaceRecovery",
    "TestRuntimeReconfig",
    "TestCtlV3MemberAddAsLearner",
    "TestClusterUpgrade",
    "TestCurlV3_MaxStreamsNoTLS",
    "TestForceNewCluster",
    "TestDowngrade",
];

struct Options<'a> {
    programs: Option<&'a Path>,
    jobs: usize,
    filters: Vec<&'a str>,
}

struct Outcome<'a> {
    test: &'a str,
    verdict: Verdict,
    has_leaked: bool,
}

/// Runs with the arguments after the command's name.
pub fn run(arguments: &[&str]) -> Result<(), String> {
    let Options { programs, jobs, filters } = parse_options(arguments)?;
    let suite = Suite::prepare(programs)?;
    let mut tests = suite.list()?;
    let text =
        fs::read_to_string(workspace_root().join(EXCEPTIONS)).map_err(|error| format!("{EXCEPTIONS}: {error}"))?;
    let exceptions = Exceptions::parse(&text, &tests).map_err(|error| format!("{EXCEPTIONS}: {error}"))?;

    tests.retain(|test| filters.is_empty() || filters.iter().any(|filter| test.contains(filter)));
    if tests.is_empty() {
        return Err(format!("no test has one of these texts in its name: {filters:?}"));
    }
    tests.sort_by_key(|test| LONGEST.iter().position(|start| test.starts_with(start)).unwrap_or(LONGEST.len()));
    let (alone, together): (Vec<_>, Vec<_>) =
        tests.into_iter().partition(|test| ALONE.iter().any(|start| test.starts_with(start)));

    let logs = target_folder()?.join("test-logs").join(format!("conformance-{}", std::process::id()));
    fs::create_dir_all(&logs).map_err(|error| format!("{}: {error}", logs.display()))?;
    let began = Instant::now();
    let run = |test| run_test(test, &suite, &exceptions, &logs);
    let mut outcomes = run_in_parallel(&together, jobs, run);
    outcomes.extend(run_in_parallel(&alone, 1, run));

    println!("\nThe output of each test is in {}, and the expected results are in {EXCEPTIONS}.", logs.display());
    let summary = summary(&outcomes, began.elapsed().as_secs())?;
    println!("{summary}");
    Ok(())
}

fn parse_options<'a>(arguments: &[&'a str]) -> Result<Options<'a>, String> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut options = Options { programs: None, jobs: cores * JOBS_PER_CORE, filters: Vec::new() };
    let mut arguments = arguments.iter().copied();
    while let Some(argument) = arguments.next() {
        match argument {
            "--programs" => options.programs = Some(Path::new(arguments.next().ok_or("--programs needs a folder")?)),
            "--jobs" => {
                let jobs = arguments.next().and_then(|jobs| jobs.parse::<NonZeroUsize>().ok());
                options.jobs = jobs.ok_or("--jobs needs a positive number")?.get();
            }
            _ if argument.starts_with('-') => return Err(format!("conformance: unknown argument {argument:?}")),
            _ => options.filters.push(argument),
        }
    }
    Ok(options)
}

fn run_in_parallel<'a>(
    tests: &'a [String],
    jobs: usize,
    run: impl Fn(&'a str) -> Outcome<'a> + Sync,
) -> Vec<Outcome<'a>> {
    let waiting = Mutex::new(tests.iter().map(String::as_str));
    let next = || waiting.lock().expect("no thread panics with this lock").next();
    let work = || std::iter::from_fn(next).map(&run).collect::<Vec<_>>();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.min(tests.len())).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("no worker panics")).collect()
    })
}

fn run_test<'a>(test: &'a str, suite: &Suite, exceptions: &Exceptions, logs: &Path) -> Outcome<'a> {
    if exceptions.has(Kind::Omitted, test) {
        return Outcome { test, verdict: Verdict::NotApplicable, has_leaked: false };
    }

    let time_max = if exceptions.has(Kind::Hangs, test) { KNOWN_HANG_TIME_MAX } else { TIME_MAX };
    let began = Instant::now();
    let ended = suite.run(test, time_max, &logs.join(format!("{test}.log"))).map_err(|error| error.to_string());
    let (verdict, has_leaked) = match ended.and_then(|(status, output)| Results::parse(&output, status.code())) {
        Ok(results) => (exceptions.judge(test, &results), results.has_leaked),
        Err(error) => (Verdict::Unexpected(vec![format!("{test}: {error}")]), false),
    };

    let label = match verdict {
        Verdict::Passed => "ok",
        Verdict::NotApplicable => "n/a",
        Verdict::KnownFailure => "known failure",
        Verdict::Unexpected(_) => "FAILED",
    };
    println!("{label:13} {:6.1} s  {test}", began.elapsed().as_secs_f64());
    Outcome { test, verdict, has_leaked }
}

/// Names each unexpected result, and is an error if there is one. The last line counts whole tests, not subtests.
fn summary(outcomes: &[Outcome], seconds: u64) -> Result<String, String> {
    let leaks = outcomes.iter().filter(|outcome| outcome.has_leaked);
    let mut lines: Vec<_> =
        leaks.map(|leak| format!("note: {} left goroutines in the test program", leak.test)).collect();
    for outcome in outcomes {
        if let Verdict::Unexpected(problems) = &outcome.verdict {
            lines.extend(problems.iter().map(|problem| format!("FAILED {problem}")));
        }
    }

    let count = |verdict| outcomes.iter().filter(|outcome| outcome.verdict == verdict).count();
    let passed = count(Verdict::Passed);
    let known = count(Verdict::KnownFailure);
    let not_applicable = count(Verdict::NotApplicable);
    let failed = outcomes.len() - passed - known - not_applicable;
    lines.push(format!(
        "{passed} passed, {failed} failed, {known} known to fail, {not_applicable} not applicable in {seconds} s"
    ));
    if failed == 0 { Ok(lines.join("\n")) } else { Err(lines.join("\n")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unexpected_result_fails_the_command() {
        let outcomes = [
            Outcome { test: "A", verdict: Verdict::Passed, has_leaked: true },
            Outcome { test: "B", verdict: Verdict::NotApplicable, has_leaked: false },
            Outcome { test: "C", verdict: Verdict::KnownFailure, has_leaked: false },
            Outcome { test: "D", verdict: Verdict::Unexpected(vec!["D/x: why".into()]), has_leaked: false },
        ];
        assert_eq!(
            summary(&outcomes[..3], 7).expect("all results are expected"),
            "note: A left goroutines in the test program\n1 passed, 0 failed, 1 known to fail, 1 not applicable in 7 s"
        );
        assert_eq!(
            summary(&outcomes[2..], 7).expect_err("one result is unexpected"),
            "FAILED D/x: why\n0 passed, 1 failed, 1 known to fail, 0 not applicable in 7 s"
        );
    }
}

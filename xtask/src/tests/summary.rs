//! Words the outcomes of a run: test by test for people, and part by part for `.ci/run`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::process::{Outcome, Verdict};

const SLOWEST_SHOWN: usize = 20;

/// Names the slowest tests, and each test that was skipped or has failed. The last line has only the counts.
pub fn of_tests(outcomes: &[Outcome], time: Duration) -> String {
    let mut slowest: Vec<&Outcome> = outcomes.iter().collect();
    slowest.sort_by_key(|outcome| Reverse(outcome.time));
    slowest.truncate(SLOWEST_SHOWN);
    let mut lines = vec![format!("\nThe tests took {} s. The slowest:", time.as_secs())];
    lines.extend(slowest.iter().map(|outcome| format!("{:6.1} s  {}", outcome.time.as_secs_f64(), outcome.name)));
    lines.push(String::new());

    let mut skipped = Vec::new();
    let mut failed = Vec::new();
    for Outcome { name, verdict, .. } in outcomes {
        match verdict {
            Verdict::Passed => {}
            Verdict::Skipped { reasons } => skipped.push(format!("SKIPPED {name}: {}", reasons.join("; "))),
            Verdict::Failed { reason, log, .. } => {
                failed.push(format!("FAILED {name}: {reason}; see {}", log.display()))
            }
        }
    }

    let passed = outcomes.len() - skipped.len() - failed.len();
    let counts = format!("{passed} passed, {} failed, {} skipped", failed.len(), skipped.len());
    [lines, skipped, failed, vec![counts]].concat().join("\n")
}

/// A line for each part: its name, the sum of its tests' seconds, how many tests fail the run, and how many ran.
pub fn of_parts<'a>(outcomes: impl Iterator<Item = (&'a str, &'a Outcome)>, may_skip: bool) -> String {
    let mut parts: BTreeMap<&str, Vec<&Outcome>> = BTreeMap::new();
    for (part, outcome) in outcomes {
        parts.entry(part).or_default().push(outcome);
    }

    let mut lines = String::new();
    for (part, outcomes) in parts {
        let time: Duration = outcomes.iter().map(|outcome| outcome.time).sum();
        let failures = outcomes.iter().filter(|outcome| !outcome.is_accepted(may_skip)).count();
        lines += &format!("{part} {} {failures} {}\n", time.as_secs(), outcomes.len());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(name: &str, seconds: u64, verdict: Verdict) -> Outcome {
        Outcome { name: name.into(), time: Duration::from_secs(seconds), verdict }
    }

    fn outcomes() -> [Outcome; 4] {
        let failed = Verdict::Failed { reason: "exit status: 101".into(), log: "0.log".into(), output: String::new() };
        let skipped = Verdict::Skipped { reasons: vec!["go not installed".into()] };
        [("a", 2, failed), ("b", 4, Verdict::Passed), ("c", 0, skipped), ("d", 3, Verdict::Passed)]
            .map(|(name, seconds, verdict)| outcome(name, seconds, verdict))
    }

    #[test]
    fn failed_and_skipped_tests_are_named() {
        assert_eq!(
            of_tests(&outcomes(), Duration::from_secs(7)),
            "\nThe tests took 7 s. The slowest:\n   4.0 s  b\n   3.0 s  d\n   2.0 s  a\n   0.0 s  c\n\n\
             SKIPPED c: go not installed\nFAILED a: exit status: 101; see 0.log\n2 passed, 1 failed, 1 skipped"
        );
    }

    #[test]
    fn only_the_twenty_slowest_tests_are_listed() {
        let outcomes = Vec::from_iter((1..=30).map(|seconds| outcome("a", seconds, Verdict::Passed)));
        let summary = of_tests(&outcomes, Duration::ZERO);
        assert!(summary.ends_with("  11.0 s  a\n\n30 passed, 0 failed, 0 skipped"), "{summary}");
    }

    #[test]
    fn a_skipped_test_fails_its_part_if_tools_are_required() {
        let outcomes = outcomes();
        let lines = |may_skip| of_parts(["one", "one", "two", "one"].into_iter().zip(&outcomes), may_skip);
        assert_eq!(lines(true), "one 9 1 3\ntwo 0 0 1\n");
        assert_eq!(lines(false), "one 9 1 3\ntwo 0 1 1\n");
    }
}

//! Reads what a Go test program prints with `-test.v=test2json`.

/// Go puts this character before the lines of its protocol, to tell them from what tests print.
const MARKER: char = '\u{16}';

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Status {
    Passed,
    Failed,
    Skipped,
    /// The test was running when the test program timed out or crashed.
    Unfinished,
}

/// The results of one test.
#[derive(Debug, PartialEq)]
pub struct Results {
    /// The test and its subtests, except those whose status only repeats that of their own subtests.
    pub cases: Vec<(String, Status)>,
    /// The test passed, and then the suite's `TestMain` found running goroutines. That check looks at the test program,
    /// not at the members, and gives goroutines no time to end, so it also trips with etcd. The check that tests make
    /// themselves waits, and fails the test like any assertion.
    pub has_leaked: bool,
}

impl Results {
    /// Fails if the results do not explain how the program ended: a panic in one subtest hides the following ones.
    pub fn parse(output: &str, exit_code: Option<i32>) -> Result<Results, String> {
        let lines: Vec<&str> = output.split(MARKER).skip(1).filter_map(|text| text.lines().next()).collect();
        let ended: Vec<_> = lines.iter().copied().filter_map(parse_case).collect();
        let status_of = |name| ended.iter().find(|case| case.0 == name).map_or(Status::Unfinished, |case| case.1);
        let started = lines.iter().filter_map(|line| line.strip_prefix("=== RUN")).map(str::trim);
        let all: Vec<_> = started.map(|name| (name.to_owned(), status_of(name))).collect();

        let has_leaked = match (lines.last().copied(), exit_code, &all[..]) {
            (_, _, []) => return Err("the test program ran no test".to_owned()),
            (Some("PASS"), Some(1), _) => true,
            (Some("PASS"), Some(0), _) | (Some("FAIL"), Some(1), _) => false,
            // Go exits with 2 after a timeout or a panic. A test without subtests that panics has simply failed.
            (_, Some(2), [(_, Status::Unfinished), ..] | [(_, Status::Failed)]) => false,
            _ => return Err("the test program crashed".to_owned()),
        };

        let repeats_subtests = |(name, status): &(String, Status)| {
            let mut subtests = all.iter().filter(|(other, _)| other != name && is_within(other, name));
            subtests.any(|(_, of_subtest)| *status == Status::Passed || status == of_subtest)
        };
        let cases: Vec<_> = all.iter().filter(|case| !repeats_subtests(case)).cloned().collect();
        Ok(Results { cases, has_leaked })
    }
}

/// Whether `name` is `test` or one of its subtests.
pub fn is_within(name: &str, test: &str) -> bool {
    name.strip_prefix(test).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Reads a line such as `--- PASS: TestPut/TLS (0.25s)`.
fn parse_case(line: &str) -> Option<(&str, Status)> {
    let mut words = line.trim_start().strip_prefix("--- ")?.split(' ');
    let status = match words.next()? {
        "PASS:" => Status::Passed,
        "FAIL:" => Status::Failed,
        "SKIP:" => Status::Skipped,
        _ => return None,
    };
    Some((words.next()?, status))
}

#[cfg(test)]
mod tests {
    use super::Status::*;
    use super::*;

    /// The tests in `started` begin, and `output` follows, in which `^` stands for the marker.
    fn parse(started: &[&str], output: &str, exit_code: i32) -> Result<Results, String> {
        let started: Vec<_> = started.iter().map(|name| format!("^=== RUN   {name}\n")).collect();
        Results::parse(&(started.concat() + output).replace('^', &MARKER.to_string()), Some(exit_code))
    }

    #[test]
    fn a_parent_counts_only_if_its_subtests_do_not_explain_its_status() {
        let cases = |output, exit_code| parse(&["A", "A/x"], output, exit_code).expect("the output is complete").cases;
        assert_eq!(cases("^--- SKIP: A/x (0s)\n^--- PASS: A (0s)\n^PASS\n", 0), [("A/x".into(), Skipped)]);
        assert_eq!(cases("^--- FAIL: A/x (0s)\n^--- FAIL: A (0s)\n^FAIL\n", 1), [("A/x".into(), Failed)]);
        assert_eq!(cases("panic: test timed out\n", 2), [("A/x".into(), Unfinished)]);
        assert_eq!(
            cases("^--- PASS: A/x (0s)\n^--- FAIL: A (0s)\n^FAIL\n", 1),
            [("A".into(), Failed), ("A/x".into(), Passed)]
        );
    }

    #[test]
    fn only_marked_lines_count() {
        let output = "--- FAIL: A (0s)\nhalf a line^--- PASS: A (0s)\n^PASS\nFAIL\n";
        assert_eq!(parse(&["A"], output, 0), Ok(Results { cases: vec![("A".into(), Passed)], has_leaked: false }));
    }

    #[test]
    fn a_leak_is_told_from_a_crash() {
        let passed = "^--- PASS: A (0s)\n^PASS\n";
        assert!(parse(&["A"], passed, 1).expect("the output is complete").has_leaked);
        assert!(parse(&["A"], passed, 2).is_err());
        assert!(parse(&[], "^PASS\n", 0).is_err());
    }

    #[test]
    fn a_panic_is_an_ordinary_failure_unless_it_can_hide_subtests() {
        assert_eq!(
            parse(&["A"], "^--- FAIL: A (0s)\n", 2).expect("the output is complete").cases,
            [("A".into(), Failed)]
        );
        assert!(parse(&["A", "A/x"], "^--- FAIL: A/x (0s)\n^--- FAIL: A (0s)\n", 2).is_err());
    }
}

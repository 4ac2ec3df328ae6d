//! The list of tests that need not pass, and the verdict on a test's results. The list's own header explains its
//! format. An entry that no longer describes its test is an error, so the list cannot become stale.

use super::results::{Results, Status, is_within};

pub struct Exceptions<'a>(Vec<Entry<'a>>);

#[derive(Debug, PartialEq)]
pub enum Verdict {
    /// The test passed with all its subtests.
    Passed,
    /// The test or some of its subtests cannot apply. All other subtests passed.
    NotApplicable,
    KnownFailure,
    /// Has a line for each result that contradicts the list.
    Unexpected(Vec<String>),
}

struct Entry<'a> {
    name: &'a str,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    Fails,
    Hangs,
    Internals,
    Skips,
    Omitted,
}

impl<'a> Exceptions<'a> {
    /// `tests` names all tests of the suite. Subtests are known only after a run, so [`Self::judge`] checks them.
    pub fn parse(text: &'a str, tests: &[String]) -> Result<Self, String> {
        let mut entries: Vec<Entry> = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let [kind, name, _reason, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
                return Err(format!("this line needs a kind, a name and a reason: {line}"));
            };
            let kind = match kind {
                "fails" => Kind::Fails,
                "hangs" => Kind::Hangs,
                "internals" => Kind::Internals,
                "skips" => Kind::Skips,
                "omitted" if name.contains('/') => return Err(format!("{name}: only a whole test can be omitted")),
                "omitted" => Kind::Omitted,
                _ => return Err(format!("{name}: unknown kind {kind:?}")),
            };

            if !tests.iter().any(|test| is_within(name, test)) {
                return Err(format!("{name} does not exist"));
            }
            if entries.iter().any(|entry| is_within(name, entry.name) || is_within(entry.name, name)) {
                return Err(format!("{name} overlaps an earlier entry"));
            }
            entries.push(Entry { name, kind });
        }
        Ok(Exceptions(entries))
    }

    /// Whether the test or one of its subtests has an entry of this kind.
    pub fn has(&self, kind: Kind, test: &str) -> bool {
        self.0.iter().any(|entry| entry.kind == kind && is_within(entry.name, test))
    }

    pub fn judge(&self, test: &str, results: &Results) -> Verdict {
        let entries: Vec<&Entry> = self.0.iter().filter(|entry| is_within(entry.name, test)).collect();
        let mut problems = Vec::new();
        for (name, status) in &results.cases {
            let kind = entries.iter().find(|entry| is_within(name, entry.name)).map(|entry| entry.kind);
            let problem = match (status, kind) {
                (Status::Passed, None)
                | (Status::Failed, Some(Kind::Fails | Kind::Internals))
                | (Status::Unfinished, Some(Kind::Hangs))
                | (Status::Skipped, Some(Kind::Skips)) => continue,
                (Status::Passed, _) => "passed, but is listed as an exception",
                (Status::Failed, _) => "failed",
                (Status::Skipped, _) => "was skipped",
                (Status::Unfinished, _) => "timed out or crashed",
            };
            problems.push(format!("{name} {problem}"));
        }
        for entry in &entries {
            if !results.cases.iter().any(|(name, _)| is_within(name, entry.name)) {
                problems.push(format!("{} is listed, but did not run", entry.name));
            }
        }

        if !problems.is_empty() {
            Verdict::Unexpected(problems)
        } else if entries.is_empty() {
            Verdict::Passed
        } else if entries.iter().any(|entry| matches!(entry.kind, Kind::Fails | Kind::Hangs)) {
            Verdict::KnownFailure
        } else {
            Verdict::NotApplicable
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Status::*;
    use super::*;

    fn parse(list: &str) -> Result<Exceptions<'_>, String> {
        Exceptions::parse(list, &["A".into(), "AB".into()])
    }

    fn judge(list: &str, cases: &[(&str, Status)]) -> Verdict {
        let cases = cases.iter().map(|&(name, status)| (name.to_owned(), status)).collect();
        parse(list).expect("the list is valid").judge("A", &Results { cases, has_leaked: false })
    }

    #[test]
    fn a_listed_test_never_counts_as_passed() {
        assert_eq!(judge("# comment\n\nfails AB why", &[("A", Passed)]), Verdict::Passed);
        assert_eq!(judge("skips A why", &[("A/x", Skipped), ("A/y", Skipped)]), Verdict::NotApplicable);
        assert_eq!(judge("internals A/x why", &[("A/x", Failed), ("A/y", Passed)]), Verdict::NotApplicable);
        assert_eq!(judge("fails A/x why\nskips A/y why", &[("A/x", Failed), ("A/y", Skipped)]), Verdict::KnownFailure);
        assert_eq!(judge("hangs A why", &[("A", Unfinished)]), Verdict::KnownFailure);
    }

    #[test]
    fn results_that_contradict_the_list_are_named() {
        let check =
            |list, cases, problem: &str| assert_eq!(judge(list, cases), Verdict::Unexpected(vec![problem.into()]));
        check("", &[("A", Failed)][..], "A failed");
        check("", &[("A/x", Skipped)], "A/x was skipped");
        check("fails A why", &[("A", Unfinished)], "A timed out or crashed");
        check("hangs A why", &[("A", Passed)], "A passed, but is listed as an exception");
        check("skips A why", &[("A", Failed)], "A failed");
        check("fails A why", &[("A", Skipped)], "A was skipped");
        check("fails A why", &[("A", Passed)], "A passed, but is listed as an exception");
        check("internals A why", &[("A/x", Failed), ("A/y", Passed)], "A/y passed, but is listed as an exception");
        check("fails A/x why", &[("A/x", Failed), ("A/xy", Failed)], "A/xy failed");
        check("fails A/z why", &[("A/x", Passed)], "A/z is listed, but did not run");
    }

    #[test]
    fn a_wrong_list_is_refused() {
        for list in ["fails A", "flies A why", "fails B why", "omitted A/x why", "fails A/x why\nskips A why"] {
            assert!(parse(list).is_err(), "{list}");
        }
    }

    #[test]
    fn only_an_omitted_test_is_not_run() {
        let exceptions = parse("omitted A why\nfails AB why").expect("the list is valid");
        assert!(exceptions.has(Kind::Omitted, "A") && !exceptions.has(Kind::Omitted, "AB"));
    }
}

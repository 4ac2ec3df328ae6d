//! Gives each test exactly one part of CI. The parts are listed in `.ci/parts`, which describes its own format.

use std::collections::{BTreeMap, BTreeSet};

use super::list::{Set, Test};
use crate::cargo::workspace_root;

const FILE: &str = ".ci/parts";

/// The part of all tests in [`Set::Basic`].
const BASIC: &str = "basic";

/// With this variable, testkit fails a test that asks for a long build.
const QUICK_VARIABLE: &str = "KVORUM_TEST_QUICK";

#[derive(Clone)]
pub struct Part {
    pub name: String,
    is_quick: bool,
}

pub struct Parts {
    basic: Part,
    /// The part of the extended tests that fit no pattern.
    default: Part,
    /// The parts by the beginnings of their tests' names.
    patterns: BTreeMap<String, Part>,
}

impl Parts {
    pub fn read() -> Result<Parts, String> {
        let text = std::fs::read_to_string(workspace_root().join(FILE)).map_err(|error| error.to_string());
        text.and_then(|text| Parts::parse(&text)).map_err(|error| format!("{FILE}: {error}"))
    }

    pub fn of(&self, test: &Test) -> &Part {
        match test.set {
            Set::Basic => &self.basic,
            Set::Extended => self.longest_pattern(test).map_or(&self.default, |pattern| &self.patterns[pattern]),
        }
    }

    pub fn mark_if_quick(&self, test: &mut Test) {
        if self.of(test).is_quick {
            test.variables.push((QUICK_VARIABLE.to_owned(), "1".into()));
        }
    }

    pub fn check_has_tests(&self, name: &str) -> Result<(), String> {
        if self.patterns.values().chain([&self.basic, &self.default]).any(|part| part.name == name) {
            return Ok(());
        }
        Err(format!("{FILE} has no part {name:?} with tests"))
    }

    /// Fails if a pattern decides the part of no test: a renamed test would silently move to another part.
    pub fn check_patterns(&self, tests: &[Test]) -> Result<(), String> {
        let extended = tests.iter().filter(|test| test.set == Set::Extended);
        let used: BTreeSet<&String> = extended.filter_map(|test| self.longest_pattern(test)).collect();
        let stale: Vec<&String> = self.patterns.keys().filter(|pattern| !used.contains(pattern)).collect();
        if stale.is_empty() { Ok(()) } else { Err(format!("{FILE}: no extended test is selected by {stale:?}")) }
    }

    fn longest_pattern(&self, test: &Test) -> Option<&String> {
        self.patterns.keys().filter(|pattern| test.name.starts_with(*pattern)).max_by_key(|pattern| pattern.len())
    }

    fn parse(text: &str) -> Result<Parts, String> {
        let mut parts: Vec<Part> = Vec::new();
        let mut patterns = BTreeMap::new();
        let mut takes_patterns = false;
        for line in text.lines() {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words[..] {
                [] | ["#", ..] => {}
                _ if line.starts_with(char::is_whitespace) => {
                    // `.ci/run` would never run the tests of a part of another kind.
                    let part = parts.last().filter(|_| takes_patterns);
                    let part = part.ok_or_else(|| format!("{line:?} follows no part of the kind `tests`"))?;
                    if patterns.insert(line.trim().to_owned(), part.clone()).is_some() {
                        return Err(format!("{line:?} is listed twice"));
                    }
                }
                [name, level @ ("quick" | "full"), kind @ ("command" | "idle" | "alone" | "tests"), ..] => {
                    if parts.iter().any(|part| part.name == name) {
                        return Err(format!("{name:?} is listed twice"));
                    }
                    parts.push(Part { name: name.to_owned(), is_quick: level == "quick" });
                    takes_patterns = kind == "tests";
                }
                _ => return Err(format!("expected a part's name, level and kind in {line:?}")),
            }
        }

        let basic = parts.into_iter().find(|part| part.name == BASIC).ok_or("the part `basic` is missing")?;
        let default = patterns.remove("*").ok_or("no part has the pattern `*`")?;
        Ok(Parts { basic, default, patterns })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str =
        "# A comment\nbasic quick command\ncore quick tests go\n  *\n  a b::c\n\nlong full tests\n  a b::\n";

    fn parts() -> Parts {
        Parts::parse(TEXT).expect("the text is valid")
    }

    fn test(name: &str, set: Set) -> Test {
        Test { name: name.into(), set, program: "".into(), arguments: vec![], folder: "".into(), variables: vec![] }
    }

    #[test]
    fn every_test_has_one_part_and_knows_whether_it_is_quick() {
        for (name, set, part, is_quick) in [
            ("a b::d", Set::Basic, "basic", true),
            ("a b::d", Set::Extended, "long", false),
            ("a b::c", Set::Extended, "core", true),
            ("a new test", Set::Extended, "core", true),
        ] {
            let mut test = test(name, set);
            assert_eq!(parts().of(&test).name, part, "{test:?}");
            assert_eq!(parts().check_has_tests(part), Ok(()));

            parts().mark_if_quick(&mut test);
            assert_eq!(test.variables.iter().any(|(name, _)| name == kvorum_testkit::builds::QUICK), is_quick);
        }
        assert!(parts().check_has_tests("other").is_err());
    }

    #[test]
    fn a_pattern_that_selects_no_extended_test_is_refused() {
        let check = |name, set| parts().check_patterns(&[test("a b::c", Set::Extended), test(name, set)]);
        assert_eq!(check("a b::d", Set::Extended), Ok(()));
        assert!(check("a renamed::d", Set::Extended).is_err());
        assert!(check("a b::d", Set::Basic).is_err());
    }

    #[test]
    fn a_list_that_would_lose_a_test_or_give_it_two_parts_is_refused() {
        for (right, wrong, error) in [
            ("  *\n", "", "no part has the pattern"),
            ("basic", "other", "`basic` is missing"),
            ("a b::c", "a b::", "listed twice"),
            ("long", "core", "listed twice"),
            ("full tests", "full command", "follows no part"),
            ("full", "never", "expected a part's"),
        ] {
            let found = Parts::parse(&TEXT.replace(right, wrong)).map(drop).expect_err(wrong);
            assert!(found.contains(error), "{found}");
        }
    }
}

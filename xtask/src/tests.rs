//! `cargo xtask test`: builds the tests, runs each in a process of its own, and ends with one summary. It uses nothing
//! but cargo, so that it does the same on every machine. It never repeats a test: one that fails only sometimes has
//! found a race.
//!
//! `list` finds the tests and says which [`Set`] each is in, `parts` says in which part of CI, `schedule` decides which
//! may run together, `process` runs one, and `summary` reports on all.

#[cfg(test)]
mod ci_script;
mod list;
mod parts;
mod process;
mod schedule;
mod summary;
#[cfg(test)]
mod untested_targets;

use std::path::Path;
use std::sync::mpsc::channel;
use std::time::Instant;

use self::list::{Set, Test};
use self::parts::Parts;
use self::process::Outcome;
use self::schedule::Schedule;
use crate::cargo::target_folder;

/// What the command line asks for. An empty list selects everything.
#[derive(Default)]
struct Options<'a> {
    sets: &'a [Set],
    parts: Vec<&'a str>,
    wants_alone: Option<bool>,
    filters: Vec<&'a str>,
    /// The file for [`summary::of_parts`].
    results: Option<&'a str>,
}

/// Runs with the arguments after the command's name.
pub fn run(arguments: &[&str]) -> Result<(), String> {
    let options = Options::parse(arguments)?;
    let parts = Parts::read()?;
    options.parts.iter().try_for_each(|name| parts.check_has_tests(name))?;

    let mut tests = list::build(options.sets)?;
    if options.sets.contains(&Set::Extended) {
        schedule::check_names(&tests)?;
        parts.check_patterns(&tests)?;
    }
    tests.retain(|test| options.selects(&test.name, &parts.of(test).name));
    if tests.is_empty() {
        // CI asks every part for its tests that run alone, and most parts have none.
        if options.filters.is_empty() && !options.parts.is_empty() {
            return Ok(());
        }
        return Err(format!("no test has one of these texts in its name: {:?}", options.filters));
    }
    tests.iter_mut().for_each(|test| parts.mark_if_quick(test));
    list::optimize_simulations(&mut tests)?;

    let logs = target_folder()?.join("test-logs").join(std::process::id().to_string());
    std::fs::create_dir_all(&logs).map_err(|error| format!("{}: {error}", logs.display()))?;
    let began = Instant::now();
    let outcomes = run_all(&tests, &logs);
    // The folder stays if it has the output of a failed test.
    std::fs::remove_dir(&logs).ok();

    let may_skip = std::env::var("KVORUM_REQUIRE_TOOLS").as_deref() != Ok("1");
    if let Some(file) = options.results {
        let by_part = tests.iter().map(|test| parts.of(test).name.as_str()).zip(&outcomes);
        std::fs::write(file, summary::of_parts(by_part, may_skip)).map_err(|error| format!("{file}: {error}"))?;
    }
    let summary = summary::of_tests(&outcomes, began.elapsed());
    if !outcomes.iter().all(|outcome| outcome.is_accepted(may_skip)) {
        return Err(summary);
    }
    println!("{summary}");
    Ok(())
}

impl<'a> Options<'a> {
    fn parse(arguments: &[&'a str]) -> Result<Options<'a>, String> {
        let sets: &[Set] = if arguments.is_empty() { &[Set::Basic] } else { &[Set::Basic, Set::Extended] };
        let mut options = Options { sets, ..Options::default() };
        let mut words = arguments.iter().copied();
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or_else(|| format!("test: {word} needs a value"));
            match word {
                "--all" => options.sets = sets,
                "--extended" => options.sets = &[Set::Extended],
                "--alone" => options.wants_alone = Some(true),
                "--not-alone" => options.wants_alone = Some(false),
                "--part" => options.parts.push(value()?),
                "--results" => options.results = Some(value()?),
                _ if word.starts_with('-') => return Err(format!("test: unknown argument {word:?}")),
                _ => options.filters.push(word),
            }
        }
        Ok(options)
    }

    fn selects(&self, name: &str, part: &str) -> bool {
        (self.parts.is_empty() || self.parts.contains(&part))
            && (self.filters.is_empty() || self.filters.iter().any(|filter| name.contains(filter)))
            && self.wants_alone.is_none_or(|wanted| schedule::runs_alone(name) == wanted)
    }
}

/// Returns the outcomes in the order of `tests`.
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
            outcomes.push((number, outcome));
        }
    });
    outcomes.sort_by_key(|(number, _)| *number);
    outcomes.into_iter().map(|(_, outcome)| outcome).collect()
}

#[cfg(test)]
mod command_lines {
    use super::*;

    fn parse(line: &str) -> Result<Options<'_>, String> {
        Options::parse(&Vec::from_iter(line.split_whitespace()))
    }

    #[test]
    fn arguments_select_the_sets() {
        let sets = |line| parse(line).expect("the line is valid").sets;
        assert_eq!(sets(""), [Set::Basic]);
        assert_eq!(sets("--extended --alone why::"), [Set::Extended]);
        for line in ["--all", "why::", "--part core"] {
            assert_eq!(sets(line), [Set::Basic, Set::Extended], "{line}");
        }
        assert!(parse("--part").is_err() && parse("--unknown").is_err());
    }

    #[test]
    fn a_test_must_fit_every_kind_of_selection() {
        let selects = |line| parse(line).expect("the line is valid").selects("kvorum-interop/load why::a", "faults");
        for line in ["--all", "other why::", "--part core --part faults", "--part faults --alone why::"] {
            assert!(selects(line), "{line}");
        }
        for line in ["other", "--part core why::", "--part faults --not-alone", "--part faults other"] {
            assert!(!selects(line), "{line}");
        }
    }
}

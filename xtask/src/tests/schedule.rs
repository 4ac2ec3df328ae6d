//! Decides which tests may run at the same time, and in which order they start. It starts nothing itself.

use super::list::Test;

/// Tests that saturate the machine, compare times, or expect a diagnosis that other load would change. Like the lists
/// below, it has the beginnings of names.
const ALONE: [&str; 5] = [
    "kvorum-interop/load full_speed::",
    "kvorum-interop/load why::",
    "kvorum-interop/suite refusals::refusals_match_etcd",
    "kvorum-interop/suite book::every_command",
    "kvorum-interop/load availability::",
];

const UNDER_LOAD: [&str; 2] = ["kvorum-interop/load ", "kvorum-interop/enrollment endurance::"];

/// How many ordinary tests may run beside a cluster under load, on any number of cores.
const BESIDE_LOAD_MAX: usize = 2;

/// These start first and in this order, so that no long test is left over at the end.
const LONGEST: [&str; 5] = [
    "kvorum-interop/suite mixed::lease_checkpoints",
    "kvorum-interop/suite ",
    "kvorum-disk ",
    "kvorum-sim/simulations ",
    "doc tests",
];

/// What a test needs of the machine, in the order in which tests start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Demand {
    /// One at a time, beside at most [`BESIDE_LOAD_MAX`] other tests.
    UnderLoad,
    Ordinary,
    /// Nothing else runs.
    Alone,
}

/// Tests are known by their position among the names that [`Schedule::new`] got.
pub struct Schedule {
    waiting: Vec<(usize, Demand)>,
    running: Vec<(usize, Demand)>,
    running_max: usize,
}

impl Schedule {
    pub fn new<'a>(names: impl Iterator<Item = &'a str>, cores: usize) -> Schedule {
        let mut names: Vec<(usize, &str)> = names.enumerate().collect();
        names.sort_by_key(|(_, name)| (demand(name), position(&LONGEST, name).unwrap_or(LONGEST.len())));
        let waiting = names.into_iter().map(|(number, name)| (number, demand(name))).collect();
        // Most tests wait more than they compute.
        Schedule { waiting, running: Vec::new(), running_max: 2 * cores + 1 }
    }

    /// A test that may start now. It counts as running until [`Self::finish`].
    pub fn start_next(&mut self) -> Option<usize> {
        let next = self.waiting.iter().position(|&(_, demand)| self.has_room_for(demand))?;
        let test = self.waiting.remove(next);
        self.running.push(test);
        Some(test.0)
    }

    pub fn finish(&mut self, number: usize) {
        self.running.retain(|&(running, _)| running != number);
    }

    fn has_room_for(&self, demand: Demand) -> bool {
        let is_running = |wanted| self.running.iter().any(|&(_, running)| running == wanted);
        let count = self.running.len();
        match demand {
            _ if is_running(Demand::Alone) => false,
            Demand::Alone => count == 0,
            Demand::UnderLoad => !is_running(Demand::UnderLoad) && count <= BESIDE_LOAD_MAX,
            Demand::Ordinary if is_running(Demand::UnderLoad) => count <= BESIDE_LOAD_MAX,
            Demand::Ordinary => count < self.running_max,
        }
    }
}

/// Fails if a name in this file fits no test: a renamed test would silently lose its place.
pub fn check_names(tests: &[Test]) -> Result<(), String> {
    let mut beginnings = ALONE.iter().chain(&UNDER_LOAD).chain(&LONGEST);
    match beginnings.find(|beginning| !tests.iter().any(|test| test.name.starts_with(**beginning))) {
        Some(beginning) => Err(format!("{}: no test's name begins with {beginning:?}", file!())),
        None => Ok(()),
    }
}

/// Whether a test needs the whole machine.
pub fn runs_alone(name: &str) -> bool {
    position(&ALONE, name).is_some()
}

fn demand(name: &str) -> Demand {
    if runs_alone(name) {
        Demand::Alone
    } else if position(&UNDER_LOAD, name).is_some() {
        Demand::UnderLoad
    } else {
        Demand::Ordinary
    }
}

fn position(beginnings: &[&str], name: &str) -> Option<usize> {
    beginnings.iter().position(|beginning| name.starts_with(beginning))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests that start together, if all of them end before the next ones start.
    fn rounds(names: &[&str], cores: usize) -> Vec<Vec<usize>> {
        let mut schedule = Schedule::new(names.iter().copied(), cores);
        let mut rounds = Vec::new();
        loop {
            let round: Vec<usize> = std::iter::from_fn(|| schedule.start_next()).collect();
            if round.is_empty() {
                return rounds;
            }
            round.iter().for_each(|&number| schedule.finish(number));
            rounds.push(round);
        }
    }

    #[test]
    fn more_cores_run_more_ordinary_tests() {
        assert_eq!(rounds(&["a"; 6], 1), [[0, 1, 2], [3, 4, 5]]);
        assert_eq!(rounds(&["a"; 6], 8), [[0, 1, 2, 3, 4, 5]]);
    }

    #[test]
    fn tests_are_isolated_on_any_number_of_cores() {
        let load = "kvorum-interop/load faults::a";
        let names = [ALONE[0], ALONE[2], "a", "b", "c", "d", load, load, LONGEST[0]];
        for cores in [1, 2, 8, 64] {
            assert_eq!(rounds(&names, cores), [&[6, 8, 2][..], &[7, 3, 4], &[5], &[1], &[0]], "{cores} cores");
        }
    }
}

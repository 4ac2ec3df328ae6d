//! Runs a round on all clusters in turn, and repeats it on those between which a difference remains. It starts no
//! process itself.

use std::collections::{BTreeMap, BTreeSet};

use super::cost::{Cost, Criterion};
use super::schedule::Round;

/// A kind of cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contender {
    Etcd,
    Release,
    Build,
    ReleaseWithRepair,
    BuildWithRepair,
}

/// This build, and what it must not be worse than.
const PAIRS: [(Contender, Contender); 4] = [
    (Contender::Build, Contender::Etcd),
    (Contender::Build, Contender::Release),
    (Contender::BuildWithRepair, Contender::Etcd),
    (Contender::BuildWithRepair, Contender::ReleaseWithRepair),
];

/// The costs of a round's events on each cluster. A list is shorter than the round if its cluster has not recovered,
/// and empty if the round could not be measured.
pub type Run = BTreeMap<Contender, Vec<Cost>>;

/// A respect in which an event is worse with this build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The event's position in its round.
    pub position: usize,
    pub ours: Contender,
    pub theirs: Contender,
    pub criterion: Criterion,
}

#[derive(Debug)]
pub struct Comparison {
    pub seed: u64,
    pub round: Round,
    /// The first run has all clusters.
    pub runs: Vec<Run>,
    /// The differences of the first run that no later run has refuted.
    pub findings: Vec<Finding>,
    /// Why runs could not be measured.
    pub errors: Vec<(Contender, String)>,
}

impl Comparison {
    /// Runs the round of a seed up to `runs_max` times. `measure` also gets the number of the run, from 1 on.
    pub fn of(
        seed: u64,
        runs_max: usize,
        mut measure: impl FnMut(&Round, Contender, usize) -> Result<Vec<Cost>, String>,
    ) -> Comparison {
        let round = Round::of_seed(seed);
        let mut findings = Vec::new();
        for position in 0..round.steps.len() {
            for (ours, theirs) in PAIRS {
                findings.extend(Criterion::all().map(|criterion| Finding { position, ours, theirs, criterion }));
            }
        }

        // Every finding is possible until a run refutes it.
        let mut runs = Vec::new();
        let mut errors = Vec::new();
        while runs.len() < runs_max && !findings.is_empty() {
            let contenders: BTreeSet<_> = findings.iter().flat_map(|finding| [finding.ours, finding.theirs]).collect();
            let mut run = Run::new();
            for contender in contenders {
                let costs = measure(&round, contender, runs.len() + 1).map_err(|error| errors.push((contender, error)));
                run.insert(contender, costs.unwrap_or_default());
            }
            findings.retain(|finding| finding.is_shown_by(&run).unwrap_or(!runs.is_empty()));
            runs.push(run);
        }
        Comparison { seed, round, runs, findings, errors }
    }
}

impl Finding {
    /// `None` if one of the two clusters has not reached the event.
    fn is_shown_by(&self, run: &Run) -> Option<bool> {
        let costs = run[&self.ours].get(self.position).zip(run[&self.theirs].get(self.position));
        costs.map(|(ours, theirs)| self.criterion.is_worse(ours, theirs))
    }
}

#[cfg(test)]
mod tests {
    use super::Contender::{Build, BuildWithRepair, Etcd, Release, ReleaseWithRepair};
    use super::*;
    use crate::availability::cost::Outcome;

    /// The pairs with a finding, and the number of clusters in each run, if the first event fails where `fails` says.
    fn compare(fails: impl Fn(Contender, usize) -> bool) -> (Vec<(Contender, Contender)>, Vec<usize>) {
        let comparison = Comparison::of(1, 3, |round, contender, run| {
            let failure = vec![Cost { outcome: Outcome::NeedsCommand, ..Cost::default() }];
            Ok(if fails(contender, run) { failure } else { vec![Cost::default(); round.steps.len()] })
        });
        let Comparison { findings, runs, .. } = comparison;
        (findings.iter().map(|finding| (finding.ours, finding.theirs)).collect(), runs.iter().map(Run::len).collect())
    }

    #[test]
    fn a_round_without_a_worse_event_runs_once() {
        assert_eq!(compare(|_, _| false), (vec![], vec![5]));
        assert_eq!(compare(|contender, _| contender == Etcd), (vec![], vec![5]));
    }

    #[test]
    fn a_difference_that_one_run_lacks_is_noise() {
        assert_eq!(compare(|contender, run| contender == Build && run != 2), (vec![], vec![5, 3]));
    }

    #[test]
    fn a_run_that_cannot_be_measured_neither_makes_nor_refutes_a_finding() {
        for (broken_run, findings) in [(1, 0), (2, 2)] {
            let comparison = Comparison::of(1, 3, |_, contender, run| match contender {
                Build if run == broken_run => Err("busy".to_owned()),
                Build => Ok(vec![Cost { outcome: Outcome::Refused, ..Cost::default() }]),
                _ => Ok(vec![Cost::default()]),
            });
            assert_eq!((comparison.findings.len(), comparison.errors), (findings, vec![(Build, "busy".to_owned())]));
        }
    }

    #[test]
    fn this_build_is_compared_with_etcd_and_with_the_release_under_the_same_flags() {
        assert_eq!(compare(|contender, _| matches!(contender, Build | Release)), (vec![(Build, Etcd)], vec![5, 2, 2]));
        assert_eq!(
            compare(|contender, _| contender != ReleaseWithRepair),
            (vec![(BuildWithRepair, ReleaseWithRepair)], vec![5, 2, 2])
        );
    }
}

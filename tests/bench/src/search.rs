//! `kvorum-bench compare --search N`: looks for loads on which Kvorum costs more than etcd, or more than the reply
//! justifies. The fixed cases only measure the loads that somebody has thought of.
//!
//! A seed gives one shape of data, and [`ACTIONS_PER_SHAPE`] actions on those data. Each pair of the shape and an
//! action is a *combination*. Both servers run the actions in the same order, on a small store and on a large one.

mod action;
mod client;
mod judge;
pub mod memory;
mod meter;
mod reading;
mod shape;
mod watching;
mod writing;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvorum_base::random::Random;

use self::action::Action;
use self::client::Caller;
use self::judge::{Costs, Finding};
use self::meter::Cost;
use self::shape::{Data, Shape};
use crate::server::{Program, Server};
use crate::trial::run_task;

/// The last of them is a restart.
const ACTIONS_PER_SHAPE: usize = 25;

/// How many times more revisions the large store has than the small one.
const SIZE_FACTOR: u64 = 8;

/// The default number of revisions in the large store.
pub const REVISIONS_DEFAULT: u64 = 32_000;

/// An action that takes longer is given up, and counts with its cost so far.
const ACTION_TIME_MAX: Duration = Duration::from_secs(10);

pub struct Search<'a> {
    pub etcd: &'a Program,
    pub kvorum: &'a Program,
    pub folder: &'a Path,
    /// The number of revisions in the large store, unless long keys or values make it smaller.
    pub revisions: u64,
}

impl Search<'_> {
    /// Tries at least `combinations` combinations, from the seed `first_seed` on, and prints the findings. Fails if
    /// there are any.
    pub fn run(&self, first_seed: u64, combinations: usize) -> Result<(), String> {
        let shapes = combinations.div_ceil(ACTIONS_PER_SHAPE);
        let mut found = 0;
        for seed in (first_seed..).take(shapes) {
            let (shape, actions) = draw(seed);
            println!("seed {seed}: {shape:?}");
            for (number, finding) in self.confirmed_findings(shape, &actions)? {
                let action = actions.get(number).map_or_else(|| "Restart".to_owned(), |action| format!("{action:?}"));
                println!("  FINDING in action {number}: {finding}\n    {action}");
                found += 1;
            }
        }

        let summary = format!("{found} findings in {} combinations", shapes * ACTIONS_PER_SHAPE);
        if found > 0 {
            return Err(summary);
        }
        println!("{summary}");
        Ok(())
    }

    /// The findings that two runs have in common, each with the number of its action. A server's background work, such
    /// as a commit, can make any action look expensive once.
    fn confirmed_findings(&self, shape: Shape, actions: &[Action]) -> Result<Vec<(usize, Finding)>, String> {
        let first = self.findings(shape, actions)?;
        if first.is_empty() {
            return Ok(first);
        }
        let mut second = self.findings(shape, actions)?;
        second
            .retain(|(number, finding)| first.iter().any(|(at, earlier)| (at, earlier.kind) == (number, finding.kind)));
        Ok(second)
    }

    fn findings(&self, shape: Shape, actions: &[Action]) -> Result<Vec<(usize, Finding)>, String> {
        let large = shape.with_revisions(self.revisions);
        let small = large.smaller(SIZE_FACTOR);
        let costs = |program, data| self.measure(program, data, actions);
        let sides = [(self.etcd, small), (self.etcd, large), (self.kvorum, small), (self.kvorum, large)];
        let [etcd_small, etcd_large, kvorum_small, kvorum_large] = std::thread::scope(|scope| {
            let running = sides.map(|(program, data)| scope.spawn(move || costs(program, data)));
            running.map(|thread| thread.join().unwrap_or_else(|_| Err("a thread panicked".to_owned())))
        });
        let (etcd, kvorum) = ([etcd_small?, etcd_large?], [kvorum_small?, kvorum_large?]);

        let mut findings = Vec::new();
        for number in 0..=actions.len() {
            let costs = Costs {
                etcd: etcd.each_ref().map(|all| &all[number]),
                kvorum: kvorum.each_ref().map(|all| &all[number]),
            };
            let found = if number < actions.len() { costs.judge_action() } else { costs.judge_restart() };
            findings.extend(found.into_iter().map(|finding| (number, finding)));
        }
        Ok(findings)
    }

    /// Fills a new server, and returns the cost of each action, and then that of a restart.
    fn measure(&self, program: &Program, data: Data, actions: &[Action]) -> Result<Vec<Cost>, String> {
        let mut server = Server::start(program, self.folder)?;
        let address = server.address();
        let filled_at = run_task(move || data.fill(address))?;
        let token = data.shape.restrict(&server)?.map(Arc::from);
        let caller = Caller { address, token, data, filled_at };

        let mut costs = Vec::new();
        for action in actions {
            let (action, caller, pid) = (*action, caller.clone(), server.pid());
            costs.push(run_task(move || async move { action.measure(&caller, pid).await })?);
        }
        costs.push(meter::restart(&mut server)?);
        Ok(costs)
    }
}

fn draw(seed: u64) -> (Shape, Vec<Action>) {
    let mut random = Random::new(seed);
    let shape = Shape::draw(&mut random);
    (shape, (1..ACTIONS_PER_SHAPE).map(|_| Action::draw(&mut random)).collect())
}

fn one_of<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    *random.pick(choices).expect("there are choices")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_same_combinations_and_another_seed_others() {
        let described = |seed| format!("{:?}", draw(seed));
        assert_eq!(described(7), described(7));
        assert_ne!(described(7), described(8));
    }
}

//! What an event has cost the clients and the operator, and when one cost counts as higher than another.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

/// The libraries of the two programs.
pub const CLIENTS: [&str; 2] = ["clientv3", "kvorum-client"];

/// A shorter time between two successful puts is no outage. It is four of the intervals at which programs put.
const OUTAGE_MIN: Duration = Duration::from_millis(200);

/// A watch counts as ended if it has been silent during this many successful puts.
const UNWATCHED_PUTS_MAX: usize = 40;

/// A time or a number of failed calls is higher only beyond this factor and these margins. Election timeouts are
/// random, and so is the number of calls that are under way when a member dies.
const NOISE_FACTOR: f64 = 1.25;
const NOISE_SECONDS: f64 = 0.3;
const NOISE_CALLS: f64 = 3.0;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// A put has succeeded.
    Wrote,
    /// The watch has delivered a put.
    Watched,
    /// The watch has delivered a put that it had delivered before.
    ExecutedTwice,
    /// A put, a read or a login has ended after this time.
    Took(Duration),
    /// The program has obtained a lease or its lock.
    Holds,
    Failed(String),
    WatchEnded(String),
    /// The program has lost a lease or its lock.
    LeaseLost,
}

/// How an event has ended for the operator, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    #[default]
    Recovered,
    /// The members serve, but a command that belongs to the event has failed.
    Refused,
    /// A member does not serve the right data, or no put succeeds, although the event is over.
    NeedsCommand,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cost {
    /// In the order of [`CLIENTS`].
    pub clients: [Losses; 2],
    /// Those of the busy and the quiet Go program behind a gRPC proxy, if they run.
    pub behind_proxy: Vec<Losses>,
    pub outcome: Outcome,
    /// The warnings of `kvorumctl why`, if the cluster has seen only routine work so far.
    pub false_alarms: Vec<String>,
}

/// What an event has cost one program.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Losses {
    pub without_writes: Duration,
    /// The number of failed calls, by call and error.
    pub failures: BTreeMap<String, usize>,
    pub ended_watches: usize,
    pub lost_leases: usize,
    pub executed_twice: usize,
    /// Known only for the program with our client.
    pub longest_call: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    SecondsWithoutWrites,
    FailedCalls,
    EndedWatches,
    LostLeases,
}

/// One respect in which costs are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Criterion {
    /// A figure of the program with this index in [`CLIENTS`].
    Client(usize, Figure),
    Outcome,
    FalseAlarms,
}

impl Losses {
    /// Sums up the observations of a period. They must be in the order of their times.
    pub fn of(observations: &[(Instant, Observation)], period: Range<Instant>) -> Losses {
        let mut losses = Losses::default();
        let mut writes = vec![period.start];
        let mut unwatched_puts = 0;
        for (time, observation) in observations.iter().filter(|(time, _)| period.contains(time)) {
            match observation {
                Observation::Wrote => {
                    writes.push(*time);
                    unwatched_puts += 1;
                }
                Observation::Watched => unwatched_puts = 0,
                Observation::ExecutedTwice => losses.executed_twice += 1,
                Observation::Took(time) => losses.longest_call = losses.longest_call.max(*time),
                Observation::Holds => {}
                Observation::Failed(reason) => *losses.failures.entry(reason.clone()).or_default() += 1,
                Observation::WatchEnded(_) => losses.ended_watches += 1,
                Observation::LeaseLost => losses.lost_leases += 1,
            }
        }

        writes.push(period.end);
        losses.without_writes = writes.windows(2).map(|pair| pair[1] - pair[0]).filter(|gap| *gap > OUTAGE_MIN).sum();
        losses.ended_watches = losses.ended_watches.max(usize::from(unwatched_puts > UNWATCHED_PUTS_MAX));
        losses
    }

    pub fn figure(&self, figure: Figure) -> f64 {
        match figure {
            Figure::SecondsWithoutWrites => self.without_writes.as_secs_f64(),
            Figure::FailedCalls => self.failures.values().sum::<usize>() as f64,
            Figure::EndedWatches => self.ended_watches as f64,
            Figure::LostLeases => self.lost_leases as f64,
        }
    }
}

impl Figure {
    pub const ALL: [Figure; 4] =
        [Figure::SecondsWithoutWrites, Figure::FailedCalls, Figure::EndedWatches, Figure::LostLeases];
}

impl Criterion {
    pub fn all() -> impl Iterator<Item = Criterion> {
        let figures = (0..CLIENTS.len()).flat_map(|client| Figure::ALL.map(|figure| Criterion::Client(client, figure)));
        figures.chain([Criterion::Outcome, Criterion::FalseAlarms])
    }

    pub fn is_worse(self, ours: &Cost, theirs: &Cost) -> bool {
        let (client, figure) = match self {
            Criterion::Client(client, figure) => (client, figure),
            Criterion::Outcome => return ours.outcome > theirs.outcome,
            Criterion::FalseAlarms => return ours.false_alarms.len() > theirs.false_alarms.len(),
        };
        let [ours, theirs] = [ours, theirs].map(|cost| cost.clients[client].figure(figure));
        match figure {
            Figure::SecondsWithoutWrites => ours > theirs * NOISE_FACTOR + NOISE_SECONDS,
            Figure::FailedCalls => ours > theirs * NOISE_FACTOR + NOISE_CALLS,
            Figure::EndedWatches | Figure::LostLeases => ours > theirs,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Observation::{Failed, LeaseLost, WatchEnded, Watched, Wrote};
    use super::*;

    fn losses(observations: impl IntoIterator<Item = (u64, Observation)>, period: Range<u64>) -> Losses {
        let origin = Instant::now();
        let at = |milliseconds| origin + Duration::from_millis(milliseconds);
        let observations: Vec<_> = observations.into_iter().map(|(time, seen)| (at(time), seen)).collect();
        Losses::of(&observations, at(period.start)..at(period.end))
    }

    #[test]
    fn every_outage_of_the_period_counts_also_one_that_does_not_end() {
        let writes = [0, 1_300, 1_350, 1_400, 2_400, 2_450, 9_000].map(|time| (time, Wrote));
        assert_eq!(losses(writes, 1_000..3_000).without_writes, Duration::from_millis(300 + 1_000 + 550));
        assert_eq!(losses([], 0..700).without_writes, Duration::from_millis(700));
    }

    #[test]
    fn losses_count_in_the_period_in_which_they_are_seen() {
        let failed = || Failed("put".to_owned());
        let seen = [LeaseLost, failed(), failed(), WatchEnded(String::new()), LeaseLost, failed()];
        let losses = losses((0..).zip(seen), 1..5);
        assert_eq!(Figure::ALL.map(|figure| losses.figure(figure)), [0.0, 2.0, 1.0, 1.0]);
    }

    #[test]
    fn a_watch_that_stays_silent_has_ended() {
        let writes = || (0..50).map(|time| (time, Wrote));
        assert_eq!(losses(writes(), 0..100).ended_watches, 1);
        assert_eq!(losses(writes().chain([(60, Watched)]), 0..100).ended_watches, 0);
    }

    #[test]
    fn each_criterion_sees_its_own_difference_beyond_the_noise() {
        let cost = |milliseconds, failures, ended_watches, lost_leases, outcome| {
            let without_writes = Duration::from_millis(milliseconds);
            let failures = BTreeMap::from([(String::new(), failures)]);
            let losses = Losses { without_writes, failures, ended_watches, lost_leases, ..Losses::default() };
            Cost { clients: [Losses::default(), losses], outcome, ..Cost::default() }
        };
        let theirs = cost(1_000, 4, 1, 1, Outcome::Refused);
        let worse = |ours| Criterion::all().filter(|criterion| criterion.is_worse(&ours, &theirs)).collect::<Vec<_>>();

        assert_eq!(worse(cost(1_500, 8, 1, 1, Outcome::Refused)), []);
        assert_eq!(
            worse(cost(1_600, 0, 0, 0, Outcome::Recovered)),
            [Criterion::Client(1, Figure::SecondsWithoutWrites)]
        );
        assert_eq!(worse(cost(0, 9, 0, 0, Outcome::Recovered)), [Criterion::Client(1, Figure::FailedCalls)]);
        assert_eq!(worse(cost(0, 0, 2, 0, Outcome::Recovered)), [Criterion::Client(1, Figure::EndedWatches)]);
        assert_eq!(worse(cost(0, 0, 0, 2, Outcome::Recovered)), [Criterion::Client(1, Figure::LostLeases)]);
        assert_eq!(worse(cost(0, 0, 0, 0, Outcome::NeedsCommand)), [Criterion::Outcome]);
        assert_eq!(worse(Cost { false_alarms: vec![String::new()], ..Cost::default() }), [Criterion::FalseAlarms]);
    }
}

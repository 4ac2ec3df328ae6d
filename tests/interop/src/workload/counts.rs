//! What a part of a run cost the clients. No verdict depends on it.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use kvorum_history::{Operation, Outcome, Request, Time};

/// Statistics of all clients together.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    /// Requests other than reads, also those that failed.
    pub writes: u64,
    pub reads: u64,
    /// Number of failures by error text.
    pub failed: BTreeMap<String, u64>,
    /// Failed writes that may have been executed.
    pub in_doubt: u64,
    /// The longest time in which no write succeeded.
    pub longest_pause: Duration,
    /// Duration of the slowest successful request.
    pub slowest: Duration,
    /// The duration that 99 % of the successful writes did not exceed.
    pub write_p99: Option<Duration>,
    pub read_p99: Option<Duration>,
}

impl Counts {
    /// A request counts in the period in which it began, even if it fails seconds later. `errors` has the time of each
    /// call.
    pub fn of(operations: &[Operation], errors: &[(Time, String)], period: Range<Time>) -> Counts {
        let mut counts = Counts::default();
        let mut write_times = Vec::new();
        let mut read_times = Vec::new();
        let mut written = Vec::new();
        for Operation { call, end, request, outcome, .. } in operations {
            let is_read = matches!(request, Request::Range { .. });
            let is_done = matches!(outcome, Outcome::Done { .. });
            written.extend((is_done && !is_read && *end < period.end).then_some(*end));
            if period.contains(call) {
                let (count, times) =
                    if is_read { (&mut counts.reads, &mut read_times) } else { (&mut counts.writes, &mut write_times) };
                *count += 1;
                times.extend(is_done.then_some(Duration::from_nanos(end - call)));
                counts.in_doubt += u64::from(*outcome == Outcome::Unknown);
            }
        }
        for (_, error) in errors.iter().filter(|(call, _)| period.contains(call)) {
            *counts.failed.entry(error.clone()).or_default() += 1;
        }
        written.sort_unstable();
        written.push(period.end);
        let pauses = written.windows(2).filter(|pair| pair[1] >= period.start).map(|pair| pair[1] - pair[0]);
        counts.longest_pause = Duration::from_nanos(pauses.max().unwrap_or(0));
        counts.slowest = write_times.iter().chain(&read_times).copied().max().unwrap_or_default();
        Counts { write_p99: p99(write_times), read_p99: p99(read_times), ..counts }
    }

    pub fn failures(&self) -> u64 {
        self.failed.values().sum()
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { writes, reads, failed, in_doubt, longest_pause, slowest, .. } = self;
        write!(
            formatter,
            "{writes} writes, {reads} reads, longest pause {longest_pause:.1?}, slowest {slowest:.1?}, "
        )?;
        write!(formatter, "{} failed ({in_doubt} in doubt) {failed:?}", self.failures())
    }
}

fn p99(mut times: Vec<Duration>) -> Option<Duration> {
    times.sort_unstable();
    times.get(times.len() * 99 / 100).copied()
}

#[cfg(test)]
mod tests {
    use kvorum_history::{Interval, Reply};

    use super::*;

    #[test]
    fn p99_is_a_measured_time() {
        let times: Vec<Duration> = (1..=200).map(Duration::from_millis).collect();
        assert_eq!(p99(times[..1].to_vec()), Some(Duration::from_millis(1)));
        assert_eq!(p99(times), Some(Duration::from_millis(199)));
        assert_eq!(p99(Vec::new()), None);
    }

    #[test]
    fn a_request_is_counted_in_the_period_in_which_it_began() {
        let delete =
            |call, end, outcome| Operation { client: 0, call, end, request: Request::Delete(Interval::all()), outcome };
        let done = Outcome::Done { revision: 1, reply: Reply::Delete { deleted: 0 } };
        let operations = [delete(1, 2, done.clone()), delete(3, 15, Outcome::Unknown), delete(16, 18, done)];
        let counts = [0..10, 10..20].map(|period| Counts::of(&operations, &[(3, "timeout".to_owned())], period));
        let numbers =
            |counts: Counts| (counts.writes, counts.failures(), counts.in_doubt, counts.longest_pause.as_nanos());
        assert_eq!(counts.map(numbers), [(2, 1, 1, 8), (1, 0, 0, 16)]);
    }
}

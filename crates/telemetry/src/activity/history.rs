//! The intervals of the last minute or hour.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_api::kvorumpb::{MemberActivity, Period, Vitals};
use kvorum_base::clock::MemberTime;

use super::thread::Gathered;
use super::usage::Usages;
use super::vitals::ProcessUse;

/// Length of the intervals in milliseconds, and how many complete ones are remembered.
const fn intervals_of(period: Period) -> (u64, usize) {
    match period {
        Period::Minute => (5_000, 12),
        Period::Hour => (60_000, 60),
    }
}

pub struct ActivitySeries {
    interval_milliseconds: u64,
    intervals_max: usize,
    /// When the current interval began.
    began: MemberTime,
    current: Gathered,
    /// Oldest first; each began one interval before the next.
    complete: VecDeque<Gathered>,
    /// The sums of the complete intervals, once somebody has asked for them.
    usages: Option<Usages>,
}

impl ActivitySeries {
    pub fn of(period: Period) -> Self {
        let (interval_milliseconds, intervals_max) = intervals_of(period);
        Self {
            interval_milliseconds,
            intervals_max,
            began: MemberTime::START,
            current: Gathered::default(),
            complete: VecDeque::new(),
            usages: None,
        }
    }

    /// Of the current interval.
    fn age_milliseconds(&self, now: MemberTime) -> u64 {
        now.as_millis().saturating_sub(self.began.as_millis())
    }

    /// Completes the intervals that have ended.
    fn advance(&mut self, now: MemberTime) {
        let ended = (self.age_milliseconds(now) / self.interval_milliseconds) as usize;
        if ended == 0 {
            return;
        }
        self.began += Duration::from_millis(ended as u64 * self.interval_milliseconds);
        self.usages = None;
        self.complete.push_back(std::mem::take(&mut self.current));
        let empty = (1..ended).take(self.intervals_max).map(|_| Gathered::default());
        self.complete.extend(empty);
        let old = self.complete.len().saturating_sub(self.intervals_max);
        self.complete.drain(..old);
    }

    pub fn add(&mut self, now: MemberTime, gathered: &Gathered) {
        self.advance(now);
        self.current.totals.add(&gathered.totals);
        self.current.usages.add_all(&gathered.usages);
        self.current.times.add_all(&gathered.times);
    }

    pub fn add_process_use(&mut self, now: MemberTime, used: &ProcessUse) {
        self.advance(now);
        self.current.process.add(used);
    }

    /// The complete intervals, oldest first, each with the Unix time of its end.
    fn ended(&self, now: MemberTime, unix_now: i64) -> impl Iterator<Item = (&Gathered, i64)> {
        let end = move |intervals_later: u64| {
            let age = self.age_milliseconds(now) + intervals_later * self.interval_milliseconds;
            unix_now - i64::try_from(age).unwrap_or(i64::MAX)
        };
        self.complete.iter().zip((0..self.complete.len() as u64).rev().map(end))
    }

    pub fn vitals(&mut self, now: MemberTime, unix_now: i64) -> Vec<Vitals> {
        self.advance(now);
        let vitals = |(Gathered { totals, times, process, .. }, ended_milliseconds): (&Gathered, i64)| Vitals {
            ended_milliseconds,
            milliseconds: self.interval_milliseconds as u32,
            p99_microseconds: times.p99_microseconds().min(totals.slowest_microseconds),
            failures: totals.failures,
            processor_thousandths: process.processor_microseconds.checked_div(process.milliseconds).unwrap_or(0),
            resident_bytes: process.resident_bytes,
        };
        self.ended(now, unix_now).map(vitals).collect()
    }

    /// Writes the intervals, and the first names of each kind, into the answer. `unix_now` is the same moment as `now`,
    /// in Unix time.
    pub fn fill(&mut self, now: MemberTime, unix_now: i64, names_max: usize, activity: &mut MemberActivity) {
        self.advance(now);
        let length = self.interval_milliseconds;
        let since_began = self.age_milliseconds(now);
        activity.intervals =
            self.ended(now, unix_now).map(|(gathered, end)| gathered.totals.interval(end, length)).collect();
        activity.intervals.push(self.current.totals.interval(unix_now, since_began));
        let complete = self.complete.iter().map(|gathered| &gathered.usages);
        let before = self.usages.get_or_insert_with(|| Usages::sum(complete));
        Usages::sum([&*before, &self.current.usages].into_iter()).fill(names_max, activity);
    }
}

#[cfg(test)]
mod tests {
    use super::super::usage::{CallNames, Load};
    use super::super::{StageTimes, ThreadActivity};
    use super::*;
    use kvorum_api::GrpcMethod;

    fn put(history: &mut ActivitySeries, now: u64, key: &str) {
        let mut thread = ThreadActivity::new(1);
        let load = Load { calls: 1, microseconds: 10, ..Load::default() };
        let names = CallNames {
            method: GrpcMethod::Put,
            user: None,
            client: None,
            key: Some(key.as_bytes()),
            is_single_key: true,
        };
        let weight = thread.count(&load, false);
        thread.add_details(&names, &load, &StageTimes::default(), weight);
        history.add(MemberTime::from_millis(now), &thread.take().expect("a call was counted"));
    }

    fn answer(history: &mut ActivitySeries, now: u64) -> (Vec<(i64, u32, u64)>, Vec<String>) {
        let mut activity = MemberActivity::default();
        history.fill(MemberTime::from_millis(now), 1_000_000 + now as i64, 10, &mut activity);
        let intervals = activity.intervals.iter();
        let names = activity.prefixes.iter().map(|usage| usage.name.clone()).collect();
        (
            intervals
                .map(|interval| (interval.ended_milliseconds - 1_000_000, interval.milliseconds, interval.calls))
                .collect(),
            names,
        )
    }

    #[test]
    fn vitals_have_the_average_use_of_processors_and_the_highest_of_memory() {
        let mut history = ActivitySeries::of(Period::Hour);
        put(&mut history, 100, "a");
        for (processor_microseconds, resident_bytes) in [(1_000_000, 900), (4_000_000, 700)] {
            let used = ProcessUse { milliseconds: 5_000, processor_microseconds, resident_bytes };
            history.add_process_use(MemberTime::from_millis(200), &used);
        }
        let vitals = history.vitals(MemberTime::from_millis(130_000), 130_000);
        let figures = |one: &Vitals| {
            (one.ended_milliseconds, one.p99_microseconds, one.processor_thousandths, one.resident_bytes)
        };
        assert_eq!(Vec::from_iter(vitals.iter().map(figures)), [(60_000, 10, 500, 900), (120_000, 0, 0, 0)]);
    }

    #[test]
    fn intervals_follow_each_other_and_are_forgotten() {
        let mut history = ActivitySeries::of(Period::Minute);
        put(&mut history, 100, "a");
        put(&mut history, 4_999, "b");
        put(&mut history, 12_000, "c");
        let (intervals, mut names) = answer(&mut history, 13_000);
        assert_eq!(intervals, [(5_000, 5_000, 2), (10_000, 5_000, 0), (13_000, 3_000, 1)]);
        names.sort();
        assert_eq!(names, ["a", "b", "c"]);

        let (intervals, names) = answer(&mut history, 66_000);
        assert_eq!((intervals.len(), intervals[0]), (13, (10_000, 5_000, 0)));
        assert_eq!(names, ["c"]);
        let (intervals, names) = answer(&mut history, 1_000_000_000);
        assert!(intervals.len() == 13 && names.is_empty() && intervals.iter().all(|(.., calls)| *calls == 0));
    }
}

//! Forecasts when something that grows steadily reaches its limit. A burst, a single jump, and growth that is undone
//! regularly, as by compactions, give no forecast.

use std::collections::VecDeque;

pub const MINUTE: i64 = 60;
pub const HOUR: i64 = 60 * MINUTE;
pub const DAY: i64 = 24 * HOUR;

/// The times over which growth is measured, each with how far ahead that may be projected. In seconds.
const WINDOWS: [(i64, i64); 5] =
    [(20, 30), (MINUTE, 10 * MINUTE), (10 * MINUTE, 100 * MINUTE), (HOUR, 12 * HOUR), (HISTORY, 3 * DAY)];
const HISTORY: i64 = 6 * HOUR;

/// Growth is steady if each of this many parts of a window has at least a quarter of the average.
const PARTS: usize = 5;

/// Seconds on any clock that only advances, and the amount in use.
type Sample = (i64, i64);

/// Oldest first. Each list keeps one sample more than its time, to show that it covers all of it.
#[derive(Default)]
pub struct Trend {
    last_minute: VecDeque<Sample>,
    /// One for each minute.
    history: VecDeque<Sample>,
}

impl Trend {
    pub fn add(&mut self, now: i64, used: i64) {
        self.last_minute.push_back((now, used));
        if self.history.back().is_none_or(|(at, _)| now - at >= MINUTE) {
            self.history.push_back((now, used));
        }
        for (samples, kept) in [(&mut self.last_minute, MINUTE), (&mut self.history, HISTORY)] {
            while samples.get(1).is_some_and(|(at, _)| now - at >= kept) {
                samples.pop_front();
            }
        }
    }

    /// How long `left` lasts, judging by windows of at least `window_min`. If the reserve `is_low`, a forecast raises
    /// no false alarm, so any steady growth counts.
    pub fn seconds_left(&self, left: i64, is_low: bool, window_min: i64) -> Option<i64> {
        let forecast = |&(window, horizon): &(i64, i64)| {
            let seconds = (left.max(0) as f64 / self.growth_per_second(window)?) as i64;
            (is_low || (window >= window_min && seconds <= horizon)).then_some(seconds)
        };
        WINDOWS.iter().filter_map(forecast).min()
    }

    fn growth_per_second(&self, window: i64) -> Option<f64> {
        let samples = if window <= MINUTE { &self.last_minute } else { &self.history };
        let (now, used) = *self.last_minute.back()?;
        let start = now - window;
        let part = window / PARTS as i64;
        if samples.front()?.0 > start {
            return None;
        }
        let since = |from: i64| samples.iter().filter(move |(at, _)| *at >= from);
        // The lowest of each part, so that what comes and goes does not count.
        let mut levels = [used; PARTS + 1];
        for (level, from) in levels[..PARTS].iter_mut().zip((start..).step_by(part as usize)) {
            *level = since(from).take_while(|(at, _)| *at < from + part).map(|(_, used)| *used).min()?;
        }
        let average = (levels[PARTS - 1] - levels[0]) as f64 / (PARTS - 1) as f64;
        let is_steady = average > 0.0 && levels.windows(2).all(|pair| (pair[1] - pair[0]) as f64 >= average / 4.0);
        // A window between two cleanups sees only growth, and so does one with a cleanup only in its first part.
        let cleanup = largest_drop(self.history.iter());
        let misses_cleanups = cleanup > (used - levels[0]) / 2 && largest_drop(since(start + part)) < cleanup / 2;
        (is_steady && !misses_cleanups).then(|| average / part as f64)
    }
}

fn largest_drop<'a>(samples: impl Iterator<Item = &'a Sample>) -> i64 {
    samples.fold((0, 0), |(peak, drop), &(_, used)| (used.max(peak), drop.max(peak - used))).1
}

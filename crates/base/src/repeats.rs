//! Rate limits for repeated log lines, so that a warning neither fills the log nor delays its callers. The first lines
//! are written at once; later ones report how many were omitted.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const MINUTE: Duration = Duration::from_secs(60);

/// Limits one kind of log line to `lines_max` per second or minute.
pub struct RepeatLimit {
    lines_max: u32,
    interval: Duration,
    counts: Mutex<LineCounts>,
}

#[derive(Default)]
struct LineCounts {
    interval_start: Option<Instant>,
    lines: u32,
    /// Lines omitted since the last one written.
    omitted: u64,
}

impl RepeatLimit {
    pub const fn per_second(lines_max: u32) -> RepeatLimit {
        RepeatLimit::new(lines_max, Duration::from_secs(1))
    }

    pub const fn per_minute(lines_max: u32) -> RepeatLimit {
        RepeatLimit::new(lines_max, MINUTE)
    }

    const fn new(lines_max: u32, interval: Duration) -> RepeatLimit {
        let counts = LineCounts { interval_start: None, lines: 0, omitted: 0 };
        RepeatLimit { lines_max, interval, counts: Mutex::new(counts) }
    }

    /// Calls `write` to log the line, unless the limit is reached. `write` receives the value for the line's field
    /// `repeated`: how many lines were omitted since the last one, or `None`.
    pub fn report(&self, write: impl FnOnce(Option<u64>)) {
        if let Some(repeated) = self.admit(Instant::now()) {
            write(repeated);
        }
    }

    fn admit(&self, now: Instant) -> Option<Option<u64>> {
        self.counts.lock().admit(now, self.lines_max, self.interval)
    }
}

impl LineCounts {
    fn is_over(&self, now: Instant, interval: Duration) -> bool {
        self.interval_start.is_none_or(|start| now.duration_since(start) >= interval)
    }

    fn admit(&mut self, now: Instant, lines_max: u32, interval: Duration) -> Option<Option<u64>> {
        if self.is_over(now, interval) {
            self.interval_start = Some(now);
            self.lines = 0;
        }
        if self.lines >= lines_max {
            self.omitted += 1;
            return None;
        }
        self.lines += 1;
        let omitted = std::mem::take(&mut self.omitted);
        Some((omitted > 0).then_some(omitted))
    }
}

/// Causes with a limit of their own. When the table is full, new causes share one limit until old entries expire.
const CAUSES_MAX: usize = 256;

/// Limits log lines per cause (such as the caller of a port), so that one cause does not hide another.
pub struct RepeatLimits {
    lines_max: u32,
    by_cause: Mutex<HashMap<String, LineCounts>>,
}

impl RepeatLimits {
    pub fn per_minute(lines_max: u32) -> RepeatLimits {
        RepeatLimits { lines_max, by_cause: Mutex::default() }
    }

    /// Like [`RepeatLimit::report`]. `cause` says who and why, without details that differ each time.
    pub fn report(&self, cause: &str, write: impl FnOnce(Option<u64>)) {
        if let Some(repeated) = self.admit(cause, Instant::now()) {
            write(repeated);
        }
    }

    fn admit(&self, cause: &str, now: Instant) -> Option<Option<u64>> {
        let mut by_cause = self.by_cause.lock();
        if by_cause.len() >= CAUSES_MAX && !by_cause.contains_key(cause) {
            by_cause.retain(|_, counts| !counts.is_over(now, MINUTE));
        }
        let cause = if by_cause.len() < CAUSES_MAX || by_cause.contains_key(cause) { cause } else { "" };
        by_cause.entry(cause.to_owned()).or_default().admit(now, self.lines_max, MINUTE)
    }
}

/// Different lines per minute from one place in the code: more than a cluster has members.
const LINES_PER_PLACE_MAX: u32 = 10;

/// The field `repeated` of a warning about a change of state. Such a line is never omitted: otherwise the last word of
/// the log could be that all is well.
pub const NEVER_OMITTED: Option<u64> = None;

/// Limits all warnings that have no limit of their own, by their place in the code.
#[derive(Default)]
pub struct RepeatFilter {
    /// By file and line: the counts, and the hashes of the lines written in this minute.
    places: HashMap<(&'static str, u32), (LineCounts, Vec<u64>)>,
}

impl RepeatFilter {
    /// Decides about a line with this hash. None if it is to be omitted, otherwise the value of its field `repeated`.
    pub fn admit(&mut self, place: (&'static str, u32), hash: u64, now: Instant) -> Option<Option<u64>> {
        let (counts, written) = self.places.entry(place).or_default();
        if counts.is_over(now, MINUTE) {
            written.clear();
        }
        if written.contains(&hash) {
            counts.omitted += 1;
            return None;
        }
        counts.admit(now, LINES_PER_PLACE_MAX, MINUTE).inspect(|_| written.push(hash))
    }

    /// Something has happened that may have ended a problem, so the same warning is news again.
    pub fn forget_lines(&mut self) {
        self.places.values_mut().for_each(|(_, written)| written.clear());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_line_comes_once_a_minute_with_a_count() {
        let mut filter = RepeatFilter::default();
        let start = Instant::now();
        let lines =
            [0, 4, 59, 60, 64].map(|seconds| filter.admit(("a.rs", 1), 7, start + Duration::from_secs(seconds)));
        assert_eq!(lines, [Some(None), None, None, Some(Some(2)), None]);
    }

    #[test]
    fn first_lines_are_written_and_later_ones_report_the_omitted() {
        let limit = RepeatLimit::per_minute(2);
        let start = Instant::now();
        let at = |seconds| limit.admit(start + Duration::from_secs(seconds));
        assert_eq!([at(0), at(1)], [Some(None); 2]);
        assert_eq!([at(2), at(3), at(59)], [None; 3]);
        assert_eq!([at(60), at(61), at(62)], [Some(Some(3)), Some(None), None]);
        // Omitted lines are still reported after a long silence.
        assert_eq!(at(1000), Some(Some(1)));
        assert_eq!(at(2000), Some(None));
    }

    #[test]
    fn each_cause_has_its_own_limit_in_a_bounded_table() {
        let limits = RepeatLimits::per_minute(1);
        let start = Instant::now();
        let at = |cause: &str, seconds| limits.admit(cause, start + Duration::from_secs(seconds));
        assert_eq!([at("a", 0), at("a", 1), at("b", 1), at("a", 60)], [Some(None), None, Some(None), Some(Some(1))]);
        let admitted = (0..2 * CAUSES_MAX).filter(|number| at(&number.to_string(), 62).is_some()).count();
        // Causes beyond the limit share one entry.
        assert_eq!((admitted, limits.by_cause.lock().len()), (CAUSES_MAX, CAUSES_MAX + 1));
        assert_eq!(at("new", 130), Some(None));
        assert_eq!(limits.by_cause.lock().len(), 1);
    }
}

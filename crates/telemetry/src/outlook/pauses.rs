//! The times in the last minute at which a member's process did not run. Whatever is measured across a pause seems
//! slow, so the rules about disks and the network ask here what to leave out. Times are milliseconds since 1970.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_api::kvorumpb::{Incident, Outlook, incident::Kind};

use super::before;

/// A thread sleeps at most this long at a time, and notes how late it wakes. A pause may be longer than that delay by
/// up to this time.
pub const BEAT: Duration = Duration::from_millis(200);

/// Shorter delays occur on any busy machine.
const DELAY_MIN: Duration = Duration::from_millis(500);

/// A single pause is an incident if it lasts an election timeout, taken within these bounds.
const INCIDENT_MIN: Duration = Duration::from_secs(1);
const INCIDENT_MAX: Duration = Duration::from_secs(5);

/// Pauses repeat from so many in a minute on, if they took this long together.
const REPEATED_MIN: u64 = 3;
const REPEATED_TOTAL_MIN: Duration = Duration::from_secs(3);

/// A round trip is the shortest of the probes in about this time.
const ROUND_TRIP_AGE_MAX: Duration = Duration::from_secs(15);

const MINUTE: Duration = Duration::from_secs(60);

/// The end of each pause, and its length. Oldest first.
#[derive(Default)]
pub struct Pauses(VecDeque<(i64, Duration)>);

impl Pauses {
    /// Notes a delay of the thread, if it is long enough to matter. Returns whether it is an incident of the last hour.
    pub fn record(&mut self, now: i64, late: Duration, election_timeout: Duration) -> bool {
        if late < DELAY_MIN.max(election_timeout / 2).min(INCIDENT_MAX) {
            return false;
        }
        self.0.retain(|(ended, _)| Duration::from_millis(now.abs_diff(*ended)) < MINUTE);
        self.0.push_back((now, late));
        late >= election_timeout.clamp(INCIDENT_MIN, INCIDENT_MAX) || self.of_last_minute(now).is_repeated()
    }

    pub fn of_last_minute(&self, now: i64) -> Paused {
        self.since(before(now, MINUTE), now)
    }

    /// Those that ended after this time.
    pub fn since(&self, time: i64, now: i64) -> Paused {
        let mut paused = Paused::default();
        for (ended, length) in self.0.iter().filter(|(ended, _)| *ended > time) {
            paused.count += 1;
            paused.total += *length;
            paused.age = Duration::from_millis(now.abs_diff(*ended));
        }
        paused
    }
}

/// Several pauses together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Paused {
    pub count: u64,
    pub total: Duration,
    /// The time since the last one.
    pub age: Duration,
}

impl Paused {
    /// Their form in a report: one incident that is ongoing, so the rules about the last hour pass over it.
    pub fn incident(self, now: i64) -> Option<Incident> {
        let ended = before(now, self.age);
        (self.count > 0).then(|| Incident {
            kind: Kind::Pause.into(),
            began_milliseconds: before(ended, self.total),
            ended_milliseconds: ended,
            count: self.count,
            detail: String::new(),
            is_ongoing: true,
        })
    }

    /// Reads [`Self::incident`].
    pub fn of(outlook: &Outlook) -> Self {
        let series = outlook.incidents.iter().find(|incident| incident.kind() == Kind::Pause && incident.is_ongoing);
        series.map_or_else(Self::default, |series| Self {
            count: series.count,
            total: Duration::from_millis(series.ended_milliseconds.abs_diff(series.began_milliseconds)),
            age: Duration::from_millis(outlook.now_milliseconds.abs_diff(series.ended_milliseconds)),
        })
    }

    pub fn is_repeated(self) -> bool {
        self.count >= REPEATED_MIN && self.total >= REPEATED_TOTAL_MIN
    }

    /// Whether they may have delayed all probes from which the member's round trips are known.
    pub fn spoils_round_trips(self) -> bool {
        self.is_repeated() && self.age < ROUND_TRIP_AGE_MAX
    }

    /// How much the pauses may have added to durations that were measured meanwhile.
    pub fn microseconds_max(self) -> u64 {
        u64::try_from(self.total.as_micros() + BEAT.as_micros() * u128::from(self.count)).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_delays_of_the_last_minute_count() {
        let mut pauses = Pauses::default();
        let time = Duration::from_millis;
        let noted = [(1_000, 700, 1_000), (5_000, 400, 100), (9_000, 900, 5_000), (20_000, 1_800, 1_000)];
        let incidents =
            noted.map(|(now, late, election_timeout)| pauses.record(now, time(late), time(election_timeout)));
        assert_eq!(incidents, [false, false, false, true]);
        let at = |now_milliseconds| {
            let incidents = Vec::from_iter(pauses.of_last_minute(now_milliseconds).incident(now_milliseconds));
            Paused::of(&Outlook { now_milliseconds, incidents, ..Outlook::default() })
        };
        assert_eq!(at(21_000), Paused { count: 2, total: time(2_500), age: time(1_000) });
        assert_eq!(at(61_000), Paused { count: 1, total: time(1_800), age: time(41_000) });
        assert_eq!(at(80_000), Paused::default());
    }
}

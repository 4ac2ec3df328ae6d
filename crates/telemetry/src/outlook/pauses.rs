//! The times in the last minute at which a member's process did not run. A report has them as one incident `PAUSE` that is
//! ongoing, so the rules about the last hour pass over it. It ends with the last pause, and lasts as long as all together.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_api::kvorumpb::{Incident, Outlook, incident::Kind};

/// A thread sleeps at most this long at a time, and notes how late it wakes. A pause may be longer than that delay by up to this time.
pub const BEAT: Duration = Duration::from_millis(200);

/// Shorter delays occur on any busy machine.
const DELAY_MIN: Duration = Duration::from_millis(500);

const MINUTE_MILLISECONDS: u64 = 60_000;

/// The end of each pause in milliseconds since 1970, and its length. Oldest first.
#[derive(Default)]
pub struct Pauses(VecDeque<(i64, Duration)>);

impl Pauses {
    /// Notes a delay of the thread, if it is long enough to matter.
    pub fn note(&mut self, now: i64, late: Duration, election_timeout: Duration) {
        if late >= DELAY_MIN.max(election_timeout / 2) {
            self.0.retain(|(ended, _)| now.abs_diff(*ended) < MINUTE_MILLISECONDS);
            self.0.push_back((now, late));
        }
    }

    /// Adds the pauses of the last minute, if there were any.
    pub fn fill(&self, outlook: &mut Outlook) {
        let now = outlook.now_milliseconds;
        let recent = self.0.iter().filter(|(ended, _)| now.abs_diff(*ended) < MINUTE_MILLISECONDS);
        let Some(&(ended, _)) = recent.clone().next_back() else { return };
        let total: Duration = recent.clone().map(|(_, length)| *length).sum();
        outlook.incidents.push(Incident {
            kind: Kind::Pause.into(),
            began_milliseconds: ended.saturating_sub(i64::try_from(total.as_millis()).unwrap_or(i64::MAX)),
            ended_milliseconds: ended,
            count: recent.count() as u64,
            detail: String::new(),
            is_ongoing: true,
        });
    }
}

/// What [`Pauses::fill`] has added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Paused {
    pub count: u64,
    pub total: Duration,
    /// The time since the last one.
    pub age: Duration,
}

impl Paused {
    pub fn of(outlook: &Outlook) -> Self {
        let series = outlook.incidents.iter().find(|incident| incident.kind() == Kind::Pause && incident.is_ongoing);
        series.map_or_else(Self::default, |series| Self {
            count: series.count,
            total: Duration::from_millis(series.ended_milliseconds.abs_diff(series.began_milliseconds)),
            age: Duration::from_millis(outlook.now_milliseconds.abs_diff(series.ended_milliseconds)),
        })
    }

    /// How much the pauses may have added to durations that were measured meanwhile.
    pub fn microseconds_max(&self) -> u64 {
        u64::try_from(self.total.as_micros() + BEAT.as_micros() * u128::from(self.count)).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_delays_of_the_last_minute_count() {
        let (mut pauses, time) = (Pauses::default(), Duration::from_millis);
        let noted = [(1_000, 700, 1_000), (5_000, 400, 100), (9_000, 900, 5_000), (20_000, 1_800, 1_000)];
        for (now, late, election_timeout) in noted {
            pauses.note(now, time(late), time(election_timeout));
        }
        let at = |now_milliseconds| {
            let mut outlook = Outlook { now_milliseconds, ..Outlook::default() };
            pauses.fill(&mut outlook);
            Paused::of(&outlook)
        };
        assert_eq!(at(21_000), Paused { count: 2, total: time(2_500), age: time(1_000) });
        assert_eq!(at(61_000), Paused { count: 1, total: time(1_800), age: time(41_000) });
        assert_eq!(at(80_000), Paused::default());
    }
}

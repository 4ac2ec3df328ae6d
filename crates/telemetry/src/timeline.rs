//! When log entries passed each stage of a write, and what the member did in the background meanwhile. This explains
//! slow requests, and shows where the others spend their time. It is written once for each batch.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::time::Duration;

use kvorum_api::{LogIndex, kvorumpb};
use kvorum_base::clock::ExactTime;
use kvorum_base::golang::duration_text;
use parking_lot::Mutex;

use crate::limits::{BACKGROUND_WORK_REMEMBERED, EXACT_STAGE_MARKS_MAX, STAGE_MARKS_MAX};

/// Shorter background work explains no slow request.
const BACKGROUND_WORK_MIN: Duration = Duration::from_millis(10);

/// Shorter waits are no reason why a request was slow.
const EXPLAINED_WAIT_MIN: Duration = Duration::from_millis(1);

/// Older marks are this far apart.
const OLD_MARKS_GAP: Duration = Duration::from_millis(1);

/// What happens to a log entry on each member, in this order. On the leader, an entry may be committed before its own
/// disk has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It was added to the log.
    Appended,
    /// The log is on the disk.
    Synced,
    /// A majority of the members has it, as far as this member knows.
    Committed,
    /// The store has it.
    Applied,
}

/// What a request can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Before its entry was added to the log.
    Turn,
    /// On a member that is not the leader, until the entry was committed.
    Leader,
    /// Until the request gave up: its entry was not applied in time.
    Log,
    Disk,
    Majority,
    Applying,
    /// Until the caller's password or token was verified.
    Login,
    /// Linearizable reads wait until the leader is confirmed.
    Confirmation,
    /// Reading what is not in memory, on another thread.
    Database,
    /// Reading, encoding, or a busy processor.
    Reply,
    /// Until the client took a long reply.
    Client,
}

impl Wait {
    fn text(self) -> &'static str {
        match self {
            Self::Turn => "waiting for its turn",
            Self::Leader => "waiting for the leader to commit it",
            Self::Log => "waiting to be committed and applied, until it timed out",
            Self::Disk => "waiting for the disk (fdatasync of the log)",
            Self::Majority => "waiting for a majority of the members",
            Self::Applying => "applying it and the entries before it",
            Self::Login => "verifying the password or token",
            Self::Confirmation => "waiting until the leader was confirmed",
            Self::Database => "reading from the database",
            Self::Reply => "making the reply",
            Self::Client => "waiting until the client read the reply",
        }
    }

    /// The stage in which this time is counted.
    pub fn stage(self) -> kvorumpb::Stage {
        match self {
            Self::Turn => kvorumpb::Stage::Turn,
            Self::Disk => kvorumpb::Stage::Disk,
            Self::Leader | Self::Log | Self::Majority => kvorumpb::Stage::Replication,
            Self::Applying => kvorumpb::Stage::Apply,
            Self::Login => kvorumpb::Stage::Login,
            Self::Confirmation => kvorumpb::Stage::Confirmation,
            Self::Database => kvorumpb::Stage::Reader,
            Self::Reply => kvorumpb::Stage::Reply,
            Self::Client => kvorumpb::Stage::Client,
        }
    }
}

/// The times of a request.
#[derive(Clone, Copy, Debug)]
pub struct Slow {
    pub began: ExactTime,
    pub ended: ExactTime,
    /// The log entry that answered the request.
    pub entry_index: Option<LogIndex>,
    /// Reads have no log entry.
    pub is_read: bool,
    pub login: Duration,
    /// How long a linearizable read waited for the leader's confirmation.
    pub confirmation: Duration,
    pub database: Duration,
    /// How long the client took to read the reply.
    pub client: Duration,
    /// Whether this member is the leader.
    pub leads: bool,
}

#[derive(Default)]
pub struct Timeline {
    /// One for each [`Stage`].
    stages: Mutex<[Marks; 4]>,
    background: Mutex<VecDeque<BackgroundWork>>,
}

/// Work that other requests may have waited for.
struct BackgroundWork {
    began: ExactTime,
    /// `None` while it runs.
    ended: Option<ExactTime>,
    description: String,
}

/// The moments at which the log entries up to an index had passed one stage.
#[derive(Default)]
struct Marks {
    /// One for each batch.
    recent: VecDeque<Mark>,
    /// At most one each millisecond.
    old: VecDeque<Mark>,
    /// Entries up to this index passed earlier than any mark tells.
    forgotten: Option<LogIndex>,
}

struct Mark {
    index: LogIndex,
    at: ExactTime,
}

impl Marks {
    fn record(&mut self, index: LogIndex, at: ExactTime) {
        // A new leader may replace entries that were not committed.
        while self.recent.back().is_some_and(|last| last.index > index) {
            self.recent.pop_back();
        }
        while self.recent.is_empty() && self.old.back().is_some_and(|last| last.index > index) {
            self.old.pop_back();
        }
        if self.recent.back().or(self.old.back()).is_some_and(|last| last.index == index) {
            return;
        }
        if self.recent.len() == EXACT_STAGE_MARKS_MAX
            && let Some(mark) = self.recent.pop_front()
        {
            self.record_old(mark);
        }
        self.recent.push_back(Mark { index, at });
    }

    fn record_old(&mut self, mark: Mark) {
        match self.old.back_mut() {
            Some(last) if mark.at < last.at + OLD_MARKS_GAP => last.index = mark.index,
            _ => {
                if self.old.len() == STAGE_MARKS_MAX {
                    self.forgotten = self.old.pop_front().map(|mark| mark.index);
                }
                self.old.push_back(mark);
            }
        }
    }

    fn passed_at(&self, index: LogIndex) -> Option<ExactTime> {
        if Some(index) <= self.forgotten {
            return None;
        }
        let marks = if self.old.back().is_some_and(|last| index <= last.index) { &self.old } else { &self.recent };
        let first = marks.partition_point(|mark| mark.index < index);
        marks.get(first).map(|mark| mark.at)
    }
}

/// A duration in whole milliseconds.
pub fn rounded_text(duration: Duration) -> String {
    duration_text(Duration::from_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
}

impl Timeline {
    /// Notes that the entries up to these indexes have passed their stages. Called in order, under the lock that
    /// advances them.
    pub fn record(&self, now: ExactTime, passed: &[(Stage, LogIndex)]) {
        let mut stages = self.stages.lock();
        for (stage, index) in passed {
            stages[*stage as usize].record(*index, now);
        }
    }

    /// Notes background work that has just ended, unless it was short.
    pub fn record_background(&self, ended: ExactTime, took: Duration, describe: impl FnOnce() -> String) {
        if took < BACKGROUND_WORK_MIN {
            return;
        }
        self.add_background(BackgroundWork { began: ended - took, ended: Some(ended), description: describe() });
    }

    fn add_background(&self, work: BackgroundWork) {
        let mut background = self.background.lock();
        if background.len() == BACKGROUND_WORK_REMEMBERED {
            background.pop_front();
        }
        background.push_back(work);
    }

    /// Notes background work that begins. Call [`Self::end_background`] with the same moment when it ends.
    pub fn begin_background(&self, began: ExactTime, description: String) {
        self.add_background(BackgroundWork { began, ended: None, description });
    }

    /// Short work is forgotten.
    pub fn end_background(&self, began: ExactTime, ended: ExactTime) {
        let is_short = ended - began < BACKGROUND_WORK_MIN;
        let mut background = self.background.lock();
        background.retain(|work| !(is_short && work.began == began && work.ended.is_none()));
        for work in background.iter_mut().filter(|work| work.began == began && work.ended.is_none()) {
            work.ended = Some(ended);
        }
    }

    /// What a request waited for, longest first, and how long.
    pub fn waits(&self, slow: &Slow) -> Vec<(Wait, Duration)> {
        let mut waits = self.waits_in_order(slow);
        waits.sort_by_key(|(_, took)| std::cmp::Reverse(*took));
        waits
    }

    /// As [`Self::waits`], in the order in which the request waited. Together they last from its begin to its end.
    pub fn waits_in_order(&self, slow: &Slow) -> Vec<(Wait, Duration)> {
        let mut waits = Vec::with_capacity(8);
        let mut reached = slow.began;
        let mut until = |wait, at: ExactTime| {
            let at = at.clamp(reached, slow.ended);
            waits.push((wait, at - reached));
            reached = at;
            at
        };
        let identified = until(Wait::Login, slow.began + slow.login);
        let mut begun = until(Wait::Confirmation, identified + slow.confirmation);
        if let Some(index) = slow.entry_index {
            let stages = self.stages.lock();
            let at = |stage| stages[stage as usize].passed_at(index);
            if let (Some(appended), Some(committed), Some(applied)) =
                (at(Stage::Appended), at(Stage::Committed), at(Stage::Applied))
            {
                if slow.leads {
                    until(Wait::Turn, appended);
                    until(Wait::Disk, at(Stage::Synced).map_or(committed, |synced| synced.min(committed)));
                    until(Wait::Majority, committed);
                } else {
                    until(Wait::Leader, committed);
                }
                begun = until(Wait::Applying, applied);
            }
        } else if !slow.is_read {
            begun = until(Wait::Log, slow.ended);
        }
        until(Wait::Database, begun + slow.database);
        until(Wait::Reply, slow.ended - slow.client);
        until(Wait::Client, slow.ended);
        waits.retain(|(_, took)| !took.is_zero());
        waits
    }

    /// Explains a slow request by its [`Self::waits`], or `None` if it took less than a millisecond:
    /// `171ms waiting for the disk (fdatasync of the log), while the backend committed 40000 operations; 9ms …`.
    pub fn explain(&self, slow: &Slow, waits: &[(Wait, Duration)]) -> Option<String> {
        let mut text = String::new();
        for (place, (wait, took)) in
            waits.iter().copied().take_while(|(_, took)| *took >= EXPLAINED_WAIT_MIN).enumerate()
        {
            let separator = if place == 0 { "" } else { "; " };
            let took = rounded_text(took);
            write!(text, "{separator}{took} {}", wait.text()).expect("writing to a string never fails");
            if let (0, Some(meanwhile)) = (place, self.longest_background(slow)) {
                write!(text, ", while {meanwhile}").expect("writing to a string never fails");
            }
        }
        (!text.is_empty()).then_some(text)
    }

    /// The background work that ran during most of the request, if it ran for a good part of it.
    fn longest_background(&self, slow: &Slow) -> Option<String> {
        let background = self.background.lock();
        let overlap =
            |work: &BackgroundWork| work.ended.unwrap_or(slow.ended).min(slow.ended) - work.began.max(slow.began);
        let longest = background.iter().max_by_key(|work| overlap(work))?;
        let is_long = overlap(longest) >= BACKGROUND_WORK_MIN;
        let is_relevant = is_long && overlap(longest) * 4 >= slow.ended - slow.began;
        is_relevant.then(|| longest.description.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Stage; 4] = [Stage::Appended, Stage::Synced, Stage::Committed, Stage::Applied];

    fn at(microseconds: u64) -> ExactTime {
        ExactTime::since_start(micros(microseconds))
    }

    fn micros(count: u64) -> Duration {
        Duration::from_micros(count)
    }

    /// [`Marks`] with plain numbers.
    impl Marks {
        fn mark(&mut self, index: u64, microseconds: u64) {
            self.record(LogIndex(index), at(microseconds));
        }

        fn microseconds(&self, index: u64) -> Option<u64> {
            self.passed_at(LogIndex(index)).map(|passed| u64::try_from((passed - at(0)).as_micros()).expect("it fits"))
        }
    }

    fn slow(began: u64, ended: u64, entry_index: u64) -> Slow {
        Slow {
            began: at(began),
            ended: at(ended),
            entry_index: (entry_index > 0).then_some(LogIndex(entry_index)),
            is_read: entry_index == 0,
            login: micros(0),
            confirmation: micros(0),
            database: micros(0),
            client: micros(0),
            leads: true,
        }
    }

    /// Entries 8 to 10 are appended at 1 s, on the disk at 1.17 s, committed 5 ms and applied 20 ms later.
    fn timeline() -> Timeline {
        let timeline = Timeline::default();
        timeline.record(at(900_000), &ALL.map(|stage| (stage, LogIndex(7))));
        for (stage, time) in ALL.into_iter().zip([1_000_000, 1_170_000, 1_175_000, 1_195_000]) {
            timeline.record(at(time), &[(stage, LogIndex(10))]);
        }
        timeline
    }

    #[test]
    fn a_slow_write_is_explained_by_its_longest_stage() {
        let timeline = timeline();
        let work = |ended, took, what: &str| {
            timeline.record_background(at(ended), Duration::from_millis(took), || what.to_owned());
        };
        work(1_160_000, 150, "the backend committed 40000 operations");
        work(1_190_000, 20, "a snapshot was saved");
        let expected = "170ms waiting for the disk (fdatasync of the log), while the backend committed 40000 \
            operations; 20ms applying it and the entries before it; 10ms waiting for its turn; 5ms waiting for a \
            majority of the members; 2ms making the reply";
        let explain = |slow: Slow| timeline.explain(&slow, &timeline.waits(&slow));
        assert_eq!(explain(slow(990_000, 1_197_500, 9)).as_deref(), Some(expected));
        assert_eq!(explain(slow(1_197_000, 1_197_900, 9)), None);
    }

    #[test]
    fn background_work_explains_also_while_it_runs() {
        let timeline = timeline();
        let explain = |slow: Slow| timeline.explain(&slow, &timeline.waits(&slow)).unwrap_or_default();
        timeline.begin_background(at(1_000_000), "the backend committed 7 operations".to_owned());
        assert!(
            explain(slow(990_000, 1_200_000, 9))
                .contains("fdatasync of the log), while the backend committed 7 operations")
        );
        timeline.end_background(at(1_000_000), at(1_100_000));
        assert!(explain(slow(990_000, 1_200_000, 9)).contains("while the backend"));
        assert!(!explain(slow(1_100_000, 1_200_000, 9)).contains("while the backend"));
        timeline.begin_background(at(1_150_000), "a short commit".to_owned());
        timeline.end_background(at(1_150_000), at(1_155_000));
        assert_eq!(timeline.background.lock().len(), 1);
    }

    #[test]
    fn followers_know_when_the_leader_committed_and_reads_when_it_was_confirmed() {
        let timeline = timeline();
        let through_follower = Slow { leads: false, ..slow(900_000, 1_195_000, 10) };
        assert_eq!(
            timeline.waits(&through_follower),
            [(Wait::Leader, micros(275_000)), (Wait::Applying, micros(20_000))]
        );
        let read = Slow { confirmation: micros(150), ..slow(1_000, 1_200, 0) };
        assert_eq!(timeline.waits(&read), [(Wait::Confirmation, micros(150)), (Wait::Reply, micros(50))]);
        let long = Slow {
            login: micros(10_000),
            confirmation: micros(150_000),
            database: micros(50_000),
            client: micros(100_000),
            ..slow(1_000_000, 1_400_000, 0)
        };
        assert_eq!(
            timeline.waits_in_order(&long),
            [
                (Wait::Login, micros(10_000)),
                (Wait::Confirmation, micros(150_000)),
                (Wait::Database, micros(50_000)),
                (Wait::Reply, micros(90_000)),
                (Wait::Client, micros(100_000))
            ]
        );
        let timed_out = Slow { is_read: false, ..slow(1_000, 8_000, 0) };
        assert_eq!(timeline.waits(&timed_out), [(Wait::Log, micros(7_000))]);
    }

    #[test]
    fn a_majority_may_have_an_entry_before_the_leaders_disk() {
        let timeline = Timeline::default();
        timeline.record(at(10), &[(Stage::Appended, LogIndex(1))]);
        timeline.record(at(30), &[(Stage::Committed, LogIndex(1)), (Stage::Applied, LogIndex(1))]);
        assert_eq!(timeline.waits(&slow(10, 31, 1)), [(Wait::Disk, micros(20)), (Wait::Reply, micros(1))]);
    }

    #[test]
    fn recent_marks_are_exact_and_old_ones_are_gathered_in_milliseconds() {
        let mut marks = Marks::default();
        let batches = EXACT_STAGE_MARKS_MAX as u64 + 30;
        (1..=batches).for_each(|index| marks.mark(index, index * 100));
        assert_eq!((marks.recent.len(), marks.old.len()), (EXACT_STAGE_MARKS_MAX, 3));
        assert_eq!((marks.microseconds(10), marks.microseconds(11)), (Some(100), Some(1_100)));
        assert_eq!((marks.microseconds(31), marks.microseconds(batches)), (Some(3_100), Some(batches * 100)));
        assert_eq!(marks.microseconds(batches + 1), None);
    }

    #[test]
    fn marks_are_limited_and_forgotten_entries_have_no_time() {
        let mut marks = Marks::default();
        let marks_max = STAGE_MARKS_MAX + EXACT_STAGE_MARKS_MAX;
        (1..=marks_max as u64 + 5).for_each(|index| marks.mark(index, index * 2_000));
        assert_eq!(marks.old.len() + marks.recent.len(), marks_max);
        assert_eq!((marks.microseconds(5), marks.microseconds(6)), (None, Some(12_000)));
        // A new leader replaced entry 8 and later ones.
        marks.mark(7, 90_000_000);
        marks.mark(8, 90_000_001);
        assert_eq!(
            (marks.microseconds(7), marks.microseconds(8), marks.microseconds(9)),
            (Some(14_000), Some(90_000_001), None)
        );
    }
}

//! Moments in the history of a cluster.

use std::fmt;
use std::time::{Duration, SystemTime};

use kvorum_api::{LogIndex, Term};
use kvorum_base::calendar::utc_text;
use serde::{Deserialize, Serialize};

/// The end of the year 9999, the last that can be printed.
const MICROSECONDS_MAX: u64 = 253_402_300_799_999_999;

/// The state after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredPoint", into = "StoredPoint")]
pub struct Point {
    pub timeline: u32,
    pub index: LogIndex,
    pub term: Term,
    pub revision: i64,
    /// By the leader's clock, the entry was committed no later than this. Times go backwards only at a jump.
    pub time: SystemTime,
    /// The latest time of the timeline so far.
    pub(crate) stored_microseconds: u64,
    /// False inside a catch-up: the keys are those of `revision`, but index, leases and users are those from before it.
    pub is_exact: bool,
}

impl Point {
    /// Orders the states of a timeline.
    pub(crate) fn rank(&self) -> (LogIndex, i64) {
        (self.index, self.revision)
    }

    /// As it is after a release that knows only stored times has copied it.
    pub(crate) fn as_stored(&self) -> Self {
        Self { time: from_microseconds(self.stored_microseconds), ..*self }
    }
}

#[derive(Serialize, Deserialize)]
struct StoredPoint {
    timeline: u32,
    index: LogIndex,
    term: Term,
    revision: i64,
    time: u64,
    is_exact: bool,
    /// What the clock showed, if that was earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reading: Option<u64>,
}

impl From<Point> for StoredPoint {
    fn from(Point { timeline, index, term, revision, time, stored_microseconds, is_exact }: Point) -> Self {
        let reading = Some(to_microseconds(time)).filter(|reading| *reading != stored_microseconds);
        Self { timeline, index, term, revision, time: stored_microseconds, is_exact, reading }
    }
}

impl From<StoredPoint> for Point {
    fn from(StoredPoint { timeline, index, term, revision, time, is_exact, reading }: StoredPoint) -> Self {
        let stored_microseconds = time.min(MICROSECONDS_MAX);
        let time = from_microseconds(reading.unwrap_or(time));
        Self { timeline, index, term, revision, time, stored_microseconds, is_exact }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "revision {} at {} (timeline {})", self.revision, utc_text(self.time), self.timeline)
    }
}

/// Which point is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    Latest,
    /// The last point that is certainly not later.
    Time(SystemTime),
    /// The last point with this revision.
    Revision(i64),
    /// The state after the log entry with this index.
    Entry(LogIndex),
}

impl At {
    pub(crate) fn includes(self, point: &Point) -> bool {
        match self {
            Self::Latest => true,
            Self::Time(time) => point.time <= time,
            Self::Revision(revision) => point.revision <= revision,
            // The points inside a catch-up have the index of the entry before them.
            Self::Entry(index) => point.index < index || self.is_met_by(point),
        }
    }

    /// Whether the point is a complete answer, whatever follows it.
    pub(crate) fn is_met_by(self, point: &Point) -> bool {
        match self {
            Self::Latest | Self::Time(_) => false,
            Self::Revision(revision) => point.revision == revision,
            Self::Entry(index) => point.index == index && point.is_exact,
        }
    }
}

/// Nothing between these two points can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    pub after: Point,
    pub before: Point,
}

impl fmt::Display for Gap {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "gap between {} and {}", self.after, self.before)
    }
}

/// Why a timeline began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Beginning {
    /// The archive had no timeline of this cluster.
    First,
    Restored {
        timeline: Option<u32>,
        revision: i64,
    },
    Forced,
    /// The changes after the end of another timeline were compacted before they could be archived.
    Gap {
        after: Point,
    },
    /// No timeline could be shown to hold this cluster's history.
    Unproven,
}

impl fmt::Display for Beginning {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::First => write!(formatter, "first of its cluster"),
            Self::Restored { timeline: Some(timeline), revision } => {
                write!(formatter, "restored from timeline {timeline} at revision {revision}")
            }
            Self::Restored { timeline: None, revision } => {
                write!(formatter, "restored from a snapshot at revision {revision}")
            }
            Self::Forced => write!(formatter, "forced new cluster"),
            Self::Gap { after } => write!(formatter, "gap after {after}"),
            Self::Unproven => write!(formatter, "no earlier timeline has the same history"),
        }
    }
}

pub(crate) fn to_microseconds(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    since.as_micros().min(MICROSECONDS_MAX.into()) as u64
}

pub(crate) fn from_microseconds(microseconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(microseconds.min(MICROSECONDS_MAX))
}

pub(crate) mod as_microseconds {
    use std::time::SystemTime;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(time: &SystemTime, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(super::to_microseconds(*time))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SystemTime, D::Error> {
        u64::deserialize(deserializer).map(super::from_microseconds)
    }
}

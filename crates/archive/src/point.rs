//! Points in a cluster's history, the ways to ask for a point, and the reasons why a timeline begins.

use std::fmt;
use std::time::{Duration, SystemTime};

use kvorum_api::{LogIndex, Term};
use kvorum_base::calendar::utc_text;
use serde::{Deserialize, Serialize};

/// The end of the year 9999. Later times cannot be printed.
const MICROSECONDS_MAX: u64 = 253_402_300_799_999_999;

/// The cluster's state after one archived entry. A restore produces the database at a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredPoint", into = "StoredPoint")]
pub struct Point {
    pub timeline: u32,
    pub index: LogIndex,
    pub term: Term,
    pub revision: i64,
    /// The latest time at which the entry can have been committed, by the leader's wall clock. Along a timeline, this
    /// time goes backwards only where a clock jumped.
    pub time: SystemTime,
    /// The highest time of the timeline up to this point. The format stores this value, which never goes backwards.
    pub(crate) stored_microseconds: u64,
    /// False for a point inside a catch-up, where the leader archived revisions from its database. The keys are then
    /// correct for `revision`, but index, leases and users date from before the catch-up.
    pub is_exact: bool,
}

impl Point {
    /// The sort key of the points in a timeline. The index alone does not suffice: revisions that the leader archived
    /// from its database (a catch-up) share one index.
    pub(crate) fn rank(&self) -> (LogIndex, i64) {
        (self.index, self.revision)
    }

    /// This point with `time` replaced by the stored time, which never goes backwards when a clock is set back. An
    /// older release that knows only stored times makes the same change when it copies a point.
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
    /// What the wall clock really showed, if that was earlier than the stored `time`.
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

/// The point that a caller wants to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    Latest,
    /// The last point that was certainly committed at or before this time.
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
            // An equal index is not enough: inexact points (revisions archived from the database) have the index of the
            // entry before them.
            Self::Entry(index) => point.index < index || self.is_met_by(point),
        }
    }

    /// Whether `point` has exactly the wanted revision or index, so that a search succeeds even if later segments are
    /// unreadable. Always false for `Latest` and `Time`.
    pub(crate) fn is_met_by(self, point: &Point) -> bool {
        match self {
            Self::Latest | Self::Time(_) => false,
            Self::Revision(revision) => point.revision == revision,
            Self::Entry(index) => point.index == index && point.is_exact,
        }
    }
}

/// A period that the archive lacks: no state between `after` and `before` can be restored.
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
    /// This timeline follows another timeline that ends at `after`. The changes in between were compacted before they
    /// were archived, or the member could not prove that it had all of them.
    Gap {
        after: Point,
    },
    /// The leader could not prove that any existing timeline holds this cluster's history.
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

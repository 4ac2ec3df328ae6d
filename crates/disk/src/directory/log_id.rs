//! Ties a log to its data directory. Suppose that a member is restored, but its `--wal-dir` still names the log from
//! before the restore, or a stale copy. The wrong log can have the same ids, terms and indexes as the right log, so its
//! contents do not reveal the mistake.
//!
//! So the folder `member` and the log's folder each have a file `log-id`, called the mark, with the same id and a count
//! of the member's starts. Data that only etcd, an earlier release or a restore has written has no mark.

use std::path::PathBuf;
use std::time::Duration;

use crate::{DiskError, Marker, MemberFiles};

pub(super) const FILE: &str = Marker::LogId.name();

/// An id is padded to the digits of the largest `u128`, so that `log-id` keeps its length when it is overwritten.
const ID_DIGITS: usize = 39;

#[derive(Clone, Copy)]
struct LogId {
    /// The time of the member's first start, in nanoseconds since the Unix epoch.
    id: u128,
    /// How often the member has started with this log. 0 means that the first start has written `log-id` in the data
    /// directory, but perhaps not in the log's folder yet.
    starts: u64,
}

impl LogId {
    /// Whether the ids are equal, or would be without damage to one byte. The file has no checksum, and cannot get one:
    /// earlier releases would take it for damage. Two first starts differ in many digits of their nanoseconds.
    fn may_have_id_of(self, other: Self) -> bool {
        let digits = |mark: Self| format!("{:0ID_DIGITS$}", mark.id).into_bytes();
        std::iter::zip(digits(self), digits(other)).filter(|(one, other)| one != other).count() <= 1
    }
}

impl std::fmt::Display for LogId {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:0ID_DIGITS$} {:020}", self.id, self.starts)
    }
}

/// The log is not the one with which the member last ran.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} is not the log with which this member last ran, but an older one or another member's: check its --wal-dir. If \
     you are certain that it is, remove the file {FILE} there and in {}",
    .log.display(),
    .member.display()
)]
pub struct OtherLog {
    pub(super) log: PathBuf,
    pub(super) member: PathBuf,
}

/// Counts a start in the `log-id` files of the folder `member` and of the log's folder. If neither folder has an id
/// yet, the start's time since the Unix epoch becomes the id.
///
/// The writes are ordered so that the marks [fit](Marks::fit) after a crash between any two of them.
pub fn write(files: &MemberFiles, since_epoch: Duration) -> Result<(), DiskError> {
    let write = |marker, mark: LogId| files.write(marker, format!("{mark}\n").as_bytes());
    let Marks { data, log } = Marks::read(files)?;
    let mark = match data {
        Some(mark) => mark,
        None => {
            let first = LogId { id: log.map_or(since_epoch.as_nanos(), |log| log.id), starts: 0 };
            write(Marker::LogId, first)?;
            first
        }
    };
    let starts = log.map_or(0, |log| log.starts).max(mark.starts).saturating_add(1);
    write(Marker::LogIdOfLog, LogId { starts, ..mark })?;
    write(Marker::LogId, LogId { starts, ..mark })
}

/// The marks of a data directory and of its log. A damaged mark counts as missing.
pub struct Marks {
    data: Option<LogId>,
    log: Option<LogId>,
}

impl Marks {
    pub fn read(files: &MemberFiles) -> Result<Self, DiskError> {
        let read = |marker| files.read(marker).map(|stored| stored.parsed(|bytes| parse(&bytes)).intact());
        Ok(Self { data: read(Marker::LogId)?, log: read(Marker::LogIdOfLog)? })
    }

    /// Whether the log has the data directory's id, and has seen at least as many starts. So the data directory may be
    /// an older copy, but the log may not. Also true if neither has a mark.
    pub fn fit(&self) -> bool {
        match (self.data, self.log) {
            (Some(data), Some(log)) => data.id == log.id && data.starts <= log.starts,
            (Some(data), None) => data.starts == 0,
            (None, log) => log.is_none(),
        }
    }

    /// Whether a start has tied the data directory to a log.
    pub(super) fn are_tied(&self) -> bool {
        self.data.is_some_and(|data| data.starts > 0)
    }

    /// Whether the marks have different ids, and no fault of one disk explains that. `earlier` are the marks among the
    /// files that repairs have moved aside.
    pub(super) fn are_of_different_members(&self, mut earlier: impl Iterator<Item = Self>) -> bool {
        let Some((data, log)) = self.data.zip(self.log) else { return false };

        // A repair gives the member a new id. If one disk then goes back to an earlier copy, the other disk still has
        // the earlier id among the files that the repair has moved aside.
        let has_id = |mark: Option<LogId>, id| mark.is_some_and(|mark| mark.id == id);
        let is_from_before_repair = earlier.any(|earlier| has_id(earlier.log, data.id) || has_id(earlier.data, log.id));

        !data.may_have_id_of(log) && !is_from_before_repair
    }
}

fn parse(bytes: &[u8]) -> Option<LogId> {
    let (id, starts) = std::str::from_utf8(bytes).ok()?.trim_end().split_once(' ')?;
    Some(LogId { id: id.parse().ok()?, starts: starts.parse().ok()? })
}

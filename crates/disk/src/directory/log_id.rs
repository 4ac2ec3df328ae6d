//! Ties a log to its data directory. Suppose that a member is restored, but its `--wal-dir` still names the log from
//! before the restore, or a stale copy. The wrong log can have the same ids, terms and indexes as the right log, so its
//! contents do not reveal the mistake.
//!
//! So the folder `member` and the log's folder each have a file `log-id`, called the mark, with the same id and a count
//! of the member's starts. Data that only etcd, an earlier release or a restore has written has no mark.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::MemberPaths;
use crate::{DiskError, FileSystem, OpenMode};

pub(super) const FILE: &str = "log-id";

const ID_DIGITS: usize = 39;

#[derive(Clone, Copy)]
struct LogId {
    /// The time of the member's first start, in nanoseconds since the Unix epoch.
    id: u128,
    /// How often the member has started with this log. 0 means that the first start has written `log-id` in the data
    /// directory, but perhaps not in the log's folder yet.
    starts: u64,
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
    log: PathBuf,
    member: PathBuf,
}

/// Counts a start in the `log-id` files of the folder `member` and of the log's folder. If neither folder has an id
/// yet, the time `start` becomes the id.
///
/// The writes are ordered so that `check` passes after a crash between any two of them.
pub fn write(file_system: &dyn FileSystem, places: &MemberPaths, start: SystemTime) -> Result<(), DiskError> {
    let mark = match read(&places.member) {
        Some(mark) => mark,
        None => {
            let time = start.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
            let first = LogId { id: read(&places.wal).map_or(time, |log| log.id), starts: 0 };
            write_mark(file_system, &places.member, first)?;
            first
        }
    };
    let starts = read(&places.wal).map_or(0, |log| log.starts).max(mark.starts).saturating_add(1);
    write_mark(file_system, &places.wal, LogId { starts, ..mark })?;
    write_mark(file_system, &places.member, LogId { starts, ..mark })
}

/// Checks that the log has the data directory's id, and has seen at least as many starts. So the data directory may be
/// an older copy, but the log may not. The check also passes if neither has a `log-id` file.
pub fn check(places: &MemberPaths) -> Result<(), OtherLog> {
    let fits = match (read(&places.member), read(&places.wal)) {
        (Some(data), Some(log)) => data.id == log.id && data.starts <= log.starts,
        (Some(data), None) => data.starts == 0,
        (None, log) => log.is_none(),
    };
    if fits { Ok(()) } else { Err(OtherLog { log: places.wal.clone(), member: places.member.clone() }) }
}

/// Whether the marks have different ids, and no fault of one disk explains that. `earlier` are the places to
/// which repairs have moved the member's files.
pub(super) fn is_log_of_other_member(places: &MemberPaths, mut earlier: impl Iterator<Item = MemberPaths>) -> bool {
    let Some((data, log)) = read(&places.member).zip(read(&places.wal)) else { return false };

    // A flipped bit changes one digit, whereas the times of two first starts differ in many.
    let (data_digits, log_digits) = (data.to_string().into_bytes(), log.to_string().into_bytes());
    let differing = data_digits.iter().zip(&log_digits).take(ID_DIGITS).filter(|(data, log)| data != log).count();

    // A repair gives the member a new id. If one disk then goes back to an earlier copy, the other disk still has the
    // earlier id among the files that the repair has moved aside.
    let has_id = |folder: &Path, id| read(folder).is_some_and(|mark| mark.id == id);
    let is_from_before_repair = earlier.any(|earlier| has_id(&earlier.wal, data.id) || has_id(&earlier.member, log.id));

    differing > 1 && !is_from_before_repair
}

/// Whether `member/wal` exists although `--wal-dir` names another folder, and no start has tied the data directory to
/// either log yet.
pub(super) fn has_unused_log(places: &MemberPaths) -> bool {
    let own = places.member.join("wal").canonicalize().ok();
    own.is_some() && own != places.wal.canonicalize().ok() && read(&places.member).is_none_or(|data| data.starts == 0)
}

/// Writes the file `log-id` in `folder`. An existing file is overwritten in place, always with the same length, so that
/// neither a crash nor a full disk destroys its previous contents.
fn write_mark(file_system: &dyn FileSystem, folder: &Path, mark: LogId) -> Result<(), DiskError> {
    let path = folder.join(FILE);
    let write = || {
        let mode = if file_system.exists(&path)? { OpenMode::ReadWrite } else { OpenMode::CreateEmpty };
        let file = file_system.open(&path, mode)?;
        file.write_at(0, format!("{mark}\n").as_bytes())?;
        file.sync_all()?;
        file_system.sync_directory(folder)
    };
    write().map_err(DiskError::at("write", &path))
}

fn read(folder: &Path) -> Option<LogId> {
    let text = std::fs::read_to_string(folder.join(FILE)).ok()?;
    let (id, starts) = text.trim_end().split_once(' ')?;
    Some(LogId { id: id.parse().ok()?, starts: starts.parse().ok()? })
}

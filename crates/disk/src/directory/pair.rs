//! Checks that a log belongs to a data directory and has lost no entries, with the help of the files `log-id` and
//! `history`. A start and the tools call this once they know that the log's entries continue the database.
//!
//! Data without a `log-id` reveal less. If their database was restored but their log was not, the old log is refused
//! only until the member has run on the restored database. Even that fails if the old log itself began with a restore,
//! and either the data directory has no `member/wal` or only the database file was replaced.
//!
//! An interrupted write passes for lost entries in one case: its first sector is missing, and its value contains
//! another cluster's write-ahead log.

use kvorum_api::{LogIndex, MemberId};

use super::log_id::{Marks, OtherLog};
use super::{MemberPaths, aside};
use crate::history::HistoryFile;
use crate::{DiskError, Marker, MemberFiles};

/// The facts about a database and a log that `DatabaseAndLog::check` needs.
pub struct DatabaseAndLog {
    pub owner: MemberId,
    /// The index of the last entry that the database includes.
    pub applied: LogIndex,
    /// The index of the last entry in the log.
    pub last: LogIndex,
    /// The last entry that the log itself proves to have been synced: see [`crate::Recovered::synced_index`].
    pub synced: LogIndex,
    /// Whether every committed entry was synced to this member's WAL. That holds for the only voter of a cluster.
    pub commits_what_is_synced: bool,
    /// Whether the log has seen an election, so that its term is above the term of a bootstrap or restore.
    pub has_run: bool,
    /// Whether the database contains only what a bootstrap or a restore put into it. Its index and term then fit the
    /// log of any bootstrap or restore.
    pub ends_in_bootstrap: bool,
}

/// Why the log must not be replayed as it is.
#[derive(Debug, thiserror::Error)]
pub enum UnfitLog {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    OtherLog(#[from] OtherLog),
    #[error(
        "database and write-ahead log may not belong together: the database was restored, and the data directory has \
         another log than --wal-dir. If --wal-dir is from before the restore, empty it, and move the files of \
         member/wal there. If it began as a copy of them, remove member/wal"
    )]
    TwoLogs,
    #[error(
        "data loss: this member had stored log entries up to {stored}, but its log ends at {last}: the log is damaged, \
         or an older copy. Run `kvorumctl member replace` for this member, and start it with an empty data directory \
         and log. If it is the only member, restore a backup, or accept the loss with --force-new-cluster"
    )]
    LostEntries { stored: LogIndex, last: LogIndex },
}

impl DatabaseAndLog {
    /// Checks that the log may be replayed onto the database. [`UnfitLog::LostEntries`] is returned only if all other
    /// checks have passed, so a caller may choose to accept the loss.
    pub fn check(&self, files: &MemberFiles) -> Result<(), UnfitLog> {
        // An empty database can be rebuilt from any complete log, so the `log-id` files, which tie a log to its data
        // directory, do not matter then.
        let marks = Marks::read(files)?;
        if self.applied > LogIndex(0) && !marks.fit() {
            return Err(OtherLog { log: files.places.wal.clone(), member: files.places.member.clone() }.into());
        }

        if !self.has_run {
            return self.check_end(self.synced);
        }
        if self.ends_in_bootstrap && !marks.are_tied() && has_second_log(&files.places) {
            return Err(UnfitLog::TwoLogs);
        }

        // A sector that the disk has zeroed looks like a torn write, and cuts the log short. A lone member has no peer
        // to notice that, so compare the log's end with what the history file says this member had stored.
        let history = HistoryFile::of(files).read().unwrap_or_default();
        let own = history.confirmations.iter().find(|row| row.member_id() == self.owner.0);
        let committed = history.commit_index.filter(|_| self.commits_what_is_synced);
        let stored = own.and_then(|row| row.index).max(committed).unwrap_or(0);
        self.check_end(self.synced.max(LogIndex(stored)))
    }

    fn check_end(&self, stored: LogIndex) -> Result<(), UnfitLog> {
        if stored > self.last { Err(UnfitLog::LostEntries { stored, last: self.last }) } else { Ok(()) }
    }
}

/// Whether `member/wal` exists although `--wal-dir` names another folder.
fn has_second_log(places: &MemberPaths) -> bool {
    let own = places.member.join("wal");
    own != places.wal && own.canonicalize().is_ok_and(|own| places.wal.canonicalize().ok() != Some(own))
}

/// Whether a member has started on this data directory. Every start writes these files after it has opened its log, so
/// one of them remains if the disk loses another.
pub fn has_traces_of_start(files: &MemberFiles) -> Result<bool, DiskError> {
    let places = MemberPaths::new(files.places.data_directory(), None);
    let files = MemberFiles { places, ..files.clone() };
    Ok(files.has(Marker::LogId)? || files.has(Marker::LogIdOfLog)? || files.has(Marker::History)?)
}

/// Whether an operator may have put the member's files together: no start has run on the data directory yet, as after
/// a restore, or `--wal-dir` has the log of another data directory.
pub fn is_unproven_pair(files: &MemberFiles) -> Result<bool, DiskError> {
    let has_separate_log = !files.places.wal.starts_with(&files.places.member);
    let earlier = aside::earlier_files(files).filter_map(|earlier| Marks::read(&earlier).ok());
    Ok(!has_traces_of_start(files)? || (has_separate_log && Marks::read(files)?.are_of_different_members(earlier)))
}

#[cfg(test)]
mod tests {
    use kvorum_api::raftpb::History;

    use super::*;

    #[test]
    fn only_the_log_of_the_only_voter_must_reach_the_saved_commit() {
        let folder = tempfile::tempdir().expect("a folder");
        let files = MemberFiles::real(MemberPaths::new(folder.path(), None));
        std::fs::create_dir(&files.places.member).expect("a folder");
        let history = History { commit_index: Some(7), ..History::default() };
        HistoryFile::of(&files).write(history).expect("written");

        for (last, commits_what_is_synced, is_loss) in [(6, true, true), (7, true, false), (6, false, false)] {
            let pair = DatabaseAndLog {
                owner: MemberId(1),
                applied: LogIndex(0),
                last: LogIndex(last),
                synced: LogIndex(0),
                commits_what_is_synced,
                has_run: true,
                ends_in_bootstrap: false,
            };
            assert_eq!(matches!(pair.check(&files), Err(UnfitLog::LostEntries { .. })), is_loss, "{last}");
        }
    }
}

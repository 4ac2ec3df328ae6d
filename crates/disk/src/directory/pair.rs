//! What the other files of a data directory say about a log whose entries fit its database. A start and the tools ask here.

use std::sync::Arc;

use kvorum_api::{LogIndex, MemberId};

use super::MemberPaths;
use super::log_id::{self, OtherLog};
use crate::RealFileSystem;
use crate::history::HistoryFile;

/// A database and a log.
pub struct Pair {
    pub owner: MemberId,
    /// The last entry of the database, and of the log.
    pub applied: LogIndex,
    pub last: LogIndex,
    /// The last entry that the log itself proves to have been synced: see `commit_after_end` in [`crate::Recovered`]. Only the
    /// log of the only voter proves that, since a follower may learn of a commit before it has synced the entry.
    pub synced: LogIndex,
    /// The log has seen an election.
    pub has_run: bool,
    /// The database has only what a bootstrap or a restore gave it.
    pub ends_in_bootstrap: bool,
}

/// Why the log must not be replayed as it is.
#[derive(Debug, thiserror::Error)]
pub enum UnfitLog {
    #[error(transparent)]
    OtherLog(#[from] OtherLog),
    #[error(
        "database and write-ahead log may not belong together: the database was restored, and the data directory has another log \
         than --wal-dir. If --wal-dir is from before the restore, empty it, and move the files of member/wal there. If it began \
         as a copy of them, remove member/wal"
    )]
    TwoLogs,
    #[error(
        "data loss: this member had stored log entries up to {stored}, but its log ends at {last}: the log is damaged, or an older \
         copy. Run `kvorumctl member replace` for this member, and start it with an empty data directory and log. If it is the \
         only member, restore a backup, or accept the loss with --force-new-cluster"
    )]
    LostEntries { stored: LogIndex, last: LogIndex },
}

impl Pair {
    /// [`UnfitLog::LostEntries`] means that nothing else is wrong.
    pub fn check(&self, places: &MemberPaths) -> Result<(), UnfitLog> {
        // An empty database fits any log that is complete.
        if self.applied > LogIndex(0) {
            log_id::check(places)?;
        }
        if !self.has_run {
            return self.check_end(self.synced);
        }
        if self.ends_in_bootstrap && log_id::has_unused_log(places) {
            return Err(UnfitLog::TwoLogs);
        }
        // A sector of zeros looks like a write that a crash has interrupted. The only member has no peer to tell it better.
        let history = HistoryFile::new(Arc::new(RealFileSystem), &places.member).read().unwrap_or_default();
        let own = history.confirmations.iter().find(|row| row.member_id() == self.owner.0);
        self.check_end(self.synced.max(LogIndex(own.map_or(0, |row| row.index()))))
    }

    fn check_end(&self, stored: LogIndex) -> Result<(), UnfitLog> {
        if stored > self.last { Err(UnfitLog::LostEntries { stored, last: self.last }) } else { Ok(()) }
    }
}

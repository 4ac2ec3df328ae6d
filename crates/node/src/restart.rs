//! Recovery: combines a member's log and backend into the state that raft starts from. The server and the simulator
//! both restart through this path. If log and backend do not belong together, that is an error, never a guess.

use kvorum_api::{LogIndex, Position, Term, raftpb};
use kvorum_store::Restored;

use crate::bootstrap::{BOOTSTRAP_TERM, BootstrapMember};
use crate::conf_state::{self, UnreadableConfState};
use crate::consensus::{HardState, LogEntry, SnapshotPosition, Start};

/// Why a member cannot start from its log and its database.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("the received database does not hold the members")]
    NoMembers,
    #[error("database: {0}")]
    Members(UnreadableConfState),
    #[error(
        "database and write-ahead log do not belong together: the database holds entries up to {applied}, the log those \
         from {first} to {last}. Wrong --wal-dir, or was one of them replaced?"
    )]
    Mismatch { applied: LogIndex, first: LogIndex, last: LogIndex },
    #[error(transparent)]
    Entry(kvorum_api::UnknownEntryType),
}

/// What was read from the write-ahead log; the default is a log that was just created.
#[derive(Default)]
pub struct RecoveredLog {
    pub hard_state: HardState,
    /// The snapshot that the log was opened at; the default without one.
    pub snapshot: Position,
    /// The configuration at that snapshot; after [`Self::match_backend`], the one in the backend.
    pub conf_state: raftpb::ConfState,
    /// The entries after the snapshot.
    pub entries: Vec<raftpb::Entry>,
}

impl RecoveredLog {
    /// To be called if the backend was received from the leader. If the log does not know of that yet, this resets the
    /// log to begin right after the backend's last entry. Returns the position and hard state that must then be written
    /// to the log before anything else.
    pub fn reset_to_backend(
        &mut self,
        restored: &Restored,
    ) -> Result<Option<(SnapshotPosition, HardState)>, RecoveryError> {
        let index = restored.consistent_index;
        let term = restored.consistent_term;
        let entry = self.entries.iter().find(|entry| entry.index == Some(index.0));
        let known = if index == self.snapshot.index {
            Some(self.snapshot.term)
        } else {
            entry.and_then(|entry| entry.term.map(Term))
        };
        if known == Some(term) || index < self.snapshot.index {
            return Ok(None);
        }
        let json = restored.conf_state.as_deref().ok_or(RecoveryError::NoMembers)?;
        let conf_state = conf_state::of_database(json, &restored.membership).map_err(RecoveryError::Members)?;
        self.snapshot = Position { index, term };
        self.conf_state = conf_state.clone();
        self.entries.clear();
        self.hard_state.commit = self.hard_state.commit.max(index);
        self.hard_state.term = self.hard_state.term.max(term);
        Ok(Some((SnapshotPosition { index, term, conf_state }, self.hard_state)))
    }

    /// Makes the log continue the backend: drops entries that a snapshot replaced, and takes the configuration from the
    /// backend. Idempotent.
    pub fn match_backend(&mut self, restored: &Restored) -> Result<(), RecoveryError> {
        // Entries with an older term than the snapshot were in the log before the snapshot replaced it.
        if let Some(stale) = self.entries.iter().position(|entry| Term(entry.term()) < self.snapshot.term) {
            self.entries.truncate(stale);
        }
        let first = self.snapshot.index;
        let last = self.last_index();
        let applied = restored.consistent_index;
        if applied > last || applied < first {
            return Err(RecoveryError::Mismatch { applied, first, last });
        }
        if let Some(json) = &restored.conf_state {
            self.conf_state = conf_state::of_database(json, &restored.membership).map_err(RecoveryError::Members)?;
        }
        Ok(())
    }

    /// The index of the last entry.
    pub fn last_index(&self) -> LogIndex {
        self.entries.last().map_or(self.snapshot.index, |entry| LogIndex(entry.index()))
    }
}

/// Decides how a member with this log and backend starts.
///
/// `founders` returns the members of the new cluster that this one is configured to found, or none if it joins. It is
/// asked only if the log holds no more than a part of the bootstrap. That is written as one batch before anything else, so
/// nothing was acknowledged, and the part is overwritten. Every other start keeps the term and the vote, also that of a
/// member that has joined and has no entry yet.
pub fn restart<E: From<RecoveryError>>(
    mut log: RecoveredLog,
    restored: &Restored,
    founders: impl FnOnce() -> Result<Vec<BootstrapMember>, E>,
) -> Result<Start, E> {
    log.match_backend(restored)?;
    let RecoveredLog { hard_state, snapshot, conf_state, mut entries } = log;
    let applied = restored.consistent_index;
    if applied == LogIndex(0)
        && snapshot.index == LogIndex(0)
        && hard_state.commit == LogIndex(0)
        && hard_state.term <= BOOTSTRAP_TERM
    {
        let members = founders()?;
        if !members.is_empty() {
            return Ok(Start::Bootstrap { members });
        }
        entries.clear();
    }
    let entries =
        entries.into_iter().map(LogEntry::from_message).collect::<Result<_, _>>().map_err(RecoveryError::Entry)?;
    Ok(Start::Restart { hard_state, conf_state, snapshot, entries, applied })
}

#[cfg(test)]
mod tests {
    use kvorum_api::MemberId;

    use super::*;

    fn entry(index: u64, term: u64) -> raftpb::Entry {
        raftpb::Entry { index: Some(index), term: Some(term), ..raftpb::Entry::default() }
    }

    fn log(entries: Vec<raftpb::Entry>) -> RecoveredLog {
        RecoveredLog {
            hard_state: HardState { term: Term(3), vote: Some(MemberId(1)), commit: LogIndex(2) },
            snapshot: Position::default(),
            conf_state: raftpb::ConfState::default(),
            entries,
        }
    }

    fn restored(consistent_index: u64, consistent_term: u64) -> Restored {
        Restored {
            consistent_index: LogIndex(consistent_index),
            consistent_term: Term(consistent_term),
            conf_state: Some(br#"{"voters":[1,2],"auto_leave":false}"#.to_vec()),
            ..Restored::default()
        }
    }

    fn founder() -> Result<Vec<BootstrapMember>, RecoveryError> {
        Ok(vec![BootstrapMember { id: MemberId(1), name: "one".to_owned(), peer_urls: Vec::new() }])
    }

    #[test]
    fn a_member_without_entries_keeps_its_vote_whatever_its_flags_say() {
        let voted = HardState { term: Term(5), vote: Some(MemberId(2)), commit: LogIndex(0) };
        for founders in [founder(), Ok(Vec::new())] {
            let log = RecoveredLog { hard_state: voted, ..RecoveredLog::default() };
            let start = restart(log, &Restored::default(), || founders);
            assert!(matches!(start, Ok(Start::Restart { hard_state, .. }) if hard_state == voted));
        }
        let interrupted = RecoveredLog { entries: vec![entry(1, 1)], ..RecoveredLog::default() };
        assert!(matches!(restart(interrupted, &Restored::default(), founder), Ok(Start::Bootstrap { .. })));
    }

    #[test]
    fn a_received_backend_resets_the_log() {
        let mut behind = log(vec![entry(1, 1), entry(2, 1)]);
        let (position, hard_state) =
            behind.reset_to_backend(&restored(9, 3)).expect("a valid configuration").expect("the log ends before");
        assert_eq!((position.index, position.term, position.conf_state.voters), (LogIndex(9), Term(3), vec![1, 2]));
        assert_eq!(hard_state, HardState { term: Term(3), vote: Some(MemberId(1)), commit: LogIndex(9) });
        assert!(matches!(restart(behind, &restored(9, 3), founder), Ok(Start::Restart { .. })));

        let mut conflicting = log(vec![entry(1, 1), entry(2, 1), entry(3, 2)]);
        assert!(
            conflicting.reset_to_backend(&restored(3, 3)).expect("a valid configuration").is_some(),
            "another leader's entry"
        );
        let mut known = log(vec![entry(1, 1), entry(2, 1), entry(3, 2)]);
        assert_eq!(known.reset_to_backend(&restored(3, 2)).expect("a valid configuration"), None);
        assert!(restart(log(vec![entry(1, 1)]), &restored(9, 3), founder).is_err(), "the log ends before the backend");
    }

    #[test]
    fn entries_older_than_the_snapshot_are_dropped() {
        let stale = RecoveredLog {
            snapshot: Position { index: LogIndex(9), term: Term(3) },
            ..log(vec![entry(10, 2), entry(11, 2)])
        };
        let Ok(Start::Restart { entries, .. }) = restart(stale, &restored(9, 3), founder) else {
            panic!("the log matches the backend")
        };
        assert!(entries.is_empty());
    }
}

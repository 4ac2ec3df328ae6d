//! Recovery at startup: combines a member's write-ahead log and its backend into the state that raft starts from.
//!
//! The server, `kvorum --check`, the simulator and the tools all decide here which log entries are valid. If log and
//! backend do not belong together, recovery fails instead of guessing.
//!
//! The steps, in order:
//!
//! 1. `RecoveredLog::reset_to_backend`, only if the backend was received from the leader.
//! 2. `RecoveredLog::continue_backend` checks that the log belongs to the backend, and covers its applied index.
//! 3. `RecoveredLog::adopt_saved_commit` takes a later commit index from the file `member/history`.
//! 4. `restart` decides between a bootstrap and a normal restart.
//!
//! The *bootstrap* is the first entries of a new or restored cluster: one entry of term 1 for each initial member. A
//! `Restored` value describes any opened backend (applied position and members), not only the result of a restore.

use std::sync::Arc;

use kvorum_api::raftpb::{ConfChange, EntryType};
use kvorum_api::{LogIndex, MemberId, Position, Term, raftpb};
use kvorum_store::keyspace::meta;
use kvorum_store::{Backend, BackendError, Bucket, MemberChange, OpenError, Restored, has_client_data, membership_of};
use prost::Message as _;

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
        "database and write-ahead log do not belong together: the database holds entries up to {applied}, the log \
         those from {first} to {last}. Wrong --data-dir or --wal-dir, or was one of them replaced?"
    )]
    Mismatch { applied: LogIndex, first: LogIndex, last: LogIndex },
    #[error(
        "database and write-ahead log do not belong together: entry {index} has the term {in_database} in the \
         database, and {in_log} in the log. Wrong --wal-dir, or was one of them replaced?"
    )]
    OtherTerm { index: LogIndex, in_database: Term, in_log: Term },
    #[error(
        "database and write-ahead log do not belong together: they have no member in common. Wrong --wal-dir, or was \
         one of them replaced?"
    )]
    OtherCluster,
    #[error(
        "database and write-ahead log do not belong together: the database was restored, but the log is from before \
         that. Move the data directory and the --wal-dir away, and restore again with the --wal-dir that this member \
         starts with"
    )]
    BeforeRestore,
    #[error("write-ahead log: {0}")]
    Unreadable(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Entry(kvorum_api::UnknownEntryType),
}

/// What was read from the write-ahead log; the default is a log that was just created.
#[derive(Clone, Default)]
pub struct RecoveredLog {
    pub hard_state: HardState,
    /// The position of the snapshot after which the log was read; index and term are 0 if there is no snapshot.
    pub snapshot: Position,
    /// The voters and learners at `snapshot`. [`Self::match_backend`] replaces them by those in the backend.
    pub conf_state: raftpb::ConfState,
    /// The entries after the snapshot. Normal entries that the backend has applied may lack their data.
    pub entries: Vec<raftpb::Entry>,
}

impl RecoveredLog {
    /// Resets the log to begin right after the backend's last entry, if the backend was received from the leader and
    /// the log has not recorded that yet. Call this only for a received backend.
    ///
    /// Returns the snapshot position and hard state that the caller must write to the log before anything else, or
    /// `None` if the log needs no reset.
    pub fn reset_to_backend(
        &mut self,
        restored: &Restored,
    ) -> Result<Option<(SnapshotPosition, HardState)>, RecoveryError> {
        let index = restored.consistent_index;
        let term = restored.consistent_term;
        if self.term_at(index) == Some(term) || index < self.snapshot.index {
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

    /// Checks that the log of the member `owner` belongs to the backend, and makes the log continue from the backend's
    /// applied index.
    ///
    /// A backend is older than the log's snapshot if its disk lost synced writes, or if an old copy was put back. Only
    /// then is `read_since` called. It must return all snapshots in the log, and the entries from the backend's
    /// position on.
    pub fn continue_backend<E: std::error::Error + Send + Sync + 'static>(
        &mut self,
        owner: MemberId,
        restored: &Restored,
        read_since: impl FnOnce() -> Result<(Vec<Position>, Vec<raftpb::Entry>), E>,
    ) -> Result<(), RecoveryError> {
        let in_snapshot = self.conf_state.voters.iter().chain(&self.conf_state.learners);
        let mut logged: Vec<MemberId> = in_snapshot.copied().map(MemberId).chain([owner]).collect();

        let applied = restored.consistent_index;
        let mut is_recorded = applied == self.snapshot.index;
        if applied < self.snapshot.index {
            let (snapshots, entries) = read_since().map_err(|error| RecoveryError::Unreadable(error.into()))?;
            is_recorded = snapshots.iter().any(|at| at.index == applied);
            self.rewind(applied, &snapshots, entries);
        }

        // Log and backend must have a member in common. Looking for the owner alone is not enough: a joining member
        // applies earlier entries before the entry that adds it.
        logged.extend(self.changes_after(LogIndex(0)).map(|change| change.id()));
        let stored = &restored.membership;
        let is_stored = |id| stored.members.contains_key(id) || stored.removed.contains(id);
        if !stored.members.is_empty() && !logged.iter().any(is_stored) {
            return Err(RecoveryError::OtherCluster);
        }

        // A backend with client data at a bootstrap position was restored. A restore also records a snapshot at that
        // position in its new log, so a log without that snapshot is from before the restore.
        if restored.has_client_data && self.ends_in_bootstrap(restored) && !is_recorded {
            return Err(RecoveryError::BeforeRestore);
        }

        self.match_backend(restored)
    }

    /// Raises the commit index to that of the saved `history`. The log records its commit index late, and a leader
    /// whose disk was rolled back could overwrite the entries after it unnoticed.
    ///
    /// This is safe by raft's log matching: if the log has an entry of the committed entry's term, at or before that
    /// entry, then the log is a prefix of the committed log up to there.
    pub fn adopt_saved_commit(&mut self, history: &raftpb::History) {
        let Some(Position { index, term }) = saved_commit(history) else { return };
        let index = index.min(self.last_index());
        if self.term_at(index) == Some(term) && term <= self.hard_state.term {
            self.hard_state.commit = self.hard_state.commit.max(index);
        }
    }

    /// Whether `owner` is the only voter at the end of the log, so that it commits an entry by syncing it.
    pub fn is_only_voter(&self, owner: MemberId, applied: LogIndex) -> bool {
        let changes = self.entries.iter().filter(|entry| entry.index() > applied.0).filter_map(conf_change);
        changes.fold(self.conf_state.clone(), |members, change| conf_state::after(&members, &change)).voters
            == [owner.0]
    }

    /// Whether the log has seen an election: its term is above the term of the bootstrap entries.
    pub fn has_run(&self) -> bool {
        self.hard_state.term > BOOTSTRAP_TERM
    }

    /// Whether the backend's last applied entry is a bootstrap entry, as in a cluster that was just founded or
    /// restored. Such a position matches the log of any new cluster, so it does not prove that this log belongs to the
    /// backend.
    pub fn ends_in_bootstrap(&self, restored: &Restored) -> bool {
        self.term_at(restored.consistent_index) == Some(BOOTSTRAP_TERM)
    }

    /// Moves the log's beginning back to `applied`, so that an outdated backend can catch up by replaying `entries`.
    /// Changes nothing if the entries do not lead from `applied` to the log's snapshot.
    fn rewind(&mut self, applied: LogIndex, snapshots: &[Position], mut entries: Vec<raftpb::Entry>) {
        let term_of = |index: LogIndex| entries.iter().find(|entry| entry.index() == index.0).map(|at| Term(at.term()));

        // No entry can replay the data that came with a restore or with a database from the leader, so the log cannot
        // be rewound past their snapshots. A restore's snapshot has the bootstrap term. A leader's snapshot has no
        // matching entry in this log.
        let is_reached = |at: &Position| at.term > BOOTSTRAP_TERM && term_of(at.index) == Some(at.term);
        let is_complete = snapshots.iter().chain([&self.snapshot]).filter(|at| at.index > applied).all(is_reached);
        let recorded = snapshots.iter().rfind(|at| at.index == applied).map(|at| at.term);
        let Some(term) = recorded.or_else(|| term_of(applied)).filter(|_| is_complete) else { return };

        entries.retain(|entry| (applied.0 + 1..=self.snapshot.index.0).contains(&entry.index()));
        self.drop_replaced_entries();
        entries.append(&mut self.entries);
        // `match_backend` takes the members from the backend. An empty backend gets them by replaying the entries.
        let conf_state = raftpb::ConfState::default();
        *self = Self { hard_state: self.hard_state, snapshot: Position { index: applied, term }, conf_state, entries };
    }

    /// Drops the leftovers of a log that a snapshot has replaced: everything from the first entry whose term is older
    /// than the snapshot's.
    fn drop_replaced_entries(&mut self) {
        if let Some(stale) = self.entries.iter().position(|entry| Term(entry.term()) < self.snapshot.term) {
            self.entries.truncate(stale);
        }
    }

    /// Makes the log continue from the backend: drops the entries that a snapshot replaced, and takes the voters and
    /// learners from the backend. Fails if the log lacks the backend's position. Idempotent.
    pub fn match_backend(&mut self, restored: &Restored) -> Result<(), RecoveryError> {
        self.drop_replaced_entries();

        let first = self.snapshot.index;
        let last = self.last_index();
        let applied = restored.consistent_index;
        if applied > last || applied < first {
            return Err(RecoveryError::Mismatch { applied, first, last });
        }

        // A term of 0 in the database matches any log, because etcd before 3.5 stored no term.
        let in_database = restored.consistent_term;
        if let Some(in_log) = self.term_at(applied).filter(|term| ![*term, Term(0)].contains(&in_database)) {
            return Err(RecoveryError::OtherTerm { index: applied, in_database, in_log });
        }

        if let Some(json) = &restored.conf_state {
            self.conf_state = conf_state::of_database(json, &restored.membership).map_err(RecoveryError::Members)?;
        }
        Ok(())
    }

    /// The entries after `applied` that are committed, or that the member `owner` will commit at its next start. The
    /// log must have been matched with the backend first.
    pub fn into_committed(self, owner: MemberId, applied: LogIndex) -> Vec<raftpb::Entry> {
        let mut members = self.conf_state;
        let is_committed = |entry: &raftpb::Entry| {
            // The only voter commits an entry by storing it.
            let is_committed = entry.index() <= self.hard_state.commit.0 || members.voters == [owner.0];
            if let Some(change) = conf_change(entry) {
                members = conf_state::after(&members, &change);
            }
            is_committed
        };
        self.entries.into_iter().skip_while(|entry| entry.index() <= applied.0).take_while(is_committed).collect()
    }

    /// The membership changes in the entries after `index`. Changes that cannot be decoded are skipped.
    pub fn changes_after(&self, index: LogIndex) -> impl Iterator<Item = MemberChange> {
        let entries = self.entries.iter().filter(move |entry| entry.index() > index.0);
        entries.filter_map(|entry| MemberChange::from_conf_change(&conf_change(entry)?).ok())
    }

    fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.snapshot.index {
            return Some(self.snapshot.term);
        }
        self.entries.iter().find(|entry| entry.index() == index.0).map(|entry| Term(entry.term()))
    }

    /// The last entry that the log knows to be committed.
    pub fn committed_position(&self) -> Position {
        let index = self.hard_state.commit.min(self.last_index());
        self.term_at(index).map_or(self.snapshot, |term| Position { index, term })
    }

    /// The index and the term of the last entry.
    pub fn last_position(&self) -> Position {
        let position = |entry: &raftpb::Entry| Position { index: LogIndex(entry.index()), term: Term(entry.term()) };
        self.entries.last().map_or(self.snapshot, position)
    }

    /// The index of the last entry.
    pub fn last_index(&self) -> LogIndex {
        self.last_position().index
    }
}

/// The last entry that a member knew to be committed when it saved `history`. `None` for a bootstrap entry, whose
/// position fits the log of any cluster, and for a history that a release before 0.2 has saved.
pub fn saved_commit(history: &raftpb::History) -> Option<Position> {
    let saved = Position { index: LogIndex(history.commit_index?), term: Term(history.commit_term?) };
    (saved.term > BOOTSTRAP_TERM).then_some(saved)
}

fn conf_change(entry: &raftpb::Entry) -> Option<ConfChange> {
    (entry.r#type() == EntryType::EntryConfChange).then(|| ConfChange::decode(entry.data()).ok())?
}

/// Reads what recovery needs from a backend: its applied position, its members, and whether it has client data. For
/// callers that avoid opening the store, which would read all keys.
pub fn read_position(backend: &dyn Backend) -> Result<Restored, OpenError> {
    let mut restored = Restored::default();
    let mut membership = Ok(Default::default());
    backend.read(&mut |transaction| {
        let number = |key| {
            let mut number = Ok(0);
            transaction.fetch(Bucket::Meta, key, &mut |value| number = meta::parse_number(value))?;
            number.map_err(|reason| BackendError(format!("{}: {reason}", key.escape_ascii())))
        };
        restored.consistent_index = LogIndex(number(meta::CONSISTENT_INDEX)?);
        restored.consistent_term = Term(number(meta::TERM)?);
        transaction.fetch(Bucket::Meta, meta::CONF_STATE, &mut |json| restored.conf_state = Some(json.to_vec()))?;
        membership = membership_of(transaction);
        Ok(())
    })?;

    Ok(Restored { membership: Arc::new(membership?), has_client_data: has_client_data(backend)?, ..restored })
}

/// Decides whether a member with this log and backend bootstraps a new cluster or restarts.
///
/// `founders` returns the initial members of the cluster that this member is configured to found, or an empty list if
/// the member joins. It is called only if the log is empty or holds an incomplete bootstrap. An incomplete bootstrap is
/// safe to overwrite: the bootstrap is written as one batch before anything else, so nothing was acknowledged.
///
/// Every start other than a bootstrap keeps the term and the vote, even in a member that has joined and has no entry
/// yet.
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

    #[test]
    fn a_saved_commit_counts_only_for_entries_of_its_own_term() {
        let commit_after = |index, term| {
            let mut log = log(vec![entry(1, 1), entry(2, 2), entry(3, 2), entry(4, 3)]);
            let saved = raftpb::History { commit_index: Some(index), commit_term: Some(term), ..Default::default() };
            log.adopt_saved_commit(&saved);
            log.hard_state.commit.0
        };
        assert_eq!([commit_after(3, 2), commit_after(4, 3), commit_after(9, 3)], [3, 4, 4]);
        assert_eq!([commit_after(1, 1), commit_after(3, 3), commit_after(4, 2), commit_after(9, 4)], [2; 4]);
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

    /// Where a log with a snapshot at entry 5 of term 3 begins and ends for a backend at entry 2 of term 2.
    fn rewound(snapshots: &[(u64, u64)], earlier: &[(u64, u64)]) -> Result<(u64, usize), RecoveryError> {
        let at = |&(index, term): &(u64, u64)| Position { index: LogIndex(index), term: Term(term) };
        let mut log = RecoveredLog { snapshot: at(&(5, 3)), ..log(vec![entry(6, 3)]) };
        let entries = earlier.iter().map(|&(index, term)| entry(index, term)).collect();
        let read = || Ok::<_, std::fmt::Error>((snapshots.iter().map(at).collect(), entries));
        log.continue_backend(MemberId(1), &restored(2, 2), read)?;
        Ok((log.snapshot.index.0, log.entries.len()))
    }

    #[test]
    fn an_older_backend_needs_every_entry_since() {
        let complete = [(2, 2), (3, 2), (4, 3), (5, 3), (6, 3)];
        assert_eq!(rewound(&[(4, 3)], &complete).ok(), Some((2, 4)));
        assert_eq!(rewound(&[(2, 2)], &complete[1..]).ok(), Some((2, 4)));
        for (snapshots, earlier) in [(&[][..], &complete[..3]), (&[], &complete[1..]), (&[(3, 3)], &complete)] {
            assert!(matches!(rewound(snapshots, earlier), Err(RecoveryError::Mismatch { .. })), "{earlier:?}");
        }
        let of_another_leader = rewound(&[], &[(2, 3), (3, 3), (4, 3), (5, 3)]);
        assert!(matches!(of_another_leader, Err(RecoveryError::OtherTerm { .. })));
    }

    #[test]
    fn entries_beyond_the_commit_index_count_only_while_their_owner_votes_alone() {
        let counted = |kind: raftpb::ConfChangeType, voters: &[u64]| {
            let change = ConfChange { r#type: Some(kind.into()), node_id: Some(2), ..ConfChange::default() };
            let change = raftpb::Entry {
                r#type: Some(EntryType::EntryConfChange.into()),
                data: Some(change.encode_to_vec().into()),
                ..entry(2, 2)
            };
            let conf_state = raftpb::ConfState { voters: voters.to_vec(), ..raftpb::ConfState::default() };
            let log = RecoveredLog { conf_state, ..log(vec![entry(1, 1), change, entry(3, 2)]) };
            log.into_committed(MemberId(1), LogIndex(1)).len()
        };
        assert_eq!(counted(raftpb::ConfChangeType::ConfChangeAddNode, &[1]), 1);
        assert_eq!(counted(raftpb::ConfChangeType::ConfChangeAddLearnerNode, &[1]), 2);
        assert_eq!(counted(raftpb::ConfChangeType::ConfChangeRemoveNode, &[1, 2]), 2);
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

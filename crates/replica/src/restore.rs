//! Turns a saved database into the data of one member of a new cluster, as `etcdutl snapshot restore` does. `kvorumutl`
//! and the simulator both use this code.
//!
//! # How a restore works
//!
//! Each *founder*, an initial member of the new cluster, is restored separately from the same saved database:
//!
//! 1. `kvorumutl` imports the records of the saved database into a new LMDB database, in a temporary directory. If the
//!    source is the database in a stopped Kvorum member's data directory, the tool also replays the committed entries
//!    that only that member's log has, except for membership changes.
//! 2. `NewCluster::rewrite_database` replaces the old members by the founders, and resets the applied position to the
//!    end of the new log. Keys, leases, users and alarms stay as they are.
//! 3. `NewCluster::write_log` creates that log: one committed entry of term 1 for each founder, and a snapshot at the
//!    last of these entries. The restored keys are in no entry, so a member that joins later gets the database.
//! 4. `kvorumutl` renames the directory into place. If the target directory exists, the tool instead moves the files
//!    and folders into it one by one, the log last. A member refuses a database without a log, so it never starts on
//!    an incomplete restore.
//! 5. At its first start, the member checks that log and database belong together (`restart` in `kvorum-node`), and
//!    computes the name of its history from the data (`consensus/history.rs` there). The founders then elect a leader.
//! 6. The leader's first request is the revision jump ([`kvorum_store::Gaps`]). A member serves only after it has
//!    published its client URLs through the log, and so after the jump.
//!
//! The founders agree on their ids without talking to each other. As in a new cluster, a member id is a hash of the
//! member's peer URLs and `--initial-cluster-token`, and the cluster id is a hash of all founders' ids. So a restore
//! with the URLs and the token of the old cluster's founding gives the same ids again.
//!
//! The *history name*, an id computed from the restored data, exposes a founder that was restored from a different
//! database, or that still runs on its old data.
//!
//! A founder that was not restored and starts on an empty disk receives the leader's database. With
//! `--initial-cluster-state=new`, that works only if a restored member is already running, and runs Kvorum.
//! Otherwise the empty founder may serve an empty store under a leader that runs etcd, or a majority of empty
//! founders may form a cluster without the data. `--wait-for-founders` makes empty founders wait for the restored
//! member.

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::etcdserverpb::RevisionJumpRequest;
use kvorum_api::raftpb::ConfState;
use kvorum_api::{HardState, LogIndex, Position, Term};
use kvorum_base::clock::{MemberTime, microseconds};
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::snap::SnapError;
use kvorum_disk::wal::{WalOpenError, WalSnapshot};
use kvorum_disk::{
    DiskError, FileSystem, Marker, MemberFiles, SnapDirectory, SnapshotFile, Stored, Wal, WalMetadata, WalOptions,
};
use kvorum_node::bootstrap::{BOOTSTRAP_TERM, BootstrapMember, bootstrap_entries};
use kvorum_node::{Consensus, conf_state};
use kvorum_store::keyspace::meta;
use kvorum_store::{
    Backend, BackendError, Bucket, CommitBatch, Member, Membership, Operation, Reader, membership_v2_json,
};

/// The log of the new cluster could not be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteLogError {
    #[error(transparent)]
    Create(#[from] WalOpenError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    SnapshotFile(#[from] SnapError),
}

/// What a restore has decided about the revisions of the new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Revisions {
    /// The first leader skips the revisions of earlier histories, of which `known` is the highest that is known.
    Jump { known: i64 },
    /// The operator has chosen the revision, with `--keep-revisions` or `--bump-revision`.
    Exact,
}

impl Revisions {
    const EXACT_TEXT: &str = "exact";

    pub fn write(self, files: &MemberFiles) -> Result<(), DiskError> {
        let text = match self {
            Self::Jump { known } => known.to_string(),
            Self::Exact => Self::EXACT_TEXT.to_owned(),
        };
        files.write(Marker::RestoredRevisions, text.as_bytes())
    }

    /// `None` unless `kvorumutl` has restored these files. A damaged file asks for the jump, which is always safe.
    pub fn read(files: &MemberFiles) -> Result<Option<Self>, DiskError> {
        let parse = |bytes: Vec<u8>| match String::from_utf8(bytes).ok()?.as_str() {
            Self::EXACT_TEXT => Some(Self::Exact),
            number => number.parse().ok().map(|known| Self::Jump { known }),
        };
        Ok(match files.read(Marker::RestoredRevisions)?.parsed(parse) {
            Stored::Missing => None,
            Stored::Damaged => Some(Self::Jump { known: 0 }),
            Stored::Intact(revisions) => Some(revisions),
        })
    }
}

/// The revision jump with which a restored cluster must begin.
#[derive(Clone, Copy, Debug)]
pub struct OwedJump {
    known_revision: i64,
    /// The wall clock at [`MemberTime::START`].
    started_since_epoch: Duration,
}

impl OwedJump {
    /// The jump that a starting member owes; `None` unless it was restored, and its cluster has not served yet.
    ///
    /// Without `revisions`, `etcdutl` may have restored the member. Only a restore gives a cluster data before it
    /// serves.
    pub fn at_start(revisions: Option<Revisions>, store: &Reader, since_epoch: Duration) -> Option<Self> {
        let known_revision = match revisions {
            _ if store.members().has_served() => return None,
            Some(Revisions::Jump { known }) => known,
            None if store.revision() > 1 && !store.is_revision_raised() => 0,
            Some(Revisions::Exact) | None => return None,
        };
        Some(Self { known_revision, started_since_epoch: since_epoch })
    }

    pub(crate) fn request(self, now: MemberTime) -> RevisionJumpRequest {
        let unix_microseconds = microseconds(self.started_since_epoch + (now - MemberTime::START));
        RevisionJumpRequest { unix_microseconds, known_revision: self.known_revision, doubtful_revisions: 0 }
    }
}

/// Keeps the term from falling across a restore that raises the revision, whichever tool made it. Call it at a start.
/// Such a restore is meant for clients that keep running, and Patroni rejects a lower term from a known cluster.
///
/// The old cluster's last term is unknown, but no cluster begins a term in every microsecond.
pub fn keep_term_rising(consensus: &mut Consensus, store: &Reader, owes_jump: bool, since_epoch: Duration) {
    if consensus.last_position().term == BOOTSTRAP_TERM && (owes_jump || store.is_revision_raised()) {
        consensus.lead_only_after(Term(microseconds(since_epoch)));
    }
}

/// The cluster that a restore founds.
pub struct NewCluster<'a> {
    /// The initial members of the new cluster: at least one, sorted by id.
    pub founders: &'a [Member],
}

impl NewCluster<'_> {
    /// Replaces the members in the saved database by the new cluster's initial members, and sets the database's applied
    /// index and term to the position at which [`Self::write_log`] ends the log.
    pub fn rewrite_database(&self, database: &dyn Backend) -> Result<(), BackendError> {
        let mut operations = kvorum_disk::restore::database_changes(database, self.founders, self.position())?;
        let value = conf_state::to_json(&self.conf_state()).into();
        operations.push(Operation::Put { bucket: Bucket::Meta, key: meta::CONF_STATE.into(), value });
        database.commit(&CommitBatch { sequence: 1, operations })
    }

    /// Writes the write-ahead log of the restored member `owner`: one committed entry for each initial member of the
    /// new cluster, and a snapshot at the last of these entries.
    pub fn write_log(
        &self,
        file_system: Arc<dyn FileSystem>,
        paths: &MemberPaths,
        owner: WalMetadata,
    ) -> Result<(), WriteLogError> {
        let Position { index, term } = self.position();
        let founders: Vec<BootstrapMember> = (self.founders.iter().cloned())
            .map(|Member { id, name, peer_urls, .. }| BootstrapMember { id, name, peer_urls })
            .collect();
        let hard_state = HardState { term, vote: Some(founders[0].id), commit: index };

        let mut log = Wal::create(Arc::clone(&file_system), &paths.wal, owner, WalOptions::default())?;
        log.append(&bootstrap_entries(&founders), Some(&hard_state))?;
        log.sync()?;

        let members = self.founders.iter().map(|member| (member.id, member.clone())).collect();
        let data = membership_v2_json(&Membership { members, ..Membership::default() }).into();
        let file = SnapshotFile { index, term, conf_state: self.conf_state(), data };
        SnapDirectory::open(file_system, &paths.snapshots())?.save(&file)?;
        log.save_snapshot(&WalSnapshot { index, term, conf_state: Some(file.conf_state) })?;
        Ok(())
    }

    /// The position at which the new log ends. The log has one entry for each initial member.
    fn position(&self) -> Position {
        Position { index: LogIndex(self.founders.len() as u64), term: BOOTSTRAP_TERM }
    }

    fn conf_state(&self) -> ConfState {
        let voters = self.founders.iter().map(|member| member.id.0).collect();
        ConfState { voters, auto_leave: Some(false), ..ConfState::default() }
    }
}

//! Turns a saved database into the data of a member of a new cluster, as `etcdutl snapshot restore` does. `kvorumutl` and
//! the simulator both restore here. The caller copies the database first, and makes the directory visible afterwards.

use std::sync::Arc;

use kvorum_api::raftpb::ConfState;
use kvorum_api::{HardState, LogIndex, Position};
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::snap::SnapError;
use kvorum_disk::wal::{WalOpenError, WalSnapshot};
use kvorum_disk::{DiskError, FileSystem, SnapDirectory, SnapshotFile, Wal, WalMetadata, WalOptions};
use kvorum_node::bootstrap::{BOOTSTRAP_TERM, BootstrapMember, bootstrap_entries};
use kvorum_node::conf_state;
use kvorum_store::keyspace::meta;
use kvorum_store::{Backend, BackendError, Bucket, CommitBatch, Member, Membership, Operation, membership_v2_json};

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

/// The cluster that a restore founds.
pub struct NewCluster<'a> {
    /// At least one, sorted by id.
    pub founders: &'a [Member],
}

impl NewCluster<'_> {
    /// Gives the database this cluster's members, and the position at which [`Self::write_log`] ends the log.
    pub fn rewrite_database(&self, database: &dyn Backend) -> Result<(), BackendError> {
        let mut operations = kvorum_disk::restore::database_changes(database, self.founders, self.position())?;
        let value = conf_state::to_json(&self.conf_state()).into();
        operations.push(Operation::Put { bucket: Bucket::Meta, key: meta::CONF_STATE.into(), value });
        database.commit(&CommitBatch { sequence: 1, operations })
    }

    /// Writes the log of one founder: the committed entries that add all founders, and a snapshot after them.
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

    fn position(&self) -> Position {
        Position { index: LogIndex(self.founders.len() as u64), term: BOOTSTRAP_TERM }
    }

    fn conf_state(&self) -> ConfState {
        let voters = self.founders.iter().map(|member| member.id.0).collect();
        ConfState { voters, auto_leave: Some(false), ..ConfState::default() }
    }
}

//! Receives a database from the leader, and prepares it for installation.
//!
//! A stream of records is imported as it arrives. A bbolt file can be read only when it is complete, so it is saved to
//! disk first.
//!
//! The member frees its cached values, and builds the new index beside the old one. If the old index is larger than
//! those values, the member frees it first, and reads wait until the new one is built. The installation waits for no
//! reply: a reply fails if it needs revisions that the new database has compacted.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use kvorum_api::{LogIndex, Term, raftpb};
use kvorum_base::ids::to_hex;
use kvorum_disk::IncomingDatabase;
use kvorum_disk::lmdb::{ImportStep, RecordStream, Records, record_bytes};
use kvorum_node::conf_state;
use kvorum_node::restart::read_position;
use kvorum_peer::limits::PEER_SNAPSHOT_PIECE_BYTES;
use kvorum_peer::{DatabaseFormat, IncomingSnapshot};
use kvorum_replica::ApplyBudget;
use kvorum_store::{Received, Restored, StoredRevisions};
use kvorum_telemetry::progress::TaskKind;

use super::{Prepared, Snapshots, index_of};
use crate::core::Core;
use crate::process::IndexWorkers;

/// After each this many bytes of records, the receiver checks whether the new index is large enough for huge pages.
const SIZE_CHECK_BYTES: u64 = 4 * 1024 * 1024;

impl Snapshots {
    /// Imports a database and passes its `MsgSnap` to raft. Blocks until raft has installed or refused the database.
    /// Skips the import if raft does not need the database.
    pub fn receive(&self, core: &Core, message: raftpb::Message, mut database: IncomingSnapshot) -> anyhow::Result<()> {
        let bytes = database.length;
        let began = Instant::now();
        if database.format == DatabaseFormat::Records {
            return self.import(core, message, |message| {
                let records = RecordStream::new(&mut database);
                let prepared = self.prepare(core, &records, TaskKind::Receiving, bytes)?;
                record_saved(core, message, bytes, began);
                Ok(prepared)
            });
        }

        let file = self.save(core, &mut database)?;
        record_saved(core, &message, file.length(), began);
        self.import(core, message, |_| {
            let prepared = self.prepare(core, &file.open()?, TaskKind::Importing, file.length())?;
            prepared.generation.mark_copied_from_etcd()?;
            Ok(prepared)
        })?;
        core.lifecycle.suspicion.notify_one();
        Ok(())
    }

    /// Saves an incoming bbolt file to the snapshot folder.
    fn save(&self, core: &Core, database: &mut IncomingSnapshot) -> anyhow::Result<IncomingDatabase> {
        let task = core.records.tasks.begin(TaskKind::Receiving);
        let mut file = IncomingDatabase::create(Arc::clone(&self.file_system), &self.folder)?;

        let mut piece = vec![0; PEER_SNAPSHOT_PIECE_BYTES];
        while let count @ 1.. = database.read(&mut piece)? {
            file.write(&piece[..count])?;
            task.record(file.length(), database.length);
        }
        Ok(file)
    }

    /// Imports a database with `prepare`, and lets raft install it. Skips the import if raft does not need the
    /// database.
    fn import(
        &self,
        core: &Core,
        message: raftpb::Message,
        prepare: impl FnOnce(&raftpb::Message) -> anyhow::Result<Prepared>,
    ) -> anyhow::Result<()> {
        anyhow::ensure!(!self.receiving.swap(true, Ordering::AcqRel), "another database snapshot is being received");
        let _receiving = Receiving(self);

        let index = index_of(&message);
        // If raft does not need the database, it answers the message right away. That answer helps a leader that missed
        // the reply to an earlier snapshot, and tells a deposed leader of the newer term.
        let mut needed = None;
        core.with_raft(|raft, _, output| needed = raft.offer_database(message, output));
        let Some(mut message) = needed else {
            tracing::info!(
                snapshot_index = index.0,
                "ignored a database snapshot: this member has its data already, or a newer leader"
            );
            return Ok(());
        };

        let prepared = prepare(&message)?;
        if prepared.received.applied().index != index {
            let metadata = metadata_of_newer_database(index, &read_position(&*prepared.generation.received())?)?;
            message.snapshot.get_or_insert_default().metadata = Some(metadata);
        }

        // Mark the database before raft can install it, so that a start after a crash knows where it came from.
        prepared.generation.mark_received()?;
        wait_for_leader(core);
        *self.prepared.lock() = Some(prepared);
        core.with_raft(|raft, _, output| raft.handle_message(message, output));
        // If raft has accepted the snapshot, this round installs it, unless the log thread has already done so.
        core.write_round(ApplyBudget::All);
        anyhow::ensure!(self.prepared.lock().take().is_none(), "snapshot at entry {index} is obsolete");
        Ok(())
    }

    /// Writes `records`, of about `total` bytes, into a new database. Then reads them back, to verify them and to build
    /// the key index.
    fn prepare(&self, core: &Core, records: &dyn Records, kind: TaskKind, total: u64) -> anyhow::Result<Prepared> {
        let config = core.locks.machine.lock().writer().config().clone();
        let mut revisions = StoredRevisions::new(config.value_budget_bytes, IndexWorkers::on_spare_cores());
        let mut task = core.records.tasks.begin(kind);
        let mut written = Instant::now();
        let mut sync = None;
        let mut verified = 0;
        let mut next_size_check = 0;

        let generation = self.backend.prepare(records, &mut |step| match step {
            ImportStep::Copied { bytes } => {
                task.record(bytes, total);
                written = Instant::now();
            }
            ImportStep::Revision { key, value } => {
                if sync.is_none() {
                    sync = Some(written.elapsed());
                    task = core.records.tasks.begin(TaskKind::Verifying);
                    // The old index serves until the new one is complete, if there is room for both.
                    if !core.reader.make_room_for_second_index() {
                        revisions.defer_index();
                    }
                }
                revisions.add(key, value);
                verified += record_bytes(key, value);
                task.record(verified, total);
                if verified >= next_size_check {
                    crate::process::huge_pages::allow_for_index(revisions.index_bytes(), total);
                    next_size_check = verified + SIZE_CHECK_BYTES;
                }
            }
        })?;

        // The new database is synced between writing and reading.
        core.metrics.received_database_fsync_seconds.observe_duration(sync.unwrap_or_else(|| written.elapsed()));
        let received = Received::with(&config, &*generation.received(), revisions)?;
        Ok(Prepared { generation, received })
    }
}

/// Waits until the member follows a leader, for at most an election timeout. Just after a start, raft drops a leader's
/// messages while it compares logs with the other voters. A dropped `MsgSnap` would cost a second transfer.
fn wait_for_leader(core: &Core) {
    let cluster = &core.config.cluster;
    let deadline = Instant::now() + cluster.election_timeout;
    while core.leader().is_none() && Instant::now() < deadline && core.lifecycle.sleep(cluster.heartbeat_interval) {}
}

/// Describes a database that has entries after the `announced` one. Refuses a database that lacks entries.
///
/// After a crash, etcd's database can be ahead of the commit index in its log, and etcd announces that index. It may be
/// unable to commit anything until this member has accepted the database.
fn metadata_of_newer_database(announced: LogIndex, held: &Restored) -> anyhow::Result<raftpb::SnapshotMetadata> {
    let (index, term) = (held.consistent_index, held.consistent_term);
    let Some(json) = held.conf_state.as_deref().filter(|_| index > announced && term > Term(0)) else {
        anyhow::bail!("it was announced with entries up to {announced}, but holds those up to {index}");
    };
    let conf_state = conf_state::of_database(json, &held.membership)?;
    Ok(raftpb::SnapshotMetadata { conf_state: Some(conf_state), index: Some(index.0), term: Some(term.0) })
}

/// Clears `Snapshots::receiving` when it is dropped, so that the next database can be imported.
struct Receiving<'s>(&'s Snapshots);

impl Drop for Receiving<'_> {
    fn drop(&mut self) {
        self.0.receiving.store(false, Ordering::Release);
    }
}

fn record_saved(core: &Core, message: &raftpb::Message, bytes: u64, began: Instant) {
    core.metrics.received_database_seconds.observe_duration(began.elapsed());
    tracing::info!(
        local_member_id = to_hex(core.config.member_id),
        remote_snapshot_sender_id = to_hex(message.from()),
        member = core.reader.members().describe(message.sender()),
        incoming_snapshot_index = index_of(message).0,
        incoming_snapshot_size_bytes = bytes,
        "received and saved database snapshot"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_may_be_newer_than_announced_but_not_older() {
        let held = Restored {
            consistent_index: LogIndex(10),
            consistent_term: Term(3),
            conf_state: Some(br#"{"voters":[1,2]}"#.to_vec()),
            ..Restored::default()
        };
        let metadata = metadata_of_newer_database(LogIndex(9), &held).expect("it has all announced entries");
        assert_eq!((metadata.index(), metadata.term()), (10, 3));
        assert_eq!(metadata.conf_state.expect("a configuration").voters, [1, 2]);

        assert!(metadata_of_newer_database(LogIndex(11), &held).is_err());
        assert!(metadata_of_newer_database(LogIndex(9), &Restored { consistent_term: Term(0), ..held }).is_err());
    }
}

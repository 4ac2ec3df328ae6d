//! Receives a database from the leader, and prepares it for installation.
//!
//! A stream of records is imported as it arrives. A bbolt file can be read only when it is complete, so it is saved to
//! disk first.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use kvorum_api::raftpb;
use kvorum_base::ids::to_hex;
use kvorum_disk::IncomingDatabase;
use kvorum_disk::lmdb::{ImportStep, RecordStream, Records, record_bytes};
use kvorum_peer::limits::PEER_SNAPSHOT_PIECE_BYTES;
use kvorum_peer::{DatabaseFormat, IncomingSnapshot};
use kvorum_replica::ApplyBudget;
use kvorum_store::{Received, StoredRevisions};
use kvorum_telemetry::progress::TaskKind;

use super::{Prepared, Snapshots, index_of};
use crate::index_workers::IndexWorkers;
use crate::member::core::Core;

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
        self.import(core, message, |_| self.prepare(core, &file.open()?, TaskKind::Importing, file.length()))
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
        let Some(message) = needed else {
            tracing::info!(
                snapshot_index = index.0,
                "ignored a database snapshot: this member has its data already, or a newer leader"
            );
            return Ok(());
        };

        let prepared = prepare(&message)?;
        let held = prepared.received.applied().index;
        anyhow::ensure!(held == index, "it was announced with entries up to {index}, but holds those up to {held}");

        // Mark the database before raft can install it, so that a start after a crash knows where it came from.
        prepared.generation.mark_received()?;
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
        let config = core.machine().writer().config().clone();
        let mut revisions = StoredRevisions::new(config.value_budget_bytes, IndexWorkers::new());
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
                    crate::huge_pages::allow_for_index(revisions.index_bytes(), total);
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

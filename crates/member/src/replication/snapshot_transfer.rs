//! Snapshot transfer: sends the whole database to a peer that needs entries which the log no longer holds, and installs
//! a database that the leader sends.
//!
//! Files are read, written and verified on separate threads. The member pauses only for the moment in which the new
//! database replaces the old one.
//!
//! That replacement is one rename, and the log records the snapshot only afterwards. A crash in between would leave a
//! database that is ahead of its log. So the new database carries a *mark* until the log's record is durable. A start
//! that finds the mark writes the missing record first (see [`crate::start::recovery`]).

mod donor_check;
mod receiving;
mod spool;

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::{LogIndex, Term, raftpb};
use kvorum_disk::lmdb::{Exported, PreparedGeneration};
use kvorum_disk::{FileSystem, LmdbBackend, SnapDirectory, Wal};
use kvorum_node::{LeaseTimers, conf_state};
use kvorum_peer::{DatabaseFormat, Dialer, SnapshotSource};
use kvorum_replica::durable::{Append, Install};
use kvorum_store::{Received, membership_v2_json};
use kvorum_telemetry::progress::{Task, TaskKind};
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TryRecvError;

use self::spool::{DatabaseDisk, OutgoingCopy};
use crate::core::Core;
use crate::core::fatal::Fatal;
use crate::integrity::{replay_check, self_check};
use crate::space;
use crate::storage::HistoryKeeper;
use crate::storage::database_copies::{self, CopyEvent};
use crate::storage::growth::ReadFile;
use crate::storage::load_values;

/// How often the sender checks for a stop while it waits for the size of a database copy.
const STOP_CHECK: Duration = Duration::from_millis(10);

const INTERRUPTED: &str = "the copy of the database was interrupted";

/// Everything needed to send and receive databases.
pub struct Snapshots {
    pub backend: Arc<LmdbBackend>,
    pub file_system: Arc<dyn FileSystem>,
    pub directory: SnapDirectory,
    /// The path of the folder `member/snap`, in which a database that arrives as a bbolt file is saved until it is
    /// imported.
    pub folder: PathBuf,
    pub lease_checkpoint_interval: Option<Duration>,
    pub history: HistoryKeeper,
    pub dialer: Dialer,
    /// Whether a received database is being imported. Only one import runs at a time.
    pub receiving: AtomicBool,
    /// Whether the last copy for a follower was aborted because it was filling the disk.
    pub has_filled_disk: Arc<AtomicBool>,
    /// The imported database, from the moment its `MsgSnap` goes to raft until it is installed or refused.
    pub prepared: Mutex<Option<Prepared>>,
}

/// A received database with its key index, ready to replace the store.
pub struct Prepared {
    generation: PreparedGeneration,
    received: Received,
}

impl Snapshots {
    /// Starts a copy of the database for a follower, and writes the copy's log position and members into the `MsgSnap`.
    pub fn export(
        &self,
        core: &Arc<Core>,
        message: &mut raftpb::Message,
        format: DatabaseFormat,
    ) -> Result<SnapshotSource, String> {
        if replay_check::is_unconfirmed(core) {
            return Err(replay_check::UNCONFIRMED_TEXT.to_owned());
        }
        let wanted_index = index_of(message);

        let disk = DatabaseDisk {
            backend: Arc::downgrade(&self.backend),
            core: Arc::downgrade(core),
            file: ReadFile::current(&self.backend),
            folder: self.folder.clone(),
            limits: core.config.requests.copy_limits,
        };
        spool::check_retry(&disk, self.backend.generation().page_bytes(), &self.has_filled_disk)?;
        if self_check::needs_confirmation(&self.backend.generation()) {
            donor_check::run(core, &self.dialer, message.recipient())?;
        }

        // A copy has only committed data, so first commit everything that is applied.
        if !core.backend.wait_for_commit_blocking(|| core.is_stopping()) {
            return Err("this member is stopping".to_owned());
        }
        let mut events = database_copies::copy(&self.backend, format);
        let exported = loop {
            match events.try_recv() {
                Ok(CopyEvent::Begun(exported)) => break exported,
                Ok(CopyEvent::Failed(reason)) => return Err(reason),
                Err(TryRecvError::Empty) if !core.is_stopping() => std::thread::sleep(STOP_CHECK),
                _ => return Err(INTERRUPTED.to_owned()),
            }
        };
        if exported.consistent_index < wanted_index {
            return Err(format!(
                "the database holds entries up to {}, not yet up to {wanted_index}",
                exported.consistent_index
            ));
        }

        message.snapshot = Some(raftpb::Snapshot {
            data: Some(membership_v2_json(&exported.membership).into()),
            metadata: Some(metadata(&exported)?),
        });
        tracing::info!(
            snapshot_index = exported.consistent_index.0,
            bytes = exported.file_bytes,
            member = core.reader.members().describe(message.recipient()),
            "exported a database snapshot for a member that lags behind"
        );

        let reader = CopyReader {
            core: Arc::downgrade(core),
            term: Term(message.term()),
            copy: OutgoingCopy::guarded(events, exported.file_bytes, disk, Arc::clone(&self.has_filled_disk)),
            piece: Bytes::new(),
            // Progress is shown only for bbolt's format. The size of compressed records is unknown in advance, and
            // their receiver shows its own progress.
            task: (format == DatabaseFormat::Bolt).then(|| core.records.tasks.begin(TaskKind::Sending)),
            sent_bytes: 0,
            total_bytes: exported.file_bytes,
        };
        Ok(SnapshotSource::new(reader, exported.file_bytes).in_format(format))
    }

    /// Replaces the store with the database that raft has accepted. The caller holds the log's lock. Backend commits
    /// wait meanwhile.
    pub fn install(&self, core: &Core, log: &mut Wal, install: Install) -> Result<Append, Fatal> {
        let wanted = install.position().index;
        let prepared = self.prepared.lock().take().ok_or(Fatal::SnapshotMissing)?;
        let Prepared { generation, received } = prepared;
        let index = received.applied().index;
        if index != wanted {
            return Err(Fatal::OtherSnapshot { accepted: wanted, prepared: index });
        }

        // Save the history first, so that a start after a crash never finds the new database without its history's
        // name.
        self.history.save_now(core);

        // Block backend commits: changes of the old store must not be written to the new database.
        let no_commit = core.locks.commits.lock();
        assert!(core.reader.applied_index() <= index, "raft accepts no database that is older than the store");

        // Rename the files before the store is locked, so that its readers do not wait for the disk.
        let activate = self.backend.switch_on_disk(generation)?;

        // Switch the store in memory, and reset what was derived from the old store: lease timers, watches and logins.
        let mut retired = None;
        let file = {
            let mut machine = core.locks.machine.lock();
            let switch = || {
                retired = Some(activate());
                Ok(())
            };
            let restored = machine.writer().install(received, switch)?;
            let mut leases = LeaseTimers::new(self.lease_checkpoint_interval);
            for lease in &restored.leases {
                leases.insert(core.now(), lease.id, lease.ttl_seconds, lease.remaining_ttl_seconds);
            }
            let file = machine.record_installed(install, &core.shared, leases);
            core.update_learner_status(&machine);
            core.publisher.skip_to(core.reader.revision());
            core.authenticator.record_installed(&core.reader);
            core.publisher.permissions_changed();
            if restored.compaction_pending {
                core.backend.schedule_compaction();
            }
            file
        };

        // Record the snapshot in the log. The caller syncs the log, and then removes the mark that tells a start after
        // a crash that the database came from the leader.
        let members = membership_v2_json(&core.reader.members()).into();
        let record = file.save(&self.directory, members)?;
        let append = record.record(log).map_err(Fatal::Log)?;
        core.backend.record_size(self.backend.generation().sizes());
        core.backend.record_received_database();
        drop(no_commit);

        tracing::info!(snapshot_index = index.0, revision = core.reader.revision(), "applied snapshot");
        load_values(&core.reader, &core.lifecycle);
        if let Some(retired) = retired {
            // Removing a large database takes a while, and needs nothing from the member.
            let remove = move || space::remove_retired(retired, || false);
            drop(std::thread::Builder::new().name("retired-database".to_owned()).spawn(remove));
        }
        Ok(append)
    }

    /// Removes the mark which says that the database came from the leader, and that the log may not record it yet.
    /// Called once the log's record of the snapshot is durable, so that the next start need not write that record.
    pub fn forget_mark(&self) -> Result<(), Fatal> {
        Ok(self.backend.clear_received_mark()?)
    }
}

/// The log index of the snapshot in a `MsgSnap`; 0 if the message has none.
fn index_of(message: &raftpb::Message) -> LogIndex {
    let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    LogIndex(metadata.and_then(|metadata| metadata.index).unwrap_or(0))
}

fn metadata(exported: &Exported) -> Result<raftpb::SnapshotMetadata, String> {
    let json = exported.conf_state.as_deref().ok_or("the database does not hold the members yet")?;
    Ok(raftpb::SnapshotMetadata {
        conf_state: Some(conf_state::of_database(json, &exported.membership).map_err(|error| error.to_string())?),
        index: Some(exported.consistent_index.0),
        term: Some(exported.term.0),
    })
}

/// Reads a copy of the database piece by piece, for sending to a follower. A read blocks until the next piece is there.
struct CopyReader {
    core: Weak<Core>,
    /// The term in which the transfer began. The transfer is aborted when the term changes: the follower would ignore
    /// this database, and the new leader sends its own.
    term: Term,
    copy: OutgoingCopy,
    /// The unread rest of the last piece.
    piece: Bytes,
    task: Option<Task>,
    sent_bytes: u64,
    total_bytes: u64,
}

impl Read for CopyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.core.upgrade().is_none_or(|core| core.status.term() != self.term) {
            return Err(io::Error::other("the leader has changed"));
        }

        if self.piece.is_empty() {
            let Some(piece) = self.copy.next_piece().map_err(io::Error::other)? else { return Ok(0) };
            self.piece = piece;
        }

        let length = buffer.len().min(self.piece.len());
        buffer[..length].copy_from_slice(&self.piece.split_to(length));
        self.sent_bytes += length as u64;
        self.task.iter().for_each(|task| task.record(self.sent_bytes, self.total_bytes));
        Ok(length)
    }
}

//! Snapshots for lagging members: the contents of the sender's backend with their index. They travel as the file that
//! members send each other, written on the sender's disk and received on the receiver's.

use std::path::Path;
use std::sync::Arc;

use kvorum_api::{LogIndex, raftpb};
use kvorum_disk::bolt::{BoltError, BoltWriter, Walk};
use kvorum_disk::file::{SimulatedFileSystem, read_whole};
use kvorum_disk::{DiskError, FileSystem, IncomingDatabase, OpenMode};
use kvorum_replica::durable::{Append, Install, SaveFile};
use kvorum_store::backend::Bucket;
use kvorum_store::memory::MemoryBackend;

use super::network::Envelope;
use super::{Event, Step, World};
use super::{machine, wire};
use crate::bug::Bug;
use kvorum_history::Violation;

/// The size of the chunks in which a database is received.
const CHUNK_BYTES: usize = 32 * 1024;

impl World {
    /// Fills in the snapshot's contents and position, and sends it.
    pub(super) fn send_snapshot(&mut self, machine: usize, mut message: raftpb::Message) -> Result<(), Violation> {
        let to = message.recipient();
        let receiver = self.machine_of(to).expect("a machine is made when the first member applies its addition");
        let start = self.machines[machine].start;
        let is_stale = self.has(Bug::SnapshotTooOld);
        let running = self.running(machine);
        if !is_stale && (running.is_committing || running.is_snapshotting) {
            // As in the server, the export waits for the commit that is under way.
            self.step_after(20, machine, Step::Export(Box::new(message)));
            return Ok(());
        }
        if !is_stale {
            let commit = self.running(machine).store.take_commit();
            self.commit_now(machine, commit)?;
        }
        let contents = Arc::new(self.machines[machine].backend.snapshot());
        let metadata = message.snapshot.get_or_insert_default().metadata.get_or_insert_default();
        if !is_stale {
            metadata.index = Some(machine::consistent_index(&contents).0);
            metadata.term = Some(machine::consistent_term(&contents).0);
            metadata.conf_state = machine::stored_conf_state(&contents).or(metadata.conf_state.take());
        }
        if self.has(Bug::SnapshotWithoutConfState) {
            let voters = (1..=self.options.voters as u64).collect();
            metadata.conf_state = Some(raftpb::ConfState { voters, ..raftpb::ConfState::default() });
        }
        let is_intact = self.verify_database(machine, &contents);
        let database = write_database(&self.machines[machine].disk, &contents);
        let delay = self.random.between(20, self.options.transfer_max);
        let is_cut = self.network.link(machine, receiver).cut_until > self.now;
        let is_lost = is_cut || self.random.chance(self.network.weather(self.now).loss);
        let envelope = Box::new(self.check_sent(machine, message)?);
        self.trace("send snapshot", machine, to.0);
        match database {
            Ok(database) if is_intact && !is_lost => {
                self.after(delay, Event::DeliverSnapshot { from: machine, start, to: receiver, envelope, database })
            }
            _ => self.step_after(delay, machine, Step::SnapshotReported { to, arrived: false }),
        }
        Ok(())
    }

    pub(super) fn deliver_snapshot(
        &mut self,
        sender: usize,
        start: u64,
        receiver: usize,
        mut envelope: Envelope,
        database: &[u8],
    ) -> Result<(), Violation> {
        wire::pass_before_database(&mut envelope);
        let message = &envelope.message;
        let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
        let index = metadata.and_then(|metadata| metadata.index).unwrap_or(0);
        let accepts = self.machines[receiver].running.is_some() && !self.knows_as_removed(receiver, message.sender());
        let target = accepts.then_some(receiver);
        let received = match target {
            Some(machine) => receive_database(&self.machines[machine].disk, database)?,
            None => None,
        };
        let step = Step::SnapshotReported { to: message.recipient(), arrived: received.is_some() };
        let delay = self.random.below(20);
        self.after(delay, Event::Process { machine: sender, start, step });
        let (Some(machine), Some(contents)) = (target, received) else { return Ok(()) };
        let mut needed = None;
        self.step_raft(machine, |raft, _, output| needed = raft.offer_database(envelope.message, output))?;
        let Some(message) = needed else { return Ok(()) };
        self.machines[machine].staged.insert(LogIndex(index), Arc::new(contents));
        self.deliver(machine, vec![Envelope { message, ..envelope }])
    }

    /// Replaces the store with the snapshot's contents. As in the server, this comes before the log's record of it; a
    /// mark stays with the contents until then.
    pub(super) fn replace_store(&mut self, machine: usize, install: Install) -> Result<SaveFile<Append>, Violation> {
        let index = install.position().index;
        let id = self.machines[machine].id;
        let Some(staged) = self.machines[machine].staged.get(&index) else {
            return Err(Violation::new(
                "members keep running",
                format!("member {id:x} wants snapshot {index}, which it never received"),
            ));
        };
        let contents = Arc::clone(staged);
        self.machines[machine].staged.retain(|staged, _| *staged >= index);
        let checkpoint_interval = self.options.checkpoint_interval;
        let backend = Arc::clone(&self.machines[machine].backend);
        self.machines[machine].save_history();
        self.machines[machine].has_received_mark = true;
        let running = self.running(machine);
        // A commit under way is dropped when it ends: it belongs to the previous store.
        running.generation += 1;
        running.is_committing = false;
        let restored = running.store.writer().restore(&*contents, || {
            backend.replace(&contents);
            Ok(())
        });
        let restored =
            restored.map_err(|error| Violation::new("members keep running", format!("member {id:x}: {error}")))?;
        let leases = machine::lease_timers(checkpoint_interval, &restored);
        let file = running.store.record_installed(install, &running.shared, leases);
        self.compare_start_state(machine)?;
        self.follow_membership(machine)?;
        self.count("snapshot installed");
        self.trace("installed", machine, index.0);
        self.step_after(10, machine, Step::Compact);
        Ok(file)
    }
}

/// Writes the database file with these contents. On a disk error, the sender reports that the snapshot was not sent.
fn write_database(disk: &SimulatedFileSystem, contents: &MemoryBackend) -> Result<Vec<u8>, BoltError> {
    let path = Path::new(machine::DATABASE_FOLDER).join("tmp-db");
    let mut writer = BoltWriter::create(disk, &path)?;
    for bucket in Bucket::ALL {
        writer.begin_bucket(bucket.name().as_bytes(), 0)?;
        for (key, value) in contents.records(bucket) {
            writer.put(&key, &value)?;
        }
        writer.end_bucket()?;
    }
    writer.finish(false)?;
    let file = disk.open(&path, OpenMode::Read).map_err(DiskError::at("open", &path))?;
    let database = read_whole(&*file).map_err(DiskError::at("read", &path))?;
    disk.remove_file(&path).map_err(DiskError::at("remove", &path))?;
    Ok(database)
}

/// Saves the received file on the receiver's disk, and reads it. Returns `None` if the disk failed.
fn receive_database(disk: &SimulatedFileSystem, file: &[u8]) -> Result<Option<MemoryBackend>, Violation> {
    let store = || {
        let mut incoming = IncomingDatabase::create(Arc::new(disk.clone()), Path::new(machine::DATABASE_FOLDER))?;
        for chunk in file.chunks(CHUNK_BYTES) {
            incoming.write(chunk)?;
        }
        Ok::<_, DiskError>(incoming)
    };
    let Ok(incoming) = store() else { return Ok(None) };
    let read = read_database(&incoming);
    read.map(Some).map_err(|error| Violation::new("databases arrive as they were sent", error.to_string()))
}

fn read_database(incoming: &IncomingDatabase) -> Result<MemoryBackend, BoltError> {
    let contents = MemoryBackend::new();
    let mut bucket = None;
    incoming.open()?.walk(true, |step| {
        match step {
            Walk::Begin { name, .. } => {
                bucket = Bucket::ALL.into_iter().find(|bucket| bucket.name().as_bytes() == name)
            }
            Walk::Entry { key, value } => {
                contents.put(bucket.expect("the sender writes only known buckets"), key, value)
            }
            Walk::End => bucket = None,
        }
        Ok::<(), BoltError>(())
    })?;
    Ok(contents)
}

//! Writes a restored database on a thread of its own, while the caller reads and hashes the next objects.

use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use kvorum_disk::{Generation, LmdbOptions};
use kvorum_store::{CommitBatch, Operation};

/// A segment of the archive yields a few batches at once.
const QUEUED_BATCHES_MAX: usize = 2;

/// Dropping the writer closes the database, so that its folder can be removed.
pub struct Writer {
    batches: Option<SyncSender<Vec<Operation>>>,
    thread: Option<JoinHandle<Result<Generation, String>>>,
}

impl Writer {
    pub fn create(folder: &Path) -> Result<Self, String> {
        let generation =
            Generation::open(folder, LmdbOptions { unsafe_no_fsync: true }).map_err(|error| error.to_string())?;
        let (batches, queued) = sync_channel(QUEUED_BATCHES_MAX);
        let write = move || {
            for operations in queued {
                let committed = generation.commit(&CommitBatch { sequence: 1, operations });
                committed.map_err(|error| format!("{error}. Nothing was restored: check the free space"))?;
            }
            Ok(generation)
        };
        let thread =
            std::thread::Builder::new().spawn(write).map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(Self { batches: Some(batches), thread: Some(thread) })
    }

    /// Queues a commit. Fails if an earlier one has failed.
    pub fn commit(&mut self, operations: Vec<Operation>) -> Result<(), String> {
        let is_queued = self.batches.as_ref().is_some_and(|batches| batches.send(operations).is_ok());
        if is_queued { Ok(()) } else { self.finish().map(drop) }
    }

    /// Waits for all commits, and returns the database, which is not durable yet.
    pub fn finish(&mut self) -> Result<Generation, String> {
        self.batches = None;
        let ended = self.thread.take().and_then(|thread| thread.join().ok());
        ended.ok_or("the database could not be written")?
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        drop(self.finish());
    }
}

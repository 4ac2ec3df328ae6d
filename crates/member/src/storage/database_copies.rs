//! Streams copies of the database, for `snapshot save` and for members that lag behind.
//!
//! A separate thread converts one read transaction while the receiver reads, so a copy need not be stored. A
//! connection thread never does this work, and holds only a few pieces of the copy at a time.
//!
//! While the transaction is open, writes cannot reuse freed pages, and the database file grows. So only a few clients
//! get copies at once. A client's copy is aborted if the client stops reading, or if the file's growth is about to fill
//! the disk. A follower's copy has its own guard, in `snapshot_transfer/spool.rs`.

use std::cell::Cell;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_config::limits::CopyLimits;
use kvorum_disk::LmdbBackend;
use kvorum_disk::lmdb::Exported;
use kvorum_peer::DatabaseFormat;
use kvorum_telemetry::progress::Task;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, watch};

use crate::limits::{DATABASE_COPIES_MAX, DATABASE_PIECE_BYTES, DATABASE_PIECES_MAX};
use crate::storage::growth::{Growth, Shortage};

/// How often free disk space is checked while a copy exists.
pub const SPACE_CHECK: Duration = Duration::from_millis(250);

/// A copy reports its progress after this many records. The number is small, so that progress shows even with the
/// largest values on a slow disk.
const RECORDS_PER_PROGRESS_NOTE: u64 = 16;

/// Creates copies of the database for clients, and enforces the limits on these copies.
pub struct Databases {
    backend: Arc<LmdbBackend>,
    folder: PathBuf,
    limits: CopyLimits,
    turns: Semaphore,
    /// The number of requests that wait because too many copies are running.
    waiting: watch::Sender<usize>,
}

/// Counts a request as waiting, until this guard is dropped.
struct Waiting<'a>(&'a watch::Sender<usize>);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// Progress of a copy.
pub enum CopyEvent {
    /// The first event: describes the copy, including its size in bytes.
    Begun(Exported),
    /// The next piece of the file.
    Piece(Bytes),
    /// The whole file was sent.
    Ended,
    Failed(String),
}

impl Databases {
    /// `folder` is any folder on the database's disk. It is used to measure the free space.
    pub fn new(backend: Arc<LmdbBackend>, folder: PathBuf, limits: CopyLimits) -> Self {
        let turns = Semaphore::new(DATABASE_COPIES_MAX);
        Self { backend, folder, limits, turns, waiting: watch::Sender::new(0) }
    }

    /// Waits until fewer than `DATABASE_COPIES_MAX` copies are running. The caller holds the permit during its copy.
    pub async fn turn(&self) -> SemaphorePermit<'_> {
        if let Ok(free) = self.turns.try_acquire() {
            return free;
        }
        self.waiting.send_modify(|count| *count += 1);
        let _waiting = Waiting(&self.waiting);
        self.turns.acquire().await.expect("the semaphore is never closed")
    }

    /// Completes when a client has not read its copy for too long. The timeout is shorter while other copies wait. Call
    /// this again after each piece that the client reads.
    pub async fn stalled(&self) {
        tokio::time::sleep(self.limits.stall_max_while_others_wait).await;
        let rest = self.limits.stall_max.saturating_sub(self.limits.stall_max_while_others_wait);
        let mut waiting = self.waiting.subscribe();
        // Both outcomes end the wait: another copy begins to wait, or the longer timeout expires.
        drop(tokio::time::timeout(rest, waiting.wait_for(|count| *count > 0)).await);
    }

    /// Completes, with a text for the operator, when a copy that begins now must be aborted to leave disk space for the
    /// member.
    pub async fn space_runs_out(&self) -> String {
        let growth = Growth::from_now(&self.backend, &self.folder, self.limits);
        loop {
            tokio::time::sleep(SPACE_CHECK).await;
            if let Some(Shortage { taken, free }) = growth.shortage() {
                return format!(
                    "not enough disk space in {}: writes during this snapshot took up {taken} bytes of the database, \
                     and {free} bytes are free. Free some space, pause writes, or take the snapshot from another \
                     member",
                    self.folder.display()
                );
            }
        }
    }

    /// Like [`copy`] in bbolt's format, and reports the progress to `task`. The total is twice `records`, because a
    /// copy reads all records twice, and sends nothing in the first pass.
    pub fn copy(&self, task: Task, records: u64) -> mpsc::Receiver<CopyEvent> {
        let count = Cell::new(0_u64);
        copy_observed(&self.backend, DatabaseFormat::Bolt, move || {
            count.set(count.get() + 1);
            if count.get().is_multiple_of(RECORDS_PER_PROGRESS_NOTE) {
                task.record(count.get(), 2 * records);
            }
        })
    }
}

/// Starts a copy of the backend's committed data. Dropping the receiver aborts the copy. If the events stop without
/// `Ended` or `Failed`, the copy's thread did not start.
pub fn copy(backend: &LmdbBackend, format: DatabaseFormat) -> mpsc::Receiver<CopyEvent> {
    copy_observed(backend, format, || {})
}

/// Like `copy`, and calls `on_record` for each record that is read for a copy in bbolt's format.
fn copy_observed(
    backend: &LmdbBackend,
    format: DatabaseFormat,
    on_record: impl Fn() + Send + 'static,
) -> mpsc::Receiver<CopyEvent> {
    let (sender, receiver) = mpsc::channel(DATABASE_PIECES_MAX);
    let generation = backend.generation();
    let work = move || {
        let mut pieces = Pieces { sender: &sender, piece: Vec::new() };
        // A failed send is ignored: it means that the receiver is gone, which also cancels the copy.
        let begin = &mut |exported| drop(sender.blocking_send(CopyEvent::Begun(exported)));
        let is_cancelled = || {
            on_record();
            sender.is_closed()
        };

        let streamed = match format {
            DatabaseFormat::Bolt => generation.stream_bolt(&is_cancelled, begin, &mut pieces),
            DatabaseFormat::Records => generation.stream_records(begin, &mut pieces),
        };
        drop(generation);
        drop(match streamed {
            Ok(()) => pieces.flush().and_then(|()| pieces.send(CopyEvent::Ended)),
            Err(error) => pieces.send(CopyEvent::Failed(error.to_string())),
        });
    };

    if let Err(error) = std::thread::Builder::new().name("database-copy".to_owned()).spawn(work) {
        tracing::warn!(error = %error, "failed to start the thread that copies the database for a snapshot");
    }
    receiver
}

/// Cuts a stream into pieces of equal size.
struct Pieces<'a> {
    sender: &'a mpsc::Sender<CopyEvent>,
    piece: Vec<u8>,
}

impl Pieces<'_> {
    fn send(&self, event: CopyEvent) -> io::Result<()> {
        self.sender.blocking_send(event).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Pieces<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = DATABASE_PIECE_BYTES - self.piece.len();
        let taken = &bytes[..bytes.len().min(room)];
        self.piece.reserve_exact(room);
        self.piece.extend(taken);
        if taken.len() == room {
            self.flush()?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let piece = std::mem::take(&mut self.piece);
        if piece.is_empty() { Ok(()) } else { self.send(CopyEvent::Piece(piece.into())) }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use kvorum_disk::lmdb::LmdbOptions;

    use super::*;

    fn databases(folder: &tempfile::TempDir) -> Databases {
        let backend = LmdbBackend::open(&folder.path().join("backend"), LmdbOptions { unsafe_no_fsync: true });
        Databases::new(Arc::new(backend.expect("it opens")), folder.path().into(), CopyLimits::default())
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_may_stall_for_five_minutes_unless_others_wait() {
        let folder = tempfile::tempdir().expect("a folder");
        let databases = databases(&folder);
        for (waiting, seconds) in [(0, 300), (1, 10)] {
            databases.waiting.send_replace(waiting);
            let began = tokio::time::Instant::now();
            databases.stalled().await;
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }

    /// Stalled copies on other threads end as soon as they see a request that waits.
    #[test]
    fn a_request_counts_as_waiting_only_if_it_has_to_wait() {
        let folder = tempfile::tempdir().expect("a folder");
        let databases = databases(&folder);
        let waiting = databases.waiting.subscribe();
        let _turns = [(); DATABASE_COPIES_MAX].map(|()| databases.turn().now_or_never().expect("a turn is free"));
        assert!(!waiting.has_changed().expect("the sender exists"));
        let mut further = std::pin::pin!(databases.turn());
        assert!((&mut further).now_or_never().is_none());
        assert_eq!(*waiting.borrow(), 1);
    }
}

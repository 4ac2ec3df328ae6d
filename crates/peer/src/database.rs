//! The database of a snapshot, as the sending member supplies it and as the receiving member reads it.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use tokio::sync::mpsc;

/// The format in which a snapshot's database is transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseFormat {
    /// A bbolt file, as etcd sends and expects it.
    Bolt,
    /// A compressed stream of records, which only Kvorum understands.
    Records,
}

impl DatabaseFormat {
    pub(crate) const fn path(self) -> &'static str {
        match self {
            Self::Bolt => "/raft/snapshot",
            Self::Records => "/raft/snapshot/records",
        }
    }
}

/// A database to send.
pub struct SnapshotSource {
    pub(crate) reader: Box<dyn Read + Send>,
    pub(crate) length: u64,
    pub(crate) format: DatabaseFormat,
}

impl SnapshotSource {
    /// `reader` must return the `length` bytes of a bbolt file. The transport reads it on a blocking thread, and drops
    /// it when the transfer ends.
    pub fn new(reader: impl Read + Send + 'static, length: u64) -> SnapshotSource {
        SnapshotSource { reader: Box::new(reader), length, format: DatabaseFormat::Bolt }
    }

    /// Sets the database's format. For `Records`, the transport reads until the reader ends, and the `length` given to
    /// `new` is the size before compression.
    #[must_use]
    pub fn in_format(self, format: DatabaseFormat) -> SnapshotSource {
        SnapshotSource { format, ..self }
    }
}

/// The database of a snapshot that is being received. Reads block until data arrives. An interrupted transfer gives an
/// error, never a normal end of file.
pub struct IncomingSnapshot {
    pub format: DatabaseFormat,
    /// The approximate size of the database without compression, or 0 if the sender did not announce a size.
    pub length: u64,
    /// The received pieces. An empty piece marks the end of a complete database.
    pub(crate) pieces: mpsc::Receiver<Bytes>,
    /// The unread rest of the current piece. `None` after the end of the database.
    pub(crate) piece: Option<Bytes>,
}

impl Read for IncomingSnapshot {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.as_ref().is_some_and(Bytes::is_empty) {
            let next = self.pieces.blocking_recv().ok_or_else(|| io::Error::other("the transfer was interrupted"))?;
            self.piece = Some(next).filter(|next| !next.is_empty());
        }
        let Some(piece) = &mut self.piece else { return Ok(0) };
        let length = buffer.len().min(piece.len());
        piece.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

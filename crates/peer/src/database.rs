//! A database on its way between two members, as the member at each end sees it.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use tokio::sync::mpsc;

/// The form in which a database travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseFormat {
    /// etcd's file.
    Bolt,
    /// A compressed stream of records, which only Kvorum knows.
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
    /// `reader` must return the `length` bytes of a bbolt file. It is read on a blocking thread, and dropped at the end.
    pub fn new(reader: impl Read + Send + 'static, length: u64) -> SnapshotSource {
        SnapshotSource { reader: Box::new(reader), length, format: DatabaseFormat::Bolt }
    }

    /// Records are read to their end, and `length` is their size before compression.
    #[must_use]
    pub fn in_format(self, format: DatabaseFormat) -> SnapshotSource {
        SnapshotSource { format, ..self }
    }
}

/// A database that is arriving. Reading blocks, and ends without an error only if the body was complete.
pub struct IncomingSnapshot {
    pub format: DatabaseFormat,
    /// About its size without compression; 0 if the sender does not tell.
    pub length: u64,
    /// An empty piece follows the last one.
    pub(crate) pieces: mpsc::Receiver<Bytes>,
    /// The rest of the current piece; `None` after the end.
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

//! Transfers databases between members: the message, then the database's bytes, in the body of one POST. Neither side
//! keeps more than a few pieces in memory; files are read and written on blocking threads.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use http::{HeaderValue, Method, Response};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use kvorum_api::LogIndex;
use kvorum_api::raftpb::Message;
use kvorum_disk::{FileSystem, IncomingDatabase, incoming};
use tokio::sync::mpsc;

use super::SharedTransport;
use super::framing::{FramingError, encode_message};
use super::http_client::{next_piece, request};
use crate::limits::{PEER_SNAPSHOT_PIECE_BYTES, PEER_SNAPSHOT_PIECES_MAX};
use kvorum_base::urls::Url;

/// How long the receiver's socket may accept no data: its disk may be busy.
const SEND_STALL: Duration = Duration::from_secs(60);

/// How long the receiver may take from the last byte to its response, in which it makes the file durable and applies it:
/// this long, and a second more for each [`IMPORT_BYTES_PER_SECOND_MIN`].
const ANSWER_TIMEOUT: Duration = Duration::from_secs(300);
const IMPORT_BYTES_PER_SECOND_MIN: u64 = 4 * 1024 * 1024;

/// How long the sender may pause in the middle of a database.
const RECEIVE_STALL: Duration = Duration::from_secs(60);

/// A database to send: its bytes and their number.
pub struct SnapshotSource {
    pub(crate) reader: Box<dyn Read + Send>,
    pub(crate) length: u64,
}

impl SnapshotSource {
    /// `reader` must return `length` bytes. It is read on a blocking thread, and dropped at the end.
    pub fn new(reader: impl Read + Send + 'static, length: u64) -> SnapshotSource {
        SnapshotSource { reader: Box::new(reader), length }
    }

    /// Sends a whole file. Once opened, the file may be removed from its folder.
    pub fn open(path: &Path) -> io::Result<SnapshotSource> {
        let file = std::fs::File::open(path)?;
        let length = file.metadata()?.len();
        Ok(SnapshotSource::new(file, length))
    }
}

pub fn remove_leftovers(file_system: &dyn FileSystem, folder: &Path) -> io::Result<()> {
    incoming::remove_incomplete(file_system, folder).map_err(|error| io::Error::other(error.to_string()))
}

/// Posts a message with its database, and waits for the head of the response.
pub(crate) async fn post(
    shared: &SharedTransport,
    url: &Url,
    message: &Message,
    database: SnapshotSource,
) -> io::Result<Response<Incoming>> {
    let mut head = BytesMut::new();
    encode_message(message, &mut head);
    let (sender, pieces) = mpsc::channel(PEER_SNAPSHOT_PIECES_MAX);
    let missing = head.len() as u64 + database.length;
    let answer_timeout = ANSWER_TIMEOUT + Duration::from_secs(database.length / IMPORT_BYTES_PER_SECOND_MIN);
    let body = OutgoingDatabase { head: Some(head.freeze()), pieces, missing };
    let mut request = request(Method::POST, url, "/raft/snapshot", body)?;
    shared.identity.add_identity(request.headers_mut());
    let content_type = HeaderValue::from_static("application/octet-stream");
    request.headers_mut().insert(http::header::CONTENT_TYPE, content_type);
    let mut connection = shared.dial(url, SEND_STALL).await?;
    let (sent, mut all_sent) = tokio::sync::oneshot::channel::<()>();
    tokio::task::spawn_blocking(move || {
        read_pieces(database, &sender);
        drop(sent);
    });
    let mut answer = std::pin::pin!(connection.send(request));
    // While the file is being read, only the stall timeouts apply.
    tokio::select! {
        answer = &mut answer => return answer,
        _ = &mut all_sent => {}
    }
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "the receiver did not answer");
    tokio::time::timeout(answer_timeout, answer).await.map_err(late)?
}

/// Reads the database in pieces, on a blocking thread. Stops early if the receiver of the pieces is gone.
fn read_pieces(mut database: SnapshotSource, pieces: &mpsc::Sender<io::Result<Bytes>>) {
    let mut missing = database.length;
    while missing > 0 {
        let length = usize::try_from(missing).unwrap_or(usize::MAX).min(PEER_SNAPSHOT_PIECE_BYTES);
        let mut piece = vec![0; length];
        let read = database.reader.read_exact(&mut piece).map(|()| Bytes::from(piece));
        let failed = read.is_err();
        if pieces.blocking_send(read).is_err() || failed {
            return;
        }
        missing -= length as u64;
    }
}

/// The body of the POST.
struct OutgoingDatabase {
    head: Option<Bytes>,
    pieces: mpsc::Receiver<io::Result<Bytes>>,
    missing: u64,
}

impl Body for OutgoingDatabase {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let piece = match self.head.take() {
            Some(head) => Ok(head),
            None if self.missing == 0 => return Poll::Ready(None),
            None => ready!(self.pieces.poll_recv(context)).unwrap_or(Err(io::ErrorKind::UnexpectedEof.into())),
        };
        Poll::Ready(Some(piece.map(|piece| {
            self.missing = self.missing.saturating_sub(piece.len() as u64);
            Frame::data(piece)
        })))
    }

    fn is_end_stream(&self) -> bool {
        self.missing == 0 && self.head.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.missing)
    }
}

/// Why a database, or the message before it, was not received.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error(transparent)]
    Connection(#[from] io::Error),
    #[error(transparent)]
    Framing(#[from] FramingError),
    #[error("unexpected EOF")]
    Incomplete,
    #[error("{0}")]
    Disk(kvorum_disk::DiskError),
    #[error(transparent)]
    Writer(#[from] tokio::task::JoinError),
}

/// Writes the rest of a request's body to a file; returns its path and length. `first` are the bytes that have arrived
/// already.
pub(crate) async fn receive(
    shared: &SharedTransport,
    first: BytesMut,
    body: &mut Incoming,
    index: LogIndex,
) -> Result<(PathBuf, u64), ReceiveError> {
    let (sender, mut pieces) = mpsc::channel::<BodyChunk>(PEER_SNAPSHOT_PIECES_MAX);
    let file_system = Arc::clone(&shared.config.file_system);
    let folder = shared.config.snapshot_folder.clone();
    let began = Instant::now();
    let writing = tokio::task::spawn_blocking(move || {
        let mut database = IncomingDatabase::create(file_system, &folder)?;
        while let Some(piece) = pieces.blocking_recv() {
            match piece {
                BodyChunk::Bytes(bytes) => database.write(&bytes)?,
                BodyChunk::End => {
                    let written = Instant::now();
                    let saved = database.finish(index)?;
                    return Ok(Some((saved, written.elapsed())));
                }
            }
        }
        Ok(None)
    });
    let sent = send_pieces(first.freeze(), body, &sender).await;
    drop(sender);
    let written = writing.await?;
    // A disk error takes precedence, since it is the reason why the body was not read further.
    match written.map_err(ReceiveError::Disk)? {
        Some((saved, synced_in)) => {
            shared.events.database_saved(began.elapsed(), synced_in);
            Ok(saved)
        }
        None => Err(sent.err().map_or(ReceiveError::Incomplete, ReceiveError::Connection)),
    }
}

enum BodyChunk {
    Bytes(Bytes),
    /// The body is complete.
    End,
}

async fn send_pieces(first: Bytes, body: &mut Incoming, pieces: &mpsc::Sender<BodyChunk>) -> io::Result<()> {
    let gone = |_| io::Error::other("writing the file has failed");
    if !first.is_empty() {
        pieces.send(BodyChunk::Bytes(first)).await.map_err(gone)?;
    }
    while let Some(piece) = next_piece(body, RECEIVE_STALL).await? {
        pieces.send(BodyChunk::Bytes(piece)).await.map_err(gone)?;
    }
    pieces.send(BodyChunk::End).await.map_err(gone)
}

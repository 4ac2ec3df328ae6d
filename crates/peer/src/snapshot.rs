//! Transfers a snapshot between members: one POST whose body is the `MsgSnap` followed by the database. Neither side
//! keeps more than a few pieces of the database in memory, and blocking threads read and write the pieces.

use std::io::{self, Read};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use kvorum_api::Term;
use kvorum_api::raftpb::Message;
use tokio::sync::mpsc;

use super::SharedTransport;
use super::database::{DatabaseFormat, IncomingSnapshot, SnapshotSource};
use super::framing::{FramingError, encode_message};
use super::http_client::{next_piece, request};
use super::identity;
use crate::limits::{PEER_SNAPSHOT_PIECE_BYTES, PEER_SNAPSHOT_PIECES_MAX};
use crate::metrics::PeerMetrics;
use kvorum_base::urls::Url;

/// The header with the database's uncompressed size, for a request that has no `Content-Length`.
const DATABASE_BYTES: HeaderName = HeaderName::from_static("x-kvorum-database-bytes");

/// How long the sender waits while the receiver accepts no data. The timeout is long because the receiver's disk may be
/// busy.
const SEND_STALL: Duration = Duration::from_secs(60);

/// How long the sender waits for the response after it has read the whole database for sending. Meanwhile the receiver
/// syncs and applies the database. One second is added for every [`IMPORT_BYTES_PER_SECOND_MIN`] bytes.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(300);
const IMPORT_BYTES_PER_SECOND_MIN: u64 = 4 * 1024 * 1024;

/// How long the receiver waits for the next bytes of a database.
const RECEIVE_STALL: Duration = Duration::from_secs(60);

/// While a transfer stalls, the receiver checks this often whether a newer term has begun, which deposes the sender.
const TERM_CHECK: Duration = Duration::from_secs(1);

/// Posts a `MsgSnap` with its database, and waits for the headers of the response.
pub(crate) async fn post(
    shared: &SharedTransport,
    url: &Url,
    message: &Message,
    database: SnapshotSource,
    metrics: Arc<PeerMetrics>,
) -> io::Result<Response<Incoming>> {
    let mut head = BytesMut::new();
    encode_message(message, &mut head);
    let (sender, pieces) = mpsc::channel(PEER_SNAPSHOT_PIECES_MAX);
    let length = (database.format == DatabaseFormat::Bolt).then(|| head.len() as u64 + database.length);
    let answer_timeout = ANSWER_TIMEOUT + Duration::from_secs(database.length / IMPORT_BYTES_PER_SECOND_MIN);
    let body = OutgoingDatabase { head: Some(head.freeze()), pieces, length };

    let mut request = request(Method::POST, url, database.format.path(), body)?;
    if length.is_none() {
        request.headers_mut().insert(DATABASE_BYTES, database.length.into());
    }
    shared.identity.add_identity(request.headers_mut());
    let content_type = HeaderValue::from_static("application/octet-stream");
    request.headers_mut().insert(http::header::CONTENT_TYPE, content_type);

    let mut connection = shared.dial(url, SEND_STALL).await?;
    let reading = tokio::task::spawn_blocking(move || read_pieces(database, &sender, &metrics));
    let mut answer = std::pin::pin!(connection.send(request));
    // The transfer itself has no overall timeout; it fails only if it stalls for `SEND_STALL`.
    tokio::select! {
        answer = &mut answer => return answer,
        read = reading => read?,
    }

    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "the receiver did not answer");
    tokio::time::timeout(answer_timeout, answer).await.map_err(late)?
}

/// Reads the database and sends it into `pieces`, followed by an empty piece that marks the end. Blocks its thread, and
/// stops early if the channel's receiver is dropped.
fn read_pieces(mut database: SnapshotSource, pieces: &mpsc::Sender<io::Result<Bytes>>, metrics: &PeerMetrics) {
    loop {
        let mut piece = Vec::with_capacity(PEER_SNAPSHOT_PIECE_BYTES);
        let read = database.reader.by_ref().take(PEER_SNAPSHOT_PIECE_BYTES as u64).read_to_end(&mut piece);
        let is_last = !matches!(read, Ok(1..));
        metrics.sent_bytes.add(piece.len() as u64);
        if pieces.blocking_send(read.map(|_| piece.into())).is_err() || is_last {
            return;
        }
    }
}

/// The body of a snapshot request: the encoded `MsgSnap` in `head`, then the pieces of the database.
struct OutgoingDatabase {
    head: Option<Bytes>,
    pieces: mpsc::Receiver<io::Result<Bytes>>,
    /// The exact length of the body, if known in advance. It is sent as `Content-Length`, which lets HTTP detect a
    /// truncated body.
    length: Option<u64>,
}

impl Body for OutgoingDatabase {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let piece = match self.head.take() {
            Some(head) => head,
            None => ready!(self.pieces.poll_recv(context)).unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()))?,
        };
        Poll::Ready((!piece.is_empty()).then(|| Ok(Frame::data(piece))))
    }

    fn size_hint(&self) -> SizeHint {
        self.length.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

/// Why a snapshot's `MsgSnap` or database was not received.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error(transparent)]
    Connection(#[from] io::Error),
    #[error(transparent)]
    Framing(#[from] FramingError),
    #[error("unexpected EOF")]
    Incomplete,
    #[error("its sender is no longer the leader")]
    Outdated,
}

/// Feeds the pieces of a request body into an [`IncomingSnapshot`], from which the member reads them.
pub(crate) struct Feed(mpsc::Sender<Bytes>);

pub(crate) fn incoming(format: DatabaseFormat, headers: &HeaderMap) -> (Feed, IncomingSnapshot) {
    let (sender, pieces) = mpsc::channel(PEER_SNAPSHOT_PIECES_MAX);
    let length = identity::text(headers, &DATABASE_BYTES).or(identity::text(headers, &http::header::CONTENT_LENGTH));
    let length = length.and_then(|text| text.parse().ok()).unwrap_or(0);
    (Feed(sender), IncomingSnapshot { format, length, pieces, piece: Some(Bytes::new()) })
}

impl Feed {
    /// Passes the database in `body` to the member, beginning with `piece`, which has already arrived. `term` is the
    /// term of the leader that sends the snapshot.
    ///
    /// Returns the number of bytes, or `None` if the member stopped reading because it does not need the database or
    /// has an error of its own.
    pub(crate) async fn pass_on(
        self,
        shared: &SharedTransport,
        term: Term,
        mut piece: Bytes,
        body: &mut Incoming,
    ) -> Result<Option<u64>, ReceiveError> {
        let mut bytes = 0;
        let mut heard = Instant::now();
        loop {
            if !piece.is_empty() {
                bytes += piece.len() as u64;
                let Ok(()) = self.0.send(piece).await else { return Ok(None) };
                heard = Instant::now();
            }
            piece = match tokio::time::timeout(TERM_CHECK, next_piece(body, RECEIVE_STALL)).await {
                Ok(next) => match next? {
                    Some(next) => next,
                    None => return Ok(self.0.send(Bytes::new()).await.ok().map(|()| bytes)),
                },
                // Abandon a stalled snapshot from a deposed leader. The member imports one snapshot at a time, so this
                // transfer would delay the new leader's snapshot.
                Err(_) if shared.events.term() > term => return Err(ReceiveError::Outdated),
                Err(_) if heard.elapsed() < RECEIVE_STALL => Bytes::new(),
                Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "read: i/o timeout").into()),
            };
        }
    }
}

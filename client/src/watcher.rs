//! Watching keys: a stream of events that survives lost connections and new leaders without losing or
//! repeating an event, until it is dropped or the server cancels it.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::EventExt;
//!
//! let mut watch = client.watch("fruit/").prefix().await?;
//! client.put("fruit/apple", "red").await?;
//! let response = watch.next().await.expect("a watch has no end")?;
//! assert!(response.events[0].is_create());
//! assert_eq!(response.events[0].value(), "red");
//! # Ok(()) }
//! ```
//!
//! All watches of a [`Watcher`] share one gRPC stream. A slow consumer neither delays the others nor uses unlimited
//! memory: beyond [`BUFFERED_EVENTS_MAX`] events its watch is cancelled on the server. The events that are already in
//! flight are kept, up to 8 MiB, and the watch resumes after them once the consumer has caught up. If the next revision
//! was compacted meanwhile, or a previous value that the watch has asked for, the watch ends with
//! [`WatchError::Compacted`].
//!
//! A refused permission, or an answer that is invalid or larger than [`crate::Config::max_receive_bytes`], ends only
//! the watch that it concerns.
//!
//! New watches use a new stream if the old stream has a stale token, or confirms no watch for a second. Existing
//! watches stay on the old stream. When a member fails, a watch without events resumes from that member's last progress
//! notification (sent every 10 minutes by default), so only a compaction of later revisions ends the watch.
//!
//! Dropping a [`Watch`] cancels it and nothing else.
//!
//! # A member that applies nothing
//!
//! A member whose disk hangs still answers pings, but sends no events. Its watches move to another endpoint within 15
//! s. To notice a stalled member, a client with several endpoints reads one watched key from a member whenever that
//! member has sent no new revision for 5 s. The watches move only if their member does not answer that read and another
//! member does. The read causes no login. Once the client's token is stale, a member that runs Kvorum gets a health
//! check instead, because it ends its watches itself when its disk hangs.
//!
//! Moved watches resume from the last revision that the stalled member has applied. If the cluster has compacted later
//! revisions, the watches end with [`WatchError::Compacted`].
//!
//! # Another history
//!
//! etcd uses revisions a second time after a restore, as Kvorum does with `--keep-revisions`, so a watch that simply
//! resumed would miss events. The watch ends with [`WatchError::HistoryChanged`] instead, if
//!
//! - the cluster's id has changed, or the name that Kvorum gives each restore and forced new cluster,
//! - the cluster's revision is lower than one that the watch has seen, or
//! - the cluster's history lacks the newest put or deletion that a watch of the same stream has seen.
//!
//! To check the revision and these events, all watches of a stream share up to three linearizable reads, which return
//! no values. The watches hold their responses back until the reads have succeeded or failed. A member that only lags
//! is therefore never mistaken for a restored cluster: the watches wait for that member.
//!
//! A restore is **not noticed** if the cluster keeps its id and name, as when a snapshot is restored a second time, and
//! has passed the old revision when the watch resumes, unless one of these events is missing from the new history.
//! That check finds nothing if the watches had no event or leave out puts or deletions, or if the event is in the
//! snapshot or compacted. It may also miss a put that the new history has with another value.
//!
//! Behind etcd's gRPC proxy a watch is not resumed, so it notices only a changed cluster id, with the next event. A
//! restore that raises the revision, as Kvorum's does, ends every watch that has seen a lost revision.

mod entry;
pub(crate) mod history;
mod probes;
mod progress;
mod stream_state;
mod task;
mod unreadable;
pub(crate) mod versions;

use std::future::IntoFuture;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use kvorum_api::etcdserverpb::WatchCreateRequest;
use kvorum_api::etcdserverpb::watch_create_request::FilterType;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};

use crate::buffer::Buffer;
use crate::connection::{Connection, deadline_after};
use crate::debug::debug_fields;
use crate::error::{Error, Result};
use crate::keys::{self, IntoBytes};
use crate::namespace;
use crate::response::{Event, ResponseHeader};
use crate::transport::{BoxFuture, Sent};
use crate::{runtime, streaming};

use task::{Command, WatchProtocol};

type Item = Result<WatchResponse, WatchError>;

/// How many events may wait for one consumer before its watch is paused. Answers that are already on their way are
/// still accepted.
pub const BUFFERED_EVENTS_MAX: usize = 1_024;

/// How many bytes of keys and values may wait for one consumer before its watch is paused.
pub const BUFFERED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// How many bytes of answers a paused watch still accepts, because the server sent them before it learned of the pause.
/// This is more than fits into a stream's flow-control window and a Kvorum member's queue. The answer that exceeds the
/// limit is still accepted; later answers are dropped, and their events are requested again.
pub(crate) const IN_FLIGHT_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The watch API of a cluster. All its watches share one gRPC stream.
#[derive(Clone)]
pub struct Watcher {
    connection: Connection,
    namespace: Option<Bytes>,
    commands: Arc<Handle>,
}

debug_fields!(Watcher: connection, namespace);

/// Sends commands to the background task, which ends when the last watcher and watch are dropped.
struct Handle {
    commands: mpsc::UnboundedSender<Command>,
}

impl Watcher {
    /// Creates a watcher on a connection, which may be shared. The watcher has its own gRPC stream, which its first
    /// watch opens.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn new(connection: &Connection) -> Self {
        // Each watch sends only a few commands, so the number of watches bounds this queue.
        let (commands, receiver) = mpsc::unbounded_channel();
        streaming::start(
            connection.clone(),
            WatchProtocol::new(connection.overdue_after(), commands.downgrade()),
            receiver,
        );
        Self { connection: connection.clone(), namespace: None, commands: Arc::new(Handle { commands }) }
    }

    /// The same API, with `prefix` added to every key: see [`crate::recipes::namespace`].
    #[must_use]
    pub fn in_namespace(&self, prefix: impl IntoBytes) -> Self {
        let inner = prefix.into_bytes();
        let outer = self.namespace.as_deref().unwrap_or_default();
        Self { namespace: Some([outer, &inner].concat().into()), ..self.clone() }
    }

    /// The same API and namespace on a gRPC stream of its own, so that progress requests concern only its watches.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn with_own_stream(&self) -> Self {
        Self { namespace: self.namespace.clone(), ..Self::new(&self.connection) }
    }

    pub(crate) fn with_connection(&self, connection: Connection) -> Self {
        Self { connection, ..self.clone() }
    }

    /// Watches a key, or a range with [`WatchRequest::prefix`], [`WatchRequest::to`] or [`WatchRequest::from_key`].
    /// `.await` waits until the server has created the watch.
    pub fn watch(&self, key: impl IntoBytes) -> WatchRequest {
        let request = WatchCreateRequest { key: key.into_bytes(), fragment: true, ..WatchCreateRequest::default() };
        WatchRequest { watcher: self.clone(), request, resumes: true }
    }

    /// Requests a progress notification: once all watches of the stream have caught up, each of them gets a
    /// [`WatchResponse`] without events. Needs etcd 3.4.
    ///
    /// With etcd before 3.4.31 and 3.5.13, the notification may overtake events. Those events are still delivered,
    /// except for a deletion whose revision is then compacted while the connection is lost.
    pub fn request_progress(&self) {
        // Sending needs no check: the task runs for as long as this sender exists.
        drop(self.commands.commands.send(Command::Progress));
    }
}

/// A request to create a watch. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a watch is not created until it is awaited"]
pub struct WatchRequest {
    watcher: Watcher,
    request: WatchCreateRequest,
    resumes: bool,
}

impl WatchRequest {
    keys::range_methods!();

    /// Starts with the events of this revision, instead of only reporting new events.
    pub fn from_revision(mut self, revision: i64) -> Self {
        self.request.start_revision = revision;
        self
    }

    /// Adds the previous key-value pair to every event (`prev_kv`), unless it is compacted.
    pub fn with_previous(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Requests periodic progress notifications while there are no events: a [`WatchResponse`] without events.
    pub fn with_progress(mut self) -> Self {
        self.request.progress_notify = true;
        self
    }

    /// Leaves out puts.
    pub fn without_puts(mut self) -> Self {
        self.request.filters.push(FilterType::Noput.into());
        self
    }

    /// Leaves out deletions.
    pub fn without_deletes(mut self) -> Self {
        self.request.filters.push(FilterType::Nodelete.into());
        self
    }

    /// Ends the watch with [`WatchError::Failed`] when its stream breaks, instead of resuming it. This is for a
    /// consumer that must know about every interruption.
    pub fn without_resuming(mut self) -> Self {
        self.resumes = false;
        self
    }
}

impl IntoFuture for WatchRequest {
    type Output = Result<Watch, WatchError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            runtime::check().map_err(WatchError::Failed)?;
            let WatchRequest { watcher, mut request, resumes } = self;
            if let Some(prefix) = &watcher.namespace {
                namespace::enter(prefix, &mut request.key, &mut request.range_end);
            }
            // Refuse an oversized request here, because the server would end the stream of all watches.
            watcher.connection.check_size(request.encoded_len()).map_err(WatchError::Failed)?;

            let buffer = Buffer::new();
            let (created, creation) = oneshot::channel();
            let number = task::next_number();
            let deadline = deadline_after(watcher.connection.timeout());
            let mut watch = Watch {
                number,
                handle: watcher.commands,
                buffer: buffer.clone(),
                namespace: watcher.namespace,
                created: ResponseHeader::default(),
            };

            let commands = &watch.handle.commands;
            let sent = commands.send(Command::Create { number, request, resumes, buffer, created });
            sent.map_err(|_| WatchError::Failed(runtime::ended()))?;
            match tokio::time::timeout_at(deadline, creation).await {
                Ok(Ok(outcome)) => watch.created = outcome?,
                Ok(Err(_)) => return Err(WatchError::Failed(runtime::ended())),
                Err(_) => {
                    let text = "the watch was not created in time";
                    return Err(WatchError::Failed(Error::deadline(text, Sent::Refused)));
                }
            }
            Ok(watch)
        })
    }
}

/// A running watch: a [`Stream`] of [`WatchResponse`]s that ends only after an error.
#[must_use = "a watch that is dropped is cancelled"]
pub struct Watch {
    number: u64,
    handle: Arc<Handle>,
    buffer: Buffer<Item>,
    namespace: Option<Bytes>,
    created: ResponseHeader,
}

debug_fields!(Watch: created, namespace);

impl Watch {
    /// The next answer; None after an error.
    pub async fn next(&mut self) -> Option<Result<WatchResponse, WatchError>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// The header of the answer that confirmed the watch. Without [`WatchRequest::from_revision`], the watch reports
    /// the events of all later revisions.
    #[must_use]
    pub fn created(&self) -> ResponseHeader {
        self.created
    }
}

impl Stream for Watch {
    type Item = Result<WatchResponse, WatchError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(taken) = ready!(self.buffer.poll_take(context)) else { return Poll::Ready(None) };
        if taken.item.is_err() {
            // If a history check ended the watch, the server still has it, so cancel it there.
            drop(self.handle.commands.send(Command::Cancel(self.number)));
        } else if taken.was_parked {
            drop(self.handle.commands.send(Command::Resume(self.number)));
        }
        let mut item = taken.item;
        if let (Some(prefix), Ok(response)) = (&self.namespace, &mut item) {
            for event in &mut response.events {
                event.kv.iter_mut().chain(&mut event.prev_kv).for_each(|kv| namespace::leave(prefix, kv));
            }
        }
        Poll::Ready(Some(item))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        drop(self.handle.commands.send(Command::Cancel(self.number)));
    }
}

/// Events, or a progress notification.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct WatchResponse {
    /// Without events, `revision` is the watch's progress: every event up to it has been delivered. With events, it is
    /// at least that of the last event, and the watch has progressed to the last event.
    pub header: ResponseHeader,
    /// Events in order. All events of one revision come in one answer, however large it is.
    pub events: Vec<Event>,
}

impl WatchResponse {
    /// Whether this is a progress notification.
    #[must_use]
    pub fn is_progress(&self) -> bool {
        self.events.is_empty()
    }
}

/// Why a watch ended.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WatchError {
    /// The history that the watch needs is compacted: read the keys again and watch from the revision after that read.
    #[error("the history before revision {revision} is compacted")]
    Compacted {
        /// The revision up to which the history is compacted; later events can still be watched.
        revision: i64,
        /// The header of the answer that reported the compaction.
        header: ResponseHeader,
    },
    /// The server cancelled the watch for this reason.
    #[error("the watch was cancelled: {0}")]
    Cancelled(#[source] Error),
    /// The watch could not be created or re-created.
    #[error("cannot watch: {0}")]
    Failed(#[source] Error),
    /// The cluster has [another history](self#another-history), as after a restore from a snapshot. Earlier events may
    /// be undone: read the keys again and watch from the revision after that read.
    #[error("the watch cannot continue: {0}")]
    HistoryChanged(#[source] Error),
}

impl WatchError {
    /// The underlying error; None for a compaction.
    #[must_use]
    pub fn error(&self) -> Option<&Error> {
        match self {
            Self::Compacted { .. } => None,
            Self::Cancelled(error) | Self::Failed(error) | Self::HistoryChanged(error) => Some(error),
        }
    }
}

impl From<WatchError> for Error {
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::Compacted { .. } => Error::from_text(crate::EtcdError::Compacted.text()),
            WatchError::Cancelled(error) | WatchError::Failed(error) | WatchError::HistoryChanged(error) => error,
        }
    }
}

//! Follows the leader of an election: reads it, then watches its key until that is deleted.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use parking_lot::Mutex;

use crate::client::Client;
use crate::debug::debug_fields;
use crate::error::Result;
use crate::kv::SortBy;
use crate::response::{EventExt, Header as _, KeyValue, ResponseHeader};
use crate::transport::BoxFuture;
use crate::watcher::{Watch, WatchError};

/// The leader, if there is one, and the header of the answer that showed it.
type Report = (ResponseHeader, Option<KeyValue>);

/// A read of the leader that is in progress.
type Reading = Option<BoxFuture<'static, Result<(Report, Watch)>>>;

/// The leaders of an election and their values, or None while there is no leader: a [`Stream`] without an end, which
/// tries again after an error. From [`super::Election::leaders`].
#[must_use = "a stream does nothing unless polled"]
pub struct Leaders {
    observer: Observer,
    /// The read that `poll_next` has in progress. The mutex is never locked; it only makes this type `Sync`.
    reading: Mutex<Reading>,
}

debug_fields!(Leaders);

impl Leaders {
    pub(super) fn new(client: &Client, prefix: &str) -> Self {
        let observer = Observer { client: client.clone(), prefix: prefix.to_owned(), watched: None, is_vacant: false };
        Self { observer, reading: Mutex::new(None) }
    }

    /// The next leader, value or vacancy, starting with the current one. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The errors of reads and watches. It may be called again.
    pub async fn next(&mut self) -> Result<Option<KeyValue>> {
        self.next_report().await.map(|(_, leader)| leader)
    }

    async fn next_report(&mut self) -> Result<Report> {
        // Keep the read in this future, so that both are cancelled together. A stored read would time out while nobody
        // polls it.
        let mut reading = self.reading.get_mut().take();
        std::future::poll_fn(|context| self.observer.poll_report(&mut reading, context)).await
    }
}

impl Stream for Leaders {
    type Item = Result<Option<KeyValue>>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { observer, reading } = self.get_mut();
        observer.poll_report(reading.get_mut(), context).map(|report| Some(report.map(|(_, leader)| leader)))
    }
}

/// The leaders of an election and their values, like [`Leaders`], but without reports that there is no leader. From
/// [`super::Election::observe`].
#[derive(Debug)]
pub struct Observation(Leaders);

impl Observation {
    pub(super) fn new(client: &Client, prefix: &str) -> Self {
        Self(Leaders::new(client, prefix))
    }

    /// The next leader or value, starting with the current leader if there is one. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The errors of reads and watches. It may be called again.
    pub async fn next(&mut self) -> Result<KeyValue> {
        self.next_with_header().await.map(|(_, kv)| kv)
    }

    /// Like [`Self::next`], but also returns the header of the answer that reported the leader.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub async fn next_with_header(&mut self) -> Result<(ResponseHeader, KeyValue)> {
        loop {
            if let (header, Some(leader)) = self.0.next_report().await? {
                return Ok((header, leader));
            }
        }
    }
}

impl Stream for Observation {
    type Item = Result<KeyValue>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(leader) = ready!(Pin::new(&mut self.0).poll_next(context)).and_then(Result::transpose) {
                return Poll::Ready(Some(leader));
            }
        }
    }
}

struct Observer {
    client: Client,
    prefix: String,
    /// The watch of the leader's key, or of all new candidates while there is no leader. None if the leader must be
    /// read first.
    watched: Option<Watch>,
    /// Whether the last report had no leader.
    is_vacant: bool,
}

impl Observer {
    fn poll_report(&mut self, reading: &mut Reading, context: &mut Context<'_>) -> Poll<Result<Report>> {
        loop {
            let Some(watch) = &mut self.watched else {
                let read = reading.get_or_insert_with(|| Box::pin(read(self.client.clone(), self.prefix.clone())));
                let outcome = ready!(read.as_mut().poll(context));
                *reading = None;
                let (report, watch) = outcome?;
                self.watched = Some(watch);
                let was_vacant = std::mem::replace(&mut self.is_vacant, report.1.is_none());
                if was_vacant && self.is_vacant {
                    continue;
                }
                return Poll::Ready(Ok(report));
            };

            match ready!(Pin::new(watch).poll_next(context)) {
                Some(Ok(response)) if response.is_progress() => {}
                Some(Ok(mut response)) if !self.is_vacant && !response.events.iter().any(EventExt::is_delete) => {
                    return Poll::Ready(Ok((response.header, response.events.pop().and_then(|event| event.kv))));
                }
                // Several candidates may have come at once, so the leader is read again.
                Some(Ok(_) | Err(WatchError::Compacted { .. })) | None => self.watched = None,
                Some(Err(error)) => {
                    self.watched = None;
                    return Poll::Ready(Err(error.into()));
                }
            }
        }
    }
}

async fn read(client: Client, prefix: String) -> Result<(Report, Watch)> {
    let first = client.get(&prefix).first_by(SortBy::CreateRevision).await?;
    let header = first.header();
    let leader = first.kvs.into_iter().next();
    let keys = match &leader {
        Some(leader) => client.watch(&leader.key),
        None => client.watch(prefix).prefix().without_deletes(),
    };
    Ok(((header, leader), keys.from_revision(header.revision + 1).await?))
}

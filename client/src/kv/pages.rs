//! Reading large ranges: in pages, all as of the first page's revision, or with etcd 3.7's `RangeStream`.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_util::stream::{self, StreamExt};
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_api::etcdserverpb::{RangeRequest, RangeStreamResponse};

use super::Kv;
use crate::boxed::SyncStream;
use crate::debug::debug_fields;
use crate::error::{Error, ErrorKind, Result};
use crate::keys;
use crate::method;
use crate::response::{GetResponse, Header, KeyValue};

/// Keys per page if the server does not support `RangeStream`.
const FALLBACK_PAGE_KEYS: i64 = 1_000;

/// The pages of a range in key order, all as of the first page's revision: a [`Stream`] that ends after the last page
/// or the first error. `count` in a page is the number of keys from its first key to the end of the range.
///
/// ```no_run
/// # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// for number in 0..25 {
///     client.put(format!("k{number:02}"), "").await?;
/// }
/// let mut pages = client.get("k").prefix().keys_only().pages(10);
/// let mut seen = 0;
/// while let Some(page) = pages.next().await {
///     seen += page?.kvs.len();
/// }
/// assert_eq!(seen, 25);
/// # Ok(()) }
/// ```
#[must_use = "a stream does nothing unless polled"]
pub struct Pages(SyncStream<Result<GetResponse>>);

debug_fields!(Pages);

impl Pages {
    pub(super) fn new(kv: Kv, request: RangeRequest, keys_per_page: i64) -> Self {
        Self(SyncStream::new(pages(kv, request, keys_per_page)))
    }

    /// The next page; None after the last.
    pub async fn next(&mut self) -> Option<Result<GetResponse>> {
        self.0.next().await
    }

    /// The keys one by one.
    pub fn into_keys(self) -> impl Stream<Item = Result<KeyValue>> + Send + Unpin {
        flatten_pages(self.0)
    }
}

impl Stream for Pages {
    type Item = Result<GetResponse>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

/// The chunks of a range: a [`Stream`] of answers. With `RangeStream` (etcd 3.7), only the last one has `header`,
/// `count` and `more`. Other servers send pages, which all have these fields.
///
/// `RangeStream` supports neither sorting nor filters by revision: such ranges are read in pages from any server, and
/// sorted ones in a single page. [`Kv::ordered`] reads in pages too.
#[must_use = "a stream does nothing unless polled"]
pub struct Chunks(SyncStream<Result<GetResponse>>);

debug_fields!(Chunks);

impl Chunks {
    pub(super) fn new(kv: Kv, request: RangeRequest) -> Self {
        // Ordered reads use pages: with `RangeStream`, only the last chunk has a revision, which is too late to drop a
        // stale answer.
        if kv.newest_revision.is_some() {
            return Self(SyncStream::new(pages(kv, request, FALLBACK_PAGE_KEYS)));
        }
        let begin = async move {
            let entered = kv.entered(request.clone());
            match kv.connection.download::<_, RangeStreamResponse>(method::RANGE_STREAM, &entered).await {
                Ok((stream, first)) => {
                    let state = (kv, stream, first.map(Ok));
                    stream::unfold(Some(state), next_chunk).boxed()
                }
                Err(error) if error.kind() == ErrorKind::Unimplemented => {
                    pages(kv, request, FALLBACK_PAGE_KEYS).boxed()
                }
                Err(error) => stream::iter([Err(error)]).boxed(),
            }
        };
        Self(SyncStream::new(stream::once(begin).flatten()))
    }

    /// The next chunk; None after the last.
    pub async fn next(&mut self) -> Option<Result<GetResponse>> {
        self.0.next().await
    }

    /// The keys one by one.
    pub fn into_keys(self) -> impl Stream<Item = Result<KeyValue>> + Send + Unpin {
        flatten_pages(self.0)
    }
}

impl Stream for Chunks {
    type Item = Result<GetResponse>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

type ChunkState = (Kv, crate::connection::Stream, Option<Result<RangeStreamResponse>>);

async fn next_chunk(state: Option<ChunkState>) -> Option<(Result<GetResponse>, Option<ChunkState>)> {
    let (kv, mut stream, first) = state?;
    let next = match first {
        Some(first) => first,
        // The timeout applies to each chunk: a server that stops responding halfway must not block the reader.
        None => match tokio::time::timeout(kv.connection.timeout(), stream.receive()).await {
            Ok(received) => received.transpose()?,
            Err(_) => {
                Err(Error::deadline("the next part of the range did not arrive in time", crate::transport::Sent::Maybe))
            }
        },
    };
    match next {
        Ok(chunk) => {
            let mut response = chunk.range_response.unwrap_or_default();
            kv.leave_all(&mut response.kvs);
            Some((Ok(response), Some((kv, stream, None))))
        }
        Err(error) => Some((Err(error), None)),
    }
}

/// The part of the range that is not read yet.
struct PageState {
    kv: Kv,
    request: RangeRequest,
    keys_left: Option<i64>,
    keys_per_page: i64,
}

fn pages(kv: Kv, request: RangeRequest, keys_per_page: i64) -> impl Stream<Item = Result<GetResponse>> + Send {
    let keys_left = (request.limit > 0).then_some(request.limit);
    let request = kv.entered(request);
    // A single key fits on one page; a range that is not in ascending order of keys cannot be split by key.
    let sorted = request.sort_order != i32::from(SortOrder::None)
        && (request.sort_target != i32::from(SortTarget::Key) || request.sort_order == i32::from(SortOrder::Descend));
    let is_single_page = request.range_end.is_empty() || request.count_only || sorted;
    let keys_per_page = if is_single_page { 0 } else { keys_per_page.max(1) };
    stream::unfold(Some(PageState { kv, request, keys_left, keys_per_page }), next_page)
}

async fn next_page(state: Option<PageState>) -> Option<(Result<GetResponse>, Option<PageState>)> {
    let mut state = state?;
    if state.keys_per_page > 0 {
        state.request.limit = state.keys_left.map_or(state.keys_per_page, |left| left.min(state.keys_per_page));
    }

    let page = match state.kv.send_entered_get(&state.request).await {
        Ok(page) => page,
        Err(error) => return Some((Err(error), None)),
    };

    if state.request.revision == 0 {
        state.request.revision = page.revision();
    }
    if let Some(left) = &mut state.keys_left {
        *left -= i64::try_from(page.kvs.len()).unwrap_or(i64::MAX);
    }

    let is_last = !page.more || state.keys_per_page == 0 || state.keys_left.is_some_and(|left| left <= 0);
    let next = match page.kvs.last() {
        Some(last) if !is_last => {
            state.request.key = keys::successor(&state.kv.entered_key(&last.key));
            Some(state)
        }
        // An answer with `more` but without keys would make us request the same page forever.
        _ => None,
    };
    Some((Ok(page), next))
}

fn flatten_pages(pages: SyncStream<Result<GetResponse>>) -> impl Stream<Item = Result<KeyValue>> + Send + Unpin {
    pages.flat_map(|page| match page {
        Ok(page) => stream::iter(page.kvs).map(Ok).left_stream(),
        Err(error) => stream::iter([Err(error)]).right_stream(),
    })
}

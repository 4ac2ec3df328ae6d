//! Serves one Watch stream: reads the client's requests and appends control responses. The thread's `WatchHub` appends
//! the events to the stream's outbox.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_core::Stream;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::watch_create_request::FilterType;
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use kvorum_store::watch::{Watch, WatchEnd, WatchFilters};
use tokio::time::{Instant, MissedTickBehavior};

use super::hub::WatchHub;
use super::outbox::Outbox;
use super::retries::Retries;
use super::state::{HubState, NewWatcher};
use super::{WatchGate, WatcherMemory};

/// The watch id in responses that belong to no watcher.
const NO_WATCH_ID: i64 = -1;

/// How many watchers of one stream may have their start delayed at the same time, because they repeat a recent watch
/// (see `Retries`). Further watchers start immediately.
const WAITING_MAX: usize = 1024;

/// Why a watcher is not created. The text is etcd's `cancel_reason`.
#[derive(Debug, thiserror::Error)]
enum CreateError {
    /// The permission check ([`WatchGate`]) has refused the watcher, with this reason.
    #[error("{0}")]
    Gate(String),
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
}

/// Formats an error for the `cancel_reason` of a watch response. As in etcd, the format is that of Go's gRPC errors.
pub fn reason(error: EtcdError) -> String {
    format!("rpc error: code = {:?} desc = {}", error.code(), error.text())
}

/// Why `serve_stream` returned.
#[derive(Debug, PartialEq, Eq)]
pub enum StreamEnd<E> {
    /// The receiver of the outbox was dropped.
    ReceiverGone,
    /// Reading the client's requests failed. If the client canceled the stream, it is answered with
    /// `EtcdError::WatchCanceled`.
    RequestFailed(E),
    /// The history of a watcher could not be read, for this reason. The caller should answer with UNAVAILABLE, so that
    /// the client reconnects and resumes.
    HistoryFailed(String),
    /// The member has ended the stream with this status, so that its client resumes at another member.
    Interrupted(E),
}

/// A stream that is registered with its thread's `WatchHub`. Dropping it removes the stream and its watchers, even if
/// the future of `serve_stream` is dropped before it completes.
struct OpenStream<'a> {
    hub: &'a WatchHub,
    index: usize,
    gate: &'a WatchGate,
    retries: &'a RefCell<Retries>,
    /// The watchers whose start is delayed because they repeat a recent watch, each with the time at which it starts.
    waiting: RefCell<BTreeSet<(Instant, u32)>>,
}

impl Drop for OpenStream<'_> {
    fn drop(&mut self) {
        // After a panic the hub's state may be inconsistent, so leave it alone. The member is stopping anyway.
        if !self.hub.inner.is_broken.get() {
            self.hub.inner.change(|state| state.close_stream(self.index));
        }
    }
}

/// Serves one Watch stream until the client disconnects.
///
/// If the client only closes its sending side, its watchers remain, as in etcd. No requests are read while the outbox
/// is full, and the `requests` stream itself must limit how many it yields in one turn of the thread.
///
/// Must run on the hub's thread, with an outbox from [`WatchHub::outbox`]. After this function returns, the receiver
/// still gets the queued responses. `retries` is shared by the streams of one client.
///
/// When `interruption` completes, the watchers get a last progress notification and the stream ends.
pub async fn serve_stream<R, E>(
    hub: Rc<WatchHub>,
    mut requests: R,
    outbox: Outbox,
    memory: Box<dyn WatcherMemory>,
    gate: Rc<WatchGate>,
    retries: Rc<RefCell<Retries>>,
    interruption: impl Future<Output = E>,
) -> StreamEnd<E>
where
    R: Stream<Item = Result<WatchRequest, E>> + Unpin,
{
    let index = hub.inner.change(|state| state.open_stream(outbox.handle(), memory));
    let stream = OpenStream { hub: &hub, index, gate: &*gate, retries: &retries, waiting: RefCell::default() };

    let interval = stream.progress_interval();
    let mut ticks = tokio::time::interval_at(Instant::now() + interval, interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let signal = outbox.signal();
    let mut requests_open = true;
    let mut interruption = pin!(interruption);

    loop {
        if outbox.receiver_gone() {
            return StreamEnd::ReceiverGone;
        }
        if let Some(reason) = stream.failure() {
            return StreamEnd::HistoryFailed(reason);
        }

        let next_request = async {
            outbox.room().await;
            poll_fn(|context| Pin::new(&mut requests).poll_next(context)).await
        };
        let next_start = stream.waiting.borrow().first().map(|(at, _)| *at);
        // `outbox.room()` and the first branch wait for the same signal. Whichever of them receives it, the loop runs
        // again.
        tokio::select! {
            biased;
            () = signal.notified() => {}
            status = &mut interruption => {
                hub.inner.change(|state| state.report_last_progress(index));
                return StreamEnd::Interrupted(status);
            }
            _ = ticks.tick() => stream.progress_tick(),
            () = tokio::time::sleep_until(next_start.unwrap_or_else(Instant::now)), if next_start.is_some() => {
                stream.start_waiting();
            }
            request = next_request, if requests_open => match request {
                Some(Ok(request)) => stream.handle(request),
                Some(Err(error)) => return StreamEnd::RequestFailed(error),
                None => requests_open = false,
            },
        }
    }
}

impl OpenStream<'_> {
    fn progress_interval(&self) -> Duration {
        let (interval, jitter) =
            self.hub.inner.change(|state| (state.config.progress_interval, u128::from(state.next_jitter())));
        let jitter = jitter % (interval / 10).as_nanos().max(1);
        interval + Duration::from_nanos(u64::try_from(jitter).unwrap_or(0))
    }

    fn failure(&self) -> Option<String> {
        self.hub.inner.state.borrow().streams[self.index].failure.clone()
    }

    fn progress_tick(&self) {
        self.hub.inner.change(|state| state.progress_tick(self.index));
    }

    /// Starts the delayed watchers whose start time has come.
    fn start_waiting(&self) {
        let now = Instant::now();
        let mut waiting = self.waiting.borrow_mut();
        while let Some((_, watcher)) = waiting.first().copied().filter(|(at, _)| *at <= now) {
            waiting.pop_first();
            self.hub.inner.change(|state| state.end_wait(self.index, watcher));
        }
    }

    /// When a new watcher should start, if it repeats a recent watch of past revisions and [`Retries`] delays it;
    /// `None` if it starts immediately.
    fn waits_until(&self, state: &HubState, request: &WatchCreateRequest) -> Option<Instant> {
        let is_past = (1..=state.delivered).contains(&request.start_revision);
        if !is_past || self.waiting.borrow().len() >= WAITING_MAX {
            return None;
        }
        let now = Instant::now();
        let served_at = self.retries.borrow_mut().serve_at(now, request);

        // If other watchers wait for the same revision, or those of the same burst have just begun to catch up, a delay
        // would only make this one read the history again.
        let shares_read =
            state.by_position.contains_key(&request.start_revision) || state.is_newest_unsynced(self.index);
        (served_at > now && !shares_read).then_some(served_at)
    }

    fn handle(&self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.hub.inner.change(|state| self.create(state, request)),
            Some(RequestUnion::CancelRequest(request)) => {
                self.hub.inner.change(|state| self.cancel(state, request.watch_id));
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.hub.inner.change(|state| state.answer_progress_request(self.index));
            }
            // Ignore a request of an unknown kind; it must not end the stream.
            None => {}
        }
    }

    fn create(&self, state: &mut HubState, request: WatchCreateRequest) {
        // Deliver the published events first, which also cancels watchers that have lost their permission. Done after
        // the permission check below, that step could mark a change of permissions as handled without checking the new
        // watcher. Done after `activate`, it could stop the events for this thread, which may have no watcher yet.
        let revision = state.current_revision();

        let limits = &state.config.limits;
        let is_full = state.watchers.len() >= limits.thread_watchers
            || state.streams[self.index].watches.len() >= limits.stream_watches
            || !state.streams[self.index].memory.has_room();
        let checked = match is_full {
            true => Err(EtcdError::RequestTooManyRequests.into()),
            false => self.check(&mut state.streams[self.index], &request),
        };

        match checked {
            Err(refusal) => {
                let response = WatchResponse {
                    watch_id: NO_WATCH_ID,
                    created: true,
                    canceled: true,
                    cancel_reason: refusal.to_string(),
                    ..WatchResponse::default()
                };
                state.send_control(self.index, revision, response);
            }
            Ok((watch_id, user, watch)) => {
                let revision = state.activate();
                let response = WatchResponse { watch_id, created: true, ..WatchResponse::default() };
                state.send_control(self.index, revision, response);

                let waits_until = self.waits_until(state, &request);
                let watcher = state.add_watcher(NewWatcher {
                    stream: self.index,
                    watch_id,
                    start_revision: request.start_revision,
                    wants_fragments: request.fragment,
                    wants_progress: request.progress_notify,
                    user,
                    watch,
                    waits: waits_until.is_some(),
                });
                match self.hub.history.gap_end(request.start_revision) {
                    // The client's revision is one of a lost history, whose events would differ from this store's.
                    Some(end) => state.cancel_as_compacted(watcher, end),
                    None => self.waiting.borrow_mut().extend(waits_until.map(|at| (at, watcher))),
                }
            }
        }
    }

    /// Validates a create request: permissions first, then etcd's checks in etcd's order. Returns the watch id, the
    /// user and the watch. The id is assigned last, so that a refused request uses none.
    fn check(
        &self,
        stream: &mut super::state::StreamState,
        request: &WatchCreateRequest,
    ) -> Result<(i64, Option<Arc<str>>, Watch), CreateError> {
        // An empty key means the smallest key.
        let key: &[u8] = if request.key.is_empty() { b"\0" } else { &request.key };
        let user = (self.gate)(key, &request.range_end).map_err(CreateError::Gate)?;
        if request.start_revision < 0 {
            return Err(EtcdError::Compacted.into());
        }

        let end = match &request.range_end[..] {
            [] => WatchEnd::Single,
            [0] => WatchEnd::Unbounded,
            end if key >= end => return Err(CreateError::EmptyRange),
            end => WatchEnd::Before(Arc::from(end)),
        };

        let watch_id = if request.watch_id == 0 {
            while stream.watches.contains_key(&stream.next_id) {
                stream.next_id += 1;
            }
            stream.next_id += 1;
            stream.next_id - 1
        } else if stream.watches.contains_key(&request.watch_id) {
            return Err(CreateError::DuplicateId);
        } else {
            request.watch_id
        };

        let filters = WatchFilters {
            no_put: request.filters.contains(&(FilterType::Noput as i32)),
            no_delete: request.filters.contains(&(FilterType::Nodelete as i32)),
        };
        let watch = Watch {
            watcher: 0,
            key: Arc::from(key),
            end,
            filters,
            minimum_revision: 0,
            wants_previous: request.prev_kv,
        };
        Ok((watch_id, user, watch))
    }

    fn cancel(&self, state: &mut HubState, watch_id: i64) {
        // Deliver the events that were published before this request, so that they precede the cancellation.
        let revision = state.current_revision();
        if !state.remove_watch(self.index, watch_id) {
            return;
        }
        let response = WatchResponse { watch_id, canceled: true, ..WatchResponse::default() };
        state.send_control(self.index, revision, response);
        state.after_removal();
    }
}

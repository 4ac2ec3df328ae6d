//! The background task of a cache. It follows one watch at a time, and confirms that the keys are current. After any
//! interruption, it compares the keys with the cluster's or loads them again. It must never publish keys with a
//! revision at which the cluster had different keys.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::source::Source;
use super::state::{Backlog, CacheState, ResetReason, SharedCache};
use super::view::View;
use crate::backoff::Backoff;
use crate::error::{Error, ErrorKind, EtcdError, Result, Sent};
use crate::response::{Event, EventExt, ResponseHeader};
use crate::runtime;
use crate::watcher::versions::orders_progress;
use crate::watcher::{Watch, Watcher, history};

/// How long a watch may stay at one revision while the cluster is ahead, before the watch is replaced.
const STALL_MAX: Duration = Duration::from_secs(10);

/// The shortest and longest pause between progress requests, which are repeated because a member ignores them while the
/// watch catches up. The shortest pause is also how long the task waits for events before it starts a comparison.
const PROGRESS_PAUSE_MIN: Duration = Duration::from_millis(10);
const PROGRESS_PAUSE_MAX: Duration = Duration::from_millis(200);

/// How many progress requests are sent on a stream that has never answered one. etcd's gRPC proxy answers none, and
/// logs an error for each.
const UNANSWERED_REQUESTS_MAX: u64 = 100;

/// After a comparison, the next periodic check waits at least this many times as long as the comparison took.
const COMPARISON_PAUSE_FACTOR: u32 = 20;

/// How often the first load is attempted if its revision is compacted during the load.
const FIRST_LOADS_MAX: usize = 5;

pub struct CacheTask {
    source: Source,
    check_interval: Duration,
    pub shared: Arc<SharedCache>,
    /// The cluster that the keys come from.
    cluster_id: u64,
    /// All events up to this revision have arrived. After a comparison, the view's revision may be higher.
    watched_revision: AtomicI64,
}

/// The cache's watch, and the watcher whose gRPC stream serves only that watch.
type Stream = (Watcher, Watch);

/// What is known about progress requests on one stream.
#[derive(Default)]
struct ProgressSupport {
    is_ordered: AtomicBool,
    was_answered: AtomicBool,
    requests: AtomicU64,
}

impl ProgressSupport {
    async fn keep_requesting(&self, watcher: &Watcher) -> Infallible {
        let mut backoff = Backoff::new(PROGRESS_PAUSE_MIN, PROGRESS_PAUSE_MAX);
        loop {
            if self.is_ordered.load(Ordering::Relaxed)
                && (self.was_answered.load(Ordering::Relaxed)
                    || self.requests.fetch_add(1, Ordering::Relaxed) < UNANSWERED_REQUESTS_MAX)
            {
                watcher.request_progress();
            }
            sleep(backoff.pause()).await;
        }
    }
}

impl CacheTask {
    /// Loads the keys for the first time.
    pub async fn start(source: Source, check_interval: Duration) -> Result<(Self, Stream)> {
        let confirmed_at = Instant::now();
        let mut loads = 1;
        let (header, stream, view) = loop {
            match load(&source).await {
                Err(error) if error.is(EtcdError::Compacted) && loads < FIRST_LOADS_MAX => loads += 1,
                loaded => break loaded?,
            }
        };

        let state = CacheState {
            view: Ok(view),
            confirmed_at,
            confirmed_requests: 0,
            error: None,
            backlog: Backlog::default(),
        };
        let shared =
            SharedCache { state: watch::Sender::new(state), requests: AtomicU64::new(0), requested: Notify::new() };
        let shared = Arc::new(shared);
        let watched_revision = AtomicI64::new(header.revision);
        Ok((Self { source, check_interval, shared, cluster_id: header.cluster_id, watched_revision }, stream))
    }

    /// Runs until an error that no retry can cure.
    pub async fn run(mut self, stream: Stream) {
        let mut backoff = self.source.client.connection().backoff();
        let mut opened = Ok(stream);
        let mut reload = None;
        loop {
            let began = Instant::now();
            let Err(error) = match opened {
                Ok(stream) => self.follow(stream).await,
                Err(error) => Err(error),
            };

            if is_final(&error) {
                return self.end(error);
            }
            if error.kind() == ErrorKind::HistoryChanged || error.is(EtcdError::FutureRev) {
                reload = Some(ResetReason::HistoryChanged);
            } else if error.is(EtcdError::Compacted) {
                reload.get_or_insert(ResetReason::Compacted);
            }

            if self.shared.state.borrow().confirmed_at >= began {
                backoff.reset();
            }
            self.report(error);
            sleep(backoff.pause()).await;
            opened = match reload {
                Some(reason) => self.reload(reason).await.inspect(|_| reload = None),
                None => self.resume().await,
            };
        }
    }

    async fn reload(&mut self, reason: ResetReason) -> Result<Stream> {
        let (header, stream, view) = load(&self.source).await?;
        let reason =
            if history::continues(self.seen()?, header).is_ok() { reason } else { ResetReason::HistoryChanged };
        self.cluster_id = header.cluster_id;
        self.watched_revision = AtomicI64::new(header.revision);
        self.publish(view, |backlog| backlog.reset(reason));
        Ok(stream)
    }

    /// Continues with a new watch after an interruption. All keys are compared with the cluster's, to notice a restored
    /// cluster that has already passed the cache's revision.
    async fn resume(&self) -> Result<Stream> {
        let stream = self.source.watch(self.watched_revision.load(Ordering::Relaxed)).await?;
        self.current_revision().await?;
        let view = self.view()?;
        if !self.source.equals(&view).await? {
            return Err(Error::history_changed(format!("it has other keys at revision {}", view.revision)));
        }
        Ok(stream)
    }

    async fn follow(&self, (watcher, mut watch): Stream) -> Result<Infallible> {
        let progress = ProgressSupport::default();
        let member_id = watch.created().member_id;

        let learn_version = async {
            let is_ordered = orders_progress(self.source.client.connection(), member_id).await;
            progress.is_ordered.store(is_ordered, Ordering::Relaxed);
            pending().await
        };

        let apply_all = async {
            loop {
                let response = watch.next().await.ok_or_else(runtime::ended)??;
                if !response.is_progress() {
                    self.apply(response.events)?;
                } else if progress.is_ordered.load(Ordering::Relaxed) {
                    progress.was_answered.store(true, Ordering::Relaxed);
                    self.watched_revision.fetch_max(response.header.revision, Ordering::Relaxed);
                    self.advance(View { revision: response.header.revision, ..self.view()? });
                }
                // Yield, because many answers may be ready at once, and subscribers on this thread must get to read in
                // between.
                tokio::task::yield_now().await;
            }
        };

        tokio::select! {
            biased;
            ended = apply_all => ended,
            ended = self.keep_confirming(&watcher, &progress) => ended,
            never = learn_version => never,
        }
    }

    fn apply(&self, mut events: Vec<Event>) -> Result<()> {
        let watched = self.watched_revision.load(Ordering::Relaxed);
        events.retain(|event| event.revision() > watched);
        let Some(revision) = events.last().map(EventExt::revision) else { return Ok(()) };

        let mut view = self.view()?;
        let tree = Arc::make_mut(&mut view.tree);
        for event in events.iter().filter(|event| event.revision() > view.revision) {
            tree.set(event.key(), event.kv.as_ref().filter(|_| !event.is_delete()));
        }
        self.source.check_size(tree.size())?;

        view.revision = view.revision.max(revision);
        self.watched_revision.store(revision, Ordering::Relaxed);
        self.publish(view, |backlog| backlog.push(events));
        Ok(())
    }

    /// Confirms that the view has reached the cluster's revision: at the start, whenever a reader requests it, and
    /// periodically.
    async fn keep_confirming(&self, watcher: &Watcher, progress: &ProgressSupport) -> Result<Infallible> {
        let mut backoff = self.source.client.connection().backoff();
        loop {
            let began = Instant::now();
            let requests = self.shared.requests.load(Ordering::SeqCst);
            let comparison_time = match self.confirm(watcher, progress).await {
                Ok(Some(comparison_time)) => comparison_time,
                Ok(None) => return Err(Error::deadline("the watch does not catch up with the cluster", Sent::Never)),
                // Only the confirmation has failed; keep the watch, which may still work.
                Err(error) if error.is_transient() || error.is(EtcdError::Compacted) => {
                    self.report(error);
                    sleep(backoff.pause()).await;
                    continue;
                }
                Err(error) => return Err(error),
            };

            backoff.reset();
            self.shared.state.send_modify(|state| {
                state.confirmed_at = began;
                state.confirmed_requests = requests;
                state.error = None;
            });
            let pause = self.check_interval.max(comparison_time * COMPARISON_PAUSE_FACTOR);
            timeout(pause, self.shared.requested.notified()).await.ok();
        }
    }

    /// Waits until the view has the cluster's current revision. Returns how long the comparison took that confirmed
    /// this, or zero if the watch confirmed it. None if the watch stalls first.
    async fn confirm(&self, watcher: &Watcher, progress: &ProgressSupport) -> Result<Option<Duration>> {
        let revision = self.current_revision().await?;
        let mut states = self.shared.state.subscribe();
        let mut changes = self.shared.state.subscribe();
        let reached = states.wait_for(|state| state.view.as_ref().is_ok_and(|view| view.revision >= revision));

        let compare_or_stall = async {
            loop {
                sleep(PROGRESS_PAUSE_MIN).await;
                let view = changes.borrow_and_update().view.clone()?;
                let began = Instant::now();
                // Without progress notifications, only a comparison shows that the writes concerned other keys.
                if !progress.was_answered.load(Ordering::Relaxed) && self.source.matches(&view, revision).await? {
                    self.advance(View { revision, ..view });
                    return Ok(Some(began.elapsed()));
                }
                if timeout(STALL_MAX, changes.changed()).await.is_err() {
                    return Ok(None);
                }
            }
        };

        tokio::select! {
            biased;
            _ = reached => Ok(Some(Duration::ZERO)),
            never = progress.keep_requesting(watcher) => match never {},
            confirmed = compare_or_stall => confirmed,
        }
    }

    /// The cluster's current revision. Fails if the cluster has another id than the view's, or a lower revision.
    async fn current_revision(&self) -> Result<i64> {
        let seen = self.seen()?;
        let current = self.source.header().await?;
        history::continues(seen, current)?;
        Ok(current.revision)
    }

    fn seen(&self) -> Result<ResponseHeader> {
        Ok(ResponseHeader { cluster_id: self.cluster_id, revision: self.view()?.revision, ..ResponseHeader::default() })
    }

    fn view(&self) -> Result<View> {
        self.shared.state.borrow().view.clone()
    }

    /// Publishes a view that has a higher revision but no new events, unless the published view has reached that
    /// revision already.
    fn advance(&self, view: View) {
        if self.view().is_ok_and(|published| published.revision < view.revision) {
            self.publish(view, |_| {});
        }
    }

    fn publish(&self, view: View, record: impl FnOnce(&mut Backlog)) {
        // Swap the views, so that the old keys are freed only after the lock is released and readers can continue.
        let mut view = Ok(view);
        self.shared.state.send_modify(|state| {
            std::mem::swap(&mut state.view, &mut view);
            record(&mut state.backlog);
        });
    }

    fn report(&self, error: Error) {
        tracing::debug!(%error, "a cache is not up to date; trying again");
        self.shared.state.send_modify(|state| state.error = Some(error));
    }

    fn end(&self, error: Error) {
        self.shared.state.send_modify(|state| {
            if state.view.is_ok() {
                state.view = Err(error.clone());
                state.error = Some(error);
                state.backlog.clear();
            }
        });
    }
}

impl Drop for CacheTask {
    /// Ends the cache when the task is dropped with its runtime. Otherwise readers would get outdated keys forever.
    fn drop(&mut self) {
        self.end(runtime::ended());
    }
}

/// Reads the current keys, and starts their watch. The watch is created before the keys are read, so that a restore
/// during the read breaks the watch and is noticed.
async fn load(source: &Source) -> Result<(ResponseHeader, Stream, View)> {
    let header = source.header().await?;
    let stream = source.watch(header.revision).await?;
    Ok((header, stream, source.load(header.revision).await?))
}

fn is_final(error: &Error) -> bool {
    use EtcdError::{AuthFailed, PermissionDenied, UserEmpty};
    matches!(error.kind(), ErrorKind::TooLarge | ErrorKind::Etcd(AuthFailed | PermissionDenied | UserEmpty))
}

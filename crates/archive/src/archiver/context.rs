//! What all tasks of an archiver share: settings, status, the member, and the object store with request timeouts.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, poll_fn, select};
use futures_util::task::AtomicWaker;
use kvorum_api::{LogIndex, Term};
use kvorum_base::clock::MemberTime;
use kvorum_store::BackendError;
use parking_lot::Mutex;

use crate::cipher::Cipher;
use crate::headers::Witness;
use crate::member::{Event, Member};
use crate::names::Listing;
use crate::objects::{Creation, FailureKind, KnownObject, ListRequest, Objects, Page, StoreError, transfer_time};
use crate::origin::OriginMark;
use crate::point::{Gap, Point, from_microseconds, to_microseconds};
use crate::probe::probe;
use crate::source::{Position, View};
use crate::tail::Tail;

/// A short sleep between two pieces of work, which lets the archiver's other tasks run on the same thread.
pub(super) const PAUSE: Duration = Duration::from_millis(1);

/// How long a follower keeps applied entries in memory (its tail), to archive them if it becomes the leader. The time
/// covers an election, plus the entries that the previous leader had not yet archived.
const FOLLOWER_KEEPS: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct Config {
    pub cluster_id: u64,
    pub origin: Option<OriginMark>,
    /// How long points stay restorable. `None` keeps every point forever.
    pub retention: Option<Duration>,
    /// The pause between two segments while the cluster changes.
    pub interval: Duration,
    /// After this long without a change, the leader writes a segment without changes. That segment distinguishes an
    /// idle cluster from an archive that ends early.
    pub idle_interval: Duration,
    pub copy_interval: Duration,
    /// A full copy is written before `copy_interval` ends if the changes since the last copy exceed both this value and
    /// the size of that copy.
    pub copy_after_bytes: u64,
    /// How often the leader records hashes of keys, leases and users, if entries were archived meanwhile. Hashes are
    /// also recorded with each full copy.
    pub hash_interval: Duration,
    /// How often the leader merges and prunes.
    pub upkeep_interval: Duration,
    /// How often a follower checks that its changes reach the archive, and how often the leader checks that no other
    /// writer is ahead of it.
    pub look_interval: Duration,
    /// Before it writes, the leader reads back its last segment, unless it has made that check within this interval.
    /// The check detects that the location leads to a different object store, as after a mount.
    pub check_interval: Duration,
    /// The timeout of a request to the object store, or of one page of a listing. Time for the transferred bytes is
    /// added.
    pub store_timeout: Duration,
    /// The size limit of a segment or of a part of a full copy, before compression. One record may exceed the limit.
    pub object_bytes: usize,
    /// The number of segments that are merged into one object.
    pub merged_segments: usize,
}

impl Config {
    pub fn new(cluster_id: u64) -> Self {
        Self {
            cluster_id,
            origin: None,
            retention: None,
            interval: Duration::from_secs(1),
            idle_interval: Duration::from_secs(300),
            copy_interval: Duration::from_secs(24 * 3_600),
            copy_after_bytes: 256 << 20,
            hash_interval: Duration::from_secs(3_600),
            upkeep_interval: Duration::from_secs(300),
            look_interval: Duration::from_secs(30),
            check_interval: Duration::from_secs(30),
            store_timeout: Duration::from_secs(60),
            object_bytes: 4 << 20,
            merged_segments: 300,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub is_leading: bool,
    /// The number of the timeline that this member is writing, if any.
    pub timeline: Option<u32>,
    /// The oldest point of that timeline that can be restored.
    pub first: Option<Point>,
    /// The end of the archive, as of this member's last write or check.
    pub archived: Option<Point>,
    /// The age of the oldest change that is not archived. On a follower, the lag is zero until a periodic check fails
    /// to find a change in the archive.
    pub lag: Duration,
    /// The time of the newest usable full copy. If this is `None` on the leader, its timeline cannot be restored yet.
    pub last_copy: Option<SystemTime>,
    pub failure: Option<String>,
    /// The period that the archive lacks just before the timeline that this member writes, if there is such a gap.
    pub gap: Option<Gap>,
    pub tail_bytes: u64,
    pub written_objects: u64,
    pub written_bytes: u64,
    pub requests: u64,
    pub failed_requests: u64,
}

/// Why a writer gave up its current work. After a `Stop`, the segment writer attaches to the archive again.
#[derive(Debug)]
pub(super) enum Stop {
    /// Another writer was faster, the member may not lead, or the timeline cannot be continued.
    Outdated,
    Failed(String),
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Failed(error.text)
    }
}

impl From<BackendError> for Stop {
    fn from(error: BackendError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// The archiver's tasks. Each task has its own failure slot, so that one task's success cannot hide another's failure.
#[derive(Clone, Copy)]
pub(super) enum Task {
    Segments,
    Copies,
    Inspection,
    Prune,
    Merge,
    Look,
}

pub(super) struct Context {
    pub(super) config: Config,
    pub(super) tail: Arc<Tail>,
    pub(super) member: Arc<dyn Member>,
    pub(super) cipher: Option<Arc<dyn Cipher>>,
    /// See [`super::Archiver::refresh_status`].
    pub(super) is_look_wanted: AtomicBool,
    is_probed: AtomicBool,
    objects: Arc<dyn Objects>,
    /// The size of the largest object that was listed or written. A read does not know its object's size in advance, so
    /// its timeout allows for this many bytes.
    largest_bytes: AtomicU64,
    observed: Mutex<Observed>,
    is_wake_requested: AtomicBool,
    waker: AtomicWaker,
}

#[derive(Default)]
struct Observed {
    status: Status,
    failures: [Option<String>; 6],
    /// For each timeline, the sequence number of the last segment that this member has written or listed.
    sequences: BTreeMap<u32, u64>,
    /// Set when a follower's check does not find an applied change in the archive, until a check or a write succeeds.
    /// The change was applied at or before this time.
    missed_since: Option<SystemTime>,
}

impl Context {
    pub(super) fn new(
        config: Config,
        tail: Arc<Tail>,
        member: Arc<dyn Member>,
        objects: Arc<dyn Objects>,
        cipher: Option<Arc<dyn Cipher>>,
    ) -> Self {
        Self {
            config,
            tail,
            member,
            cipher,
            is_look_wanted: AtomicBool::new(false),
            is_probed: AtomicBool::new(false),
            objects,
            largest_bytes: AtomicU64::new(0),
            observed: Mutex::default(),
            is_wake_requested: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        }
    }

    pub(super) fn status(&self) -> Status {
        let tail = self.tail.summary();
        let is_leading = self.member.leading_term().is_some();
        let now = self.member.now();
        let observed = self.observed.lock();
        let since = observed.missed_since.into_iter().chain(tail.unarchived_since.filter(|_| is_leading)).min();
        Status {
            is_leading,
            lag: since.and_then(|since| now.duration_since(since).ok()).unwrap_or_default(),
            failure: observed.failures.iter().flatten().next().cloned(),
            tail_bytes: tail.bytes as u64,
            ..observed.status.clone()
        }
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Status)) {
        change(&mut self.observed.lock().status);
    }

    pub(super) fn record_archived(&self, end: Point) {
        self.tail.mark_archived(end.index);
        let mut observed = self.observed.lock();
        observed.status.archived = Some(end);
        observed.missed_since = None;
    }

    pub(super) fn record_missed(&self, since: SystemTime) {
        self.observed.lock().missed_since.get_or_insert(since);
    }

    /// Records or clears the failure of a task. Reports each new reason, and a recovery once no task fails.
    pub(super) fn set_failure(&self, task: Task, failure: Option<String>) {
        let mut observed = self.observed.lock();
        let before = std::mem::replace(&mut observed.failures[task as usize], failure.clone());
        let is_sound = observed.failures.iter().all(Option::is_none);
        drop(observed);
        match failure {
            _ if failure == before => {}
            Some(reason) => self.member.report(Event::Failed { reason }),
            None if is_sound => self.member.report(Event::Recovered),
            None => {}
        }
    }

    pub(super) fn end_role(&self) {
        let mut observed = self.observed.lock();
        observed.status.timeline = None;
        observed.status.first = None;
        observed.status.last_copy = None;
        observed.status.gap = None;
        observed.failures = Default::default();
    }

    /// Frees old entries of the tail, the in-memory buffer of applied changes. A leader keeps the entries from the end
    /// of the archive on. A follower keeps the entries that are younger than `FOLLOWER_KEEPS`, and frees nothing after
    /// its check has found that the archive lacks a change.
    pub(super) fn trim_tail(&self, is_leading: bool) {
        let observed = self.observed.lock();
        let archived = observed.status.archived;
        let is_missed = observed.missed_since.is_some();
        drop(observed);
        if is_leading {
            self.tail.trim(|applied| archived.is_none_or(|end| applied.position.index >= end.index));
        } else if !is_missed {
            let now = self.member.now();
            self.tail.mark_archived(LogIndex::MAX);
            self.tail.trim(|applied| now.duration_since(applied.time).is_ok_and(|age| age < FOLLOWER_KEEPS));
        }
    }

    /// The wall clock's time, truncated to the microseconds that the format stores.
    pub(super) fn now(&self) -> SystemTime {
        from_microseconds(to_microseconds(self.member.now()))
    }

    pub(super) fn has_passed(&self, duration: Duration, since: MemberTime) -> bool {
        self.member.uptime() - since >= duration
    }

    /// Wakes the segment writer from its current or next [`Self::rest`].
    pub(super) fn wake_writer(&self) {
        self.is_wake_requested.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    /// Sleeps for the interval between two segments, or until `wake_writer` is called.
    pub(super) async fn rest(&self) {
        let woken = poll_fn(|task| {
            self.waker.register(task.waker());
            if self.is_wake_requested.swap(false, Ordering::SeqCst) { Poll::Ready(()) } else { Poll::Pending }
        });
        select(pin!(woken), self.member.sleep(self.config.interval)).await;
    }

    /// Makes a linearizable read, waits until the member has applied the read index, and returns that index.
    pub(super) async fn confirm(&self) -> Result<LogIndex, Stop> {
        let index = self.member.read_index().await.ok_or(Stop::Outdated)?;
        while self.tail.summary().last_index < index {
            self.member.sleep(PAUSE * 10).await;
        }
        Ok(index)
    }

    /// Waits until the backend has committed `index`, and returns a view of the backend at that index or a later index.
    pub(super) async fn view(&self, index: LogIndex) -> Result<View, BackendError> {
        while Position::read(self.member.backend())?.index < index {
            self.member.request_commit();
            self.member.sleep(PAUSE * 10).await;
        }
        View::read(&*self.member)
    }

    /// The term and fingerprint of an applied entry.
    pub(super) fn entry(&self, index: LogIndex) -> Option<(Term, u32)> {
        let applied = self.tail.slice(index).into_iter().next();
        applied.map(|applied| (applied.position.term, applied.fingerprint)).or_else(|| self.member.logged(index))
    }

    /// Finds the last entry with data at or before the applied `index`. Its fingerprint identifies this member's
    /// history up to `index`.
    pub(super) fn witness(&self, index: LogIndex) -> Witness {
        for index in (1..=index.0).rev().map(LogIndex) {
            match self.entry(index) {
                Some((_, 0)) => {}
                found => return Witness { entry: found.map(|(_, fingerprint)| (index, fingerprint)) },
            }
        }
        Witness { entry: Some((LogIndex::default(), 0)) }
    }

    /// Checks, once, that the object store refuses to overwrite objects. The check must succeed before any object of a
    /// timeline is written.
    pub(super) async fn probe(&self) -> Result<(), StoreError> {
        if !self.is_probed.load(Ordering::Relaxed) {
            probe(self).await?;
            self.is_probed.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Lists the last segments of a timeline. The listing starts at the last segment that this member has seen, so one
    /// short request usually suffices.
    pub(super) async fn list_end(&self, timeline: u32) -> Result<Listing, StoreError> {
        let known = self.observed.lock().sequences.get(&timeline).copied();
        let listing = Listing::of_end(self, timeline, known).await?;
        listing.last_sequence().inspect(|sequence| self.record_sequence(timeline, *sequence));
        Ok(listing)
    }

    pub(super) fn record_sequence(&self, timeline: u32, sequence: u64) {
        self.observed.lock().sequences.insert(timeline, sequence);
    }

    async fn request<T>(&self, bytes: u64, request: BoxFuture<'_, Result<T, StoreError>>) -> Result<T, StoreError> {
        self.update(|status| status.requests += 1);
        // Round to whole seconds, so that a repeated timeout has the same error text and is reported only once.
        let timeout = self.config.store_timeout + Duration::from_secs(transfer_time(bytes).as_secs());
        let result = match select(request, self.member.sleep(timeout)).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => {
                let text = format!("the store did not answer within {timeout:?}");
                Err(StoreError { kind: FailureKind::Unreachable, text })
            }
        };
        result.inspect_err(|_| self.update(|status| status.failed_requests += 1))
    }

    /// Sends a request that may create an object of this size, and counts the object if it does.
    async fn request_creation<T: Copy + Into<Option<Creation>>>(
        &self,
        bytes: u64,
        request: BoxFuture<'_, Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.largest_bytes.fetch_max(bytes, Ordering::Relaxed);
        let creation = self.request(bytes, request).await?;
        if creation.into() == Some(Creation::Created) {
            self.update(|status| {
                status.written_objects += 1;
                status.written_bytes += bytes;
            });
        }
        Ok(creation)
    }
}

impl Objects for Context {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<Creation, StoreError>> {
        Box::pin(self.request_creation(content.len() as u64, self.objects.create(name, content)))
    }

    fn create_after<'a>(
        &'a self,
        previous: &'a KnownObject,
        name: &'a str,
        content: Bytes,
    ) -> BoxFuture<'a, Result<Option<Creation>, StoreError>> {
        Box::pin(self.request_creation(content.len() as u64, self.objects.create_after(previous, name, content)))
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(self.request(self.largest_bytes.load(Ordering::Relaxed), self.objects.read(name)))
    }

    fn list<'a>(&'a self, request: ListRequest<'a>) -> BoxFuture<'a, Result<Page, StoreError>> {
        Box::pin(async move {
            let page = self.request(0, self.objects.list(request)).await?;
            let largest = page.objects.iter().map(|object| object.size_bytes).max();
            self.largest_bytes.fetch_max(largest.unwrap_or(0), Ordering::Relaxed);
            Ok(page)
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(self.request(0, self.objects.remove(name)))
    }
}

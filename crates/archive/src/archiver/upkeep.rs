//! The leader's background work on its timeline: detecting other writers, checking and writing full copies, merging,
//! and pruning. Each job is a separate task, so that a slow job delays neither the other jobs nor the segments.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join5;
use kvorum_api::LogIndex;
use kvorum_base::clock::MemberTime;
use parking_lot::Mutex;

use super::context::{Context, Stop, Task};
use super::copy::{recipients, record_hashes, write_copy};
use super::session::Session;
use crate::catalog::Copies;
use crate::fault::ObjectError;
use crate::headers::{Link, Manifest};
use crate::member::Event;
use crate::merge::Merger;
use crate::names::Listing;
use crate::prune::prune;
use crate::source::View;

/// Runs the leader's background tasks on a timeline. For a new timeline, `first` holds the backend view for the first
/// full copy, and the segment after which a restore of that copy replays.
pub(super) async fn run(context: &Context, session: &Session, first: Option<(View, Link)>) -> Infallible {
    let upkeep = Upkeep { context, session, findings: &Mutex::default() };
    let copying = upkeep.keep_copying(first);
    join5(copying, upkeep.keep_looking(), upkeep.keep_inspecting(), upkeep.keep_merging(), upkeep.keep_pruning())
        .await
        .0
}

#[derive(Clone, Copy)]
struct Upkeep<'a> {
    context: &'a Context,
    session: &'a Session,
    findings: &'a Mutex<Findings>,
}

#[derive(Default)]
struct Findings {
    /// The newest full copy. `None` if there is no copy, or if a part or a segment that its restore needs is lost.
    newest: Option<Manifest>,
    /// How often `newest` was set. While this is 0, the copies have not been inspected and `newest` means nothing.
    updates: u64,
    /// A recent segment may be missing, so the copies must be inspected at once.
    has_hole: bool,
}

/// When the member's state was last hashed, and the index that the archive had reached by then.
type Hashed = (MemberTime, LogIndex);

impl Upkeep<'_> {
    async fn keep_looking(self) -> Infallible {
        let mut looked = None;
        loop {
            let sequence = self.link().await.sequence;
            // An idle leader writes nothing, so only this check can show that the object store was replaced.
            let is_idle = looked == Some(sequence);
            let result =
                if is_idle { self.session.check(self.context).await } else { self.look(looked, sequence).await };
            looked = if result.is_ok() { Some(sequence) } else { looked };
            self.rest(Task::Look, result, self.context.config.look_interval).await;
        }
    }

    async fn keep_inspecting(self) -> Infallible {
        let context = self.context;
        let mut inspected_at = None;
        loop {
            let is_due = inspected_at.is_none_or(|time| context.has_passed(context.config.upkeep_interval, time));
            let has_hole = std::mem::take(&mut self.findings.lock().has_hole);
            let mut result = Ok(());
            if is_due || has_hole {
                result = self.inspect(self.link().await).await;
                inspected_at = result.is_ok().then(|| context.member.uptime());
            }
            self.rest(Task::Inspection, result, context.config.interval).await;
        }
    }

    async fn keep_copying(self, first: Option<(View, Link)>) -> Infallible {
        let mut hashed = (self.context.member.uptime(), LogIndex(0));
        let mut result = match first {
            Some((view, anchor)) => self.copy(anchor, view, &mut hashed).await,
            None => Ok(()),
        };
        loop {
            self.rest(Task::Copies, result, self.context.config.interval).await;
            result = self.copy_or_hash(self.link().await, &mut hashed).await;
        }
    }

    async fn keep_merging(self) -> Infallible {
        let context = self.context;
        let mut merger = Merger::new(&self.session.identity, context.config.merged_segments);
        self.link().await;
        loop {
            let mut result = merger.merge(context).await.map_err(Stop::from);
            let anchor = self.findings.lock().newest.as_ref().map(|copy| copy.anchor.sequence);
            if let Some(unmergeable) =
                merger.unmergeable.take_if(|unmergeable| anchor.is_some_and(|it| unmergeable.sequence > it))
            {
                result = Err(self.record_loss(&unmergeable.error));
            }
            self.rest(Task::Merge, result, context.config.upkeep_interval).await;
        }
    }

    /// Prunes periodically. Unlike the other tasks, pruning does not wait for the session's first segment: a full
    /// object store refuses that segment until pruning frees space.
    async fn keep_pruning(self) -> Infallible {
        let config = &self.context.config;
        let retention = config.retention.unwrap_or(Duration::MAX);
        let pause = config.upkeep_interval.min(retention.max(self.failure_pause()));
        loop {
            let result = self.prune(retention).await;
            self.rest(Task::Prune, result, pause).await;
        }
    }

    /// Lists the segments after `looked`, where the previous check ended. Ends the session if another writer is ahead.
    /// If a segment up to `sequence` is missing, asks for a check that the newest full copy can still be restored.
    ///
    /// Merging and pruning free the names of old segments, so a writer that was paused can create an old segment again
    /// without a collision. Readers ignore that segment, and only a listing tells the writer that it was overtaken.
    async fn look(self, looked: Option<u64>, sequence: u64) -> Result<(), Stop> {
        let Self { context, session, findings } = self;
        let from = looked.unwrap_or(sequence);
        let mut listing = Listing::new(session.timeline());
        listing.add_singles(context, from..u64::MAX).await?;

        // Allow one segment beyond the last stored segment: this session may be writing that segment at the moment.
        let own = session.exchange.lock().head.as_ref().map(|(sequence, _)| sequence + 1);
        if listing.last_sequence() > own {
            return Err(session.end(context));
        }

        if listing.first_hole(from, sequence).is_some() {
            findings.lock().has_hole = true;
        }
        Ok(())
    }

    /// Finds the newest full copy, and checks that all objects that a restore from the copy needs are listed.
    async fn inspect(self, link: Link) -> Result<(), Stop> {
        let updates = self.findings.lock().updates;
        let copies = self.own_copies().await?;
        let newest = copies.manifests.last();
        let lost = newest.and_then(|copy| copies.first_missing(copy, link.sequence));
        if newest.is_none() || lost.is_some() {
            self.session.check(self.context).await?;
        }

        // Another task has set `newest` during the inspection, so the inspection's result is out of date.
        if self.findings.lock().updates != updates {
            return Ok(());
        }
        self.set_newest(newest.cloned());
        lost.map_or(Ok(()), |error| Err(self.record_loss(&error)))
    }

    async fn copy_or_hash(self, link: Link, hashed: &mut Hashed) -> Result<(), Stop> {
        let context = self.context;
        if self.is_copy_due(&link) {
            let view = context.view(link.end.index).await?;
            self.copy(link, view, hashed).await?;
        } else if link.end.index > hashed.1 && context.has_passed(context.config.hash_interval, hashed.0) {
            *hashed = (context.member.uptime(), record_hashes(context, self.session, link.end.index).await?.end.index);
        }
        Ok(())
    }

    /// Whether the leader should write a full copy: none is usable, the newest is too old, too much has changed since,
    /// or the encryption keys have changed.
    ///
    /// The age is the larger of two measures. The wall clock includes periods in which no leader wrote, and the steady
    /// time (the timeline's own monotonic clock) keeps advancing when the wall clock is set back.
    fn is_copy_due(self, link: &Link) -> bool {
        let config = &self.context.config;
        let steady_time = self.session.exchange.lock().steady_time;
        let findings = self.findings.lock();
        let Some(copy) = &findings.newest else { return findings.updates > 0 };
        let changed_bytes = link.total_bytes.saturating_sub(copy.anchor.total_bytes);
        let age = link.end.time.duration_since(copy.first.time).unwrap_or_default();
        age.max(steady_time.since(copy.steady_time())) >= config.copy_interval
            || changed_bytes > copy.body_bytes.max(config.copy_after_bytes)
            || copy.recipients != recipients(self.context)
    }

    async fn copy(self, anchor: Link, view: View, hashed: &mut Hashed) -> Result<(), Stop> {
        let previous = self.findings.lock().newest.as_ref().map(|copy| copy.copy.clone());
        let manifest = write_copy(self.context, self.session, previous, anchor, view).await?;
        *hashed = (self.context.member.uptime(), manifest.first.index);
        self.set_newest(Some(manifest));
        Ok(())
    }

    fn record_loss(self, error: &ObjectError) -> Stop {
        self.set_newest(None);
        Stop::Failed(format!("{error}; a new full copy follows"))
    }

    fn set_newest(self, newest: Option<Manifest>) {
        let point = newest.as_ref().map(|copy| copy.first);
        self.context.update(|status| {
            status.last_copy = point.map(|point| point.time);
            status.first = status.first.or(point);
        });
        let mut findings = self.findings.lock();
        findings.newest = newest;
        findings.updates += 1;
    }

    async fn own_copies(self) -> Result<Copies, Stop> {
        let mut copies = Copies::read(self.context, Listing::of(self.context, self.session.timeline()).await?).await?;
        copies.manifests.retain(|copy| copy.timeline == self.session.identity);
        Ok(copies)
    }

    async fn prune(self, retention: Duration) -> Result<(), Stop> {
        let Self { context, session, .. } = self;
        let copies = self.own_copies().await?;
        let now = session.steady_time(context);
        let pruned = prune(context, &copies, |copy| now.since(copy.steady_time()) > retention, false).await?;
        session.exchange.lock().first_index = pruned.first.map(|first| first.index).unwrap_or_default();
        context.update(|status| status.first = pruned.first.or(status.first));
        if pruned.objects > 0 {
            context.member.report(Event::Pruned { objects: pruned.objects, bytes: pruned.bytes });
        }
        Ok(())
    }

    /// Returns the session's last segment that ends with a whole entry. Waits if the session has not written one yet.
    async fn link(self) -> Link {
        loop {
            if let Some(link) = self.session.exchange.lock().link.clone() {
                return link;
            }
            self.context.member.sleep(self.context.config.interval / 10).await;
        }
    }

    async fn rest(self, task: Task, result: Result<(), Stop>, pause: Duration) {
        let failure = match result {
            Err(Stop::Failed(reason)) => Some(reason),
            Ok(()) | Err(Stop::Outdated) => None,
        };
        let pause = if failure.is_some() { self.failure_pause() } else { pause };
        self.context.set_failure(task, failure);
        self.context.member.sleep(pause).await;
    }

    fn failure_pause(self) -> Duration {
        self.context.config.interval * 10
    }
}

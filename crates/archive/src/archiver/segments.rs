//! Extends the chain of a timeline: from the tail, or from the backend if the tail lacks the next entry.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::SystemTime;

use kvorum_api::{LogIndex, Term};
use kvorum_store::{Operation, Revision};

use super::context::{Context, PAUSE, Stop, Task};
use super::session::Session;
use crate::frame;
use crate::headers::{Identity, Link, Segment, Witness};
use crate::member::Event;
use crate::names::{self, Listing};
use crate::point::{Point, from_microseconds, to_microseconds};
use crate::records::{End, put_end, put_operation};
use crate::source;

pub(super) struct SegmentWriter<'a> {
    context: &'a Context,
    session: Arc<Session>,
    /// The header of the next segment, as of the last complete entry in `body`.
    next: Segment,
    body: Vec<u8>,
    /// Includes the entry that is being added.
    witness: Witness,
    /// From this index on, the chain has every entry.
    exact_index: LogIndex,
    written_at: SystemTime,
    /// When it was last seen that no other writer is ahead.
    looked_at: Option<SystemTime>,
    /// The last segment at that time.
    looked_sequence: u64,
}

impl<'a> SegmentWriter<'a> {
    /// Writes the first segment of a timeline, which is empty.
    pub(super) async fn begin(
        context: &'a Context,
        term: Term,
        timeline: Identity,
        witness: Witness,
    ) -> Result<Self, Stop> {
        let end = timeline.began;
        let previous = String::new();
        let resumes = false;
        let is_sealed = false;
        let hashes = None;
        let first =
            Segment { timeline, sequence: 0, previous, resumes, is_sealed, end, witness, total_bytes: 0, hashes };
        let mut writer = Self::new(context, term, first);
        writer.write(true).await?;
        Ok(writer)
    }

    pub(super) fn after(context: &'a Context, term: Term, head: &Segment, previous: String) -> Self {
        Self::new(context, term, Segment { sequence: head.sequence + 1, previous, resumes: false, ..head.clone() })
    }

    fn new(context: &'a Context, term: Term, next: Segment) -> Self {
        let session = Arc::new(Session { identity: next.timeline.clone(), term, exchange: Default::default() });
        let witness = next.witness;
        let exact_index = next.end.index;
        let written_at = context.now();
        let body = Vec::new();
        let looked_at = None;
        let looked_sequence = next.sequence;
        Self { context, session, next, body, witness, exact_index, written_at, looked_at, looked_sequence }
    }

    pub(super) fn session(&self) -> Arc<Session> {
        Arc::clone(&self.session)
    }

    pub(super) async fn run(&mut self) -> Result<Infallible, Stop> {
        let context = self.context;
        loop {
            let is_asked = {
                let exchange = self.session.exchange.lock();
                // The first segment of a session makes an earlier writer stop.
                exchange.link.is_none() || exchange.hashes.is_some() || exchange.wanted_index > self.next.end.index
            };
            if is_asked || context.tail.summary().last_change.index > self.next.end.index {
                self.add_applied().await?;
                self.write(true).await?;
            } else if context.has_passed(context.config.idle_interval, self.written_at) {
                let time = context.now();
                context.confirm().await?;
                self.add_applied().await?;
                self.end_entry(Point { time, ..self.next.end }, false, false).await?;
                self.write(true).await?;
            }
            context.rest().await;
        }
    }

    /// Adds all entries that the member has applied so far.
    async fn add_applied(&mut self) -> Result<(), Stop> {
        let last_index = self.context.tail.summary().last_index;
        while self.next.end.index < last_index || !self.next.end.is_exact {
            let slice = self.context.tail.slice(self.next.end.index + 1);
            if !self.next.end.is_exact || slice.first().is_none_or(|applied| applied.changes.is_none()) {
                self.catch_up(last_index).await?;
                continue;
            }
            for applied in slice {
                let Some(changes) = &applied.changes else { break };
                for operation in changes.operations() {
                    self.add(&operation).await?;
                }
                let index = applied.position.index;
                let term = applied.position.term;
                if applied.fingerprint != 0 {
                    self.witness.entry = Some((index, applied.fingerprint));
                }
                let time = from_microseconds(to_microseconds(applied.time));
                let point = Point { index, term, revision: applied.revision, time, ..self.next.end };
                // The member may have applied an entry of another term long after it was committed.
                self.end_entry(point, term != self.session.term, false).await?;
            }
        }
        Ok(())
    }

    /// Adds each stored revision as an entry, and with the last one all small buckets.
    async fn catch_up(&mut self, index: LogIndex) -> Result<(), Stop> {
        let context = self.context;
        let view = context.view(index).await?;
        let before = self.next.end;
        let inexact = Point { time: context.now(), is_exact: false, ..before };
        let mut from = Some(Revision::after(before.revision));
        let mut main = before.revision;
        while let Some(first) = from.filter(|first| first.main <= view.revision) {
            let mut records = Vec::new();
            let keep = |revision, tombstone, value: &[u8]| records.push((revision, tombstone, value.into()));
            let until = Revision::after(view.revision);
            let scanned = source::scan(context.member.backend(), first, until, context.config.object_bytes, keep)?;
            if scanned.compacted >= first.main {
                return Err(self.stop_at_gap().await);
            }
            for (revision, tombstone, value) in records {
                if revision.main > main + 1 {
                    return Err(Stop::Failed(format!("the database lacks revision {}", main + 1)));
                }
                if revision.main > main && main > before.revision {
                    self.end_entry(Point { revision: main, ..inexact }, true, false).await?;
                }
                main = revision.main;
                self.add(&Operation::AppendRevision { revision, tombstone, value }).await?;
            }
            from = scanned.next;
            context.member.sleep(PAUSE).await;
        }
        for record in &view.records {
            self.add(record).await?;
        }
        self.witness = context.witness(view.index);
        self.exact_index = view.index;
        let end = Point { index: view.index, term: view.term, revision: view.revision, is_exact: true, ..inexact };
        self.end_entry(end, true, true).await?;
        context.member.report(Event::CaughtUp { from_revision: before.revision, to_revision: view.revision });
        Ok(())
    }

    /// Saves the complete entries. The next session finds that the timeline cannot be continued, and names the gap.
    async fn stop_at_gap(&mut self) -> Stop {
        if self.body.is_empty() { Stop::Outdated } else { self.write(false).await.err().unwrap_or(Stop::Outdated) }
    }

    async fn add(&mut self, operation: &Operation) -> Result<(), Stop> {
        put_operation(operation, &mut self.body);
        if self.body.len() >= self.context.config.object_bytes {
            self.write(false).await?;
        }
        Ok(())
    }

    async fn end_entry(&mut self, point: Point, is_late: bool, replaces_buckets: bool) -> Result<(), Stop> {
        let point = Point { time: point.time.max(self.next.end.time), ..point };
        put_end(&End { point, is_late, replaces_buckets }, &mut self.body);
        self.next.end = point;
        self.next.witness = self.witness;
        // Most segments end with a whole entry, so that a full copy finds an anchor.
        if self.next.resumes || self.body.len() >= self.context.config.object_bytes / 4 * 3 {
            self.write(true).await?;
        }
        Ok(())
    }

    /// Stores the body as the next segment. `is_whole`: it ends with a complete entry.
    async fn write(&mut self, is_whole: bool) -> Result<(), Stop> {
        let context = self.context;
        let next = &mut self.next;
        let (is_first, is_due) = {
            let exchange = self.session.exchange.lock();
            let is_reached = |index| is_whole && index <= next.end.index;
            let hashes = exchange.hashes.as_ref().filter(|hashes| is_reached(hashes.index));
            next.hashes = hashes.filter(|hashes| hashes.index >= self.exact_index).cloned();
            (exchange.link.is_none(), hashes.is_some())
        };
        if !self.body.is_empty() || is_first || next.hashes.is_some() {
            next.is_sealed = context.cipher.is_some();
            next.total_bytes = next.total_bytes.saturating_add(self.body.len() as u64);
            let packed =
                frame::pack(&std::mem::take(&mut self.body), context.cipher.as_deref()).map_err(Stop::Failed)?;
            let (content, hash) = frame::encode(next, &packed);
            if !context.store(Task::Segments, &names::segment(next.end.timeline, next.sequence), &content).await {
                return Err(Stop::Outdated);
            }
            self.check_not_overtaken().await?;
            let next = &mut self.next;
            if is_whole {
                let sequence = next.sequence;
                let end = next.end;
                let total_bytes = next.total_bytes;
                self.session.exchange.lock().link = Some(Link { sequence, hash: hash.clone(), end, total_bytes });
            }
            next.sequence += 1;
            next.previous = hash;
            next.resumes = !is_whole;
            self.written_at = context.now();
            context.note_archived(next.end);
        }
        if is_due {
            self.session.exchange.lock().hashes = None;
        }
        Ok(())
    }

    /// Merging and pruning free the names of old segments, so a writer that was paused can create one of them again.
    /// Readers ignore it; the writer must notice that it writes in vain.
    async fn check_not_overtaken(&mut self) -> Result<(), Stop> {
        let context = self.context;
        if self.looked_at.is_some_and(|time| !context.has_passed(context.config.look_interval, time)) {
            return Ok(());
        }
        let now = context.now();
        let listing = loop {
            let listed = Listing::of(context, self.next.end.timeline).await;
            context.set_failure(Task::Segments, listed.as_ref().err().map(ToString::to_string));
            match listed {
                Ok(listing) => break listing,
                Err(_) => context.member.sleep(context.config.interval).await,
            }
        };
        if listing.last_sequence() != Some(self.next.sequence) || listing.merged_of(self.next.sequence).is_some() {
            return Err(Stop::Outdated);
        }
        // A folder that was not mounted for a moment has taken some segments with it.
        if listing.first_hole(self.looked_sequence.saturating_sub(1), self.next.sequence).is_some() {
            self.session.exchange.lock().has_hole = true;
        }
        self.looked_at = Some(now);
        self.looked_sequence = self.next.sequence;
        Ok(())
    }
}

//! Appends segments to a timeline. The changes come from the in-memory tail, or from the backend (a catch-up) if the
//! tail lacks the next entry.

use std::convert::Infallible;
use std::sync::Arc;

use kvorum_api::{LogIndex, Term};
use kvorum_base::clock::MemberTime;
use kvorum_store::Operation;

use super::checked_scan::{CheckedScan, Piece};
use super::context::{Context, PAUSE, Stop, Task};
use super::dating::Timestamper;
use super::session::Session;
use crate::clock::{Readings, SteadyTime};
use crate::frame;
use crate::headers::{Identity, Link, Segment, Witness};
use crate::member::Event;
use crate::names;
use crate::point::{Point, from_microseconds, to_microseconds};
use crate::records::{End, put_end, put_operation};

pub(super) struct SegmentWriter<'a> {
    context: &'a Context,
    session: Arc<Session>,
    /// The header of the next segment, as of the last complete entry in `body`.
    next: Segment,
    body: Vec<u8>,
    /// The number of entries that end in `body`.
    entries: usize,
    timestamper: Timestamper,
    /// The index and fingerprint of the last log entry with data, including the entry that is being added. The value is
    /// copied to `next` when that entry is complete.
    witness: Witness,
    /// From this index on, the timeline has each log entry individually. A catch-up (archiving revisions from the
    /// backend) skips indexes, and so raises this value.
    exact_index: LogIndex,
    written_at: MemberTime,
}

impl<'a> SegmentWriter<'a> {
    /// Writes the first segment of a timeline, which is empty.
    pub(super) async fn begin(
        context: &'a Context,
        term: Term,
        timeline: Identity,
        witness: Witness,
    ) -> Result<Self, Stop> {
        let first = Segment {
            end: timeline.began,
            timeline,
            history: None,
            sequence: 0,
            previous: String::new(),
            resumes: false,
            is_sealed: false,
            witness,
            total_bytes: 0,
            hashes: None,
            steady_time: None,
            jumps: Vec::new(),
            readings: Readings::default(),
        };

        let mut writer = Self::new(context, term, first);
        writer.write(true).await?;
        context.set_failure(Task::Segments, None);
        Ok(writer)
    }

    /// Returns a writer that continues a timeline after its last segment, `head`, whose hash is `previous`. `is_single`
    /// is true if `head` is an object of its own, and false if it is inside a merged object.
    pub(super) fn after(context: &'a Context, term: Term, head: &Segment, previous: String, is_single: bool) -> Self {
        let stored = is_single.then(|| (head.sequence, previous.clone()));
        let sequence = head.sequence + 1;
        let next = Segment { sequence, previous, resumes: false, readings: Readings::default(), ..head.clone() };
        let writer = Self::new(context, term, next);
        writer.session.exchange.lock().head = stored;
        writer
    }

    fn new(context: &'a Context, term: Term, next: Segment) -> Self {
        let steady_time = next.steady_time.unwrap_or_else(|| SteadyTime::of(&next.end));
        Self {
            context,
            session: Arc::new(Session::new(context, next.timeline.clone(), term, steady_time)),
            body: Vec::new(),
            entries: 0,
            timestamper: Timestamper::new(context),
            witness: next.witness,
            exact_index: next.end.index,
            written_at: context.member.uptime(),
            next,
        }
    }

    pub(super) fn session(&self) -> Arc<Session> {
        Arc::clone(&self.session)
    }

    pub(super) async fn run(&mut self) -> Result<Infallible, Stop> {
        let context = self.context;
        loop {
            let is_asked = {
                let exchange = self.session.exchange.lock();
                if exchange.is_outdated {
                    return Err(Stop::Outdated);
                }
                // A session that has not written yet (it has no link) writes a segment at once. That takes the next
                // sequence number, so a previous writer collides and stops.
                exchange.link.is_none() || exchange.hashes.is_some() || exchange.wanted_index > self.next.end.index
            };

            if is_asked || context.tail.summary().last_change.index > self.next.end.index {
                self.add_applied().await?;
                self.timestamper.detect_clock_jump(context, &mut self.next);
                self.write(true).await?;
            } else if self.timestamper.detect_clock_jump(context, &mut self.next)
                || context.has_passed(context.config.idle_interval, self.written_at)
            {
                // Record that nothing changed up to `time`. The linearizable read proves that this member has seen
                // every entry committed by then.
                let time = context.now();
                context.confirm().await?;
                self.add_applied().await?;
                self.end_entry(Point { time, ..self.next.end }, false, false).await?;
                self.write(true).await?;
            }

            context.rest().await;
        }
    }

    /// Adds all entries that the member has applied so far to the body, and writes the segments that fill up.
    async fn add_applied(&mut self) -> Result<(), Stop> {
        let last_index = self.context.tail.summary().last_index;
        while self.next.end.index < last_index || !self.next.end.is_exact {
            let slice = self.context.tail.slice(self.next.end.index + 1);
            if !self.next.end.is_exact || slice.first().is_none_or(|applied| applied.changes.is_none()) {
                self.catch_up(last_index).await?;
                continue;
            }

            for applied in slice {
                // This member is deposed. Its successor may have begun a new timeline, which this one must not pass.
                if applied.position.term > self.session.term {
                    return Err(Stop::Outdated);
                }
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
                // An entry of another term is marked as late, so that its time counts only as an upper bound: this
                // member may have applied the entry long after its commit.
                self.end_entry(point, term != self.session.term, false).await?;
            }
        }
        Ok(())
    }

    /// Archives from the backend the changes that are not in memory, up to at least `index`. Each revision becomes one
    /// archived entry. The last entry also carries the full content of the small buckets (leases, users and so on).
    async fn catch_up(&mut self, index: LogIndex) -> Result<(), Stop> {
        let context = self.context;
        let view = context.view(index).await?;
        let before = self.next.end;
        let inexact = Point { time: context.now(), is_exact: false, ..before };

        // The next leader cannot continue a timeline whose catch-up has stopped halfway, so a first pass only checks
        // that the backend hides no revision. The second pass checks again: the disk may then return something else.
        let mut scan = CheckedScan::new(before.revision, view.revision);
        while scan.read_piece(context, |_, _, _| {})? == Piece::Read {
            context.member.sleep(PAUSE).await;
        }

        let mut scan = CheckedScan::new(before.revision, view.revision);
        let mut main = before.revision;
        loop {
            let mut records = Vec::new();
            let keep = |revision, tombstone, value: &[u8]| records.push((revision, tombstone, value.into()));
            match scan.read_piece(context, keep)? {
                Piece::Read => {}
                Piece::End => break,
                Piece::Compacted => return Err(self.stop_at_gap().await),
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
            context.member.sleep(PAUSE).await;
        }

        // The last revision's entry has not been ended yet. Add all other buckets (leases, users and so on) to it, so
        // that a restore of this point gets them right too, and not only the keys.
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

    /// Writes the entries collected so far and stops, because a compaction has passed revisions that are not archived.
    /// The next session finds that the timeline cannot be continued, and begins a new timeline that records the gap.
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
        let point = self.timestamper.date(self.context, &mut self.next, point);
        self.next.readings.add(self.entries, &point);
        self.entries += 1;
        put_end(&End { point, is_late, replaces_buckets }, &mut self.body);
        self.next.end = point;
        self.next.witness = self.witness;
        // Cut the segment at this entry boundary before it is full, or if it continues a split entry. Then most
        // segments end with a whole entry. A full copy needs such a segment, because a restore of the copy starts to
        // replay at a segment boundary.
        if self.next.resumes || self.body.len() >= self.context.config.object_bytes / 4 * 3 {
            self.write(true).await?;
        }
        Ok(())
    }

    /// Stores the body as the next segment. `is_whole` says that the body ends with a complete entry.
    async fn write(&mut self, is_whole: bool) -> Result<(), Stop> {
        let context = self.context;
        let next = &mut self.next;

        // Pending hashes of the member's state go into the header once the timeline reaches their index. They are
        // dropped if a catch-up from the backend skipped that index, because no restore could reproduce the hashed
        // state.
        let (is_first, is_due) = {
            let exchange = self.session.exchange.lock();
            let is_reached = |index| is_whole && index <= next.end.index;
            let hashes = exchange.hashes.as_ref().filter(|hashes| is_reached(hashes.index));
            next.hashes = hashes.filter(|hashes| hashes.index >= self.exact_index).cloned();
            next.jumps.retain(|jump| jump.index >= exchange.first_index);
            (exchange.link.is_none(), hashes.is_some())
        };

        if !self.body.is_empty() || is_first || next.hashes.is_some() {
            let steady_time = self.session.steady_time(context);
            next.steady_time = Some(steady_time);
            next.history = context.member.history_name();
            next.is_sealed = context.cipher.is_some();
            next.total_bytes = next.total_bytes.saturating_add(self.body.len() as u64);
            let packed =
                frame::pack(&std::mem::take(&mut self.body), context.cipher.as_deref()).map_err(Stop::Failed)?;
            let (content, hash) = frame::encode(next, &packed);

            let Segment { sequence, end, total_bytes, .. } = *next;
            let name = names::segment(end.timeline, sequence);
            match sequence {
                // Do not retry a timeline's first segment. After a failure, the location may lead to a different object
                // store, in which the timeline's number is taken.
                0 => self.session.try_store(context, &name, &content).await?,
                _ => self.session.store(context, Task::Segments, &name, &content).await?,
            }

            let mut exchange = self.session.exchange.lock();
            exchange.head = Some((sequence, hash.clone()));
            exchange.steady_time = steady_time;
            if is_whole {
                exchange.link = Some(Link { sequence, hash: hash.clone(), end, total_bytes });
            }

            next.sequence += 1;
            next.previous = hash;
            next.resumes = !is_whole;
            next.readings = Readings::default();
            self.entries = 0;
            self.written_at = context.member.uptime();
            context.record_sequence(end.timeline, sequence);
            context.record_archived(end);
        }

        if is_due {
            self.session.exchange.lock().hashes = None;
        }
        Ok(())
    }
}

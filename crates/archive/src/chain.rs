//! Reads the segments of a timeline in order, and decodes their entries. Each segment is checked completely before any
//! of its entries is returned.

use std::collections::VecDeque;

use bytes::Bytes;
use kvorum_store::{Operation, Revision};

use crate::cipher::Cipher;
use crate::fault::{Fault, Unreadable};
use crate::frame::{self, Frame};
use crate::hashes::Hashes;
use crate::headers::{Identity, Link, Manifest, Segment};
use crate::names::{Listing, Span};
use crate::objects::Objects;
use crate::point::Point;
use crate::records::{End, Record, take_record};

/// The size limit of one archived entry, which a reader holds in memory until the entry's end. The limit equals the
/// size of the largest database.
const ENTRY_BYTES_MAX: u64 = 16 << 30;

/// How often a reader lists the timeline again when a segment is missing. The segment may have been merged since the
/// previous listing.
const RELISTINGS_MAX: usize = 3;

/// The changes that one archived entry made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub point: Point,
    pub operations: Vec<Operation>,
    /// True for the last entry of a catch-up, in which the leader archived revisions from its database instead of log
    /// entries. This entry's puts replace the whole content of all buckets except `Key`.
    pub replaces_buckets: bool,
    /// True if the entry's time is only an upper bound: it may have been committed at any time since the previous
    /// entry.
    pub is_late: bool,
}

/// A cursor over the segments in one object, which is a single segment or a merged object.
pub(crate) struct Segments {
    pub(crate) span: Span,
    next: u64,
    rest: Bytes,
}

impl Segments {
    /// Reads the object and skips to segment `from`. The checksums of the skipped segments are not verified.
    pub(crate) async fn read(objects: &dyn Objects, span: &Span, from: u64) -> Result<Self, Unreadable> {
        let name = &span.object.name;
        let mut rest = objects.read(name).await?.ok_or_else(|| Fault::Missing.of(name))?;
        for _ in span.first..from {
            frame::split(&mut rest).map_err(|fault| fault.of(name))?;
        }
        Ok(Self { span: span.clone(), next: from, rest })
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.next > self.span.last
    }

    pub(crate) fn take(&mut self, timeline: u32) -> Result<Frame<Segment>, Unreadable> {
        let name = &self.span.object.name;
        let frame =
            Frame::<Segment>::take(&mut self.rest, self.next == self.span.last).map_err(|fault| fault.of(name))?;
        let Segment { sequence, end, timeline: identity, .. } = &frame.header;
        if (*sequence, end.timeline, identity.began.timeline) != (self.next, timeline, timeline) {
            return Err(Fault::Foreign.of(name).into());
        }
        self.next += 1;
        Ok(frame)
    }

    /// Checks the checksums and links of all segments in the object.
    pub(crate) async fn check(objects: &dyn Objects, span: &Span, identity: &Identity) -> Result<(), Unreadable> {
        let mut segments = Self::read(objects, span, span.first).await?;
        let mut previous = None;
        while !segments.is_finished() {
            let frame = segments.take(identity.began.timeline)?;
            if frame.header.timeline != *identity || previous.is_some_and(|hash| hash != frame.header.previous) {
                return Err(Fault::Foreign.of(&span.object.name).into());
            }
            previous = Some(frame.hash);
        }
        Ok(())
    }
}

/// A cursor over the entries that a restore replays after a full copy. It starts after the copy's anchor, the segment
/// that the copy's manifest names.
pub(crate) struct Chain<'a> {
    objects: &'a dyn Objects,
    cipher: Option<&'a dyn Cipher>,
    listing: Listing,
    copy: &'a Manifest,
    /// The last segment that was read.
    pub(crate) link: Link,
    /// The sequence number of the last segment to read.
    pub(crate) last_sequence: u64,
    current: Option<Segments>,
    entries: VecDeque<Entry>,
    /// The beginning of an entry that continues in the next segment.
    unfinished: Vec<Operation>,
    unfinished_bytes: u64,
    /// The most recent hashes found in a segment's header, and the name of the object that holds them.
    pub(crate) hashes: Option<(Hashes, String)>,
    pub(crate) read_bytes: u64,
}

impl<'a> Chain<'a> {
    pub(crate) fn new(
        objects: &'a dyn Objects,
        cipher: Option<&'a dyn Cipher>,
        listing: &Listing,
        copy: &'a Manifest,
    ) -> Self {
        Self {
            objects,
            cipher,
            listing: listing.clone(),
            copy,
            link: copy.anchor.clone(),
            last_sequence: listing.last_sequence().unwrap_or(0),
            current: None,
            entries: VecDeque::new(),
            unfinished: Vec::new(),
            unfinished_bytes: 0,
            hashes: None,
            read_bytes: 0,
        }
    }

    /// Returns the next entry, or `None` at the end of the chain. Do not call this again after an error.
    pub(crate) async fn next(&mut self) -> Result<Option<Entry>, Unreadable> {
        while self.entries.is_empty() {
            // The manifest proves that the chain once reached the copy's first point. If the listing ends earlier, keep
            // reading, so that the missing segment is reported.
            if self.link.sequence >= self.last_sequence && self.link.end.rank() >= self.copy.first.rank() {
                return Ok(None);
            }

            let mut segments = match self.current.take().filter(|segments| !segments.is_finished()) {
                Some(segments) => segments,
                None => self.open(self.link.sequence + 1).await?,
            };
            let frame = segments.take(self.listing.timeline)?;
            let name = &segments.span.object.name;
            self.decode(&frame).map_err(|fault| fault.of(name))?;

            let Segment { sequence, end, total_bytes, hashes, .. } = frame.header;
            self.link = Link { sequence, hash: frame.hash, end, total_bytes };
            if let Some(hashes) = hashes {
                self.hashes = Some((hashes, name.clone()));
            }
            self.current = Some(segments);
        }
        Ok(self.entries.pop_front())
    }

    async fn open(&mut self, sequence: u64) -> Result<Segments, Unreadable> {
        let mut relistings = 0;
        loop {
            let read = match self.listing.span_of(sequence) {
                Some(span) => Unreadable::split(Segments::read(self.objects, span, sequence).await)?,
                None => Err(Fault::Missing.of(&self.listing.missing_name(sequence))),
            };
            match read {
                Err(error) if error.fault == Fault::Missing && relistings < RELISTINGS_MAX => {
                    relistings += 1;
                    self.listing = Listing::of(self.objects, self.listing.timeline).await?;
                }
                read => return Ok(read.inspect(|segments| self.read_bytes += segments.span.object.size_bytes)?),
            }
        }
    }

    fn decode(&mut self, frame: &Frame<Segment>) -> Result<(), Fault> {
        let header = &frame.header;
        if header.timeline != self.copy.timeline || header.previous != self.link.hash {
            return Err(Fault::Foreign);
        }

        if !header.resumes {
            self.unfinished = Vec::new();
            self.unfinished_bytes = 0;
        } else if self.unfinished.is_empty() {
            return Err(Fault::damaged("it continues an entry that did not begin"));
        }

        let body = frame.unpack(header.is_sealed, self.cipher)?;
        self.unfinished_bytes += body.len() as u64;
        if self.unfinished_bytes > ENTRY_BYTES_MAX {
            return Err(Fault::damaged("it continues an entry that is too large"));
        }

        let mut rest = &body[..];
        let mut last = self.link.end;
        let mut position = 0;
        while !rest.is_empty() {
            match take_record(&mut rest, last.timeline).ok_or_else(|| Fault::damaged("a record is malformed"))? {
                Record::Operation(operation) => self.unfinished.push(operation),
                Record::End(End { point, is_late, replaces_buckets }) => {
                    let operations = std::mem::take(&mut self.unfinished);
                    let point = Point { time: header.readings.time(position, &point), ..point };
                    position += 1;
                    let entry = Entry { point, operations, replaces_buckets, is_late };
                    if !follows(&entry, &last) {
                        return Err(Fault::damaged("its entries are out of order"));
                    }
                    last = point;
                    self.unfinished_bytes = rest.len() as u64;
                    self.entries.push_back(entry);
                }
            }
        }

        if last.as_stored() != header.end.as_stored() {
            return Err(Fault::damaged("its header and its body end at different points"));
        }
        Ok(())
    }
}

/// Whether `entry` directly follows the point `before`, with no index, revision or sub-revision missing in between.
fn follows(entry: &Entry, before: &Point) -> bool {
    let point = &entry.point;
    let mut writes = 0;
    for operation in &entry.operations {
        if let Operation::AppendRevision { revision, .. } = operation {
            if *revision != Revision::new(point.revision, writes) {
                return false;
            }
            writes += 1;
        }
    }

    // The index normally advances by one. It stays the same when an idle leader repeats the last point, and during a
    // catch-up (revisions archived from the database). It may jump at the end of a catch-up.
    let is_next_index = match point.index.0.checked_sub(before.index.0) {
        None => false,
        Some(_) if entry.replaces_buckets => point.is_exact,
        Some(0) if point.is_exact => before.is_exact && entry.operations.is_empty(),
        Some(0) => true,
        Some(step) => step == 1 && before.is_exact && point.is_exact,
    };

    is_next_index
        && point.stored_microseconds >= before.stored_microseconds
        && before.revision.checked_add(writes.min(1)) == Some(point.revision)
}

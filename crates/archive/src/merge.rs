//! Joins single segments into larger objects, byte for byte, so it needs no key and changes no hash. The newest segment
//! always stays single: a writer that finds a higher number than its own knows that it was overtaken.

use bytes::Bytes;
use futures_util::future::try_join_all;

use crate::chain::Segments;
use crate::fault::{Fault, ObjectError, Unreadable};
use crate::frame::Frame;
use crate::headers::{Identity, Segment};
use crate::names::{self, Listing, Span};
use crate::objects::{Listed, Objects, StoreError};

/// The size of a merged object, unless it holds only one segment.
const MERGED_BYTES_MAX: u64 = 16 << 20;

/// Segments arrive once a second, so a store with slower answers must get several requests at once.
const REQUESTS_MAX: usize = 8;

/// A segment that could not be merged. It stays as it is.
pub(crate) struct Unsound {
    pub(crate) sequence: u64,
    pub(crate) error: ObjectError,
}

pub(crate) struct Merger<'a> {
    identity: &'a Identity,
    /// The number of segments in a merged object.
    count: usize,
    /// Single segments from here on may be merged, and not yet removed.
    leftover_sequence: u64,
    /// The last one that was found.
    pub(crate) unsound: Option<Unsound>,
}

impl<'a> Merger<'a> {
    pub(crate) fn new(identity: &'a Identity, count: usize) -> Self {
        Self { identity, count, leftover_sequence: u64::MAX, unsound: None }
    }

    /// Merges each full run of segments, and removes those that are merged.
    pub(crate) async fn merge(&mut self, objects: &dyn Objects) -> Result<(), StoreError> {
        let timeline = self.identity.began.timeline;
        let mut listing = Listing::new(timeline);
        listing.add_segments(objects, self.leftover_sequence).await?;
        self.leftover_sequence = listing.singles.first().map_or(u64::MAX, |span| span.first);
        let mut from = 0;
        while let Some(run) = next_run(&listing, from, self.count) {
            let first = run[0].first;
            let (content, sound) = self.join(objects, run).await?;
            from = first + sound + u64::from(sound < run.len() as u64);
            // If another writer has merged these segments, what was read may be the work of a paused one.
            listing.add_merged(objects).await?;
            if listing.merged.iter().any(|span| span.last >= first) {
                self.unsound = None;
                return Ok(());
            }
            if sound > 0 {
                let name = names::merged(timeline, first, first + sound - 1);
                let size_bytes = content.len() as u64;
                objects.create(&name, content.into()).await?;
                listing.add(Listed { name, size_bytes });
            }
        }
        for merged in &listing.merged {
            self.remove_singles(objects, merged, &listing.singles).await?;
        }
        self.leftover_sequence = u64::MAX;
        Ok(())
    }

    /// The segments before the first unsound one, and their number.
    async fn join(&mut self, objects: &dyn Objects, run: &[Span]) -> Result<(Vec<u8>, u64), StoreError> {
        let mut content = Vec::new();
        let mut previous = None;
        for spans in run.chunks(REQUESTS_MAX) {
            let reads: Vec<_> = spans.iter().map(|span| objects.read(&span.object.name)).collect();
            for (span, bytes) in spans.iter().zip(try_join_all(reads).await?) {
                match check_single(bytes, span, self.identity, &mut previous) {
                    Ok(bytes) => content.extend_from_slice(&bytes),
                    Err(fault) => {
                        self.unsound = Some(Unsound { sequence: span.first, error: fault.of(&span.object.name) });
                        return Ok((content, span.first - run[0].first));
                    }
                }
            }
        }
        Ok((content, run.len() as u64))
    }

    async fn remove_singles(&mut self, objects: &dyn Objects, merged: &Span, all: &[Span]) -> Result<(), StoreError> {
        let singles = &all[all.partition_point(|span| span.first < merged.first)..];
        let singles = &singles[..singles.partition_point(|span| span.first <= merged.last)];
        if singles.is_empty() {
            return Ok(());
        }
        if let Err(error) = Unreadable::split(Segments::check(objects, merged, self.identity).await)? {
            self.unsound = Some(Unsound { sequence: merged.last, error });
            return Ok(());
        }
        for spans in singles.chunks(REQUESTS_MAX) {
            let removals: Vec<_> = spans.iter().map(|span| objects.remove(&span.object.name)).collect();
            try_join_all(removals).await?;
        }
        Ok(())
    }
}

/// The next segments from `from` on that fill a merged object, or that a hole follows.
fn next_run(listing: &Listing, from: u64, count: usize) -> Option<&[Span]> {
    let from = listing.merged.iter().map(|span| span.last + 1).fold(from, u64::max);
    let singles = &listing.singles[listing.singles.partition_point(|span| span.first < from)..];
    let mut bytes = singles.first()?.object.size_bytes;
    let length = (1..singles.len()).find(|length| {
        let last = &singles[length - 1];
        let next = &singles[*length];
        bytes = bytes.saturating_add(next.object.size_bytes);
        *length >= count || bytes > MERGED_BYTES_MAX || next.first != last.first + 1
    })?;
    Some(&singles[..length])
}

fn check_single(
    bytes: Option<Bytes>,
    span: &Span,
    identity: &Identity,
    previous: &mut Option<String>,
) -> Result<Bytes, Fault> {
    let bytes = bytes.ok_or(Fault::Missing)?;
    let Frame { header, hash, .. } = Frame::<Segment>::take(&mut bytes.clone(), true)?;
    let is_linked = previous.replace(hash).is_none_or(|previous| previous == header.previous);
    if !is_linked || header.timeline != *identity || header.sequence != span.first {
        return Err(Fault::Foreign);
    }
    Ok(bytes)
}

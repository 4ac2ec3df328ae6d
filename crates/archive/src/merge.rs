//! Merges single segments into larger objects. Segments are concatenated byte for byte, so merging needs no key and
//! changes no hash.
//!
//! The newest segment always stays single. A writer lists the single segments, and knows that another writer has
//! overtaken it if it finds a higher sequence number than its own.

use bytes::Bytes;
use futures_util::future::try_join_all;

use crate::chain::Segments;
use crate::fault::{Fault, ObjectError, Unreadable};
use crate::frame::Frame;
use crate::headers::{Identity, Segment};
use crate::names::{self, Listing, Span};
use crate::objects::{Listed, Objects, StoreError};

/// The size limit of a merged object. An object with only one segment may be larger.
const MERGED_BYTES_MAX: u64 = 16 << 20;

/// The most concurrent requests of a merge. A segment arrives every second, so sequential requests could not keep up
/// with a slow object store.
const REQUESTS_MAX: usize = 8;

/// A segment that could not be merged because it is missing, is damaged or belongs elsewhere. The merger leaves its
/// object alone.
pub(crate) struct UnmergeableSegment {
    pub(crate) sequence: u64,
    pub(crate) error: ObjectError,
}

pub(crate) struct Merger<'a> {
    identity: &'a Identity,
    /// The number of segments in a merged object.
    count: usize,
    /// The lowest sequence number at which an interrupted merge may have left single segments that are already merged.
    /// `u64::MAX` if there are no leftovers.
    leftover_sequence: u64,
    /// The most recent segment that could not be merged.
    pub(crate) unmergeable: Option<UnmergeableSegment>,
}

impl<'a> Merger<'a> {
    pub(crate) fn new(identity: &'a Identity, count: usize) -> Self {
        Self { identity, count, leftover_sequence: u64::MAX, unmergeable: None }
    }

    /// Merges each complete run of single segments into one object, and then removes the merged singles.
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

            // Stop if another writer has merged these segments meanwhile. Their names were then free, so the bytes just
            // read may come from a paused writer that used the names again.
            listing.add_merged(objects).await?;
            if listing.merged.iter().any(|span| span.last >= first) {
                self.unmergeable = None;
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

    /// Reads and concatenates the segments of `run`, up to the first segment that fails its check. Returns the bytes
    /// and the number of segments in them.
    async fn join(&mut self, objects: &dyn Objects, run: &[Span]) -> Result<(Vec<u8>, u64), StoreError> {
        let mut content = Vec::new();
        let mut previous = None;
        for spans in run.chunks(REQUESTS_MAX) {
            let reads: Vec<_> = spans.iter().map(|span| objects.read(&span.object.name)).collect();
            for (span, bytes) in spans.iter().zip(try_join_all(reads).await?) {
                match check_single(bytes, span, self.identity, &mut previous) {
                    Ok(bytes) => content.extend_from_slice(&bytes),
                    Err(fault) => {
                        self.unmergeable =
                            Some(UnmergeableSegment { sequence: span.first, error: fault.of(&span.object.name) });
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

        // Read the merged object back before removing the single segments that it replaces.
        if let Err(error) = Unreadable::split(Segments::check(objects, merged, self.identity).await)? {
            self.unmergeable = Some(UnmergeableSegment { sequence: merged.last, error });
            return Ok(());
        }

        for spans in singles.chunks(REQUESTS_MAX) {
            let removals: Vec<_> = spans.iter().map(|span| objects.remove(&span.object.name)).collect();
            try_join_all(removals).await?;
        }
        Ok(())
    }
}

/// Finds the next run of single segments to merge, at or after `from`. A run ends when it fills a merged object, or at
/// a missing segment. The newest segment is never part of a run.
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

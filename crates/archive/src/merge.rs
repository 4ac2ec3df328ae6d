//! Joins single segments into larger objects, byte for byte, so it needs no key and changes no hash. The newest segment
//! always stays single: a writer that finds a higher number than its own knows that it was overtaken.

use crate::chain::Segments;
use crate::fault::{Fault, ObjectError, Unreadable};
use crate::frame::Frame;
use crate::headers::{Identity, Segment};
use crate::names::{self, Listing, Span};
use crate::objects::{Objects, StoreError};

/// The size of a merged object, unless it holds only one segment.
const MERGED_BYTES_MAX: u64 = 16 << 20;

/// A segment that could not be merged. It stays as it is.
pub(crate) struct Unsound {
    pub(crate) sequence: u64,
    pub(crate) error: ObjectError,
}

/// Merges each run of `count` segments, and removes those that are merged. Returns the last unsound one.
pub(crate) async fn merge(
    objects: &dyn Objects,
    identity: &Identity,
    count: usize,
) -> Result<Option<Unsound>, StoreError> {
    let timeline = identity.began.timeline;
    let mut listing = Listing::of(objects, timeline).await?;
    let mut unsound = None;
    let mut from = 0;
    let end = listing.last_sequence().unwrap_or(0);
    while let Some(run) = next_run(&listing, from, count).filter(|run| run[0].first < end) {
        let first = run[0].first;
        let mut content = Vec::new();
        let mut previous = None;
        let mut sound = 0;
        for span in run {
            match Unreadable::split(append(objects, span, identity, &mut previous, &mut content).await)? {
                Ok(()) => sound += 1,
                Err(error) => {
                    unsound = Some(Unsound { sequence: span.first, error });
                    break;
                }
            }
        }
        from = first + sound + u64::from(sound < run.len() as u64);
        // If another writer has merged these segments, what was read may be the work of a paused one.
        listing = Listing::of(objects, timeline).await?;
        if listing.merged.iter().any(|span| span.last >= first) {
            return Ok(None);
        }
        if sound > 0 {
            objects.create(&names::merged(timeline, first, first + sound - 1), content.into()).await?;
            listing = Listing::of(objects, timeline).await?;
        }
    }
    for merged in &listing.merged {
        let covered = |single: &&Span| (merged.first..=merged.last).contains(&single.first);
        let singles: Vec<&Span> = listing.singles.iter().filter(covered).collect();
        if singles.is_empty() {
            continue;
        }
        if let Err(error) = Unreadable::split(Segments::check(objects, merged, identity).await)? {
            unsound = Some(Unsound { sequence: merged.last, error });
            continue;
        }
        for single in singles {
            objects.remove(&single.object.name).await?;
        }
    }
    Ok(unsound)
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

async fn append(
    objects: &dyn Objects,
    span: &Span,
    identity: &Identity,
    previous: &mut Option<String>,
    content: &mut Vec<u8>,
) -> Result<(), Unreadable> {
    let name = &span.object.name;
    let bytes = objects.read(name).await?.ok_or_else(|| Fault::Missing.of(name))?;
    let Frame { header, hash, .. } =
        Frame::<Segment>::take(&mut bytes.clone(), true).map_err(|fault| fault.of(name))?;
    let is_linked = previous.replace(hash).is_none_or(|previous| previous == header.previous);
    if !is_linked || header.timeline != *identity || header.sequence != span.first {
        return Err(Fault::Foreign.of(name).into());
    }
    content.extend_from_slice(&bytes);
    Ok(())
}

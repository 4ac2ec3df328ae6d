//! Describes what an archive holds, using only object names, manifests and the last segment of each timeline. No
//! decryption key is needed.

use crate::chain::Segments;
use crate::clock::Jump;
use crate::fault::{Fault, ObjectError, Unreadable};
use crate::frame::Frame;
use crate::headers::{Identity, Manifest, Segment};
use crate::names::{self, Listing};
use crate::objects::{Objects, StoreError};
use crate::point::{Beginning, Gap, Point};

/// The most objects at the end of a timeline that are read in search of an undamaged last segment.
const HEADS_TRIED_MAX: usize = 8;

/// The description of a timeline: one history of a cluster, archived as an unbroken chain of segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeline {
    pub number: u32,
    pub cluster_id: u64,
    pub beginning: Beginning,
    /// The oldest point that can be restored. `None` if the timeline has no full copy, so that nothing can be restored.
    pub first: Option<Point>,
    pub last: Option<Point>,
    /// For each full copy, the earliest point that can be restored from it.
    pub copies: Vec<Point>,
    /// The period that the archive lacks between an earlier timeline's end and this timeline, if there is such a gap.
    pub gap: Option<Gap>,
    /// Whether a later timeline continues this timeline after a gap.
    pub is_continued: bool,
    pub is_encrypted: bool,
    pub objects: usize,
    pub bytes: u64,
    /// The objects that are missing, are damaged or belong elsewhere, as far as that shows without reading every
    /// object.
    pub problems: Vec<ObjectError>,
}

/// The full copies of a timeline.
pub(crate) struct Copies {
    pub(crate) listing: Listing,
    /// The usable manifests, oldest first.
    pub(crate) manifests: Vec<Manifest>,
    /// The errors of the manifests that are missing or unusable.
    pub(crate) problems: Vec<ObjectError>,
}

impl Copies {
    pub(crate) async fn read(objects: &dyn Objects, listing: Listing) -> Result<Self, StoreError> {
        let mut manifests = Vec::new();
        let mut problems = Vec::new();

        for (copy, folder) in &listing.copies {
            if folder.manifest.is_none() {
                continue;
            }
            let name = names::manifest(copy);
            match Unreadable::split(Frame::<Manifest>::read(objects, &name).await)?.map(|frame| frame.header) {
                // A restore loads the copy, and replays only the entries after the copy's anchor segment. If the copy
                // ends before that segment does, the entries in between would be lost.
                Ok(manifest) if manifest.index < manifest.anchor.end.index => {
                    problems.push(Fault::damaged("its copy ends before its anchor").of(&name));
                }
                Ok(manifest) if is_at(&manifest, copy, folder.anchor, listing.timeline) => manifests.push(manifest),
                Ok(_) => problems.push(Fault::Foreign.of(&name)),
                Err(error) => problems.push(error),
            }
        }

        // A missing manifest is a problem only if a later manifest names the copy, or if there is no usable copy at
        // all. Otherwise the copy is being written, was abandoned, or is being removed.
        let is_known = |copy: &String| manifests.iter().any(|later| later.previous.as_ref() == Some(copy));
        for (copy, folder) in &listing.copies {
            if folder.manifest.is_none() && !folder.is_pruned && (manifests.is_empty() || is_known(copy)) {
                problems.push(Fault::Missing.of(&names::manifest(copy)));
            }
        }

        Ok(Self { listing, manifests, problems })
    }

    /// Finds the first object that is missing for a restore from this copy up to segment `last`: a part or a segment.
    pub(crate) fn first_missing(&self, manifest: &Manifest, last: u64) -> Option<ObjectError> {
        let listed = &self.listing.copies[&manifest.copy].parts;
        let mut parts = (0..manifest.parts.len()).map(|number| names::part(&manifest.copy, number));
        let part = parts.find(|name| listed.binary_search_by(|part| part.name.cmp(name)).is_err());
        let hole = || self.listing.first_hole(manifest.anchor.sequence, last);
        part.or_else(|| hole().map(|hole| self.listing.missing_name(hole))).map(|name| Fault::Missing.of(&name))
    }
}

fn is_at(manifest: &Manifest, copy: &str, anchor: u64, timeline: u32) -> bool {
    let points = [manifest.first, manifest.anchor.end, manifest.timeline.began];
    manifest.copy == copy && manifest.anchor.sequence == anchor && points.iter().all(|point| point.timeline == timeline)
}

pub(crate) async fn read_segment(
    objects: &dyn Objects,
    listing: &Listing,
    sequence: u64,
) -> Result<Frame<Segment>, Unreadable> {
    let span = listing.span_of(sequence).ok_or_else(|| Fault::Missing.of(&listing.missing_name(sequence)))?;
    Segments::read(objects, span, sequence).await?.take(listing.timeline)
}

/// A timeline's description, with the identity, copies and clock jumps that are needed to read the timeline.
pub(crate) struct Described {
    pub(crate) timeline: Timeline,
    pub(crate) identity: Option<Identity>,
    pub(crate) copies: Copies,
    /// The clock jumps since the first restorable point, oldest first.
    pub(crate) jumps: Vec<Jump>,
}

/// Whether the timeline that ends at `last` is the one that another continues, after a gap from `after` to `began`.
///
/// A deposed leader's last segments can arrive after its successor has read the archive's end, and then shorten the
/// gap. A timeline that has grown beyond the gap is a separate branch.
fn ends_in_gap(last: &Point, after: &Point, began: &Point) -> bool {
    let has_grown = last.timeline == after.timeline && after.rank() < last.rank();
    *after == last.as_stored() || (has_grown && last.rank() < began.rank() && last.term < began.term)
}

/// Describes all timelines, in the order of their numbers.
pub(crate) async fn describe_all(objects: &dyn Objects) -> Result<Vec<Described>, StoreError> {
    let mut all: Vec<Described> = Vec::new();
    for listing in Listing::of_all(objects).await? {
        let mut described = describe(objects, listing).await?;
        let began = described.identity.as_ref().map(|identity| identity.began);
        for earlier in &mut all {
            if let Some((gap, last)) = described.timeline.gap.as_mut().zip(earlier.timeline.last)
                && began.is_some_and(|began| ends_in_gap(&last, &gap.after, &began))
            {
                earlier.timeline.is_continued = true;
                gap.after = last;
            }
        }
        all.push(described);
    }
    Ok(all)
}

pub(crate) async fn describe(objects: &dyn Objects, listing: Listing) -> Result<Described, StoreError> {
    let copies = Copies::read(objects, listing).await?;
    let listing = &copies.listing;
    let mut problems = copies.problems.clone();
    let mut identity = copies.manifests.last().map(|manifest| manifest.timeline.clone());

    // Find the last readable segment that belongs to this timeline.
    let mut spans: Vec<_> = listing.spans().collect();
    spans.sort_by_key(|span| span.last);
    let mut head = None;
    for span in spans.into_iter().rev().take(HEADS_TRIED_MAX) {
        match Unreadable::split(read_segment(objects, listing, span.last).await)?.map(|frame| frame.header) {
            Ok(segment) if *identity.get_or_insert_with(|| segment.timeline.clone()) == segment.timeline => {
                head = Some(segment);
                break;
            }
            Ok(_) => problems.push(Fault::Foreign.of(&span.object.name)),
            Err(error) => problems.push(error),
        }
    }

    for manifest in &copies.manifests {
        let missing = copies.first_missing(manifest, listing.last_sequence().unwrap_or(0));
        problems.extend(missing.filter(|missing| !problems.contains(missing)));
    }

    let points: Vec<Point> = copies.manifests.iter().map(|manifest| manifest.first).collect();
    let first = points.iter().copied().min_by_key(Point::rank);
    let gap = identity.as_ref().and_then(|identity| match identity.beginning {
        Beginning::Gap { after } => Some(Gap { after, before: first.unwrap_or(identity.began) }),
        _ => None,
    });
    let mut jumps = head.as_ref().map(|head| head.jumps.clone()).unwrap_or_default();
    jumps.retain(|jump| first.is_some_and(|first| jump.rank() >= first.rank()));

    let timeline = Timeline {
        number: listing.timeline,
        cluster_id: identity.as_ref().map_or(0, |identity| identity.cluster_id),
        beginning: identity.as_ref().map_or(Beginning::Unproven, |identity| identity.beginning),
        first,
        last: head.as_ref().map(|head| head.end),
        copies: points,
        gap,
        is_continued: false,
        is_encrypted: head.is_some_and(|head| head.is_sealed),
        objects: listing.objects().count(),
        bytes: listing.objects().fold(0, |sum, object| object.size_bytes.saturating_add(sum)),
        problems,
    };
    Ok(Described { timeline, identity, copies, jumps })
}

//! Removes the full copies and segments of one timeline that no retained point needs. Pruning needs no key.

use std::ops::Range;

use bytes::Bytes;

use crate::catalog::Copies;
use crate::fault::{Fault, Unreadable};
use crate::frame::Frame;
use crate::headers::{Manifest, Part};
use crate::names::{self, Listing};
use crate::objects::{Objects, StoreError};
use crate::point::Point;

/// What pruning removed, or would remove in a dry run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    pub objects: usize,
    pub bytes: u64,
    /// The oldest point that can still be restored.
    pub first: Option<Point>,
}

/// Finds the newest full copy that is old according to `is_old` and whose parts are intact. Keeps that copy, and
/// removes the copies and segments before it.
///
/// A copy counts as old only if `is_old` also holds for all earlier copies, because a copy's time may come from a clock
/// that was behind.
pub(crate) async fn prune(
    objects: &dyn Objects,
    copies: &Copies,
    is_old: impl Fn(&Manifest) -> bool,
    is_dry_run: bool,
) -> Result<Pruned, StoreError> {
    let Copies { listing, manifests, .. } = copies;
    let mut oldest = manifests.first();
    let mut floor = 0;
    let old = &manifests[..manifests.iter().position(|manifest| !is_old(manifest)).unwrap_or(manifests.len())];
    for manifest in old.iter().skip(1).rev() {
        if Unreadable::split(check_parts(objects, manifest).await)?.is_ok() {
            oldest = Some(manifest);
            floor = manifest.anchor.sequence;
            break;
        }
    }

    // Also remove abandoned copies: those without a manifest that began before the newest complete copy.
    let newest = manifests.last().map_or(0, |manifest| manifest.anchor.sequence);
    let mut unneeded = listing.clone();
    unneeded.copies.retain(|_, copy| copy.anchor < floor || (copy.manifest.is_none() && copy.anchor < newest));
    unneeded.singles.retain(|span| span.last < floor);
    unneeded.merged.retain(|span| span.last < floor);

    let first = oldest.map(|manifest| manifest.first);
    let from = listing.spans().map(|span| span.first).min().unwrap_or(floor);
    Ok(Pruned { first, ..remove(objects, &unneeded, from..floor, is_dry_run).await? })
}

/// Removes the objects in `listing`. Then removes any other single segments in `sequences`, which a merge has left
/// behind.
pub(crate) async fn remove(
    objects: &dyn Objects,
    listing: &Listing,
    sequences: Range<u64>,
    is_dry_run: bool,
) -> Result<Pruned, StoreError> {
    let mut pruned = Pruned::default();
    remove_listed(objects, listing, is_dry_run, &mut pruned).await?;
    let mut rest = Listing::new(listing.timeline);
    if !sequences.is_empty() {
        rest.add_singles(objects, sequences).await?;
    }
    rest.singles.retain(|span| listing.singles.binary_search_by_key(&span.first, |span| span.first).is_err());
    remove_listed(objects, &rest, is_dry_run, &mut pruned).await?;
    Ok(pruned)
}

async fn remove_listed(
    objects: &dyn Objects,
    listing: &Listing,
    is_dry_run: bool,
    pruned: &mut Pruned,
) -> Result<(), StoreError> {
    let mut marks = Vec::new();
    for (copy, folder) in &listing.copies {
        if !is_dry_run && (folder.manifest.is_some() || folder.is_pruned) {
            let mark = names::pruned_mark(copy);
            // Ignore a failure, because a full object store refuses the mark. Without the mark, readers report the
            // copy's manifest as missing until the parts are gone too.
            objects.create(&mark, Bytes::from_static(b"This copy is being removed.\n")).await.ok();
            marks.push(mark);
        }
    }

    let listed: Vec<_> = listing.objects().collect();
    for object in listed {
        if !is_dry_run {
            objects.remove(&object.name).await?;
        }
        pruned.objects += 1;
        pruned.bytes = pruned.bytes.saturating_add(object.size_bytes);
    }

    for mark in marks {
        objects.remove(&mark).await?;
    }
    Ok(())
}

pub(crate) async fn read_part(
    objects: &dyn Objects,
    manifest: &Manifest,
    number: usize,
) -> Result<Frame<Part>, Unreadable> {
    let name = names::part(&manifest.copy, number);
    let frame = Frame::read(objects, &name).await?;
    if frame.hash == manifest.parts[number] { Ok(frame) } else { Err(Fault::Foreign.of(&name).into()) }
}

async fn check_parts(objects: &dyn Objects, manifest: &Manifest) -> Result<(), Unreadable> {
    for number in 0..manifest.parts.len() {
        read_part(objects, manifest, number).await?;
    }
    Ok(())
}

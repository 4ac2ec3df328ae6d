//! Removes what no kept point needs. It touches one timeline, and needs no key.

use std::time::SystemTime;

use bytes::Bytes;

use crate::catalog::Copies;
use crate::fault::{Fault, Unreadable};
use crate::frame::Frame;
use crate::headers::{Manifest, Part};
use crate::names::{self, Listing};
use crate::objects::{Objects, StoreError};
use crate::point::Point;

/// What was removed, or would be in a dry run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    pub objects: usize,
    pub bytes: u64,
    /// The oldest point that stays.
    pub first: Option<Point>,
}

/// Keeps the newest sound copy from before `keep_from`, and all that follows it.
pub(crate) async fn prune(
    objects: &dyn Objects,
    copies: &Copies,
    keep_from: SystemTime,
    is_dry_run: bool,
) -> Result<Pruned, StoreError> {
    let Copies { listing, manifests, .. } = copies;
    let mut oldest = manifests.first();
    let mut floor = 0;
    for manifest in manifests.iter().skip(1).rev().filter(|manifest| manifest.first.time < keep_from) {
        if Unreadable::split(check_parts(objects, manifest).await)?.is_ok() {
            oldest = Some(manifest);
            floor = manifest.anchor.sequence;
            break;
        }
    }
    let newest = manifests.last().map_or(0, |manifest| manifest.anchor.sequence);
    let mut unneeded = listing.clone();
    unneeded.copies.retain(|_, copy| copy.anchor < floor || (copy.manifest.is_none() && copy.anchor < newest));
    unneeded.singles.retain(|span| span.last < floor);
    unneeded.merged.retain(|span| span.last < floor);
    Ok(Pruned { first: oldest.map(|manifest| manifest.first), ..remove(objects, &unneeded, is_dry_run).await? })
}

pub(crate) async fn remove(objects: &dyn Objects, listing: &Listing, is_dry_run: bool) -> Result<Pruned, StoreError> {
    let mut pruned = Pruned::default();
    let mut marks = Vec::new();
    for (copy, folder) in &listing.copies {
        if !is_dry_run && (folder.manifest.is_some() || folder.is_pruned) {
            let mark = names::pruned_mark(copy);
            objects.create(&mark, Bytes::from_static(b"This copy is being removed.\n")).await?;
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
    Ok(pruned)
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

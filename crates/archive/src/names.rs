//! The names of objects, and what a listing of them tells about a timeline. Other names are ignored, and never removed.

use std::collections::BTreeMap;

use crate::objects::{Listed, Objects, StoreError};

const TIMELINE_DIGITS: usize = 6;
const SEQUENCE_DIGITS: usize = 12;
const PART_DIGITS: usize = 6;
const MANIFEST: &str = "manifest";
const PRUNED: &str = "pruned";

pub(crate) fn timeline_folder(timeline: u32) -> String {
    format!("{timeline:0TIMELINE_DIGITS$}")
}

pub(crate) fn segment(timeline: u32, sequence: u64) -> String {
    format!("{}/segments/{sequence:0SEQUENCE_DIGITS$}", timeline_folder(timeline))
}

pub(crate) fn merged(timeline: u32, first: u64, last: u64) -> String {
    format!("{}/merged/{first:0SEQUENCE_DIGITS$}-{last:0SEQUENCE_DIGITS$}", timeline_folder(timeline))
}

/// The random number keeps the parts of two attempts apart.
pub(crate) fn copy_folder(timeline: u32, anchor: u64, random: u64) -> String {
    format!("{}/copies/{anchor:0SEQUENCE_DIGITS$}-{random:016x}", timeline_folder(timeline))
}

pub(crate) fn part(copy: &str, number: usize) -> String {
    format!("{copy}/{number:0PART_DIGITS$}")
}

pub(crate) fn manifest(copy: &str) -> String {
    format!("{copy}/{MANIFEST}")
}

/// Exists while a copy is being removed, whose manifest is then not lost.
pub(crate) fn pruned_mark(copy: &str) -> String {
    format!("{copy}/{PRUNED}")
}

/// An object that holds the segments `first..=last`.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) object: Listed,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct CopyFolder {
    pub(crate) anchor: u64,
    pub(crate) manifest: Option<Listed>,
    pub(crate) parts: Vec<Listed>,
    pub(crate) is_pruned: bool,
}

/// The objects of one timeline, each kind in ascending order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    pub(crate) timeline: u32,
    pub(crate) singles: Vec<Span>,
    pub(crate) merged: Vec<Span>,
    pub(crate) copies: BTreeMap<String, CopyFolder>,
}

impl Listing {
    pub(crate) async fn of_all(objects: &dyn Objects) -> Result<Vec<Self>, StoreError> {
        Ok(sort(objects.list("").await?))
    }

    pub(crate) async fn of(objects: &dyn Objects, timeline: u32) -> Result<Self, StoreError> {
        let listings = sort(objects.list(&timeline_folder(timeline)).await?);
        let found = listings.into_iter().find(|listing| listing.timeline == timeline);
        Ok(found.unwrap_or(Self { timeline, ..Self::default() }))
    }

    /// A merged object comes first: a writer that was paused may have used the freed name of a single one.
    pub(crate) fn span_of(&self, sequence: u64) -> Option<&Span> {
        let single = || self.singles.binary_search_by_key(&sequence, |span| span.first).ok();
        self.merged_of(sequence).or_else(|| single().map(|position| &self.singles[position]))
    }

    pub(crate) fn merged_of(&self, sequence: u64) -> Option<&Span> {
        self.merged.iter().rev().find(|span| (span.first..=span.last).contains(&sequence))
    }

    pub(crate) fn spans(&self) -> impl Iterator<Item = &Span> {
        self.merged.iter().chain(&self.singles)
    }

    pub(crate) fn last_sequence(&self) -> Option<u64> {
        self.spans().map(|span| span.last).max()
    }

    /// The first of the segments after `after`, up to `last`, that no object holds.
    pub(crate) fn first_hole(&self, mut after: u64, last: u64) -> Option<u64> {
        while after < last {
            match self.span_of(after + 1) {
                Some(span) => after = span.last,
                None => return Some(after + 1),
            }
        }
        None
    }

    /// The likeliest name of the object that held a missing segment.
    pub(crate) fn missing_name(&self, sequence: u64) -> String {
        let next = self.spans().map(|span| span.first).filter(|first| *first > sequence).min();
        let first = self.spans().map(|span| span.last + 1).filter(|first| *first <= sequence).max().unwrap_or(0);
        match next {
            Some(next) if next > first + 1 && self.singles.first().is_none_or(|single| single.first > sequence) => {
                merged(self.timeline, first, next - 1)
            }
            _ => segment(self.timeline, sequence),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.copies.is_empty() && self.spans().next().is_none()
    }

    /// Manifests come first, so that removing in this order never leaves a manifest without its parts.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Listed> {
        let manifests = self.copies.values().flat_map(|copy| &copy.manifest);
        let parts = self.copies.values().flat_map(|copy| &copy.parts);
        manifests.chain(parts).chain(self.spans().map(|span| &span.object))
    }

    fn add(&mut self, path: &[&str], object: Listed) -> Option<()> {
        match *path {
            ["segments", sequence] => {
                let sequence = number(sequence, SEQUENCE_DIGITS)?;
                self.singles.push(Span { first: sequence, last: sequence, object });
            }
            ["merged", range] => {
                let (first, last) = range.split_once('-')?;
                let first = number(first, SEQUENCE_DIGITS)?;
                let last = number(last, SEQUENCE_DIGITS)?;
                self.merged.push((first <= last).then_some(Span { first, last, object })?);
            }
            ["copies", copy, file] if [MANIFEST, PRUNED].contains(&file) || number(file, PART_DIGITS).is_some() => {
                let (anchor, random) = copy.split_once('-')?;
                let anchor = number(anchor, SEQUENCE_DIGITS)?;
                let name = copy_folder(self.timeline, anchor, u64::from_str_radix(random, 16).ok()?);
                let name = name.ends_with(copy).then_some(name)?;
                let folder = self.copies.entry(name).or_insert(CopyFolder { anchor, ..CopyFolder::default() });
                match file {
                    MANIFEST => folder.manifest = Some(object),
                    PRUNED => folder.is_pruned = true,
                    _ => folder.parts.push(object),
                }
            }
            _ => {}
        }
        Some(())
    }
}

fn sort(mut objects: Vec<Listed>) -> Vec<Listing> {
    objects.sort_by(|a, b| a.name.cmp(&b.name));
    let mut listings = BTreeMap::new();
    for object in objects {
        let name = object.name.clone();
        let path: Vec<&str> = name.split('/').collect();
        if let Some(timeline) = number(path[0], TIMELINE_DIGITS).map(|number| number as u32) {
            listings.entry(timeline).or_insert(Listing { timeline, ..Listing::default() }).add(&path[1..], object);
        }
    }
    listings.into_values().filter(|listing| !listing.is_empty()).collect()
}

fn number(text: &str, digits: usize) -> Option<u64> {
    text.parse().ok().filter(|_| text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit()))
}

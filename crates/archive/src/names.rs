//! Builds and parses the names of objects, and derives a timeline's layout from a listing of names. Objects with other
//! names are ignored, and never removed.

use std::collections::BTreeMap;

use crate::objects::Listed;

pub(crate) const TIMELINE_MAX: u32 = 999_999;
pub(crate) const SEQUENCE_MAX: u64 = 999_999_999_999;

const TIMELINE_DIGITS: usize = 6;
const SEQUENCE_DIGITS: usize = 12;
const PART_DIGITS: usize = 6;
const MANIFEST: &str = "manifest";
const PRUNED: &str = "pruned";

pub(crate) fn timeline_folder(timeline: u32) -> String {
    format!("{timeline:0TIMELINE_DIGITS$}")
}

/// A name that sorts after all objects of `timeline`, and before the objects of the next timeline.
pub(crate) fn after_timeline(timeline: u32) -> String {
    format!("{}/z", timeline_folder(timeline))
}

pub(crate) fn segments_folder(timeline: u32) -> String {
    format!("{}/segments", timeline_folder(timeline))
}

pub(crate) fn merged_folder(timeline: u32) -> String {
    format!("{}/merged", timeline_folder(timeline))
}

pub(crate) fn copies_folder(timeline: u32) -> String {
    format!("{}/copies", timeline_folder(timeline))
}

pub(crate) fn segment(timeline: u32, sequence: u64) -> String {
    format!("{}/{sequence:0SEQUENCE_DIGITS$}", segments_folder(timeline))
}

pub(crate) fn merged(timeline: u32, first: u64, last: u64) -> String {
    format!("{}/{first:0SEQUENCE_DIGITS$}-{last:0SEQUENCE_DIGITS$}", merged_folder(timeline))
}

/// The folder of a full copy. `anchor` is the number of the segment after which a restore of the copy replays. The
/// random number separates the parts of two attempts with the same anchor.
pub(crate) fn copy_folder(timeline: u32, anchor: u64, random: u64) -> String {
    format!("{}/{anchor:0SEQUENCE_DIGITS$}-{random:016x}", copies_folder(timeline))
}

pub(crate) fn part(copy: &str, number: usize) -> String {
    format!("{copy}/{number:0PART_DIGITS$}")
}

pub(crate) fn manifest(copy: &str) -> String {
    format!("{copy}/{MANIFEST}")
}

/// The name of a marker object that exists while a copy is being removed. The marker tells readers that the copy's
/// manifest was removed on purpose.
pub(crate) fn pruned_mark(copy: &str) -> String {
    format!("{copy}/{PRUNED}")
}

/// Whether `folder` is a path below which a timeline may have objects.
pub(crate) fn is_own_folder(folder: &str) -> bool {
    match folder.split('/').collect::<Vec<_>>()[..] {
        [timeline] | [timeline, "segments" | "merged" | "copies"] => number(timeline, TIMELINE_DIGITS).is_some(),
        _ => Name::parse(&manifest(folder)).is_some(),
    }
}

/// The kind of an object, as parsed from its name.
pub(crate) enum Name<'a> {
    Single(u64),
    Merged { first: u64, last: u64 },
    OfCopy { copy: String, anchor: u64, file: &'a str },
}

impl<'a> Name<'a> {
    /// Parses an object's name into its timeline number and its kind. Returns `None` if the name does not fit the
    /// archive's naming scheme.
    pub(crate) fn parse(name: &'a str) -> Option<(u32, Self)> {
        let path: Vec<&str> = name.split('/').collect();
        let timeline = number(path[0], TIMELINE_DIGITS)? as u32;
        let parsed = match path[1..] {
            ["segments", sequence] => Self::Single(number(sequence, SEQUENCE_DIGITS)?),
            ["merged", range] => {
                let (first, last) = range.split_once('-')?;
                let first = number(first, SEQUENCE_DIGITS)?;
                let last = number(last, SEQUENCE_DIGITS).filter(|last| *last >= first)?;
                Self::Merged { first, last }
            }
            ["copies", folder, file] if [MANIFEST, PRUNED].contains(&file) || number(file, PART_DIGITS).is_some() => {
                let (anchor, random) = folder.split_once('-')?;
                let anchor = number(anchor, SEQUENCE_DIGITS)?;
                let copy = copy_folder(timeline, anchor, u64::from_str_radix(random, 16).ok()?);
                copy.ends_with(folder).then_some(Self::OfCopy { copy, anchor, file })?
            }
            _ => return None,
        };
        Some((timeline, parsed))
    }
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

/// The listed objects of one timeline, each kind in ascending order. The methods that fill a listing are in the module
/// `listing`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    pub(crate) timeline: u32,
    pub(crate) singles: Vec<Span>,
    pub(crate) merged: Vec<Span>,
    pub(crate) copies: BTreeMap<String, CopyFolder>,
}

impl Listing {
    pub(crate) fn new(timeline: u32) -> Self {
        Self { timeline, ..Self::default() }
    }

    /// Finds the object that holds a segment. A merged object takes precedence over a single segment, because a paused
    /// writer may have used the single's name again after the merge freed it.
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

    /// The first sequence number above `after`, up to and including `last`, that no listed object holds.
    pub(crate) fn first_hole(&self, mut after: u64, last: u64) -> Option<u64> {
        while after < last {
            match self.span_of(after + 1) {
                Some(span) => after = span.last,
                None => return Some(after + 1),
            }
        }
        None
    }

    /// Guesses the name of the object, single or merged, that held a missing segment. The name is for error messages.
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

    /// All listed objects, manifests first. Removing objects in this order never leaves a manifest without its parts.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Listed> {
        let manifests = self.copies.values().flat_map(|copy| &copy.manifest);
        let parts = self.copies.values().flat_map(|copy| &copy.parts);
        manifests.chain(parts).chain(self.spans().map(|span| &span.object))
    }

    /// Adds an object, unless its name is not of this timeline. Call [`Self::sort`] after the last addition.
    pub(crate) fn add(&mut self, object: Listed) {
        match Name::parse(&object.name).filter(|(timeline, _)| *timeline == self.timeline).map(|(_, name)| name) {
            Some(Name::Single(sequence)) => self.singles.push(Span { first: sequence, last: sequence, object }),
            Some(Name::Merged { first, last }) => self.merged.push(Span { first, last, object }),
            Some(Name::OfCopy { copy, anchor, file }) => {
                let folder = self.copies.entry(copy).or_insert(CopyFolder { anchor, ..CopyFolder::default() });
                match file {
                    MANIFEST => folder.manifest = Some(object),
                    PRUNED => folder.is_pruned = true,
                    _ => folder.parts.push(object),
                }
            }
            None => {}
        }
    }

    pub(crate) fn sort(&mut self) {
        for spans in [&mut self.singles, &mut self.merged] {
            spans.sort_by_key(|span| (span.first, span.last));
            spans.dedup_by_key(|span| (span.first, span.last));
        }
        self.copies.values_mut().for_each(|copy| copy.parts.sort_by(|a, b| a.name.cmp(&b.name)));
    }
}

fn number(text: &str, digits: usize) -> Option<u64> {
    text.parse().ok().filter(|_| text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit()))
}

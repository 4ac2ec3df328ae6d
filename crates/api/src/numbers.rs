//! Raft's three kinds of numbers, and the name of a history. On the wire each is a `u64`, which is the field of its
//! type.

use std::fmt;
use std::ops::{Add, AddAssign, Sub};

/// The id of a member. The type has no `Display`, because logs show ids in hexadecimal and JSON has them in decimal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct MemberId(pub u64);

impl MemberId {
    /// Reads a field in which 0 stands for no member.
    pub const fn from_wire(id: u64) -> Option<Self> {
        if id == 0 { None } else { Some(Self(id)) }
    }

    pub fn to_wire(id: Option<Self>) -> u64 {
        id.map_or(0, |id| id.0)
    }
}

impl fmt::LowerHex for MemberId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// The name of a history. A restore or a forced new cluster begins another one, although it may keep the cluster's id
/// and repeat its revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct HistoryName(pub u64);

impl HistoryName {
    /// The history of a cluster that was founded without data, or by a release in which histories have no names.
    pub const ORIGINAL: Self = Self(1);

    /// The header in which a member of Kvorum names the history of a Watch stream.
    pub const HEADER: &str = "kvorum-history";

    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self)
    }
}

impl fmt::Display for HistoryName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

/// A term of raft, in which at most one member leads. The default comes before the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct Term(pub u64);

impl Term {
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Term {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// The place of an entry in the log. Entries are numbered from 1, so the default is the end of an empty log.
///
/// A subtraction that would go below 0 panics, also in release builds. So compare an index from a file or a message
/// before you subtract it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct LogIndex(pub u64);

impl LogIndex {
    /// No entry is later.
    pub const MAX: Self = Self(u64::MAX);
}

impl Add<u64> for LogIndex {
    type Output = Self;

    fn add(self, entries: u64) -> Self {
        Self(self.0 + entries)
    }
}

impl AddAssign<u64> for LogIndex {
    fn add_assign(&mut self, entries: u64) {
        self.0 += entries;
    }
}

impl Sub<u64> for LogIndex {
    type Output = Self;

    fn sub(self, entries: u64) -> Self {
        Self(self.0.checked_sub(entries).expect("no index lies before the start of the log"))
    }
}

impl Sub for LogIndex {
    /// A number of entries.
    type Output = u64;

    fn sub(self, earlier: Self) -> u64 {
        self.0.checked_sub(earlier.0).expect("the subtracted index is the earlier one")
    }
}

impl fmt::Display for LogIndex {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

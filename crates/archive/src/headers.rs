//! The readable headers of segments, and of the parts and the manifest of a full copy.

use kvorum_api::{HistoryName, LogIndex};
use serde::{Deserialize, Serialize};

use crate::clock::{Jump, Readings, SteadyTime};
use crate::hashes::Hashes;
use crate::origin::Origin;
use crate::point::{Beginning, Point};

/// Every segment and manifest repeats it, so that no single object holds a timeline together. Earlier releases drop
/// what they do not know when they repeat it, so its points are [`Point::as_stored`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// Random. It tells the objects of this timeline from those with the same number in another archive.
    pub(crate) id: u64,
    pub(crate) cluster_id: u64,
    pub(crate) origin: Option<Origin>,
    pub(crate) beginning: Beginning,
    pub(crate) began: Point,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Segment {
    pub(crate) timeline: Identity,
    /// That of its writer, if it knew one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<HistoryName>,
    pub(crate) sequence: u64,
    /// The hash of the segment before; empty in the first.
    pub(crate) previous: String,
    /// The body continues an entry that the segment before began. Otherwise such a beginning is void: its writer
    /// stopped, and the entry is written again.
    pub(crate) resumes: bool,
    pub(crate) is_sealed: bool,
    /// The last entry that is complete with this segment.
    pub(crate) end: Point,
    pub(crate) witness: Witness,
    /// The size of all bodies of the timeline so far, before compression.
    pub(crate) total_bytes: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hashes: Option<Hashes>,
    #[serde(default)]
    pub(crate) steady_time: Option<SteadyTime>,
    /// The last ones of the timeline, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) jumps: Vec<Jump>,
    #[serde(default, skip_serializing_if = "Readings::is_empty")]
    pub(crate) readings: Readings,
}

/// What lets a member prove that its history passes through the end of a segment.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Witness {
    /// Index and fingerprint of the last entry that has data, or zeros; `None` if the writer did not have that entry.
    pub(crate) entry: Option<(LogIndex, u32)>,
}

/// A segment after which the chain can be read: the next one begins with a whole entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Link {
    pub(crate) sequence: u64,
    pub(crate) hash: String,
    pub(crate) end: Point,
    pub(crate) total_bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The folder of its copy.
    pub(crate) copy: String,
    pub(crate) number: usize,
    pub(crate) is_sealed: bool,
}

/// Written after all parts of a full copy, which exists from then on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) timeline: Identity,
    pub(crate) copy: String,
    /// The folder of the copy before it, so that the loss of that manifest shows.
    pub(crate) previous: Option<String>,
    /// The segments after this one hold all that the copy lacks.
    pub(crate) anchor: Link,
    /// The copy holds the effects of the entries up to this index and revision.
    pub(crate) index: LogIndex,
    pub(crate) revision: i64,
    /// Earlier points cannot be restored from the copy. Above `index` if a compaction began while it was read.
    pub(crate) usable_index: LogIndex,
    /// A point from which on the copy is certainly usable.
    pub(crate) first: Point,
    /// The hash of each part.
    pub(crate) parts: Vec<String>,
    /// The size of the parts' bodies before compression.
    pub(crate) body_bytes: u64,
    /// A hash of the recipients, if the parts are encrypted.
    pub(crate) recipients: Option<String>,
    #[serde(default)]
    pub(crate) steady_time: Option<SteadyTime>,
}

impl Manifest {
    /// When the copy was complete.
    pub(crate) fn steady_time(&self) -> SteadyTime {
        self.steady_time.unwrap_or_else(|| SteadyTime::of(&self.first))
    }
}

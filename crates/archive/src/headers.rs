//! The JSON headers of segments, and of the parts and the manifest of a full copy. Headers are never encrypted.

use kvorum_api::{HistoryName, LogIndex};
use serde::{Deserialize, Serialize};

use crate::clock::{Jump, Readings, SteadyTime};
use crate::hashes::Hashes;
use crate::origin::OriginMark;
use crate::point::{Beginning, Point};

/// Identifies a timeline. Every segment and manifest repeats the identity, so the loss of a single object cannot lose
/// it.
///
/// Older releases drop unknown fields when they repeat an identity. So the points in an identity have the form of
/// [`Point::as_stored`], without a separate clock reading, and stay equal when an older release repeats them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// A random number that distinguishes this timeline from a timeline with the same number in another archive.
    pub(crate) id: u64,
    pub(crate) cluster_id: u64,
    pub(crate) origin: Option<OriginMark>,
    pub(crate) beginning: Beginning,
    pub(crate) began: Point,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Segment {
    pub(crate) timeline: Identity,
    /// The name of the cluster history that the writing member belonged to, if the member knew the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<HistoryName>,
    pub(crate) sequence: u64,
    /// The hash of the previous segment. Empty in the first segment of a timeline.
    pub(crate) previous: String,
    /// Whether the body continues an entry that began in the previous segment. If false, readers discard an unfinished
    /// entry at the end of the previous segment: its writer stopped, and the entry is written again.
    pub(crate) resumes: bool,
    pub(crate) is_sealed: bool,
    /// The point after the last entry that is complete in this segment or an earlier segment.
    pub(crate) end: Point,
    pub(crate) witness: Witness,
    /// The size of all bodies of the timeline so far, before compression.
    pub(crate) total_bytes: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hashes: Option<Hashes>,
    #[serde(default)]
    pub(crate) steady_time: Option<SteadyTime>,
    /// The most recent clock jumps of the timeline, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) jumps: Vec<Jump>,
    #[serde(default, skip_serializing_if = "Readings::is_empty")]
    pub(crate) readings: Readings,
}

/// The evidence with which a new leader proves that the end of a segment belongs to its own history: the leader must
/// have the same log entry.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Witness {
    /// Index and fingerprint of the last entry with data, up to the segment's end. Both are zero if no entry has data.
    /// `None` if the writing member did not have that entry.
    pub(crate) entry: Option<(LogIndex, u32)>,
}

/// Refers to a segment at which reading can start or resume. If a restore of a full copy starts to replay after this
/// segment (the copy's anchor), the segment must end with a complete entry, so that the next segment can be decoded
/// without it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Link {
    pub(crate) sequence: u64,
    pub(crate) hash: String,
    pub(crate) end: Point,
    pub(crate) total_bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The folder of the full copy that this part belongs to.
    pub(crate) copy: String,
    pub(crate) number: usize,
    pub(crate) is_sealed: bool,
}

/// Describes a full copy. The manifest is written after all parts, and a copy without a manifest does not count.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) timeline: Identity,
    pub(crate) copy: String,
    /// The folder of the previous full copy. Readers use it to detect that the previous copy's manifest was lost.
    pub(crate) previous: Option<String>,
    /// A restore loads the copy, and then replays the segments that follow this anchor segment.
    pub(crate) anchor: Link,
    /// The copy holds the effects of the entries up to this index and revision.
    pub(crate) index: LogIndex,
    pub(crate) revision: i64,
    /// The lowest index that can be restored from this copy. It exceeds `index` if a compaction began while the copy
    /// was read from the backend.
    pub(crate) usable_index: LogIndex,
    /// This point and all later points can be restored from this copy.
    pub(crate) first: Point,
    /// The hash of each part.
    pub(crate) parts: Vec<String>,
    /// The size of the parts' bodies before compression.
    pub(crate) body_bytes: u64,
    /// A hash of the public keys for which the parts are encrypted. `None` if the parts are not encrypted.
    pub(crate) recipients: Option<String>,
    #[serde(default)]
    pub(crate) steady_time: Option<SteadyTime>,
}

impl Manifest {
    /// When the copy was complete, on the timeline's own clock, which ignores jumps of the wall clock. If the manifest
    /// does not record that time, the time of the copy's first restorable point stands in.
    pub(crate) fn steady_time(&self) -> SteadyTime {
        self.steady_time.unwrap_or_else(|| SteadyTime::of(&self.first))
    }
}

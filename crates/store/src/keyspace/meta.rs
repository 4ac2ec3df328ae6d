//! Bucket `meta`: the log position that the other buckets include, raft's configuration, compactions, and the storage
//! version.

use crate::RecordError;
use crate::gaps::Gaps;
use crate::revision::Revision;

/// The key under which the index of the last log entry whose effects are in the backend is stored, 8 bytes big-endian.
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// The key under which the term of the entry at `CONSISTENT_INDEX` is stored, 8 bytes big-endian.
pub const TERM: &[u8] = b"term";
/// The key under which raft's configuration is stored, as the JSON of `raftpb.ConfState`.
pub const CONF_STATE: &[u8] = b"confState";
/// The key under which the revision of the latest requested compaction is stored, encoded like a revision key.
pub const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
/// The key under which the revision of the latest completed compaction is stored, encoded like a revision key.
pub const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
/// The key under which the etcd version of the storage schema is stored, for example `3.7.0`. The record follows the
/// cluster version, and is absent while that version is unknown or below 3.6.
pub const STORAGE_VERSION: &[u8] = b"storageVersion";
/// The key under which the revisions that were skipped are stored: for each gap its first revision and its end, 8 bytes
/// big-endian each. etcd keeps the record, and ignores it.
pub const REVISION_GAPS: &[u8] = b"kvorumRevisionGaps";

pub fn number(value: u64) -> Box<[u8]> {
    Box::new(value.to_be_bytes())
}

pub fn parse_number(value: &[u8]) -> Result<u64, RecordError> {
    value.try_into().map(u64::from_be_bytes).map_err(|_| RecordError::NumberLength(value.len()))
}

pub fn compaction(main: i64) -> Box<[u8]> {
    Box::new(Revision::new(main, 0).to_key())
}

pub fn parse_compaction(value: &[u8]) -> Result<i64, RecordError> {
    Revision::from_key(value).map(|(revision, _)| revision.main).ok_or(RecordError::Revision)
}

pub fn gaps(gaps: &Gaps) -> Box<[u8]> {
    gaps.0.iter().flat_map(|gap| [gap.start, gap.end]).flat_map(i64::to_be_bytes).collect()
}

pub fn parse_gaps(value: &[u8]) -> Result<Gaps, RecordError> {
    let numbers: Vec<i64> =
        value.chunks(8).map(|number| parse_number(number).map(u64::cast_signed)).collect::<Result<_, _>>()?;
    if !numbers.len().is_multiple_of(2) || !numbers.is_sorted() || numbers.first().is_some_and(|first| *first < 1) {
        return Err(RecordError::Revision);
    }
    Ok(Gaps(numbers.chunks(2).map(|gap| gap[0]..gap[1]).collect()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn round_trip() {
        assert_eq!(&*super::number(258), &[0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(super::parse_number(&super::number(258)).ok(), Some(258));
        assert!(super::parse_number(b"short").is_err());
        assert_eq!(&*super::compaction(5), b"\0\0\0\0\0\0\0\x05_\0\0\0\0\0\0\0\0");
        assert_eq!(super::parse_compaction(&super::compaction(5)).ok(), Some(5));
        assert!(super::parse_compaction(b"short").is_err());
    }
}

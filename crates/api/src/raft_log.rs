//! Raft's stored data as plain values; in the messages of [`crate::raftpb`] all fields are optional.

use bytes::Bytes;

use crate::raftpb;

/// Raft's hard state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    pub term: u64,
    pub vote: u64,
    pub commit: u64,
}

/// A log entry.
#[derive(Clone, Debug, PartialEq)]
pub struct LogEntry {
    pub kind: raftpb::EntryType,
    pub term: u64,
    pub index: u64,
    pub data: Bytes,
}

impl LogEntry {
    /// Converts an entry from the write-ahead log. Absent fields count as zero, as in etcd.
    ///
    /// # Errors
    /// The entry has a type that etcd does not know.
    pub fn from_message(entry: raftpb::Entry) -> Result<Self, String> {
        let index = entry.index.unwrap_or(0);
        let kind = raftpb::EntryType::try_from(entry.r#type.unwrap_or(0))
            .map_err(|error| format!("entry {index} of the write-ahead log: {error}"))?;
        Ok(Self { kind, term: entry.term.unwrap_or(0), index, data: entry.data.unwrap_or_default() })
    }
}

//! Raft's stored data as plain values; in the messages of [`crate::raftpb`] all fields are optional.

use bytes::Bytes;

use crate::{HistoryName, LogIndex, MemberId, Term, raftpb};

/// Raft's hard state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    pub term: Term,
    pub vote: Option<MemberId>,
    pub commit: LogIndex,
}

/// The index and the term of an entry, which identify it in a cluster. The default is the end of an empty log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Position {
    pub index: LogIndex,
    pub term: Term,
}

impl Position {
    /// Compares the last entries of two logs as Raft does in an election: by term, and then by index.
    pub fn is_older_than(self, other: Self) -> bool {
        (self.term, self.index) < (other.term, other.index)
    }
}

/// Where a forced new cluster, such as that of `kvorumutl recover`, has left the history of its former cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fork {
    /// The name of the new history.
    pub history: HistoryName,
    /// The name of the former history, if it had one.
    pub parent: Option<HistoryName>,
    /// The last entry that the new history took over from `parent`.
    pub shared: Position,
    /// The last entry that it shares with every earlier history. Differs from `shared` if `parent` was forced too.
    pub shared_with_all: Position,
}

impl Fork {
    /// Whether the new history may lack the entry at `position` in the log of a member whose history has the name
    /// `own`.
    pub fn lacks(self, own: Option<HistoryName>, position: Position) -> bool {
        let shared = if own == self.parent { self.shared } else { self.shared_with_all };
        own != Some(self.history) && (position.index > shared.index || position.term > shared.term)
    }

    /// The fork of a saved or received history, if that began with a forced new cluster.
    pub fn of_history(history: &raftpb::History) -> Option<Self> {
        let fork = history.fork?;
        Some(Self {
            history: HistoryName(history.name?),
            parent: fork.parent.map(HistoryName),
            shared: Position { index: LogIndex(fork.index()), term: Term(fork.term()) },
            shared_with_all: Position { index: LogIndex(fork.first_index()), term: Term(fork.first_term()) },
        })
    }
}

/// A log entry.
#[derive(Clone, Debug, PartialEq)]
pub struct LogEntry {
    pub kind: raftpb::EntryType,
    pub term: Term,
    pub index: LogIndex,
    pub data: Bytes,
}

#[derive(Debug, thiserror::Error)]
#[error("entry {index} of the write-ahead log: {error}")]
pub struct UnknownEntryType {
    index: LogIndex,
    error: prost::UnknownEnumValue,
}

impl LogEntry {
    pub fn position(&self) -> Position {
        Position { index: self.index, term: self.term }
    }

    /// Converts an entry from the write-ahead log. Absent fields count as zero, as in etcd.
    pub fn from_message(entry: raftpb::Entry) -> Result<Self, UnknownEntryType> {
        let index = LogIndex(entry.index());
        let kind = raftpb::EntryType::try_from(entry.r#type.unwrap_or(0))
            .map_err(|error| UnknownEntryType { index, error })?;
        Ok(Self { kind, term: Term(entry.term()), index, data: entry.data.unwrap_or_default() })
    }
}

impl raftpb::Message {
    pub fn sender(&self) -> MemberId {
        MemberId(self.from())
    }

    pub fn recipient(&self) -> MemberId {
        MemberId(self.to())
    }
}

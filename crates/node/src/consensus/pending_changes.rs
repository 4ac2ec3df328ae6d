//! Tracks the configuration changes that are in the log but not applied yet.
//!
//! The list is derived from the log alone. A message that raft ignores adds no change, and overwriting an entry removes
//! its change.

use bytes::Bytes;
use kvorum_api::{LogEntry, LogIndex, MemberId, raftpb};

use super::decode_conf_change;

#[derive(Default)]
pub(super) struct PendingChanges(Vec<PendingChange>);

struct PendingChange {
    index: LogIndex,
    removed_member: Option<MemberId>,
}

impl PendingChanges {
    /// Records the changes in newly appended entries. Changes at or after the first entry's index are dropped, because
    /// those entries were overwritten.
    pub(super) fn record_appended(&mut self, entries: &[LogEntry]) {
        let Some(first) = entries.first() else { return };
        self.0.retain(|change| change.index < first.index);
        for entry in entries.iter().filter(|entry| entry.kind == raftpb::EntryType::EntryConfChange) {
            self.0.push(PendingChange { index: entry.index, removed_member: removed_member(&entry.data) });
        }
    }

    pub(super) fn record_applied(&mut self, index: LogIndex) {
        self.0.retain(|change| change.index > index);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The index of the first change after `index`.
    pub(super) fn first_after(&self, index: LogIndex) -> Option<LogIndex> {
        self.0.iter().map(|change| change.index).find(|change| *change > index)
    }

    /// The index of the first change that removes the member.
    pub(super) fn removal_of(&self, member_id: MemberId) -> Option<LogIndex> {
        self.0.iter().find(|change| change.removed_member == Some(member_id)).map(|change| change.index)
    }
}

/// The member that an encoded `ConfChange` removes, if any.
pub fn removed_member(change: &Bytes) -> Option<MemberId> {
    let change = decode_conf_change(change).ok()?;
    change.node_id.map(MemberId).filter(|_| change.r#type() == raftpb::ConfChangeType::ConfChangeRemoveNode)
}

//! Converts between etcd's messages and the raft crate's. The crate numbers the types of configuration changes
//! differently, and its messages have fields that etcd does not know. This module hides both differences.

use bytes::Bytes;
use kvorum_api::{LogIndex, MemberId, Term, raftpb};
use raft::eraftpb::{self, ConfChangeType, Entry, EntryType, Message, MessageType, Snapshot};

use super::{HardState, LogEntry};

/// Translates a configuration change for the raft crate; `None` for `UpdateNode` and unknown types.
pub(super) fn translate_conf_change(change: &raftpb::ConfChange) -> Option<eraftpb::ConfChange> {
    let kind = match raftpb::ConfChangeType::try_from(change.r#type.unwrap_or(0)).ok()? {
        raftpb::ConfChangeType::ConfChangeAddNode => ConfChangeType::AddNode,
        raftpb::ConfChangeType::ConfChangeRemoveNode => ConfChangeType::RemoveNode,
        raftpb::ConfChangeType::ConfChangeAddLearnerNode => ConfChangeType::AddLearnerNode,
        raftpb::ConfChangeType::ConfChangeUpdateNode => return None,
    };
    let mut translated = eraftpb::ConfChange { node_id: change.node_id.unwrap_or(0), ..Default::default() };
    translated.set_change_type(kind);
    Some(translated)
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("configuration change: {0}")]
pub struct UnreadableChange(prost::DecodeError);

/// Decodes the data of a configuration change entry as etcd does. The raft crate has its own parser, which never sees
/// this data (see `step_proposal`).
pub fn decode_conf_change(data: &Bytes) -> Result<raftpb::ConfChange, UnreadableChange> {
    kvorum_store::decode(data).map_err(UnreadableChange)
}

pub(super) fn to_raft_entry(entry: &LogEntry) -> Entry {
    let mut converted =
        Entry { term: entry.term.0, index: entry.index.0, data: entry.data.clone(), ..Entry::default() };
    converted.set_entry_type(to_raft_kind(entry.kind));
    converted
}

pub(super) fn to_raft_kind(kind: raftpb::EntryType) -> EntryType {
    match kind {
        raftpb::EntryType::EntryNormal => EntryType::EntryNormal,
        raftpb::EntryType::EntryConfChange => EntryType::EntryConfChange,
        raftpb::EntryType::EntryConfChangeV2 => EntryType::EntryConfChangeV2,
    }
}

pub(super) fn from_raft_entry(entry: &Entry) -> LogEntry {
    LogEntry {
        kind: match entry.get_entry_type() {
            EntryType::EntryNormal => raftpb::EntryType::EntryNormal,
            EntryType::EntryConfChange => raftpb::EntryType::EntryConfChange,
            EntryType::EntryConfChangeV2 => raftpb::EntryType::EntryConfChangeV2,
        },
        term: Term(entry.term),
        index: LogIndex(entry.index),
        data: entry.data.clone(),
    }
}

pub(super) fn to_raft_hard_state(state: HardState) -> eraftpb::HardState {
    eraftpb::HardState {
        term: state.term.0,
        vote: MemberId::to_wire(state.vote),
        commit: state.commit.0,
        ..Default::default()
    }
}

pub(super) fn to_raft_conf_state(state: &raftpb::ConfState) -> eraftpb::ConfState {
    let mut converted = eraftpb::ConfState {
        voters: state.voters.clone(),
        learners: state.learners.clone(),
        voters_outgoing: state.voters_outgoing.clone(),
        learners_next: state.learners_next.clone(),
        ..Default::default()
    };
    converted.auto_leave = state.auto_leave.unwrap_or(false);
    converted
}

pub(super) fn from_raft_conf_state(state: &eraftpb::ConfState) -> raftpb::ConfState {
    // Raft keeps the ids in hash sets; sorting makes their order deterministic.
    let sorted = |ids: &[u64]| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    };
    raftpb::ConfState {
        voters: sorted(&state.voters),
        learners: sorted(&state.learners),
        voters_outgoing: sorted(&state.voters_outgoing),
        learners_next: sorted(&state.learners_next),
        auto_leave: Some(state.auto_leave),
    }
}

/// Converts an already validated message from a peer for the raft crate.
pub(super) fn to_raft_message(message: raftpb::Message, kind: MessageType) -> Message {
    let mut converted = Message {
        to: message.to.unwrap_or(0),
        from: message.from.unwrap_or(0),
        term: message.term.unwrap_or(0),
        log_term: message.log_term.unwrap_or(0),
        index: message.index.unwrap_or(0),
        commit: message.commit.unwrap_or(0),
        reject: message.reject.unwrap_or(false),
        reject_hint: message.reject_hint.unwrap_or(0),
        context: message.context.unwrap_or_default(),
        ..Message::default()
    };
    converted.set_msg_type(kind);

    let entries: Vec<Entry> = message.entries.into_iter().map(to_raft_entry_from_wire).collect();
    converted.set_entries(entries.into());

    if let Some(snapshot) = message.snapshot {
        let metadata = snapshot.metadata.unwrap_or_default();
        let mut to = Snapshot { data: snapshot.data.unwrap_or_default(), ..Snapshot::default() };
        to.mut_metadata().index = metadata.index.unwrap_or(0);
        to.mut_metadata().term = metadata.term.unwrap_or(0);
        to.mut_metadata().set_conf_state(to_raft_conf_state(&metadata.conf_state.unwrap_or_default()));
        converted.set_snapshot(to);
    }
    converted
}

fn to_raft_entry_from_wire(entry: raftpb::Entry) -> Entry {
    let kind = raftpb::EntryType::try_from(entry.r#type.unwrap_or(0)).unwrap_or(raftpb::EntryType::EntryNormal);
    let mut converted = Entry {
        term: entry.term.unwrap_or(0),
        index: entry.index.unwrap_or(0),
        data: entry.data.unwrap_or_default(),
        ..Entry::default()
    };
    converted.set_entry_type(to_raft_kind(kind));
    converted
}

/// Converts an outgoing message to etcd's form. Numeric fields are always written, even zeros, as in etcd up to 3.6.
pub(super) fn from_raft_message(mut message: Message) -> raftpb::Message {
    let kind = message.get_msg_type();
    let snapshot = (kind == MessageType::MsgSnapshot).then(|| {
        let snapshot = message.take_snapshot();
        raftpb::Snapshot {
            data: Some(snapshot.data.clone()),
            metadata: Some(raftpb::SnapshotMetadata {
                conf_state: Some(from_raft_conf_state(snapshot.get_metadata().get_conf_state())),
                index: Some(snapshot.get_metadata().index),
                term: Some(snapshot.get_metadata().term),
            }),
        }
    });

    // The commit index in a vote request is an extension of the raft crate; etcd leaves the field zero.
    let is_vote = matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
    raftpb::Message {
        r#type: Some(kind as i32),
        to: Some(message.to),
        from: Some(message.from),
        term: Some(message.term),
        log_term: Some(message.log_term),
        index: Some(message.index),
        commit: Some(if is_vote { 0 } else { message.commit }),
        reject: Some(message.reject),
        reject_hint: Some(message.reject_hint),
        context: (!message.context.is_empty()).then(|| message.context.clone()),
        entries: message.take_entries().into_iter().map(|entry| to_wire_entry(&entry)).collect(),
        snapshot,
        ..raftpb::Message::default()
    }
}

fn to_wire_entry(entry: &Entry) -> raftpb::Entry {
    raftpb::Entry {
        r#type: Some(from_raft_entry(entry).kind as i32),
        term: Some(entry.term),
        index: Some(entry.index),
        data: (!entry.data.is_empty()).then(|| entry.data.clone()),
    }
}

/// The raft crate's type for a message type of etcd; `None` for types that are never sent between members.
pub(super) fn to_raft_message_type(kind: i32) -> Option<MessageType> {
    use raftpb::MessageType as Wire;
    Some(match Wire::try_from(kind).ok()? {
        Wire::MsgProp => MessageType::MsgPropose,
        Wire::MsgApp => MessageType::MsgAppend,
        Wire::MsgAppResp => MessageType::MsgAppendResponse,
        Wire::MsgVote => MessageType::MsgRequestVote,
        Wire::MsgVoteResp => MessageType::MsgRequestVoteResponse,
        Wire::MsgSnap => MessageType::MsgSnapshot,
        Wire::MsgHeartbeat => MessageType::MsgHeartbeat,
        Wire::MsgHeartbeatResp => MessageType::MsgHeartbeatResponse,
        Wire::MsgTransferLeader => MessageType::MsgTransferLeader,
        Wire::MsgTimeoutNow => MessageType::MsgTimeoutNow,
        Wire::MsgReadIndex => MessageType::MsgReadIndex,
        Wire::MsgReadIndexResp => MessageType::MsgReadIndexResp,
        Wire::MsgPreVote => MessageType::MsgRequestPreVote,
        Wire::MsgPreVoteResp => MessageType::MsgRequestPreVoteResponse,
        Wire::MsgHup
        | Wire::MsgBeat
        | Wire::MsgUnreachable
        | Wire::MsgSnapStatus
        | Wire::MsgCheckQuorum
        | Wire::MsgStorageAppend
        | Wire::MsgStorageAppendResp
        | Wire::MsgStorageApply
        | Wire::MsgStorageApplyResp
        | Wire::MsgForgetLeader => return None,
    })
}

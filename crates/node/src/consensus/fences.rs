//! Validates raft messages between members, both incoming and outgoing.
//!
//! The raft crate panics on malformed messages, which a damaged or foreign peer can send. Here such a message is
//! refused with a reason, and has no other effect. Outgoing messages must pass the same checks, because etcd trusts its
//! peers: an append with a gap would corrupt an etcd member's log permanently.

use kvorum_api::{HistoryName, LogIndex, raftpb};
use raft::eraftpb::MessageType;

use super::convert::{UnreadableChange, decode_conf_change, to_raft_message_type};

/// The highest valid term or index. Real terms and indexes never get this high. The limit exists because raft adds to
/// these numbers without checking for overflow.
const POSITION_MAX: u64 = i64::MAX as u64;

/// Why a message from a peer is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    #[error(transparent)]
    Invalid(#[from] InvalidMessage),
    /// The message is well formed, but proves that its sender or this member has lost data.
    #[error(transparent)]
    DataLoss(DataLoss),
}

/// Data loss that a message proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataLoss {
    /// This member has lost entries that it had acknowledged.
    #[error("this member confirmed entries up to {confirmed}, but its log, which ends at {last}, lacks some")]
    Here { confirmed: LogIndex, last: LogIndex },
    /// This member lacks entries that it had acknowledged, because it was restored again, and has committed nothing
    /// since. It can start again once the other members are restored too.
    #[error("this member was restored again after it had confirmed entries up to {confirmed}")]
    RestoredAlone { confirmed: LogIndex },
    /// The leader lacks an entry that is committed on this member.
    #[error("the leader has a different entry at index {index}, which is committed here")]
    AtTheLeader { index: LogIndex },
    /// The data of this member and of the leader come from different restores, or only one of the two was restored.
    #[error("this member is of the history {own}, the leader of {other}")]
    OtherHistory { own: HistoryName, other: HistoryName },
}

/// A defect that no message of a correct member has. Terms, indexes and types are given as they were on the wire.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMessage {
    #[error(
        "the sender's data are of another history: one of the two was restored without the other, from another point, \
         or from an older copy of its disk. Restore all members from the same snapshot, or replace the one that differs"
    )]
    OtherHistory,
    #[error("message type {0} is never sent between members")]
    Type(i32),
    #[error("{} without a sender", .0.as_str_name())]
    NoSender(raftpb::MessageType),
    #[error("{} with a term or index that is too large", .0.as_str_name())]
    TooLarge(raftpb::MessageType),
    #[error("{} of term {term}", kind.as_str_name())]
    Term { kind: raftpb::MessageType, term: u64 },
    #[error("{} with {entries} entries instead of one", kind.as_str_name())]
    ReadContexts { kind: raftpb::MessageType, entries: usize },
    #[error("a proposal without entries")]
    EmptyProposal,
    #[error("a proposal of a kind that etcd 3.7 does not write")]
    ProposalKind,
    #[error(transparent)]
    Change(#[from] UnreadableChange),
    #[error("an append after entry {index} of term {term}")]
    AppendStart { index: u64, term: u64 },
    #[error("an append with entry {entry_index} of term {entry_term} after entry {index} of term {term}")]
    AppendOrder { entry_index: u64, entry_term: u64, index: u64, term: u64 },
    #[error("entry {0} is of an unknown kind")]
    EntryKind(u64),
    #[error("an append with entry {index} of term {term}, which is not in this log")]
    NotInLog { index: u64, term: u64 },
    #[error("entry {index} is called committed, but the commit index is {committed}")]
    NotCommitted { index: u64, committed: u64 },
    #[error("entry {index} is acknowledged, but the log ends at {last}")]
    NotStored { index: u64, last: u64 },
    #[error("a snapshot without {0}")]
    SnapshotLacks(&'static str),
    #[error("a snapshot in a joint configuration, which etcd does not use")]
    JointConfiguration,
    #[error("a snapshot with an invalid configuration")]
    Configuration,
    #[error("a snapshot at entry {index} of term {term}, but the committed entry has another term")]
    SnapshotTerm { index: u64, term: u64 },
}

/// What the checks need to know about the log.
pub(super) trait LogView {
    fn last_index(&self) -> u64;
    fn committed(&self) -> u64;
    /// The current term of this member.
    fn current_term(&self) -> u64;
    fn is_leader(&self) -> bool;
    /// `None` if the log does not hold the entry.
    fn term(&self, index: u64) -> Option<u64>;
}

/// Checks a message from a peer.
pub(super) fn check_incoming(message: &raftpb::Message, log: &impl LogView) -> Result<MessageType, MessageError> {
    let kind = check_header(message)?;
    let message_term = message.term.unwrap_or(0);

    match kind {
        // A message from a former leader needs no further check: raft only replies with the newer term.
        MessageType::MsgAppend | MessageType::MsgHeartbeat if message_term < log.current_term() => return Ok(kind),
        // Raft ignores a response that was sent to this member before it stepped down. Its log may have become shorter
        // since, so the response must not be checked against the log.
        MessageType::MsgAppendResponse if !log.is_leader() || message_term < log.current_term() => return Ok(kind),
        _ => check_body(message, kind)?,
    }

    match kind {
        MessageType::MsgAppend => check_committed_entries(message, log)?,
        MessageType::MsgAppendResponse => check_acknowledged(message, log)?,
        // The commit index in a heartbeat never exceeds what this member has acknowledged to the leader.
        MessageType::MsgHeartbeat if message.commit() > log.last_index() => {
            let loss = DataLoss::Here { confirmed: LogIndex(message.commit()), last: LogIndex(log.last_index()) };
            return Err(MessageError::DataLoss(loss));
        }
        MessageType::MsgSnapshot => check_committed_snapshot(message, log)?,
        _ => {}
    }
    Ok(kind)
}

/// Checks a message of this member before it is sent: by the rules for incoming messages, and against the log.
pub(super) fn check_outgoing(message: &raftpb::Message, log: &impl LogView) -> Result<(), InvalidMessage> {
    let kind = check_header(message)?;
    check_body(message, kind)?;

    // A message from an earlier term is outdated, not wrong: the log may have changed since.
    if message.term.unwrap_or(0) != log.current_term() {
        return Ok(());
    }

    match kind {
        MessageType::MsgAppend if log.is_leader() => {
            let previous = (message.index.unwrap_or(0), message.log_term.unwrap_or(0));
            let last = message.entries.last().map_or(previous, |entry| (entry.index(), entry.term()));
            for (index, term) in [previous, last] {
                if index > log.last_index() || log.term(index).is_some_and(|known| known != term) {
                    return Err(InvalidMessage::NotInLog { index, term });
                }
            }
            check_commit(message.commit.unwrap_or(0), log)
        }
        MessageType::MsgHeartbeat => check_commit(message.commit.unwrap_or(0), log),
        MessageType::MsgReadIndexResp => check_commit(message.index.unwrap_or(0), log),
        MessageType::MsgAppendResponse => check_acknowledged(message, log),
        _ => Ok(()),
    }
}

fn check_commit(index: u64, log: &impl LogView) -> Result<(), InvalidMessage> {
    if index > log.committed() {
        return Err(InvalidMessage::NotCommitted { index, committed: log.committed() });
    }
    Ok(())
}

fn check_acknowledged(message: &raftpb::Message, log: &impl LogView) -> Result<(), InvalidMessage> {
    let index = message.index.unwrap_or(0);
    if !message.reject.unwrap_or(false) && index > log.last_index() {
        return Err(InvalidMessage::NotStored { index, last: log.last_index() });
    }
    Ok(())
}

/// Checks what all messages have in common.
fn check_header(message: &raftpb::Message) -> Result<MessageType, InvalidMessage> {
    let number = message.r#type.unwrap_or(0);
    let kind = to_raft_message_type(number).ok_or(InvalidMessage::Type(number))?;
    if message.from.unwrap_or(0) == 0 {
        return Err(InvalidMessage::NoSender(message.r#type()));
    }

    let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    let positions = [message.term, message.log_term, message.index, message.commit, message.reject_hint];
    let snapshot_positions = metadata.map_or([None; 2], |metadata| [metadata.index, metadata.term]);
    let history_positions = message.history.as_ref().map_or([None; 5], |history| {
        [history.skipped_to, history.commit_index, history.commit_term, history.last_index, history.last_term_index]
    });
    let all_positions = positions.iter().chain(&snapshot_positions).chain(&history_positions);
    if all_positions.flatten().any(|position| *position > POSITION_MAX) {
        return Err(InvalidMessage::TooLarge(message.r#type()));
    }

    let message_term = message.term.unwrap_or(0);
    // Only requests that are forwarded to the leader may lack a term; raft would panic when replying to any other
    // message without a term. A proposal has a term only if no leader of another term may append it (see `binding`).
    let is_term_valid = match kind {
        MessageType::MsgPropose => true,
        MessageType::MsgReadIndex => message_term == 0,
        _ => message_term != 0,
    };
    if !is_term_valid {
        return Err(InvalidMessage::Term { kind: message.r#type(), term: message_term });
    }
    Ok(kind)
}

/// Checks what a message of this type must contain, regardless of the log.
fn check_body(message: &raftpb::Message, kind: MessageType) -> Result<(), InvalidMessage> {
    match kind {
        MessageType::MsgPropose => check_proposal(&message.entries),
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp if message.entries.len() != 1 => {
            Err(InvalidMessage::ReadContexts { kind: message.r#type(), entries: message.entries.len() })
        }
        MessageType::MsgAppend => check_append(message),
        MessageType::MsgSnapshot => check_snapshot(message.snapshot.as_ref()),
        _ => Ok(()),
    }
}

fn check_proposal(entries: &[raftpb::Entry]) -> Result<(), InvalidMessage> {
    if entries.is_empty() {
        return Err(InvalidMessage::EmptyProposal);
    }
    for entry in entries {
        match raftpb::EntryType::try_from(entry.r#type.unwrap_or(0)) {
            Ok(raftpb::EntryType::EntryNormal) => {}
            Ok(raftpb::EntryType::EntryConfChange) => {
                decode_conf_change(entry.data.as_ref().unwrap_or(&bytes::Bytes::new()))?;
            }
            _ => return Err(InvalidMessage::ProposalKind),
        }
    }
    Ok(())
}

/// Checks that the entries of an append have consecutive indexes and valid terms, starting from the position that the
/// message names as their predecessor.
fn check_append(message: &raftpb::Message) -> Result<(), InvalidMessage> {
    let mut term = message.log_term.unwrap_or(0);
    let mut index = message.index.unwrap_or(0);
    // Raft gives an index beyond its log the term 0. A predecessor with term 0 would therefore match, and raft would
    // append after a gap.
    if (index == 0) != (term == 0) {
        return Err(InvalidMessage::AppendStart { index, term });
    }

    for entry in &message.entries {
        let entry_index = entry.index.unwrap_or(0);
        let entry_term = entry.term.unwrap_or(0);
        if Some(entry_index) != index.checked_add(1)
            || entry_term < term.max(1)
            || entry_term > message.term.unwrap_or(0)
        {
            return Err(InvalidMessage::AppendOrder { entry_index, entry_term, index, term });
        }
        if raftpb::EntryType::try_from(entry.r#type.unwrap_or(0)).is_err() {
            return Err(InvalidMessage::EntryKind(entry_index));
        }
        index = entry_index;
        term = entry_term;
    }
    Ok(())
}

/// Checks that an append does not contradict the entries that are committed here, because a correct leader has all of
/// them. A committed entry that this log has dropped cannot have a later term than the last committed entry.
fn check_committed_entries(message: &raftpb::Message, log: &impl LogView) -> Result<(), MessageError> {
    let committed = log.committed();
    let differs = |(index, term): &(u64, u64)| match log.term(*index) {
        Some(known) => known != *term,
        None => log.term(committed).is_some_and(|last| last < *term),
    };

    let entries = message.entries.iter().map(|entry| (entry.index(), entry.term()));
    let positions = std::iter::once((message.index(), message.log_term())).chain(entries);
    match positions.take_while(|(index, _)| *index <= committed).find(differs) {
        Some((index, _)) => Err(MessageError::DataLoss(DataLoss::AtTheLeader { index: LogIndex(index) })),
        None => Ok(()),
    }
}

fn check_snapshot(snapshot: Option<&raftpb::Snapshot>) -> Result<(), InvalidMessage> {
    let metadata =
        snapshot.and_then(|snapshot| snapshot.metadata.as_ref()).ok_or(InvalidMessage::SnapshotLacks("metadata"))?;
    if metadata.index.unwrap_or(0) == 0 || metadata.term.unwrap_or(0) == 0 {
        return Err(InvalidMessage::SnapshotLacks("a position"));
    }

    let state = metadata.conf_state.as_ref().ok_or(InvalidMessage::SnapshotLacks("a configuration"))?;
    if !state.voters_outgoing.is_empty() || !state.learners_next.is_empty() || state.auto_leave() {
        return Err(InvalidMessage::JointConfiguration);
    }

    let mut ids: Vec<u64> = state.voters.iter().chain(&state.learners).copied().collect();
    ids.sort_unstable();
    let distinct = ids.windows(2).all(|pair| pair[0] != pair[1]);
    if state.voters.is_empty() || !distinct || ids[0] == 0 {
        return Err(InvalidMessage::Configuration);
    }
    Ok(())
}

/// Refuses a snapshot whose term contradicts a committed entry. Raft itself would accept such a snapshot at the commit
/// index.
fn check_committed_snapshot(message: &raftpb::Message, log: &impl LogView) -> Result<(), InvalidMessage> {
    let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    let (index, term) = metadata.map_or((0, 0), |metadata| (metadata.index(), metadata.term()));
    if index <= log.committed() && log.term(index).is_some_and(|known| known != term) {
        return Err(InvalidMessage::SnapshotTerm { index, term });
    }
    Ok(())
}

//! Lets a member that has just restarted compare logs with the other voters before it helps to elect a leader.
//!
//! A disk can lose the last writes without a trace, so the member may have confirmed entries that it no longer has.
//! Suppose that A and B store a write while C is down, and that B's disk then loses it. Raft would let B and C elect a
//! leader without the write, although A still has it. So B asks all voters about their logs, and lets the one with the
//! newest log go first.
//!
//! The questions are pre-votes, which change nothing at their recipient, and which etcd answers too. The member only
//! delays messages, as a network may, so Raft's safety is not affected. Its patience is limited, because the cluster
//! must survive a voter that is down or cannot win.

use std::collections::BTreeMap;

use kvorum_api::{LogIndex, MemberId, Position, Term};
use raft::eraftpb::{Message, MessageType};

use super::Consensus;

/// How many election timeouts the member waits for a voter that has not answered. A running voter ignores pre-votes for
/// one timeout after its leader's last heartbeat.
const TIMEOUTS_FOR_SILENT_VOTER: usize = 2;

/// How many election timeouts the member waits for a voter with a newer log. That voter campaigns at least once in two
/// timeouts.
const TIMEOUTS_FOR_NEWER_LOG: usize = 5;

pub(super) struct LogComparison {
    /// What the other members have revealed about their logs.
    logs: BTreeMap<MemberId, KnownLog>,
    /// Counted from the first message in `logs`, so that time alone uses up no patience; until then, from the start.
    ticks: usize,
    /// The messages that wait. Each sender has at most one of each type.
    delayed: Vec<Message>,
    /// The configured `--pre-vote`. During the comparison the member always uses pre-votes, so that it raises no term.
    pre_vote: bool,
}

#[derive(Clone, Copy)]
enum KnownLog {
    /// The log ends at this position or earlier.
    AtMost(Position),
    /// The member has refused a pre-vote, so its log may be newer than any other.
    Newer,
}

impl Consensus {
    /// Begins the comparison. Must be called at every start on existing data. The comparison ends once this member
    /// knows a leader.
    pub fn compare_logs_before_voting(&mut self) {
        let pre_vote = std::mem::replace(&mut self.raw.raft.pre_vote, true);
        self.log_comparison = Some(LogComparison { logs: BTreeMap::new(), ticks: 0, delayed: Vec::new(), pre_vote });
    }

    /// Returns the message if raft may see it now, and otherwise keeps it for later.
    pub(super) fn delay_for_log_comparison(&mut self, message: Message) -> Option<Message> {
        self.end_log_comparison_if_led();
        let own = self.last_position();
        let Some(comparison) = &mut self.log_comparison else { return Some(message) };

        comparison.learn(&message, own);
        if self.could_overlook_newer_log(&message) {
            let delayed = &mut self.log_comparison.as_mut()?.delayed;
            delayed.retain(|earlier| (earlier.from, earlier.msg_type) != (message.from, message.msg_type));
            delayed.push(message);
            return None;
        }
        Some(message)
    }

    /// Asks the other voters again, and passes raft the delayed messages that need not wait any longer.
    pub(super) fn tick_log_comparison(&mut self) {
        self.end_log_comparison_if_led();
        let Some(comparison) = &mut self.log_comparison else { return };
        comparison.ticks += 1;
        let is_asking = comparison.ticks < TIMEOUTS_FOR_SILENT_VOTER * self.election_ticks;

        // This member's own campaign goes first. If it also helped another one, the two would split the vote.
        let mut delayed = std::mem::take(&mut comparison.delayed);
        delayed.sort_by_key(|message| message.msg_type != MessageType::MsgRequestPreVoteResponse);
        for message in delayed {
            match (self.could_overlook_newer_log(&message), &mut self.log_comparison) {
                (true, Some(comparison)) => comparison.delayed.push(message),
                _ => self.step_checked(message),
            }
        }

        if is_asking && self.raw.raft.promotable() && !self.must_not_campaign_yet() {
            self.ask_for_logs();
        }
    }

    /// Drops the delayed messages too: they belong to elections that are over.
    fn end_log_comparison_if_led(&mut self) {
        if self.leader().is_some()
            && let Some(comparison) = self.log_comparison.take()
        {
            self.raw.raft.pre_vote = comparison.pre_vote;
        }
    }

    /// Sends a pre-vote to each other voter, without becoming a candidate. Its answer says whether that voter's log is
    /// newer, and a voter that has restarted too learns where this log ends.
    fn ask_for_logs(&mut self) {
        let own = self.last_position();
        let request = Message {
            msg_type: MessageType::MsgRequestPreVote,
            from: self.id().0,
            term: self.term().0 + 1,
            log_term: own.term.0,
            index: own.index.0,
            ..Message::default()
        };
        for voter in self.other_voters() {
            self.raw.raft.msgs.push(Message { to: voter.0, ..request.clone() });
        }
    }

    /// Whether the message helps a candidate, this member included, although a voter that is still waited for may have
    /// a newer log.
    fn could_overlook_newer_log(&self, message: &Message) -> bool {
        let Some(comparison) = &self.log_comparison else { return false };
        let candidate = match message.msg_type {
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => log_of_candidate(message),
            MessageType::MsgRequestPreVoteResponse if !message.reject => self.last_position(),
            _ => return false,
        };

        let timeouts = comparison.ticks / self.election_ticks;
        self.other_voters().iter().any(|voter| match comparison.logs.get(voter) {
            None => timeouts < TIMEOUTS_FOR_SILENT_VOTER,
            Some(KnownLog::AtMost(end)) if !candidate.is_older_than(*end) => false,
            Some(_) => timeouts < TIMEOUTS_FOR_NEWER_LOG,
        })
    }

    fn other_voters(&self) -> Vec<MemberId> {
        self.voters().into_iter().filter(|voter| *voter != self.id()).collect()
    }
}

impl LogComparison {
    /// Notes what the message reveals about its sender's log. `own` is where this member's log ends.
    fn learn(&mut self, message: &Message, own: Position) {
        let sender = MemberId(message.from);
        let log = match (message.msg_type, self.logs.get(&sender)) {
            (MessageType::MsgRequestPreVote | MessageType::MsgRequestVote, _) => {
                KnownLog::AtMost(log_of_candidate(message))
            }
            // A response says less than the sender's own request.
            (MessageType::MsgRequestPreVoteResponse, Some(KnownLog::AtMost(_))) => return,
            (MessageType::MsgRequestPreVoteResponse, _) if message.reject => KnownLog::Newer,
            (MessageType::MsgRequestPreVoteResponse, _) => KnownLog::AtMost(own),
            _ => return,
        };

        if self.logs.is_empty() {
            self.ticks = 0;
        }
        self.logs.insert(sender, log);
    }
}

/// Where the log of the member ends that has sent this request for a vote or pre-vote.
pub(super) fn log_of_candidate(request: &Message) -> Position {
    Position { index: LogIndex(request.index), term: Term(request.log_term) }
}

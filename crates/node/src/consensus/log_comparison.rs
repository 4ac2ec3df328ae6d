//! After a start, a member compares its log and its term with those of the other voters, before it votes for a
//! candidate or follows a leader.
//!
//! A disk can lose the last writes without a trace, so the member may have confirmed entries that it no longer has.
//! Suppose that A and B store a write while C is down, and that B's disk then loses it. Raft would let B and C elect a
//! leader without the write, although A still has it. So B asks the voters about their logs, and lets the one with the
//! newest log go first. B may also have forgotten a term, and so asks for theirs before it follows a leader.
//!
//! The member asks with pre-vote requests, which change nothing at their recipient, and which etcd answers too. It only
//! delays and drops messages, as a network may, so Raft's safety is not affected. It waits for a limited time, because
//! the cluster must survive a voter that is down or cannot win. The exception is a running peer that shows signs of
//! entries which this member has lost: the member then waits for as long as that peer keeps sending.

use std::collections::BTreeMap;

use kvorum_api::{LogIndex, MemberId, Position, Term};
use raft::eraftpb::{Message, MessageType};

use super::Consensus;

/// A running voter without a leader campaigns at least once in this many election timeouts. An election waits this long
/// for a voter that is silent.
const TIMEOUTS_BETWEEN_CAMPAIGNS: usize = 2;

/// How many election timeouts an election waits for a voter with a newer log to win, and after the last sign that
/// this member has lost entries.
const TIMEOUTS_FOR_NEWER_LOG: usize = 5;

/// While a voter has not answered, the member ignores a leader for at most an election timeout divided by this number.
/// The time is short, because a leader that hears no quorum for a whole timeout steps down.
const TIMEOUT_DIVISOR_FOR_LEADER: usize = 3;

#[derive(Default)]
pub(super) struct LogComparison {
    /// Ticks since the start.
    now: usize,
    /// The members that were heard since this member last had a leader.
    peers: BTreeMap<MemberId, Peer>,
    /// When a leader, or a candidate that has won its pre-vote, was last heard.
    claimed_at: Option<usize>,
    /// When a message last reported that this member has lost entries.
    loss_reported_at: Option<usize>,
    /// For how many ticks in a row this member has kept a leader or a majority waiting. It is 0 in a minority.
    waited: usize,
    /// The messages of elections that wait. Each sender has at most one of each type.
    delayed: Vec<Message>,
    /// The configured `--pre-vote`. During the comparison the member always uses pre-votes, so that it raises no term.
    pre_vote: bool,
    /// The voters that a peer has listed for this member when it joined.
    voters_at_join: Vec<MemberId>,
}

struct Peer {
    heard_at: usize,
    /// The peer's log ends here or earlier. `None` if it may be newer than any other.
    log_end: Option<Position>,
    /// Whether the peer records how far this member has stored the log, and reports a loss. etcd does not.
    keeps_history: bool,
}

impl Peer {
    fn may_be_newer_than(&self, log_end: Position) -> bool {
        self.log_end.is_none_or(|end| log_end.is_older_than(end))
    }
}

impl Consensus {
    /// Begins the comparison. Must be called at every start, the first too: an empty disk may have lost everything. The
    /// comparison ends once this member has an entry of its leader's term, and with that all that earlier leaders have
    /// committed.
    ///
    /// `voters_at_join` is empty unless the member joins with this start, and so has no log that names the voters.
    pub fn compare_logs_before_voting(&mut self, voters_at_join: Vec<MemberId>) {
        let pre_vote = std::mem::replace(&mut self.raw.raft.pre_vote, true);
        self.log_comparison = Some(LogComparison { pre_vote, voters_at_join, ..LogComparison::default() });
    }

    /// Passes raft the message, unless it must wait for the comparison.
    pub(super) fn step_after_log_comparison(&mut self, message: Message, sender_keeps_history: bool) {
        self.follow_leader_in_log_comparison();
        if self.log_comparison.is_none() || self.has_live_leader() {
            return self.step_checked(message);
        }

        self.learn_from(&message, sender_keeps_history);
        match message.msg_type {
            MessageType::MsgHeartbeat | MessageType::MsgAppend if self.could_overlook_newer_term() => {}
            // A rejection may be the answer to `ask_voters`. Raft would count it against this member's own campaign.
            MessageType::MsgRequestPreVoteResponse if message.reject && Term(message.term) <= self.term() => {}
            _ => self.step_or_delay(message),
        }
    }

    /// Records that a peer says this member has lost entries. While such reports arrive, this member does not vote.
    ///
    /// A voter that this member has forgotten can only post its report. Anybody could have sent that, so the member
    /// does not stop unless the sender has a quorum. But the sender may be the only running member with the lost
    /// entries, and any leader that this member helped to elect could overwrite them.
    pub(super) fn record_reported_loss(&mut self) {
        if let Some(comparison) = &mut self.log_comparison {
            comparison.loss_reported_at = Some(comparison.now);
        }
    }

    pub(super) fn tick_log_comparison(&mut self) {
        self.follow_leader_in_log_comparison();
        let interval = TIMEOUTS_BETWEEN_CAMPAIGNS * self.election_ticks;
        let hears_quorum = self.hears_quorum();
        let Some(comparison) = &mut self.log_comparison else { return };
        let is_needed = hears_quorum || comparison.claimed_at.is_some_and(|at| comparison.now - at < interval);
        comparison.now += 1;
        comparison.waited = if is_needed { comparison.waited + 1 } else { 0 };
        let is_asking = comparison.now < interval || (1..interval).contains(&comparison.waited);

        // Raft gets the pre-votes for this member before other candidates' requests. If it granted those first, two
        // members would become candidates at once, and split the vote.
        let mut delayed = std::mem::take(&mut comparison.delayed);
        delayed.sort_by_key(|message| message.msg_type != MessageType::MsgRequestPreVoteResponse);
        delayed.into_iter().for_each(|message| self.step_or_delay(message));

        if is_asking && !self.has_live_leader() && self.raw.raft.promotable() && !self.must_not_campaign_yet() {
            self.ask_voters();
        }
    }

    /// Ends the comparison if this member has caught up with its leader. Until then, a leader only makes the comparison
    /// begin anew, in case that leader fails.
    fn follow_leader_in_log_comparison(&mut self) {
        if self.log_comparison.is_none() || !self.has_live_leader() {
            return;
        }

        let Some(LogComparison { now, pre_vote, voters_at_join, .. }) = self.log_comparison.take() else { return };
        if self.last_position().term == self.term() {
            self.raw.raft.pre_vote = pre_vote;
        } else {
            self.log_comparison = Some(LogComparison { now, pre_vote, voters_at_join, ..LogComparison::default() });
        }
    }

    /// Sends pre-votes to the other voters, without becoming a candidate.
    ///
    /// The answer to a pre-vote for the next term says whether the voter's log is newer. A voter that follows a leader
    /// ignores that request, but answers one for the present term with its own term.
    fn ask_voters(&mut self) {
        let own = self.last_position();
        let request = Message {
            msg_type: MessageType::MsgRequestPreVote,
            from: self.id().0,
            log_term: own.term.0,
            index: own.index.0,
            ..Message::default()
        };

        let term = self.term().0;
        for voter in self.other_voters() {
            self.raw.raft.msgs.push(Message { to: voter.0, term: term + 1, ..request.clone() });
            if self.peer(voter).is_none() && term > 0 {
                self.raw.raft.msgs.push(Message { to: voter.0, term, ..request.clone() });
            }
        }
    }

    /// Notes what the message reveals about its sender.
    fn learn_from(&mut self, message: &Message, keeps_history: bool) {
        let sender = MemberId(message.from);
        let known = self.peer(sender).and_then(|peer| peer.log_end);
        let (log_end, is_claim) = match message.msg_type {
            MessageType::MsgRequestPreVote => (Some(log_of_candidate(message)), false),
            MessageType::MsgRequestVote => (Some(log_of_candidate(message)), true),
            MessageType::MsgRequestPreVoteResponse if message.reject => (known, false),
            MessageType::MsgRequestPreVoteResponse => (known.or(Some(self.last_position())), false),
            MessageType::MsgHeartbeat | MessageType::MsgAppend => (None, true),
            _ => return,
        };

        let Some(comparison) = &mut self.log_comparison else { return };
        comparison.peers.insert(sender, Peer { heard_at: comparison.now, log_end, keeps_history });
        if is_claim {
            comparison.claimed_at = Some(comparison.now);
        }

        // A voter that is comparing logs too may delay its responses. So take its term from its pre-vote request, which
        // names the term after its own.
        let senders_term = Term(message.term - 1);
        let is_question = message.msg_type == MessageType::MsgRequestPreVote;
        if is_question && senders_term > self.term() && self.voters().contains(&sender) {
            self.raw.raft.become_follower(senders_term.0, raft::INVALID_ID);
            self.follow_term_and_role();
        }
    }

    fn step_or_delay(&mut self, message: Message) {
        let must_wait = self.could_overlook_newer_log(&message);
        match &mut self.log_comparison {
            Some(LogComparison { delayed, .. }) if must_wait => {
                delayed.retain(|earlier| (earlier.from, earlier.msg_type) != (message.from, message.msg_type));
                delayed.push(message);
            }
            _ => self.step_checked(message),
        }
    }

    /// Whether a leader must wait, because a silent voter may know that it was deposed. A learner or a joining member
    /// asks no voter, and so has no answer to wait for.
    fn could_overlook_newer_term(&self) -> bool {
        let patience = self.election_ticks / TIMEOUT_DIVISOR_FOR_LEADER;
        self.log_comparison.as_ref().is_some_and(|comparison| comparison.waited <= patience)
            && self.raw.raft.promotable()
            && self.are_too_many_silent()
    }

    /// Whether the message helps a candidate, this member included, although a voter that is still waited for may have
    /// a newer log.
    fn could_overlook_newer_log(&self, message: &Message) -> bool {
        let Some(comparison) = &self.log_comparison else { return false };
        let candidate = match message.msg_type {
            // The candidate may have a quorum with voters that this member cannot reach. So it gets the pre-vote, and
            // the wait begins when it requests the real vote.
            MessageType::MsgRequestPreVote if !self.hears_quorum() => return false,
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => log_of_candidate(message),
            MessageType::MsgRequestPreVoteResponse if !message.reject => self.last_position(),
            _ => return false,
        };

        let timeouts = comparison.waited / self.election_ticks;
        let is_recent = |at| comparison.now - at < TIMEOUTS_FOR_NEWER_LOG * self.election_ticks;
        self.last_sign_of_loss(comparison, candidate).is_some_and(is_recent)
            || (timeouts < TIMEOUTS_BETWEEN_CAMPAIGNS && self.are_too_many_silent())
            || (timeouts < TIMEOUTS_FOR_NEWER_LOG
                && comparison.peers.values().any(|peer| peer.may_be_newer_than(candidate)))
    }

    /// When a peer last showed that it may have entries which this member has lost, and which the candidate lacks.
    ///
    /// Kvorum reports such a loss, but etcd does not. With etcd, the only sign is the campaign of a voter that this
    /// member does not know as one. This member's list of voters is then outdated, and so are the majorities of it.
    fn last_sign_of_loss(&self, comparison: &LogComparison, candidate: Position) -> Option<usize> {
        let voters = self.known_voters();
        let forgotten = comparison.peers.iter().filter(|(id, _)| !voters.contains(id)).map(|(_, peer)| peer);
        let campaigns = forgotten.filter(|peer| !peer.keeps_history && peer.may_be_newer_than(candidate));
        campaigns.map(|peer| peer.heard_at).chain(comparison.loss_reported_at).max()
    }

    /// Whether this member and the voters that have not answered are a majority. Such a majority may have committed a
    /// write, or elected a leader, that none of the answering voters knows of.
    fn are_too_many_silent(&self) -> bool {
        let Some(unknown) = self.unknown_voters_max() else { return true };
        let voters = self.known_voters();
        let silent = voters.iter().filter(|voter| **voter == self.id() || self.peer(**voter).is_none()).count();
        silent + unknown > (voters.len() + unknown) / 2
    }

    /// How many voters the cluster may have that this member does not know. `None` if there is no limit.
    ///
    /// The entries that a disk has lost may have added voters. Suppose that A and B promote the learner C, that B and C
    /// store a write, and that B's disk then loses both. B must wait for C, although its log names only A and B.
    fn unknown_voters_max(&self) -> Option<usize> {
        if !self.raw.raft.promotable() {
            // Only voters are asked to vote, so a list without this member is outdated.
            return self.known_voters().contains(&self.id()).then_some(0);
        }

        // A majority has stored each change of the voters, so a log that is as new as the peers' has all changes.
        let peers = self.log_comparison.iter().flat_map(|comparison| comparison.peers.values());
        let newer: Vec<&Peer> = peers.filter(|peer| peer.may_be_newer_than(self.last_position())).collect();
        if newer.is_empty() && !self.has_pending_change() {
            return Some(0);
        }

        // A peer that keeps the history reports any loss but that of the last two heartbeats. In that time, the cluster
        // can have promoted its learners, or added one voter.
        let learners = self.conf_state().learners.len();
        newer.iter().all(|peer| peer.keeps_history).then_some(learners.max(1))
    }

    /// Whether this member and the voters that it has heard recently are a majority. A member that does not know the
    /// voters assumes so as soon as it hears anybody.
    fn hears_quorum(&self) -> bool {
        let Some(LogComparison { now, peers, .. }) = &self.log_comparison else { return false };
        let is_recent = |peer: &Peer| now - peer.heard_at < TIMEOUTS_BETWEEN_CAMPAIGNS * self.election_ticks;
        let voters = self.known_voters();
        if !voters.contains(&self.id()) {
            return peers.values().any(is_recent);
        }

        let heard = voters.iter().filter(|voter| **voter == self.id() || self.peer(**voter).is_some_and(is_recent));
        heard.count() > voters.len() / 2
    }

    /// The voters that this member knows. Until its log names it as a voter, they come from the member list that it got
    /// when it joined. Without such a list, it knows none.
    fn known_voters(&self) -> Vec<MemberId> {
        match &self.log_comparison {
            Some(comparison) if !self.raw.raft.promotable() => comparison.voters_at_join.clone(),
            _ => self.voters(),
        }
    }

    fn peer(&self, member_id: MemberId) -> Option<&Peer> {
        self.log_comparison.as_ref()?.peers.get(&member_id)
    }

    fn other_voters(&self) -> Vec<MemberId> {
        self.voters().into_iter().filter(|voter| *voter != self.id()).collect()
    }
}

/// Where the log of the member ends that has sent this request for a vote or pre-vote.
pub(super) fn log_of_candidate(request: &Message) -> Position {
    Position { index: LogIndex(request.index), term: Term(request.log_term) }
}

//! Replaces a leader whose process has ended, or that is silent, without waiting for raft's random timer.
//!
//! The transport reports again and again that the leader's port refuses connections, or that the leader has closed its
//! streams and has not reconnected. Either report is called a *refusal* here. At each refusal, a voter announces it to
//! the others, with a request for a pre-vote. All voters so learn the same order: the newest log first, then the
//! members that do not avoid leadership, then the lowest id. The first one campaigns as soon as a majority has
//! announced, or has granted its request. It campaigns as in a transfer of the leadership, so that voters which have
//! noticed nothing vote too.
//!
//! A refusal may be false, for example while a proxy restarts. So a member acts on what the others have sent only at
//! its own next refusal, and forgets everything at the next message of the leader. A living leader is replaced only if
//! a majority cannot reach it while they reach each other. If a voter's port has refused connections too, the network
//! may be at fault, so that voter's support does not count.
//!
//! A silent leader is replaced in the same way: once it has been silent for an election timeout, each tick is a step.
//! The ticks of the members are not aligned. With the default timers, each voter announces at its tenth tick, 0.9 to
//! 1.0 s after the leader's last message. So at its eleventh, the first in the order has heard the others, and a whole
//! timeout has passed.
//!
//! Raft's election timer keeps running, and takes over if this fails. Raft is safe with any timing of campaigns.
//!
//! A proxy that carries both directions of only the leader's traffic cannot be told from the leader's process, so its
//! restart replaces the leader.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kvorum_api::{LogIndex, MemberId, Position, Term};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use super::log_comparison::log_of_candidate;
use super::marks::Mark;

/// For how many refusals a member that has a majority waits for the remaining voters. One of them may come before it
/// in the order, and two candidates could split the vote.
const REFUSALS_FOR_LATE_VOTERS: usize = 10;

/// For how many refusals a member waits for the first in the order, which may have failed too. Afterwards the member's
/// own timer may make it a second candidate.
const REFUSALS_FOR_FIRST: usize = 3 * REFUSALS_FOR_LATE_VOTERS;

/// For how many ticks after the election timeout raft's timer leaves a silent leader to the order: one for the campaign
/// of the first, and one for its requests to arrive. Without pre-votes, any other campaign would use up the next term.
const TICKS_FOR_FIRST: usize = 2;

/// What a member has learned since the last message of its leader. A change of its term or role ends that too.
#[derive(Default)]
pub(super) struct Failover {
    refusals: usize,
    silent_ticks: usize,
    /// The last request of each voter for a pre-vote in the next term.
    requests: BTreeMap<MemberId, Message>,
    /// The voters that have given up the leader too.
    supporters: BTreeSet<MemberId>,
    /// The other members whose ports have refused connections.
    also_gone: BTreeSet<MemberId>,
    /// This member is the candidate of a failover, and has heard of no candidate that comes before it.
    is_first_candidate: bool,
}

/// A member's place in the order of campaigns. The greatest goes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    log_end: (Term, LogIndex),
    /// An ordinary request may be only the question of a restarted member, which will not campaign soon.
    has_announced: bool,
    is_willing: bool,
    id: Reverse<u64>,
}

impl Rank {
    fn new(id: u64, log_end: Position, has_announced: bool, avoids_leadership: bool) -> Self {
        let log_end = (log_end.term, log_end.index);
        Self { log_end, has_announced, is_willing: !avoids_leadership, id: Reverse(id) }
    }

    fn of_sender(request: &Message) -> Self {
        let [has_announced, avoids] = [Mark::LeaderGone, Mark::AvoidsLeadership].map(|mark| mark.is_on(request));
        Self::new(request.from, log_of_candidate(request), has_announced, avoids)
    }
}

impl Failover {
    pub(super) fn is_leader_gone(&self) -> bool {
        self.refusals > 0
    }
}

impl Consensus {
    /// Reports that a peer's process has stopped: nothing listens on its port, or it has not reopened its streams. The
    /// caller repeats the report for as long as that lasts.
    ///
    /// If the peer is the leader, this member has no [live leader](Self::has_live_leader) until it hears one, and takes
    /// the next step of the failover.
    pub fn report_gone(&mut self, member_id: MemberId) {
        if self.raw.raft.state != StateRole::Follower || self.leader().is_none() {
            return;
        }
        if self.leader() != Some(member_id) {
            self.failover.also_gone.insert(member_id);
            return;
        }

        self.follow_leader_in_log_comparison();
        self.failover.refusals += 1;
        if !self.may_campaign_at_once() {
            return self.give_up_leader();
        }

        self.announce_loss_of_leader();
        self.follow_order(self.failover.refusals >= REFUSALS_FOR_LATE_VOTERS);
    }

    /// Advances raft's timers by a tick. If the leader has been silent for an election timeout, also takes the next
    /// step of the failover.
    pub(super) fn tick_with_failover(&mut self) {
        let is_following = self.raw.raft.state == StateRole::Follower && self.leader().is_some();
        self.failover.silent_ticks += usize::from(is_following);
        let overdue_ticks = self.failover.silent_ticks.checked_sub(self.election_ticks);
        let Some(overdue_ticks) = overdue_ticks.filter(|_| is_following && self.may_campaign_at_once()) else {
            self.raw.tick();
            return;
        };

        self.announce_loss_of_leader();
        if overdue_ticks > 0 {
            self.follow_order(true);
        }
        // A supporter may hear the leader again. One that does not renews its support by the next tick.
        self.failover.supporters.clear();

        if overdue_ticks > TICKS_FOR_FIRST {
            self.raw.tick();
        } else {
            self.raw.raft.election_elapsed += 1;
        }
    }

    /// Passes raft the response to a request for a vote.
    ///
    /// If the first in the order notices late, two members may campaign, and neither win. Only the former leader could
    /// then decide the election, so the first of the two campaigns once more.
    pub(super) fn step_vote_response(&mut self, response: Message) {
        drop(self.raw.step(response));
        self.follow_term_and_role();

        let (granted, rejected, _) = self.raw.raft.prs().tally_votes();
        let is_candidate = self.raw.raft.state == StateRole::Candidate;
        if is_candidate && self.failover.is_first_candidate && granted + rejected + 1 == self.voters().len() {
            self.enter_term(self.term());
            self.campaign_at_once();
        }
    }

    /// Ends the failover if the message is from a leader, and otherwise records its sender as a supporter or a rival.
    pub(super) fn record_for_failover(&mut self, message: &Message) {
        let raft = &self.raw.raft;
        let sender = MemberId(message.from);
        let is_for_next_term = || message.term == raft.term + 1 && raft.prs().conf().voters().contains(sender.0);
        match message.msg_type {
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
                if message.term >= raft.term =>
            {
                self.failover = Failover::default();
            }
            // The leader's process is back, and has lost its office. No further refusal will come.
            MessageType::MsgRequestPreVote if self.failover.is_leader_gone() && self.leader() == Some(sender) => {
                self.give_up_leader();
            }
            MessageType::MsgRequestPreVote if is_for_next_term() => {
                if Mark::LeaderGone.is_on(message) {
                    self.failover.supporters.insert(sender);
                }
                self.failover.requests.insert(sender, message.clone());
            }
            MessageType::MsgRequestVote if message.term == raft.term => {
                let own = Rank::new(raft.id, self.last_position(), true, false);
                self.failover.is_first_candidate &= own > Rank::of_sender(message);
            }
            MessageType::MsgRequestPreVoteResponse if !message.reject && is_for_next_term() => {
                self.failover.supporters.insert(sender);
            }
            _ => {}
        }
    }

    /// Acts as if the leader had been silent for one more election timeout: this member votes for any candidate,
    /// and campaigns after the random part of its own timeout.
    pub(super) fn give_up_leader(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.election_elapsed < self.election_ticks {
            raft.election_elapsed += self.election_ticks;
        }
    }

    /// Campaigns without a pre-vote, and asks even the voters that still follow a leader.
    pub(super) fn campaign_at_once(&mut self) {
        let (from, term) = (self.id().0, self.term().0);
        self.step_checked(Message { msg_type: MessageType::MsgTimeoutNow, from, term, ..Message::default() });
    }

    /// A request for a pre-vote in the next term, without a recipient.
    pub(super) fn pre_vote_request(&self) -> Message {
        let own = self.last_position();
        Message {
            msg_type: MessageType::MsgRequestPreVote,
            from: self.id().0,
            term: self.term().next().0,
            log_term: own.term.0,
            index: own.index.0,
            ..Message::default()
        }
    }

    /// Whether nothing would delay this member's campaign. Any other member stays out of the order.
    fn may_campaign_at_once(&self) -> bool {
        self.raw.raft.promotable()
            && !self.must_not_campaign_yet()
            && !self.has_pending_change()
            && !self.may_lack_confirmed_entries()
    }

    fn announce_loss_of_leader(&mut self) {
        let announcement = Message { reject_hint: Mark::LeaderGone as u64, ..self.pre_vote_request() };
        for voter in self.other_followers() {
            self.raw.raft.msgs.push(Message { to: voter.0, ..announcement.clone() });
        }
    }

    /// Campaigns if this member is the first in the order and a majority has given up the leader. Unless it
    /// `has_waited` for late voters, it needs all of them.
    fn follow_order(&mut self, has_waited: bool) {
        assert_eq!(self.raw.raft.state, StateRole::Follower, "only a follower takes part in a failover");
        assert!(!self.may_lack_confirmed_entries(), "a member that may have lost entries stays out of a failover");

        let own = Rank::new(self.id().0, self.last_position(), true, self.avoids_leadership);
        let first = self.failover.requests.values().max_by_key(|request| Rank::of_sender(request));
        if let Some(request) = first.filter(|request| Rank::of_sender(request) > own).cloned() {
            // Without an announcement, the sender needs the pre-vote and an ordinary vote, as etcd does.
            if !Mark::LeaderGone.is_on(&request) || self.failover.refusals > REFUSALS_FOR_FIRST {
                self.give_up_leader();
                self.step_checked(request);
            }
            return;
        }

        let Failover { supporters, also_gone, .. } = &self.failover;
        let votes = supporters.difference(also_gone).copied().chain([self.id()]).map(|voter| voter.0);
        if self.raw.raft.prs().has_quorum(&votes.collect())
            && (has_waited || self.other_followers().iter().all(|voter| supporters.contains(voter)))
        {
            self.campaign_at_once();
            self.failover.is_first_candidate = true;
            self.succeeds_gone_leader = true;
        }
    }

    /// The voters, except this member and its leader.
    fn other_followers(&self) -> Vec<MemberId> {
        let mut voters = self.voters();
        voters.retain(|voter| *voter != self.id() && Some(*voter) != self.leader());
        voters
    }
}

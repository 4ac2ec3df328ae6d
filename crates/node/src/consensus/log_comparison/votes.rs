//! Keeps a restarted member from voting twice in a term, although its disk may have lost a vote.
//!
//! Two leaders of one term would write different entries with the same index and term. Raft takes such entries for
//! equal, so the members' data would differ for ever, and no message would reveal it.
//!
//! A lost vote went to a voter that had reached the vote's term. So once the member has heard all voters, it only
//! refuses to vote in the terms that they had reached. While one is silent, that voter may lead any later term, or
//! still campaign in it. The member then votes only just after a term that it or a peer has chosen at random since its
//! start. No other jump of the term counts, because the member may have made that jump itself before its disk lost it.
//!
//! A voter may be silent for weeks, and transfers and failovers must not wait meanwhile. So a member that has caught up
//! asks the candidate to skip, which costs one more round of votes. etcd cannot be asked, so for etcd the member
//! skips by itself after an election timeout.
//!
//! In three cases, a lost vote can still elect a leader that lacks later writes. The members with those writes then
//! exit, and keep their files:
//!
//! - The candidate that got the vote was paused or cut off for the whole wait, and then completes its election.
//! - With four or more voters, the leadership is transferred to etcd while a silent voter campaigns with the lost vote.
//! - The disk has lost a skip, the next skip is shorter, and a member returns with the higher term and wins. Members
//!   that run Kvorum refuse it their votes if they can tell that it lacks a committed write.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use kvorum_api::{MemberId, Term};
use raft::eraftpb::{Message, MessageType};
use raft::{CAMPAIGN_TRANSFER, StateRole};

use super::{Consensus, LogComparison, SenderState};
use crate::consensus::marks::Mark;

/// How many terms a member skips. The number is random, because the disk may have lost an earlier skip too.
const SKIPPED_TERMS: Range<u64> = 1_000..100_000;

/// For how many terms after a skip the member votes. Elections raise the term by one, so a term beyond these may be
/// from an earlier skip.
const TERMS_AFTER_SKIP: u64 = 100;

/// After this many skips without a leader, the member trusts any later jump of the term. Two restarted voters that hear
/// each other only through a third would otherwise answer each other's skips for ever.
const SKIPS_IN_A_ROW_MAX: usize = 2;

/// Anybody can send messages, so the number of remembered senders has a limit.
const SENDERS_MAX: usize = 256;

/// The `context` of a request for a pre-vote in its sender's present term, instead of the next one. etcd ignores it.
pub(super) const FOR_PRESENT_TERM: &[u8] = b"PresentTerm";

/// What this member knows about the terms in which it may have voted before its start.
#[derive(Default)]
pub(super) struct LostVotes {
    term_at_start: Term,
    /// The last term in which each member can have voted or campaigned when it was first heard.
    first_terms: BTreeMap<MemberId, Term>,
    /// The highest term to which any member is known to have skipped since this member's start.
    new_term: Option<Term>,
}

impl LostVotes {
    pub(super) fn new(term_at_start: Term) -> Self {
        Self { term_at_start, ..Self::default() }
    }

    /// The highest of this member's term at its start, and the terms of `voters` when each was first heard.
    fn last_known_term(&self, voters: &BTreeSet<MemberId>) -> Term {
        voters.iter().filter_map(|voter| self.first_terms.get(voter)).copied().fold(self.term_at_start, Term::max)
    }
}

impl Consensus {
    /// Records the term of a member that is heard for the first time, and any skip of terms by it since then.
    pub(super) fn record_term_of_sender(&mut self, message: &Message, state: Option<&SenderState>) {
        let Some(comparison) = &mut self.log_comparison else { return };
        let votes = &mut comparison.lost_votes;
        let sender = MemberId(message.from);

        // A message without a term is a forwarded proposal or read, and says nothing about its sender's votes.
        if message.term > 0 && votes.first_terms.len() < SENDERS_MAX {
            votes.first_terms.entry(sender).or_insert(term_of_sender(message));
        }
        let is_new = |skipped_to: &Term| votes.first_terms.get(&sender).is_some_and(|first| first < skipped_to);
        votes.new_term = votes.new_term.max(state.and_then(|state| state.skipped_to).filter(is_new));
    }

    /// The other voters that have not been heard since the start.
    pub(super) fn unheard_voters(&self) -> BTreeSet<MemberId> {
        let Some(votes) = self.lost_votes() else { return BTreeSet::new() };
        let mut voters = self.named_voters();
        voters.retain(|voter| *voter != self.id() && !votes.first_terms.contains_key(voter));
        voters
    }

    /// Whether the term follows closely on a skip since the start, so that no silent voter can know it.
    pub(super) fn is_after_skip(&self, term: Term) -> bool {
        let Some(LogComparison { lost_votes, round, .. }) = &self.log_comparison else { return false };
        let distance = lost_votes.new_term.and_then(|new_term| term.0.checked_sub(new_term.0));
        distance.is_some_and(|distance| distance < TERMS_AFTER_SKIP || round.skips >= SKIPS_IN_A_ROW_MAX)
    }

    /// Makes this member skip beyond `term` before it leads. It skips only once it has got a vote, so that a member
    /// that was restored alone deposes no leader.
    pub fn lead_only_after(&mut self, term: Term) {
        self.leading_term_min = term;
        if self.is_single_voter() {
            self.skip_terms();
        }
    }

    /// Continues in a term in which no member has voted, almost certainly.
    pub(super) fn skip_terms(&mut self) {
        let known = self.lost_votes().and_then(|votes| votes.new_term).unwrap_or_default();
        let skipped = SKIPPED_TERMS.start + self.random.below(SKIPPED_TERMS.end - SKIPPED_TERMS.start);
        let term = Term(self.term().max(known).max(self.leading_term_min).0 + skipped);
        if let Some(LogComparison { lost_votes, round, .. }) = &mut self.log_comparison {
            round.skips += 1;
            lost_votes.new_term = Some(term);
        }
        self.skipped_to = Some(term);
        self.enter_term(term);
    }

    /// Repeats this member's campaign after a skip, because a vote for it is in doubt. A campaign that follows a skip
    /// is not repeated, so no voter can keep the candidate skipping.
    pub(in crate::consensus) fn campaign_after_skip(&mut self) {
        if self.raw.raft.state == StateRole::Candidate && self.skipped_to.map(Term::next) != Some(self.term()) {
            self.skip_terms();
            self.campaign_at_once();
        }
    }

    /// Whether this term is over, or is known to have begun before this member's start.
    pub(super) fn is_closed_for_votes(&self, term: Term) -> bool {
        term < self.term() || self.lost_votes().is_some_and(|votes| term <= votes.last_known_term(&self.named_voters()))
    }

    /// Whether the message would help this member to campaign in a term that it may have won before its start.
    pub(super) fn invites_to_closed_term(&self, message: &Message) -> bool {
        message.msg_type == MessageType::MsgRequestPreVoteResponse
            && !message.reject
            && self.raw.raft.state == StateRole::PreCandidate
            && !self.is_after_skip(self.term())
            && self.is_closed_for_votes(self.term().next())
    }

    /// Whether the message is a vote for this member in a term that it may have given to another before its start.
    pub(super) fn wins_closed_term(&self, message: &Message) -> bool {
        message.msg_type == MessageType::MsgRequestVoteResponse
            && !message.reject
            && Term(message.term) == self.term()
            && !self.is_after_skip(self.term())
            && self.is_closed_for_votes(self.term())
    }

    /// Moves to the last term in which this member may have voted before its start, and campaigns at the next tick.
    pub(super) fn campaign_after_closed_terms(&mut self) {
        let Some(term) = self.lost_votes().map(|votes| votes.last_known_term(&self.named_voters())) else { return };
        self.enter_term(term);
        self.raw.raft.election_elapsed = self.election_timeout_ticks;
    }

    /// Passes raft a message that arrives while this member has a leader. Only a transfer of the leadership, or a
    /// failover that this member has not noticed, can then make it vote.
    pub(super) fn step_beside_leader(&mut self, mut message: Message) {
        let is_in_doubt = |term| {
            self.is_closed_for_votes(Term(term))
                || !(self.is_after_skip(Term(term)) || self.unheard_voters().is_empty())
        };
        match message.msg_type {
            MessageType::MsgRequestVote if message.context != CAMPAIGN_TRANSFER && is_in_doubt(message.term) => return,
            MessageType::MsgRequestVote if is_in_doubt(message.term) && !self.may_vote_without_skip(&message) => {
                return self.ask_to_skip(&message);
            }
            MessageType::MsgTimeoutNow if message.term == self.term().0 && is_in_doubt(message.term + 1) => {
                self.skip_terms();
                message.term = self.term().0;
            }
            _ => {}
        }
        self.step_checked(message);
    }

    /// Whether a transferee that cannot be asked to skip, such as etcd, gets the vote although voters are silent.
    ///
    /// The voters that have answered had not reached the candidate's term. If the silent ones and this member are no
    /// majority, nobody had won that term at this member's start. A risk remains: a silent voter may still campaign in
    /// it with the lost vote, and reach another voter before the transferee does.
    fn may_vote_without_skip(&self, request: &Message) -> bool {
        !Mark::SkipsOnRequest.is_on(request)
            && Term(request.term) == self.term().next()
            && !self.is_closed_for_votes(Term(request.term))
            && self.unheard_voters().len() < self.named_voters().len() / 2
    }

    /// Tells a candidate that it gets this member's vote after a skip. This member stays in its term.
    pub(super) fn ask_to_skip(&mut self, request: &Message) {
        if Mark::SkipsOnRequest.is_on(request) && Term(request.term) >= self.term() {
            let response = self.response_to(request, MessageType::MsgRequestVoteResponse);
            self.raw.raft.msgs.push(Message { reject: true, reject_hint: Mark::VoteInDoubt as u64, ..response });
        }
    }

    /// Refuses a request for a vote, and tells the candidate this member's term. Raft ignores a request of an earlier
    /// term, so a candidate without pre-votes would never learn of a skip.
    pub(super) fn refuse_vote(&mut self, request: &Message) {
        let response = self.response_to(request, MessageType::MsgRequestVoteResponse);
        self.raw.raft.msgs.push(Message { term: response.term.max(request.term), reject: true, ..response });
    }

    fn lost_votes(&self) -> Option<&LostVotes> {
        self.log_comparison.as_ref().map(|comparison| &comparison.lost_votes)
    }
}

/// The last term in which the sender of the message can have voted or campaigned.
pub(super) fn term_of_sender(message: &Message) -> Term {
    match message.msg_type {
        MessageType::MsgRequestPreVote if message.context != FOR_PRESENT_TERM => Term(message.term - 1),
        // A member that grants a pre-vote may be in that term already, if it has voted for the recipient there.
        _ => Term(message.term),
    }
}

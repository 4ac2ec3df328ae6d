//! After a start, a member compares its log and its term with those of the other voters, before it helps a candidate
//! or a leader to a majority.
//!
//! A disk can lose the last writes without a trace, so the member may have confirmed entries that it no longer has.
//! Suppose that A and B store a write while C is down, and that B's disk then loses it. Raft would let B and C elect a
//! leader without the write, although A still has it. B may also have forgotten a term, a vote, or new voters.
//!
//! So the member holds back a message from a candidate or a leader for these reasons:
//!
//! | reason | for how long |
//! |---|---|
//! | a peer proves that the candidate or leader is outdated, or reports that this member has lost entries | while that peer keeps sending |
//! | a voter is silent, and may have a lost entry or vote | until it would have campaigned, or three heartbeats |
//! | a peer may have a newer log than the candidate | until that peer has had time to win |
//!
//! A leader in office waits the three heartbeats, and a candidate the longer time.
//!
//! The last two waits are limited, because the cluster must survive a voter that is down or cannot win. The first one
//! delays no candidate or leader that could succeed if all disks were sound.
//!
//! The member asks with pre-vote requests, which change nothing at their recipient, and which etcd answers too. It only
//! delays and drops messages, as a network may, and raises its term. So Raft's safety is not affected.

mod peer;
mod voters;
mod votes;

use std::collections::{BTreeMap, BTreeSet};

use kvorum_api::{LogIndex, MemberId, Position, Term};
use raft::eraftpb::{Message, MessageType};

use self::peer::Peer;
pub(super) use self::peer::SenderState;
use self::votes::{FOR_PRESENT_TERM, LostVotes, term_of_sender};
use super::{Consensus, Role};

/// A running voter without a leader campaigns at least once in this many election timeouts. The member waits this long
/// for a voter that is silent, or that it does not know.
const TIMEOUTS_BETWEEN_CAMPAIGNS: usize = 2;

/// A leader that is in office waits this many heartbeats for a silent voter, which is enough for one that runs to
/// answer. The leader may need this member for every write.
const HEARTBEATS_FOR_SILENT_VOTER: usize = 3;

/// A peer counts as running for this many election timeouts after its last message.
const TIMEOUTS_AFTER_LAST_MESSAGE: usize = 5;

/// How many election timeouts an election waits for a running voter with a newer log to win. That can take many rounds
/// without pre-votes, because every campaign of an older log then restarts the voter's election timer.
const TIMEOUTS_FOR_NEWER_LOG: usize = 30;

/// Anybody can connect, so the number of unknown members that are asked has a limit.
const UNKNOWN_CALLERS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct LogComparison {
    /// Ticks since the start.
    now: usize,
    /// The configured `--pre-vote`. During the comparison the member always uses pre-votes, so that its own campaigns
    /// raise no term.
    pre_vote: bool,
    /// The voters that a peer has listed for this member when it joined.
    voters_at_join: Vec<MemberId>,
    lost_votes: LostVotes,
    /// The last term in which this member had all entries that the leader remembered it to have stored.
    matched_in: Term,
    /// Whether the log has all that this member can have confirmed. Only lost votes matter from then on.
    has_caught_up: bool,
    round: Round,
}

/// The part of the comparison that begins anew whenever the member has a leader.
#[derive(Default)]
struct Round {
    peers: BTreeMap<MemberId, Peer>,
    /// The members that have connected, but are not in this member's list.
    unknown_callers: BTreeSet<MemberId>,
    /// When a leader, or a candidate that has won its pre-vote, was last heard.
    claimed_at: Option<usize>,
    /// When a message last reported that this member has lost entries.
    loss_reported_at: Option<usize>,
    /// For how many ticks in a row this member has kept a leader or a majority waiting. It is 0 in a minority.
    waited: usize,
    /// How often this member has skipped terms.
    skips: usize,
    /// The messages of elections that wait. Each sender has at most one of each type.
    delayed: Vec<Message>,
}

/// The candidate that would get this member's vote, or the leader that it would follow, if raft handled a message.
#[derive(Clone, Copy)]
enum Helped {
    /// Another member, or this one.
    Candidate {
        id: MemberId,
        log_end: Position,
    },
    Leader {
        id: MemberId,
        term: Term,
    },
}

impl Consensus {
    /// Begins the comparison. Must be called at every start, the first too: an empty disk may have lost everything.
    ///
    /// `voters_at_join` is empty unless the member joins with this start, and so has no log that names the voters.
    pub fn compare_logs_before_voting(&mut self, voters_at_join: Vec<MemberId>) {
        let pre_vote = std::mem::replace(&mut self.raw.raft.pre_vote, true);
        let lost_votes = LostVotes::new(self.term());
        self.log_comparison = Some(LogComparison { pre_vote, voters_at_join, lost_votes, ..Default::default() });
    }

    /// Passes raft the message, unless it must wait for the comparison.
    pub(super) fn step_after_log_comparison(&mut self, message: Message, sender: Option<SenderState>) {
        self.follow_leader_in_log_comparison();
        if self.log_comparison.is_none() {
            return self.step_checked(message);
        }

        self.record_term_of_sender(&message, sender.as_ref());
        self.record_match(&message, sender.as_ref());
        if self.has_live_leader() {
            return self.step_beside_leader(message);
        }

        self.learn_from(&message, sender);
        match message.msg_type {
            // A rejection may answer `ask_about_logs`. Raft would count it against this member's own campaign.
            MessageType::MsgRequestPreVoteResponse if message.reject && Term(message.term) <= self.term() => {}
            _ => self.step_or_delay(message),
        }
    }

    /// Records that a peer says this member has lost entries. While such reports arrive, this member gives no vote,
    /// and follows no leader.
    ///
    /// A voter that this member has forgotten can only post its report. Anybody could have sent that, so the member
    /// does not stop unless the sender has a quorum. But the sender may be the only running member with the lost
    /// entries, and any leader that this member helped could overwrite them.
    pub(super) fn record_reported_loss(&mut self) {
        if let Some(comparison) = &mut self.log_comparison {
            comparison.round.loss_reported_at = Some(comparison.now);
        }
    }

    /// Reports that a member which is not in this member's list has connected. It may be a forgotten voter.
    pub fn report_unknown_caller(&mut self, member_id: MemberId) {
        if let Some(LogComparison { round, .. }) = &mut self.log_comparison
            && round.unknown_callers.len() < UNKNOWN_CALLERS_MAX
        {
            round.unknown_callers.insert(member_id);
        }
    }

    pub(super) fn tick_log_comparison(&mut self) {
        self.follow_leader_in_log_comparison();
        let interval = TIMEOUTS_BETWEEN_CAMPAIGNS * self.election_ticks;
        let hears_quorum = self.hears_quorum();
        let Some(LogComparison { now, round, .. }) = &mut self.log_comparison else { return };
        let is_needed = hears_quorum || round.claimed_at.is_some_and(|at| *now - at < interval);
        *now += 1;
        round.waited = if is_needed { round.waited + 1 } else { 0 };
        let is_beginning = *now < interval || (1..interval).contains(&round.waited);
        let is_timeout_over = now.is_multiple_of(self.election_ticks);
        let is_waiting = (1..TIMEOUTS_FOR_NEWER_LOG * self.election_ticks).contains(&round.waited);

        // Raft gets the pre-votes for this member before other candidates' requests. If it granted those first, two
        // members would become candidates at once, and split the vote.
        let mut delayed = std::mem::take(&mut round.delayed);
        delayed.sort_by_key(|message| message.msg_type != MessageType::MsgRequestPreVoteResponse);
        self.skip_terms_if_voters_stay_silent(&delayed);
        delayed.into_iter().for_each(|message| self.step_or_delay(message));

        // Peers take a request for a pre-vote as a sign that its sender has data.
        if self.must_not_campaign_yet() || self.last_index() == LogIndex(0) {
            return;
        }
        if self.has_live_leader() {
            self.ask_about_logs(self.unheard_voters().into_iter().filter(|_| is_timeout_over).collect());
        } else if is_beginning || is_waiting {
            // Learners and unknown members are asked only at first. One that is really a voter soon campaigns.
            let mut members = self.named_voters();
            members.extend(self.possibly_forgotten_voters().filter(|_| is_beginning));
            self.ask_about_logs(members);
        }
    }

    /// Ends the comparison if this member has caught up with its leader, and may vote in any later term. Until then, a
    /// leader only makes the comparison begin anew, in case that leader fails.
    pub(super) fn follow_leader_in_log_comparison(&mut self) {
        let Some(comparison) = self.log_comparison.as_ref().filter(|_| self.has_live_leader()) else { return };

        // With an entry of the leader's term, the log has all that earlier leaders have committed.
        let is_matched = comparison.matched_in == self.term() || self.role() == Role::Leader;
        let has_caught_up = comparison.has_caught_up || (is_matched && self.last_position().term == self.term());
        let may_vote = || self.unheard_voters().is_empty() && !self.is_closed_for_votes(self.term().next());
        if has_caught_up && may_vote() {
            self.raw.raft.pre_vote = comparison.pre_vote;
            self.log_comparison = None;
        } else if let Some(comparison) = &mut self.log_comparison {
            comparison.round = Round::default();
            comparison.has_caught_up = has_caught_up;
        }
    }

    /// Whether this member's log may still lack entries that it had confirmed before its start.
    pub(super) fn is_catching_up_after_start(&self) -> bool {
        self.log_comparison.as_ref().is_some_and(|comparison| !comparison.has_caught_up)
    }

    /// Records if a leader's message shows that this member has all entries which that leader remembers it to have
    /// stored: an append continues the log, or the leader has no further entry.
    fn record_match(&mut self, message: &Message, sender: Option<&SenderState>) {
        let is_match = match message.msg_type {
            MessageType::MsgAppend => self.raw.raft.raft_log.match_term(message.index, message.log_term),
            MessageType::MsgHeartbeat => sender.and_then(|state| state.last_index) == Some(self.last_index()),
            _ => false,
        };
        if is_match && let Some(comparison) = &mut self.log_comparison {
            comparison.matched_in = comparison.matched_in.max(Term(message.term));
        }
    }

    /// Skips terms after an election has waited one election timeout for silent voters. A skip would depose a leader,
    /// so it waits while one is heard.
    fn skip_terms_if_voters_stay_silent(&mut self, delayed: &[Message]) {
        let Some(LogComparison { now, round, .. }) = &self.log_comparison else { return };
        assert!(round.waited <= *now, "no wait has begun before the comparison");
        let mut candidates = delayed.iter().filter_map(|message| self.helped_by(message));
        if round.waited >= self.election_ticks
            && candidates.any(|candidate| self.must_skip_terms_for(candidate))
            && !round.peers.values().any(|peer| peer.has_led_since(now - self.election_ticks))
        {
            self.skip_terms();
        }
    }

    /// Whether a voter that has not answered may have got this member's vote for the candidate's term.
    fn must_skip_terms_for(&self, candidate: Helped) -> bool {
        let is_any_unheard = || self.voters_of(candidate).is_none() || !self.unheard_voters().is_empty();
        !self.is_after_skip(self.term()) && is_any_unheard()
    }

    /// Sends pre-vote requests to `members`, except this member itself, without becoming a candidate.
    ///
    /// The answer to a pre-vote for the next term says whether the voter's log is newer. A voter that follows a leader
    /// ignores that request, but answers one for the present term. That request goes first, because only its answer
    /// shows that the voter has not reached the next term.
    fn ask_about_logs(&mut self, mut members: BTreeSet<MemberId>) {
        let request = self.pre_vote_request();
        let term = self.term().0;
        members.remove(&self.id());
        for member in members {
            if self.peer(member).is_none() && term > 0 {
                let context = FOR_PRESENT_TERM.into();
                self.raw.raft.msgs.push(Message { to: member.0, term, context, ..request.clone() });
            }
            self.raw.raft.msgs.push(Message { to: member.0, ..request.clone() });
        }
    }

    /// Notes what the message reveals about its sender.
    fn learn_from(&mut self, message: &Message, state: Option<SenderState>) {
        let sender = MemberId(message.from);
        let own = self.last_position();
        let known = self.peer(sender).and_then(|peer| peer.log_end);
        let (log_end, is_claim) = match message.msg_type {
            MessageType::MsgRequestPreVote => (Some(log_of_candidate(message)), false),
            MessageType::MsgRequestVote => (Some(log_of_candidate(message)), true),
            MessageType::MsgRequestPreVoteResponse | MessageType::MsgRequestVoteResponse => {
                (if message.reject { known } else { known.or(Some(own)) }, false)
            }
            kind if claims_leadership(kind) => (None, true),
            _ => return,
        };
        let is_request = matches!(message.msg_type, MessageType::MsgRequestPreVote | MessageType::MsgRequestVote);
        let is_known_voter = self.known_voters().contains(&sender);
        let is_forgotten_voter = is_request && !is_known_voter && !self.has_pending_change();

        let Some(LogComparison { now, round, .. }) = &mut self.log_comparison else { return };
        if is_claim {
            round.claimed_at = Some(*now);
        }

        let peer = round.peers.entry(sender).or_default();
        (peer.heard_at, peer.log_end) = (*now, log_end);
        if is_request || claims_leadership(message.msg_type) {
            peer.led_at = (!is_request).then_some(*now);
        }
        match state {
            Some(state) => peer.record_state(state),
            // etcd does not say what it has committed. But only a voter campaigns, and the entry that made it one is
            // committed, and missing from this member's log.
            None if is_forgotten_voter && peer.may_be_newer_than(own) => {
                peer.committed = Position { index: own.index + 1, ..own };
            }
            None => {}
        }

        // A voter that is comparing logs too may delay its responses, so take its term from its request. A real vote
        // is judged in its own term, whoever asks for it.
        let is_real_vote = message.msg_type == MessageType::MsgRequestVote;
        if (is_real_vote || (is_request && is_known_voter)) && term_of_sender(message) > self.term() {
            self.enter_term(term_of_sender(message));
        }
    }

    fn step_or_delay(&mut self, message: Message) {
        let is_request = message.msg_type == MessageType::MsgRequestVote;
        let is_closed = is_request && self.is_closed_for_votes(Term(message.term));
        let waiting = self.helped_by(&message).filter(|helped| self.must_wait(*helped));

        // A member that has caught up doubts only its votes, and a skip ends that doubt without any wait.
        if !self.is_catching_up_after_start() && (is_closed || waiting.is_some() || self.wins_closed_term(&message)) {
            match message.msg_type {
                MessageType::MsgRequestVote => self.ask_to_skip(&message),
                MessageType::MsgRequestVoteResponse => return self.campaign_after_skip(),
                _ => return self.step_checked(message),
            }
        }
        if is_closed {
            return self.refuse_vote(&message);
        }
        if waiting.is_none() && self.invites_to_closed_term(&message) {
            return self.campaign_after_closed_terms();
        }
        match (waiting, &mut self.log_comparison) {
            // A leader repeats its messages.
            (Some(Helped::Leader { .. }), _) => self.keep_leader_in_office(&message),
            (Some(Helped::Candidate { .. }), Some(LogComparison { round, .. })) => {
                round.delayed.retain(|earlier| (earlier.from, earlier.msg_type) != (message.from, message.msg_type));
                round.delayed.push(message);
            }
            _ => self.step_checked(message),
        }
    }

    /// Answers a heartbeat without its context while the leader waits for a silent voter. The answer confirms no read
    /// and no entry, but keeps the leader from stepping down for lack of a quorum.
    fn keep_leader_in_office(&mut self, message: &Message) {
        let is_early = self.log_comparison.as_ref().is_some_and(|own| own.round.waited < HEARTBEATS_FOR_SILENT_VOTER);
        if is_early && message.msg_type == MessageType::MsgHeartbeat && Term(message.term) == self.term() {
            self.raw.raft.msgs.push(self.response_to(message, MessageType::MsgHeartbeatResponse));
        }
    }

    /// An empty response in this member's term.
    fn response_to(&self, message: &Message, msg_type: MessageType) -> Message {
        Message { msg_type, from: self.id().0, to: message.from, term: self.term().0, ..Message::default() }
    }

    fn helped_by(&self, message: &Message) -> Option<Helped> {
        let id = MemberId(message.from);
        match message.msg_type {
            // A message from an earlier term wins no vote and no confirmation, so it need not wait.
            _ if Term(message.term) < self.term() => None,
            // The candidate may have a quorum with voters that this member cannot reach. So it gets the pre-vote, and
            // the wait begins when it requests the real vote.
            MessageType::MsgRequestPreVote if !self.hears_quorum() => None,
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => {
                Some(Helped::Candidate { id, log_end: log_of_candidate(message) })
            }
            MessageType::MsgRequestPreVoteResponse | MessageType::MsgRequestVoteResponse if !message.reject => {
                let own = Helped::Candidate { id: self.id(), log_end: self.last_position() };
                self.raw.raft.promotable().then_some(own)
            }
            kind if claims_leadership(kind) => Some(Helped::Leader { id, term: Term(message.term) }),
            _ => None,
        }
    }

    fn must_wait(&self, helped: Helped) -> bool {
        let Some(LogComparison { now, has_caught_up, round, .. }) = &self.log_comparison else { return false };
        if *has_caught_up {
            return matches!(helped, Helped::Candidate { .. }) && self.must_skip_terms_for(helped);
        }

        let is_recent = |at: usize| now - at < TIMEOUTS_AFTER_LAST_MESSAGE * self.election_ticks;
        let running = || round.peers.iter().filter(|(_, peer)| is_recent(peer.heard_at));
        if round.loss_reported_at.is_some_and(is_recent) {
            return true;
        }

        let timeouts = round.waited / self.election_ticks;
        match helped {
            Helped::Leader { term, .. } => {
                running().any(|(_, peer)| peer.has_entry_after(term))
                    || (round.waited < HEARTBEATS_FOR_SILENT_VOTER && self.is_any_voter_silent(helped))
            }
            Helped::Candidate { log_end, .. } => {
                let may_win_instead = |(id, peer): (_, &Peer)| !peer.is_learner(id) && peer.may_be_newer_than(log_end);
                running().any(|(_, peer)| log_end.is_older_than(peer.committed))
                    || self.must_skip_terms_for(helped)
                    || (timeouts < TIMEOUTS_BETWEEN_CAMPAIGNS && self.is_any_voter_silent(helped))
                    || (timeouts < TIMEOUTS_FOR_NEWER_LOG && running().any(may_win_instead))
            }
        }
    }

    fn peer(&self, member_id: MemberId) -> Option<&Peer> {
        self.log_comparison.as_ref()?.round.peers.get(&member_id)
    }
}

/// Whether the message is from a leader, and makes its recipient follow that leader or take over the leadership.
fn claims_leadership(kind: MessageType) -> bool {
    use MessageType::{MsgAppend, MsgHeartbeat, MsgSnapshot, MsgTimeoutNow};
    matches!(kind, MsgAppend | MsgHeartbeat | MsgSnapshot | MsgTimeoutNow)
}

/// Where the log of the member ends that has sent this request for a vote or pre-vote.
pub(super) fn log_of_candidate(request: &Message) -> Position {
    Position { index: LogIndex(request.index), term: Term(request.log_term) }
}

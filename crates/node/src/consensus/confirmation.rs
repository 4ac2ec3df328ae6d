//! How a leader confirms that it still leads, before it serves linearizable reads or acknowledges lease renewals.
//!
//! The leader numbers its *rounds* of heartbeats, and followers echo the number. A round is *confirmed* once a quorum
//! has answered it. A request waits for a round that began after the request arrived, so no late or repeated response
//! can confirm the request.
//!
//! The leader does not use the raft crate's own read index. The crate matches responses by the requester's context, and
//! the same context may arrive twice.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvorum_api::{LogIndex, MemberId};
use raft::eraftpb::{Entry, Message, MessageType};

use super::convert::from_raft_message;
use super::marks::Mark;
use super::{Consensus, ReadIndex, ReadState, Role};
use crate::limits::READ_REQUESTS_WAITING_MAX;

/// The heartbeat rounds of one term. They are numbered from 1.
#[derive(Default)]
pub(super) struct Rounds {
    /// The number of the last round of heartbeats that has begun.
    current: u64,
    /// The last round that a quorum has answered.
    confirmed: u64,
    /// A request waits for the next round, so that round begins at once instead of at the next tick.
    is_wanted: bool,
    /// The last round that each member has answered.
    answered: BTreeMap<MemberId, u64>,
    /// The members whose last answer said that they avoid leadership.
    avoiding: BTreeSet<MemberId>,
    requests: Vec<ReadRequest>,
}

/// A request for a read index that waits at the leader.
struct ReadRequest {
    asker: MemberId,
    context: Bytes,
    /// The round of heartbeats that a quorum must answer before the request is answered; 0 if none is needed.
    round: u64,
    /// The commit index when the request arrived. `None` if the leader had not committed an entry of its term yet.
    index: Option<LogIndex>,
}

impl Rounds {
    pub(super) fn answered_by(&self, member_id: MemberId) -> u64 {
        self.answered.get(&member_id).copied().unwrap_or(0)
    }

    pub(super) fn avoids_leadership(&self, member_id: MemberId) -> bool {
        self.avoiding.contains(&member_id)
    }

    /// The context for outgoing heartbeats: the number of the current round.
    pub(super) fn context(&self) -> Bytes {
        Bytes::copy_from_slice(&self.current.to_be_bytes())
    }
}

impl Consensus {
    /// The index for linearizable reads, if this member needs no confirmation: it is the only voter, leads, and has
    /// committed an entry of its term.
    pub fn read_index_alone(&self) -> Option<LogIndex> {
        let is_known = self.is_single_voter() && self.role() == Role::Leader && self.has_committed_in_term();
        is_known.then_some(self.commit_index())
    }

    /// Requests the index at which linearizable reads may be served. A single voter that has committed an entry of its
    /// term gets the index at once; otherwise the index arrives with `context` in a [`ReadState`].
    ///
    /// No context may be used twice: some versions of etcd would confirm the later reads with the responses to the
    /// context's first use.
    pub fn read_index(&mut self, context: u64) -> ReadIndex {
        if self.leader().is_none() {
            return ReadIndex::Unavailable;
        }
        if let Some(index) = self.read_index_alone() {
            return ReadIndex::At(index);
        }

        let context = Bytes::copy_from_slice(&context.to_be_bytes());
        if self.role() == Role::Leader {
            self.handle_read_request(self.id(), context);
            return ReadIndex::Pending;
        }
        let request = self.read_message(MessageType::MsgReadIndex, context);
        if self.raw.step(request).is_ok() { ReadIndex::Pending } else { ReadIndex::Unavailable }
    }

    /// Read indexes that a quorum has confirmed.
    pub fn take_read_states(&mut self) -> Vec<ReadState> {
        std::mem::take(&mut self.read_states)
    }

    /// The last round of heartbeats that this leader began.
    pub fn current_round(&self) -> u64 {
        self.rounds.current
    }

    /// The last round of heartbeats that a quorum has answered. No newer leader existed when that round began.
    pub fn confirmed_round(&self) -> u64 {
        self.rounds.confirmed
    }

    /// Lets the next round of heartbeats begin without waiting for a tick, and returns its number.
    pub fn request_round(&mut self) -> u64 {
        self.rounds.is_wanted = true;
        self.rounds.current + 1
    }

    pub(super) fn begin_requested_round(&mut self) {
        if self.rounds.is_wanted && self.role() == Role::Leader {
            self.begin_round();
            self.raw.ping();
        }
    }

    pub(super) fn begin_round(&mut self) {
        assert_eq!(self.role(), Role::Leader, "only a leader begins a round of heartbeats");
        self.rounds.is_wanted = false;
        self.rounds.current += 1;
        self.record_answer(self.id(), self.rounds.current);
    }

    pub(super) fn handle_heartbeat_response(&mut self, response: &Message) {
        if self.raw.raft.prs().get(response.from).is_some()
            && let Some(round) = number_of(&response.context).filter(|round| *round <= self.rounds.current)
        {
            let sender = MemberId(response.from);
            self.record_answer(sender, round);
            if Mark::AvoidsLeadership.is_on(response) {
                self.rounds.avoiding.insert(sender);
            } else {
                self.rounds.avoiding.remove(&sender);
            }
        }
    }

    fn record_answer(&mut self, member_id: MemberId, round: u64) {
        assert!(round <= self.rounds.current, "only a round that has begun is answered");
        let Rounds { answered, confirmed, .. } = &mut self.rounds;
        answered.entry(member_id).and_modify(|known| *known = round.max(*known)).or_insert(round);
        for &round in answered.values() {
            let members = answered.iter().filter(|(_, last)| **last >= round).map(|(id, _)| id.0);
            if round > *confirmed && self.raw.raft.prs().has_quorum(&members.collect()) {
                *confirmed = round;
            }
        }
    }

    /// Queues a request for a read index at the leader. The request is dropped if the queue is full. A duplicate is
    /// dropped too: members of etcd repeat a request until it is answered, and the repetition needs no round of its
    /// own.
    pub(super) fn handle_read_request(&mut self, asker: MemberId, context: Bytes) {
        let waiting = &self.rounds.requests;
        let is_repeated = waiting.iter().any(|request| request.asker == asker && request.context == context);
        if is_repeated || waiting.len() >= READ_REQUESTS_WAITING_MAX {
            return;
        }

        let index = self.has_committed_in_term().then(|| self.commit_index());
        let round = if index.is_some() && self.is_confirmed_by_asking(asker) { 0 } else { self.request_round() };
        assert!(round == 0 || round > self.rounds.confirmed, "a read is confirmed only by a round that began after it");
        self.rounds.requests.push(ReadRequest { asker, context, round, index });
        self.answer_read_requests();
    }

    /// Whether a request for a read index confirms this leader without heartbeats, because the leader and the requester
    /// form a quorum.
    ///
    /// When the requester sent the request, it followed a leader of this term or an earlier one, so neither of the two
    /// members had voted in a later term. Hence no newer leader existed before the request, and no such leader can have
    /// committed a write that the reads must see. A round of heartbeats would prove no more.
    fn is_confirmed_by_asking(&self, asker: MemberId) -> bool {
        asker != self.id() && self.raw.raft.prs().has_quorum(&[self.id().0, asker.0].into_iter().collect())
    }

    pub(super) fn answer_read_requests(&mut self) {
        if self.rounds.requests.is_empty() || !self.has_committed_in_term() {
            return;
        }

        assert_eq!(self.role(), Role::Leader, "requests for a read index end with the leadership");
        let commit = self.commit_index();
        let announced = self.announced_commit_index();
        let confirmed = self.rounds.confirmed;
        let is_due =
            |request: &mut ReadRequest| request.round <= confirmed && request.index.unwrap_or(commit) <= announced;

        let mut requests = std::mem::take(&mut self.rounds.requests);
        for ReadRequest { asker, context, index, .. } in requests.extract_if(.., is_due) {
            let index = index.unwrap_or(commit);
            if asker == self.id() {
                self.record_read_state(&context, index);
            } else {
                let answer = self.read_message(MessageType::MsgReadIndexResp, context);
                self.outbox.push(from_raft_message(Message {
                    to: asker.0,
                    term: self.term().0,
                    index: index.0,
                    ..answer
                }));
            }
        }
        self.rounds.requests = requests;
    }

    pub(super) fn record_read_state(&mut self, context: &[u8], index: LogIndex) {
        self.read_states.extend(number_of(context).map(|context| ReadState { context, index }));
    }

    fn read_message(&self, msg_type: MessageType, context: Bytes) -> Message {
        let entries = vec![Entry { data: context, ..Entry::default() }].into();
        Message { msg_type, from: self.id().0, entries, ..Message::default() }
    }
}

fn number_of(context: &[u8]) -> Option<u64> {
    context.try_into().ok().map(u64::from_be_bytes)
}

//! How a leader learns that it still leads, for linearizable reads and lease renewals.
//!
//! The leader numbers its rounds of heartbeats, and followers return the number. A request waits for a round that began
//! after it arrived, so no late or repeated message can confirm it. The raft crate's own read index is not used on a
//! leader: it matches responses by the asker's context, which may arrive twice.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_api::{LogIndex, MemberId};
use raft::eraftpb::{Entry, Message, MessageType};

use super::convert::from_raft_message;
use super::{Consensus, ReadIndex, ReadState, Role};
use crate::limits::READ_REQUESTS_WAITING_MAX;

/// The heartbeat rounds of one term. They are numbered from 1.
#[derive(Default)]
pub(super) struct Rounds {
    /// The last round that began.
    current: u64,
    /// The last round that a quorum has answered.
    confirmed: u64,
    /// The next round must not wait for a tick.
    is_wanted: bool,
    /// The last round that each member has answered.
    answered: BTreeMap<MemberId, u64>,
    requests: Vec<ReadRequest>,
}

struct ReadRequest {
    asker: MemberId,
    context: Bytes,
    round: u64,
    /// The commit index at its arrival; `None` if the leader did not know it yet.
    index: Option<LogIndex>,
}

impl Rounds {
    pub(super) fn answered_by(&self, member_id: MemberId) -> u64 {
        self.answered.get(&member_id).copied().unwrap_or(0)
    }

    /// The context of heartbeats that are sent from now on.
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

    /// Requests the index at which linearizable reads may be served. A single voter gets it at once; otherwise it
    /// arrives with `context` in a [`ReadState`]. No context may be used twice: some versions of etcd would confirm later
    /// reads with the responses to its first use.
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

    /// The last round that a quorum has answered: no later leader existed when it began.
    pub fn confirmed_round(&self) -> u64 {
        self.rounds.confirmed
    }

    /// Lets the next round begin without waiting for a tick, and returns its number.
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
        self.rounds.is_wanted = false;
        self.rounds.current += 1;
        self.note_answer(self.id(), self.rounds.current);
    }

    pub(super) fn handle_heartbeat_response(&mut self, response: &Message) {
        if self.raw.raft.prs().get(response.from).is_some()
            && let Some(round) = number_of(&response.context).filter(|round| *round <= self.rounds.current)
        {
            self.note_answer(MemberId(response.from), round);
        }
    }

    fn note_answer(&mut self, member_id: MemberId, round: u64) {
        let Rounds { answered, confirmed, .. } = &mut self.rounds;
        answered.entry(member_id).and_modify(|known| *known = round.max(*known)).or_insert(round);
        for &round in answered.values() {
            let members = answered.iter().filter(|(_, last)| **last >= round).map(|(id, _)| id.0);
            if round > *confirmed && self.raw.raft.prs().has_quorum(&members.collect()) {
                *confirmed = round;
            }
        }
    }

    /// On the leader. Members of etcd repeat a request until it is answered; a repetition needs no round of its own.
    pub(super) fn handle_read_request(&mut self, asker: MemberId, context: Bytes) {
        let waiting = &self.rounds.requests;
        let is_repeated = waiting.iter().any(|request| request.asker == asker && request.context == context);
        if is_repeated || waiting.len() >= READ_REQUESTS_WAITING_MAX {
            return;
        }
        let index = self.has_committed_in_term().then(|| self.commit_index());
        let round = if index.is_some() && self.is_confirmed_by_asking(asker) { 0 } else { self.request_round() };
        self.rounds.requests.push(ReadRequest { asker, context, round, index });
        self.answer_read_requests();
    }

    /// Whether a request for a read index confirms this leader by itself, because the leader and the asker form a
    /// quorum. When it asked, the asker followed a leader of this term or an earlier one, so neither of the two had voted
    /// in a later term. Hence no later leader existed before the request, nor a write of such a leader that the reads
    /// would have to see. A round of heartbeats would prove no more.
    fn is_confirmed_by_asking(&self, asker: MemberId) -> bool {
        asker != self.id() && self.raw.raft.prs().has_quorum(&[self.id().0, asker.0].into_iter().collect())
    }

    pub(super) fn answer_read_requests(&mut self) {
        if self.rounds.requests.is_empty() || !self.has_committed_in_term() {
            return;
        }
        let commit = self.commit_index();
        let announced = self.announced_commit_index();
        let confirmed = self.rounds.confirmed;
        let is_due =
            |request: &mut ReadRequest| request.round <= confirmed && request.index.unwrap_or(commit) <= announced;
        let mut requests = std::mem::take(&mut self.rounds.requests);
        for ReadRequest { asker, context, index, .. } in requests.extract_if(.., is_due) {
            let index = index.unwrap_or(commit);
            if asker == self.id() {
                self.note_read_state(&context, index);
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

    pub(super) fn note_read_state(&mut self, context: &[u8], index: LogIndex) {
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

//! Planted bugs that need more than a line at their seam. Nothing here has an effect in a run without a bug.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest};
use kvorum_api::raftpb::{ConfChange, ConfChangeType, ConfState, EntryType, Message, MessageType};
use kvorum_api::{MemberId, Term};
use kvorum_base::clock::MemberTime;
use kvorum_node::consensus::removed_member;
use kvorum_peer::Dialect;
use kvorum_replica::{Answer, requests};
use kvorum_store::Caller;

use super::network::Envelope;
use super::waiters::{Fate, Purpose, Waiter, Waiting};
use super::{Step, World};
use crate::bug::Bug;
use kvorum_history::Violation;

/// What the planted bugs remember in one process.
#[derive(Default)]
pub struct Planted {
    /// Acknowledgements that wait for a sync which raft believes to be done.
    pub held_messages: Vec<Message>,
    pub held_replies: Vec<Answer<Waiter>>,
    /// Waiters that were answered although the replica still has them.
    pub swept: BTreeSet<Waiter>,
    /// Members that were reported gone and have sent nothing since.
    pub gone: BTreeSet<MemberId>,
    /// The context of the last heartbeat that had one.
    heartbeat_context: Option<Bytes>,
    /// The read-index request that has no answer yet.
    read_request: Option<Message>,
    /// The term in which an append with this member's removal arrived.
    leaving_in_term: Option<Term>,
}

impl World {
    pub(super) fn plant_in_sent(&mut self, machine: usize, messages: &mut Vec<Message>) {
        let Some(bug) = self.options.bug else { return };
        let is_stalled = self.machines[machine].faults.disk_stalled_until > self.now;
        let running = self.running(machine);
        let of_type = |kind| messages.iter().filter(move |message| message.r#type() == kind);
        match bug {
            Bug::AppendsJoinedBlindly => *messages = merge_blindly(std::mem::take(messages)),
            Bug::ProposalSentTwice => messages.extend(of_type(MessageType::MsgProp).cloned().collect::<Vec<_>>()),
            Bug::ProposalOutlivesTerm => {
                messages.iter_mut().filter(|one| one.r#type() == MessageType::MsgProp).for_each(|one| one.term = None);
            }
            Bug::GoneMembersVote => messages.iter().for_each(|message| self.vote_for_gone(machine, message)),
            Bug::ApplyOutrunsLog if running.writing.is_some() => {
                // Messages to other members wait for the sync; only the member itself runs ahead.
                running.planted.held_messages.append(messages);
            }
            Bug::StalledLeaderStays if is_stalled => messages.retain(|one| one.r#type() != MessageType::MsgTimeoutNow),
            Bug::HeartbeatContextReused => {
                if let Some(heartbeat) = of_type(MessageType::MsgHeartbeat).rfind(|one| !one.context().is_empty()) {
                    running.planted.heartbeat_context.clone_from(&heartbeat.context);
                }
            }
            Bug::ReadContextRepeated => {
                for request in messages.iter_mut().filter(|one| one.r#type() == MessageType::MsgReadIndex) {
                    request.entries =
                        running.planted.read_request.get_or_insert_with(|| request.clone()).entries.clone();
                }
            }
            _ => {}
        }
    }

    pub(super) fn plant_in_received(&mut self, machine: usize, message: &mut Message) {
        let Some(bug) = self.options.bug else { return };
        let running = self.running(machine);
        let planted = &mut running.planted;
        planted.gone.remove(&message.sender());
        match (bug, message.r#type()) {
            (Bug::HeartbeatContextReused, MessageType::MsgHeartbeatResp) if !message.context().is_empty() => {
                message.context.clone_from(&planted.heartbeat_context);
            }
            (Bug::ReadContextRepeated, MessageType::MsgReadIndexResp) => planted.read_request = None,
            (Bug::LeavesOnIgnoredRemoval, MessageType::MsgApp) if removes_receiver(message) => {
                planted.leaving_in_term =
                    Some(running.raft.consensus().term()).filter(|term| *term > Term(message.term()));
            }
            _ => {}
        }
    }

    pub(super) fn plant_in_tick(&mut self, machine: usize) -> Result<(), Violation> {
        let Some(bug) = self.options.bug else { return Ok(()) };
        let now = self.machines[machine].local_time(self.now);
        let running = self.running(machine);
        let has_current_timers = running.shared.leases().run_in(running.raft.consensus().term());
        match bug {
            Bug::HostAnswersDeferred if running.raft.held_requests() > 0 => {
                let is_due =
                    |waiting: &Waiting| waiting.deadline <= now && matches!(waiting.purpose, Purpose::Client(_));
                let due = running.waiters.iter().filter(|(_, waiting)| is_due(waiting));
                for waiter in due.map(|(waiter, _)| *waiter).collect::<Vec<_>>() {
                    self.proposal_ended(machine, waiter, Fate::NotExecuted)?;
                    self.running(machine).planted.swept.insert(waiter);
                }
            }
            Bug::LeaseClockAhead if running.leads() && has_current_timers => {
                self.revoke_expired(machine, now + Duration::from_secs(2))
            }
            Bug::OldTimersRevoke if running.leads() && !has_current_timers => self.revoke_expired(machine, now),
            Bug::RevocationsLost => drop(running.shared.leases().take_expired(now)),
            _ => {}
        }
        Ok(())
    }

    fn revoke_expired(&mut self, machine: usize, now: MemberTime) {
        let running = self.running(machine);
        let expired = running.shared.leases().take_expired(now);
        running.raft.consensus_mut().propose(expired.into_iter().map(|id| {
            let request =
                InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id: id.0 }), ..Default::default() };
            requests::encode_with_id(&running.ids, Caller::NOBODY, request).1
        }));
    }

    /// For [`Bug::LeavesOnIgnoredRemoval`].
    pub(super) fn believes_it_leaves(&mut self, machine: usize) -> bool {
        let running = self.running(machine);
        running.planted.leaving_in_term == Some(running.raft.consensus().term())
    }

    /// For [`Bug::GoneMembersVote`]: members reported gone grant every vote.
    fn vote_for_gone(&mut self, machine: usize, request: &Message) {
        let kind = match request.r#type() {
            MessageType::MsgVote => MessageType::MsgVoteResp,
            MessageType::MsgPreVote => MessageType::MsgPreVoteResp,
            _ => return,
        };
        if self.running(machine).planted.gone.contains(&request.recipient()) {
            let from = request.to;
            let to = request.from;
            let term = request.term;
            let message = Message { r#type: Some(kind as i32), from, to, term, ..Message::default() };
            self.post(machine, machine, Envelope { message, sent: 0, dialect: Dialect::Etcd }, 1, 0);
        }
    }

    /// For [`Bug::ConfChangeDelayed`]: raft keeps the members that it knew before for a while.
    pub(super) fn delay_conf_change(&mut self, machine: usize, known: ConfState) {
        let Some(running) = self.machines[machine].running.as_ref() else { return };
        let state = running.raft.consensus().conf_state();
        if state != known {
            self.reconfigure(machine, &known);
            let delay = self.random.between(200, 5_000);
            self.step_after(delay, machine, Step::ConfChangeReachesRaft(Box::new(state)));
        }
    }

    /// Changes the members that raft knows, without telling the rest of the member.
    pub(super) fn reconfigure(&mut self, machine: usize, wanted: &ConfState) {
        let consensus = self.running(machine).raft.consensus_mut();
        let known = consensus.conf_state();
        let ids: BTreeSet<u64> =
            [&known, wanted].iter().flat_map(|state| state.voters.iter().chain(&state.learners)).copied().collect();
        for id in ids {
            let kind = |state: &ConfState| (state.voters.contains(&id), state.learners.contains(&id));
            let change = match (kind(&known), kind(wanted)) {
                (before, after) if before == after => continue,
                (_, (true, _)) => ConfChangeType::ConfChangeAddNode,
                (_, (_, true)) => ConfChangeType::ConfChangeAddLearnerNode,
                _ => ConfChangeType::ConfChangeRemoveNode,
            };
            let change = ConfChange { r#type: Some(change.into()), node_id: Some(id), ..ConfChange::default() };
            // Changes that raft refuses, such as the removal of all voters, are skipped.
            drop(consensus.apply_conf_change(Some(&change)));
        }
    }
}

fn removes_receiver(append: &Message) -> bool {
    let changes = append.entries.iter().filter(|entry| entry.r#type() == EntryType::EntryConfChange);
    changes.filter_map(|entry| removed_member(entry.data.as_ref()?)).any(|id| id == append.recipient())
}

/// Merges appends as the raft crate's `batch_append` does: entries are added to a waiting append to the same member,
/// and the positions are compared only if both have entries.
fn merge_blindly(messages: Vec<Message>) -> Vec<Message> {
    let mut joined: Vec<Message> = Vec::new();
    for mut message in messages {
        let is_append = |one: &Message| one.r#type() == MessageType::MsgApp;
        let waiting = joined.iter_mut().find(|one| is_append(one) && is_append(&message) && one.to == message.to);
        let follows = |waiting: &Message| match (waiting.entries.last(), message.entries.first()) {
            (Some(last), Some(first)) => last.index() + 1 == first.index(),
            _ => true,
        };
        match waiting {
            Some(waiting) if follows(waiting) => {
                waiting.entries.append(&mut message.entries);
                waiting.commit = message.commit;
            }
            _ => joined.push(message),
        }
    }
    joined
}

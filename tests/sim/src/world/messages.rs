//! Messages between members, as `peer` carries them: over streams or posted, never repeated, and refused if they come
//! from a removed member.

use kvorum_api::Term;
use kvorum_api::raftpb::{Message, MessageType};
use kvorum_peer::Dialect;

use super::faults::Moment;
use super::machine::{Machine, Running};
use super::network::{Envelope, STRAGGLER_MILLISECONDS_MAX};
use super::{Event, Step, World, go_member, wire};
use crate::bug::Bug;
use kvorum_history::Violation;

/// How often, in thousandths, messages are read together, and how far apart they may arrive then.
const READ_TOGETHER_CHANCE: u64 = 300;
const READ_TOGETHER_MILLISECONDS: u64 = 5;

/// How often, in thousandths, the connection of a posted message closes before the response.
const RESPONSE_LOSS_CHANCE: u64 = 100;

impl World {
    pub(super) fn send(&mut self, machine: usize, mut messages: Vec<Message>) -> Result<(), Violation> {
        if self.machines[machine].is_go {
            go_member::send_commit_index(self.running(machine), &mut messages);
            go_member::offer_no_binding(&mut messages);
        }
        self.plant_in_sent(machine, &mut messages);
        for message in messages {
            let envelope = self.check_sent(machine, message)?;
            if envelope.message.r#type() == MessageType::MsgVoteResp {
                self.aim_at(Moment::Voted, machine);
            }
            let Some(to) = self.machine_of(envelope.message.recipient()) else { continue };
            if self.strangers.contains_key(&to) {
                self.send_to_stranger(machine, to, envelope);
            } else {
                self.check_append(machine, to, &envelope.message)?;
                self.transmit(machine, to, envelope);
            }
        }
        Ok(())
    }

    /// Checks a message that leaves a member against the invariants.
    pub(super) fn check_sent(&mut self, machine: usize, mut message: Message) -> Result<Envelope, Violation> {
        let sent = self.stamp();
        let id = self.machines[machine].id;
        let running = self.machines[machine].running.as_ref().expect("the caller checked that it runs");
        let dialect = if running.history.is_some() { Dialect::Kvorum } else { Dialect::Etcd };
        message.history.take_if(|_| dialect == Dialect::Etcd);
        // etcd uses this field only in responses to appends.
        if dialect == Dialect::Etcd && message.r#type() != MessageType::MsgAppResp {
            message.reject_hint = Some(0);
        }
        self.invariants.durable_first.check_sent(id, &message)?;
        let term = running.raft.consensus().term();
        self.invariants.fresh_reads.record_sent(id, term, &message, sent, &running.evidence)?;
        Ok(Envelope { message, sent, dialect })
    }

    fn transmit(&mut self, from: usize, to: usize, envelope: Envelope) {
        let weather = self.network.weather(self.now);
        let kind = envelope.message.r#type();
        let is_cut = self.network.link(from, to).cut_until > self.now;
        if is_cut || self.machines[to].running.is_none() || self.random.chance(weather.loss) {
            if self.random.chance(200) {
                self.running(from).raft.consensus_mut().report_unreachable(envelope.message.recipient());
            }
            return;
        }
        let delay = self.network.delay(self.now, &mut self.random);
        // Raft would execute every copy of a proposal. Only a sender can make one: TCP does not.
        if kind != MessageType::MsgProp && self.random.chance(weather.duplication) {
            self.post(from, to, envelope.clone(), delay, 200);
        }
        if self.random.chance(weather.stragglers) {
            self.post(from, to, envelope, delay, STRAGGLER_MILLISECONDS_MAX);
        } else if self.network.link(from, to).broken_until > self.now {
            self.post(from, to, envelope, delay, 5);
        } else {
            let stream = wire::stream_of(&envelope.message);
            let queue = &mut self.network.link(from, to).streams[stream];
            queue.push_back((self.now + delay, envelope));
            if queue.len() == 1 {
                self.after(delay, Event::ReadStream { from, to, stream });
            }
        }
    }

    pub(super) fn post(&mut self, from: usize, to: usize, envelope: Envelope, delay: u64, jitter_max: u64) {
        let start = self.machines[from].start;
        let jitter = self.random.below(jitter_max + 1);
        self.after(delay + jitter, Event::Posted { from, start, to, envelope: Box::new(envelope) });
    }

    /// Reads some of what has arrived. The server handles everything from one read in one step.
    pub(super) fn read_stream(&mut self, from: usize, to: usize, stream: usize) -> Result<(), Violation> {
        let until = self.now + if self.random.chance(READ_TOGETHER_CHANCE) { READ_TOGETHER_MILLISECONDS } else { 0 };
        let queue = &mut self.network.link(from, to).streams[stream];
        let arrived = queue.iter().take_while(|(at, _)| *at <= until).count();
        let count = arrived.min(1 << self.random.below(7));
        let mut envelopes: Vec<Envelope> = queue.drain(..count).map(|(_, envelope)| envelope).collect();
        if let Some(next) = queue.front().map(|(at, _)| *at) {
            self.after(next.saturating_sub(self.now), Event::ReadStream { from, to, stream });
        }
        envelopes.iter_mut().for_each(|envelope| self.pass_through_stream(from, to, envelope));
        let sender = self.machines[from].id;
        if self.knows_as_removed(to, sender) {
            // The receiver has closed the streams, and refuses new ones.
            return Ok(());
        }
        envelopes.retain(|one| one.message.sender() == sender || !self.knows_as_removed(to, one.message.sender()));
        self.deliver(to, envelopes)
    }

    pub(super) fn posted(
        &mut self,
        from: usize,
        start: u64,
        to: usize,
        mut envelope: Envelope,
    ) -> Result<(), Violation> {
        // A forwarded request names the member that made it, not the one that posts it.
        let member_id = envelope.message.sender();
        if self.knows_as_removed(to, member_id) {
            self.carry(to, from, Event::Process { machine: from, start, step: Step::RemovalNotice { member_id } });
            return Ok(());
        }
        let Machine { id, running, .. } = &mut self.machines[to];
        let admits = |running: &mut Running| running.posted.admit(&running.reader.members(), *id, &envelope.message);
        if !running.as_mut().is_none_or(admits) && !self.has(Bug::LoneMemberAcceptsPosts) {
            return Ok(());
        }
        if self.random.chance(RESPONSE_LOSS_CHANCE) {
            self.count("lost response");
            self.carry(to, from, Event::Process { machine: from, start, step: Step::Unreachable { peer: to } });
            if self.has(Bug::PostRepeated) {
                self.post(from, to, envelope.clone(), 1, 50);
            }
        }
        wire::pass_through_post(&mut envelope);
        self.deliver(to, vec![envelope])
    }

    /// Sends something other than a raft message over a link. It takes as long as one, and is lost like one.
    pub(super) fn carry(&mut self, from: usize, to: usize, event: Event) {
        let delay = if from == to { 0 } else { self.network.delay(self.now, &mut self.random) };
        let link = self.network.link(from, to);
        if link.cut_until <= self.now {
            let stall = link.stalled_until.saturating_sub(self.now);
            self.after(stall + delay, event);
        }
    }

    pub(super) fn deliver(&mut self, machine: usize, mut envelopes: Vec<Envelope>) -> Result<(), Violation> {
        if self.machines[machine].running.is_none() || envelopes.is_empty() {
            return Ok(());
        }
        for Envelope { message, sent, .. } in &mut envelopes {
            self.trace_message(machine, message);
            self.plant_in_received(machine, message);
            let running = self.machines[machine].running.as_mut().expect("checked above");
            message.history.take_if(|_| running.history.is_none());
            let term = running.raft.consensus().term();
            if message.r#type() == MessageType::MsgTimeoutNow {
                running.was_ordered_in = Some(Term(message.term()));
            }
            self.invariants.fresh_reads.record_received(term, message, *sent, &mut running.evidence);
        }
        let checks_as_go = self.machines[machine].is_go;
        let is_from_kvorum = envelopes.iter().all(|envelope| envelope.dialect == Dialect::Kvorum);
        let must_remember = is_from_kvorum && self.remembers_missed_restore(machine) == Some(true);
        let mut fault = None;
        self.step_raft(machine, |raft, _, output| {
            for Envelope { message, .. } in envelopes {
                if checks_as_go {
                    fault = fault.take().or_else(|| go_member::check(&message, raft.consensus()).err());
                }
                raft.handle_message(message, output);
            }
        })?;
        if must_remember && self.remembers_missed_restore(machine) == Some(false) {
            return Err(Violation::new("a missed restore is remembered", self.machines[machine].describe()));
        }
        match fault {
            Some(fault) => Err(Violation::new("members of Go's etcd keep running", fault)),
            None => Ok(()),
        }
    }

    fn trace_message(&mut self, machine: usize, message: &Message) {
        self.trace(message.r#type().as_str_name(), machine, message.index());
        if let Some(line) = self.report.trace.last_mut() {
            let from = message.from();
            let term = message.term();
            let commit = message.commit();
            let entries = message.entries.len();
            let rejected = if message.reject() { ", rejected" } else { "" };
            line.push_str(&format!(" from m{from}, term {term}, commit {commit}, {entries} entries{rejected}"));
        }
    }
}

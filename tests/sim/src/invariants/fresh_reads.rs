//! A linearizable read is confirmed only by messages that were sent after it began, and no member sends a read-index
//! context twice: a leader of Go's etcd matches heartbeat responses by context alone.
//!
//! This looks at when messages were sent, not at what reads return, so it needs no election to find a fault.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use kvorum_api::raftpb::{Message, MessageType};
use kvorum_api::{MemberId, Term};

use super::Checked;
use kvorum_history::{Time, Violation};

const GUARANTEE: &str = "reads are confirmed after they begin";

#[derive(Default)]
pub struct FreshReads {
    requests: HashMap<Bytes, ReadIndexRequest>,
}

struct ReadIndexRequest {
    sent: Time,
    /// The sender's term, which the message does not carry.
    term: Term,
    /// Members that received the request and may pass it on.
    holders: Vec<MemberId>,
}

/// What the messages that one process received prove.
#[derive(Default)]
pub struct Evidence {
    /// For each peer, the last time at which it is known not to have been in a later term than this process.
    supported: BTreeMap<MemberId, Time>,
    /// Reads that began up to this time may be served.
    confirmed: Time,
}

impl FreshReads {
    /// Checks a message that `member` sends in `term`.
    pub fn record_sent(
        &mut self,
        member: MemberId,
        term: Term,
        message: &Message,
        now: Time,
        evidence: &Evidence,
    ) -> Checked {
        let Some(context) = context_of(message) else { return Ok(()) };
        match (message.r#type(), self.requests.get_mut(context)) {
            (MessageType::MsgReadIndex, Some(request)) => {
                let Some(holder) = request.holders.iter().position(|holder| *holder == member) else {
                    let text = format!("member {member:x} sends context {context:x} again");
                    return Err(Violation::new("read contexts are unique", text));
                };
                request.holders.swap_remove(holder);
            }
            (MessageType::MsgReadIndex, None) => {
                self.requests.insert(context.clone(), ReadIndexRequest { sent: now, term, holders: Vec::new() });
            }
            (_, Some(request)) => evidence.check(member, request.sent)?,
            (_, None) => return Err(Violation::new(GUARANTEE, format!("nobody asked with context {context:x}"))),
        }
        Ok(())
    }

    /// Records a message that was sent at `sent` and reaches its receiver in `term`.
    pub fn record_received(&mut self, term: Term, message: &Message, sent: Time, evidence: &mut Evidence) {
        match (message.r#type(), context_of(message).and_then(|context| self.requests.get_mut(context))) {
            (MessageType::MsgHeartbeatResp, _) if Term(message.term()) == term => {
                evidence.support(message.sender(), sent)
            }
            (MessageType::MsgReadIndex, Some(request)) => {
                request.holders.push(message.recipient());
                if request.term <= term {
                    evidence.support(message.sender(), request.sent);
                }
            }
            (MessageType::MsgReadIndexResp, Some(request)) => evidence.confirmed = evidence.confirmed.max(request.sent),
            _ => {}
        }
    }
}

impl Evidence {
    /// Records that `member` leads `voters`: it is confirmed up to the time at which a majority last supported it.
    pub fn record_leading(&mut self, member: MemberId, voters: &[MemberId], now: Time) {
        let supported =
            |voter: &MemberId| if *voter == member { now } else { *self.supported.get(voter).unwrap_or(&0) };
        let mut times: Vec<Time> = voters.iter().map(supported).collect();
        times.sort_unstable_by(|one, other| other.cmp(one));
        self.confirmed = self.confirmed.max(*times.get(voters.len() / 2).unwrap_or(&0));
    }

    /// Checks that `member` may confirm a read that began at `began`.
    pub fn check(&self, member: MemberId, began: Time) -> Checked {
        if self.confirmed < began {
            let text = format!("member {member:x} confirms a read of {began} by messages sent at {}", self.confirmed);
            return Err(Violation::new(GUARANTEE, text));
        }
        Ok(())
    }

    fn support(&mut self, peer: MemberId, sent: Time) {
        let known = self.supported.entry(peer).or_default();
        *known = sent.max(*known);
    }
}

fn context_of(message: &Message) -> Option<&Bytes> {
    let is_read = matches!(message.r#type(), MessageType::MsgReadIndex | MessageType::MsgReadIndexResp);
    message.entries.first().filter(|_| is_read)?.data.as_ref()
}

//! Checks what the way back from a fault costs: copies of the database, entries that are sent again, and handovers.

use std::collections::BTreeMap;

use kvorum_api::raftpb::{Message, MessageType};
use kvorum_api::{MemberId, Term};

use super::World;
use super::timing::{ELECTION_MILLISECONDS, REQUEST_TIMEOUT_MILLISECONDS, TICK_MILLISECONDS};
use kvorum_history::Violation;

/// Appends with entries that were sent before, which a member may get during one stall of its disk. Answers and reports
/// from before the stall may still arrive.
const REPEATED_APPENDS_MAX: u64 = 5;

/// The shortest time between two handovers. Clocks drift, and a stall is measured in ticks.
const HANDOVER_PAUSE_MILLISECONDS: u64 = REQUEST_TIMEOUT_MILLISECONDS - 5 * TICK_MILLISECONDS;

/// What one process has sent to each member, by its id.
pub type Sent = BTreeMap<MemberId, SentTo>;

#[derive(Default)]
pub struct SentTo {
    /// Term and index of the highest entry.
    highest: (u64, u64),
    /// The end of the member's last stall, and the appends that were repeated during it.
    repeated: (u64, u64),
    /// The term and the time at which the last copy of the database began, unless it failed.
    copy: Option<(u64, u64)>,
    is_copying: bool,
}

#[derive(Clone, Copy)]
pub struct Handover {
    pub at: u64,
    successor: usize,
    /// Which of the successor's processes ran.
    start: u64,
    term: Term,
}

impl World {
    pub(super) fn check_append(&mut self, machine: usize, to: usize, message: &Message) -> Result<(), Violation> {
        let Some(last) = message.entries.last().filter(|_| message.r#type() == MessageType::MsgApp) else {
            return Ok(());
        };
        let stalled_until = self.machines[to].faults.disk_stalled_until;
        let is_stalled = stalled_until > self.now;
        let sent = self.running(machine).sent.entry(message.recipient()).or_default();
        let is_repeated = (message.term(), message.index()) < sent.highest;
        sent.highest = sent.highest.max((message.term(), last.index()));
        if sent.repeated.0 != stalled_until {
            sent.repeated = (stalled_until, 0);
        }
        sent.repeated.1 += u64::from(is_repeated && is_stalled);
        if sent.repeated.1 > REPEATED_APPENDS_MAX {
            let text =
                format!("member {:x} gets entry {} again and again while its disk stalls", message.to(), last.index());
            return Err(Violation::new("stalled members are not flooded", text));
        }
        Ok(())
    }

    /// Raft has asked for a copy of the database.
    pub(super) fn check_copy(&mut self, machine: usize, message: &Message) -> Result<(), Violation> {
        let to = message.recipient();
        let term = message.term();
        let now = self.now;
        let disturbed_until = self.progress.disturbed_until;
        let running = self.running(machine);
        let peer = running.raft.consensus().progress().into_iter().find(|peer| peer.member_id == to);
        if let Some(peer) = peer.filter(|peer| peer.in_snapshot && peer.next >= running.first_in_log) {
            let text = format!("member {to:x} gets a database for entry {}, which is in the log", peer.next);
            return Err(Violation::new("the log is preferred to a copy", text));
        }
        let sent = running.sent.entry(to).or_default();
        if std::mem::replace(&mut sent.is_copying, true) {
            return Err(Violation::new("one copy is enough", format!("member {to:x} gets two databases at a time")));
        }
        match sent.copy.replace((term, now)) {
            Some((earlier_term, began)) if earlier_term == term && began > disturbed_until => {
                let text = format!("member {to:x} gets a second database; no fault since the first, at {began}");
                Err(Violation::new("one copy is enough", text))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn record_copy_ended(&mut self, machine: usize, to: MemberId, arrived: bool) {
        let sent = self.running(machine).sent.entry(to).or_default();
        sent.is_copying = false;
        sent.copy = sent.copy.filter(|_| arrived);
    }

    /// A stalled leader has chosen a successor.
    pub(super) fn check_handover(&mut self, machine: usize, successor_id: MemberId) -> Result<(), Violation> {
        let Some(successor) = self.machine_of(successor_id) else { return Ok(()) };
        let running = self.running(machine);
        let term = running.raft.consensus().term();
        let voters = running.voters.clone();
        let handover = Handover { at: self.now, successor, start: self.machines[successor].start, term };
        if let Some(last) = self.progress.handover.replace(handover)
            && (last.successor, last.start, last.term.next()) == (machine, self.machines[machine].start, term)
            && self.running(machine).was_ordered_in == Some(last.term)
            && self.now < last.at + HANDOVER_PAUSE_MILLISECONDS
        {
            let text = format!("the leader of term {term} hands over; so did the one before it, at {}", last.at);
            return Err(Violation::new("handovers are rare", text));
        }
        // The disk of a voter that waits for the leader's cannot be tried.
        let mut tried = self.running(machine).raft.consensus().progress();
        tried.retain(|peer| !peer.is_learner && !peer.waits_for_leaders_disk);
        let machines = tried.iter().filter_map(|peer| self.machine_of(peer.member_id));
        let slow = machines.filter(|machine| self.is_too_slow_to_vote(*machine)).count();
        if self.is_too_slow_to_vote(successor) || voters.len() - slow <= voters.len() / 2 {
            let text = format!("member {successor_id:x} is to take over, but {slow} of {voters:?} cannot vote in time");
            return Err(Violation::new("successors can be elected", text));
        }
        Ok(())
    }

    /// Whether each sync has taken longer than an election timeout for a while.
    fn is_too_slow_to_vote(&self, machine: usize) -> bool {
        let faults = &self.machines[machine].faults;
        faults.extra_sync_delay > ELECTION_MILLISECONDS
            && (faults.disk_slow_from + 2 * ELECTION_MILLISECONDS..faults.disk_slow_until).contains(&self.now)
    }
}

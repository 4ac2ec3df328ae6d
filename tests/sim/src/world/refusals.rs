//! Ports that refuse connections. A member that dials another learns in this way that its process ended, and reports it
//! to raft, as the transport between real members does: once the streams have ended, and again as long as nothing
//! listens. A cut link, a paused process and a machine without power refuse nothing. Reports may come late, even after
//! the process is back.

use super::{Event, Step, World};
use kvorum_history::Violation;

/// Time between two dials of the same member.
const DIAL_INTERVAL_MILLISECONDS: u64 = 100;

/// The longest delay of a late report.
const LATE_MILLISECONDS: u64 = 4_000;

impl World {
    /// A process ended: the other members dial it again.
    pub(super) fn redial_from_others(&mut self, machine: usize) {
        for other in (0..self.machines.len()).filter(|other| *other != machine) {
            self.network.link(other, machine).break_streams(self.now);
            self.dial_later(other, machine);
        }
    }

    /// After a start, dials all members. Messages are posted until the streams are open.
    pub(super) fn dial_all(&mut self, machine: usize) {
        for (from, to) in self.links_of(machine) {
            let connected = self.now + self.random.below(DIAL_INTERVAL_MILLISECONDS);
            self.network.link(from, to).break_streams(connected);
            if from == machine {
                self.dial_later(machine, to);
            }
        }
    }

    pub(super) fn dial_later(&mut self, machine: usize, peer: usize) {
        if self.machines[machine].running.is_some() {
            let delay = self.random.below(DIAL_INTERVAL_MILLISECONDS);
            self.step_after(delay, machine, Step::Dial { peer });
        }
    }

    /// Dials a member until it accepts the streams.
    pub(super) fn dial(&mut self, machine: usize, peer: usize) {
        let member_id = self.machines[machine].id;
        let start = self.machines[machine].start;
        if self.knows_as_removed(machine, self.machines[peer].id) {
            return;
        }
        let is_blocked = self.network.is_blocked(self.now, machine, peer);
        if self.knows_as_removed(peer, member_id) {
            if !is_blocked && self.is_awake(peer) {
                self.carry(peer, machine, Event::Process { machine, start, step: Step::RemovalNotice { member_id } });
            }
        } else if self.machines[peer].running.is_some() {
            return;
        } else if !is_blocked && self.machines[peer].refuses_from <= self.now {
            let is_late = self.random.chance(100);
            let delay = self.random.below(if is_late { LATE_MILLISECONDS } else { 10 });
            self.step_after(delay, machine, Step::Gone { peer });
        }
        let again = DIAL_INTERVAL_MILLISECONDS + self.random.below(10);
        self.step_after(again, machine, Step::Dial { peer });
    }

    /// Makes something between the members refuse connections for one that is well.
    pub(super) fn refuse_falsely(&mut self, peer: usize) {
        for other in (0..self.machines.len()).filter(|other| *other != peer) {
            if self.machines[other].running.is_none() || self.random.chance(300) {
                continue;
            }
            for _ in 0..self.random.between(1, 6) {
                let delay = self.random.below(1_000);
                self.step_after(delay, other, Step::Gone { peer });
            }
        }
    }

    /// Tells a member that another member's process ended.
    pub(super) fn report_gone(&mut self, machine: usize, peer: usize) -> Result<(), Violation> {
        let id = self.machines[peer].id;
        self.trace("told gone", machine, id.0);
        self.count("report of a gone member");
        if self.machines[peer].running.is_some() {
            self.disturb(self.now);
        }
        self.running(machine).planted.gone.insert(id);
        self.step_raft(machine, |raft, _, _| raft.consensus_mut().report_gone(id))
    }
}

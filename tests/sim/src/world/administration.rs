//! An operator's script: calls that change the members or the leader, each right after the answer to the one before, at
//! any member. It runs once the faults have ended, so every call must work.

use kvorum_api::EtcdError;

use super::machine::Machine;
use super::waiters::Purpose;
use super::{Event, World};
use kvorum_history::Violation;

/// The calls that are left of the script.
#[derive(Default)]
pub struct Script {
    pub calls_left: u64,
    pub is_waiting: bool,
}

impl World {
    /// Makes the next call, if one is left.
    pub(super) fn next_scripted_call(&mut self) -> Result<(), Violation> {
        self.script.is_waiting = self.script.calls_left > 0;
        if !self.script.is_waiting {
            return Ok(());
        }
        let voters: Vec<usize> = self.roster.voters.iter().filter_map(|id| self.machine_of(*id)).collect();
        // A new voter may be needed for the majority, and its data take as long as they take.
        if !voters.iter().all(|machine| self.has_joined(*machine)) {
            self.after(100, Event::ScriptedCall);
            return Ok(());
        }
        self.script.calls_left -= 1;
        self.count("scripted call");
        // The newest voter is the one that a change may not have reached.
        let chosen = if self.random.chance(500) { voters.last() } else { self.random.pick(&voters) };
        let machine = *chosen.expect("a voter remains");
        // As in the server, the member first catches up with the calls before.
        self.linearize(machine, Purpose::Script)
    }

    pub(super) fn make_scripted_call(&mut self, machine: usize) -> Result<(), Violation> {
        let is_complete = self.members().into_iter().all(|member| self.machines[member].running.is_some());
        let is_made = match self.leader() {
            Some(leader) if self.random.chance(400) => self.move_leader(leader, machine, Purpose::Script)?,
            // A learner that has not started must not be promoted.
            _ => is_complete && self.change_members(machine, Purpose::Script)?,
        };
        if !is_made {
            self.after(100, Event::ScriptedCall);
        }
        Ok(())
    }

    /// `error` is what the operator is told.
    pub(super) fn scripted_call_ended(&mut self, machine: usize, error: Option<EtcdError>) -> Result<(), Violation> {
        self.disturb(self.now);
        self.after(0, Event::ScriptedCall);
        match error {
            None | Some(EtcdError::TooManyLearners | EtcdError::MemberNotEnoughStarted) => Ok(()),
            // It was added a moment ago.
            Some(EtcdError::LearnerNotReady) if self.has_new_learner() => Ok(()),
            Some(error) => {
                let text = format!("member {:x} answers {:?}", self.machines[machine].id, error.text());
                Err(Violation::new("administrative calls work", text))
            }
        }
    }

    fn has_joined(&self, machine: usize) -> bool {
        let Machine { id, running, .. } = &self.machines[machine];
        running.as_ref().is_some_and(|running| running.reader.members().members.contains_key(id))
    }

    fn has_new_learner(&self) -> bool {
        let mut learners = self.roster.learners.iter().filter_map(|id| self.machine_of(*id));
        learners.any(|machine| self.machines[machine].faults.impaired_until > self.progress.scripted_from)
    }
}

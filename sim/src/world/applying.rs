//! Applying takes time, as in the server, and raft does not wait for it: a member may lag far behind its commit index,
//! be the leader meanwhile, or crash between two entries.

use std::collections::BTreeSet;

use kvorum_api::raftpb::{ConfChange, ConfChangeType, ConfState};
use kvorum_replica::{ApplyAmount, MachineOutput};

use super::{Event, World, state};
use crate::bug::Bug;
use crate::history::Violation;

/// The most entries applied in one event.
const ENTRIES_MAX: u64 = 40;

/// How often, in thousandths, the store is slow, and how long it takes then at most.
const SLOW_CHANCE: u64 = 20;
const SLOW_MILLISECONDS_MAX: u64 = 1_500;

impl World {
    /// Schedules the apply of committed entries, unless it is scheduled already.
    pub(super) fn begin_apply(&mut self, machine: usize) {
        let start = self.machines[machine].start;
        let is_calm = self.is_calm;
        let Some(running) = self.machines[machine].running.as_mut() else { return };
        if running.is_applying || !running.shared.has_work() {
            return;
        }
        running.is_applying = true;
        let is_slow = !is_calm && self.random.chance(SLOW_CHANCE);
        let delay = self.random.below(if is_slow { SLOW_MILLISECONDS_MAX } else { 3 });
        self.after(delay, Event::Apply { machine, start });
    }

    pub(super) fn apply(&mut self, machine: usize) -> Result<(), Violation> {
        let now = self.machines[machine].local_time(self.now);
        let (id, start, initial_members) =
            (self.machines[machine].id, self.machines[machine].start, self.initial_members);
        let effort = ApplyAmount::Entries(self.random.between(1, ENTRIES_MAX) as usize);
        let running = self.machines[machine].running.as_mut().expect("the caller checked that it runs");
        running.is_applying = false;
        let (same_state, reader) = (&mut self.invariants.same_state, &running.reader);
        let (mut output, mut compared, mut events_compared) = (MachineOutput::default(), Ok(()), 0);
        let applied = running.store.apply_each(now, &running.shared, effort, &mut output, |store, entry, output| {
            let events = &output.events[events_compared..];
            events_compared = output.events.len();
            if compared.is_ok() {
                compared = state::compare(
                    same_state,
                    id,
                    entry.index,
                    reader,
                    store.conf_state(),
                    initial_members,
                    Some(events),
                );
            }
        });
        compared?;
        let failed = |failure| Violation::new("members keep running", format!("member {id:x}: {failure}"));
        let progress = applied.map_err(failed)?;
        self.check_invariants(machine)?;
        self.watch_events(machine, &output.events);
        if output.compaction_scheduled {
            let delay = self.random.below(50);
            self.after(delay, Event::CompactionStep { machine, start });
        }
        for answer in output.replies {
            self.complete_request(machine, answer.waiter, answer.outcome)?;
        }
        if progress.raft_waits {
            let known = self.running(machine).raft.consensus().conf_state();
            self.step_raft(machine, |_, _, _| {})?;
            self.delay_conf_change(machine, start, known);
        }
        if output.membership_changed {
            self.leave_if_removed(machine);
        }
        self.begin_apply(machine);
        Ok(())
    }

    /// For [`Bug::ConfChangeDelayed`]: raft keeps the members that it knew before for a while.
    fn delay_conf_change(&mut self, machine: usize, start: u64, known: ConfState) {
        let Some(running) = self.machines[machine].running.as_ref() else { return };
        let state = running.raft.consensus().conf_state();
        if self.has(Bug::ConfChangeDelayed) && state != known {
            self.reconfigure(machine, &known);
            let delay = self.random.between(200, 5_000);
            self.after(delay, Event::ConfChangeReachesRaft { machine, start, state });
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

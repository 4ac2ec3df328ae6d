//! Applying takes time, as in the server, and raft does not wait for it: a member may lag far behind its commit index,
//! be the leader meanwhile, or crash between two entries.

use kvorum_api::LogIndex;
use kvorum_api::raftpb::{ConfState, EntryType};
use kvorum_node::LogEntry;
use kvorum_node::consensus::decode_conf_change;
use kvorum_replica::{Answer, ApplyBudget, MachineOutput};

use super::faults::Moment;
use super::waiters::{Fate, Waiter};
use super::{Step, World, state};
use crate::bug::Bug;
use crate::options::Theme;
use kvorum_history::Violation;

/// The most entries applied in one event.
const ENTRIES_MAX: u64 = 40;

/// How often, in thousandths, the store is slow in a run with all faults, and how long it takes then at most.
const SLOW_CHANCE: u64 = 10;
const SLOW_MILLISECONDS_MAX: u64 = 1_500;

impl World {
    /// Schedules the apply of committed entries, unless it is scheduled already.
    pub(super) fn begin_apply(&mut self, machine: usize) {
        let Some(running) = self.machines[machine].running.as_mut() else { return };
        if running.is_applying || !running.shared.has_work() {
            return;
        }
        running.is_applying = true;
        let is_slow = !self.is_calm && self.options.theme == Theme::Everything && self.random.chance(SLOW_CHANCE);
        let delay = self.random.below(if is_slow { SLOW_MILLISECONDS_MAX } else { 3 });
        if is_slow {
            self.impair(machine, self.now + delay);
        }
        self.step_after(delay, machine, Step::Apply);
    }

    pub(super) fn apply(&mut self, machine: usize) -> Result<(), Violation> {
        let now = self.machines[machine].local_time(self.now);
        let id = self.machines[machine].id;
        let initial_members = self.options.voters as u64;
        let effort = ApplyBudget::Entries(self.random.between(1, ENTRIES_MAX) as usize);
        let running = self.machines[machine].running.as_mut().expect("the caller checked that it runs");
        running.is_applying = false;
        let same_state = &mut self.invariants.same_state;
        let reader = &running.reader;
        let mut output = MachineOutput::default();
        let mut compared = Ok(());
        let mut batches = Vec::new();
        let mut entries = Vec::new();
        let mut fingerprints = Vec::new();
        let applied = running.store.apply_each(
            || now,
            &running.shared,
            effort,
            &mut output,
            |store, entry, output| {
                fingerprints.push(kvorum_archive::fingerprint(&entry.data));
                let first = batches.len();
                batches.extend(output.events[first..].iter().map(|batch| state::complete(reader, batch)));
                let events = Some(&batches[first..]);
                let members = store.conf_state();
                if compared.is_ok() {
                    compared = state::compare(same_state, id, entry.index, reader, members, initial_members, events);
                }
                // The initial members' entries count as committed before anybody has written them.
                if entry.index > LogIndex(initial_members) {
                    entries.push((entry.clone(), (entry.kind == EntryType::EntryConfChange).then(|| members.clone())));
                }
            },
        );
        compared?;
        let failed = |failure| Violation::new("members keep running", format!("member {id:x}: {failure}"));
        let progress = applied.map_err(failed)?;
        self.feed_archiver(machine, fingerprints);
        self.check_invariants(machine)?;
        for (entry, members) in &mut entries {
            self.record_applied(machine, entry, members.take())?;
        }
        self.check_new_revisions(machine, &batches)?;
        self.watch_events(machine, &batches);
        if output.compaction_scheduled {
            let delay = self.random.below(50);
            self.step_after(delay, machine, Step::Compact);
        }
        if output.membership_changed {
            self.follow_membership(machine)?;
        }
        self.deliver_replies(machine, output.replies)?;
        entries.iter().try_for_each(|(entry, _)| self.check_replied(machine, entry.index))?;
        if progress.raft_waits && self.machines[machine].running.is_some() {
            let known = self.has(Bug::ConfChangeDelayed).then(|| self.running(machine).raft.consensus().conf_state());
            self.step_raft(machine, |_, _, _| {})?;
            if let Some(known) = known {
                self.delay_conf_change(machine, known);
            }
        }
        self.begin_apply(machine);
        Ok(())
    }

    /// Records that a member applied an entry. `members` is the configuration after it, if it is a change.
    fn record_applied(
        &mut self,
        machine: usize,
        entry: &LogEntry,
        members: Option<ConfState>,
    ) -> Result<(), Violation> {
        self.invariants.durable_first.record_applied(self.machines[machine].id, entry.index, members.is_some())?;
        if members.is_some() {
            self.running(machine).voters_term = None;
            self.aim_at(Moment::ChangeApplied, machine);
        }
        if entry.index <= self.applied_index || entry.data.is_empty() {
            return Ok(());
        }
        self.applied_index = entry.index;
        let id = if let Some(members) = members {
            self.record_membership(members)?;
            decode_conf_change(&entry.data).expect("the member decoded it").id()
        } else {
            let request = kvorum_store::decode_request(&entry.data).expect("the member decoded it");
            if let (Some(lines), Some(checkpoint)) = (self.trace_lines(), &request.lease_checkpoint) {
                lines.push(format!("       entry {}: {:?}", entry.index, checkpoint.checkpoints));
            }
            if let (Some(lines), Some(revoke)) = (self.trace_lines(), &request.lease_revoke) {
                lines.push(format!("       entry {}: {revoke:?}", entry.index));
            }
            self.record_lease_request(&request)?;
            request.header.map_or(0, |header| header.id)
        };
        // A repair's proposals and a revision jump have no request id, and may be repeated.
        if id == 0 {
            return Ok(());
        }
        let now = self.stamp();
        self.record_applied_attempt(id)?;
        self.invariants.applied_once.record_applied(id, entry.index, now)
    }

    fn deliver_replies(&mut self, machine: usize, mut replies: Vec<Answer<Waiter>>) -> Result<(), Violation> {
        if self.has(Bug::RepliesWaitForIdleLog) {
            let running = self.running(machine);
            running.planted.held_replies.append(&mut replies);
            if running.writing.is_none() {
                replies = std::mem::take(&mut running.planted.held_replies);
            }
        }
        replies.into_iter().try_for_each(|one| self.proposal_ended(machine, one.waiter, Fate::Applied(one.outcome)))
    }

    fn check_replied(&self, machine: usize, index: LogIndex) -> Result<(), Violation> {
        let request = self.invariants.applied_once.request_of(index);
        let running = self.machines[machine].running.as_ref();
        match request.zip(running).and_then(|(id, running)| running.waiters.get(&Waiter(id))) {
            Some(waiting) => {
                let text =
                    format!("member {:x} applied entry {index}, and still has {waiting:?}", self.machines[machine].id);
                Err(Violation::new("replies leave after their round", text))
            }
            None => Ok(()),
        }
    }
}

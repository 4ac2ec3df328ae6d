//! Automatic compaction, driven as by the server's thread: sleep, ask the compactor, propose, wait for the answer.

use std::time::Duration;

use kvorum_api::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use kvorum_base::clock::MemberTime;
use kvorum_replica::auto_compaction::{AutoCompaction, AutoCompactor};

use super::timing::REQUEST_TIMEOUT_MILLISECONDS;
use super::waiters::Purpose;
use super::{Step, World};
use kvorum_history::Violation;

impl World {
    pub(super) fn start_auto_compaction(&mut self, machine: usize) {
        let period = self.options.compaction_period.map(Duration::from_millis);
        let mode = period.map_or(AutoCompaction::Off, AutoCompaction::Periodic);
        let running = self.running(machine);
        running.compactor = AutoCompactor::new(mode, running.reader.revision());
        self.auto_compaction_ended(machine, None);
    }

    pub(super) fn auto_compaction_due(&mut self, machine: usize) -> Result<(), Violation> {
        let now = self.machines[machine].local_time(self.now) - MemberTime::START;
        let running = self.running(machine);
        let leads = running.leads();
        let (current, gaps) = (running.reader.revision(), running.reader.gaps());
        let Some(compactor) = &mut running.compactor else { return Ok(()) };
        if !leads {
            compactor.sample(current);
        } else if let Some(revision) = compactor.due(now, current, &gaps) {
            return self.propose_compaction(machine, revision, Purpose::AutoCompaction { revision });
        }
        self.auto_compaction_ended(machine, None);
        Ok(())
    }

    /// Ends one check, in which the history may have been `compacted` up to a revision, and schedules the next.
    pub(super) fn auto_compaction_ended(&mut self, machine: usize, compacted: Option<i64>) {
        let now = self.machines[machine].local_time(self.now) - MemberTime::START;
        let Some(compactor) = &mut self.running(machine).compactor else { return };
        if let Some(revision) = compacted {
            compactor.completed(now, revision);
        }
        let interval = compactor.interval().as_millis() as u64;
        self.step_after(interval, machine, Step::AutoCompactionDue);
    }

    pub(super) fn propose_compaction(
        &mut self,
        machine: usize,
        revision: i64,
        purpose: Purpose,
    ) -> Result<(), Violation> {
        let compaction = Some(CompactionRequest { revision, physical: false });
        let request = InternalRaftRequest { compaction, ..InternalRaftRequest::default() };
        self.propose(machine, request, purpose, REQUEST_TIMEOUT_MILLISECONDS)
    }
}

//! The state that raft and the state machine share: the queues between them, the waiters, and the lease timers. Each
//! part has its own lock, which is held briefly; no other lock is taken meanwhile.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kvorum_api::raftpb::{ConfChange, ConfState};
use kvorum_api::{LogIndex, Term};
use kvorum_node::{LeaseTimers, LogEntry};
use kvorum_store::LeaseRules;
use parking_lot::{Mutex, MutexGuard};

use crate::proposals::Waiters;

/// Work that raft hands to the state machine, in order.
#[derive(Debug)]
pub(crate) enum Work {
    /// A committed entry.
    Apply(LogEntry),
    /// This member became the leader of `term`. The state machine starts the lease timers when it applies the term's
    /// first entry, and adds `lease_grace` to each.
    BecomeLeader { term: Term, lease_grace: Duration },
    /// This member is no longer the leader.
    StepDown,
}

/// A decision made by applying an entry, which raft must follow.
#[derive(Debug)]
pub(crate) enum Decision {
    /// A configuration change was applied. `change` is `None` if the membership refused it; raft then ignores it.
    Reconfigured { index: LogIndex, change: Option<ConfChange>, state: ConfState },
    /// The cluster was downgraded to a version that cannot apply the log's existing entries, so these entries must not
    /// be sent to any peer.
    LogReleased,
}

#[derive(Debug, Default)]
struct Feedback {
    applied: LogIndex,
    decisions: Vec<Decision>,
    /// Raft has reads, renewals or lost proposals that wait until this index is applied.
    awaited_index: Option<LogIndex>,
}

/// The part of a member that both raft and the state machine use.
pub struct SharedReplica<W> {
    work: Mutex<VecDeque<Work>>,
    feedback: Mutex<Feedback>,
    /// The state machine has taken work from `work` that it has not finished.
    has_work_left: AtomicBool,
    /// The requests that wait for their entries. Whoever removes a request answers it: the state machine when it
    /// applies the entry, or raft when the request times out or the member stops. Raft also removes a request that a
    /// change of leader has lost, to retry it.
    waiters: Mutex<Waiters<W>>,
    /// Bytes of committed entries that are not applied.
    unapplied_bytes: AtomicUsize,
    leases: Mutex<LeaseTimers>,
    /// The store's rules for accepting lease grants and revocations. Set at the latest when the lease timers start.
    lease_rules: Mutex<Option<LeaseRules>>,
}

impl<W> SharedReplica<W> {
    /// `applied` is the store's applied index at startup.
    pub fn new(leases: LeaseTimers, applied: LogIndex) -> Self {
        Self {
            work: Mutex::default(),
            feedback: Mutex::new(Feedback { applied, ..Feedback::default() }),
            has_work_left: AtomicBool::new(false),
            waiters: Mutex::new(Waiters::new(applied)),
            unapplied_bytes: AtomicUsize::new(0),
            leases: Mutex::new(leases),
            lease_rules: Mutex::default(),
        }
    }

    /// The lease timers, which run while this member is the leader.
    pub fn leases(&self) -> MutexGuard<'_, LeaseTimers> {
        self.leases.lock()
    }

    pub(crate) fn lease_rules(&self) -> MutexGuard<'_, Option<LeaseRules>> {
        self.lease_rules.lock()
    }

    /// Whether the state machine has committed entries or changes of leadership to process.
    pub fn has_work(&self) -> bool {
        self.has_work_left.load(Ordering::Acquire) || !self.work.lock().is_empty()
    }

    /// The number of proposed requests that wait for their entries to be applied.
    pub fn expected(&self) -> usize {
        self.waiters().len()
    }

    /// Prevents retries of the requests whose clients have left: if a change of leader loses such a request, it is not
    /// proposed again.
    pub fn abandon(&self, has_left: impl FnMut(&W) -> bool) {
        self.waiters().drop_copies(has_left);
    }

    /// Hands work to the state machine. The caller holds raft's lock, which keeps the order.
    pub(crate) fn send_work(&self, work: &mut Vec<Work>) {
        if !work.is_empty() {
            let bytes = work.iter().map(|work| if let Work::Apply(entry) = work { entry.data.len() } else { 0 }).sum();
            self.unapplied_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.work.lock().extend(work.drain(..));
        }
    }

    /// Appends all new work to `queue`. The caller holds the state machine's lock.
    pub(crate) fn take_work(&self, queue: &mut VecDeque<Work>) {
        queue.append(&mut self.work.lock());
    }

    pub(crate) fn set_work_left(&self, has_work_left: bool) {
        self.has_work_left.store(has_work_left, Ordering::Release);
    }

    pub(crate) fn record_taken(&self, entry: &LogEntry) {
        let counted = self.unapplied_bytes.fetch_sub(entry.data.len(), Ordering::Relaxed);
        assert!(counted >= entry.data.len(), "each committed entry is taken once");
    }

    /// The bytes of committed entries that wait to be applied.
    pub fn unapplied_bytes(&self) -> usize {
        self.unapplied_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn waiters(&self) -> MutexGuard<'_, Waiters<W>> {
        self.waiters.lock()
    }

    /// Reports that the state machine has applied the entries up to `applied`, and hands over the results that raft
    /// must follow, such as membership changes. Returns true if raft waits for this report and must take a step now.
    pub(crate) fn report(&self, applied: LogIndex, decisions: &mut Vec<Decision>) -> bool {
        let mut feedback = self.feedback.lock();
        assert!(applied >= feedback.applied, "the applied index never falls: {}, then {applied}", feedback.applied);
        feedback.applied = applied;
        feedback.decisions.append(decisions);
        !feedback.decisions.is_empty()
            || feedback.awaited_index.take_if(|awaited_index| *awaited_index <= applied).is_some()
    }

    pub(crate) fn take_report(&self) -> (LogIndex, Vec<Decision>) {
        let mut feedback = self.feedback.lock();
        (feedback.applied, std::mem::take(&mut feedback.decisions))
    }

    /// Registers the index that raft waits to see applied, so that `report` returns true when it is. Returns false if
    /// the index is already applied.
    pub(crate) fn report_when_applied(&self, index: Option<LogIndex>) -> bool {
        let mut feedback = self.feedback.lock();
        feedback.awaited_index = index;
        index.is_none_or(|index| feedback.applied < index)
    }
}

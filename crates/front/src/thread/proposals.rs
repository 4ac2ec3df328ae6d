//! Proposes the writes of one turn of the event loop as a batch, and keeps their calls until the replica replies. Only
//! that reply ends a call, also at its deadline.

use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kvorum_api::EtcdError;
use kvorum_member::core::{Core, Waiter};
use kvorum_member::space;
use kvorum_replica::requests::Proposal;
use kvorum_telemetry::audit::Requester;
use slab::Slab;

use super::flush_signal::FlushSignal;

/// `T` is a call that waits for its log entry to be applied.
pub struct Proposals<T> {
    core: Arc<Core>,
    /// The number of the connection thread.
    worker: usize,
    flush: Rc<FlushSignal>,
    gathered: RefCell<Vec<Proposal<Waiter>>>,
    /// Their clients by request id, for the audit file.
    requesters: RefCell<Vec<(u64, Requester)>>,
    waiting: RefCell<Slab<T>>,
}

impl<T> Proposals<T> {
    pub fn new(core: Arc<Core>, worker: usize, flush: Rc<FlushSignal>) -> Self {
        let (gathered, requesters, waiting) = Default::default();
        Self { core, worker, flush, gathered, requesters, waiting }
    }

    /// Adds an encoded request to this turn's batch.
    #[inline]
    pub fn gather(&self, id: u64, data: Bytes, deadline: Instant, requester: Option<Requester>, call: T) {
        if let Some(requester) = requester {
            self.requesters.borrow_mut().push((id, requester));
        }
        let waiter = Waiter::Slot { worker: self.worker, slot: self.waiting.borrow_mut().insert(call) };
        self.gathered.borrow_mut().push(Proposal { id, data, deadline: self.core.clock.deadline_at(deadline), waiter });
        self.flush.set();
    }

    /// Passes the batch to raft.
    pub fn flush(&self) {
        if self.gathered.borrow().is_empty() {
            return;
        }
        if let Some(audit) = &self.core.audit {
            audit.requesters.record(self.requesters.borrow_mut().drain(..));
        }
        self.core.propose_all(&mut self.gathered.borrow_mut());
    }

    /// Takes the call that a reply in the mailbox names.
    pub fn take(&self, slot: usize) -> T {
        self.waiting.borrow_mut().remove(slot)
    }

    /// Withdraws the proposals of canceled calls, if they wait for a leader or may have been lost with one.
    pub fn withdraw(&self, is_canceled: impl Fn(&mut T) -> bool) {
        // Check for canceled calls even if nothing can be withdrawn: the check drops their HTTP/2 streams.
        let mut waiting = self.waiting.borrow_mut();
        let canceled: HashSet<usize> =
            waiting.iter_mut().filter_map(|(slot, call)| is_canceled(call).then_some(slot)).collect();
        if !self.core.raft().may_propose_later() {
            return;
        }

        let has_left = |waiter: &Waiter| match waiter {
            Waiter::Slot { worker, slot } => *worker == self.worker && canceled.contains(slot),
            _ => false,
        };
        self.core.with_raft(|raft, _, output| self.core.withdraw(raft, has_left, output));
    }
}

/// Makes room for a request of this cost if the member may, and otherwise proposes its NOSPACE alarm. While the member
/// is checking whether its lack of space lasts, that check proposes the alarm instead.
pub async fn wait_for_room(core: &Core, cost: u64) -> Result<(), EtcdError> {
    if space::make_room(core, cost).await {
        return Ok(());
    }
    core.quota_alarm.record_refused(cost);
    if !core.quota_alarm.is_rechecking()
        && let Err(error) = core.propose(core.no_space_request()).await
    {
        tracing::warn!(error = %error, "failed to raise alarm");
    }
    Err(EtcdError::NoSpace)
}

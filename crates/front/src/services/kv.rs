//! The KV service: ranges are answered from memory on the connection thread, all writes go through the log. A call with
//! a short reply needs no task of its own.

pub mod exactly_once;
pub mod log_entry;
mod pending_reply;
pub mod range_reply;
mod store_reply;
pub mod txn_size;

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_admission::parameters::{MODEST_BYTES, SMALL_WRITE_BYTES, WAITING_CALL_BYTES};
use kvorum_admission::{Charge, Grant, Pool, Purpose};
use kvorum_api::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use kvorum_api::tickets::Ticket;
use kvorum_api::{EtcdError, GrpcMethod, LogIndex};
use kvorum_member::core::Core;
use kvorum_replica::Outcome;
use kvorum_store::{
    Access, DecodeError, RequestKind, check_delete_range, check_put, check_range, check_txn, decode_txn, is_read_only,
    is_serializable_txn, put_cost, txn_cost,
};
use kvorum_telemetry::metrics::RequestType;
use log_entry::{COMPACTION_TAG, DELETE_RANGE_TAG, PUT_TAG, TXN_TAG, canonical, canonical_txn, wrap};
use store_reply::{ReplyOwner, StoreReply};

use crate::services::routes::KvMethod;
use crate::thread::{CallContext, Proposals, Reads, spawn_counted, wait_for_room};
use crate::transport::{Call, Responder, Status, add_wait, decode, frame_of_reply, malformed};

pub struct Kv {
    pub context: Rc<CallContext>,
    pub proposals: Proposals<PendingWrite>,
    pub reads: Reads<PendingRead>,
    /// When a write of this thread was last applied.
    pub last_applied: Cell<Instant>,
}

/// A call that waits for its log entry to be applied.
pub struct PendingWrite {
    pub respond: Responder,
    deadline: Instant,
    method: GrpcMethod,
    /// Whether this is a physical compaction, which is answered only when its revisions are gone.
    is_physical: bool,
    /// The proposed entry, if the write has a ticket. Another attempt's entry may answer it.
    ticketed_entry: Option<Bytes>,
    /// `None` until the write has its turn.
    pub in_log: Option<LogRoom>,
}

/// The room that a write has in the log.
pub struct LogRoom {
    pub grant: Charge,
    pub since: Instant,
    /// Counts the waiting call, as its [`Grant`] did before.
    _call: Charge,
}

impl PendingWrite {
    #[inline]
    fn with_grant(self, grant: Charge, now: Instant) -> Self {
        let _call = grant.account().charge(Purpose::Call, WAITING_CALL_BYTES);
        Self { in_log: Some(LogRoom { grant, since: now, _call }), ..self }
    }
}

/// A call that waits for the leader's confirmation.
pub struct PendingRead {
    call: Call,
    request: ReadRequest,
    respond: Responder,
    held: Option<Charge>,
}

enum ReadRequest {
    Range(RangeRequest),
    Txn(TxnRequest),
}

/// What a valid request needs.
enum Work {
    Read(ReadRequest),
    Write(WriteRequest),
    /// A write of this cost exceeds the quota or the memory. If no room can be made, that raises the NOSPACE alarm as
    /// in etcd, unless its caller may not write.
    NoSpace(u64, Bytes),
}

/// A valid write, ready to be proposed.
struct WriteRequest {
    /// The request's field in an `InternalRaftRequest`.
    tag: u8,
    kind: RequestKind,
    /// The request in its [`canonical`] form.
    message: Bytes,
    /// Whether this is a physical compaction, which is answered only when its revisions are gone.
    is_physical: bool,
    /// What the operations of nested transactions take once they are decoded.
    nested_bytes: usize,
    /// What the write adds to the store at most, for [`Core::quota`].
    cost: u64,
    /// Whether this is a transaction that may be proposed only if it passes [`txn_size::check_copies`].
    may_copy_too_much: bool,
}

impl WriteRequest {
    fn new(tag: u8, kind: RequestKind, message: Bytes) -> Self {
        Self { tag, kind, message, is_physical: false, nested_bytes: 0, cost: 0, may_copy_too_much: false }
    }
}

impl Kv {
    /// Starts a Range, Put, DeleteRange, Txn or Compact.
    pub fn begin(self: &Rc<Self>, method: KvMethod, call: Call, message: Bytes, mut respond: Responder) {
        let work = match method {
            KvMethod::Range => self.range(&message),
            KvMethod::Put => self.put(&call, message),
            KvMethod::DeleteRange => delete_range(message),
            KvMethod::Compact => compact(message),
            KvMethod::Txn => match txn_size::check_encoded(&self.context.core, &message) {
                Ok(..=MODEST_BYTES) => self.txn(&call, &message, &mut respond),
                Ok(bytes) => {
                    let account = Rc::clone(respond.account());
                    return spawn_counted(&account, Rc::clone(self).decode_in_turn(bytes, call, message, respond));
                }
                Err(error) => Err(error.into()),
            },
        };
        self.carry_out(work, method, call, respond);
    }

    /// Starts a transaction that takes `decoded_bytes`, once that memory is granted. Each thread might otherwise decode
    /// one at the same time.
    async fn decode_in_turn(self: Rc<Self>, decoded_bytes: usize, call: Call, message: Bytes, mut respond: Responder) {
        // A call must not wait for a grant while it has one.
        let account = Rc::clone(respond.account());
        respond.count_request(Purpose::Call, message.len());
        let work = match respond.unless_canceled(account.grant_for_work(decoded_bytes)).await {
            Some(_grant) => self.txn(&call, &message, &mut respond),
            None => Err(Status::canceled()),
        };
        self.carry_out(work, KvMethod::Txn, call, respond);
    }

    #[inline(always)]
    fn carry_out(self: &Rc<Self>, work: Result<Work, Status>, method: KvMethod, call: Call, respond: Responder) {
        match work {
            Ok(Work::Read(request)) => self.read(PendingRead { call, request, respond, held: None }),
            Ok(Work::Write(write)) => self.propose(&call, write, respond),
            Ok(Work::NoSpace(cost, message)) => {
                tokio::task::spawn_local(Rc::clone(self).begin_with_room(cost, method, call, message, respond));
            }
            Err(status) => self.context.replies.fail(call.method, respond, status),
        }
    }

    async fn begin_with_room(
        self: Rc<Self>,
        cost: u64,
        method: KvMethod,
        call: Call,
        message: Bytes,
        mut respond: Responder,
    ) {
        let CallContext { core, replies, .. } = &*self.context;
        let _call = respond.account().charge(Purpose::Call, WAITING_CALL_BYTES);
        let began = Instant::now();
        let room = respond.unless_canceled(wait_for_room(core, cost)).await;
        respond.add_to_record(|record| add_wait(&mut record.waited.database, began.elapsed()));
        match room {
            Some(Ok(())) if !respond.is_abandoned() => self.begin(method, call, message, respond),
            Some(Err(error)) => replies.fail(call.method, respond, error),
            Some(Ok(())) | None => replies.fail(call.method, respond, Status::canceled()),
        }
    }

    fn range(&self, message: &Bytes) -> Result<Work, Status> {
        let request: RangeRequest = decode(message)?;
        if self.context.core.status.is_learner() && !request.serializable {
            return Err(EtcdError::NotSupportedForLearner.into());
        }
        check_range(&request)?;
        Ok(Work::Read(ReadRequest::Range(request)))
    }

    fn put(&self, call: &Call, message: Bytes) -> Result<Work, Status> {
        let request: PutRequest = decode(&message)?;
        check_put(&request)?;
        let cost = put_cost(&request);
        if !self.context.core.quota().has_room(cost) {
            self.context.callers.check_keys(call, Access::Write, &request.key, &[])?;
            return Ok(Work::NoSpace(cost, message));
        }
        let write = WriteRequest::new(PUT_TAG, RequestKind::Put, canonical(&request, message));
        Ok(Work::Write(WriteRequest { cost, ..write }))
    }

    fn txn(&self, call: &Call, message: &Bytes, respond: &mut Responder) -> Result<Work, Status> {
        let request = decode_txn(message).map_err(|error| match error {
            // etcd counts each nesting level as an operation.
            DecodeError::NestedTooDeeply => EtcdError::TooManyOps.into(),
            DecodeError::Malformed(error) => malformed(&error),
        })?;
        check_txn(&request, txn_size::ops_max(&self.context.core))?;
        if is_read_only(&request) {
            // Unlike a write, a read stays decoded while it waits.
            respond.count_request(Purpose::Call, message.len() + txn_size::own_bytes(&request));
            return Ok(Work::Read(ReadRequest::Txn(request)));
        }

        let cost = txn_cost(&request);
        if !self.context.core.quota().has_room(cost) {
            self.context.callers.check_txn(call, &request)?;
            return Ok(Work::NoSpace(cost, message.clone()));
        }
        let nested_bytes = txn_size::nested_bytes(&request);
        if nested_bytes > 0 {
            respond.count_request(Purpose::Call, message.len() + nested_bytes);
        }

        let may_copy_too_much = txn_size::may_copy_too_much(&self.context.core, &request);
        if may_copy_too_much {
            self.context.callers.check_txn(call, &request)?;
        }
        let write = WriteRequest::new(TXN_TAG, RequestKind::Txn, canonical_txn(&request, message));
        Ok(Work::Write(WriteRequest { nested_bytes, cost, may_copy_too_much, ..write }))
    }

    /// Answers a read immediately, unless the leader must be confirmed first.
    fn read(&self, mut read: PendingRead) {
        let (request_type, is_serializable) = match &read.request {
            ReadRequest::Range(range) => (RequestType::Kind(RequestKind::Range), range.serializable),
            ReadRequest::Txn(txn) => (RequestType::ReadOnlyTxn, is_serializable_txn(txn)),
        };
        read.respond.add_to_record(|record| record.measured_as = Some(request_type));
        if is_serializable || self.context.core.is_linearized() {
            return self.answer_read(read, Duration::ZERO, Ok(()));
        }
        read.held = Some(read.respond.account().charge(Purpose::Call, WAITING_CALL_BYTES));
        self.reads.gather(read.call.deadline, read);
    }

    /// Ends the calls that wait for raft without a task of their own, if nobody wants their answer any more.
    pub fn end_unwanted_calls(&self) {
        let fail = |read, waited, status| self.answer_read(read, waited, Err(status));
        self.reads.fail_unwanted(|read| read.respond.is_abandoned(), fail);
        self.proposals.withdraw(|write| write.respond.is_abandoned());
    }

    /// Answers a read that may be served, or whose confirmation has failed.
    pub fn answer_read(&self, read: PendingRead, waited: Duration, confirmed: Result<(), Status>) {
        let PendingRead { call, request, mut respond, held } = read;
        drop(held);
        respond.add_to_record(|record| add_wait(&mut record.waited.confirmation, waited));
        let CallContext { core, callers, .. } = &*self.context;
        let permitted = confirmed.and_then(|()| match &request {
            ReadRequest::Range(range) => Ok(callers.check_keys(&call, Access::Read, &range.key, &range.range_end)?),
            ReadRequest::Txn(txn) => Ok(callers.check_txn(&call, txn)?),
        });
        let reply = StoreReply { context: Rc::clone(&self.context), owner: ReplyOwner::ReadOnly(call), respond };
        match (permitted, request) {
            (Err(status), _) => reply.fail(status),
            (Ok(()), ReadRequest::Range(range)) => range_reply::answer(reply, &range),
            (Ok(()), ReadRequest::Txn(txn)) => pending_reply::answer(reply, core.reader.read_only_txn(txn)),
        }
    }

    /// Wraps an encoded request in an `InternalRaftRequest` and proposes it.
    fn propose(self: &Rc<Self>, call: &Call, write: WriteRequest, mut respond: Responder) {
        let core = &self.context.core;
        let method = call.method;
        let WriteRequest { tag, kind, message, is_physical, nested_bytes, cost, may_copy_too_much } = write;
        let id = core.ids.next_id();
        let data = wrap(call.ticket, tag, &message, id, call.identity.as_ref());
        if let Some(error) = core.write_refusal() {
            return self.context.replies.fail(method, respond, error);
        }
        if (data.len() - call.ticket.map_or(0, |_| Ticket::BYTES)) as u64 > core.config.requests.max_request_bytes {
            return self.context.replies.fail(method, respond, EtcdError::RequestTooLarge);
        }
        let requester = core.audit.as_ref().and_then(|_| respond.requester());
        respond.add_to_record(|record| record.measured_as = Some(RequestType::Kind(kind)));
        // A call that has waited for no login or compaction began a moment ago, which saves reading the clock.
        let fresh = respond.record().filter(|record| record.waited.login == 0 && record.waited.database == 0);
        let now = fresh.map_or_else(Instant::now, |record| record.began);
        let deadline = write_deadline(core, now, call.deadline);
        let grant = respond.account().grant(Pool::Log, (data.len() + nested_bytes).max(SMALL_WRITE_BYTES));
        let ticketed_entry = call.ticket.map(|_| data.clone());
        let write = PendingWrite { respond, deadline, method, is_physical, ticketed_entry, in_log: None };

        let grant = match grant {
            Grant::Ready(Some(grant)) if !may_copy_too_much => {
                return self.proposals.gather(id, data, deadline, requester, write.with_grant(grant, now));
            }
            grant => grant,
        };
        let this = Rc::clone(self);
        let propose = move |write: PendingWrite| this.proposals.gather(id, data, write.deadline, requester, write);
        self.in_turn(grant, cost, may_copy_too_much.then_some(message), write, call.deadline, propose);
    }

    /// Calls `propose` when the log has room for the write, and the store still has room for its `cost`. The writes
    /// before it may have filled the store meanwhile, or enlarged the values that a `copying_txn` copies.
    ///
    /// The member's timeout is for a cluster that does not work, not for a long queue. So while a write waits, its
    /// timeout counts from the last write that was applied. The caller's own deadline always holds.
    fn in_turn(
        self: &Rc<Self>,
        grant: Grant,
        cost: u64,
        copying_txn: Option<Bytes>,
        mut write: PendingWrite,
        call_deadline: Option<Instant>,
        propose: impl FnOnce(PendingWrite) + 'static,
    ) {
        let this = Rc::clone(self);
        tokio::task::spawn_local(async move {
            let CallContext { core, replies, .. } = &*this.context;
            let mut room = pin!(async {
                let grant = grant.await;
                if !core.quota().has_room(cost) {
                    Box::pin(wait_for_room(core, cost)).await?;
                }
                if let Some(txn) = copying_txn {
                    Box::pin(txn_size::check_copies(core, txn)).await?;
                }
                Ok::<_, Status>(grant)
            });
            loop {
                let turn = tokio::time::timeout_at(write.deadline.into(), &mut room);
                let Some(turn) = write.respond.unless_canceled(turn).await else {
                    return replies.fail(write.method, write.respond, Status::canceled());
                };

                write.deadline = write_deadline(core, this.last_applied.get(), call_deadline).max(write.deadline);
                match turn {
                    Ok(Ok(grant)) => return propose(write.with_grant(grant, Instant::now())),
                    Ok(Err(error)) => return replies.fail(write.method, write.respond, error),
                    Err(_) if write.deadline > Instant::now() => {}
                    Err(_) => return replies.fail(write.method, write.respond, EtcdError::Timeout),
                }
            }
        });
    }

    /// Answers a write with what became of its proposal.
    pub fn answer_write(&self, write: PendingWrite, outcome: Outcome, entry_index: Option<LogIndex>) {
        let PendingWrite { mut respond, deadline, method, is_physical, ticketed_entry, .. } = write;
        respond.add_to_record(|record| record.entry_index = entry_index);
        let outcome = match &ticketed_entry {
            Some(entry) => {
                exactly_once::complete(&self.context.core, entry, outcome, entry_index.is_some(), &mut respond)
            }
            None => outcome,
        };
        let applied = match outcome {
            Ok(applied) => applied,
            Err(EtcdError::NotCapable) if ticketed_entry.is_some() => {
                return exactly_once::refuse_ticket(&self.context.core, respond);
            }
            Err(error) => return self.context.replies.fail(method, respond, error),
        };
        if let Some(pending) = applied.pending {
            let owner = ReplyOwner::AppliedEntry { method, deadline };
            return pending_reply::answer(StoreReply { context: Rc::clone(&self.context), owner, respond }, *pending);
        }
        respond.add_to_record(|record| record.record_reply(&applied.reply));
        let frame = frame_of_reply(&self.context.core.header(applied.revision), &applied.reply);
        if !is_physical {
            return self.context.replies.finish(method, respond, Ok(frame));
        }
        let context = Rc::clone(&self.context);
        tokio::task::spawn_local(async move {
            let finished = context.core.backend.wait_for_compaction(|| context.core.is_stopping());
            // It may take minutes, so only the caller sets a limit.
            let finished = respond.unless_canceled(finished).await.unwrap_or(Err(EtcdError::Timeout));
            context.replies.finish(method, respond, finished.map(|()| frame).map_err(Status::from));
        });
    }
}

/// When a write fails, if the member's timeout counts from `since`.
fn write_deadline(core: &Core, since: Instant, call_deadline: Option<Instant>) -> Instant {
    let server_deadline = since + core.config.request_timeout;
    call_deadline.map_or(server_deadline, |deadline| deadline.min(server_deadline))
}

fn delete_range(message: Bytes) -> Result<Work, Status> {
    let request: DeleteRangeRequest = decode(&message)?;
    check_delete_range(&request)?;
    Ok(Work::Write(WriteRequest::new(DELETE_RANGE_TAG, RequestKind::DeleteRange, canonical(&request, message))))
}

fn compact(message: Bytes) -> Result<Work, Status> {
    let request: CompactionRequest = decode(&message)?;
    let write = WriteRequest::new(COMPACTION_TAG, RequestKind::Compaction, canonical(&request, message));
    Ok(Work::Write(WriteRequest { is_physical: request.physical, ..write }))
}

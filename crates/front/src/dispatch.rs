//! Decides whether a call may be served, and passes it to the handler that [`Route`] names for its method.
//!
//! A unary call passes these steps: `serve_if_able` checks the member's state, `identify` finds out who is calling,
//! `dispatch_if_permitted` checks that caller's permission, and `dispatch` starts the handler. Before all of them, the
//! member may [send the call on](sending_on).

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderMap;
use kvorum_admission::parameters::WAITING_CALL_BYTES;
use kvorum_admission::{Account, Purpose};
use kvorum_api::fields::bytes_field;
use kvorum_api::{Code, EtcdError, GrpcMethod};
use kvorum_auth::Identity;
use kvorum_auth::matrix::{self, DeferredCheck, RequiredIdentity};
use kvorum_member::core::task_waits;
use kvorum_member::storage::HashLimiter;
use kvorum_telemetry::audit::Requester;
use kvorum_telemetry::traces::CallTrace;

use crate::limits::STREAM_BYTES;
use crate::resources::Resources;
use crate::sending_on;
use crate::services::diagnostics::Diagnostics;
use crate::services::keep_alive::KeepAlive;
use crate::services::kv::{Kv, exactly_once};
use crate::services::lease;
use crate::services::parts::Parts;
use crate::services::routes::{CompositeMethod, LeaseWriteMethod, Route, StreamMethod, TaskMethod, WatchMethod};
use crate::services::watch::{Watch, WatchStreams};
use crate::services::{auth, cluster, election, health, keys, lock, maintenance, range_stream, snapshot};
use crate::thread::{Answer, CallContext, LeaderCheck, spawn_counted};
use crate::transport::{Call, MessageReader, Responder, Status, add_wait, deadline_reached};
use crate::turning_away::{is_diagnosis, refusal_during_outage, tells_state};

type M = GrpcMethod;

/// Passes the calls of one connection thread to that thread's services.
pub struct Dispatcher {
    pub context: Rc<CallContext>,
    pub resources: Arc<Resources>,
    pub kv: Rc<Kv>,
    pub watch: Rc<Watch>,
    pub keep_alive: KeepAlive,
    pub hashes: HashLimiter,
}

impl Dispatcher {
    /// Begins the trace of a call. Returns `None` if tracing is off or the call is not sampled.
    pub fn begin_trace(&self, method: GrpcMethod, headers: &HeaderMap) -> Option<Box<CallTrace>> {
        self.resources.traces.as_ref()?.begin(method, headers)
    }

    /// Starts a unary call. `message` is the request or the error of reading it, or `None` if the client ended the
    /// call without a request.
    pub fn begin_unary(self: &Rc<Self>, call: Call, message: Option<Result<Bytes, Status>>, mut respond: Responder) {
        match message {
            _ if call.deadline.is_some_and(|deadline| deadline <= Instant::now()) => {
                self.context.replies.fail(call.method, respond, Status::deadline_exceeded());
            }
            Some(Ok(message)) => {
                respond.add_to_record(|record| record.record_request(&message));
                // A large write keeps its grant. Other calls may wait for as long as they like, as those for a lock do.
                let has_grant = message.len() > respond.account().stream_window as usize;
                let keeps_grant = has_grant && matches!(call.method, M::Put | M::Txn);
                respond.count_request(if keeps_grant { Purpose::Served } else { Purpose::Call }, message.len());
                self.context.core.metrics.client_received_bytes_total.add(message.len() as u64);

                if !keeps_grant && respond.account().must_drop_request() {
                    return self.context.replies.fail(call.method, respond, EtcdError::RequestTooManyRequests);
                }
                match sending_on::hold_time(&self.context.core, &call, &message) {
                    None => self.serve_if_able(call, message, respond),
                    Some(hold) => self.send_on(hold, call, message, respond),
                }
            }
            Some(Err(status)) => self.context.replies.fail(call.method, respond, status),
            None => self.context.replies.fail(call.method, respond, Status::new(Code::Unknown, "EOF")),
        }
    }

    /// Sends a call on to another member, unless this member recovers within `hold`.
    #[cold]
    fn send_on(self: &Rc<Self>, hold: Duration, call: Call, message: Bytes, mut respond: Responder) {
        let this = Rc::clone(self);
        spawn_counted(&Rc::clone(respond.account()), async move {
            let CallContext { core, replies, .. } = &*this.context;
            let recovery = respond.unless_canceled(sending_on::wait_for_recovery(core, hold)).await;
            match recovery.unwrap_or_else(|| Err(Status::canceled())) {
                Ok(()) => this.serve_if_able(call, message, respond),
                Err(status) => replies.fail(call.method, respond, status),
            }
        });
    }

    /// Refuses a unary call that this member cannot serve in its present state, and passes any other on.
    fn serve_if_able(self: &Rc<Self>, mut call: Call, message: Bytes, respond: Responder) {
        // A member that has lost its files knows no leader, but an operator must be able to log in at that member
        // to save its data.
        if call.method == M::Authenticate && self.context.core.status.is_isolated() {
            call.require_leader = false;
        }
        if let Some(status) = refusal_during_outage(&self.context.core.lifecycle.outages, &call) {
            return self.context.replies.fail(call.method, respond, status);
        }
        if self.context.core.status.is_learner() && !is_for_learner(call.method) {
            return self.context.replies.fail(call.method, respond, EtcdError::NotSupportedForLearner);
        }
        match LeaderCheck::of(&self.context.core, &call) {
            LeaderCheck::Passed => self.identify(call, message, respond),
            LeaderCheck::Undecided => self.hold(call, message, respond),
            LeaderCheck::Failed => self.context.replies.fail(call.method, respond, EtcdError::NoLeader),
        }
    }

    /// Delays a call that requires a leader until the running election has ended.
    #[cold]
    fn hold(self: &Rc<Self>, call: Call, message: Bytes, mut respond: Responder) {
        let this = Rc::clone(self);
        tokio::task::spawn_local(async move {
            let CallContext { core, replies, .. } = &*this.context;
            let check = respond.unless_canceled(LeaderCheck::after_election(core, &call)).await;
            match check {
                Some(LeaderCheck::Passed) => this.identify(call, message, respond),
                Some(_) => replies.fail(call.method, respond, EtcdError::NoLeader),
                None => replies.fail(call.method, respond, Status::canceled()),
            }
        });
    }

    /// Checks who is calling, then dispatches the call.
    fn identify(self: &Rc<Self>, call: Call, message: Bytes, mut respond: Responder) {
        if !self.context.callers.is_checked(&call.credentials) || matrix::row(call.method).0 == RequiredIdentity::Open {
            return self.dispatch(call, message, respond);
        }
        if let Some(identity) = self.context.callers.identify_known(&call.credentials) {
            return self.dispatch_if_permitted(call, identity, Duration::ZERO, message, respond);
        }
        let this = Rc::clone(self);
        spawn_counted(&Rc::clone(respond.account()), async move {
            let began = Instant::now();
            let CallContext { callers, replies, .. } = &*this.context;
            let identity = match is_diagnosis(call.method) {
                true => respond.unless_canceled(callers.identify_for_diagnosis(&call.credentials)).await,
                false => respond.unless_canceled(callers.identify(&call.credentials)).await,
            };
            match identity {
                Some(identity) => this.dispatch_if_permitted(call, identity, began.elapsed(), message, respond),
                None => replies.fail(call.method, respond, Status::canceled()),
            }
        });
    }

    /// Dispatches a call if its caller may make it. `waited` is how long it took to identify the caller.
    fn dispatch_if_permitted(
        self: &Rc<Self>,
        mut call: Call,
        identity: Result<Option<Identity>, EtcdError>,
        waited: Duration,
        message: Bytes,
        mut respond: Responder,
    ) {
        let user = identity.as_ref().ok().and_then(Option::as_ref).map(|identity| &identity.user);
        respond.add_to_record(|record| {
            record.user = user.cloned();
            add_wait(&mut record.waited.login, waited);
        });
        match identity.and_then(|identity| self.context.callers.admit(&mut call, identity, &message)) {
            Ok(()) => self.dispatch(call, message, respond),
            Err(error) => self.context.replies.fail(call.method, respond, status_of(call.method, error.into())),
        }
    }

    /// Passes an authorized unary call to its handler.
    fn dispatch(self: &Rc<Self>, call: Call, message: Bytes, respond: Responder) {
        match Route::of(call.method) {
            Route::Kv(method) => self.kv.begin(method, call, message, respond),
            Route::Auth(method) => self.spawn_answer(call, respond, async move |this, call, account| {
                auth::answer(&this.context.core, method, call, account, message).await
            }),
            Route::LeaseWrite(method) => self.spawn_answer(call, respond, async move |this, call, _| match method {
                LeaseWriteMethod::LeaseGrant => lease::grant(&this.context.core, call, message).await,
                LeaseWriteMethod::LeaseRevoke => lease::revoke(&this.context.core, call, message).await,
            }),
            Route::Task(method) => {
                self.spawn_answer(call, respond, async move |this, call, account| {
                    this.answer(method, call, account, message).await
                });
            }
            Route::Composite(method) => self.spawn_composite(method, call, message, respond),
            Route::Watch(_) | Route::Stream(_) => {
                self.context.replies.fail(call.method, respond, unimplemented(call.method));
            }
        }
    }

    /// Runs `answer` in a new task until the call's deadline, and sends the result to the caller.
    ///
    /// Not inlined: the futures of the handlers take kilobytes of stack, and every put and range would touch
    /// each of those pages.
    #[inline(never)]
    fn spawn_answer<A: Into<Answer>>(
        self: &Rc<Self>,
        call: Call,
        mut respond: Responder,
        answer: impl AsyncFnOnce(&Self, &Call, &Rc<Account>) -> Result<A, Status> + 'static,
    ) {
        let requester = self.context.core.audit.as_ref().and_then(|_| respond.requester());
        let this = Rc::clone(self);
        let account = Rc::clone(respond.account());
        spawn_counted(&Rc::clone(&account), async move {
            // The handler is pinned, because each future that wraps it by value would reserve its size twice.
            let work = pin!(async {
                tokio::select! {
                    result = answer(&this, &call, &account) => result,
                    () = deadline_reached(call.deadline) => Err(late_status()),
                }
            });
            let mut work = pin!(task_waits::observe(Requester::work_for(requester, work)));

            // Long reads and logins end when their client leaves. Other calls may have to complete a change.
            let (result, waits) = match (respond.unless_canceled(work.as_mut()).await, call.method) {
                (Some(observed), _) => observed,
                (None, M::Hash | M::HashKv | M::LeaseTimeToLive | M::LeaseLeases | M::Authenticate) => {
                    return this.context.replies.fail(call.method, respond, Status::canceled());
                }
                (None, _) => work.await,
            };
            respond.add_to_record(|record| record.record_task(waits));
            if call.ticket.is_some() {
                respond.mark_errors(waits.entry.is_some());
            }

            let replies = &this.context.replies;
            match result.map(A::into) {
                Err(status) if call.ticket.is_some() && status == EtcdError::NotCapable.into() => {
                    exactly_once::refuse_ticket(&this.context.core, respond);
                }
                Err(status) => replies.fail(call.method, respond, status),
                Ok(Answer::Long(reply)) => {
                    spawn_counted(&account, Rc::clone(replies).finish_long(call.method, call.deadline, respond, reply));
                }
                // A burst of reads is accepted before any of them has a reply. So `finish_pieces` rejects a long reply
                // if the connection already has too many unread ones.
                Ok(Answer::Frame(frame)) if frame.len() > WAITING_CALL_BYTES && !waits.has_proposed => {
                    replies.finish_pieces(call.method, respond, vec![frame]);
                }
                Ok(Answer::Frame(frame)) => replies.finish(call.method, respond, Ok(frame)),
            }
        });
    }

    /// Serves a call of the Lock or Election service in a new task. Not inlined, for the reason given at
    /// [`Self::spawn_answer`].
    #[inline(never)]
    fn spawn_composite(self: &Rc<Self>, method: CompositeMethod, call: Call, message: Bytes, mut respond: Responder) {
        let requester = self.context.core.audit.as_ref().and_then(|_| respond.requester());
        let this = Rc::clone(self);
        spawn_counted(&Rc::clone(respond.account()), async move {
            let (result, waits) = {
                let work = pin!(this.answer_in_parts(method, &call, &message, &mut respond));
                task_waits::observe(Requester::work_for(requester, work)).await
            };
            respond.add_to_record(|record| record.record_task(waits));
            this.context.replies.finish(call.method, respond, result);
        });
    }

    /// Answers a call of the Lock or Election service by making calls of other services, its parts. Each part is
    /// authorized as if the client had sent it.
    async fn answer_in_parts(
        self: &Rc<Self>,
        method: CompositeMethod,
        call: &Call,
        message: &Bytes,
        respond: &mut Responder,
    ) -> Result<Bytes, Status> {
        let begin = |part, message, respond| self.serve_if_able(part, message, respond);
        let parts = Parts::new(&begin, &self.watch, call, respond);
        // The first field of each request is the name, or has the key that begins with it.
        let _name = parts.count_copies(bytes_field(message, 1).unwrap_or_default())?;
        let result = match method {
            CompositeMethod::Lock => lock::lock(&parts, message, respond).await,
            CompositeMethod::Unlock => lock::unlock(&parts, message).await,
            CompositeMethod::Campaign => election::campaign(&parts, message, respond).await,
            CompositeMethod::Proclaim => election::proclaim(&parts, message).await,
            CompositeMethod::Leader => election::leader(&parts, message).await,
            CompositeMethod::Resign => election::resign(&parts, message).await,
        };
        result.map_err(|status| status_of(call.method, status))
    }

    async fn answer(
        &self,
        method: TaskMethod,
        call: &Call,
        account: &Rc<Account>,
        message: Bytes,
    ) -> Result<Answer, Status> {
        use TaskMethod as T;
        let CallContext { core, callers, .. } = &*self.context;
        let Resources { dialer, defragmentation, answers, alarm_turn, .. } = &*self.resources;
        let diagnostics = Diagnostics { core, dialer, answers, has_password: call.credentials.has_password() };

        let frame = match method {
            T::LeaseTimeToLive => return lease::time_to_live(core, callers, dialer, call, account, message).await,
            T::LeaseLeases => lease::leases(core, callers, call, account).await,
            T::MemberList => cluster::member_list(core, callers, call, message).await,
            T::MemberAdd => cluster::member_add(core, message).await,
            T::MemberRemove => cluster::member_remove(core, message).await,
            T::MemberUpdate => cluster::member_update(core, message).await,
            T::MemberPromote => cluster::member_promote(core, dialer, call, message).await,
            T::Alarm => maintenance::alarm(core, alarm_turn, message).await,
            T::Status => maintenance::status(core, call),
            T::Defragment => maintenance::defragment(defragmentation, message).await,
            T::MoveLeader => maintenance::move_leader(core, message).await,
            T::Downgrade => maintenance::downgrade(core, message).await,
            T::Hash => maintenance::hash(core, &self.hashes).await,
            T::HashKv => maintenance::hash_kv(core, &self.hashes, message).await,
            T::HealthCheck => health::check(core, message),
            T::HealthList => Ok(health::list(core)),
            T::ListFolder => keys::list_folder(core, callers, call, message).await,
            T::ListRevisions => keys::list_revisions(core, callers, call, message).await,
            T::FirstLeases => lease::first_leases(core, callers, call).await,
            T::FirstLeaseKeys => lease::first_keys(core, callers, call, message).await,
            T::Activity => diagnostics.activity(message).await,
            T::SlowRequests => diagnostics.slow_requests(message).await,
            T::Diagnose => diagnostics.diagnose(message).await,
            T::Examine => diagnostics.examine(account, message).await,
            T::Report => diagnostics.report(message).await,
        };
        frame.map(Answer::Frame)
    }

    /// Starts a streaming call. A Watch stream is added to `watches`, the watch streams of its connection; any other
    /// stream gets a task of its own.
    pub fn begin_stream(
        self: &Rc<Self>,
        call: Call,
        mut messages: MessageReader,
        mut respond: Responder,
        watches: &WatchStreams,
    ) {
        let core = &self.context.core;
        if let Some(status) = refusal_during_outage(&core.lifecycle.outages, &call) {
            return respond.fail(&status);
        }
        if core.status.is_learner() && !matches!(call.method, M::Snapshot | M::HealthWatch) {
            return respond.fail(&EtcdError::NotSupportedForLearner.into());
        }
        // A stream need not wait for an election: it ends by itself if no leader comes.
        if LeaderCheck::of(core, &call) == LeaderCheck::Failed {
            return respond.fail(&EtcdError::NoLeader.into());
        }
        // A client that leaks watches must still be able to renew its leases.
        let is_excused = call.method == M::LeaseKeepAlive && core.budget.left_for_streams() > 0;
        if !is_excused && !respond.account().has_room_for_streams() {
            return self.context.replies.fail(call.method, respond, EtcdError::RequestTooManyRequests);
        }

        messages.count_in(&self.context.core.metrics, call.method);
        respond.set_meter(self.context.replies.begin_stream(call.method));
        // An observer is admitted together with the watch that it makes for each leader.
        respond.count_request(Purpose::Stream, if call.method == M::Observe { 2 * STREAM_BYTES } else { STREAM_BYTES });
        match Route::of(call.method) {
            Route::Watch(WatchMethod::Watch) => self.watch.begin(call, messages, respond, watches),
            Route::Stream(method @ StreamMethod::Observe) => {
                let account = Rc::clone(respond.account());
                self.watch.rounds.spawn(account, Rc::clone(self).serve_stream(method, call, messages, respond));
            }
            Route::Stream(method) => {
                tokio::task::spawn_local(Rc::clone(self).serve_stream(method, call, messages, respond));
            }
            Route::Kv(_) | Route::Auth(_) | Route::Composite(_) | Route::LeaseWrite(_) | Route::Task(_) => {
                respond.fail(&unimplemented(call.method));
            }
        }
    }

    /// Checks who is calling, then serves a stream until it ends.
    async fn serve_stream(
        self: Rc<Self>,
        method: StreamMethod,
        mut call: Call,
        messages: MessageReader,
        respond: Responder,
    ) {
        use StreamMethod as S;
        let CallContext { core, callers, replies } = &*self.context;
        let is_authorized_at_start = match method {
            S::RangeStream | S::Snapshot | S::Observe => true,
            // The handler of keep-alives identifies the caller at each message, and health is open to everybody.
            S::LeaseKeepAlive | S::HealthWatch => false,
        };
        if is_authorized_at_start
            && callers.is_checked(&call.credentials)
            && let Err(error) = callers.admit_stream(&mut call).await
        {
            if let Some(audit) = &core.audit {
                let requester = Requester { client: call.client, user: call.identity.map(|identity| identity.user) };
                audit.record_denial(call.method.path(), "", &requester, error);
            }
            return respond.fail(&error.into());
        }

        match method {
            S::LeaseKeepAlive => self.keep_alive.serve(&call, messages, respond).await,
            S::HealthWatch => health::watch(core, &call, messages, respond).await,
            S::RangeStream => range_stream::serve(&self.context, &call, messages, respond).await,
            S::Snapshot => snapshot::serve(core, &self.resources.databases, replies, &call, messages, respond).await,
            S::Observe => {
                let begin = |part, message, respond| self.serve_if_able(part, message, respond);
                let parts = Parts::new(&begin, &self.watch, &call, &respond);
                election::observe(&parts, replies, messages, respond).await;
            }
        }
    }
}

/// The status of a method that arrives as a unary call although it is routed as a stream, or the reverse.
fn unimplemented(method: GrpcMethod) -> Status {
    Status::unimplemented(method.path(), M::has_service)
}

/// The status with which the current task's call fails at its deadline. If the task has proposed an entry, the status
/// is etcd's timeout error: the entry may still be applied, and DEADLINE_EXCEEDED would say that nothing was written.
fn late_status() -> Status {
    if task_waits::has_proposed() { EtcdError::Timeout.into() } else { Status::deadline_exceeded() }
}

/// Whether a method is implemented with calls of other services, as the methods of Lock and Election are.
fn has_parts(method: GrpcMethod) -> bool {
    matrix::row(method).1 == DeferredCheck::Parts
}

/// The status that the client gets for an error of `method`. As in etcd, an error of the Lock and Election services
/// keeps its text but gets the code UNKNOWN, unless its code is CANCELED, DEADLINE_EXCEEDED or INTERNAL.
fn status_of(method: GrpcMethod, status: Status) -> Status {
    match status.code {
        Code::Canceled | Code::DeadlineExceeded | Code::Internal => status,
        _ if has_parts(method) => Status::new(Code::Unknown, status.message),
        _ => status,
    }
}

/// Whether a learner serves this unary method. It serves serializable ranges; [`Kv`] refuses the others.
fn is_for_learner(method: GrpcMethod) -> bool {
    tells_state(method) || method == M::Range
}

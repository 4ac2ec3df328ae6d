//! Decides whether a call may be served, and passes it to its service. A method that is not listed answers
//! UNIMPLEMENTED.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderMap;
use kvorum_api::{Code, EtcdError, GrpcMethod};
use kvorum_auth::Identity;
use kvorum_auth::matrix::{self, DeferredCheck, RequiredIdentity};
use kvorum_telemetry::audit::Requester;
use kvorum_telemetry::traces::CallTrace;

use crate::front::resources::Resources;
use crate::front::services::diagnostics::Diagnostics;
use crate::front::services::keep_alive::KeepAlive;
use crate::front::services::kv::Kv;
use crate::front::services::lease;
use crate::front::services::parts::Parts;
use crate::front::services::watch::{Watch, WatchStreams};
use crate::front::services::{auth, cluster, election, health, keys, lock, maintenance, range_stream, snapshot};
use crate::front::thread::{CallContext, LeaderCheck};
use crate::front::transport::{BufferedBytesGuard, Call, MessageReader, Responder, Status, add_wait, deadline_reached};
use crate::member::core::Core;
use crate::member::hashes::HashLimiter;
use crate::member::task_waits;

type M = GrpcMethod;

/// The services of a connection thread, and the parts that they need.
pub struct Dispatcher {
    pub context: Rc<CallContext>,
    pub resources: Arc<Resources>,
    pub kv: Rc<Kv>,
    pub watch: Rc<Watch>,
    pub keep_alive: KeepAlive,
    pub hashes: HashLimiter,
}

impl Dispatcher {
    /// Decides whether a call with these headers is traced.
    pub fn begin_trace(&self, method: GrpcMethod, headers: &HeaderMap) -> Option<Box<CallTrace>> {
        self.resources.traces.as_ref()?.begin(method, headers)
    }

    /// Starts a unary call whose message was received, or could not be; `None` if there was none.
    pub fn begin_unary(self: &Rc<Self>, call: Call, message: Option<Result<Bytes, Status>>, mut respond: Responder) {
        match message {
            _ if call.deadline.is_some_and(|deadline| deadline <= Instant::now()) => {
                self.context.replies.fail(call.method, respond, Status::deadline_exceeded());
            }
            Some(Ok(message)) => {
                respond.note(|record| record.record_request(&message));
                self.context.core.metrics.client_received_bytes_total.add(message.len() as u64);
                self.authorize(call, message, respond);
            }
            Some(Err(status)) => self.context.replies.fail(call.method, respond, status),
            None => self.context.replies.fail(call.method, respond, Status::new(Code::Unknown, "EOF")),
        }
    }

    /// Checks whether this member can serve a unary call and who is calling, then dispatches the call.
    fn authorize(self: &Rc<Self>, mut call: Call, message: Bytes, respond: Responder) {
        // A member that has lost its files knows no leader, and an operator must log in there to save its data.
        if call.method == M::Authenticate && self.context.core.status.is_isolated() {
            call.require_leader = false;
        }
        if let Some(error) = refusal(&self.context.core, &call) {
            return self.context.replies.fail(call.method, respond, error);
        }
        match LeaderCheck::of(&self.context.core, &call) {
            LeaderCheck::Passed => self.identify(call, message, respond),
            LeaderCheck::Undecided => self.hold(call, message, respond),
            LeaderCheck::Failed => self.context.replies.fail(call.method, respond, EtcdError::NoLeader),
        }
    }

    /// Keeps a call until the election has ended. Its request counts towards the bytes that its connection may buffer.
    #[cold]
    fn hold(self: &Rc<Self>, call: Call, message: Bytes, mut respond: Responder) {
        let held_bytes = BufferedBytesGuard::new(respond.buffered(), message.len());
        let this = Rc::clone(self);
        tokio::task::spawn_local(async move {
            let CallContext { core, replies, .. } = &*this.context;
            let check = respond.unless_canceled(LeaderCheck::after_election(core, &call)).await;
            drop(held_bytes);
            match check {
                Some(LeaderCheck::Passed) => this.identify(call, message, respond),
                Some(_) => replies.fail(call.method, respond, EtcdError::NoLeader),
                None => replies.fail(call.method, respond, Status::new(Code::Canceled, "context canceled")),
            }
        });
    }

    /// Checks who is calling, then dispatches the call.
    fn identify(self: &Rc<Self>, call: Call, message: Bytes, respond: Responder) {
        if !self.context.callers.is_checked(&call.credentials) || matrix::row(call.method).0 == RequiredIdentity::Open {
            return self.dispatch(call, message, respond);
        }
        if let Some(identity) = self.context.callers.identify_known(&call.credentials) {
            return self.admit(call, identity, Duration::ZERO, message, respond);
        }
        let this = Rc::clone(self);
        tokio::task::spawn_local(async move {
            let began = Instant::now();
            let identity = match is_diagnosis(call.method) {
                true => this.context.callers.identify_for_diagnosis(&call.credentials).await,
                false => this.context.callers.identify(&call.credentials).await,
            };
            this.admit(call, identity, began.elapsed(), message, respond);
        });
    }

    /// Dispatches a call if its caller may make it. `waited` is how long it took to identify the caller.
    fn admit(
        self: &Rc<Self>,
        mut call: Call,
        identity: Result<Option<Identity>, EtcdError>,
        waited: Duration,
        message: Bytes,
        mut respond: Responder,
    ) {
        let user = identity.as_ref().ok().and_then(Option::as_ref).map(|identity| &identity.user);
        respond.note(|record| {
            record.user = user.cloned();
            add_wait(&mut record.waited.login, waited);
        });
        match identity.and_then(|identity| self.context.callers.admit(&mut call, identity, &message)) {
            Ok(()) => self.dispatch(call, message, respond),
            Err(error) => self.context.replies.fail(call.method, respond, status_of(call.method, error.into())),
        }
    }

    fn dispatch(self: &Rc<Self>, call: Call, message: Bytes, respond: Responder) {
        match call.method {
            M::Range | M::Put | M::DeleteRange | M::Txn | M::Compact => self.kv.begin(call, message, respond),
            _ => self.dispatch_to_task(call, message, respond),
        }
    }

    /// Not inlined: its futures take 40 KB of stack, and every put and range would touch each of those pages.
    #[inline(never)]
    fn dispatch_to_task(self: &Rc<Self>, call: Call, message: Bytes, mut respond: Responder) {
        let requester = self.context.core.audit.as_ref().and_then(|_| respond.requester());
        let this = Rc::clone(self);
        if has_parts(call.method) {
            tokio::task::spawn_local(Requester::work_for(requester, async move {
                let (result, waits) = task_waits::observe(this.answer_in_parts(&call, &message, &mut respond)).await;
                respond.note(|record| record.record_task(waits));
                this.context.replies.finish(call.method, respond, result);
            }));
            return;
        }
        tokio::task::spawn_local(Requester::work_for(requester, async move {
            let work = async {
                tokio::select! {
                    result = this.answer(&call, message) => result,
                    () = deadline_reached(call.deadline) => Err(late_status()),
                }
            };
            let result = if matches!(call.method, M::Hash | M::HashKv) {
                let left = || Err(Status::new(Code::Canceled, "context canceled"));
                respond.unless_canceled(work).await.unwrap_or_else(left)
            } else {
                let (result, waits) = task_waits::observe(work).await;
                respond.note(|record| record.record_task(waits));
                result
            };
            this.context.replies.finish(call.method, respond, result);
        }));
    }

    /// Answers a call that has parts.
    async fn answer_in_parts(
        self: &Rc<Self>,
        call: &Call,
        message: &Bytes,
        respond: &mut Responder,
    ) -> Result<Bytes, Status> {
        let begin = |part, message, respond| self.authorize(part, message, respond);
        let parts = Parts::new(&begin, &self.watch, call, respond);
        let result = match call.method {
            M::Lock => lock::lock(&parts, message, respond).await,
            M::Unlock => lock::unlock(&parts, message).await,
            M::Campaign => election::campaign(&parts, message, respond).await,
            M::Proclaim => election::proclaim(&parts, message).await,
            M::Leader => election::leader(&parts, message).await,
            M::Resign => election::resign(&parts, message).await,
            method => Err(Status::unimplemented(method.path(), M::has_service)),
        };
        result.map_err(|status| status_of(call.method, status))
    }

    async fn answer(&self, call: &Call, message: Bytes) -> Result<Bytes, Status> {
        let CallContext { core, callers, .. } = &*self.context;
        let Resources { dialer, defragmentation, answers, .. } = &*self.resources;
        let diagnostics = Diagnostics { core, dialer, answers, has_password: call.credentials.has_password() };
        match call.method {
            M::LeaseGrant => lease::grant(core, call, message).await,
            M::LeaseRevoke => lease::revoke(core, call, message).await,
            M::LeaseTimeToLive => lease::time_to_live(core, callers, dialer, call, message).await,
            M::LeaseLeases => lease::leases(core, callers, call),
            M::MemberList => cluster::member_list(core, callers, call, message).await,
            M::MemberAdd => cluster::member_add(core, message).await,
            M::MemberRemove => cluster::member_remove(core, message).await,
            M::MemberUpdate => cluster::member_update(core, message).await,
            M::MemberPromote => cluster::member_promote(core, dialer, call, message).await,
            M::Alarm => maintenance::alarm(core, message).await,
            M::Status => maintenance::status(core, call),
            M::Defragment => maintenance::defragment(defragmentation, message).await,
            M::MoveLeader => maintenance::move_leader(core, message).await,
            M::Downgrade => maintenance::downgrade(core, message).await,
            M::Hash => maintenance::hash(core, &self.hashes).await,
            M::HashKv => maintenance::hash_kv(core, &self.hashes, message).await,
            M::HealthCheck => health::check(&core.lifecycle, message),
            M::HealthList => Ok(health::list(&core.lifecycle)),
            M::ListFolder => keys::list_folder(core, callers, call, message).await,
            M::ListRevisions => keys::list_revisions(core, callers, call, message).await,
            M::FirstLeases => lease::first_leases(core, callers, call).await,
            M::FirstLeaseKeys => lease::first_keys(core, callers, call, message).await,
            M::Activity => diagnostics.activity(message).await,
            M::SlowRequests => diagnostics.slow_requests(message).await,
            M::Diagnose => diagnostics.diagnose(message).await,
            M::Examine => diagnostics.examine(message).await,
            M::Report => diagnostics.report().await,
            M::Authenticate => auth::authenticate(core, message).await,
            M::AuthStatus => auth::status(core, message).await,
            M::UserAdd | M::UserChangePassword => auth::propose_with_password(core, call, message).await,
            // The other methods of Auth, which it lists. It answers UNIMPLEMENTED for the rest.
            _ => auth::propose_request(core, call, message).await,
        }
    }

    /// Starts a streaming call in its own task. Requests of a Watch are read through `watches` instead.
    pub fn begin_stream(
        self: &Rc<Self>,
        call: Call,
        mut messages: MessageReader,
        mut respond: Responder,
        watches: &WatchStreams,
    ) {
        if self.context.core.status.is_learner() && !matches!(call.method, M::Snapshot | M::HealthWatch) {
            return respond.fail(&EtcdError::NotSupportedForLearner.into());
        }
        // A stream need not wait for an election: it ends by itself if no leader comes.
        let core = &self.context.core;
        if is_turned_away(core, &call) || LeaderCheck::of(core, &call) == LeaderCheck::Failed {
            return respond.fail(&EtcdError::NoLeader.into());
        }
        messages.count_in(&self.context.core.metrics, call.method);
        respond.set_meter(self.context.replies.begin_stream(call.method));
        if call.method == M::Watch {
            return self.watch.begin(call, messages, respond, watches);
        }
        tokio::task::spawn_local(Rc::clone(self).serve_stream(call, messages, respond));
    }

    async fn serve_stream(self: Rc<Self>, mut call: Call, messages: MessageReader, respond: Responder) {
        let CallContext { core, callers, replies } = &*self.context;
        // Long-lived streams (LeaseKeepAlive) identify the caller at each message instead.
        if matches!(call.method, M::RangeStream | M::Snapshot | M::Observe)
            && callers.is_checked(&call.credentials)
            && let Err(error) = callers.admit_stream(&mut call).await
        {
            if let Some(audit) = &core.audit {
                let requester = Requester { client: call.client, user: call.identity.map(|identity| identity.user) };
                audit.record_denial(call.method.path(), "", &requester, error);
            }
            return respond.fail(&error.into());
        }
        match call.method {
            M::LeaseKeepAlive => self.keep_alive.serve(&call, messages, respond).await,
            M::HealthWatch => health::watch(&core.lifecycle, &call, messages, respond).await,
            M::RangeStream => range_stream::serve(&self.context, &call, messages, respond).await,
            M::Snapshot => snapshot::serve(core, &self.resources.databases, replies, &call, messages, respond).await,
            M::Observe => {
                let begin = |part, message, respond| self.authorize(part, message, respond);
                let parts = Parts::new(&begin, &self.watch, &call, &respond);
                election::observe(&parts, replies, messages, respond).await;
            }
            method => respond.fail(&Status::unimplemented(method.path(), M::has_service)),
        }
    }
}

/// The status of the current task at its caller's deadline. DEADLINE_EXCEEDED would say that nothing was written.
fn late_status() -> Status {
    if task_waits::has_proposed() { EtcdError::Timeout.into() } else { Status::deadline_exceeded() }
}

/// Whether the call consists of calls of other services.
fn has_parts(method: GrpcMethod) -> bool {
    matrix::row(method).1 == DeferredCheck::Parts
}

/// The status for an error. As in etcd, errors of calls that have parts keep their text but not their code.
fn status_of(method: GrpcMethod, status: Status) -> Status {
    match status.code {
        Code::Canceled | Code::DeadlineExceeded | Code::Internal => status,
        _ if has_parts(method) => Status::new(Code::Unknown, status.message),
        _ => status,
    }
}

/// Why this member cannot serve a unary call at the moment: it is a learner, or it refuses clients.
/// Learners serve serializable ranges, see [`Kv`].
fn refusal(core: &Core, call: &Call) -> Option<EtcdError> {
    if core.status.is_learner() && !(tells_state(call.method) || call.method == M::Range) {
        return Some(EtcdError::NotSupportedForLearner);
    }
    is_turned_away(core, call).then_some(EtcdError::NoLeader)
}

/// Whether a call fails because the member refuses clients: its cluster was replaced, or it has lost its files. Such a
/// member serves only what an operator needs to see its state and to save its data.
fn is_turned_away(core: &Core, call: &Call) -> bool {
    let is_for_operators = || match call.method {
        M::HealthWatch | M::Snapshot => true,
        M::Authenticate => core.status.is_isolated(),
        method => tells_state(method),
    };
    core.leader().is_none() && core.lifecycle.refuses_clients() && !is_for_operators()
}

/// The calls of `kvorumctl why`, which work before the member is ready, and with a password instead of a login.
pub fn is_diagnosis(method: GrpcMethod) -> bool {
    matches!(method, M::Report | M::Examine)
}

/// Whether a unary call only asks how the member is doing.
fn tells_state(method: GrpcMethod) -> bool {
    matches!(
        method,
        M::Status
            | M::HealthCheck
            | M::HealthList
            | M::Activity
            | M::SlowRequests
            | M::Diagnose
            | M::Examine
            | M::Report
    )
}

//! Decides whether a call may be served, and passes it to its service. A method that is not listed answers UNIMPLEMENTED.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_api::{Code, EtcdError, GrpcMethod};
use kvorum_auth::Identity;
use kvorum_auth::matrix::{self, DeferredCheck, RequiredIdentity};
use kvorum_telemetry::audit::Requester;

use crate::front::services::watch::{self, WatchStreams};
use crate::front::services::{
    auth, cluster, diagnostics, election, health, keys, kv, lease, lock, maintenance, parts, range_stream, snapshot,
};
use crate::front::transport::call::{Call, deadline_reached};
use crate::front::transport::grpc::{MessageReader, Responder, Status};
use crate::front::worker::{Worker, requester};
use crate::member::core::Core;
use crate::member::task_waits;

/// Starts a unary call whose message was received, or could not be; `None` if there was none.
pub fn begin_received(worker: &Rc<Worker>, call: Call, message: Option<Result<Bytes, Status>>, respond: Responder) {
    match message {
        _ if call.deadline.is_some_and(|deadline| deadline <= Instant::now()) => {
            worker.finish(call.method, respond, Err(Status::deadline_exceeded()));
        }
        Some(Ok(message)) => begin_unary(worker, call, message, respond),
        Some(Err(status)) => worker.finish(call.method, respond, Err(status)),
        None => worker.finish(call.method, respond, Err(Status::new(Code::Unknown, "EOF"))),
    }
}

/// Starts a unary call. It is answered now or when its log entry is applied.
fn begin_unary(worker: &Rc<Worker>, call: Call, message: Bytes, mut respond: Responder) {
    respond.note_request(&message);
    worker.core.metrics.client_received_bytes_total.add(message.len() as u64);
    authorize(worker, call, message, respond);
}

/// Checks who is calling, then dispatches the call.
pub fn authorize(worker: &Rc<Worker>, call: Call, message: Bytes, respond: Responder) {
    if let Some(error) = refusal(worker, &call) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    if worker.reader.auth_generation() == 0 || matrix::row(call.method).0 == RequiredIdentity::Open {
        return dispatch(worker, call, message, respond);
    }
    match worker.identify_known(&call.credentials) {
        Some(identity) => authorize_and_dispatch(worker, call, identity, Duration::ZERO, message, respond),
        None => {
            let worker = Rc::clone(worker);
            tokio::task::spawn_local(async move {
                let began = Instant::now();
                let identity = worker.identify(&call.credentials).await;
                authorize_and_dispatch(&worker, call, identity, began.elapsed(), message, respond);
            });
        }
    }
}

/// `waited` is how long it took to identify the caller.
fn authorize_and_dispatch(
    worker: &Rc<Worker>,
    mut call: Call,
    identity: Result<Option<Identity>, EtcdError>,
    waited: Duration,
    message: Bytes,
    mut respond: Responder,
) {
    let user = identity.as_ref().ok().and_then(Option::as_ref).map(|identity| &identity.user);
    respond.note_caller(user, waited);
    match identity.and_then(|identity| worker.admit(&mut call, identity, &message)) {
        Ok(()) => dispatch(worker, call, message, respond),
        Err(error) => worker.finish(call.method, respond, Err(status_of(call.method, error.into()))),
    }
}

fn dispatch(worker: &Rc<Worker>, call: Call, message: Bytes, respond: Responder) {
    match call.method {
        GrpcMethod::Range => kv::range(worker, call, message, respond),
        GrpcMethod::Put => kv::put(worker, call, message, respond),
        GrpcMethod::DeleteRange => kv::delete_range(worker, call, message, respond),
        GrpcMethod::Txn => kv::txn(worker, call, message, respond),
        GrpcMethod::Compact => kv::compact(worker, call, message, respond),
        _ => dispatch_to_task(worker, call, message, respond),
    }
}

/// Not inlined: its futures take 40 KB of stack, and every put and range would touch each of those pages.
#[inline(never)]
fn dispatch_to_task(worker: &Rc<Worker>, call: Call, message: Bytes, mut respond: Responder) {
    let requester = worker.core.audit.as_ref().and_then(|_| requester(&respond));
    let worker = Rc::clone(worker);
    match call.method {
        method if has_parts(method) => {
            tokio::task::spawn_local(Requester::work_for(requester, async move {
                let (result, waits) =
                    task_waits::observe(answer_in_parts(&worker, &call, &message, &mut respond)).await;
                respond.note_task(waits);
                worker.finish(call.method, respond, result);
            }));
        }
        _ => {
            tokio::task::spawn_local(Requester::work_for(requester, async move {
                let work = async {
                    tokio::select! {
                        result = answer(&worker, &call, message) => result,
                        () = deadline_reached(call.deadline) => Err(late_status()),
                    }
                };
                let result = if matches!(call.method, GrpcMethod::Hash | GrpcMethod::HashKv) {
                    let left = || Err(Status::new(Code::Canceled, "context canceled"));
                    respond.unless_canceled(work).await.unwrap_or_else(left)
                } else {
                    let (result, waits) = task_waits::observe(work).await;
                    respond.note_task(waits);
                    result
                };
                worker.finish(call.method, respond, result);
            }));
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

/// Answers a call that has parts.
async fn answer_in_parts(
    worker: &Rc<Worker>,
    call: &Call,
    message: &Bytes,
    respond: &mut Responder,
) -> Result<Bytes, Status> {
    let parts = parts::Parts::new(worker, call, respond);
    let result = match call.method {
        GrpcMethod::Lock => lock::lock(&parts, message, respond).await,
        GrpcMethod::Unlock => lock::unlock(&parts, message).await,
        GrpcMethod::Campaign => election::campaign(&parts, message, respond).await,
        GrpcMethod::Proclaim => election::proclaim(&parts, message).await,
        GrpcMethod::Leader => election::leader(&parts, message).await,
        GrpcMethod::Resign => election::resign(&parts, message).await,
        method => Err(Status::unimplemented(method.path(), GrpcMethod::has_service)),
    };
    result.map_err(|status| status_of(call.method, status))
}

/// Why this member cannot serve a unary call at the moment: it is a learner, or the client requires a leader and there
/// is none. Learners serve serializable ranges, see [`kv::range`].
fn refusal(worker: &Rc<Worker>, call: &Call) -> Option<EtcdError> {
    use GrpcMethod as M;
    let is_for_learners = matches!(
        call.method,
        M::Status | M::HealthCheck | M::HealthList | M::Range | M::Activity | M::SlowRequests | M::Diagnose
    );
    if worker.core.status.is_learner() && !is_for_learners {
        return Some(EtcdError::NotSupportedForLearner);
    }
    lacks_leader(&worker.core, call).then_some(EtcdError::NoLeader)
}

/// Whether a call fails for lack of a leader. A member whose cluster was replaced serves only what an operator needs to
/// see its state and to save its data.
fn lacks_leader(core: &Core, call: &Call) -> bool {
    use GrpcMethod as M;
    let is_for_operators = || {
        matches!(
            call.method,
            M::Status
                | M::HealthCheck
                | M::HealthList
                | M::HealthWatch
                | M::Activity
                | M::SlowRequests
                | M::Diagnose
                | M::Snapshot
        )
    };
    core.leader() == 0 && (call.require_leader || (core.lifecycle.refuses_clients() && !is_for_operators()))
}

async fn answer(worker: &Rc<Worker>, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    match call.method {
        GrpcMethod::LeaseGrant => lease::grant(worker, call, message).await,
        GrpcMethod::LeaseRevoke => lease::revoke(worker, call, message).await,
        GrpcMethod::LeaseTimeToLive => lease::time_to_live(worker, call, message).await,
        GrpcMethod::LeaseLeases => lease::leases(worker, call),
        GrpcMethod::MemberList => cluster::member_list(worker, message).await,
        GrpcMethod::MemberAdd => cluster::member_add(worker, message).await,
        GrpcMethod::MemberRemove => cluster::member_remove(worker, message).await,
        GrpcMethod::MemberUpdate => cluster::member_update(worker, message).await,
        GrpcMethod::MemberPromote => cluster::member_promote(worker, call, message).await,
        GrpcMethod::Alarm => maintenance::alarm(worker, message).await,
        GrpcMethod::Status => maintenance::status(worker, call),
        GrpcMethod::Defragment => maintenance::defragment(worker, message).await,
        GrpcMethod::MoveLeader => maintenance::move_leader(worker, message).await,
        GrpcMethod::Downgrade => maintenance::downgrade(worker, message).await,
        GrpcMethod::Hash => maintenance::hash(worker).await,
        GrpcMethod::HashKv => maintenance::hash_kv(worker, message).await,
        GrpcMethod::HealthCheck => health::check(worker, message),
        GrpcMethod::HealthList => Ok(health::list(worker)),
        GrpcMethod::ListFolder => keys::list_folder(worker, call, message).await,
        GrpcMethod::ListRevisions => keys::list_revisions(worker, call, message).await,
        GrpcMethod::FirstLeases => lease::first_leases(worker, call).await,
        GrpcMethod::FirstLeaseKeys => lease::first_keys(worker, call, message).await,
        GrpcMethod::Activity => diagnostics::activity(worker, message).await,
        GrpcMethod::SlowRequests => diagnostics::slow_requests(worker, message).await,
        GrpcMethod::Diagnose => diagnostics::diagnose(worker, message).await,
        GrpcMethod::Authenticate => auth::authenticate(worker, message).await,
        GrpcMethod::AuthStatus => auth::status(worker, message).await,
        GrpcMethod::UserAdd | GrpcMethod::UserChangePassword => {
            auth::propose_with_password(worker, call, message).await
        }
        GrpcMethod::AuthEnable
        | GrpcMethod::AuthDisable
        | GrpcMethod::UserGet
        | GrpcMethod::UserList
        | GrpcMethod::UserDelete
        | GrpcMethod::UserGrantRole
        | GrpcMethod::UserRevokeRole
        | GrpcMethod::RoleAdd
        | GrpcMethod::RoleGet
        | GrpcMethod::RoleList
        | GrpcMethod::RoleDelete
        | GrpcMethod::RoleGrantPermission
        | GrpcMethod::RoleRevokePermission => auth::propose_request(worker, call, message).await,
        method => Err(Status::unimplemented(method.path(), GrpcMethod::has_service)),
    }
}

/// Starts a streaming call in its own task. Requests of a Watch are read through `watches` instead.
pub fn begin_stream(
    worker: &Rc<Worker>,
    call: Call,
    mut messages: MessageReader,
    mut respond: Responder,
    watches: &WatchStreams,
) {
    if worker.core.status.is_learner() && !matches!(call.method, GrpcMethod::Snapshot | GrpcMethod::HealthWatch) {
        return respond.fail(&EtcdError::NotSupportedForLearner.into());
    }
    if lacks_leader(&worker.core, &call) {
        return respond.fail(&EtcdError::NoLeader.into());
    }
    messages.count_in(&worker.core.metrics, call.method);
    respond.set_meter(worker.begin_stream(call.method));
    if call.method == GrpcMethod::Watch {
        return watch::begin(worker, call, messages, respond, watches);
    }
    let worker = Rc::clone(worker);
    tokio::task::spawn_local(async move {
        let mut call = call;
        // Long-lived streams (LeaseKeepAlive) identify the caller at each message instead.
        if matches!(call.method, GrpcMethod::RangeStream | GrpcMethod::Snapshot | GrpcMethod::Observe)
            && let Err(error) = identify_stream(&worker, &mut call).await
        {
            if let Some(audit) = &worker.core.audit {
                let requester = Requester { client: call.client, user: call.identity.map(|identity| identity.user) };
                audit.note_denial(call.method.path(), "", &requester, error);
            }
            return respond.fail(&error.into());
        }
        match call.method {
            GrpcMethod::LeaseKeepAlive => lease::keep_alive(&worker, &call, messages, respond).await,
            GrpcMethod::HealthWatch => health::watch(&worker, &call, messages, respond).await,
            GrpcMethod::RangeStream => range_stream::serve(&worker, &call, messages, respond).await,
            GrpcMethod::Snapshot => snapshot::serve(&worker, &call, messages, respond).await,
            GrpcMethod::Observe => election::observe(&worker, &call, messages, respond).await,
            method => respond.fail(&Status::unimplemented(method.path(), GrpcMethod::has_service)),
        }
    });
}

/// Identifies the caller of a stream and checks its permission to open it.
async fn identify_stream(worker: &Rc<Worker>, call: &mut Call) -> Result<(), EtcdError> {
    if worker.reader.auth_generation() == 0 {
        return Ok(());
    }
    let identity = worker.identify(&call.credentials).await?;
    worker.admit(call, identity, &[])
}

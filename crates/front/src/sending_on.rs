//! How a member that is [detached](Detachment) sends its callers on to other members.
//!
//! Go's client gives each member its turn for as long as their connection lasts, so one detached member of three would
//! fail a third of its calls. The member cannot [look dead](crate::turning_away), because it must still serve
//! serializable reads, and it may be the client's only endpoint. So it holds a call that needs consensus for a moment.
//! If it has not recovered by then, it answers with [`SENT_ON_TEXT`], and the client tries its next endpoint. A client
//! with one endpoint comes back, and so waits for a quorum as it does with etcd.
//!
//! Only clients that are known to repeat the call are sent on. Others, such as Patroni, may leave a member only after
//! a timeout, and a quick error would keep them there.
//!
//! A call must never be sent on once anything of it was executed. So this is decided once, when the call arrives, and
//! not for the parts of a Lock or Election call.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_api::etcdserverpb::{MemberListRequest, RangeRequest};
use kvorum_api::{Code, GrpcMethod, SENT_ON_TEXT};
use kvorum_member::core::{Core, Detachment};
use kvorum_net::grpc::ClientLibrary;
use kvorum_store::{decode_txn, is_read_only, is_serializable_txn};

use crate::services::kv::txn_size;
use crate::services::routes::Route;
use crate::transport::{Call, Status, decode};

type M = GrpcMethod;

/// The shortest hold is a request timeout divided by this. Go's client makes 100 attempts, which then last for two
/// request timeouts. It logs a warning for each, so shorter holds would fill its log.
const HOLDS_PER_REQUEST_TIMEOUT: u32 = 50;

/// Go's client also repeats most calls after etcd's timeout, so these can wait for a quorum until their own deadline.
/// If each hold takes the time that is left divided by this, 100 attempts last as long.
const HOLDS_PER_DEADLINE: u32 = 20;

/// The limit of such a hold, because it also delays the clients that have a working member to go to.
const LONG_HOLD_MAX: Duration = Duration::from_secs(1);

/// No hold is longer than the call's remaining time divided by this, which leaves time for the other members.
const HOLDS_PER_DEADLINE_MIN: u32 = 4;

/// How long to hold a unary call before it is sent on. `None` if this member deals with the call itself.
#[inline]
pub fn hold_time(core: &Core, call: &Call, message: &Bytes) -> Option<Duration> {
    let detachment = core.status.detachment(|| core.now())?;
    let is_for_caller = match (call.library, detachment) {
        (ClientLibrary::Other, _) => false,
        (_, Detachment::LeftBehind) => true,
        // Kvorum's client has its own way to avoid such a member, and a call that requires a leader gets "no leader".
        (library, Detachment::NoLeader) => library == ClientLibrary::Go && !call.require_leader,
    };
    // These members have other answers.
    let is_refusing = core.lifecycle.outages.first().is_some() || core.status.is_learner();
    if !is_for_caller || is_refusing || !needs_consensus(core, detachment, call.method, message) {
        return None;
    }

    let time_left = call.deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()));
    let is_long = call.library == ClientLibrary::Go && is_repeated_after_timeout(detachment, call.method);
    Some(hold_within(time_left, core.config.request_timeout, is_long))
}

/// Waits for at most `hold` until the member has recovered.
///
/// # Errors
/// The status that sends the call on.
pub async fn wait_for_recovery(core: &Core, hold: Duration) -> Result<(), Status> {
    let recovery = tokio::time::timeout(hold, core.status.until_attached());
    recovery.await.map_err(|_| Status::new(Code::Unavailable, SENT_ON_TEXT))
}

fn hold_within(time_left: Duration, request_timeout: Duration, is_long: bool) -> Duration {
    let short = request_timeout / HOLDS_PER_REQUEST_TIMEOUT;
    let hold = if is_long { (time_left / HOLDS_PER_DEADLINE).min(LONG_HOLD_MAX).max(short) } else { short };
    hold.min(time_left / HOLDS_PER_DEADLINE_MIN)
}

/// Whether a detached member cannot serve this request, and another member could. Changes of the membership and
/// maintenance calls do not count: operators need this member's own answer.
fn needs_consensus(core: &Core, detachment: Detachment, method: GrpcMethod, message: &Bytes) -> bool {
    match method {
        M::Range => decode::<RangeRequest>(message).is_ok_and(|range| !range.serializable),
        M::Txn => {
            txn_size::check_encoded(core, message).is_ok()
                && decode_txn(message).is_ok_and(|txn| !(is_read_only(&txn) && is_serializable_txn(&txn)))
        }
        M::MemberList => decode::<MemberListRequest>(message).is_ok_and(|list| list.linearizable),
        // The leader answers this, so it needs no disk here.
        M::LeaseTimeToLive => detachment == Detachment::NoLeader,
        M::Put | M::DeleteRange | M::Compact | M::LeaseGrant | M::LeaseRevoke => true,
        _ => matches!(Route::of(method), Route::Auth(_) | Route::Composite(_)),
    }
}

/// Whether Go's client would repeat this call after etcd's request timeout. Without a leader, etcd ends a write with
/// `DeadlineExceeded`, which that client always repeats. With a leader, it repeats only the methods that have
/// `withRepeatablePolicy` in its `retry.go`.
fn is_repeated_after_timeout(detachment: Detachment, method: GrpcMethod) -> bool {
    detachment == Detachment::NoLeader
        || matches!(method, M::Range | M::MemberList | M::LeaseGrant | M::LeaseRevoke | M::LeaseTimeToLive)
        || matches!(method, M::UserGet | M::UserList | M::RoleGet | M::RoleList)
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

    /// How long Go's client keeps trying at its only endpoint: 100 attempts, with pauses of 25 ms less a tenth.
    fn time_tried(timeout: Duration, is_long: bool) -> Duration {
        (0..100).fold(Duration::ZERO, |spent, _| {
            spent + hold_within(timeout.saturating_sub(spent), REQUEST_TIMEOUT, is_long) + Duration::from_micros(22_500)
        })
    }

    #[test]
    fn gos_attempts_at_one_endpoint_last_as_long_as_its_call_would_wait_at_etcd() {
        for timeout in (1..=60).map(Duration::from_secs) {
            assert!(time_tried(timeout, false) >= timeout.min(REQUEST_TIMEOUT), "short holds, {timeout:?}");
            assert!(time_tried(timeout, true) >= timeout, "long holds, {timeout:?}");
        }
        assert!(time_tried(Duration::MAX, false) >= REQUEST_TIMEOUT);
        assert!(time_tried(Duration::MAX, true) >= Duration::from_secs(100));
    }
}

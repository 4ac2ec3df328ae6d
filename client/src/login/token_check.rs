//! Tells a cluster that hangs on a token from one that is slow, without a login.
//!
//! etcd's simple tokens contain the log index of their login, and a member lets a request wait until it has applied
//! that index (`auth/simple_token.go`). After a restore from a snapshot, the log begins anew, so the wait may never
//! end.
//!
//! The check sends the same cheap request twice: first with the token, and later without it. A member that is slow or
//! paused answers the two requests in order, or at nearly the same time. A member that hangs on the token answers only
//! the request without the token.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use crate::budget::Priority;
use crate::error::Result;
use crate::method;
use crate::own_requests::{OwnRequests, PROBE_TIMEOUT, is_answer};

/// The minimum time that the check still waits for an earlier request after a later request was answered.
const GRACE_MIN: Duration = Duration::from_millis(100);

/// How many probes carry the token, at most. They go to the members in turn, so that one slow member proves nothing.
const TOKEN_PROBES_MAX: usize = 3;

/// The timeout of a probe that carries the token. It is longer than the whole check, so that a hanging probe is still
/// pending at the end.
const TOKEN_PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether the cluster rejects `token` or lets requests with it hang, so that only a new token can help. `was_accepted`
/// tells whether a call has meanwhile shown that the token works.
pub async fn cluster_hangs_on(token: Arc<str>, requests: &OwnRequests, was_accepted: impl Fn() -> bool) -> bool {
    // Wait for a connection first. Until then no server is slow, so drawing on the retry budget would waste it.
    if requests.transport.ready().await.is_err() {
        return false;
    }
    requests.budget.draw(Priority::Normal).await;

    // A cluster that is merely slow usually gets only this health check: it answers the overdue call at about the same
    // time, which ends the check.
    let health_check = method::HEALTH_CHECK.without_leader();
    if was_accepted() || !requests.is_responsive(health_check, None, PROBE_TIMEOUT).await {
        return false;
    }
    sleep(GRACE_MIN).await;
    if was_accepted() {
        return false;
    }

    let mut with_token = FuturesUnordered::new();
    for _ in 0..requests.transport.endpoint_count().clamp(1, TOKEN_PROBES_MAX) {
        with_token.push(requests.empty_transaction(Some(Arc::clone(&token)), TOKEN_PROBE_TIMEOUT));
        if let Ok(is_rejected) = timeout(GRACE_MIN, first_answer(&mut with_token)).await {
            return is_rejected;
        }
    }

    let is_answered_without_token = async {
        let sent_at = Instant::now();
        let is_answered = is_answer(&requests.empty_transaction(None, PROBE_TIMEOUT).await);
        if is_answered {
            sleep(GRACE_MIN.max(2 * sent_at.elapsed())).await;
        }
        is_answered
    };
    tokio::select! {
        biased;
        is_rejected = first_answer(&mut with_token) => is_rejected,
        is_answered = is_answered_without_token => is_answered && !with_token.is_empty() && !was_accepted(),
    }
}

/// Waits until a member answers one of the probes, and returns whether it rejects the token.
async fn first_answer(probes: &mut FuturesUnordered<impl Future<Output = Result<Bytes>>>) -> bool {
    while let Some(outcome) = probes.next().await {
        if is_answer(&outcome) {
            return outcome.is_err_and(|error| error.is_stale_login());
        }
    }
    std::future::pending().await
}

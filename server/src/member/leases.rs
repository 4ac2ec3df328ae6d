//! Lease renewals and remaining times. Only the leader knows them, from its timers; every other member asks it over the
//! peer port.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use kvorum_node::Role;
use kvorum_peer::questions::{self, LeaseUnanswered};
use kvorum_peer::{Dialer, LeaseRefusal};
use kvorum_replica::Renewed;
use kvorum_replica::limits::RENEWALS_PER_STEP_MAX;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use crate::limits::RENEWAL_REQUESTS_MAX;
use crate::member::core::{Core, Waiter};
use crate::member::leader::{Leader, ask_leader};

/// Renews leases on any member. The renewals of all clients share a few requests to the leader, so neither the round trip
/// nor the number of connections limits how many leases stay alive.
pub struct Renewer {
    core: Arc<Core>,
    dialer: Dialer,
    waiting: Mutex<VecDeque<WaitingRenewals>>,
    requests: Semaphore,
    /// When a leader last answered a renewal.
    answered_at: AtomicU64,
}

struct WaitingRenewals {
    began: u64,
    ids: Vec<i64>,
    answer: oneshot::Sender<Renewed>,
}

impl Renewer {
    pub fn new(core: Arc<Core>, dialer: Dialer) -> Self {
        Self {
            core,
            dialer,
            waiting: Mutex::default(),
            requests: Semaphore::new(RENEWAL_REQUESTS_MAX),
            answered_at: AtomicU64::new(0),
        }
    }

    /// Must be called on a connection thread.
    pub async fn renew(self: &Arc<Self>, ids: &[i64]) -> Renewed {
        if is_leader(&self.core) {
            match renew_as_leader(&self.core, ids).await {
                Err(EtcdError::NoLeader) => {}
                answered => return answered,
            }
        }
        in_parts(ids, |ids, answer| {
            self.waiting.lock().push_back(WaitingRenewals { began: self.core.now(), ids: ids.to_vec(), answer });
            // It may serve other callers too, so it must not end with this one.
            tokio::task::spawn_local(Arc::clone(self).forward());
        })
        .await
    }

    /// Sends one request with the renewals that have waited longest.
    async fn forward(self: Arc<Self>) {
        let _request = self.requests.acquire().await.expect("the semaphore is never closed");
        let calls = self.take_waiting();
        let Some(first) = calls.first() else { return };
        let ids: Vec<i64> = calls.iter().flat_map(|call| &call.ids).copied().collect();
        let mut ttls = Vec::new();
        let renewed = self.ask(first.began, &ids, &mut ttls).await;
        let mut ttls = ttls.into_iter();
        for WaitingRenewals { ids, answer, .. } in calls {
            // Sending fails if the client has left.
            drop(answer.send(renewed.map(|()| ttls.by_ref().take(ids.len()).collect())));
        }
    }

    /// Each attempt continues where the previous one ended. A leader that takes one lease per request may need longer than
    /// the request timeout for all, so that counts from its last answer.
    async fn ask(&self, began: u64, ids: &[i64], ttls: &mut Vec<i64>) -> Result<(), EtcdError> {
        let (core, timeout) = (&self.core, self.core.config.request_timeout);
        while ttls.len() < ids.len() {
            let known = ttls.len();
            let asked = ask_leader(core, began.max(self.answered_at.load(Ordering::Relaxed)), async |leader| {
                let ids = &ids[ttls.len()..];
                match leader {
                    Leader::Here => renew_as_leader(core, ids).await.map(|more| ttls.extend(more)).ok(),
                    Leader::At(urls) => questions::renew_leases(&self.dialer, &urls, ids, ttls, timeout).await.ok(),
                }
            })
            .await;
            if ttls.len() == known {
                return asked;
            }
            self.answered_at.store(core.now(), Ordering::Relaxed);
        }
        Ok(())
    }

    fn take_waiting(&self) -> Vec<WaitingRenewals> {
        let (mut waiting, mut leases) = (self.waiting.lock(), 0);
        let fits = |call: &&WaitingRenewals| {
            leases += call.ids.len();
            leases <= RENEWALS_PER_STEP_MAX
        };
        let calls = waiting.iter().take_while(fits).count();
        waiting.drain(..calls).collect()
    }
}

/// Renews leases with this member's own timers; fails with "no leader" on a follower.
pub async fn renew_as_leader(core: &Core, ids: &[i64]) -> Renewed {
    let ttls = in_parts(ids, |ids, answer| {
        core.with_raft(|raft, now, output| raft.renew(now, ids, Waiter::Renewals(answer), output));
    })
    .await?;
    core.metrics.lease_renewed_total.add(ttls.iter().filter(|ttl| **ttl > 0).count() as u64);
    Ok(ttls)
}

/// Begins all renewals, in parts of limited size, and then waits for their answers.
async fn in_parts(ids: &[i64], begin: impl Fn(&[i64], oneshot::Sender<Renewed>)) -> Renewed {
    let mut answers = Vec::new();
    for part in ids.chunks(RENEWALS_PER_STEP_MAX) {
        if !answers.is_empty() {
            tokio::task::yield_now().await;
        }
        let (sender, receiver) = oneshot::channel();
        begin(part, sender);
        answers.push(receiver);
    }
    let mut ttls = Vec::with_capacity(ids.len());
    for answer in answers {
        ttls.extend(answer.await.unwrap_or(Err(EtcdError::Stopped))?);
    }
    Ok(ttls)
}

/// Returns the granted and remaining time of a lease, and its keys if requested; `None` if the lease does not exist.
/// Works on any member.
pub async fn times(
    core: &Core,
    dialer: &Dialer,
    request: &LeaseTimeToLiveRequest,
) -> Result<Option<LeaseTimeToLiveResponse>, EtcdError> {
    ask_leader(core, core.now(), async |leader| match leader {
        Leader::Here => times_as_leader(core, request).await.ok(),
        Leader::At(urls) => match questions::lease_times(dialer, &urls, *request, core.config.request_timeout).await {
            Ok(response) => Some(Some(response)),
            Err(LeaseUnanswered::Refused(LeaseRefusal::NotFound)) => Some(None),
            Err(_) => None,
        },
    })
    .await
}

/// Like [`times`], with this member's own timers; fails with "no leader" on a follower.
pub async fn times_as_leader(
    core: &Core,
    request: &LeaseTimeToLiveRequest,
) -> Result<Option<LeaseTimeToLiveResponse>, EtcdError> {
    if !is_leader(core) {
        return Err(EtcdError::NoLeader);
    }
    core.linearize().await?;
    let now = core.now();
    let leads = core.raft().consensus().role() == Role::Leader;
    let found = core.shared.leases().time_to_live(now, request.id);
    if !leads {
        return Err(EtcdError::NoLeader);
    }
    let Some((granted_ttl, ttl)) = found else { return Ok(None) };
    let keys = match request.keys {
        true => core.reader.lease_keys(request.id).into_iter().map(Bytes::from).collect(),
        false => Vec::new(),
    };
    let header = core.response_header(core.reader.revision());
    Ok(Some(LeaseTimeToLiveResponse { header, id: request.id, ttl, granted_ttl, keys }))
}

fn is_leader(core: &Core) -> bool {
    core.leader() == core.config.member_id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_has_at_most_a_thousand_leases() {
        // Each lease gets the size of its part as the answer.
        let answer = |ids: &[i64], answer: oneshot::Sender<_>| drop(answer.send(Ok(vec![ids.len() as i64; ids.len()])));
        for (leases, last_part) in [(1_000, 1_000), (1_001, 1)] {
            let ttls = in_parts(&vec![7; leases], answer).await.expect("answers");
            assert_eq!((ttls.len(), ttls[0], ttls[leases - 1]), (leases, 1_000, last_part));
        }
    }
}

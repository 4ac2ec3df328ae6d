//! Renews leases, and reports their remaining time. Only the leader has the lease timers, so every other member asks
//! the leader over the peer port.
//!
//! A renewal takes these steps:
//!
//! 1. A keep-alive stream passes the lease ids that it has read to `RenewalForwarder::renew`.
//! 2. On the leader, raft restarts the timers, and most renewals are answered right away. A lease is *undecided* if its
//!    answer depends on an entry that is not committed or applied yet, such as its grant or its expiry.
//! 3. Undecided renewals, and all renewals on a follower, go to one task for the whole member, `forward`. That task
//!    sends them to the leader in batches, and retries until they are decided or time out.
//! 4. Each answer returns to its stream with the renewal's sequence number.
//!
//! This module only sends and waits. [`kvorum_replica::leases`] makes the decisions, and describes the whole mechanism.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::abortable;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use kvorum_api::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use kvorum_api::{EtcdError, LeaseId, RenewalOutcome, WhileUndecided};
use kvorum_peer::questions::{self, LeaseUnanswered};
use kvorum_peer::{Dialer, LeaseRefusal};
use kvorum_replica::Renewed;
use kvorum_replica::leader_call::PAUSE;
use kvorum_replica::leases::renewer::{self, RenewalRequest, RenewerOutput, Response, StreamId};
use kvorum_replica::limits::RENEWALS_PER_STEP_MAX;
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;

use crate::core::{Core, Waiter};
use crate::forwarding::leader::{Leader, ask_leader, locate, wait_for_other_leader};

/// The channel that returns answers to one keep-alive stream. It needs no bound, because the stream limits its
/// unanswered renewals.
#[derive(Clone)]
pub struct RenewalAnswers {
    stream: StreamId,
    sender: UnboundedSender<RenewalAnswer>,
}

impl RenewalAnswers {
    /// Completes when the keep-alive stream has closed.
    async fn closed(self) -> StreamId {
        self.sender.closed().await;
        self.stream
    }
}

/// The sequence number of a renewal in its stream, and its answer: the lease's TTL in seconds, `LeaseNotFound`, or
/// the error that prevented the renewal.
type RenewalAnswer = (u64, Result<i64, EtcdError>);

/// Renews leases on any member. The renewals of all clients share a few requests to the leader, so neither the
/// round-trip time nor the number of connections limits how many leases stay alive.
pub struct RenewalForwarder {
    core: Arc<Core>,
    dialer: Dialer,
    forwarded: UnboundedSender<Forwarded>,
    /// The receiver for `forwarded`, until the first connection thread that forwards a renewal starts [`forward`] with
    /// it.
    unclaimed: Mutex<Option<UnboundedReceiver<Forwarded>>>,
    streams: AtomicU64,
}

/// Renewals of one stream that go to the leader, each as sequence number and lease id, and the channel for their
/// answers.
type Forwarded = (Vec<(u64, LeaseId)>, RenewalAnswers);

impl RenewalForwarder {
    pub fn new(core: Arc<Core>, dialer: Dialer) -> Self {
        let (forwarded, receiver) = mpsc::unbounded_channel();
        Self { core, dialer, forwarded, unclaimed: Mutex::new(Some(receiver)), streams: AtomicU64::new(0) }
    }

    /// Registers a keep-alive stream. When the returned receiver is dropped, the stream's queued renewals are
    /// cancelled.
    pub fn open_stream(&self) -> (RenewalAnswers, UnboundedReceiver<RenewalAnswer>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let stream = StreamId(self.streams.fetch_add(1, Ordering::Relaxed));
        (RenewalAnswers { stream, sender }, receiver)
    }

    /// Begins to renew the leases `ids`, with sequence numbers from `first` on. Must be called on a connection thread.
    ///
    /// This does not wait, so the stream can read further renewals meanwhile. A lease is extended when its renewal
    /// reaches the leader, so no renewal should wait for the answer to an earlier one.
    pub fn renew(self: &Arc<Self>, first: u64, ids: Vec<LeaseId>, answers: &RenewalAnswers) {
        if !ids.is_empty() {
            tokio::task::spawn_local(Arc::clone(self).renew_or_forward(first, ids, answers.clone()));
        }
    }

    async fn renew_or_forward(self: Arc<Self>, first: u64, ids: Vec<LeaseId>, answers: RenewalAnswers) {
        let renewed = match is_leader(&self.core) {
            true => renew_as_leader(&self.core, &ids, WhileUndecided::Continues).await,
            false => Err(EtcdError::NoLeader),
        };
        let outcomes = match renewed {
            Ok(outcomes) => outcomes,
            Err(EtcdError::NoLeader) => vec![RenewalOutcome::Undecided; ids.len()],
            Err(error) => return answer(&answers, first, Err(error)),
        };

        // Answer what this member has decided as the leader. On a follower, that is nothing.
        let mut undecided = Vec::new();
        for ((number, id), outcome) in (first..).zip(ids).zip(outcomes) {
            match outcome.answer() {
                Some(decided) => answer(&answers, number, decided),
                None => undecided.push((number, id)),
            }
        }
        if undecided.is_empty() {
            return;
        }

        // Pass the rest to the forwarding task, which the first renewal that needs it starts.
        if let Some(receiver) = self.unclaimed.lock().take() {
            tokio::task::spawn_local(forward(Arc::clone(&self.core), self.dialer.clone(), receiver));
        }
        if self.forwarded.send((undecided, answers.clone())).is_err() {
            answer(&answers, first, Err(EtcdError::Stopped));
        }
    }
}

fn answer(answers: &RenewalAnswers, number: u64, renewed: Result<i64, EtcdError>) {
    // Sending fails if the client has left.
    answers.sender.send((number, renewed)).ok();
}

/// Sends the renewals of all streams to the leader, and returns the answers to the streams, until the member stops.
async fn forward(core: Arc<Core>, dialer: Dialer, mut forwarded: UnboundedReceiver<Forwarded>) {
    let mut renewer = renewer::Renewer::<(RenewalAnswers, u64)>::new(*core.raft().config());
    let mut output = RenewerOutput::default();
    let mut stop = core.lifecycle.watch_stop();
    let mut requests = FuturesUnordered::new();
    let mut handles = HashMap::new();
    let mut streams = BTreeSet::new();
    let mut closing = FuturesUnordered::new();

    loop {
        // Let the renewer, which batches and retries renewals without doing I/O, decide what to do. Then carry that
        // out: answer streams, send requests, cancel requests.
        let now = core.now();
        let leader = core.leader();
        let wake_at = renewer.advance(now, leader, &mut output);
        output.answers.drain(..).for_each(|((answers, number), renewed)| answer(&answers, number, renewed));
        for request in output.requests.drain(..) {
            let number = request.number;
            let (response, handle) = abortable(ask(&core, &dialer, request));
            requests.push(response.map(move |response| (number, response)));
            handles.insert(number, handle);
        }
        output.cancelled.drain(..).filter_map(|number| handles.remove(&number)).for_each(|handle| handle.abort());

        // Wait for new renewals, a response, another leader, or the renewer's next deadline.
        let pause = wake_at.map_or(Duration::ZERO, |time| time - now);
        let mut responded = None;
        tokio::select! {
            _ = stop.wait_for(|stopping| *stopping) => break,
            Some(first) = forwarded.recv() => {
                let now = core.now();
                for (renewals, answers) in take_arrived(first, &mut forwarded) {
                    if streams.insert(answers.stream) {
                        closing.push(answers.clone().closed());
                    }
                    for (number, id) in renewals {
                        renewer.renew(now, answers.stream, id, (answers.clone(), number));
                    }
                }
                // Let this thread serve its connections too: other threads may keep the channel full.
                tokio::task::yield_now().await;
                while let Some(Some(stream)) = closing.next().now_or_never() {
                    streams.remove(&stream);
                    renewer.withdraw(stream);
                }
            }
            Some(first) = requests.next() => responded = Some(first),
            () = wait_for_other_leader(&core, leader) => {}
            () = tokio::time::sleep(pause), if wake_at.is_some() => {}
        }

        // Pass on every response that has arrived.
        for (number, response) in responded.into_iter().chain(std::iter::from_fn(|| requests.next().now_or_never()?)) {
            handles.remove(&number);
            renewer.handle_response(core.now(), number, response.unwrap_or(Response::Failed), &mut output);
        }
    }

    renewer.into_waiters().for_each(|(answers, number)| answer(&answers, number, Err(EtcdError::Stopped)));
}

/// Returns `first` and the batches that are queued behind it, until they add up to `RENEWALS_PER_STEP_MAX` renewals.
/// Batches of closed streams are dropped.
fn take_arrived(first: Forwarded, forwarded: &mut UnboundedReceiver<Forwarded>) -> Vec<Forwarded> {
    let others = (0..forwarded.len()).map_while(|_| forwarded.try_recv().ok());
    let mut arrived = Vec::new();
    let mut count = 0;
    for batch in std::iter::once(first).chain(others).filter(|(_, answers)| !answers.sender.is_closed()) {
        count += batch.0.len();
        arrived.push(batch);
        if count >= RENEWALS_PER_STEP_MAX {
            break;
        }
    }
    arrived
}

/// Sends one request to renew leases to the leader, which may be this member.
///
/// If the leader answers a batch request with "not found", it does not support batches, as is the case with etcd. The
/// result is then `TakesNoLists`.
async fn ask(core: &Core, dialer: &Dialer, request: RenewalRequest) -> Response {
    const NOT_FOUND: LeaseUnanswered = LeaseUnanswered::Refused(LeaseRefusal::NotFound);
    let RenewalRequest { leader, ids, is_list, failures, .. } = request;
    let timeout = core.config.request_timeout;
    match locate(core, leader, failures) {
        Leader::Here => {
            renew_as_leader(core, &ids, WhileUndecided::Continues).await.map_or(Response::Failed, Response::Outcomes)
        }
        Leader::At(urls) if is_list => match questions::renew_leases(dialer, &urls, &ids, timeout).await {
            Ok(outcomes) => Response::Outcomes(outcomes),
            Err(error) if error == NOT_FOUND => Response::TakesNoLists,
            Err(_) => Response::Failed,
        },
        Leader::At(urls) => match questions::renew_lease(dialer, &urls, ids[0], timeout).await {
            Ok(ttl) => Response::Outcomes(vec![RenewalOutcome::from_wire(ttl)]),
            Err(error) if error == NOT_FOUND => Response::Outcomes(vec![RenewalOutcome::NotFound]),
            Err(_) => Response::Failed,
        },
    }
}

/// Renews leases with this member's own timers, and returns one outcome for each. Fails with "no leader" on a follower.
///
/// A renewal is undecided while its answer depends on a log entry that is not committed or applied yet. A `sender` that
/// blocks, such as a member of etcd, cannot ask again, so this function retries its undecided renewals, for at most one
/// request timeout.
pub async fn renew_as_leader(core: &Core, ids: &[LeaseId], sender: WhileUndecided) -> Renewed {
    let began = tokio::time::Instant::now();
    let mut outcomes = renew_once(core, ids, sender).await?;

    while sender == WhileUndecided::Blocks && outcomes.contains(&RenewalOutcome::Undecided) {
        if began.elapsed() >= core.config.request_timeout {
            return Err(EtcdError::Timeout);
        }
        tokio::time::sleep(PAUSE).await;

        let undecided = ids.iter().zip(&mut outcomes).filter(|(_, outcome)| **outcome == RenewalOutcome::Undecided);
        let (undecided_ids, slots): (Vec<LeaseId>, Vec<&mut RenewalOutcome>) =
            undecided.map(|(id, slot)| (*id, slot)).unzip();
        for (slot, outcome) in slots.into_iter().zip(renew_once(core, &undecided_ids, sender).await?) {
            *slot = outcome;
        }
    }
    Ok(outcomes)
}

async fn renew_once(core: &Core, ids: &[LeaseId], sender: WhileUndecided) -> Renewed {
    let outcomes = in_parts(ids, |ids, answer| {
        core.with_raft(|raft, _, output| raft.renew(ids, sender, Waiter::Renewals(answer), output));
    })
    .await?;
    core.metrics.lease_renewed_total.add(outcomes.iter().filter(|outcome| outcome.is_renewed()).count() as u64);
    Ok(outcomes)
}

/// Calls `begin` for parts of at most `RENEWALS_PER_STEP_MAX` leases, and then waits for all answers. Other tasks run
/// between the parts.
async fn in_parts(ids: &[LeaseId], begin: impl Fn(&[LeaseId], oneshot::Sender<Renewed>)) -> Renewed {
    let mut answers = Vec::new();
    for part in ids.chunks(RENEWALS_PER_STEP_MAX) {
        if !answers.is_empty() {
            tokio::task::yield_now().await;
        }
        let (sender, receiver) = oneshot::channel();
        begin(part, sender);
        answers.push(receiver);
    }

    let mut outcomes = Vec::with_capacity(ids.len());
    for answer in answers {
        outcomes.extend(answer.await.unwrap_or(Err(EtcdError::Stopped))?);
    }
    Ok(outcomes)
}

/// Returns the granted and remaining time of a lease; `None` if the lease does not exist. Works on any member.
pub async fn lease_times(
    core: &Core,
    dialer: &Dialer,
    id: LeaseId,
) -> Result<Option<LeaseTimeToLiveResponse>, EtcdError> {
    let request = LeaseTimeToLiveRequest { id: id.0, keys: false };
    ask_leader(core, async |leader| match leader {
        Leader::Here => times_as_leader(core, &request).await.ok(),
        Leader::At(urls) => match questions::lease_times(dialer, &urls, request, core.config.request_timeout).await {
            // A leader that runs etcd reports a negative TTL for a lease that has run out but may not be revoked yet.
            Ok(response) => Some(Some(LeaseTimeToLiveResponse { ttl: response.ttl.max(0), ..response })),
            Err(LeaseUnanswered::Refused(LeaseRefusal::NotFound)) => Some(None),
            Err(_) => None,
        },
    })
    .await
}

/// Returns the granted and remaining time of a lease from this member's own timers, and its keys if requested.
///
/// Returns `None` if the lease does not exist. Fails with "no leader" on a follower.
pub async fn times_as_leader(
    core: &Core,
    request: &LeaseTimeToLiveRequest,
) -> Result<Option<LeaseTimeToLiveResponse>, EtcdError> {
    if !is_leader(core) {
        return Err(EtcdError::NoLeader);
    }
    core.linearize().await?;

    let term = {
        let raft = core.raft();
        (raft.consensus().leader() == Some(core.config.member_id)).then(|| raft.consensus().term())
    };
    let found = {
        let timers = core.shared.leases();
        // Right after an election, the timers may still be those of an earlier term, whose remaining times are wrong.
        term.filter(|term| timers.run_in(*term)).ok_or(EtcdError::NoLeader)?;
        timers.time_to_live(core.now(), LeaseId(request.id))
    };

    let Some((granted_ttl, ttl)) = found else { return Ok(None) };
    let keys = match request.keys {
        true => core.reader.lease_keys(LeaseId(request.id)).into_iter().map(Bytes::from_owner).collect(),
        false => Vec::new(),
    };
    let header = core.response_header(core.reader.revision());
    Ok(Some(LeaseTimeToLiveResponse { header, id: request.id, ttl, granted_ttl, keys }))
}

fn is_leader(core: &Core) -> bool {
    core.leader() == Some(core.config.member_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_has_at_most_a_thousand_leases() {
        let renewed = |ttl_seconds| RenewalOutcome::Renewed { ttl_seconds };
        // Each lease gets the size of its part as the answer.
        let answer = |ids: &[LeaseId], answer: oneshot::Sender<_>| {
            drop(answer.send(Ok(vec![renewed(ids.len() as i64); ids.len()])))
        };
        for (leases, last_part) in [(1_000, 1_000), (1_001, 1)] {
            let outcomes = in_parts(&vec![LeaseId(7); leases], answer).await.expect("answers");
            assert_eq!(
                (outcomes.len(), outcomes[0], outcomes[leases - 1]),
                (leases, renewed(1_000), renewed(last_part))
            );
        }
    }
}

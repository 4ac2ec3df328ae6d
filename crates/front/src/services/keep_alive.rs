//! Serves the streams of `LeaseKeepAlive`. Go's client sends the renewals of all its leases on one stream, so a stream
//! keeps reading requests while earlier renewals wait for their answers.
//!
//! Responses keep the order of the requests, as in etcd, with one exception. Suppose that the renewal of lease A waits
//! for a log entry to be applied, and the next renewal, of lease B, is already answered. If B's response waited for
//! long, the client could consider B expired. So after `RENEWAL_ORDER_TIMEOUT`, B's response overtakes A's. That is
//! safe, because etcd's clients match a response to its lease by the lease id.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use kvorum_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use kvorum_api::{EtcdError, LeaseId};
use kvorum_auth::Identity;
use kvorum_member::forwarding::RenewalForwarder;
use kvorum_store::Access;
use kvorum_telemetry::activity::Load;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::limits::{RENEWAL_ORDER_TIMEOUT, RENEWALS_PER_GROUP, STREAM_RENEWALS_MAX};
use crate::thread::{CallContext, interruption};
use crate::transport::{Call, MessageReader, Responder, Status, StreamResponder, decode_streamed, frame_of};

/// Serves the keep-alive streams of one connection thread.
pub struct KeepAlive {
    pub context: Rc<CallContext>,
    pub renewal_forwarder: Arc<RenewalForwarder>,
    /// Limits the renewals that all streams of this thread have read and not yet responded to. Each stream may hold
    /// `RENEWALS_PER_GROUP` renewals for free, and needs one permit for each further group of that size.
    pub groups: Semaphore,
}

impl KeepAlive {
    /// Serves one keep-alive stream, until the client has closed it and all its renewals have their responses.
    ///
    /// The stream also ends, with an error, after an invalid or unauthorized request, when a renewal fails, or when the
    /// call is interrupted, for example because the member stops. A missing lease does not end the stream.
    pub async fn serve(&self, call: &Call, mut messages: MessageReader, respond: Responder) {
        let Some(mut responder) = respond.stream_of(self.context.core.history_name()) else { return };
        let mut interrupted = pin!(interruption(&self.context.core, call));
        let mut stream = Stream { service: self, call, identity: None, groups: Vec::new(), open: Order::default() };
        let (answers, mut answered) = self.renewal_forwarder.open_stream();
        let mut end = None;

        loop {
            // Wait for an answer, for the time at which delayed responses must be sent, for an interruption, or for
            // more requests. No request is read after the last one, or while the stream holds too many renewals.
            let reads = end.is_none() && stream.make_room();
            let overtake_at = stream.open.overtake_at;
            let mut failure = None;
            let mut first_answer = None;
            tokio::select! {
                biased;
                answer = answered.recv() => first_answer = answer,
                () = tokio::time::sleep_until(overtake_at.unwrap_or_else(Instant::now)), if overtake_at.is_some() => {}
                status = &mut interrupted => failure = Some(status),
                message = poll_fn(|context| messages.poll_message(context)), if reads => {
                    let first = stream.open.next_number;
                    let mut ids = Vec::new();
                    end = stream.read(message, &mut messages, &mut ids).await;
                    self.renewal_forwarder.renew(first, ids, &answers);
                }
            }

            // Record every answer that has arrived.
            for (number, renewed) in first_answer.into_iter().chain(std::iter::from_fn(|| answered.try_recv().ok())) {
                match renewed {
                    Ok(ttl) => stream.open.answer(number, ttl),
                    // etcd reports a missing lease as the TTL 0, and keeps the stream open.
                    Err(EtcdError::LeaseNotFound) => stream.open.answer(number, 0),
                    Err(error) => failure = Some(error.into()),
                }
            }

            // Send the responses that are due. A failure ends the stream at once, but the end of the requests does so
            // only after every renewal has its response.
            let ready = stream.open.take_ready(Instant::now(), failure.is_some());
            if !stream.send(&ready, &mut responder).await {
                return;
            }
            if let Some(end) = failure.map(Err).or_else(|| end.take_if(|_| stream.open.count() == 0)) {
                return responder.finish(end);
            }
        }
    }
}

/// The state of one keep-alive stream.
struct Stream<'a> {
    service: &'a KeepAlive,
    call: &'a Call,
    /// The user who sent the latest renewal, for the statistics of clients.
    identity: Option<Identity>,
    /// The permits with which this stream may hold more than `RENEWALS_PER_GROUP` renewals, one for each further group.
    groups: Vec<SemaphorePermit<'a>>,
    open: Order,
}

impl Stream<'_> {
    /// Queues the request `next`, and the requests that have already arrived behind it, as far as the stream has room.
    /// Appends their lease ids to `ids`, so that the caller can renew them in one batch.
    ///
    /// Returns `None` if more requests may follow. Otherwise returns the stream's final status: `Ok` if the client has
    /// closed its side, or the error of a refused request.
    async fn read(
        &mut self,
        mut next: Option<Result<Bytes, Status>>,
        messages: &mut MessageReader,
        ids: &mut Vec<LeaseId>,
    ) -> Option<Result<(), Status>> {
        loop {
            let Some(message) = next else { return Some(Ok(())) };
            match self.add(message).await {
                Ok(id) => ids.push(id),
                Err(status) => return Some(Err(status)),
            }

            if !self.make_room() {
                return None;
            }
            if ids.len().is_multiple_of(RENEWALS_PER_GROUP) {
                tokio::task::yield_now().await;
            }
            match poll_fn(|context| Poll::Ready(messages.poll_message(context))).await {
                Poll::Ready(message) => next = message,
                Poll::Pending => return None,
            }
        }
    }

    /// Returns whether the stream may read one more renewal. Acquires the permit that this needs from the limit that
    /// the thread's streams share, without waiting, and releases the permits that the stream does not need.
    fn make_room(&mut self) -> bool {
        let needed = self.open.count() / RENEWALS_PER_GROUP;
        self.groups.truncate(needed);
        if self.groups.len() < needed {
            self.groups.extend(self.service.groups.try_acquire().ok());
        }
        self.groups.len() == needed && self.open.count() < STREAM_RENEWALS_MAX
    }

    /// Decodes and authorizes one renewal request, queues its unanswered response, and returns its lease id.
    ///
    /// With authentication, the client must be permitted to write all keys of the lease. That is checked at every
    /// renewal, because a stream can outlive a permission.
    async fn add(&mut self, message: Result<Bytes, Status>) -> Result<LeaseId, Status> {
        let CallContext { core, callers, .. } = &*self.service.context;
        let message = message?;
        let received_bytes = message.len() as u64;

        let mut admitted = callers.is_checked(&self.call.credentials).then(|| self.call.clone());
        if let Some(call) = &mut admitted {
            callers.admit_stream(call).await?;
        }
        let LeaseKeepAliveRequest { id } = decode_streamed(message)?;
        if let Some(call) = &admitted {
            callers.check_leases(call, Access::Write, &[LeaseId(id)])?;
        }
        self.identity = admitted.and_then(|call| call.identity);

        // Take the header's revision before the renewal. If the renewal succeeds, the lease had not expired at that
        // revision, so a watch that starts there sees the deletes of any later expiry.
        let response = LeaseKeepAliveResponse { header: core.current_header(), id, ttl: 0 };
        self.open.push(Renewal { response, received_bytes, is_answered: false });
        Ok(LeaseId(id))
    }

    /// Sends the responses of `renewals`, and counts them in the statistics of clients. Returns false if the client has
    /// disconnected.
    async fn send(&self, renewals: &[Renewal], responder: &mut StreamResponder) -> bool {
        let replies = &self.service.context.replies;
        if let unknown @ 1.. = renewals.iter().filter(|renewal| renewal.response.ttl <= 0).count() {
            replies.count_unknown_renewals(self.call, self.identity.as_ref(), unknown as u64);
        }

        for group in renewals.chunks(RENEWALS_PER_GROUP) {
            let mut frames = Vec::new();
            for renewal in group {
                let frame = frame_of(&renewal.response);
                let load = Load { received_bytes: renewal.received_bytes, calls: 1, ..Load::sent(frame.len()) };
                replies.count_stream(self.call, self.identity.as_ref(), &load);
                frames.extend_from_slice(&frame);
            }
            if !responder.send_messages(frames.into(), group.len()).await {
                return false;
            }
        }
        true
    }
}

/// A renewal that was read from the stream, and whose response is not sent yet.
#[derive(Default)]
struct Renewal {
    response: LeaseKeepAliveResponse,
    received_bytes: u64,
    /// Whether the result of the renewal has arrived, and is stored as the TTL in `response`.
    is_answered: bool,
}

/// Puts the responses of one keep-alive stream into the order of their requests. Holds each renewal, under its sequence
/// number in the stream, from its request until its response is taken for sending.
#[derive(Default)]
struct Order {
    next_number: u64,
    /// The renewals whose responses are still in request order, oldest first. Their sequence numbers are consecutive,
    /// and end just before `next_number`.
    queue: VecDeque<Renewal>,
    /// How many renewals in `queue` have their result.
    answered: usize,
    /// The unanswered renewals that the response to a later request has overtaken. They delay no further response.
    overtaken: BTreeMap<u64, Renewal>,
    /// The renewals whose result arrived after a later response had overtaken them. They are sent next.
    late: BTreeMap<u64, Renewal>,
    /// When the answered renewals in `queue` stop waiting for earlier, unanswered renewals, and are sent out of order.
    /// `None` if no answered renewal waits.
    overtake_at: Option<Instant>,
}

impl Order {
    fn count(&self) -> usize {
        self.queue.len() + self.overtaken.len() + self.late.len()
    }

    fn first_queued(&self) -> u64 {
        self.next_number - self.queue.len() as u64
    }

    fn push(&mut self, renewal: Renewal) {
        self.queue.push_back(renewal);
        self.next_number += 1;
    }

    fn answer(&mut self, number: u64, ttl: i64) {
        let renewal = if let Some(position) = number.checked_sub(self.first_queued()) {
            self.answered += 1;
            &mut self.queue[position as usize]
        } else {
            self.late.entry(number).or_insert(self.overtaken.remove(&number).expect("a renewal is answered once"))
        };
        assert!(!renewal.is_answered, "a renewal is answered once");
        renewal.is_answered = true;
        renewal.response.ttl = ttl;
    }

    /// Removes and returns the answered renewals whose responses may be sent.
    ///
    /// An answered renewal waits behind an earlier renewal that is still unanswered in `queue`. It overtakes that
    /// renewal when `overtake_at` is reached, or if `is_last` says that the stream is about to end with an error.
    fn take_ready(&mut self, now: Instant, is_last: bool) -> Vec<Renewal> {
        let overtakes = is_last || self.overtake_at.is_some_and(|time| time <= now);
        let mut ready: Vec<Renewal> = std::mem::take(&mut self.late).into_values().collect();
        while self.answered > 0 && (overtakes || self.queue[0].is_answered) {
            let number = self.first_queued();
            let renewal = self.queue.pop_front().expect("it has an answered one");
            if renewal.is_answered {
                self.answered -= 1;
                ready.push(renewal);
            } else {
                self.overtaken.insert(number, renewal);
            }
        }

        // Shrink the queue after a burst: the limits count renewals, so they would not cover the unused capacity.
        if self.queue.capacity() > 4 * self.queue.len() + RENEWALS_PER_GROUP {
            self.queue.shrink_to(2 * self.queue.len());
        }
        self.overtake_at = (self.answered > 0).then(|| self.overtake_at.unwrap_or(now + RENEWAL_ORDER_TIMEOUT));
        ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_keep_their_order_unless_one_waits_for_long() {
        let mut order = Order::default();
        (0..5).for_each(|_| order.push(Renewal::default()));
        let mut answer = |number: Option<u64>, now| -> Vec<i64> {
            number.into_iter().for_each(|number| order.answer(number, number.cast_signed()));
            order.take_ready(now, false).iter().map(|renewal| renewal.response.ttl).collect()
        };
        let began = Instant::now();
        let later = began + RENEWAL_ORDER_TIMEOUT;
        assert!(answer(Some(1), began).is_empty());
        assert_eq!(answer(Some(0), began), [0, 1]);
        assert!(answer(Some(3), began).is_empty());
        assert_eq!(answer(None, later), [3]);
        assert_eq!(answer(Some(4), later), [4], "an overtaken renewal holds up nothing");
        assert_eq!(answer(Some(2), later), [2]);
    }

    #[test]
    fn a_burst_leaves_no_memory_behind() {
        let mut order = Order::default();
        (0..=10_000).for_each(|_| order.push(Renewal::default()));
        (0..10_000).for_each(|number| order.answer(number, 1));
        assert_eq!(order.take_ready(Instant::now(), false).len(), 10_000);
        assert!(order.count() == 1 && order.queue.capacity() <= RENEWALS_PER_GROUP);
    }
}

//! Keep-alive streams. Go's client sends the renewals of all its leases on one stream, so a stream reads on while
//! renewals wait.
//!
//! Answers keep the order of the requests, as in etcd, unless one would hold up later ones for long. etcd's clients
//! find the lease of an answer by its id.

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
use kvorum_store::Access;
use kvorum_telemetry::activity::Load;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::front::thread::{CallContext, interruption};
use crate::front::transport::{Call, MessageReader, Responder, Status, StreamResponder, decode_streamed, frame_of};
use crate::limits::{RENEWAL_ORDER_TIMEOUT, RENEWALS_PER_GROUP, STREAM_RENEWALS_MAX};
use crate::member::leases::RenewalForwarder;

/// Serves keep-alive streams.
pub struct KeepAlive {
    pub context: Rc<CallContext>,
    pub renewal_forwarder: Arc<RenewalForwarder>,
    /// Limits the renewals that the streams of this thread hold.
    pub groups: Semaphore,
}

impl KeepAlive {
    /// Answers renewals until the client closes the stream.
    pub async fn serve(&self, call: &Call, mut messages: MessageReader, respond: Responder) {
        let Some(mut responder) = respond.stream_of(self.context.core.history_name()) else { return };
        let mut interrupted = pin!(interruption(&self.context.core, call));
        let mut stream = Stream { service: self, call, identity: None, groups: Vec::new(), open: Order::default() };
        let (answers, mut answered) = self.renewal_forwarder.open_stream();
        let mut end = None;
        loop {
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
            for (number, renewed) in first_answer.into_iter().chain(std::iter::from_fn(|| answered.try_recv().ok())) {
                match renewed {
                    Ok(ttl) => stream.open.answer(number, ttl),
                    // etcd reports a missing lease as the TTL 0, and keeps the stream open.
                    Err(EtcdError::LeaseNotFound) => stream.open.answer(number, 0),
                    Err(error) => failure = Some(error.into()),
                }
            }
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

struct Stream<'a> {
    service: &'a KeepAlive,
    call: &'a Call,
    identity: Option<Identity>,
    groups: Vec<SemaphorePermit<'a>>,
    open: Order,
}

impl Stream<'_> {
    /// Adds `next` and the messages that have arrived after it, which are renewed together. Returns how the stream ends
    /// after them, if it does.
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

    /// Returns whether the stream may hold one more renewal.
    fn make_room(&mut self) -> bool {
        let needed = self.open.count() / RENEWALS_PER_GROUP;
        self.groups.truncate(needed);
        if self.groups.len() < needed {
            self.groups.extend(self.service.groups.try_acquire().ok());
        }
        self.groups.len() == needed && self.open.count() < STREAM_RENEWALS_MAX
    }

    /// The caller must be permitted to write all keys of the lease. That is checked at every renewal, because a stream
    /// can outlive a permission.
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
        // The header has the revision from before the renewal. A watch that starts there misses no delete that the
        // lease's expiry would have caused.
        let response = LeaseKeepAliveResponse { header: core.current_header(), id, ttl: 0 };
        self.open.push(Renewal { response, received_bytes, is_answered: false });
        Ok(LeaseId(id))
    }

    /// Returns false if the client has disconnected.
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

#[derive(Default)]
struct Renewal {
    response: LeaseKeepAliveResponse,
    received_bytes: u64,
    is_answered: bool,
}

/// The renewals of a stream that are not sent yet, by their numbers.
#[derive(Default)]
struct Order {
    next_number: u64,
    /// The newest ones, without gaps, and how many of them are answered.
    queue: VecDeque<Renewal>,
    answered: usize,
    /// Older ones, which hold up no more answers; and those of them that are answered now.
    overtaken: BTreeMap<u64, Renewal>,
    late: BTreeMap<u64, Renewal>,
    /// When the answers that are held up leave.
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
        // A burst must not keep its memory, which no limit counts any longer.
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

//! Ordered reads: an answer with a lower revision than an earlier answer never reaches the caller.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse};
use prost::Message;
use tokio::time::Instant;

use super::Kv;
use crate::connection::deadline_after;
use crate::error::{Code, Error, ErrorKind, EtcdError, Result, Sent};
use crate::method::{self, Method, Repeat};

impl Kv {
    /// The same API, but its reads never go back in time (Go's `ordering`): each read is at least as new as every
    /// answer that this value or its clones received before, including answers to writes. This matters for
    /// [`super::Get::serializable`], since members may lag. A stale answer is dropped and other members are asked; if
    /// they lag too, the read is sent as a linearizable read, which needs a leader.
    ///
    /// If the cluster itself is at an older revision, as after a restore, reads fail with [`Code::FailedPrecondition`]
    /// until it has caught up. Call this function again to start from its current revision.
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let kv = client.kv().ordered();
    /// kv.put("a", "1").await?;
    /// assert_eq!(kv.get("a").serializable().await?.kvs[0].value, "1");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn ordered(&self) -> Self {
        Self { newest_revision: Some(Arc::default()), ..self.clone() }
    }

    /// Records the revision of an answer, if reads are ordered.
    pub(super) fn observe(&self, header: Option<ResponseHeader>) {
        if let (Some(newest), Some(header)) = (&self.newest_revision, header) {
            newest.fetch_max(header.revision, Ordering::Relaxed);
        }
    }

    /// Sends a read. If reads are ordered, repeats it until its answer is at least as new as all earlier answers.
    pub(super) async fn send_read<R: Read>(&self, request: &R) -> Result<R::Answer> {
        match &self.newest_revision {
            None => self.connection.call(request.method(), request).await,
            // Boxed, so that the futures of all other reads stay small.
            Some(newest) => Box::pin(self.read_at_least(newest.load(Ordering::Relaxed), request.clone())).await,
        }
    }

    async fn read_at_least<R: Read>(&self, newest: i64, mut request: R) -> Result<R::Answer> {
        let deadline = deadline_after(self.connection.timeout());
        let mut attempts = 0;
        let mut backoff = self.connection.backoff();
        loop {
            let connection = self.connection.with_timeout(deadline.saturating_duration_since(Instant::now()));
            match connection.call(request.method(), &request).await {
                Ok(answer) => {
                    let revision = R::header(&answer).unwrap_or_default().revision;
                    if revision >= newest {
                        self.observe(R::header(&answer));
                        return Ok(answer);
                    }
                    if !request.is_serializable() {
                        return Err(went_back(revision, newest));
                    }
                }
                // A lagging member does not have the revision yet.
                Err(error) if error.is(EtcdError::FutureRev) && request.is_serializable() => {}
                Err(error) => return Err(error),
            }

            // Calls go to the endpoints in turn, so as many attempts as endpoints ask each member once.
            attempts += 1;
            if attempts < self.connection.endpoints().len() {
                continue;
            }

            request.make_linearizable();
            // A transaction that only compares has no linearizable form, and waits for a member to catch up.
            if request.is_serializable() {
                let pause = backoff.pause();
                if Instant::now() + pause >= deadline {
                    return Err(Error::deadline(format!("no member reached revision {newest} in time"), Sent::Refused));
                }
                tokio::time::sleep(pause).await;
            }
        }
    }
}

fn went_back(revision: i64, newest: i64) -> Error {
    let text = format!("the cluster is at revision {revision}, but an earlier answer had revision {newest}");
    Error::new(ErrorKind::Status, Code::FailedPrecondition, text)
        .with_hint("if it was restored from a snapshot, discard what was read and call `Kv::ordered` again")
}

/// A request that only reads.
pub(super) trait Read: Message + Clone {
    type Answer: Message + Default;

    fn method(&self) -> Method;
    fn is_serializable(&self) -> bool;
    fn make_linearizable(&mut self);
    fn header(answer: &Self::Answer) -> Option<ResponseHeader>;
}

impl Read for RangeRequest {
    type Answer = RangeResponse;

    fn method(&self) -> Method {
        if self.serializable { method::RANGE.without_leader() } else { method::RANGE }
    }

    fn is_serializable(&self) -> bool {
        self.serializable
    }

    fn make_linearizable(&mut self) {
        self.serializable = false;
    }

    fn header(answer: &RangeResponse) -> Option<ResponseHeader> {
        answer.header
    }
}

impl Read for TxnRequest {
    type Answer = TxnResponse;

    /// Read-only transactions may be retried, as in clientv3 (`txn.go`, `isWriteOp`).
    fn method(&self) -> Method {
        method::TXN.repeated(Repeat::Always)
    }

    /// Servers treat a transaction as serializable unless an operation says otherwise, also if it only compares.
    fn is_serializable(&self) -> bool {
        let mut operations = self.success.iter().chain(&self.failure);
        operations
            .all(|operation| matches!(&operation.request, Some(Request::RequestRange(range)) if range.serializable))
    }

    fn make_linearizable(&mut self) {
        for operation in self.success.iter_mut().chain(&mut self.failure) {
            if let Some(Request::RequestRange(range)) = &mut operation.request {
                range.make_linearizable();
            }
        }
    }

    fn header(answer: &TxnResponse) -> Option<ResponseHeader> {
        answer.header
    }
}

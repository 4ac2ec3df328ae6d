//! How streaming calls send their responses, and what ends them early.

use std::time::Duration;

use bytes::Bytes;
use kvorum_admission::Purpose;
use kvorum_admission::parameters::SMALL_HOLDING_BYTES;
use kvorum_api::{Code, EtcdError};
use kvorum_member::core::{Core, Lifecycle};
use kvorum_telemetry::activity::Load;

use super::replies::Replies;
use crate::transport::{Block, Call, Responder, Share, Status, StreamResponder, deadline_reached};

/// How long a member that is left behind waits before it refuses a new watch stream. Go's client pauses for at most
/// 100 ms before it opens the next stream, so it would spin if it has no other endpoint.
const REFUSAL_DELAY: Duration = Duration::from_millis(500);

/// Why a stream was aborted.
pub enum StreamAborted {
    ClientGone,
    Failed(Status),
}

impl<E: Into<Status>> From<E> for StreamAborted {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// The responses of a call in which only the server streams.
pub struct ServerStream<'a> {
    replies: &'a Replies,
    call: &'a Call,
    stream: StreamResponder,
}

impl<'a> ServerStream<'a> {
    /// `None` if the client is gone.
    pub fn open(replies: &'a Replies, call: &'a Call, respond: Responder) -> Option<Self> {
        replies.count_stream(call, call.identity.as_ref(), &Load::ONE_CALL);
        Some(Self { replies, call, stream: respond.stream()? })
    }

    pub async fn send(&mut self, frame: Bytes) -> Result<(), StreamAborted> {
        let _unsent = self.stream.account().map(|account| account.charge(Purpose::Transfer, frame.len()));
        self.count_and_send(frame.len(), async |stream| stream.send(frame).await).await
    }

    /// As [`Self::send`], for a message whose last `shared_bytes` many streams send. Those exist once in this thread.
    pub async fn send_shared(&mut self, frame: Bytes, shared_bytes: usize) -> Result<(), StreamAborted> {
        // A shorter message fits into one HTTP/2 frame, which some clients need.
        let Some(account) = self.stream.account().filter(|_| shared_bytes > SMALL_HOLDING_BYTES) else {
            return self.send(frame).await;
        };
        let (head, rest) = frame.split_at(frame.len() - shared_bytes);
        let (head, share) = (Bytes::copy_from_slice(head), Share::new(Block::of(rest), account));
        drop(frame);

        // Each stalled client must hold enough to be closed when calls wait for the block's memory.
        let _own = account.charge(Purpose::Transfer, SMALL_HOLDING_BYTES + 1);
        let rest = share.bytes().clone();
        self.count_and_send(head.len() + rest.len(), async |stream| stream.send_with_head(head, rest).await).await
    }

    async fn count_and_send(
        &mut self,
        bytes: usize,
        send: impl AsyncFnOnce(&mut StreamResponder) -> bool,
    ) -> Result<(), StreamAborted> {
        self.replies.core.metrics.client_sent_bytes_total.add(bytes as u64);
        self.replies.count_stream(self.call, self.call.identity.as_ref(), &Load::sent(bytes));
        // `send` itself detects that the client disconnected.
        tokio::select! {
            sent = send(&mut self.stream) => if sent { Ok(()) } else { Err(StreamAborted::ClientGone) },
            status = deadline_or_stop(&self.replies.core.lifecycle, self.call) => Err(status.into()),
        }
    }

    /// Runs `work`, unless the stream ends first.
    pub async fn unless_aborted<T>(&mut self, work: impl Future<Output = T>) -> Result<T, StreamAborted> {
        tokio::select! {
            done = self.stream.unless_reset(work) => done.ok_or(StreamAborted::ClientGone),
            status = deadline_or_stop(&self.replies.core.lifecycle, self.call) => Err(status.into()),
        }
    }

    pub fn end(self, outcome: Result<(), StreamAborted>) {
        match outcome {
            Ok(()) => self.stream.finish(Ok(())),
            Err(StreamAborted::Failed(status)) => self.stream.finish(Err(status)),
            Err(StreamAborted::ClientGone) => {}
        }
    }
}

/// Completes when a watch or keep-alive stream must end: only then does its client try another member.
pub async fn interruption(core: &Core, call: &Call) -> Status {
    tokio::select! {
        status = deadline_or_stop(&core.lifecycle, call) => status,
        () = leader_lost(core), if call.require_leader => EtcdError::NoLeader.into(),
        outage = core.lifecycle.outages.until_begun(|_| true) => Status::new(Code::Unavailable, outage.text()),
    }
}

/// Completes when watches must end, because the member's disk is stalled and the cluster goes on without it. Keep-alive
/// streams continue, since a renewal needs no disk here.
///
/// Go's client resumes its watches after this status. After "no leader", it would close their channels.
pub fn left_behind(core: &Core) -> impl Future<Output = Status> + use<> {
    let mut is_left_behind = core.status.watch_left_behind();
    async move {
        // The sender lives as long as the member.
        drop(is_left_behind.wait_for(|is_left_behind| *is_left_behind).await);
        left_behind_status()
    }
}

/// The status that refuses a new watch stream, after [`REFUSAL_DELAY`]. None as soon as the member is not left behind.
pub async fn refusal_while_left_behind(core: &Core) -> Option<Status> {
    let mut is_left_behind = core.status.watch_left_behind();
    if !*is_left_behind.borrow() {
        return None;
    }
    let recovery = is_left_behind.wait_for(|is_left_behind| !is_left_behind);
    tokio::time::timeout(REFUSAL_DELAY, recovery).await.is_err().then(left_behind_status)
}

fn left_behind_status() -> Status {
    Status::new(Code::Unavailable, "the member's disk is stalled, so it gets no events; use another member")
}

async fn deadline_or_stop(lifecycle: &Lifecycle, call: &Call) -> Status {
    let mut stop = lifecycle.watch_stop();
    tokio::select! {
        () = deadline_reached(call.deadline) => Status::deadline_exceeded(),
        _ = stop.wait_for(|stopping| *stopping) => EtcdError::Stopped.into(),
    }
}

/// Completes when a stream that requires a leader must end: there was no leader for three election timeouts, as in
/// etcd.
async fn leader_lost(core: &Core) {
    let mut seen = core.status.watch_leader();
    let timeout = 3 * core.config.cluster.election_timeout;
    loop {
        // The sender lives as long as the member.
        if seen.wait_for(Option::is_none).await.is_err() {
            return;
        }
        match tokio::time::timeout(timeout, seen.wait_for(Option::is_some)).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
}

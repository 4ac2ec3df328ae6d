//! Sends the reply of a range or a transaction once it is read from the store: as one frame, in pieces, or as a stream.

use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use kvorum_admission::parameters::WAITING_CALL_BYTES;
use kvorum_admission::{Charge, Pool, Purpose, SortRejection};
use kvorum_api::{Code, EtcdError, GrpcMethod};
use kvorum_store::{RangeReply, ReadError, Reply};

use crate::limits::SPLIT_REPLY_BYTES_MIN;
use crate::thread::{CallContext, StreamedCall, Turn, Turns, read_status, timed_read};
use crate::transport::{
    Call, HEAD_BYTES, MESSAGE_BYTES_MAX, Responder, Status, StreamResponder, begin_frame, finish_head, frame_of_reply,
};

/// A call whose reply is being read.
pub struct StoreReply {
    pub context: Rc<CallContext>,
    pub owner: ReplyOwner,
    pub respond: Responder,
}

async fn wait_for_turn(turns: &Rc<Turns>, respond: &mut Responder) -> Option<Turn> {
    if let Some(turn) = turns.try_take() {
        return Some(turn);
    }
    let account = Rc::clone(respond.account());
    respond.unless_canceled(turns.take(&account)).await
}

impl StoreReply {
    /// Waits for this call's turn to read a large reply from the store. Returns `None` if the client cancels the call.
    pub async fn turn(&mut self) -> Option<Turn> {
        wait_for_turn(&self.context.replies.long_turns, &mut self.respond).await
    }

    /// Reads the first slice of a reply from the backend. Most replies end there, so this does not wait for the
    /// [`Self::turn`] of long ones. `read` also returns the bytes that it has found. `None` if the client has gone.
    pub async fn read_first_slice<T: Send + 'static>(
        &mut self,
        read: impl FnOnce() -> (Result<T, ReadError>, usize) + Send + 'static,
    ) -> Result<Option<T>, Status> {
        let turn = wait_for_turn(&self.context.replies.first_turns, &mut self.respond).await;
        if turn.is_none() || !self.should_continue(0)? {
            return Ok(None);
        }
        let read = self.context.replies.first_slices.read(self.respond.account(), read);
        timed_read(&mut self.respond, read).await?.map(Some).map_err(|error| self.owner.status(&error))
    }

    /// Whether a read must be refused because its client leaves too much unread. Calls that wait for the same read
    /// index were all accepted before the first of them had a reply. A part of another call, such as `Lock`, is not
    /// refused.
    pub fn is_overloaded(&self) -> bool {
        matches!(self.owner, ReplyOwner::ReadOnly(_))
            && self.respond.record().is_some()
            && self.respond.account().is_full()
    }

    /// Whether to read another slice of a long reply, of which `found_bytes` are known so far. Returns false if the
    /// client has gone, and an error if the call must fail.
    pub fn should_continue(&mut self, found_bytes: usize) -> Result<bool, Status> {
        if self.respond.is_abandoned() {
            return Ok(false);
        }
        self.owner.check_deadline()?;
        if self.context.core.is_stopping() {
            return Err(EtcdError::Stopped.into());
        }
        check_size(found_bytes)?;
        Ok(true)
    }

    /// Whether this much of a reply may be in memory until its client reads it. Otherwise the reply is only measured,
    /// and is read again in its turn.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.respond.account().has_room(Pool::Memory, bytes)
    }

    /// Counts what was read for a reply that is not sent yet.
    pub fn count(&self, bytes: usize) -> Charge {
        self.respond.account().charge(Purpose::Call, bytes)
    }

    /// Counts a call that waits for its [`Self::turn`], with what [`Self::has_room`] has let it keep.
    pub fn count_first_slice(&self, bytes: usize) -> [Charge; 2] {
        [self.count(WAITING_CALL_BYTES), self.respond.account().charge(Purpose::Served, bytes)]
    }

    /// Ends a sort for which there is no room. Unlike other reads, it cannot go on with less memory. `held` counts
    /// all memory of the call, including `sort_bytes`.
    pub fn check_sort(&self, held: &Charge, sort_bytes: usize) -> Result<(), Status> {
        // "Too many requests" invites a retry, which would execute a write again.
        match (held.check_sort(sort_bytes), &self.owner) {
            (Ok(()), _) => Ok(()),
            (Err(SortRejection::Busy { .. }), ReplyOwner::ReadOnly(_)) => Err(EtcdError::RequestTooManyRequests.into()),
            (Err(SortRejection::Busy { bytes_max } | SortRejection::TooLarge { bytes_max }), _) => {
                let text =
                    format!("this sort and other calls need more than {bytes_max} bytes; use a smaller range or limit");
                Err(Status::new(Code::ResourceExhausted, text))
            }
        }
    }

    pub fn fail(self, status: Status) {
        self.context.replies.fail(self.owner.method(), self.respond, status);
    }

    pub fn fail_to_read(self, error: &ReadError) {
        let status = self.owner.status(error);
        self.fail(status);
    }

    /// Sends a reply as one frame.
    pub fn send(mut self, revision: i64, reply: &Reply) {
        if let Err(status) = self.check_auth_revision() {
            return self.fail(status);
        }
        self.respond.add_to_record(|record| record.record_reply(reply));
        let frame = frame_of_reply(&self.context.core.header(revision), reply);
        self.context.replies.finish(self.owner.method(), self.respond, Ok(frame));
    }

    /// Sends a range: a small one as one frame, a large one in the pieces it was encoded in.
    pub fn send_range(mut self, mut pieces: Vec<Bytes>, last: RangeReply) {
        if pieces.is_empty() && last.kvs.len() < SPLIT_REPLY_BYTES_MIN {
            return self.send(last.revision, &Reply::Range(last));
        }
        if let Err(status) = self.check_auth_revision() {
            return self.fail(status);
        }
        self.respond.add_to_record(|record| record.record_keys(last.count));
        let mut head = begin_frame(64);
        let header = self.context.core.header(last.revision);
        pieces.push(Bytes::from(last.split(&header, &mut head)));
        let message_bytes = head.len() - HEAD_BYTES + pieces.iter().map(Bytes::len).sum::<usize>();
        if let Err(status) = check_size(message_bytes) {
            return self.fail(status);
        }
        pieces.insert(0, finish_head(head, message_bytes));
        self.context.replies.finish_pieces(self.owner.method(), self.respond, pieces);
    }

    /// Begins a reply that is sent at the client's pace. `kept_bytes` of it are in memory already. `None` if the call
    /// has ended instead.
    pub fn stream(mut self, message_bytes: usize, kept_bytes: usize) -> Option<(StreamedCall, StreamResponder)> {
        if let Err(status) = self.check_auth_revision().and_then(|()| check_size(message_bytes)) {
            self.fail(status);
            return None;
        }
        let deadline = match &self.owner {
            ReplyOwner::ReadOnly(call) => call.deadline,
            ReplyOwner::AppliedEntry { .. } => None,
        };
        let mut streamed =
            self.context.replies.begin_streamed(self.owner.method(), deadline, &mut self.respond, message_bytes);
        streamed.slice.set(kept_bytes);
        Some((streamed, self.respond.stream()?))
    }

    fn check_auth_revision(&self) -> Result<(), Status> {
        match &self.owner {
            ReplyOwner::AppliedEntry { .. } => Ok(()),
            ReplyOwner::ReadOnly(call) => Ok(self.context.callers.check_auth_revision(call)?),
        }
    }
}

/// Ends a streamed reply whose rest cannot be read. If this member's database is at fault, another member can answer a
/// call that only reads.
pub fn break_off(stream: StreamResponder, is_read_only: bool, error: &ReadError) {
    if is_read_only && matches!(error, ReadError::Backend(_)) { stream.refuse() } else { stream.reset() }
}

fn check_size(message_bytes: usize) -> Result<(), Status> {
    if message_bytes > MESSAGE_BYTES_MAX { Err(Status::message_too_large(message_bytes)) } else { Ok(()) }
}

/// The call that a reply belongs to.
pub enum ReplyOwner {
    /// A write whose entry is applied, even if its reply fails. It never gets DEADLINE_EXCEEDED, after which Go's
    /// client repeats even a transaction.
    AppliedEntry { method: GrpcMethod, deadline: Instant },
    /// A read-only call. Its permissions are checked again at the end.
    ReadOnly(Call),
}

impl ReplyOwner {
    fn method(&self) -> GrpcMethod {
        match self {
            Self::AppliedEntry { method, .. } => *method,
            Self::ReadOnly(call) => call.method,
        }
    }

    fn check_deadline(&self) -> Result<(), Status> {
        let now = Instant::now();
        match self {
            Self::AppliedEntry { deadline, .. } if *deadline <= now => Err(EtcdError::Timeout.into()),
            Self::ReadOnly(Call { deadline: Some(deadline), .. }) if *deadline <= now => {
                Err(Status::deadline_exceeded())
            }
            _ => Ok(()),
        }
    }

    pub fn status(&self, error: &ReadError) -> Status {
        match self {
            Self::AppliedEntry { .. } => {
                Status::new(Code::Unknown, format!("the request was applied, but its reply could not be read: {error}"))
            }
            Self::ReadOnly(_) => read_status(error),
        }
    }
}

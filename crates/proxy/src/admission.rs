//! Lets the reply to a unary call arrive from the cluster only if its client has room for it. The size of a reply is
//! known from its first bytes, so one that does not fit costs next to nothing.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_api::{Code, EtcdError};
use kvorum_client::transport::admit_answers;
use parking_lot::Mutex;

use crate::grpc::Status;
use crate::limits::{CONNECTION_RANGE_BYTES_MAX, CONNECTION_UNREAD_BYTES_MAX, SMALL_REPLY_BYTES_MAX};
use crate::unread::{Unread, UnreadGuard};

/// The room for one reply.
struct Room {
    unread: Arc<Unread>,
    bytes_max: usize,
    held: Option<UnreadGuard>,
    /// The size of a reply that did not fit.
    refused: Option<usize>,
}

impl Room {
    fn admit(&mut self, bytes: usize) -> bool {
        if self.held.as_ref().is_some_and(|held| held.bytes() >= bytes) {
            self.unread.record_progress();
        } else if bytes > SMALL_REPLY_BYTES_MAX {
            self.held = None;
            self.held = self.unread.try_hold(bytes, self.bytes_max);
            self.refused = self.held.is_none().then_some(bytes);
        }
        self.refused.is_none()
    }
}

/// Returns the reply of `call`, and what counts it unless it is small. A range whose reply does not fit is made again
/// once the client has read enough.
pub async fn answer<F: Future<Output = Result<Bytes, Status>>>(
    unread: &Arc<Unread>,
    is_range: bool,
    call: impl Fn() -> F,
) -> Result<(Bytes, Option<UnreadGuard>), Status> {
    let bytes_max = if is_range { CONNECTION_RANGE_BYTES_MAX } else { CONNECTION_UNREAD_BYTES_MAX };
    let mut held = None;
    loop {
        let room = Arc::new(Mutex::new(Room { unread: Arc::clone(unread), bytes_max, held, refused: None }));
        let shared = Arc::clone(&room);
        let outcome = admit_answers(move |bytes| shared.lock().admit(bytes), call()).await;
        let refused = {
            let mut room = room.lock();
            // A reply from the cache was not admitted yet.
            if let Ok(reply) = &outcome {
                room.admit(reply.len());
            }
            match room.refused {
                Some(bytes) => bytes,
                None => return outcome.map(|reply| (reply, room.held.take())),
            }
        };
        if !is_range {
            // Not "too many requests", which says that nothing was executed.
            let text = "the proxy dropped the reply, because the client does not read earlier ones";
            return Err(Status::new(Code::Unknown, text));
        }
        drop(outcome);
        held = Some(unread.wait_for_room(refused, bytes_max).await.ok_or(EtcdError::RequestTooManyRequests)?);
    }
}

//! How calls reach a member: the trait [`Transport`], which carries encoded messages, and its implementation over
//! HTTP/2. It handles gRPC's framing and statuses, but does not interpret messages, and never retries a call.
//!
//! Implement [`Transport`] to use a client within one process, over something other than TCP, or with a mock, and pass
//! it to [`crate::Connection::over`].
//!
//! If the client has a password or a token source, its transport also gets gRPC health checks and empty transactions
//! while answers are overdue. They tell a slow cluster from one that hangs on the token. A mock may refuse them with
//! [`crate::Code::Unimplemented`].
//!
//! A transport can also wrap another one, like a layer in tower. This one counts calls:
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use std::sync::Arc;
//! use std::sync::atomic::{AtomicU64, Ordering};
//! use kvorum_client::transport::{BoxFuture, CallHead, Failure, Http2, ReceiveHalf, SendHalf};
//! use kvorum_client::{Client, Config, Connection, Error, Transport};
//!
//! struct Counted(Http2, Arc<AtomicU64>);
//!
//! impl Transport for Counted {
//!     fn unary(&self, head: CallHead, message: bytes::Bytes) -> BoxFuture<'static, Result<bytes::Bytes, Failure>> {
//!         self.1.fetch_add(1, Ordering::Relaxed);
//!         self.0.unary(head, message)
//!     }
//!
//!     fn stream(
//!         &self,
//!         head: CallHead,
//!     ) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
//!         self.0.stream(head)
//!     }
//!
//!     fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
//!         self.0.ready()
//!     }
//!
//!     fn endpoints(&self) -> Vec<String> {
//!         self.0.endpoints()
//!     }
//!
//!     fn set_endpoints(&self, endpoints: &[String]) -> Result<(), Error> {
//!         self.0.set_endpoints(endpoints)
//!     }
//! }
//!
//! let config = Config::new(client.endpoints());
//! let count = Arc::new(AtomicU64::new(0));
//! let transport = Counted(Http2::start(&config)?, Arc::clone(&count));
//! let counted = Client::over(&Connection::over(transport, config));
//! counted.put("a", "1").await?;
//! assert_eq!(count.load(Ordering::Relaxed), 1);
//! # Ok(()) }
//! ```

mod clusters;
mod connect;
mod endpoint;
mod framing;
mod http2;
mod io;
mod keepalive;
mod ping_allowance;
mod pool;
mod tickets;

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::debug::debug_fields;
use crate::error::Error;

pub use crate::error::{Failure, Sent};
#[cfg(feature = "tls-no-provider")]
pub use crate::tls::Tls;
#[doc(hidden)]
pub use connect::{Socket, open_socket};
#[doc(hidden)]
pub use endpoint::{may_follow, refuse_split_password};
#[cfg(test)]
pub(crate) use framing::SKIPPED_START_BYTES;
#[doc(hidden)]
pub use framing::admit_answers;
pub use futures_util::future::BoxFuture;
pub use pool::Http2;
pub(crate) use pool::Member;

/// The metadata of a call: everything but its messages.
#[derive(Clone)]
#[non_exhaustive]
pub struct CallHead {
    /// "/package.Service/Method".
    pub path: &'static str,
    /// The header `token`. It must never be logged.
    pub token: Option<Arc<str>>,
    /// Asks the member to refuse the call, or to end the stream, while it has no leader (header `hasleader`).
    pub require_leader: bool,
    /// When the call fails with [`crate::Code::DeadlineExceeded`]; None for long-lived streams.
    pub deadline: Option<Instant>,
    /// Sends the call to this endpoint and no other.
    pub endpoint: Option<Arc<str>>,
    /// Whether the call may fail early if its member is silent, to be retried on another member. This is set only for
    /// calls that can safely be executed twice.
    pub may_move: bool,
}

debug_fields!(CallHead: path, require_leader, deadline, may_move);

/// Carries calls to any member of the cluster, or to a given one.
pub trait Transport: Send + Sync + 'static {
    /// A unary call: one request, one answer. Dropping the future cancels this call and no other.
    fn unary(&self, head: CallHead, message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>>;

    /// Opens a streaming call. Completes once the call is sent, before any answer.
    fn stream(&self, head: CallHead) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>>;

    /// Completes once a call can be sent, or fails with the reason why no call can ever be sent.
    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>>;

    /// Why no endpoint is connected, for error messages; empty if unknown.
    fn trouble(&self) -> String {
        String::new()
    }

    /// The endpoints in use.
    fn endpoints(&self) -> Vec<String>;

    /// How many endpoints are in use. Called for every call, so it should be fast.
    fn endpoint_count(&self) -> usize {
        self.endpoints().len()
    }

    /// Replaces the endpoints. Open streams on removed endpoints continue.
    ///
    /// # Errors
    /// Fails if one of them is invalid; nothing changes then.
    fn set_endpoints(&self, endpoints: &[String]) -> Result<(), Error>;
}

/// The sending half of a stream. Dropping it ends the stream of requests.
pub trait SendHalf: Send {
    /// Ready when a message may be sent without growing a queue. Fails once the call has ended.
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Failure>>;

    /// Sends a message. If the call has ended, the message may be dropped: [`ReceiveHalf`] says why it ended.
    fn send(&mut self, message: Bytes) -> Result<(), Failure>;

    /// Ends the stream of requests.
    fn close(&mut self);
}

/// The receiving half of a stream. Dropping it cancels the call.
pub trait ReceiveHalf: Send {
    /// The next message; None at the end with status OK. No message may be lost if the caller stops waiting.
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>>;

    /// Called after [`Self::poll_receive`] has failed. If a message was too large, returns its first 64 bytes, and the
    /// stream continues with the next message. If a transport does not implement this method, an oversized message ends
    /// all watches of the stream.
    fn skip_oversized(&mut self) -> Option<Bytes> {
        None
    }

    /// The response's header `kvorum-history`, once a message has arrived. If a transport does not implement this
    /// method, watches [notice fewer restores](crate::watcher#another-history).
    fn history(&self) -> Option<&str> {
        None
    }

    /// Called when the stream has failed or its answers are overdue: the next stream should go to another member. If a
    /// transport does not implement this method, a lease with a short TTL may be lost to a member that hangs.
    fn avoid_member(&self) {}

    /// Called when the stream's member applies nothing: all calls should prefer other members for this long.
    fn avoid_member_for(&self, _duration: Duration) {
        self.avoid_member();
    }

    /// The stream's endpoint, as in [`Transport::endpoints`] but without a password. If a transport does not implement
    /// this method, watches do not leave [a member that applies nothing](crate::watcher#a-member-that-applies-nothing).
    fn endpoint(&self) -> Option<Arc<str>> {
        None
    }
}

//! The error type of all calls: it says what happened, in etcd's words, and whether it is safe to retry. It must never
//! contain a value, a password or a token.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::{Code, EtcdError};
//!
//! let error = client.get("a").at_revision(1_000).await.unwrap_err();
//! assert!(error.is(EtcdError::FutureRev));
//! assert_eq!(error.code(), Code::OutOfRange);
//! assert_eq!(error.text(), "etcdserver: mvcc: required revision is a future revision");
//! assert!(!error.maybe_applied() && !error.is_safe_to_retry());
//! # Ok(()) }
//! ```

use std::fmt;
use std::sync::Arc;

use kvorum_api::status::Status;

pub use kvorum_api::{Code, EtcdError};

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// How the text of [`ErrorKind::HistoryChanged`] begins. Kvorum's gRPC proxy passes this text on when it cancels a
/// watch, so that its clients recognise the error.
const HISTORY_CHANGED: &str = "the cluster has another history, as after a restore from a snapshot";

/// Why a call failed.
///
/// The errors common to all calls are [`ErrorKind::Unavailable`], [`ErrorKind::DeadlineExceeded`],
/// [`ErrorKind::TooLarge`], and a member's refusals, such as [`EtcdError::NoLeader`], [`EtcdError::PermissionDenied`]
/// or a failed login.
///
/// ```
/// # fn handle(error: kvorum_client::Error) {
/// use kvorum_client::{ErrorKind, EtcdError};
///
/// match error.kind() {
///     ErrorKind::Etcd(EtcdError::Compacted) => println!("that revision is compacted"),
///     _ if error.maybe_applied() => println!("read the key before you write again: {error}"),
///     _ if error.is_safe_to_retry() => println!("try again: {error}"),
///     _ => println!("{error}"),
/// }
/// # }
/// ```
#[derive(Clone, thiserror::Error)]
#[error("{}{}", .0.text, .0.hint.map(|hint| format!("; {hint}")).unwrap_or_default())]
pub struct Error(Box<Inner>);

#[derive(Clone)]
struct Inner {
    kind: ErrorKind,
    code: Code,
    text: String,
    sent: Sent,
    endpoint: Option<Arc<str>>,
    hint: Option<&'static str>,
}

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An error of etcd itself, recognised by its text and not by its status code, as in all etcd clients
    /// (`api/v3rpc/rpctypes/error.go`).
    Etcd(EtcdError),
    /// No member could be reached, or the connection broke.
    Unavailable,
    /// The deadline of the call passed.
    DeadlineExceeded,
    /// The server does not support this call.
    Unimplemented,
    /// A request or an answer exceeds the configured size limit.
    TooLarge,
    /// An answer violates the protocol.
    Protocol,
    /// The configuration or an argument is invalid; nothing was sent.
    Configuration,
    /// The lease behind a session, lock or election is lost.
    LeaseLost,
    /// The cluster has another history than the one that a watch followed: see [`crate::WatchError::HistoryChanged`].
    HistoryChanged,
    /// Any other gRPC status of the server: see [`Error::code`] and [`Error::text`].
    Status,
    /// A double barrier already has all its participants.
    BarrierFull,
    /// A file could not be written: see [`crate::maintenance::SaveError`].
    File,
    /// A value does not have the expected type.
    Decode,
}

/// Whether a failed request may have been executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Sent {
    /// Not executed: the request was not sent, or the server reported that it did not process it.
    Never,
    /// Not executed: a member received the request and refused it.
    Refused,
    /// The request may have been executed.
    Maybe,
}

/// A call that ended with a status other than OK.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    /// The gRPC status code.
    pub code: Code,
    /// The message that came with the status.
    pub text: String,
    /// Whether the request may have been executed despite the failure.
    pub sent: Sent,
    /// The endpoint that answered or was called.
    pub endpoint: Option<Arc<str>>,
}

/// Converts an error for the gRPC proxy, which passes the cluster's status on unchanged, because clients match on its
/// text.
#[doc(hidden)]
impl From<Error> for Status {
    fn from(error: Error) -> Self {
        // A load balancer may cancel a call that was executed. Report that as a timeout: clientv3 would repeat a
        // cancelled call, since its own context is still alive.
        if error.code() == Code::Canceled && error.maybe_applied() {
            return EtcdError::TimeoutDueToConnectionLost.into();
        }
        Self::new(error.code(), error.text().to_owned())
    }
}

#[doc(hidden)]
impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        Self::new(failure.code, failure.text)
    }
}

impl Failure {
    /// A failure without an endpoint.
    pub fn new(code: Code, text: impl Into<String>, sent: Sent) -> Self {
        Self { code, text: text.into(), sent, endpoint: None }
    }

    /// Whether a member has executed nothing of the call, and asks the client to try another member.
    pub(crate) fn is_sent_on(&self) -> bool {
        self.code == Code::Unavailable && self.text == kvorum_api::SENT_ON_TEXT
    }
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, code: Code, text: impl Into<String>) -> Self {
        Self(Box::new(Inner { kind, code, text: text.into(), sent: Sent::Never, endpoint: None, hint: None }))
    }

    pub(crate) fn configuration(text: impl Into<String>) -> Self {
        Self::new(ErrorKind::Configuration, Code::InvalidArgument, text)
    }

    pub(crate) fn lease_lost(text: impl Into<String>) -> Self {
        Self::new(ErrorKind::LeaseLost, Code::NotFound, text)
    }

    pub(crate) fn history_changed(evidence: String) -> Self {
        Self::from_text(&format!("{HISTORY_CHANGED}: {evidence}"))
    }

    /// An answer that cannot be decoded. The server may have executed the request.
    pub(crate) fn protocol(text: impl Into<String>) -> Self {
        let mut error = Self::new(ErrorKind::Protocol, Code::Internal, text);
        error.0.sent = Sent::Maybe;
        error
    }

    pub(crate) fn deadline(text: impl Into<String>, sent: Sent) -> Self {
        let mut error = Self::new(ErrorKind::DeadlineExceeded, Code::DeadlineExceeded, text);
        error.0.sent = sent;
        error
    }

    /// The error of a request that got no answer by its deadline, and may have been executed. The text is Go's.
    pub(crate) fn unanswered() -> Self {
        Self::deadline("context deadline exceeded", Sent::Maybe)
    }

    /// An error from a text without a status, such as the reason for a cancelled watch. Some texts are a whole status
    /// in Go's format, "rpc error: code = PermissionDenied desc = etcdserver: permission denied" (`v3rpc/watch.go`).
    pub(crate) fn from_text(text: &str) -> Self {
        let description = text.strip_prefix("rpc error: code = ").and_then(|rest| rest.split_once(" desc = "));
        let text = description.map_or(text, |(_, description)| description);
        let mut error = Self::from(Failure::new(Code::Unknown, text, Sent::Refused));
        if let ErrorKind::Etcd(known) = error.0.kind {
            error.0.code = known.code();
        } else if text.starts_with(HISTORY_CHANGED) {
            error.0.kind = ErrorKind::HistoryChanged;
            error.0.code = Code::FailedPrecondition;
            error.0.hint = Some("read the keys again, and watch from the revision after that read");
        }
        error
    }

    /// The category of the error, to match on.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// The gRPC status code. For failures of the client itself, the code that gRPC would use.
    #[must_use]
    pub fn code(&self) -> Code {
        self.0.code
    }

    /// The error message: etcd's exact text if it came from the server.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// The likely cause or what to do, as far as the client can tell. `Display` appends it to the text.
    #[must_use]
    pub fn hint(&self) -> Option<&'static str> {
        self.0.hint
    }

    /// The endpoint that answered, or was called last.
    #[must_use]
    pub fn endpoint(&self) -> Option<&str> {
        self.0.endpoint.as_deref()
    }

    /// Whether this is the given etcd error.
    #[must_use]
    pub fn is(&self, error: EtcdError) -> bool {
        self.0.kind == ErrorKind::Etcd(error)
    }

    /// Whether the request may have been executed although it failed. Read the key before you retry such a write: a
    /// blind retry can lose updates of other clients.
    ///
    /// False if it was certainly not executed: it was not sent, or the server refused it.
    #[must_use]
    pub fn maybe_applied(&self) -> bool {
        self.0.sent == Sent::Maybe
    }

    /// Whether the request can be retried safely and may then succeed: it was certainly not executed, and the cause is
    /// transient.
    #[must_use]
    pub fn is_safe_to_retry(&self) -> bool {
        !self.maybe_applied() && self.is_transient()
    }

    /// Whether the cause is transient. Reads may be retried then; writes only if [`Self::is_safe_to_retry`].
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self.0.kind {
            ErrorKind::Unavailable | ErrorKind::DeadlineExceeded => true,
            ErrorKind::Etcd(error) => {
                self.0.code == Code::Unavailable
                    || error.code() == Code::Unavailable
                    || matches!(error, EtcdError::RequestTooManyRequests | EtcdError::NotSupportedForLearner)
            }
            _ => self.0.code == Code::Unavailable,
        }
    }

    /// Whether the server has received the request, and was too slow or too busy for it.
    pub(crate) fn is_overload(&self) -> bool {
        use EtcdError::{RequestTooManyRequests, Timeout, TimeoutWaitAppliedIndex};
        let timed_out = self.0.code == Code::DeadlineExceeded && self.0.sent != Sent::Never;
        timed_out || matches!(self.0.kind, ErrorKind::Etcd(RequestTooManyRequests | Timeout | TimeoutWaitAppliedIndex))
    }

    /// Whether the server rejected the token as stale: a new login may help.
    pub(crate) fn is_stale_login(&self) -> bool {
        self.is(EtcdError::InvalidAuthToken) || self.is(EtcdError::AuthOldRevision)
    }

    /// Whether a member has refused the caller: the token is stale or missing, or the user lacks the permission.
    pub(crate) fn is_refused_caller(&self) -> bool {
        self.is_stale_login() || self.is(EtcdError::UserEmpty) || self.is(EtcdError::PermissionDenied)
    }

    pub(crate) fn sent(&self) -> Sent {
        self.0.sent
    }

    pub(crate) fn with_sent(mut self, sent: Sent) -> Self {
        self.0.sent = sent;
        self
    }

    pub(crate) fn with_hint(mut self, hint: &'static str) -> Self {
        self.0.hint = Some(hint);
        self
    }

    pub(crate) fn prefixed(mut self, words: &str) -> Self {
        self.0.text = format!("{words}: {}", self.0.text);
        self
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let Failure { code, text, sent, endpoint } = failure;
        let kind = match EtcdError::ALL.iter().find(|error| error.text() == text) {
            Some(&error) => ErrorKind::Etcd(error),
            None => match code {
                Code::Unavailable => ErrorKind::Unavailable,
                Code::DeadlineExceeded => ErrorKind::DeadlineExceeded,
                Code::Unimplemented => ErrorKind::Unimplemented,
                // The client itself refused the call.
                Code::InvalidArgument | Code::FailedPrecondition if sent == Sent::Never => ErrorKind::Configuration,
                Code::ResourceExhausted if text.contains("message larger than max") => ErrorKind::TooLarge,
                _ => ErrorKind::Status,
            },
        };
        Self(Box::new(Inner { kind, code, text, sent, endpoint, hint: None }))
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Error")
            .field("kind", &self.0.kind)
            .field("code", &self.0.code)
            .field("text", &self.0.text)
            .field("maybe_applied", &self.maybe_applied())
            .field("endpoint", &self.0.endpoint)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(code: Code, text: &str, sent: Sent) -> Error {
        Failure::new(code, text, sent).into()
    }

    #[test]
    fn etcd_errors_are_recognised_by_text_and_say_if_a_retry_is_safe() {
        let error = failure(Code::Unavailable, "etcdserver: no leader", Sent::Refused);
        assert!(error.is(EtcdError::NoLeader) && error.is_safe_to_retry() && !error.maybe_applied());
        let error = failure(Code::Unavailable, "etcdserver: request timed out", Sent::Maybe);
        assert!(error.is(EtcdError::Timeout) && error.is_transient() && !error.is_safe_to_retry());
        // A proxy may have changed the code; the text is still etcd's.
        let error = failure(Code::Unknown, "etcdserver: mvcc: required revision has been compacted", Sent::Refused);
        assert!(error.is(EtcdError::Compacted) && !error.is_transient());
        assert_eq!(failure(Code::Unknown, "something new", Sent::Refused).kind(), ErrorKind::Status);
        let error = Error::from_text("rpc error: code = PermissionDenied desc = etcdserver: permission denied");
        assert!(error.is(EtcdError::PermissionDenied) && error.code() == Code::PermissionDenied);
    }
}

//! A background task that drives the gRPC streams shared by many *users*: all watches of a watcher, or all keep-alives
//! of a lease API. The task opens a stream when needed, reopens it after a failure, and handles the users' commands at
//! any time. An implementation of [`StreamProtocol`] decides which messages are sent. The task must never wait for a
//! user.
//!
//! Example: the task sends a lease's renewal on stream 1 to member A, and no answer comes. A may hang, or it may only
//! be slow, and the client cannot tell which. Closing stream 1 would discard an answer that may be about to arrive;
//! waiting could lose the lease. So the task *replaces* the stream: it opens stream 2, preferably to member B, sends
//! the renewal there too, and keeps reading stream 1. The first answer on either stream renews the lease. Stream 2 is
//! then the *current* stream, which gets all new requests, and stream 1 is closed once it is not needed.
//!
//! A stream whose token is stale is replaced in the same way, so its watches continue. Replacing an overdue stream
//! draws on the client's [retry budget](crate::budget), so an overloaded cluster gets few replacement streams.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use kvorum_api::HistoryName;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use crate::backoff::Backoff;
use crate::budget::Priority;
use crate::connection::{Connection, Stream};
use crate::error::{Code, Error, ErrorKind, EtcdError};
use crate::login::Token;
use crate::method::Method;
use crate::runtime;
use crate::transport::BoxFuture;

/// How many replaced streams a task keeps open for pending answers, and how many for their users (see [`NeededFor`]).
/// Beyond this limit, the oldest streams are closed, or drained if they serve users.
pub const REPLACED_STREAMS_MAX: usize = 64;

/// How long all calls prefer other members after a stream was closed because its member applies nothing.
const STALLED_MEMBER_AVOIDED: Duration = Duration::from_secs(30);

/// The protocol spoken on the streams of one task, either Watch or LeaseKeepAlive, with the state of its users (the
/// watches or keep-alives). The task calls these methods, and none of them may block.
pub trait StreamProtocol {
    /// Commands from users to the task.
    type Command;
    type Request: Message;
    type Answer: Message + Default;

    const METHOD: Method;

    /// The priority with which a replacement stream, or a login that a stream waits for, draws on the retry budget.
    const PRIORITY: Priority = Priority::Normal;

    /// Whether there are no users, so that the task may close all streams.
    fn is_idle(&self) -> bool;

    /// Whether the task should open a stream if it has no current one.
    fn wants_stream(&self) -> bool {
        !self.is_idle()
    }

    /// How long the current stream may be silent before it counts as overdue. None while no answer is awaited.
    fn overdue_after(&self) -> Option<Duration>;

    /// What this stream is still needed for after a newer stream has replaced it.
    fn needed_for(&self, stream: StreamId) -> NeededFor;

    /// Starts moving the users of a replaced stream to a newer stream, each as soon as it can move without loss. Called
    /// when too many replaced streams are open.
    fn drain(&mut self, _stream: StreamId) {}

    /// Stops putting new users on a stream. Called when the stream has the token of an account that `set_user` has
    /// replaced.
    fn retire(&mut self, _stream: StreamId) {}

    /// Handles a user's command.
    fn handle_command(&mut self, command: Self::Command);

    /// Called when a new stream is open. The implementation must queue all unanswered requests on the new stream.
    fn on_open(&mut self, stream: StreamId);

    /// Called after [`Self::on_open`] with the stream's endpoint, unless the transport does not report it or the
    /// connection is bound to a single endpoint.
    fn on_endpoint(&mut self, _stream: StreamId, _endpoint: Arc<str>) {}

    /// Whether the stream's member has stopped applying entries. The task then closes the stream and avoids that
    /// member.
    fn is_stalled(&self, _stream: StreamId) -> bool {
        false
    }

    /// Called when a stream is closed.
    fn on_close(&mut self, stream: StreamId);

    /// Whether a request is waiting to be sent.
    fn has_request(&self, stream: StreamId) -> bool;

    /// Takes the next request for this stream. Called only when the stream is ready to send.
    fn next_request(&mut self, stream: StreamId) -> Option<Self::Request>;

    /// Handles an answer. If this returns an error for a stale token, the task replaces the stream; after any other
    /// error, the task closes the stream.
    fn handle_answer(
        &mut self,
        answer: Self::Answer,
        origin: SourceStream,
        connection: &Connection,
    ) -> Result<(), Error>;

    /// Called when the server has ended a stream with "permission denied", before the task closes it. Returns true if
    /// the implementation fails only the user whose request was refused, at once or after finding that user on the next
    /// stream. On false, all users that wait for a stream fail.
    fn isolate_refusal(&mut self, _stream: StreamId, _error: &Error) -> bool {
        false
    }

    /// Handles an answer that is invalid or too large, given its first bytes. Returns true if the stream continues.
    fn handle_unreadable(&mut self, _start: &[u8], _stream: StreamId, _error: &Error) -> bool {
        false
    }

    /// Fails the users that wait for a new stream. Called after an error that reopening the stream cannot cure.
    fn fail_waiting(&mut self, error: &Error) {
        self.fail_all(error);
    }

    /// Fails all users.
    fn fail_all(&mut self, error: &Error);

    /// When to call [`Self::handle_timers`] next.
    fn next_timer(&self) -> Option<Instant> {
        None
    }

    /// Does the timed work that is due, such as renewing leases. Called after every event of the task.
    fn handle_timers(&mut self) {}
}

/// Identifies a stream of one task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(u64);

/// The stream on which an answer arrived.
#[derive(Clone, Copy, Debug, Default)]
pub struct SourceStream {
    pub stream: StreamId,
    /// The name of the cluster's history from the stream's response headers. None if the member sends no name, as etcd
    /// does.
    pub history: Option<HistoryName>,
}

/// What a replaced stream is still needed for, which is what closing it would lose.
pub enum NeededFor {
    Nothing,
    /// The stream may still deliver answers to requests that are also sent on a newer stream.
    Answers,
    /// The stream still serves users, such as the watches that were created on it.
    Users,
}

type Commands<P> = mpsc::UnboundedReceiver<<P as StreamProtocol>::Command>;

/// Spawns the task that drives the streams. The task runs until the last sender of `commands` is dropped.
pub fn start<P>(connection: Connection, protocol: P, commands: Commands<P>)
where
    P: StreamProtocol<Command: Send, Request: Send, Answer: Send> + Send + 'static,
{
    let backoff = connection.backoff();
    let task = StreamDriver {
        connection,
        protocol,
        commands,
        streams: Vec::new(),
        current: None,
        last_id: StreamId::default(),
        opening: None,
        replacement: None,
        overdue_streams: 0,
        pause: Duration::ZERO,
        is_server_overloaded: false,
        backoff,
        silent_since: None,
        earlier_silence: Duration::ZERO,
        last_polled: 0,
    };
    task.connection.clone().spawn(task.run());
}

struct StreamDriver<P: StreamProtocol> {
    connection: Connection,
    protocol: P,
    commands: Commands<P>,
    /// All open streams, oldest first.
    streams: Vec<OpenStream>,
    /// The stream that gets new requests, which is the last of `streams`. None after it was closed or replaced, until
    /// the next stream is open.
    current: Option<StreamId>,
    last_id: StreamId,
    opening: Option<BoxFuture<'static, Result<(Stream, Token), Error>>>,
    /// Completes when the current stream, which is overdue, should be replaced.
    replacement: Option<BoxFuture<'static, ()>>,
    /// How many streams have become overdue since the last timely answer.
    overdue_streams: usize,
    /// How long to wait before opening the next stream.
    pause: Duration,
    /// Whether the last stream failed because the server is overloaded. Opening the next stream then draws on the retry
    /// budget.
    is_server_overloaded: bool,
    backoff: Backoff,
    /// When the wait for the next answer on the current stream began, or the wait for a stream to open. None while no
    /// answer is awaited.
    silent_since: Option<Instant>,
    /// The total length of the waits since the last answer that ended because their users gave up. It is deducted from
    /// the time that the current stream may be silent, so that users with short timeouts also get a hanging stream
    /// replaced.
    earlier_silence: Duration,
    /// The index of the stream that was polled last. Polling continues after it, so that a busy stream does not starve
    /// the others.
    last_polled: usize,
}

struct OpenStream {
    origin: SourceStream,
    stream: Stream,
    token: Token,
    opened_at: Instant,
    was_answered: bool,
}

enum Event<P: StreamProtocol> {
    Command(Option<P::Command>),
    Opened(Result<(Stream, Token), Error>),
    /// An answer, an error or the end (`Ok(None)`) of the stream with this index in `streams`.
    Answer(usize, Result<Option<P::Answer>, Error>),
    /// The current stream is overdue, and the retry budget allows replacing it.
    Replace,
    Time,
}

impl<P: StreamProtocol> StreamDriver<P> {
    async fn run(mut self) {
        loop {
            self.close_unneeded();
            self.handle_silence();
            self.open_if_needed();

            let wake_at = self.protocol.next_timer().into_iter().chain(self.overdue_at()).min();
            let mut timer = pin!(wake_at.map(sleep_until));
            match std::future::poll_fn(|context| self.poll_event(timer.as_mut(), context)).await {
                Event::Command(None) => return,
                Event::Command(Some(command)) => self.handle_command(command),
                // `set_user` changed the account while the stream was being opened. Drop the stream; the next iteration
                // opens a stream with the new token.
                Event::Opened(Ok((_, token))) if self.connection.login().is_of_former_user(&token) => {}
                Event::Opened(Ok((stream, token))) => self.add(stream, token),
                Event::Opened(Err(error)) => self.retry_or_fail(&error),
                Event::Answer(index, answer) => self.handle_answer(index, answer),
                Event::Replace => self.replace_current(),
                Event::Time => {}
            }

            self.protocol.handle_timers();
        }
    }

    fn handle_command(&mut self, command: P::Command) {
        // The backoff is reset only once the current stream owes no answer. A single answer is not enough, because
        // every new stream may deliver one answer and then be refused.
        if self.current.is_some() && self.protocol.overdue_after().is_none() {
            self.backoff.reset();
        }

        // After `set_user`, a new watch must not get the permissions of the previous account.
        let current = self.current.and(self.streams.last());
        if let Some(open) = current.filter(|open| self.connection.login().is_of_former_user(&open.token)) {
            self.protocol.retire(open.origin.stream);
            self.current = None;
            self.replacement = None;
        }
        self.protocol.handle_command(command);
    }

    fn close_unneeded(&mut self) {
        if self.protocol.is_idle() {
            self.opening = None;
            self.pause = Duration::ZERO;
            while !self.streams.is_empty() {
                self.close(0);
            }
        }

        let mut with_answers = 0;
        let mut with_users = 0;
        for index in (0..self.streams.len()).rev() {
            let id = self.streams[index].origin.stream;
            match self.protocol.needed_for(id) {
                _ if self.protocol.is_stalled(id) => {
                    self.streams[index].stream.receive.avoid_member_for(STALLED_MEMBER_AVOIDED);
                    self.close(index);
                }
                _ if self.current == Some(id) => {}
                NeededFor::Answers if with_answers < REPLACED_STREAMS_MAX => with_answers += 1,
                NeededFor::Users if with_users < REPLACED_STREAMS_MAX => with_users += 1,
                NeededFor::Users => self.protocol.drain(id),
                NeededFor::Answers | NeededFor::Nothing => self.close(index),
            }
        }
    }

    fn close(&mut self, index: usize) {
        let id = self.streams.remove(index).origin.stream;
        if self.current.take_if(|current| *current == id).is_some() {
            self.replacement = None;
        }
        self.protocol.on_close(id);
    }

    fn open_if_needed(&mut self) {
        if self.current.is_none() && self.opening.is_none() && self.protocol.wants_stream() {
            let connection = self.connection.clone();
            let method = P::METHOD;
            let pause = std::mem::take(&mut self.pause);
            let needs_budget = std::mem::take(&mut self.is_server_overloaded);
            self.opening = Some(Box::pin(async move {
                if !pause.is_zero() {
                    sleep(pause).await;
                }
                if needs_budget {
                    connection.budget().draw(P::PRIORITY).await;
                }
                connection.open_stream(method, None).await
            }));
        }
    }

    fn add(&mut self, stream: Stream, token: Token) {
        let endpoint = stream.receive.endpoint().filter(|_| !self.connection.has_fixed_endpoint());
        self.last_id.0 += 1;
        let origin = SourceStream { stream: self.last_id, history: None };

        self.streams.push(OpenStream { origin, stream, token, opened_at: Instant::now(), was_answered: false });
        self.current = Some(self.last_id);
        self.silent_since = None;
        self.protocol.on_open(self.last_id);
        if let Some(endpoint) = endpoint {
            self.protocol.on_endpoint(self.last_id, endpoint);
        }
    }

    fn overdue_at(&self) -> Option<Instant> {
        let used = if self.current.is_some() { self.earlier_silence } else { Duration::ZERO };
        self.silent_since?.checked_add(self.protocol.overdue_after()?.saturating_sub(used))
    }

    /// Starts replacing the current stream once it has been silent for too long, and has its token checked. The member
    /// may hang, or wait for a leader that hangs. After a restore, etcd may instead let requests with an old token wait
    /// forever.
    fn handle_silence(&mut self) {
        let Some(overdue_after) = self.protocol.overdue_after() else {
            self.replacement = None;
            self.earlier_silence += self.silent_since.take().map_or(Duration::ZERO, |since| since.elapsed());
            return;
        };

        let now = Instant::now();
        self.silent_since.get_or_insert(now);
        if self.overdue_at().is_none_or(|overdue_at| now < overdue_at) {
            return;
        }
        self.silent_since = Some(now);
        self.earlier_silence = Duration::ZERO;

        let Some(open) = self.current.and(self.streams.last()) else {
            if P::PRIORITY == Priority::Lease {
                self.connection.login().hurry();
            }
            return;
        };

        if !self.connection.login().is_in_use(&open.token) {
            // The stream may hang because of its outdated token. This case occurs only once for each login, so the
            // replacement does not draw on the retry budget.
            return self.replace_current();
        }

        self.connection.check_token(&open.token);
        if self.replacement.is_none() {
            open.stream.receive.avoid_member();
            self.overdue_streams += 1;
            let is_due =
                self.connection.clone().wait_to_replace_stream(self.overdue_streams, overdue_after, P::PRIORITY);
            self.replacement = Some(Box::pin(is_due));
        }
    }

    fn replace_current(&mut self) {
        self.replacement = None;
        if let Some(open) = self.current.take().and(self.streams.last()) {
            tracing::debug!(path = P::METHOD.path, "the stream does not answer; opening another");
            open.stream.receive.avoid_member();
        }
    }

    fn handle_answer(&mut self, index: usize, answer: Result<Option<P::Answer>, Error>) {
        let open = &mut self.streams[index];
        if let Err(error) = &answer
            && let Some(start) = open.stream.skip_unreadable()
            && self.protocol.handle_unreadable(&start, open.origin.stream, error)
        {
            return;
        }

        let is_current = self.current == Some(open.origin.stream);
        let is_open = matches!(answer, Ok(Some(_)));
        if is_open && !std::mem::replace(&mut open.was_answered, true) {
            open.origin.history = open.stream.receive.history().and_then(HistoryName::parse);
        }
        if is_current {
            let was_overdue = self.replacement.take().is_some();
            if let Some(awaited_since) = self.silent_since.take().filter(|_| is_open && !was_overdue) {
                self.connection.budget().record_answer(awaited_since);
                self.overdue_streams = 0;
            }
            self.earlier_silence = Duration::ZERO;
        }

        let ended = || Error::new(ErrorKind::Unavailable, Code::Unavailable, "the server ended the stream");
        let answer = answer.and_then(|answer| answer.ok_or_else(ended));
        let Err(error) = answer.and_then(|answer| self.protocol.handle_answer(answer, open.origin, &self.connection))
        else {
            return;
        };

        // A stream keeps the token that it was opened with, so a stale token requires a new stream.
        let is_stale = self.connection.login_may_help(&error);
        if is_stale {
            self.connection.invalidate(&open.token);
        } else if !is_final(&self.connection, &error) {
            open.stream.receive.avoid_member();
        }
        if is_current {
            self.backoff.reset_if_lasted(open.opened_at.elapsed());
        }

        let is_isolated =
            error.is(EtcdError::PermissionDenied) && self.protocol.isolate_refusal(open.origin.stream, &error);
        if !(is_stale && is_open) {
            self.close(index);
        }
        if is_current {
            self.current = None;
            if !is_isolated {
                self.retry_or_fail(&error);
            }
        }
    }

    fn retry_or_fail(&mut self, error: &Error) {
        if is_final(&self.connection, error) {
            self.protocol.fail_waiting(error);
        } else {
            tracing::debug!(path = P::METHOD.path, %error, "the stream failed; reopening it");
            self.pause = self.backoff.pause();
            self.is_server_overloaded = error.is_overload();
        }
    }

    fn poll_event(&mut self, timer: Pin<&mut Option<Sleep>>, context: &mut Context<'_>) -> Poll<Event<P>> {
        for (index, open) in self.streams.iter_mut().enumerate() {
            if let Err(error) = send_requests(&mut self.protocol, open, context) {
                // Prefer what the server sent before it ended the stream: that explains more than the send error, for
                // example that the token is invalid.
                let Poll::Ready(answer) = open.stream.poll_receive(context) else {
                    return Poll::Ready(Event::Answer(index, Err(error)));
                };
                return Poll::Ready(Event::Answer(index, answer));
            }
        }

        if let Poll::Ready(command) = self.commands.poll_recv(context) {
            return Poll::Ready(Event::Command(command));
        }

        if let Some(Poll::Ready(opened)) = self.opening.as_mut().map(|opening| opening.as_mut().poll(context)) {
            self.opening = None;
            return Poll::Ready(Event::Opened(opened));
        }

        for _ in 0..self.streams.len() {
            self.last_polled = (self.last_polled + 1) % self.streams.len();
            if let Poll::Ready(answer) = self.streams[self.last_polled].stream.poll_receive(context) {
                return Poll::Ready(Event::Answer(self.last_polled, answer));
            }
        }

        if self.replacement.take_if(|allowed| allowed.as_mut().poll(context).is_ready()).is_some() {
            return Poll::Ready(Event::Replace);
        }
        timer.as_pin_mut().map_or(Poll::Pending, |timer| timer.poll(context).map(|()| Event::Time))
    }
}

/// Fails all users when the runtime is dropped, since they would otherwise wait forever.
impl<P: StreamProtocol> Drop for StreamDriver<P> {
    fn drop(&mut self) {
        while let Ok(command) = self.commands.try_recv() {
            self.protocol.handle_command(command);
        }
        self.protocol.fail_all(&runtime::ended());
    }
}

/// Sends as many requests as the stream accepts.
fn send_requests<P: StreamProtocol>(
    protocol: &mut P,
    open: &mut OpenStream,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    while protocol.has_request(open.origin.stream) && open.stream.send.poll_ready(context)?.is_ready() {
        if let Some(request) = protocol.next_request(open.origin.stream) {
            open.stream.send(&request)?;
        }
    }
    Ok(())
}

/// Whether reopening the stream cannot cure this error.
fn is_final(connection: &Connection, error: &Error) -> bool {
    let may_pass = error.is_transient()
        || connection.login_may_help(error)
        || matches!(error.code(), Code::Unavailable | Code::Internal | Code::Unknown | Code::Canceled);
    !may_pass
}

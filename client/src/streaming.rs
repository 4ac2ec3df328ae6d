//! A background task that owns one gRPC stream for many users (all watches of a watcher, all keep-alives of leases): it
//! opens the stream when needed, reopens it after a failure, and handles the users' commands at any time. The [`Owner`]
//! decides which messages are sent. The task must never wait for a user.

use std::task::{Context, Poll};

use kvorum_api::HistoryName;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::connection::{Connection, Stream};
use crate::error::{Code, Error, ErrorKind};
use crate::login::Token;
use crate::method::Method;
use crate::runtime;

/// The protocol spoken on a stream. No method may block.
pub trait Owner {
    /// Commands from users to the task.
    type Command;
    type Request: Message;
    type Answer: Message + Default;

    const METHOD: Method;

    /// Whether no stream is needed now.
    fn is_idle(&self) -> bool;

    /// Handles a user's command.
    fn handle_command(&mut self, command: Self::Command);

    /// Called when a new stream is open. Requests sent on the previous stream get no answer on this one.
    fn on_open(&mut self);

    /// Called before the first answer on a stream.
    fn on_history(&mut self, _name: Option<HistoryName>) {}

    /// Called when the stream is closed.
    fn on_close(&mut self);

    /// Whether a request is waiting to be sent.
    fn has_request(&self) -> bool;

    /// The next request. Called only when it can be sent.
    fn next_request(&mut self) -> Option<Self::Request>;

    /// Handles an answer. After an error the stream is closed, and reopened unless the error is final.
    fn handle_answer(&mut self, answer: Self::Answer, connection: &Connection) -> Result<(), Error>;

    /// Fails all users with this error, since no stream can be opened.
    fn fail_all(&mut self, error: &Error);

    /// When to call [`Self::handle_timers`] next.
    fn next_timer(&self) -> Option<Instant> {
        None
    }

    /// Does the work that is due by now.
    fn handle_timers(&mut self) {}
}

/// How a stream ended.
enum End {
    /// The stream is not needed at the moment.
    Idle,
    /// The last user was dropped.
    Unused,
    /// `was_answered`: the server answered at least once.
    Failed { error: Error, was_answered: bool },
}

type Commands<O> = mpsc::UnboundedReceiver<<O as Owner>::Command>;

/// An owner and its command queue. Fails all users when the runtime is dropped, since they would otherwise wait
/// forever.
struct OwnerGuard<O: Owner> {
    owner: O,
    commands: Commands<O>,
}

impl<O: Owner> Drop for OwnerGuard<O> {
    fn drop(&mut self) {
        while let Ok(command) = self.commands.try_recv() {
            self.owner.handle_command(command);
        }
        self.owner.fail_all(&runtime::ended());
    }
}

/// Starts the task, which runs until the last user is dropped.
pub fn start<O>(connection: Connection, owner: O, commands: Commands<O>)
where
    O: Owner<Command: Send, Request: Send, Answer: Send> + Send + 'static,
{
    tokio::spawn(run(connection, OwnerGuard { owner, commands }));
}

async fn run<O: Owner>(connection: Connection, mut guard: OwnerGuard<O>) {
    let OwnerGuard { owner, commands } = &mut guard;
    let mut backoff = connection.backoff();
    loop {
        while owner.is_idle() {
            let Some(command) = commands.recv().await else { return };
            owner.handle_command(command);
        }
        let opening = connection.open_stream(O::METHOD, None);
        let end = match while_waiting(owner, commands, opening).await {
            Ok(Ok((stream, token))) => {
                owner.on_open();
                let end = serve(&connection, owner, stream, &token, commands).await;
                owner.on_close();
                end
            }
            Ok(Err(error)) => End::Failed { error, was_answered: false },
            Err(end) => end,
        };
        match end {
            End::Unused => return,
            End::Idle => {}
            End::Failed { error, .. } if is_final(&connection, &error) => owner.fail_all(&error),
            End::Failed { error, was_answered } => {
                tracing::debug!(path = O::METHOD.path, %error, "the stream failed; reopening it");
                if was_answered {
                    backoff.reset();
                }
                let pause = tokio::time::sleep(backoff.pause());
                if let Err(End::Unused) = while_waiting(owner, commands, pause).await {
                    return;
                }
            }
        }
    }
}

/// Waits for a future while handling commands and timers.
async fn while_waiting<O: Owner, T>(
    owner: &mut O,
    commands: &mut Commands<O>,
    future: impl Future<Output = T>,
) -> Result<T, End> {
    let mut future = std::pin::pin!(future);
    loop {
        let next_timer = owner.next_timer();
        tokio::select! {
            biased;
            command = commands.recv() => match command {
                Some(command) => owner.handle_command(command),
                None => return Err(End::Unused),
            },
            done = &mut future => return Ok(done),
            () = until(next_timer) => owner.handle_timers(),
        }
        if owner.is_idle() {
            return Err(End::Idle);
        }
    }
}

enum Event<O: Owner> {
    Command(Option<O::Command>),
    Answer(Result<Option<O::Answer>, Error>),
    Time,
}

async fn serve<O: Owner>(
    connection: &Connection,
    owner: &mut O,
    mut stream: Stream,
    token: &Token,
    commands: &mut Commands<O>,
) -> End {
    let mut was_answered = false;
    loop {
        let mut timer = std::pin::pin!(until(owner.next_timer()));
        let event = std::future::poll_fn(|context| match poll_next(owner, &mut stream, commands, context) {
            Poll::Ready(event) => Poll::Ready(event),
            Poll::Pending => timer.as_mut().poll(context).map(|()| Event::Time),
        });
        let outcome = match event.await {
            Event::Command(None) => return End::Unused,
            Event::Command(Some(command)) => {
                owner.handle_command(command);
                Ok(())
            }
            Event::Time => Ok(()),
            Event::Answer(Ok(Some(answer))) => {
                if !std::mem::replace(&mut was_answered, true) {
                    owner.on_history(stream.receive.history().and_then(HistoryName::parse));
                }
                owner.handle_answer(answer, connection)
            }
            Event::Answer(Ok(None)) => {
                Err(Error::new(ErrorKind::Unavailable, Code::Unavailable, "the server ended the stream"))
            }
            Event::Answer(Err(error)) => Err(error),
        };
        if let Err(error) = outcome {
            // The token belongs to the stream, so a new login needs a new stream.
            if connection.login_may_help(&error) {
                connection.invalidate(token);
            }
            return End::Failed { error, was_answered };
        }
        owner.handle_timers();
        if owner.is_idle() {
            return End::Idle;
        }
    }
}

fn poll_next<O: Owner>(
    owner: &mut O,
    stream: &mut Stream,
    commands: &mut Commands<O>,
    context: &mut Context<'_>,
) -> Poll<Event<O>> {
    while owner.has_request() {
        let sent = match stream.send.poll_ready(context) {
            Poll::Pending => break,
            Poll::Ready(Err(failure)) => Err(failure.into()),
            Poll::Ready(Ok(())) => owner.next_request().map_or(Ok(()), |request| stream.send(&request)),
        };
        if let Err(error) = sent {
            // What the server sent before it ended the stream says more, for example that the token is invalid.
            let Poll::Ready(answer) = stream.poll_receive(context) else {
                return Poll::Ready(Event::Answer(Err(error)));
            };
            return Poll::Ready(Event::Answer(answer));
        }
    }
    if let Poll::Ready(command) = commands.poll_recv(context) {
        return Poll::Ready(Event::Command(command));
    }
    stream.poll_receive(context).map(Event::Answer)
}

/// Whether a retry cannot help.
fn is_final(connection: &Connection, error: &Error) -> bool {
    let may_pass = error.is_transient()
        || connection.login_may_help(error)
        || matches!(error.code(), Code::Unavailable | Code::Internal | Code::Unknown | Code::Canceled);
    !may_pass
}

async fn until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

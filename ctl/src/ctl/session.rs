//! Runs a command with a client, a printer and an async runtime, and converts errors of the client to etcdctl's texts.

use std::time::Duration;

use kvorum_client::{Client, Code, Config, Error, ErrorKind, EtcdError};

use super::global::{self, Settings};
use super::hints;
use super::output::Printer;
use crate::command::{EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, EXIT_ERROR, Failure, Parsed};
pub use crate::runtime::{block_on, interrupted, terminated};

/// What [`run`] passes to a command.
pub struct Session {
    /// Its calls time out after `--command-timeout`.
    pub client: Client,
    pub printer: Printer,
    pub settings: Settings,
}

/// Runs a command with a client. If a password was given, the client logs in first; otherwise it connects on the first
/// call.
///
/// # Errors
/// When flags or environment are invalid, the login fails, or the command fails.
pub fn run(parsed: &Parsed, work: impl AsyncFnOnce(Session) -> Result<(), Failure>) -> Result<(), Failure> {
    let settings = Settings::read(parsed)?;
    run_with(settings.config()?, settings, work)
}

/// Like [`run`], for a command that a member answers even while it turns clients away, if it is the only endpoint.
///
/// # Errors
/// As for [`run`].
pub fn inspect(parsed: &Parsed, work: impl AsyncFnOnce(Session) -> Result<(), Failure>) -> Result<(), Failure> {
    let settings = Settings::read(parsed)?;
    run_with(settings.config_at(&settings.endpoints)?, settings, work)
}

fn run_with(
    config: Config,
    settings: Settings,
    work: impl AsyncFnOnce(Session) -> Result<(), Failure>,
) -> Result<(), Failure> {
    block_on(async {
        let client = Client::lazy(config).map_err(|error| failure(EXIT_BAD_ARGUMENTS, &error))?;
        if settings.logs_in() {
            log_in(&client, settings.dial_timeout).await?;
        }
        work(Session { client, printer: settings.printer, settings }).await
    })
}

/// Says as whom the client certificate logs in, if the cluster has refused a command that has no other login.
pub fn explain_login(parsed: &Parsed, failure: Failure) -> Failure {
    let hint = |cause| hints::hint_for_certificate(cause, &failure.detail, &global::login_certificate(parsed)?);
    match failure.cause.and_then(hint) {
        Some(hint) => failure.with_detail(hint),
        None => failure,
    }
}

/// Logs in before the command starts, as clientv3 does when it creates a client, so that a wrong password is reported
/// first.
pub async fn log_in(client: &Client, dial_timeout: Duration) -> Result<(), Failure> {
    let connection = client.connection().with_timeout(dial_timeout);
    connection.log_in().await.map_err(|error| match (error.kind(), error.code()) {
        (ErrorKind::Status, Code::Unknown) => failure(EXIT_BAD_CONNECTION, &error).with_detail(hints::NO_PASSWORD),
        _ => failure(EXIT_BAD_CONNECTION, &error),
    })
}

/// Whether a member works, but does not accept the caller.
pub fn is_refusal(error: &Error) -> bool {
    use EtcdError::{AuthFailed, InvalidAuthToken, PermissionDenied, UserEmpty, UserNotFound};
    [AuthFailed, InvalidAuthToken, PermissionDenied, UserEmpty, UserNotFound].into_iter().any(|known| error.is(known))
}

const DEADLINE: &str = "context deadline exceeded";

/// The text that etcdctl prints for an error of the client, on one line.
pub fn error_text(error: &Error) -> String {
    // The client marks errors of its own login; etcdctl does not.
    let text = error.text();
    let text = text.strip_prefix("login: ").unwrap_or(text);
    match error.kind() {
        ErrorKind::Etcd(known) => known.text().to_owned(),
        ErrorKind::DeadlineExceeded => DEADLINE.to_owned(),
        ErrorKind::Status | ErrorKind::TooLarge | ErrorKind::Unimplemented | ErrorKind::Unavailable => {
            status_text(error)
        }
        _ => text.to_owned(),
    }
}

/// The text that Go's gRPC prints for a status that is not one of etcd's errors.
pub fn status_text(error: &Error) -> String {
    let text = error.text();
    format!("rpc error: code = {:?} desc = {}", error.code(), text.strip_prefix("login: ").unwrap_or(text))
}

/// A failure with the text of an error and its explanation.
pub fn failure(exit_code: u8, error: &Error) -> Failure {
    failure_saying(exit_code, error, error_text(error))
}

/// Like [`failure`], but with another message.
pub fn failure_saying(exit_code: u8, error: &Error, message: String) -> Failure {
    let cause = if let ErrorKind::Etcd(known) = error.kind() { Some(known) } else { None };
    Failure { cause, ..Failure::new(exit_code, message).with_detail(explanation(error)) }
}

/// Details that etcdctl does not print: what a request waited for, or what to do about the error. May be empty.
pub fn explanation(error: &Error) -> &str {
    match error.kind() {
        ErrorKind::DeadlineExceeded if error.text() == DEADLINE => hints::NO_ANSWER,
        ErrorKind::DeadlineExceeded => error.text(),
        ErrorKind::Etcd(known) => hints::hint(known).or(error.hint()).unwrap_or_default(),
        _ => error.hint().unwrap_or_default(),
    }
}

/// Joins the explanations of several errors, one per line, without duplicates.
pub fn explanations<'a>(explanations: impl IntoIterator<Item = &'a str>) -> String {
    let mut lines: Vec<&str> = Vec::new();
    for line in explanations {
        if !line.is_empty() && !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines.join("\n")
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        failure(EXIT_ERROR, &error)
    }
}

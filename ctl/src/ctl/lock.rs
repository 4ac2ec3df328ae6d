//! `lock`: holds a distributed lock until interrupted, or while a command runs.

mod queue;

use std::ffi::OsStr;

use kvorum_client::Client;
use kvorum_client::recipes::mutex::{Mutex, MutexGuard};
use kvorum_client::recipes::session::Session as LeaseSession;

use super::child::{self, Stop};
use super::session;
use super::session::{Session, interrupted, terminated};
use crate::command::{Action, Command, EXIT_ERROR, Failure, Flag, Parsed, Word};

const TTL: Flag = Flag::number("ttl", "release the lock this many seconds after this command was killed").or("10");
const LIST: Flag = Flag::switch("list", "only show who holds the lock and who waits for it, in order");

const KEY_DELETED: &str = "its key was deleted, or its lease has ended";

pub const COMMAND: Command = Command {
    name: "lock",
    operands: "<lockname> [exec-command arg1 arg2 ...]",
    about: "Hold a lock that only one program has at a time",
    long: "Wait for a lock, print its key, and hold it until interrupted. With a command, hold it while the command \
        runs, and\nexit with its exit code; SIGTERM is passed on to it. The command finds the lock's key in \
        ETCD_LOCK_KEY and the\nrevision in ETCD_LOCK_REV. If the lock is lost, the command gets SIGTERM, and the exit \
        code is 1.\nOn Linux, so do the processes that it has started; elsewhere it must pass the signal on, with exec \
        or trap.\n\nA lock also waits for the locks below its name, such as nightly/db, so --list shows these too.",
    examples: &[
        ("Hold a lock until interrupted", "kvorumctl lock nightly"),
        ("Run a command that must not run twice at a time", "kvorumctl lock nightly ./backup.sh"),
        ("Show who holds a lock, and who waits", "kvorumctl lock --list nightly"),
    ],
    flags: &[TTL, LIST],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let [name, command @ ..] = &parsed.operands[..] else {
        return Err(Failure::usage("lock takes a lock name argument and an optional command to execute"));
    };
    if parsed.is_set(&LIST) {
        if !command.is_empty() {
            return Err(Failure::usage("lock --list runs no command")
                .with_detail("write -- before a command that has flags of its own"));
        }
        return session::run(parsed, async |session| queue::list(&session, name).await);
    }

    session::run(parsed, async |session| {
        let signal = interrupted()?;
        let terminated = terminated()?;
        let lease = LeaseSession::new(&session.client, parsed.number(&TTL)).await?;
        let mutex = Mutex::new(&lease, name);
        let mut signal = std::pin::pin!(signal);
        let guard = tokio::select! {
            guard = mutex.lock() => guard?,
            () = &mut signal => {
                lease.close().await?;
                return Err(Failure::new(EXIT_ERROR, "context canceled"));
            }
        };
        let outcome = match command {
            [] => hold(&session, &lease, guard, signal).await,
            // On Ctrl-C, the terminal also interrupts the command, but a container's runtime sends SIGTERM to this
            // process alone. The exit of the command releases the lock.
            command => run_locked(&session.client, guard, command, terminated).await,
        };
        // An error does not matter here, because the lease also expires by itself.
        drop(lease.close().await);
        outcome
    })
}

async fn hold(
    session: &Session,
    lease: &LeaseSession,
    guard: MutexGuard<'_>,
    signal: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let lock_key = session.client.get(guard.key()).await?;
    if lock_key.kvs.is_empty() {
        return Err(Failure::new(EXIT_ERROR, "lock lost on init"));
    }
    session.printer.print(&lock_key)?;
    tokio::select! {
        () = signal => Ok(guard.unlock().await?),
        _ = lease.lost() => Err(Failure::new(EXIT_ERROR, "session expired")),
    }
}

async fn run_locked(
    client: &Client,
    guard: MutexGuard<'_>,
    command: &[Word],
    terminated: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let revision = guard.header().revision.to_string();
    let environment = [("ETCD_LOCK_KEY", OsStr::new(guard.key())), ("ETCD_LOCK_REV", OsStr::new(&revision))];
    let mut loss = None;
    let must_end = async {
        tokio::select! {
            () = terminated => {}
            end = guard.lost() => loss = Some(end.to_string()),
        }
        if loss.is_some() { Stop::Everything } else { Stop::Command }
    };
    let exited = child::run_until(command, environment, must_end).await;
    if let Some(cause) = loss {
        return Err(lock_lost(&cause));
    }
    // The command may have ended before the loss was noticed.
    let released = match client.txn().when(guard.is_owner()).await {
        Ok(owned) if !owned.succeeded => return Err(lock_lost(KEY_DELETED)),
        Ok(_) => guard.unlock().await,
        Err(error) => Err(error),
    };
    exited.map_err(|error| Failure::new(error.exit_code(), error.to_string()))?;
    Ok(released?)
}

fn lock_lost(cause: &str) -> Failure {
    Failure::new(EXIT_ERROR, "lock lost while the command was running").with_detail(format!(
        "{cause}; another holder may have run at the same time. A longer --ttl outlasts longer outages"
    ))
}

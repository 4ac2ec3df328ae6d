//! `put`: writes a key.

use std::io::Read;

use kvorum_client::response::PutResponse;
use kvorum_client::{Client, Put};

use super::session;
use crate::command::{Action, Command, Failure, Flag, Parsed};
use kvorum_base::golang;

const LEASE: Flag =
    Flag::text("lease", "delete the key when this lease ends; its id in hexadecimal, 0 means none").or("0");
pub const TTL: Flag = Flag::number("ttl", "delete the key after this many seconds, with a new lease");
const PREV_KV: Flag = Flag::switch("prev-kv", "also print the previous key and value");
const IGNORE_VALUE: Flag = Flag::switch("ignore-value", "keep the current value, for example to change only the lease");
const IGNORE_LEASE: Flag = Flag::switch("ignore-lease", "keep the current lease");

pub const COMMAND: Command = Command {
    name: "put",
    operands: "[options] <key> <value> (<value> can also be given from stdin)",
    about: "Write a key",
    long: "Write a key. Without <value> and --ignore-value, the value is all of standard input.",
    examples: &[
        ("Write a key", "kvorumctl put /app/color blue"),
        ("Write a file's content", "kvorumctl put /app/config < config.json"),
        ("Write a value that begins with a dash", "kvorumctl put /app/offset -- -5"),
        ("Delete the key after a minute", "kvorumctl put /hosts/a up --ttl 60"),
        ("Delete the key when a lease ends", "kvorumctl put /hosts/a up --lease=694d77aa9e38260f"),
    ],
    flags: &[LEASE, TTL, PREV_KV, IGNORE_VALUE, IGNORE_LEASE],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let ttl = parsed.is_given(&TTL).then(|| parsed.number(&TTL));
    if ttl.is_some_and(|seconds| seconds <= 0) {
        return Err(Failure::usage("--ttl must be at least 1 second"));
    }
    if ttl.is_some() && (parsed.is_given(&LEASE) || parsed.is_set(&IGNORE_LEASE)) {
        return Err(Failure::usage("--ttl grants a new lease, so it cannot be used with --lease or --ignore-lease"));
    }

    let put = request(parsed, true)?;
    session::run(parsed, async |session| match write(&session.client, put, ttl).await? {
        Some(answer) => session.printer.print(&answer),
        None => Ok(()),
    })
}

async fn write(client: &Client, put: Put, ttl: Option<i64>) -> kvorum_client::Result<Option<PutResponse>> {
    let Some(seconds) = ttl else { return Ok(client.kv().perform(put).await?.into_put()) };
    let lease = client.lease().grant(seconds).await?.id;
    let answer = client.kv().perform(put.with_lease(lease)).await;

    // After a put that may have been applied, revoking the lease would delete the key too early.
    if answer.as_ref().is_err_and(|error| !error.maybe_applied()) {
        // The put's error matters more, and the lease also expires by itself.
        drop(client.lease().revoke(lease).await);
    }
    Ok(answer?.into_put())
}

/// Builds the request from flags and operands. With `reads_value`, a missing value is read from standard input.
///
/// # Errors
/// When flags or operands are invalid.
pub fn request(parsed: &Parsed, reads_value: bool) -> Result<Put, Failure> {
    const ARGUMENTS: &str = "put command needs 1 argument and input from stdin or 2 arguments";
    let key = parsed.operands.first().ok_or_else(|| Failure::usage(ARGUMENTS))?;
    let ignores_value = parsed.is_set(&IGNORE_VALUE);
    if ignores_value && parsed.operands.len() > 1 {
        return Err(Failure::usage("put command needs only 1 argument when 'ignore-value' is set"));
    }
    let value = match parsed.operands.get(1) {
        _ if ignores_value => Vec::new(),
        Some(value) => value.bytes().to_vec(),
        None if !reads_value => return Err(Failure::usage(ARGUMENTS)),
        None => {
            let mut value = Vec::new();
            match std::io::stdin().read_to_end(&mut value) {
                Ok(1..) => value,
                _ => return Err(Failure::usage(ARGUMENTS)),
            }
        }
    };
    let lease = golang::parse_int(parsed.value(&LEASE), 16)
        .map_err(|error| Failure::usage(format!("bad lease ID ({error}), expecting ID in Hex")))?;
    let mut put = Put::new(key.bytes(), value).with_lease(lease);
    if parsed.is_set(&PREV_KV) {
        put = put.with_previous();
    }
    if ignores_value {
        put = put.keep_value();
    }
    if parsed.is_set(&IGNORE_LEASE) {
        put = put.keep_lease();
    }
    Ok(put)
}

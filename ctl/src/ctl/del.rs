//! `del`: deletes a key or a range of keys.

use std::time::Duration;

use kvorum_client::Delete;

use super::session;
use crate::command::{Action, Command, Failure, Flag, Parsed};
use kvorum_base::golang;

const PREFIX: Flag = Flag::switch("prefix", "delete all keys that begin with <key>");
const PREV_KV: Flag = Flag::switch("prev-kv", "also print the deleted keys and values");
const FROM_KEY: Flag = Flag::switch("from-key", "delete <key> and all keys that sort after it");
const RANGE: Flag = Flag::switch("range", "delete the keys up to <range_end> without a 2-second delay");

/// Delay before a range is deleted, so that the user can interrupt the command. etcdctl has the same delay.
const DELETE_DELAY: Duration = Duration::from_secs(2);

pub const COMMAND: Command = Command {
    name: "del",
    operands: "[options] <key> [range_end]",
    about: "Delete a key or a range of keys",
    long: "Delete a key, or the keys from <key> up to but not including <range_end>. Prints how many were deleted.",
    examples: &[
        ("Delete one key", "kvorumctl del /app/color"),
        ("Delete all keys that begin with /app/", "kvorumctl del /app/ --prefix"),
        ("Delete keys from /app/a up to /app/c", "kvorumctl del /app/a /app/c --range"),
    ],
    flags: &[PREFIX, PREV_KV, FROM_KEY, RANGE],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let delete = request(parsed)?;
    session::run(parsed, async |session| {
        let answer = session.client.kv().perform(delete).await?;
        session.printer.print(&answer.into_delete().unwrap_or_default())
    })
}

/// Builds the request from flags and operands. For a range without `--range`, prints a warning and waits first.
///
/// # Errors
/// When flags or operands are invalid.
pub fn request(parsed: &Parsed) -> Result<Delete, Failure> {
    let (key, end) = match &parsed.operands[..] {
        [key] => (key, None),
        [key, end] => (key, Some(end)),
        _ => {
            let text = "del command needs one argument as key and an optional argument as range_end";
            return Err(Failure::usage(text));
        }
    };
    let prefix = parsed.is_set(&PREFIX);
    let from_key = parsed.is_set(&FROM_KEY);
    if prefix && from_key {
        return Err(Failure::usage("`--prefix` and `--from-key` cannot be set at the same time, choose one"));
    }
    let mut delete = Delete::new(key.bytes());
    match end {
        Some(_) if prefix || from_key => {
            let text = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
            return Err(Failure::usage(text));
        }
        Some(end) => {
            if !parsed.is_set(&RANGE) {
                let first = golang::quote(key.bytes());
                let end = golang::quote(end.bytes());
                eprintln!(
                    "Warning: all keys from {first} to {end} will be deleted in 2 seconds unless this is interrupted. \
                     With `--range` there is no delay."
                );
                std::thread::sleep(DELETE_DELAY);
            }
            delete = delete.to(end.bytes());
        }
        None if prefix => delete = delete.prefix(),
        None if from_key => delete = delete.from_key(),
        None => {}
    }
    Ok(if parsed.is_set(&PREV_KV) { delete.with_previous() } else { delete })
}

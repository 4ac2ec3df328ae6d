//! `get`: reads a key or a range of keys.

use kvorum_client::response::GetResponse;
use kvorum_client::{Client, Get, SortBy};

use super::output::{Format, Printer};
use super::session;
use super::session::Session;
use crate::command::{Action, Command, EXIT_BAD_FEATURE, Failure, Flag, Parsed};
use kvorum_base::golang;

const CONSISTENCY: Flag =
    Flag::text("consistency", "l: latest data, confirmed by a majority; s: what the member has, maybe older").or("l");
const ORDER: Flag = Flag::text("order", "ASCEND or DESCEND; without it, ASCEND");
const SORT_BY: Flag = Flag::text("sort-by", "CREATE, KEY, MODIFY, VALUE or VERSION; without it, KEY");
const LIMIT: Flag = Flag::number("limit", "return at most this many keys (0 means all)");
const PREFIX: Flag = Flag::switch("prefix", "return all keys that begin with <key>");
const FROM_KEY: Flag = Flag::switch("from-key", "return <key> and all keys that sort after it");
const REV: Flag = Flag::number("rev", "read the keys as they were at this revision (0 means the latest)");
const KEYS_ONLY: Flag = Flag::switch("keys-only", "print keys without values");
const COUNT_ONLY: Flag = Flag::switch("count-only", "print only the number of keys; needs -w fields");
const PRINT_VALUE_ONLY: Flag = Flag::switch("print-value-only", "print values without keys; needs -w simple");
const MIN_CREATE_REV: Flag = Flag::number("min-create-rev", "skip keys created before this revision");
const MAX_CREATE_REV: Flag = Flag::number("max-create-rev", "skip keys created after this revision");
const MIN_MOD_REV: Flag = Flag::number("min-mod-rev", "skip keys last changed before this revision");
const MAX_MOD_REV: Flag = Flag::number("max-mod-rev", "skip keys last changed after this revision");
const STREAM: Flag = Flag::switch("stream", "receive a large answer in pieces");

pub const COMMAND: Command = Command {
    name: "get",
    operands: "[options] <key> [range_end]",
    about: "Read a key or a range of keys",
    long: "Read a key, or the keys from <key> up to but not including <range_end>.",
    examples: &[
        ("Read one key", "kvorumctl get /app/color"),
        ("Print only its value", "kvorumctl get /app/color --print-value-only"),
        ("Read all keys that begin with /app/", "kvorumctl get /app/ --prefix"),
        ("List keys from /app/a up to /app/c", "kvorumctl get /app/a /app/c --keys-only"),
        ("List all keys", "kvorumctl get '' --prefix --keys-only"),
        ("Count keys", "kvorumctl get /app/ --prefix --count-only -w fields"),
        ("Read an older state", "kvorumctl get /app/color --rev 2"),
    ],
    flags: &[
        CONSISTENCY,
        ORDER,
        SORT_BY,
        LIMIT,
        PREFIX,
        FROM_KEY,
        REV,
        KEYS_ONLY,
        COUNT_ONLY,
        PRINT_VALUE_ONLY,
        MIN_CREATE_REV,
        MAX_CREATE_REV,
        MIN_MOD_REV,
        MAX_MOD_REV,
        STREAM,
    ],
    action: Action::Perform(run),
};

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let get = request(parsed)?;
    session::run(parsed, async |session| {
        let Session { client, mut printer, .. } = session;
        let answer = match parsed.is_set(&STREAM) {
            true => read_stream(&client, get).await?,
            false => client.kv().perform(get).await?.into_get().unwrap_or_default(),
        };
        check_format(parsed, &mut printer)?;
        printer.print(&answer)
    })
}

/// Checks flags that work with one output format only. Like etcdctl, does this after the request.
fn check_format(parsed: &Parsed, printer: &mut Printer) -> Result<(), Failure> {
    if parsed.is_set(&COUNT_ONLY) && printer.format != Format::Fields {
        return Err(Failure::usage("--count-only is only for `--write-out=fields`"));
    }
    if parsed.is_set(&PRINT_VALUE_ONLY) {
        if printer.format != Format::Simple {
            return Err(Failure::usage("print-value-only is only for `--write-out=simple`"));
        }
        printer.style.value_only = true;
    }
    Ok(())
}

/// Reads the range as a stream and joins its chunks.
async fn read_stream(client: &Client, get: Get) -> Result<GetResponse, Failure> {
    let mut joined = GetResponse::default();
    let mut chunks = client.kv().read(get).stream();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk?;
        joined.kvs.extend(chunk.kvs);
        joined.more = chunk.more;
        // In a stream, only the last chunk has the count. If the server cannot stream, the chunks are pages, and the
        // first has it.
        joined.count = joined.count.max(chunk.count);
        joined.header = joined.header.or(chunk.header);
    }
    Ok(joined)
}

/// Parses `--consistency`.
///
/// # Errors
/// When the value is neither `s` nor `l`.
pub fn is_serializable(value: &str) -> Result<bool, Failure> {
    match value {
        "s" => Ok(true),
        "l" => Ok(false),
        _ => {
            let text = format!("unknown consistency flag {}", golang::quote(value.as_bytes()));
            Err(Failure::new(EXIT_BAD_FEATURE, text))
        }
    }
}

/// Builds the request from flags and operands.
///
/// # Errors
/// When flags or operands are invalid.
pub fn request(parsed: &Parsed) -> Result<Get, Failure> {
    let Some(key) = parsed.operands.first() else {
        let text = "get command needs one argument as key and an optional argument as range_end";
        return Err(Failure::usage(text));
    };
    let prefix = parsed.is_set(&PREFIX);
    let from_key = parsed.is_set(&FROM_KEY);
    if prefix && from_key {
        return Err(Failure::usage("`--prefix` and `--from-key` cannot be set at the same time, choose one"));
    }
    if parsed.is_set(&KEYS_ONLY) && parsed.is_set(&COUNT_ONLY) {
        return Err(Failure::usage("`--keys-only` and `--count-only` cannot be set at the same time, choose one"));
    }
    let mut get = Get::new(key.bytes());
    if is_serializable(parsed.value(&CONSISTENCY))? {
        get = get.serializable();
    }
    match parsed.operands.get(1) {
        Some(_) if prefix || from_key => {
            let text = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
            return Err(Failure::usage(text));
        }
        Some(end) => get = get.to(end.bytes()),
        None if prefix => get = get.prefix(),
        None if from_key => get = get.from_key(),
        None => {}
    }
    get = with_sort_order(parsed, get.limit(parsed.number(&LIMIT)))?;
    if parsed.number(&REV) > 0 {
        get = get.at_revision(parsed.number(&REV));
    }
    if parsed.is_set(&KEYS_ONLY) {
        get = get.keys_only();
    }
    if parsed.is_set(&COUNT_ONLY) {
        get = get.count_only();
    }
    with_revision_bounds(parsed, get)
}

fn with_sort_order(parsed: &Parsed, get: Get) -> Result<Get, Failure> {
    let bad = |what: &str, value: &str| Failure::new(EXIT_BAD_FEATURE, format!("bad sort {what} {value}"));
    let order = parsed.value(&ORDER);
    let is_descending = match order.to_uppercase().as_str() {
        "" | "ASCEND" => false,
        "DESCEND" => true,
        _ => return Err(bad("order", order)),
    };
    let target = parsed.value(&SORT_BY);
    let by = match target.to_uppercase().as_str() {
        "CREATE" => SortBy::CreateRevision,
        "" | "KEY" => SortBy::Key,
        "MODIFY" => SortBy::ModRevision,
        "VALUE" => SortBy::Value,
        "VERSION" => SortBy::Version,
        _ => return Err(bad("target", target)),
    };
    Ok(if is_descending { get.descending_by(by) } else { get.ascending_by(by) })
}

fn with_revision_bounds(parsed: &Parsed, mut get: Get) -> Result<Get, Failure> {
    let bounds = |min: &Flag, max: &Flag, name: &str| {
        let min = parsed.number(min).max(0);
        let max = parsed.number(max).max(0);
        if max > 0 && min > max {
            let text = format!("getMin{name}Rev(={min}) > getMax{name}Rev(={max})");
            return Err(Failure::new(EXIT_BAD_FEATURE, text));
        }
        Ok((min, max))
    };
    let (min, max) = bounds(&MIN_CREATE_REV, &MAX_CREATE_REV, "Create")?;
    get = get.min_create_revision(min).max_create_revision(max);
    let (min, max) = bounds(&MIN_MOD_REV, &MAX_MOD_REV, "Mod")?;
    Ok(get.min_mod_revision(min).max_mod_revision(max))
}

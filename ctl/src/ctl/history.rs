//! `history`: shows the revisions of one key, as the console does.

use bytes::Bytes;
use kvorum_api::kvorumpb::{KeyRevision, ListRevisionsRequest};
use kvorum_base::golang::json::Object;
use kvorum_client::{Client, EtcdError, KeyValue};

use super::console::revisions;
use super::listing::{Listing, Row, shown};
use super::messages::key_value_json;
use super::output::Style;
use super::session;
use crate::command::{Action, Command, Failure, Flag, Parsed};

const LIMIT: Flag = Flag::count("limit", "show at most this many revisions (0 means all)");

/// The most that a member lists in one answer.
const REVISIONS_PER_CALL: u64 = 100;

pub const COMMAND: Command = Command {
    name: "history",
    operands: "[options] <key>",
    about: "Show the values and deletions of a key, newest first",
    long: "Show the values and deletions of a key with their revisions, newest first, back to the last compaction. \
        With etcd,\nit may miss a key that existed only briefly. With -w json, each revision is an object on a line \
        of its own.",
    examples: &[
        ("Show how a key has changed", "kvorumctl history /app/color"),
        ("Show its last three changes", "kvorumctl history /app/color --limit 3 -w table"),
    ],
    flags: &[LIMIT],
    action: Action::Perform(run),
};

/// A revision of the key. As in a watch's event, a deletion has the version 0.
struct Change(KeyValue);

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let key = match &parsed.operands[..] {
        [key] if !key.is_empty() => Bytes::copy_from_slice(key.bytes()),
        _ => return Err(Failure::usage("history needs one argument, the key")),
    };
    let limit = Some(parsed.count(&LIMIT)).filter(|limit| *limit > 0).unwrap_or(u64::MAX);

    session::run(parsed, async |session| {
        let mut listing = Listing::new(session.printer)?;
        let is_cut = list(&session.client, &key, limit, &mut listing).await?;
        listing.finish()?;
        if is_cut {
            eprintln!("Older revisions have been compacted.");
        }
        Ok(())
    })
}

/// Lists at most `left` revisions. Returns whether a compaction is known to have ended the list.
async fn list(client: &Client, key: &Bytes, mut left: u64, listing: &mut Listing<Change>) -> Result<bool, Failure> {
    let mut oldest: Option<KeyRevision> = None;
    while left > 0 {
        let before = oldest.as_ref().map_or(0, |oldest| oldest.revision);
        let limit = left.min(REVISIONS_PER_CALL);
        let request = ListRevisionsRequest { key: key.clone(), before, limit: limit as u32, serializable: false };
        let page = revisions(client.connection(), request).await?.revisions;
        let is_last = (page.len() as u64) < limit;

        for revision in page {
            let Some(change) = read(client, key, &revision).await? else { return Ok(true) };
            listing.push(&change)?;
            left -= 1;
            oldest = Some(revision);
        }
        if oldest.is_none() {
            eprintln!("No revision of this key was found.");
        }
        if is_last {
            return Ok(oldest.is_some_and(|oldest| oldest.version != 1));
        }
    }
    Ok(false)
}

/// `None` if the revision has been compacted since it was listed.
async fn read(client: &Client, key: &Bytes, listed: &KeyRevision) -> Result<Option<Change>, Failure> {
    if listed.version == 0 {
        return Ok(Some(Change(KeyValue { key: key.clone(), mod_revision: listed.revision, ..KeyValue::default() })));
    }
    match client.get(key).at_revision(listed.last_revision).await {
        Err(error) if error.is(EtcdError::Compacted) => Ok(None),
        answer => Ok(answer?.kvs.pop().map(Change)),
    }
}

impl Change {
    fn kind(&self) -> &'static str {
        if self.0.version == 0 { "DELETE" } else { "PUT" }
    }
}

impl Row for Change {
    const HEADERS: &[&str] = &["revision", "type", "value"];

    fn line(&self, style: Style) -> String {
        self.cells(style).join("  ").trim_end().to_owned()
    }

    fn cells(&self, style: Style) -> Vec<String> {
        let value = if self.0.version == 0 { String::new() } else { shown(&self.0.value, style) };
        vec![self.0.mod_revision.to_string(), self.kind().to_owned(), value]
    }

    fn json(&self) -> Object {
        Object::new().text("type", self.kind()).object("kv", Some(key_value_json(&self.0)))
    }
}

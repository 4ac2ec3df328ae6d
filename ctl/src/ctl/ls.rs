//! `ls`: lists one level of keys, with the number and size of the keys in each folder.
//!
//! Only a value tells its size, so this reads all keys with the prefix. They arrive in order and in pieces, all of one
//! revision, so only the sums of one folder are in memory.

use bytes::Bytes;
use kvorum_base::golang::json::Object;
use kvorum_base::units;
use kvorum_client::KeyValue;

use super::listing::{Listing, Row, shown};
use super::output::Style;
use super::session;
use crate::command::{Action, Command, Failure, Flag, Parsed};

const SEPARATOR: Flag = Flag::text("separator", "what the name of a folder ends with").or("/");

pub const COMMAND: Command = Command {
    name: "ls",
    operands: "[options] [prefix]",
    about: "List one level of keys, with the number and size of the keys in each folder",
    long: "List the keys and folders that begin with <prefix>. To look into a folder, end the prefix with the \
        separator.\nA size is that of the keys and their present values, without older revisions, so all these values \
        are read.\nWith -w json, each entry is an object on a line of its own.",
    examples: &[
        ("List what is in a folder", "kvorumctl ls /app/"),
        ("Find what takes the space of Kubernetes", "kvorumctl ls /registry/ -w table"),
    ],
    flags: &[SEPARATOR],
    action: Action::Perform(run),
};

/// A key, or all keys of a folder.
struct Entry {
    name: Bytes,
    is_folder: bool,
    keys: u64,
    bytes: u64,
}

fn run(parsed: &Parsed) -> Result<(), Failure> {
    let prefix = match &parsed.operands[..] {
        [] => &[][..],
        [prefix] => prefix.bytes(),
        _ => return Err(Failure::usage("ls takes at most one prefix")),
    };
    let separator = parsed.value(&SEPARATOR).as_bytes();
    if separator.is_empty() {
        return Err(Failure::usage("--separator must not be empty"));
    }

    session::run(parsed, async |session| {
        let mut listing = Listing::new(session.printer)?;
        let mut chunks = session.client.get(prefix).prefix().stream();
        let mut current: Option<Entry> = None;
        while let Some(chunk) = chunks.next().await {
            for kv in chunk?.kvs {
                let entry = Entry::of(&kv, prefix.len(), separator);
                if let Some(complete) = current.take_if(|current| current.name != entry.name) {
                    listing.push(&complete)?;
                }
                let sums = current.get_or_insert(entry);
                sums.keys += 1;
                sums.bytes += (kv.key.len() + kv.value.len()) as u64;
            }
        }
        current.iter().try_for_each(|last| listing.push(last))?;
        listing.finish()
    })
}

impl Entry {
    /// The entry to which a key belongs, still empty.
    fn of(kv: &KeyValue, prefix_length: usize, separator: &[u8]) -> Self {
        let rest = kv.key.get(prefix_length..).unwrap_or_default();
        let position = rest.windows(separator.len()).position(|part| part == separator);
        let length = position.map_or(kv.key.len(), |position| prefix_length + position + separator.len());
        Self { name: kv.key.slice(..length), is_folder: position.is_some(), keys: 0, bytes: 0 }
    }
}

impl Row for Entry {
    const HEADERS: &[&str] = &["name", "keys", "size"];

    fn line(&self, style: Style) -> String {
        let noun = if self.keys == 1 { "key " } else { "keys" };
        format!("{:>9} {noun} {:>7}  {}", units::count(self.keys), units::size(self.bytes), shown(&self.name, style))
    }

    fn cells(&self, style: Style) -> Vec<String> {
        vec![shown(&self.name, style), units::count(self.keys), units::size(self.bytes)]
    }

    fn json(&self) -> Object {
        Object::new()
            .bytes("key", &self.name)
            .always_truth("is_folder", self.is_folder)
            .number("count", self.keys)
            .number("size", self.bytes)
    }
}

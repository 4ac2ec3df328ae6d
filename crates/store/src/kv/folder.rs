//! Lists keys as a tree, without visiting the content of folders.

use kvorum_api::ranges::prefix_end;

use super::index::{Index, Interval};
use super::range::STEP_KEYS;

/// Entries of the index, of deleted keys too, that one call may visit while it holds the index.
const VISITS_MAX: usize = 10 * STEP_KEYS;

/// Bytes of keys after which a call visits no further ones.
const KEY_BYTES_MAX: usize = 256 * 1024;

/// What to list.
#[derive(Clone, Copy, Debug)]
pub struct FolderQuery<'a> {
    /// What all entries begin with.
    pub prefix: &'a [u8],
    /// Ends the name of a folder.
    pub separator: &'a [u8],
    /// Entries before this key are left out.
    pub start: &'a [u8],
    pub limit: usize,
}

/// The keys and folders directly below a prefix, in order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Folder {
    pub entries: Vec<FolderItem>,
    /// The key at which the list continues; `None` at its end.
    pub next: Option<Vec<u8>>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum FolderItem {
    Key(Vec<u8>),
    /// What all its keys begin with.
    Folder(Vec<u8>),
}

pub(crate) fn list_folder(index: &Index, query: FolderQuery<'_>, revision: i64) -> Folder {
    let mut found = Folder::default();
    let end = prefix_end(query.prefix);
    let mut from = query.start.max(query.prefix).to_vec();
    let mut visits = 0;
    let mut key_bytes = 0;
    // Each round begins behind a folder.
    loop {
        let mut skipped = None;
        for entry in index.range(&Interval::new(&from, &end)) {
            let is_enough = visits == VISITS_MAX || key_bytes >= KEY_BYTES_MAX || found.entries.len() >= query.limit;
            if is_enough && visits > 0 {
                found.next = Some(entry.key().to_vec());
                return found;
            }
            visits += 1;
            key_bytes += entry.key().len();
            if entry.live_at(revision).is_none() {
                continue;
            }
            let key = entry.key();
            match folder_of(key, query.prefix.len(), query.separator) {
                None => found.entries.push(FolderItem::Key(key.to_vec())),
                Some(folder) => {
                    found.entries.push(FolderItem::Folder(folder.to_vec()));
                    skipped = Some(prefix_end(folder));
                    break;
                }
            }
        }
        match skipped {
            Some(next) if next != [0] => from = next,
            _ => return found,
        }
    }
}

/// The part of a key up to the first separator behind the prefix.
fn folder_of<'a>(key: &'a [u8], prefix_length: usize, separator: &[u8]) -> Option<&'a [u8]> {
    let position = key[prefix_length..].windows(separator.len()).position(|part| part == separator)?;
    Some(&key[..prefix_length + position + separator.len()])
}

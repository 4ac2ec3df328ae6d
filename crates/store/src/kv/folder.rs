//! Lists keys like a directory: the keys and "folders" directly below a prefix. The keys inside a folder are skipped.

use kvorum_api::ranges::prefix_end;

use super::index::{Index, Interval};
use super::steps::STEP_KEYS;

/// How many index entries, including those of deleted keys, one call of `list_folder` may visit. The call holds the
/// index lock throughout.
const VISITS_MAX: usize = 10 * STEP_KEYS;

/// One call of `list_folder` stops once the keys that it has visited add up to this many bytes.
const KEY_BYTES_MAX: usize = 256 * 1024;

/// Selects the folder to list, and the page of its items.
#[derive(Clone, Copy, Debug)]
pub struct FolderQuery<'a> {
    /// The prefix of all listed keys and folders.
    pub prefix: &'a [u8],
    /// The bytes that end the name of a folder, such as `/`.
    pub separator: &'a [u8],
    /// The listing begins at this key. Pass `Folder::next` to get the next page.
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
    /// A folder, given as the common prefix of its keys, including the final separator.
    Folder(Vec<u8>),
}

pub(crate) fn list_folder(index: &Index, query: FolderQuery<'_>, revision: i64) -> Folder {
    let mut found = Folder::default();
    let end = prefix_end(query.prefix);
    let mut from = query.start.max(query.prefix).to_vec();
    let mut visits = 0;
    let mut key_bytes = 0;

    // When a folder is found, the scan restarts behind the folder's last key, so that its content is never visited.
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

/// The part of `key` up to and including the first separator after the prefix; `None` if there is no such separator.
fn folder_of<'a>(key: &'a [u8], prefix_length: usize, separator: &[u8]) -> Option<&'a [u8]> {
    let position = key[prefix_length..].windows(separator.len()).position(|part| part == separator)?;
    Some(&key[..prefix_length + position + separator.len()])
}

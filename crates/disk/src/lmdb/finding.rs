//! Describes damage in a database file.

use std::fmt;
use std::path::PathBuf;

use kvorum_store::backend::Bucket;
use kvorum_store::revision::Revision;

use super::checksums::Tree;

/// A message shows at most this much of a damaged record's key.
const KEY_BYTES_SHOWN: usize = 64;

/// Damage in a database file. The `Display` text gives no advice, and contains no key or value of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub path: PathBuf,
    pub flaw: Flaw,
}

/// What is wrong with a damaged database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// A page breaks LMDB's structure, so that LMDB must not read the file.
    Page { number: u64, what: &'static str },
    /// A record does not match its checksum. `record` names it, for example "revision 5_0".
    Record { record: String },
    /// The records of a bucket are valid, but are not those that were committed.
    Bucket { name: &'static str },
    /// The stored totals, the format number or the name of a tree is damaged.
    Names,
    /// The file has fallen back to a commit from the time when it was being filled with a copy.
    Incomplete,
    /// LMDB or the disk reported this error.
    Unreadable(String),
    /// Two other members agree on their keys, and this database has other keys.
    Outvoted,
}

impl Flaw {
    pub(super) fn of_record(tree: Tree, key: &[u8]) -> Self {
        let record = match Revision::from_key(key).filter(|_| tree == Tree::Bucket(Bucket::Key)) {
            Some((revision, _)) => format!("revision {}_{}", revision.main, revision.sub),
            None => {
                let key = key[..key.len().min(KEY_BYTES_SHOWN)].escape_ascii();
                format!("the record \"{key}\" in bucket {}", tree.name())
            }
        };
        Self::Record { record }
    }
}

impl fmt::Display for Flaw {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Page { number, what } => write!(formatter, "page {number} {what}"),
            Self::Record { record } => write!(formatter, "{record} does not match its checksum"),
            Self::Bucket { name } => write!(formatter, "bucket {name} lacks records, or has outdated ones"),
            Self::Names => write!(formatter, "the list of buckets and their checksums is invalid"),
            Self::Incomplete => write!(formatter, "it has only a part of the data that were copied into it"),
            Self::Unreadable(error) => write!(formatter, "it cannot be read ({error})"),
            Self::Outvoted => write!(formatter, "its keys differ from those on which other members agree"),
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} is damaged: {}", self.path.display(), self.flaw)
    }
}

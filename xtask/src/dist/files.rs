//! Trees of files, written as tar archives that do not depend on the machine.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use flate2::{Compression, GzBuilder};
use tar::{Builder, EntryType, Header};

/// Files, folders and symbolic links by path, without a slash at the beginning. They belong to root, unless a folder is
/// given another owner.
#[derive(Default)]
pub struct Tree(BTreeMap<String, Entry>);

pub const ROOT: Owner = Owner { user: 0, group: 0 };

#[derive(Clone, Copy)]
pub struct Owner {
    pub user: u64,
    pub group: u64,
}

struct Entry {
    mode: u32,
    owner: Owner,
    content: Content,
}

enum Content {
    Folder,
    File(Vec<u8>),
    Link(String),
}

impl Tree {
    pub fn file(&mut self, path: &str, mode: u32, bytes: impl Into<Vec<u8>>) {
        self.insert(path, Entry { mode, owner: ROOT, content: Content::File(bytes.into()) });
    }

    /// Only needed for folders that are empty or not open to all.
    pub fn folder(&mut self, path: &str, mode: u32, owner: Owner) {
        self.insert(path, Entry { mode, owner, content: Content::Folder });
    }

    pub fn link(&mut self, path: &str, target: &str) {
        self.insert(path, Entry { mode: 0o777, owner: ROOT, content: Content::Link(target.to_owned()) });
    }

    /// Adds an entry, and the folders above it.
    fn insert(&mut self, path: &str, entry: Entry) {
        for (end, _) in path.match_indices('/') {
            let folder = Entry { mode: 0o755, owner: ROOT, content: Content::Folder };
            self.0.entry(path[..end].to_owned()).or_insert(folder);
        }
        self.0.insert(path.to_owned(), entry);
    }

    /// The files, without folders and links.
    pub fn files(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.0.iter().filter_map(|(path, entry)| match &entry.content {
            Content::File(bytes) => Some((path.as_str(), bytes.as_slice())),
            Content::Folder | Content::Link(_) => None,
        })
    }

    /// A tar archive whose paths begin with `prefix`. Every entry has this modification time.
    pub fn tar(&self, prefix: &str, time: u64) -> io::Result<Vec<u8>> {
        let mut builder = Builder::new(Vec::new());
        for (path, entry) in &self.0 {
            let mut header = Header::new_gnu();
            header.set_mode(entry.mode);
            header.set_uid(entry.owner.user);
            header.set_gid(entry.owner.group);
            header.set_mtime(time);
            header.set_size(0);
            let path = format!("{prefix}{path}");
            match &entry.content {
                Content::Folder => {
                    header.set_entry_type(EntryType::Directory);
                    builder.append_data(&mut header, format!("{path}/"), io::empty())?;
                }
                Content::File(bytes) => {
                    header.set_size(bytes.len() as u64);
                    builder.append_data(&mut header, path, bytes.as_slice())?;
                }
                Content::Link(target) => {
                    header.set_entry_type(EntryType::Symlink);
                    builder.append_link(&mut header, path, target)?;
                }
            }
        }
        builder.into_inner()
    }
}

/// Compresses with gzip, without a time in the result.
pub fn gzip(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzBuilder::new().write(Vec::new(), Compression::default());
    encoder.write_all(bytes)?;
    encoder.finish()
}

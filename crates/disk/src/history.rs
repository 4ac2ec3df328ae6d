//! The file `member/history`, which helps to detect lost data and data from before a restore. It holds the name of the
//! cluster's history, which changes with a restore; where recent terms began; the confirmations, which say how far
//! each member has stored the committed log; and this member's commit index.
//!
//! A member can start without the file, so it is overwritten in place, and a damaged record counts as empty.
//! The name, the fork and the terms change rarely, and are synced. The rest changes several times a second and is not
//! synced, so it has a page of its own.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_api::raftpb::History;
use prost::Message;

use crate::file::read_checksummed;
use crate::{DiskError, FileSystem, Marker, MemberFiles, OpenMode};

const FILE: &str = Marker::History.name();

/// Offset of the file's second record, which says how far each member has stored the committed log. The first record
/// lists where terms began; the space before this offset holds more terms than a member keeps.
const CONFIRMATIONS_OFFSET: usize = 8192;

pub struct HistoryFile {
    file_system: Arc<dyn FileSystem>,
    member: PathBuf,
    /// The contents that were last written. `None` before the first write, and after a failed write.
    written: Option<History>,
}

impl HistoryFile {
    pub fn of(files: &MemberFiles) -> Self {
        Self::new(Arc::clone(&files.file_system), &files.places.member)
    }

    /// Refers to the history file in `member`, the folder `<data-dir>/member`. Does not access the disk.
    pub fn new(file_system: Arc<dyn FileSystem>, member: &Path) -> Self {
        Self { file_system, member: member.to_owned(), written: None }
    }

    pub fn read(&self) -> Result<History, DiskError> {
        let path = self.member.join(FILE);
        let bytes = match read_checksummed(&*self.file_system, &path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(DiskError::at("read", &path))?,
        };

        let synced = decode(&bytes).unwrap_or_default();
        // The second record (how far each member has stored the log) is not synced. After a power loss it may still
        // have the history name from before a restore, and is then ignored.
        let rest = bytes.get(CONFIRMATIONS_OFFSET..).and_then(decode).filter(|rest| rest.name == synced.name);
        let rest = rest.unwrap_or_default();

        // After the disks were rolled back, another leader may reuse a raft term. So the commit index counts only if
        // both records agree on the latest term's first index, and on the random number that its leader drew.
        let is_same_term = rest.terms.first() == synced.terms.first();
        Ok(History {
            confirmations: rest.confirmations,
            commit_index: rest.commit_index.filter(|_| is_same_term),
            commit_term: rest.commit_term.filter(|_| is_same_term),
            last_index: rest.last_index.filter(|_| is_same_term),
            last_write_index: rest.last_write_index,
            last_write_term: rest.last_write_term,
            ..synced
        })
    }

    /// Stores `history`, unless it equals what was last written. Syncs only on the first write, after a failed write,
    /// or if the name, the fork or the terms have changed.
    pub fn write(&mut self, history: History) -> Result<(), DiskError> {
        if self.written.as_ref() == Some(&history) {
            return Ok(());
        }

        let lasting = lasting_part(&history);
        let is_synced = self.written.take().is_some_and(|last| lasting_part(&last) == lasting);
        let path = self.member.join(FILE);
        let write = || {
            // A part of a bad block cannot be overwritten, so an unreadable file is created anew.
            let is_usable = self.file_system.exists(&path)?
                && (is_synced || !read_checksummed(&*self.file_system, &path)?.is_empty());
            let mode = if is_usable { OpenMode::ReadWrite } else { OpenMode::CreateEmpty };
            let file = self.file_system.open(&path, mode)?;
            let latest_term = history.terms.iter().take(1).copied().collect();
            file.write_at(CONFIRMATIONS_OFFSET as u64, &encode(&History { terms: latest_term, ..history.clone() }))?;
            if !is_synced {
                file.write_at(0, &encode(&lasting))?;
                file.sync_all()?;
                self.file_system.sync_directory(&self.member)?;
            }
            Ok(())
        };
        write().map_err(DiskError::at("write", &path))?;

        self.written = Some(history);
        Ok(())
    }
}

/// What the first record holds.
fn lasting_part(history: &History) -> History {
    History { name: history.name, terms: history.terms.clone(), fork: history.fork, ..History::default() }
}

fn encode(history: &History) -> Vec<u8> {
    let record = history.encode_length_delimited_to_vec();
    [&crc32c::crc32c(&record).to_le_bytes(), &record[..]].concat()
}

fn decode(bytes: &[u8]) -> Option<History> {
    let (checksum, record) = bytes.split_first_chunk()?;
    let mut rest = record;
    let history = History::decode_length_delimited(&mut rest).ok()?;
    (crc32c::crc32c(&record[..record.len() - rest.len()]) == u32::from_le_bytes(*checksum)).then_some(history)
}

#[cfg(test)]
mod tests {
    use kvorum_api::raftpb::{Confirmation, TermStart};

    use super::*;
    use crate::RealFileSystem;

    #[test]
    fn the_commit_in_a_stale_block_of_another_term_is_ignored() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join(FILE);
        let mut file = HistoryFile::new(Arc::new(RealFileSystem), folder.path());
        let [abandoned, current] = [1, 2].map(|nonce| {
            let terms = vec![TermStart { term: Some(3), nonce: Some(nonce), ..TermStart::default() }];
            file.write(History { terms, commit_index: Some(13), ..History::default() }).expect("written");
            std::fs::read(&path).expect("read")
        });
        assert_eq!(file.read().expect("read").commit_index, Some(13));

        let mixed = [&current[..CONFIRMATIONS_OFFSET], &abandoned[CONFIRMATIONS_OFFSET..]].concat();
        std::fs::write(&path, mixed).expect("written");
        assert_eq!(file.read().expect("read").commit_index, None);
    }

    #[test]
    fn damage_costs_only_its_record_and_never_changes_one() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut file = HistoryFile::new(Arc::new(RealFileSystem), folder.path());
        assert_eq!(file.read().expect("no file"), History::default());
        let start = TermStart { term: Some(2), ..TermStart::default() };
        let named = History { name: Some(u64::MAX), terms: vec![start], ..History::default() };
        let confirmation = Confirmation { member_id: Some(7), index: Some(900) };
        let whole = History { confirmations: vec![confirmation], commit_index: Some(901), ..named.clone() };
        file.write(whole.clone()).expect("written");
        assert_eq!(file.read().expect("read"), whole);

        let path = folder.path().join(FILE);
        let bytes = std::fs::read(&path).expect("read");
        for place in (0..encode(&named).len()).chain(CONFIRMATIONS_OFFSET..bytes.len()) {
            let mut damaged = bytes.clone();
            damaged[place] ^= 4;
            std::fs::write(&path, damaged).expect("written");
            let expected = if place < CONFIRMATIONS_OFFSET { History::default() } else { named.clone() };
            assert_eq!(file.read().expect("read"), expected, "byte {place}");
        }
    }
}

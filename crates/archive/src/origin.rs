//! The origin mark: a file that a restore or a forced new cluster leaves in a data directory.
//!
//! The mark is needed because the cluster id does not identify a history. A restore derives the id from the members, so
//! it can repeat, and a forced new cluster keeps its id.

use std::io::{self, ErrorKind};
use std::path::Path;

use kvorum_api::{LogIndex, Term};
use kvorum_disk::{DiskError, FileSystem, Marker, OpenMode, RealFileSystem};
use serde::{Deserialize, Serialize};

const FILE: &str = Marker::ArchiveOrigin.name();

/// How a member's history began. Members that are restored together get equal marks.
///
/// Where history names are missing, a leader compares its mark with a timeline's mark to decide whether it may continue
/// the timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OriginMark {
    /// The member was restored from this timeline of an archive, or from a snapshot file if `timeline` is `None`.
    Restored { timeline: Option<u32>, revision: i64 },
    /// The member was forced into a new cluster. Index and term are those of its last log entry at that time.
    Forced { index: LogIndex, term: Term },
}

impl OriginMark {
    /// Replaces the mark durably.
    pub fn write(&self, member_directory: &Path) -> Result<(), DiskError> {
        let path = member_directory.join(FILE);
        let temporary = path.with_extension("tmp");
        let write = || {
            let file = RealFileSystem.open(&temporary, OpenMode::CreateEmpty)?;
            file.write_at(0, &serde_json::to_vec(self)?)?;
            file.sync_all()?;
            RealFileSystem.rename(&temporary, &path)?;
            RealFileSystem.sync_directory(member_directory)
        };
        write().map_err(DiskError::at("write", &path))
    }

    pub fn read(member_directory: &Path) -> Result<Option<Self>, DiskError> {
        let path = member_directory.join(FILE);
        match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read
                .and_then(|bytes| serde_json::from_slice(&bytes).map(Some).map_err(io::Error::from))
                .map_err(DiskError::at("read", &path)),
        }
    }
}

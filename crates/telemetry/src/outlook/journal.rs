//! The file that keeps a member's incidents across restarts, and tells a start how the process before it ended. See
//! `docs/formats.md`.
//!
//! The file has a fixed size and is overwritten in place, so that a full disk can still be recorded. It is never
//! synced, and no fault of it stops a member: a file that is damaged, or that belongs to another member, counts as
//! empty.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use kvorum_api::kvorumpb::Incident;
use kvorum_api::kvorumpb::incident::Kind;
use parking_lot::Mutex;
use prost::Message;

use super::incidents::Incidents;
use crate::limits::INCIDENT_FILE_BYTES;

const FILE: &str = "incidents";

/// The length of the contents and their checksum.
const HEAD_BYTES: usize = 8;

#[derive(Clone, PartialEq, Message)]
struct Contents {
    #[prost(uint64, tag = "1")]
    member_id: u64,
    #[prost(uint64, tag = "2")]
    cluster_id: u64,
    /// Of this file: a copy of the data directory has another one, and another past.
    #[prost(uint64, tag = "3")]
    inode: u64,
    /// Changes when the machine restarts.
    #[prost(string, tag = "4")]
    boot_id: String,
    #[prost(bool, tag = "5")]
    is_running: bool,
    #[prost(bool, tag = "6")]
    has_failed: bool,
    #[prost(message, repeated, tag = "7")]
    incidents: Vec<Incident>,
}

#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
pub struct SaveError {
    path: PathBuf,
    error: io::Error,
}

pub struct Journal {
    path: PathBuf,
    /// `None` until it could be opened.
    file: Option<File>,
    contents: Contents,
    /// Whether the file has these contents.
    is_saved: bool,
}

impl Journal {
    /// Adds the incidents of earlier processes, and how the last one ended. Only the process that holds the data
    /// directory may call this, and then [`Self::save`].
    pub fn open(
        member_directory: &Path,
        (member_id, cluster_id): (u64, u64),
        now: i64,
        incidents: &mut Incidents,
    ) -> Self {
        let path = member_directory.join(FILE);
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned();
        if let Some(before) =
            read(&path).filter(|before| (before.member_id, before.cluster_id) == (member_id, cluster_id))
        {
            incidents.restore(before.incidents);
            if before.is_running {
                let reason = match before.boot_id == boot_id {
                    true => "the process was killed, or crashed",
                    false => "the machine was restarted, or the disk was moved to another one",
                };
                tracing::warn!(for_why = false, reason, "the last run of this member ended without a clean stop");
                incidents.add(Kind::Crash, (now, now), reason);
            } else if !before.has_failed {
                incidents.add(Kind::Restart, (now, now), "");
            }
            incidents.forget_old(now);
        }
        let contents = Contents { member_id, cluster_id, boot_id, is_running: true, ..Contents::default() };
        Self { path, file: None, contents, is_saved: false }
    }

    /// Writes the incidents if they have changed, unless the journal is closed.
    ///
    /// # Errors
    /// The next call tries again.
    pub fn save(&mut self, incidents: &Mutex<Incidents>) -> Result<(), SaveError> {
        if !self.contents.is_running {
            return Ok(());
        }
        let list = incidents.lock().list().to_vec();
        if self.is_saved && list == self.contents.incidents {
            return Ok(());
        }
        self.contents.incidents = list;
        let written = self.write();
        self.is_saved = written.is_ok();
        written.map_err(|error| SaveError { path: self.path.clone(), error })
    }

    /// Records that the member has stopped, and the reason if it failed. Nothing is written afterwards.
    pub fn close(&mut self, incidents: &Mutex<Incidents>, now: i64, failure: Option<&str>) {
        if !std::mem::take(&mut self.contents.is_running) {
            return;
        }
        self.contents.has_failed = failure.is_some();
        let mut incidents = incidents.lock();
        match failure {
            Some(reason) => incidents.add(Kind::Failure, (now, now), reason),
            None => incidents.record_clean_stop(),
        }
        self.contents.incidents = incidents.list().to_vec();
        drop(incidents);
        if let Err(error) = self.write() {
            tracing::info!(
                path = %self.path.display(),
                %error,
                "cannot record this stop; the next start may report it as unclean"
            );
        }
    }

    fn write(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            empty => empty.insert(options().write(true).create(true).open(&self.path)?),
        };
        let metadata = file.metadata()?;
        self.contents.inode = metadata.ino();
        let contents = self.contents.encode_to_vec();
        let mut bytes = [&(contents.len() as u32).to_le_bytes()[..], &checksum(&contents), &contents].concat();
        if metadata.len() < INCIDENT_FILE_BYTES as u64 {
            bytes.resize(INCIDENT_FILE_BYTES.max(bytes.len()), 0);
        }
        file.write_all_at(&bytes, 0)
    }
}

/// Something else in the place of the file must neither be overwritten through a link nor block the start.
fn options() -> fs::OpenOptions {
    let mut options = File::options();
    options.mode(0o600).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
    options
}

fn read(path: &Path) -> Option<Contents> {
    let file = options().read(true).open(path).ok()?;
    let inode = file.metadata().ok()?.ino();
    let mut bytes = Vec::new();
    file.take(INCIDENT_FILE_BYTES as u64).read_to_end(&mut bytes).ok()?;
    let (head, rest) = bytes.split_at_checked(HEAD_BYTES)?;
    let length = u32::from_le_bytes(*head.first_chunk()?) as usize;
    let contents = rest.get(..length).filter(|contents| head.ends_with(&checksum(contents)))?;
    Contents::decode(contents).ok().filter(|contents| contents.inode == inode)
}

fn checksum(contents: &[u8]) -> [u8; 4] {
    let mut crc = flate2::Crc::new();
    crc.update(contents);
    crc.sum().to_le_bytes()
}

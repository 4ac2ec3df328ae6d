//! The releases of Kvorum: their programs, and data that they stored.
//!
//! The folder `tests/interop/releases` is the list of releases. It has a folder `<number>-<commit>` for each, with the
//! files that [`store()`] made with its programs. `contents` describes what a member holds, and [`check`] compares that
//! with the description by the release.

pub mod check;
mod contents;
pub mod overload;
mod programs;
mod store;

use std::path::PathBuf;

use kvorum_testkit::tools;

pub use store::store;

/// The packed data directory `data`, [`SNAPSHOT`], and [`AUDIT_FILE`] if the release has `--audit-log`.
const FILES: &str = "files.tar.gz";
const SNAPSHOT: &str = "snapshot.db";
const AUDIT_FILE: &str = "audit.log";

/// What the release itself found in these three.
const DIRECTORY_CONTENTS: &str = "directory.txt";
const SNAPSHOT_CONTENTS: &str = "snapshot.txt";
const AUDIT_CONTENTS: &str = "audit.txt";

/// The packed folders of two archives, if the release has `--archive`. The plain one ends where [`SNAPSHOT`] was saved.
/// The encrypted one begins there, and ends with the data directory.
const ARCHIVES: &str = "archives.tar.gz";
const PLAIN_ARCHIVE: &str = "plain";
const ENCRYPTED_ARCHIVE: &str = "encrypted";

/// The public key of [`archive_key`].
const ARCHIVE_RECIPIENT: &str = "age1ydemh2v022ymgjqv26269qt8afk09n2gkn5gq072mt73ezfyq5ksjq5p66";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    /// 1 for the first release.
    pub number: usize,
    pub commit: String,
}

impl Release {
    /// All releases, the oldest first.
    pub fn all() -> Vec<Release> {
        let folders = std::fs::read_dir(list()).into_iter().flatten().flatten();
        let parse = |name: &str| {
            let (number, commit) = name.split_once('-')?;
            Some(Release { number: number.parse().ok()?, commit: commit.to_owned() })
        };
        let mut all: Vec<Release> = folders.filter_map(|folder| parse(folder.file_name().to_str()?)).collect();
        all.sort();
        all
    }

    /// The newest release, from which operators upgrade to this workspace.
    pub fn previous() -> Release {
        Release::all().pop().expect("the data of the releases are committed")
    }

    /// The last release that writes data format 1. It is built only to write the databases of a whole cluster, whose
    /// members have the ports of one test, and never runs beside this workspace.
    pub fn last_without_checksums() -> Release {
        Release::of_commit("6107341b")
    }

    /// The release with this commit, or else the one that follows all others.
    pub fn of_commit(commit: &str) -> Release {
        let all = Release::all();
        let next = Release { number: all.len() + 1, commit: commit.to_owned() };
        all.into_iter().find(|release| release.commit == commit).unwrap_or(next)
    }

    /// The folder with its data.
    pub fn folder(&self) -> PathBuf {
        list().join(format!("{}-{}", self.number, self.commit))
    }
}

fn list() -> PathBuf {
    tools::workspace_root().join("tests/interop/releases")
}

fn archive_key() -> PathBuf {
    list().join("archive_key.txt")
}

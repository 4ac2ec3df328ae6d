//! Recognizes the name of a download in `ETCD_ARCHIVE` or `KVORUM_ARCHIVE`, where installation scripts keep it.
//! Such a name asks for no backup, although it is also a valid name of a folder.

use std::path::Path;

use super::flags::{self, Flag};

const ENDINGS: [&str; 9] = [".tar", ".tar.gz", ".tgz", ".tar.xz", ".tar.bz2", ".tar.zst", ".zip", ".deb", ".rpm"];

pub(super) fn names_package(flag: &Flag, value: &str) -> bool {
    flag.is(&flags::ARCHIVE) && is_package(value)
}

/// Whether a value names a package rather than a place for backups. An existing folder and the URL of a store keep
/// their meaning, whatever their ending.
fn is_package(value: &str) -> bool {
    let lowercase = value.to_ascii_lowercase();
    let has_ending = ENDINGS.iter().any(|ending| lowercase.ends_with(ending));
    match lowercase.split_once("://") {
        Some((scheme, _)) => has_ending && matches!(scheme, "http" | "https" | "ftp"),
        // The name of a release counts even if that folder exists, because a script unpacks the release there.
        None => is_release_name(&lowercase) || (has_ending && !Path::new(value).is_dir()),
    }
}

/// Whether a path ends with the name of an etcd release without a file extension, such as `etcd-v3.7.1-linux-amd64`.
fn is_release_name(value: &str) -> bool {
    let name = value.rsplit('/').next().unwrap_or(value);
    name.starts_with("etcd-") && ["-linux-", "-darwin-"].iter().any(|system| name.contains(system))
}

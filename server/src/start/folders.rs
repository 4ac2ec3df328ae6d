//! What a start and `--check` look for in the folders of a member, without opening its data.

use std::path::{Path, PathBuf};

use kvorum_base::golang::quote;
use kvorum_base::units::size;
use kvorum_config::Config;
use kvorum_config::machine::nearest_existing;
use kvorum_disk::directory::aside;
use kvorum_disk::file::available_bytes;
use kvorum_disk::wal::Wal;
use kvorum_disk::{LmdbBackend, RealFileSystem};
use kvorum_start::reading::Fault;

/// The script of Debian's package of etcd that runs at a purge, and the directory that it deletes.
const ETCD_PACKAGE_SCRIPT: &str = "/var/lib/dpkg/info/etcd-server.postrm";
const ETCD_PACKAGE_DATA: &str = "/var/lib/etcd";

/// Logs what an operator should know about the member's folders.
pub(super) fn warn_of_folders(config: &Config) {
    warn_of_permissions(&config.files.data_dir);
    for warning in misplaced_logs(config).into_iter().chain(in_reach_of_purge(config)) {
        tracing::warn!("{warning}");
    }
    for path in aside::folders(&config.member_paths()) {
        tracing::warn!(
            path = %path.display(),
            hint = "once you have checked the disk, delete it with `kvorumutl discard before-repair --data-dir DIR`",
            "this folder has the member's files from before a repair or a recovery, and takes up disk space"
        );
    }
    for path in LmdbBackend::unused_folders(&config.member_paths().backend()).unwrap_or_default() {
        tracing::warn!(
            path = %path.display(),
            hint = "remove it, unless it is a copy of yours",
            "this folder is not used and takes up disk space; an earlier release may have left it when a \
             defragmentation or a database transfer was interrupted"
        );
    }
}

/// Returns a warning if purging Debian's package of etcd would delete the member's data or log.
pub(super) fn in_reach_of_purge(config: &Config) -> Option<String> {
    let is_doomed = |folder: &PathBuf| folder.canonicalize().is_ok_and(|real| real.starts_with(ETCD_PACKAGE_DATA));
    let folder = [config.member_dir(), config.effective_wal_dir()].into_iter().find(is_doomed)?;
    Path::new(ETCD_PACKAGE_SCRIPT).exists().then(|| {
        format!(
            "purging the package etcd-server would delete {}. While the member is stopped, move its data out of \
             {ETCD_PACKAGE_DATA}, as docs/migration.md shows",
            folder.display()
        )
    })
}

/// Returns a warning for each write-ahead log that lies one folder too high or too low in the data directory.
///
/// This happens when a restored directory is moved into an existing one. The log may also be a copy that the operator
/// keeps on purpose, so the member still starts.
pub(super) fn misplaced_logs(config: &Config) -> Vec<String> {
    let data_dir = &config.files.data_dir;
    let children = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
    let children = children.map(|child| child.path()).filter(|child| !aside::is_aside(child));
    let logs = children.map(|child| child.join("member/wal")).chain([data_dir.join("wal")]);
    let used = config.effective_wal_dir().canonicalize().ok();
    let unused =
        logs.filter(|log| Wal::exists(&RealFileSystem, log).unwrap_or(false) && log.canonicalize().ok() != used);

    let member = config.member_dir();
    let warning = |log: PathBuf| {
        format!(
            "found data in {} that this member does not use. If they are its own, stop it, and move them to {}",
            log.parent().unwrap_or(&log).display(),
            member.display()
        )
    };
    unused.map(warning).collect()
}

/// Refuses a first start on a full disk, because a new member must create files. A member that has data starts anyway.
pub(super) fn check_room_for_first_start(config: &Config) -> Result<(), Fault> {
    const FREE_BYTES_MIN: u64 = 1024 * 1024;
    for folder in [config.member_dir(), config.effective_wal_dir()] {
        if let Some(free) = free_bytes(&folder).filter(|free| *free < FREE_BYTES_MIN) {
            let folder = folder.display();
            let free = size(free);
            return Err(Fault::Refusal(format!(
                "the disk of {folder} is full: make room. It has {free}, and a new member needs 1 MiB"
            )));
        }
    }
    Ok(())
}

/// The free space on the disk that holds `path`, or would hold it if it does not exist yet.
pub(super) fn free_bytes(path: &Path) -> Option<u64> {
    available_bytes(nearest_existing(path)).ok()
}

/// Warns if other users can access the data directory (CVE-2020-15113). Directories that this member creates are
/// private, but an existing one may not be. etcd also continues, with the same warning.
fn warn_of_permissions(folder: &Path) {
    use std::os::unix::fs::PermissionsExt;
    let Ok(metadata) = std::fs::metadata(folder) else { return };
    let mode = metadata.permissions().mode();
    if mode & 0o777 != 0o700 {
        let error = format!(
            "directory {} exist, but the permission is \"{}\". The recommended permission is \"-rwx------\" to prevent \
             possible unprivileged access to the data",
            quote(folder.display().to_string()),
            directory_mode(mode)
        );
        tracing::warn!(error, "check file permission");
    }
}

/// A directory's mode as Go writes it: `drwxr-xr-x`, with `u`, `g` and `t` after the `d` for the setuid, setgid and
/// sticky bits.
fn directory_mode(mode: u32) -> String {
    let special = [(0o4000, 'u'), (0o2000, 'g'), (0o1000, 't')];
    let special = special.into_iter().filter(|(bit, _)| mode & bit != 0).map(|(_, letter)| letter);
    let permissions = "rwxrwxrwx".chars().enumerate();
    let permissions = permissions.map(|(place, letter)| if mode & (0o400 >> place) != 0 { letter } else { '-' });
    std::iter::once('d').chain(special).chain(permissions).collect()
}

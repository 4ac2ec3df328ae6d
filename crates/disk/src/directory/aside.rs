//! Moves a member's files aside for a repair, or copies them before a recovery. Nothing is deleted, and a move or a
//! copy that a crash has interrupted can be repeated.
//!
//! The files go to the folder `before-repair-<time>` in the data directory, which then is a data directory itself. A
//! log in a separate `--wal-dir` goes to a folder of the same name in there, because it may be on another disk.
//! Likewise, if `member` or its `wal` is a link or a mount point, it stays, and its files go to such a folder in it.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::MemberPaths;
use crate::{DiskError, FileSystem, Marker, MemberFiles, OpenMode, create_durable_directories};

const PREFIX: &str = "before-repair-";

/// The folder in `parent` for the files of the repair that began at this time.
pub fn folder(parent: &Path, unix_seconds: u64) -> PathBuf {
    parent.join(format!("{PREFIX}{unix_seconds}"))
}

/// The folder into which a repair puts its [`folder`], so that the files stay on their volume.
pub fn parent(places: &MemberPaths) -> &Path {
    if is_fixed(&places.member) { &places.member } else { places.data_directory() }
}

/// Whether `path` is a folder that a repair has left.
pub fn is_aside(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
}

/// The folders into which repairs and recoveries have put the member's files.
pub fn folders(places: &MemberPaths) -> Vec<PathBuf> {
    let parents = [places.data_directory(), &places.member, &places.wal];
    let children = parents.into_iter().flat_map(std::fs::read_dir).flatten().flatten();
    children.map(|child| child.path()).filter(|child| is_aside(child)).collect()
}

/// What earlier repairs have moved aside, for a member with a separate `--wal-dir`. A folder need not exist, because a
/// repair leaves none on a disk that was empty.
pub(super) fn earlier_files(files: &MemberFiles) -> impl Iterator<Item = MemberFiles> {
    let parents = [parent(&files.places), &files.places.wal];
    let names = parents.into_iter().flat_map(|parent| files.file_system.list(parent)).flatten();
    names.filter(|name| is_aside(name.as_ref())).map(move |name| {
        let places = MemberPaths::new(&parents[0].join(&name), Some(&parents[1].join(&name)));
        MemberFiles { places, ..files.clone() }
    })
}

/// Finds a link or a mount point in `member`, other than the folder of the log. It either cannot be moved, or the
/// member's new files would end up on another disk than the operator has chosen.
pub fn find_unmovable(places: &MemberPaths) -> Option<PathBuf> {
    let mut children = std::fs::read_dir(&places.member).into_iter().flatten().flatten().map(|child| child.path());
    children.find(|path| *path != places.wal && is_fixed(path))
}

/// Moves all files of the member aside.
pub fn move_member(file_system: &dyn FileSystem, places: &MemberPaths, unix_seconds: u64) -> Result<(), DiskError> {
    let target = folder(parent(places), unix_seconds);
    if is_fixed(&places.member) || (places.wal.starts_with(&places.member) && is_fixed(&places.wal)) {
        let is_movable = |name: &str| is_own(name) && !is_fixed(&places.member.join(name));
        move_children(file_system, &places.member, &MemberPaths::new(&target, None).member, is_movable)?;
    } else {
        let is_member = |name: &str| places.member.file_name() == Some(name.as_ref());
        move_children(file_system, places.data_directory(), &target, is_member)?;
    }

    move_children(file_system, &places.wal, &folder(&places.wal, unix_seconds), is_of_log)
}

/// Moves only the member's database aside, so that the next start rebuilds it from the log.
pub fn move_database(file_system: &dyn FileSystem, places: &MemberPaths, unix_seconds: u64) -> Result<(), DiskError> {
    let target = MemberPaths::new(&folder(parent(places), unix_seconds), None).member;
    let is_generation = |name: &str| crate::lmdb::is_generation(&places.backend(), &places.member.join(name));
    move_children(file_system, &places.member, &target, is_generation)
}

/// Durably copies all files of the member to one new data directory, also a log from a separate `--wal-dir`. An
/// incomplete copy is removed, because it may have filled the disk.
pub fn copy_member(file_system: &dyn FileSystem, places: &MemberPaths, unix_seconds: u64) -> Result<(), DiskError> {
    let folder = folder(places.data_directory(), unix_seconds);
    let target = MemberPaths::new(&folder, None);
    copy_children(file_system, &places.member, &target.member, |name| name != "wal")
        .and_then(|()| copy_children(file_system, &places.wal, &target.wal, is_of_log))
        .inspect_err(|_| drop(file_system.remove_directory(&folder)))
}

/// Whether a name in one of the member's folders belongs to its present data. A mount point also has `lost+found`,
/// which only root can read.
fn is_own(name: &str) -> bool {
    name != "lost+found" && !is_aside(name.as_ref())
}

fn is_of_log(name: &str) -> bool {
    name.ends_with(".wal") || [Marker::LogIdOfLog.name(), Marker::Replay.name()].contains(&name)
}

fn copy_children(
    file_system: &dyn FileSystem,
    source: &Path,
    target: &Path,
    is_chosen: fn(&str) -> bool,
) -> Result<(), DiskError> {
    let names = file_system.list(source).map_err(DiskError::at("list", source))?;
    create_durable_directories(file_system, target)?;
    for name in names.iter().filter(|name| is_chosen(name) && is_own(name)) {
        let path = source.join(name);
        if file_system.list(&path).is_ok() {
            copy_children(file_system, &path, &target.join(name), |_| true)?;
        } else {
            copy_file(file_system, &path, &target.join(name)).map_err(DiskError::at("copy", &path))?;
        }
    }
    file_system.sync_directory(target).map_err(DiskError::at("sync", target))
}

fn copy_file(file_system: &dyn FileSystem, source: &Path, target: &Path) -> std::io::Result<()> {
    let source = file_system.open(source, OpenMode::Read)?;
    let target = file_system.open(target, OpenMode::CreateEmpty)?;
    let mut block = vec![0; 1 << 20];
    for offset in (0..source.length()?).step_by(block.len()) {
        let read = source.read_at(offset, &mut block)?;
        target.write_at(offset, &block[..read])?;
    }
    target.sync_all().map(drop)
}

/// Durably moves the chosen files and folders from `source`, if that exists, to `target`.
fn move_children(
    file_system: &dyn FileSystem,
    source: &Path,
    target: &Path,
    is_chosen: impl Fn(&str) -> bool,
) -> Result<(), DiskError> {
    if !file_system.exists(source).map_err(DiskError::at("look for", source))? {
        return Ok(());
    }

    let names = file_system.list(source).map_err(DiskError::at("list", source))?;
    for name in names.iter().filter(|name| is_chosen(name)) {
        create_durable_directories(file_system, target)?;
        let path = source.join(name);
        let moved = target.join(name);
        if file_system.exists(&moved).map_err(DiskError::at("look for", &moved))? {
            return Err(DiskError::new("move a file to", &moved, std::io::ErrorKind::AlreadyExists.into()));
        }
        file_system.rename(&path, &moved).map_err(DiskError::at("move", &path))?;
    }

    // Sync even if nothing was left to move: an earlier attempt may have been killed before its syncs.
    if file_system.exists(target).map_err(DiskError::at("look for", target))? {
        file_system.sync_directory(target).map_err(DiskError::at("sync", target))?;
    }
    file_system.sync_directory(source).map_err(DiskError::at("sync", source))
}

/// Whether `path` is a folder that must keep its place: a link or a mount point.
fn is_fixed(path: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    path.is_dir() && (path.is_symlink() || device(path) != device(&path.join("..")) || is_bind_mount(path))
}

#[cfg(target_os = "linux")]
fn is_bind_mount(path: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    let status = statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
    status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
fn is_bind_mount(_: &Path) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealFileSystem;

    fn create(root: &Path, files: &[&str]) {
        for path in files.iter().map(|file| root.join(file)) {
            std::fs::create_dir_all(path.parent().expect("a folder")).expect("created");
            std::fs::write(path, "").expect("written");
        }
    }

    #[test]
    fn a_separate_log_stays_on_its_disk_and_foreign_files_stay_in_place() {
        let root = tempfile::tempdir().expect("a folder");
        let root = root.path();
        create(root, &["data/member/backend/data.mdb", "data/fixtures/key", "log/0-0.wal", "log/log-id", "log/mine"]);
        let places = MemberPaths::new(&root.join("data"), Some(&root.join("log")));
        for _ in 0..2 {
            move_member(&RealFileSystem, &places, 7).expect("moved");
        }

        let moved = ["data/before-repair-7/member/backend/data.mdb", "log/before-repair-7/0-0.wal"];
        assert!(moved.iter().chain(&["data/fixtures/key", "log/mine"]).all(|file| root.join(file).exists()));
        assert!(["data/member", "log/0-0.wal", "log/log-id"].iter().all(|file| !root.join(file).exists()));
    }

    #[test]
    fn a_file_that_was_moved_aside_is_not_overwritten() {
        let root = tempfile::tempdir().expect("a folder");
        let root = root.path();
        create(root, &["data/repair", "log/0-0.wal", "log/before-repair-7/0-0.wal"]);
        let places = MemberPaths::new(&root.join("data"), Some(&root.join("log")));
        move_member(&RealFileSystem, &places, 7).expect_err("refused");
        assert!(root.join("log/0-0.wal").exists());
    }

    #[test]
    fn linked_folders_of_the_member_and_its_log_stay_and_keep_their_old_files() {
        for (link, old_files) in [
            ("data/member", ["volume/before-repair-7/member/history", "volume/before-repair-7/member/wal/0-0.wal"]),
            ("data/member/wal", ["data/before-repair-7/member/history", "volume/before-repair-7/0-0.wal"]),
        ] {
            let root = tempfile::tempdir().expect("a folder");
            let root = root.path();
            create(root, &["volume/lost+found/file", &format!("{link}.beside")]);
            std::os::unix::fs::symlink(root.join("volume"), root.join(link)).expect("a link");
            let files = ["data/member/history", "data/member/wal/0-0.wal"];
            create(root, &files);
            let places = MemberPaths::new(&root.join("data"), None);
            assert_eq!(find_unmovable(&places), None);

            // The last repair finds the folder of the first.
            for unix_seconds in [7, 7, 8] {
                move_member(&RealFileSystem, &places, unix_seconds).expect("moved");
            }
            assert!(old_files.iter().chain(&["volume/lost+found/file"]).all(|file| root.join(file).exists()), "{link}");
            assert!(root.join(link).is_symlink() && files.iter().all(|file| !root.join(file).exists()), "{link}");
            assert!(folders(&places).contains(&root.join(link).join("before-repair-7")), "{link}");
        }
    }

    #[test]
    fn a_linked_database_is_not_movable() {
        let root = tempfile::tempdir().expect("a folder");
        create(root.path(), &["data/member/snap/file", "fast/file"]);
        let places = MemberPaths::new(&root.path().join("data"), None);
        assert_eq!(find_unmovable(&places), None);
        std::os::unix::fs::symlink(root.path().join("fast"), places.backend()).expect("a link");
        assert_eq!(find_unmovable(&places), Some(places.backend()));
    }
}

//! Small files in which a member leaves a note for its next start. A crash leaves the old or the new note, and a
//! checksum in the first line reveals damage.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::file::read_checksummed;
use crate::{DiskError, FileSystem, OpenMode};

/// Reads the note at `path`. A damaged note counts as missing.
pub fn read(file_system: &dyn FileSystem, path: &Path) -> Result<Option<Vec<u8>>, DiskError> {
    let bytes = match read_checksummed(file_system, path) {
        Err(error) if is_missing(&error) => return Ok(None),
        read => read.map_err(DiskError::at("read", path))?,
    };
    let contents = bytes.get(first_line(&[]).len()..);
    Ok(contents.filter(|contents| bytes.starts_with(first_line(contents).as_bytes())).map(<[u8]>::to_vec))
}

/// Durably replaces the note at `path`.
pub fn write(file_system: &dyn FileSystem, path: &Path, contents: &[u8]) -> Result<(), DiskError> {
    let incomplete = path.with_extension("kvorum.tmp");
    let write = || {
        let file = file_system.open(&incomplete, OpenMode::CreateEmpty)?;
        file.write_at(0, &[first_line(contents).as_bytes(), contents].concat())?;
        file.sync_all()?;
        file_system.rename(&incomplete, path)?;
        file_system.sync_directory(folder_of(path))
    };
    write().map_err(DiskError::at("write", path))
}

/// Durably removes the file at `path`, if there is one.
pub fn remove(file_system: &dyn FileSystem, path: &Path) -> Result<(), DiskError> {
    match file_system.remove_file(path) {
        Err(error) if is_missing(&error) => Ok(()),
        removed => {
            removed.and_then(|()| file_system.sync_directory(folder_of(path))).map_err(DiskError::at("remove", path))
        }
    }
}

fn first_line(contents: &[u8]) -> String {
    format!("{:08x}\n", crc32c::crc32c(contents))
}

fn folder_of(path: &Path) -> &Path {
    path.parent().expect("a note is a file in a folder")
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::SimulatedFileSystem;

    const PATH: &str = "/note";

    #[test]
    fn a_crash_leaves_the_old_or_the_new_note() {
        for (calls, seed) in (0..7).flat_map(|calls| (0..10).map(move |seed| (calls, seed))) {
            let disk = SimulatedFileSystem::new();
            write(&disk, PATH.as_ref(), b"old").expect("no fault");
            disk.power_off_at(calls);
            let is_written = write(&disk, PATH.as_ref(), b"new").is_ok();
            let found = read(&disk.crash(seed), PATH.as_ref()).expect("no fault").expect("a note");
            assert!(found == b"new" || (found == b"old" && !is_written), "{calls} calls, seed {seed}");
        }
    }

    #[test]
    fn a_note_in_a_bad_block_counts_as_missing() {
        let disk = SimulatedFileSystem::new();
        write(&disk, PATH.as_ref(), b"note").expect("no fault");
        disk.fail_reads();
        assert_eq!(read(&disk, PATH.as_ref()).expect("damage is no error"), None);
    }

    #[test]
    fn a_damaged_note_counts_as_missing() {
        for place in 0..13 {
            let disk = SimulatedFileSystem::new();
            write(&disk, PATH.as_ref(), b"note").expect("no fault");
            disk.tamper(PATH.as_ref(), |bytes| bytes[place] ^= 1);
            assert_eq!(read(&disk, PATH.as_ref()).expect("no fault"), None, "byte {place}");
        }
    }
}

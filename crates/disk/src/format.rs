//! The version number of the data format, by which a release recognizes data of a later release that it must not touch.
//!
//! The number is stored twice: in a file of the data directory, and in the database, because operators also copy the
//! database alone. Data without a number has format 1. Files in etcd's formats never contain the number. Every later
//! format must keep the number in both places, in the same form.
//!
//! One flipped bit turns `2` into `3`. So the file of format 2 ends with an empty line, which no later format may
//! write: a higher number before an empty line is damage, and no later format.
//!
//! The checks change nothing and take no lock, so they are safe while a member is running.

use std::io;
use std::path::{Path, PathBuf};

use crate::{DiskError, FileSystem, Marker, OpenMode, RealFileSystem};

/// The highest format that this release reads and writes. `docs/formats.md` says when to raise it.
pub const FORMAT: u32 = DataFormat::Checksums.number();

/// The format of one database. A data directory has the format of its live database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataFormat {
    /// Format 1, which the releases before 0.2 write and read.
    Plain,
    /// Format 2, in which every record has a checksum.
    Checksums,
}

impl DataFormat {
    pub const fn number(self) -> u32 {
        match self {
            Self::Plain => 1,
            Self::Checksums => 2,
        }
    }

    /// The contents of the file with the format number.
    fn file_text(self) -> &'static str {
        match self {
            Self::Plain => "1\n",
            Self::Checksums => "2\n\n",
        }
    }

    pub fn has_checksums(self) -> bool {
        self == Self::Checksums
    }
}

/// The name of the file with the format number, in the folder `member`.
pub(crate) const FILE: &str = Marker::DataFormat.name();
const INCOMPLETE_FILE: &str = "data-format.kvorum.tmp";

/// At most this many bytes of a stored format number are read. A text of this length or more is rejected.
pub(crate) const TEXT_BYTES_MAX: usize = 32;

/// Why this release must not open some data.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error(
        "{path}: the data format is {format}, but this release of Kvorum reads formats up to {FORMAT}. Nothing was \
         changed. Use the newer release that wrote these data. To go back, save a snapshot with that release, and \
         restore it with this one"
    )]
    Newer { path: PathBuf, format: u64 },
    #[error(
        "{path}: the data format is \"{}\", which is no format number: it is damaged, or a newer release of Kvorum \
         wrote it. Nothing was changed. Use the release that wrote these data. If that refuses them too, replace the \
         member, or restore a snapshot. If only the file member/{FILE} is damaged, removing that file is enough",
        text.escape_ascii()
    )]
    NoNumber { path: PathBuf, text: Vec<u8> },
    #[error(
        "the data format is unknown: {0}. Nothing was changed. This must be a file that the member's user can read"
    )]
    Disk(DiskError),
}

impl FormatError {
    /// Whether the number is damaged. Every release writes it in the same form, so no other text can be right.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::NoNumber { .. }) || matches!(self, Self::Disk(error) if error.is_bad_block())
    }
}

/// Whether the file in the folder `member` names a format that this release can read. The file's number is raised
/// before a database of a higher format becomes live, so such a database is then damaged, or from elsewhere.
pub fn is_known_by_file(member: &Path) -> bool {
    member.join(FILE).exists() && check_file(member).is_ok()
}

/// Checks that this release can read the format that the file in the folder `member` names; a missing file passes.
/// [`crate::directory::check_format`] checks the database too.
pub(crate) fn check_file(member: &Path) -> Result<(), FormatError> {
    let path = member.join(FILE);
    let text = read(&path).map_err(|cause| FormatError::Disk(DiskError::new("read", &path, cause)))?;
    text.map_or(Ok(()), |text| check(&path, &text))
}

pub(crate) fn check(path: &Path, text: &[u8]) -> Result<(), FormatError> {
    match parse(text) {
        Some(format) if format <= u64::from(FORMAT) => Ok(()),
        Some(format) => Err(FormatError::Newer { path: path.to_owned(), format }),
        None => Err(FormatError::NoNumber { path: path.to_owned(), text: text.to_owned() }),
    }
}

/// Reads a stored format number; `None` if the text is no such number.
pub(crate) fn parse(text: &[u8]) -> Option<u64> {
    let digits = text.trim_ascii();
    let is_number = text.len() < TEXT_BYTES_MAX && digits.iter().all(u8::is_ascii_digit);
    let highest = if text.ends_with(b"\n\n") { DataFormat::Checksums.number().into() } else { u64::MAX };
    String::from_utf8_lossy(digits).parse().ok().filter(|format| is_number && (1..=highest).contains(format))
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    match path.symlink_metadata() {
        // A folder that cannot be entered counts as having no number. Its data cannot be opened either, and that
        // attempt reports the error.
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => return Ok(None),
        // Open only regular files, since opening a pipe would block.
        _ if !path.metadata()?.is_file() => return Err(io::Error::other("not a regular file")),
        _ => {}
    }

    let mut text = [0; TEXT_BYTES_MAX];
    let length = RealFileSystem.open(path, OpenMode::Read)?.read_at(0, &mut text)?;
    Ok(Some(text[..length].to_vec()))
}

/// Writes the file with the format number into the folder `member`, unless the file has this number or a higher one. A
/// crash leaves either the whole new file, or the previous state.
pub fn record(file_system: &dyn FileSystem, member: &Path, format: DataFormat) -> Result<(), DiskError> {
    let path = member.join(FILE);
    let incomplete = member.join(INCOMPLETE_FILE);
    if file_system.exists(&path).map_err(DiskError::at("look for", &path))? {
        let mut text = [0; TEXT_BYTES_MAX];
        let read = file_system.open(&path, OpenMode::Read).and_then(|file| file.read_at(0, &mut text));
        let length = read.map_err(DiskError::at("read", &path))?;
        if parse(&text[..length]).is_none_or(|stored| stored >= format.number().into()) {
            return Ok(());
        }
    }

    let file = file_system.open(&incomplete, OpenMode::CreateEmpty).map_err(DiskError::at("create", &incomplete))?;
    file.write_at(0, format.file_text().as_bytes()).map_err(DiskError::at("write", &incomplete))?;
    file.sync_all().map_err(DiskError::at("sync", &incomplete))?;
    file_system.rename(&incomplete, &path).map_err(DiskError::at("rename", &incomplete))?;
    file_system.sync_directory(member).map_err(DiskError::at("sync", member))
}

/// Removes the file with the format number from the folder `member`, when the data directory is given back to etcd.
pub(crate) fn remove(file_system: &dyn FileSystem, member: &Path) -> Result<(), DiskError> {
    let path = member.join(FILE);
    match file_system.remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.and_then(|()| file_system.sync_directory(member)).map_err(DiskError::at("remove", &path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_numbers_are_accepted() {
        let verdict = |text: &str| match check(Path::new("file"), text.as_bytes()) {
            Ok(()) => "known",
            Err(FormatError::Newer { .. }) => "newer",
            Err(_) => "no number",
        };
        assert_eq!(["1", "1\n", "1\r\n", "2\n"].map(verdict), ["known"; 4]);
        assert_eq!(["3\n", "10", "4294967297"].map(verdict), ["newer"; 3]);
        let cut_off = format!("{:TEXT_BYTES_MAX$}", 1);
        assert_eq!(["", "0", "-1", "+1", "1.1", "1\n2", "1\0", "one", &cut_off].map(verdict), ["no number"; 9]);
    }

    #[test]
    fn no_flipped_bit_passes_for_a_later_format() {
        let text = DataFormat::Checksums.file_text().as_bytes();
        assert_eq!(parse(text), Some(2));
        for bit in 0..8 * text.len() {
            let mut damaged = text.to_owned();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let checked = check(Path::new("file"), &damaged);
            assert!(!matches!(checked, Err(FormatError::Newer { .. })), "{}", damaged.escape_ascii());
        }
    }

    #[test]
    fn a_number_that_cannot_be_read_is_not_taken_for_a_missing_one() {
        let member = tempfile::tempdir().expect("a folder");
        let path = member.path().join(FILE);
        let is_refused = || matches!(check_file(member.path()), Err(FormatError::Disk(_)));
        assert!(!is_refused());
        std::os::unix::fs::symlink("nowhere", &path).expect("a link");
        assert!(is_refused());
        std::fs::remove_file(&path).and_then(|()| std::fs::create_dir(&path)).expect("a folder");
        assert!(is_refused());
    }
}

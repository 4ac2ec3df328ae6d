//! A file of lines that is replaced when it is full, as etcd's logger (lumberjack) does it: a full file is renamed to
//! `name-TIME.ext`, where time is that of the renaming, and a new one is started. Old files are deleted or compressed
//! by a thread of their own. The log file and the audit file are such files.
//!
//! No error of the file system stops the program or loses more lines than necessary: if a new file cannot be created,
//! the old one is continued; if a line cannot be written, the next one is tried again.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flate2::Compression;
use flate2::write::GzEncoder;
use kvorum_base::calendar::{unix_seconds, utc_text};
use kvorum_base::scheduling;
use tracing::warn;

/// The source of the times in names; tests use their own.
pub type Clock = fn() -> SystemTime;

/// Permissions of a new file, if there is no old one whose permissions it gets.
const FILE_MODE: u32 = 0o600;
const MEGABYTE: u64 = 1024 * 1024;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const COMPRESSED: &str = ".gz";
/// Length of the time in a name: `2006-01-02T15-04-05.000`.
const TIME_LENGTH: usize = 23;

/// When a file is full, and what happens to old ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    pub file_megabytes_max: u64,
    /// Older files are deleted; 0: none.
    pub age_days_max: u64,
    /// Number of old files to keep; 0: all.
    pub backups_max: usize,
    /// Names of old files have local time instead of UTC.
    pub local_time: bool,
    pub compress: bool,
}

impl Default for Rotation {
    fn default() -> Rotation {
        Rotation { file_megabytes_max: 100, age_days_max: 0, backups_max: 0, local_time: false, compress: false }
    }
}

/// A file that is replaced when it is full. Each `write` is one or more lines, written as a whole or not at all.
pub struct RotatingFile {
    path: PathBuf,
    rotation: Rotation,
    bytes_max: u64,
    clock: Clock,
    current: Option<Current>,
    /// Wakes the thread that deletes and compresses old files.
    cleaner: Option<SyncSender<()>>,
}

struct Current {
    file: Arc<File>,
    bytes: u64,
}

impl RotatingFile {
    /// Opens the file. An error is returned beside the file, which tries again with every line.
    pub fn open(path: &Path, rotation: Rotation, clock: Clock) -> (RotatingFile, io::Result<()>) {
        let bytes_max = rotation.file_megabytes_max.saturating_mul(MEGABYTE);
        let mut file = RotatingFile { path: path.to_owned(), rotation, bytes_max, clock, current: None, cleaner: None };
        let opened = file.open_existing().map(|current| file.current = Some(current));
        file.start_cleaning();
        (file, opened)
    }

    /// The file that the last line was written to; `None` after an error.
    pub fn current(&self) -> Option<Arc<File>> {
        self.current.as_ref().map(|current| Arc::clone(&current.file))
    }

    /// Lets the next line create the file again if somebody has deleted or renamed it.
    pub fn reopen_if_gone(&mut self) {
        let inode = |metadata: io::Result<fs::Metadata>| metadata.ok().map(|found| (found.dev(), found.ino()));
        self.current.take_if(|current| inode(current.file.metadata()) != inode(fs::metadata(&self.path)));
    }

    fn write_line(&mut self, line: &[u8]) -> io::Result<()> {
        let mut current = match self.current.take() {
            Some(current) => current,
            None => self.open_existing()?,
        };
        let length = line.len() as u64;
        if current.bytes > 0 && current.bytes.saturating_add(length) > self.bytes_max {
            // Without a new file, for example on a full disk, the old one is better than none.
            if let Ok(new) = self.start_new() {
                current = new;
                self.start_cleaning();
            }
        }
        if let Err(error) = (&*current.file).write_all(line) {
            remove_incomplete_line(&current);
            return Err(error);
        }
        current.bytes += length;
        self.current = Some(current);
        Ok(())
    }

    fn open_existing(&self) -> io::Result<Current> {
        if let Some(folder) = self.path.parent() {
            fs::create_dir_all(folder)?;
        }
        let file = OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(&self.path)?;
        let bytes = file.metadata()?.len();
        Ok(Current { file: Arc::new(file), bytes })
    }

    /// Renames the full file and creates a new one with the same permissions.
    fn start_new(&self) -> io::Result<Current> {
        let old = match fs::metadata(&self.path) {
            Ok(old) if !old.is_file() => return Err(io::Error::other("not a regular file")),
            Ok(old) => Some(old),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        if old.is_some() {
            fs::rename(&self.path, self.unused_backup())?;
        }
        let mode = old.as_ref().map_or(FILE_MODE, |old| old.mode() & 0o777);
        let file = OpenOptions::new().append(true).create(true).mode(mode).open(&self.path)?;
        if let Some(old) = old {
            // Only possible for root; others already own the file.
            let _unchanged = std::os::unix::fs::fchown(&file, Some(old.uid()), Some(old.gid()));
        }
        Ok(Current { file: Arc::new(file), bytes: 0 })
    }

    /// The name for the full file. Files that are full within one millisecond must not replace each other.
    fn unused_backup(&self) -> PathBuf {
        let name = Name::of(&self.path);
        let mut now = (self.clock)();
        loop {
            let backup = name.backup(now, self.rotation.local_time);
            if !backup.exists() {
                return backup;
            }
            now += Duration::from_millis(1);
        }
    }

    fn start_cleaning(&mut self) {
        if self.rotation.backups_max == 0 && self.rotation.age_days_max == 0 && !self.rotation.compress {
            return;
        }
        if self.cleaner.is_none() {
            let path = self.path.clone();
            let rotation = self.rotation;
            let clock = self.clock;
            let (wake, requests) = sync_channel(1);
            let clean = move || {
                scheduling::prefer_others();
                while requests.recv().is_ok() {
                    clean_up(&path, rotation, clock());
                }
            };
            // If there is no thread now, the next rotation tries again.
            self.cleaner = std::thread::Builder::new().name("log-files".to_owned()).spawn(clean).ok().map(|_| wake);
        }
        if let Some(cleaner) = &self.cleaner {
            // A full channel means that the thread will look anyway.
            let _pending = cleaner.try_send(());
        }
    }
}

impl Write for RotatingFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.write_line(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Removes what a full disk left of a line: it would make the next line unreadable.
fn remove_incomplete_line(current: &Current) {
    if current.file.metadata().is_ok_and(|file| file.is_file() && file.len() > current.bytes) {
        let _unreportable = current.file.set_len(current.bytes);
    }
}

/// The renamed files that are not compressed, oldest first.
pub fn backups(path: &Path) -> Vec<PathBuf> {
    let name = Name::of(path);
    let entries = fs::read_dir(&name.folder).into_iter().flatten().flatten();
    let mut backups: Vec<_> = entries
        .filter_map(|entry| {
            let (time, is_compressed) = name.time_of(&entry.file_name().to_string_lossy())?;
            (!is_compressed).then(|| (time, entry.path()))
        })
        .collect();
    backups.sort();
    backups.into_iter().map(|(_, path)| path).collect()
}

/// The parts of a file's name that its backups share: `etcd` and `.log` in `etcd-2026-01-02T15-04-05.000.log`.
struct Name {
    folder: PathBuf,
    start: String,
    extension: String,
}

impl Name {
    fn of(path: &Path) -> Name {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let (start, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        Name { folder: folder.to_owned(), start: start.to_owned(), extension: extension.to_owned() }
    }

    fn backup(&self, now: SystemTime, is_local: bool) -> PathBuf {
        let shown = if is_local { local_time(now) } else { now };
        let time = utc_text(shown).replace(':', "-");
        self.folder.join(format!("{}-{}{}", self.start, &time[..TIME_LENGTH], self.extension))
    }

    /// The time in the name of a backup, and whether that is compressed. `None` for other files.
    fn time_of(&self, name: &str) -> Option<(SystemTime, bool)> {
        let rest = name.strip_prefix(&self.start)?.strip_prefix('-')?;
        let (rest, is_compressed) = match rest.strip_suffix(COMPRESSED) {
            Some(rest) if rest.ends_with(&self.extension) => (rest, true),
            _ => (rest, false),
        };
        parse_time(rest.strip_suffix(&self.extension)?).map(|time| (time, is_compressed))
    }
}

fn parse_time(text: &str) -> Option<SystemTime> {
    let matches = |(index, byte): (usize, u8)| match index {
        4 | 7 | 13 | 16 => byte == b'-',
        10 => byte == b'T',
        19 => byte == b'.',
        _ => byte.is_ascii_digit(),
    };
    if text.len() != TIME_LENGTH || !text.bytes().enumerate().all(matches) {
        return None;
    }
    let two = |at: usize| text[at..at + 2].parse::<u8>().ok();
    let seconds = unix_seconds(text[..4].parse().ok()?, two(5)?, two(8)?, (two(11)?, two(14)?, two(17)?))?;
    let milliseconds = text[20..].parse().ok()?;
    Some(UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).ok()?) + Duration::from_millis(milliseconds))
}

/// The time that, shown as UTC, is the local time.
pub fn local_time(time: SystemTime) -> SystemTime {
    shifted(time, local_offset_seconds(time))
}

fn shifted(time: SystemTime, seconds: i64) -> SystemTime {
    let distance = Duration::from_secs(seconds.unsigned_abs());
    if seconds < 0 { time - distance } else { time + distance }
}

/// How far local time is ahead of UTC, by the variable `TZ` or the system's time zone.
#[allow(unsafe_code)]
fn local_offset_seconds(time: SystemTime) -> i64 {
    let seconds = time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let seconds = libc::time_t::try_from(seconds).unwrap_or(0);
    let mut parts = std::mem::MaybeUninit::<libc::tm>::zeroed();
    // SAFETY: both pointers are valid for the call, and a `tm` of zeros is valid. This program never changes the
    // environment, which the function reads.
    unsafe {
        libc::localtime_r(&raw const seconds, parts.as_mut_ptr());
        parts.assume_init().tm_gmtoff
    }
}

/// Deletes old files, then compresses the others.
fn clean_up(path: &Path, rotation: Rotation, now: SystemTime) {
    let name = Name::of(path);
    let failed = |path: &Path, error: &io::Error| {
        warn!(path = %path.display(), error = %error, "cannot delete or compress old log files; check the permissions \
            of their folder");
    };
    let mut backups: Vec<(SystemTime, bool, PathBuf)> = match fs::read_dir(&name.folder) {
        Ok(entries) => entries
            .flatten()
            .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()))
            .filter_map(|entry| {
                let (time, is_compressed) = name.time_of(&entry.file_name().to_string_lossy())?;
                Some((time, is_compressed, entry.path()))
            })
            .collect(),
        Err(error) => return failed(&name.folder, &error),
    };
    backups.sort_by(|one, other| other.cmp(one));
    let oldest = DAY.checked_mul(u32::try_from(rotation.age_days_max).unwrap_or(u32::MAX));
    let oldest = oldest.and_then(|age| now.checked_sub(age)).filter(|_| rotation.age_days_max > 0);
    // A file and its compressed copy, which exist together after a crash, count as one.
    let mut count = 0;
    let mut last = None;
    for (time, is_compressed, path) in backups {
        if last != Some(time) {
            count += 1;
            last = Some(time);
        }
        let is_surplus = rotation.backups_max > 0 && count > rotation.backups_max;
        let done = if is_surplus || oldest.is_some_and(|oldest| time < oldest) {
            fs::remove_file(&path)
        } else if rotation.compress && !is_compressed {
            compress(&path)
        } else {
            Ok(())
        };
        if let Err(error) = done {
            failed(&path, &error);
        }
    }
}

/// Replaces a file by a compressed one. If that fails, the file stays.
fn compress(path: &Path) -> io::Result<()> {
    let mut target = path.as_os_str().to_owned();
    target.push(COMPRESSED);
    let target = PathBuf::from(target);
    let copy = || {
        let mut source = File::open(path)?;
        let old = source.metadata()?;
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(old.mode() & 0o777).open(&target)?;
        let _unchanged = std::os::unix::fs::fchown(&file, Some(old.uid()), Some(old.gid()));
        let mut encoder = GzEncoder::new(file, Compression::default());
        io::copy(&mut source, &mut encoder)?;
        encoder.finish().map(drop)
    };
    match copy() {
        Ok(()) => fs::remove_file(path),
        Err(error) => {
            let _unreportable = fs::remove_file(&target);
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_testkit::Folder;
    use std::io::Read;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// A clock that moves on by a second with each look.
    fn clock() -> SystemTime {
        static SECONDS: AtomicU64 = AtomicU64::new(0);
        UNIX_EPOCH + Duration::from_secs(1_767_366_245 + SECONDS.fetch_add(1, Ordering::Relaxed))
    }

    fn time(text: &str) -> SystemTime {
        parse_time(text).unwrap_or_else(|| panic!("{text} is a time"))
    }

    fn files(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).expect("the folder exists");
        let mut names: Vec<String> =
            entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    fn small(path: &Path) -> RotatingFile {
        let (mut file, opened) = RotatingFile::open(path, Rotation::default(), clock);
        opened.expect("the file can be opened");
        file.bytes_max = 10;
        file
    }

    #[test]
    fn a_full_file_is_renamed_and_no_line_is_lost() {
        let folder = Folder::new();
        let path = folder.join("logs").join("etcd.log");
        let mut file = small(&path);
        for line in ["first\n", "2nd\n", "third\n", "longer than a whole file\n", "last\n"] {
            file.write_all(line.as_bytes()).expect("the line is written");
        }
        let names = files(&folder.join("logs"));
        assert_eq!(names.len(), 4, "{names:?}");
        let texts: Vec<String> =
            names.iter().map(|name| fs::read_to_string(folder.join("logs").join(name)).expect("readable")).collect();
        assert_eq!(texts, ["first\n2nd\n", "third\n", "longer than a whole file\n", "last\n"]);
        assert!(names[..3].iter().all(|name| Name::of(&path).time_of(name).is_some()), "{names:?}");
        assert_eq!(fs::metadata(&path).expect("exists").mode() & 0o777, 0o600);

        // A restart continues the file.
        drop(file);
        small(&path).write_all(b"more\n").expect("the line is written");
        assert_eq!(fs::read_to_string(&path).expect("readable"), "last\nmore\n");
    }

    #[test]
    fn files_of_the_same_millisecond_are_all_kept() {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        let (mut file, opened) = RotatingFile::open(&path, Rotation::default(), || UNIX_EPOCH);
        opened.expect("the file can be opened");
        file.bytes_max = 1;
        for line in ["1\n", "2\n", "3\n"] {
            file.write_all(line.as_bytes()).expect("the line is written");
        }
        assert_eq!(files(&folder).len(), 3);
        let newest = backups(&path).pop().expect("a renamed file");
        assert_eq!(fs::read_to_string(newest).expect("readable"), "2\n");
    }

    #[test]
    fn logging_resumes_after_errors() {
        let folder = Folder::new();
        let logs = folder.join("logs");
        let path = folder.join("logs").join("etcd.log");
        fs::write(&logs, "in the way").expect("a file");
        let (mut file, opened) = RotatingFile::open(&path, Rotation::default(), clock);
        assert!(opened.is_err());
        assert!(file.write_all(b"lost\n").is_err());
        fs::remove_file(&logs).expect("removed");
        file.write_all(b"kept\n").expect("the folder can be created now");
        assert_eq!(fs::read_to_string(&path).expect("readable"), "kept\n");

        // If no new file can be created, the old one is continued.
        file.bytes_max = 6;
        fs::rename(&logs, folder.join("moved")).expect("moved");
        fs::write(&logs, "in the way").expect("a file");
        file.write_all(b"more\n").expect("the old file is still open");
        assert_eq!(fs::read_to_string(folder.join("moved").join("etcd.log")).expect("readable"), "kept\nmore\n");
    }

    /// `/dev/full` behaves like a full disk; it must not be renamed either.
    #[test]
    fn a_full_disk_causes_errors_only() {
        let (mut file, opened) = RotatingFile::open(Path::new("/dev/full"), Rotation::default(), clock);
        opened.expect("the device can be opened");
        for _ in 0..3 {
            assert_eq!(file.write_all(b"x").expect_err("full").kind(), io::ErrorKind::StorageFull);
        }
        assert!(file.start_new().is_err());
    }

    #[test]
    fn names_are_those_of_lumberjack() {
        let noon = time("2026-07-01T12-00-00.500");
        for (path, backup) in [
            ("/var/log/etcd.log", "/var/log/etcd-2026-07-01T12-00-00.500.log"),
            ("/var/log/etcd", "/var/log/etcd-2026-07-01T12-00-00.500"),
            ("a.b.c", "./a.b-2026-07-01T12-00-00.500.c"),
        ] {
            assert_eq!(Name::of(Path::new(path)).backup(noon, false), Path::new(backup));
        }
        assert_eq!(shifted(noon, -5400), time("2026-07-01T10-30-00.500"));
        for wrong in
            ["", "2026-07-01T12-00-00", "2026-13-01T12-00-00.500", "2026-07-01T12:00:00.500", "+026-07-01T12-00-00.500"]
        {
            assert_eq!(parse_time(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn old_files_are_deleted_by_number_and_age_and_compressed() {
        let folder = Folder::new();
        let path = folder.join("etcd.log");
        let days: Vec<String> = (1..=6).map(|day| format!("etcd-2026-07-0{day}T00-00-00.000.log")).collect();
        for name in
            days.iter().map(String::as_str).chain(["etcd.log", "etcd-old.log", "other-2026-07-01T00-00-00.000.log"])
        {
            fs::write(folder.join(name), name).expect("a file");
        }
        // Left by a crash between compressing and deleting; the two count as one.
        fs::write(folder.join(format!("{}.gz", days[5])), "incomplete").expect("a file");
        let others = ["etcd-old.log", "etcd.log", "other-2026-07-01T00-00-00.000.log"];
        let expect = |backups: &[String]| {
            let mut expected: Vec<String> = backups.iter().cloned().chain(others.map(str::to_owned)).collect();
            expected.sort();
            assert_eq!(files(&folder), expected);
        };
        let now = time("2026-07-07T12-00-00.000");

        clean_up(&path, Rotation { backups_max: 4, ..Rotation::default() }, now);
        let compressed: Vec<String> = days.iter().map(|name| format!("{name}.gz")).collect();
        expect(&[&days[2..], &compressed[5..]].concat());
        clean_up(&path, Rotation { age_days_max: 3, compress: true, ..Rotation::default() }, now);
        expect(&compressed[4..]);
        let mut text = String::new();
        let file = File::open(folder.join(&compressed[5])).expect("exists");
        flate2::read::GzDecoder::new(file).read_to_string(&mut text).expect("gzip");
        assert_eq!(text, days[5]);
    }
}

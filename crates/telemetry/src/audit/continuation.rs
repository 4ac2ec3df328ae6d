//! Where a member continues its audit file after a restart. What was written since the last commit of the store may be
//! incomplete after a crash, and the log contains it again: damaged lines are cut off, complete ones are not repeated.
//! Damage in older lines is left as it is.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use kvorum_api::{LogIndex, Term};
use serde_json::Value;

use crate::rotating_file::backups;

/// How much of the end of a file is read first. Usually this contains everything since the last commit.
const TAIL_BYTES: u64 = 1 << 20;

/// More than the longest line, which is about six times as long as the largest request.
const LINE_BYTES_MAX: u64 = 256 << 20;

/// The last log entry that a file describes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Last {
    pub index: LogIndex,
    pub term: Term,
}

/// Finds the last entry in the audit file, or in the one before if this is empty. `committed` is the index that the
/// store contains: lines up to there are durable.
pub fn find(path: &Path, committed: LogIndex) -> io::Result<Option<Last>> {
    match find_in(path, committed)? {
        Some(last) => Ok(Some(last)),
        None => backups(path).last().map_or(Ok(None), |backup| find_in(backup, committed)),
    }
}

fn find_in(path: &Path, committed: LogIndex) -> io::Result<Option<Last>> {
    let file = match OpenOptions::new().read(true).write(true).open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Ok(None);
    }
    let length = metadata.len();
    let mut tail_bytes = TAIL_BYTES;
    loop {
        let start = length.saturating_sub(tail_bytes);
        let tail = Tail::read(&file, start, committed)?;
        if start > 0 && tail.first.is_none_or(|first| first > committed.0) {
            tail_bytes *= 8;
            continue;
        }
        // A file without any valid line is not an audit file, and stays as it is.
        if tail.last.is_some() && tail.end < length {
            cut_off(path, &file, tail.end)?;
        }
        return Ok(tail.last);
    }
}

/// Moves everything from `end` on to a file beside the audit file: no line is destroyed, even a damaged one.
fn cut_off(path: &Path, mut file: &File, end: u64) -> io::Result<()> {
    let mut copy = path.as_os_str().to_owned();
    copy.push(".damaged");
    file.seek(SeekFrom::Start(end))?;
    let bytes = io::copy(&mut file, &mut OpenOptions::new().append(true).create(true).mode(0o600).open(&copy)?)?;
    tracing::warn!(
        moved_to = %copy.display(),
        bytes,
        "the end of the audit file is damaged, which is normal after a crash; lines are restored from the log"
    );
    file.set_len(end)
}

/// The valid lines at the end of a file.
#[derive(Default)]
struct Tail {
    first: Option<u64>,
    last: Option<Last>,
    /// Where the last valid line ends.
    end: u64,
}

impl Tail {
    fn read(mut file: &File, start: u64, committed: LogIndex) -> io::Result<Self> {
        file.seek(SeekFrom::Start(start))?;
        let mut lines = BufReader::new(file);
        let mut tail = Self { end: start, ..Self::default() };
        if start > 0 {
            tail.end += lines.skip_until(b'\n')? as u64;
        }
        let mut line = Vec::new();
        let mut position = tail.end;
        loop {
            line.clear();
            let is_intact = position == tail.end;
            position += lines.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
            let Some(line) = line.strip_suffix(b"\n") else { return Ok(tail) };
            // A crash cannot have damaged anything before a durable line.
            let durable = || continued(None, line).filter(|last| last.index <= committed);
            if let Some(last) = continued(tail.last, line).filter(|_| is_intact).or_else(durable) {
                tail = Self { first: tail.first.or(Some(last.index.0)), last: Some(last), end: position };
            }
        }
    }
}

/// The last entry after this line; `None` if the line is damaged, or does not follow the one before.
fn continued(before: Option<Last>, line: &[u8]) -> Option<Last> {
    let line: Value = serde_json::from_slice(line).ok()?;
    let number = |name: &str| line.get(name).and_then(Value::as_u64);
    let index = match number("index") {
        Some(index) => before.is_none_or(|before| LogIndex(index) == before.index + 1).then_some(index)?,
        None => number("after_index").or_else(|| number("last_index"))?,
    };
    Some(Last { index: LogIndex(index), term: Term(number("term")?) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_testkit::Folder;
    use std::fs;

    fn entry(index: u64) -> String {
        format!("{{\"index\":{index},\"term\":2}}\n")
    }

    #[test]
    fn damaged_ends_are_cut_off() {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        assert_eq!(find(&path, LogIndex(0)).expect("readable"), None);
        let start = "{\"after_index\":0,\"term\":0}\n".to_owned();
        let valid = [start, entry(1), entry(2), entry(3)].concat();
        let zeros = format!("{}{}", "\0".repeat(100), entry(5));
        for damage in ["", "{\"index\":4,\"ter", "{}\n", &entry(5), &zeros] {
            fs::write(&path, format!("{valid}{damage}")).expect("writable");
            assert_eq!(
                find(&path, LogIndex(2)).expect("readable"),
                Some(Last { index: LogIndex(3), term: Term(2) }),
                "{damage:?}"
            );
            assert_eq!(fs::read_to_string(&path).expect("readable"), valid, "{damage:?}");
        }
        // Not an audit file.
        fs::write(&path, "something else").expect("writable");
        assert_eq!(find(&path, LogIndex(2)).expect("readable"), None);
        assert_eq!(fs::read_to_string(&path).expect("readable"), "something else");
    }

    #[test]
    fn damage_destroys_no_line() {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        let rest = ["damaged\n".to_owned(), entry(3), entry(4)].concat();
        let whole = entry(1) + &rest;
        fs::write(&path, &whole).expect("writable");
        assert_eq!(find(&path, LogIndex(3)).expect("readable"), Some(Last { index: LogIndex(4), term: Term(2) }));
        assert_eq!(fs::read_to_string(&path).expect("readable"), whole);
        assert_eq!(find(&path, LogIndex(1)).expect("readable"), Some(Last { index: LogIndex(1), term: Term(2) }));
        assert_eq!(fs::read_to_string(folder.join("audit.log.damaged")).expect("readable"), rest);
    }

    #[test]
    fn long_files_are_read_from_the_end() {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        let lines: String = (1..=200_000).map(entry).collect();
        assert!(lines.len() as u64 > 2 * TAIL_BYTES);
        for committed in [3, 199_999, 300_000] {
            fs::write(&path, format!("{lines}{{")).expect("writable");
            assert_eq!(
                find(&path, LogIndex(committed)).expect("readable"),
                Some(Last { index: LogIndex(200_000), term: Term(2) })
            );
            assert_eq!(fs::metadata(&path).expect("exists").len(), lines.len() as u64);
        }
    }

    #[test]
    fn an_empty_file_continues_the_one_before() {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        fs::write(&path, "").expect("writable");
        fs::write(folder.join("audit-2026-01-02T15-04-05.000.log"), entry(1)).expect("writable");
        fs::write(folder.join("audit-2026-01-02T15-04-06.000.log"), entry(2)).expect("writable");
        assert_eq!(find(&path, LogIndex(0)).expect("readable"), Some(Last { index: LogIndex(2), term: Term(2) }));
    }
}

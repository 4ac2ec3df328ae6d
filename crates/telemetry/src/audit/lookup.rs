//! Finds in the audit file, and in those that it replaced, who made a change.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kvorum_api::kvorumpb::Change;
use serde_json::Value;

use crate::rotating_file::backups;

/// A part of this length is read as a whole.
const PART_BYTES: u64 = 64 * 1024;

/// After this many bytes without a change of keys, the search gives up.
const SKIPPED_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Who changed `key` at `revision`; `None` if no file tells. Compressed files are not read.
pub fn find(path: &Path, key: &[u8], revision: i64) -> io::Result<Option<Change>> {
    // The newest file first.
    for path in std::iter::once(path.to_owned()).chain(backups(path).into_iter().rev()) {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        let first = next_change(&file, 0, length)?;
        if first.is_some_and(|first| first.revision <= revision) {
            return find_in(&file, length, revision).map(|line| line.and_then(|line| change_of(&line, key)));
        }
    }
    Ok(None)
}

/// A line about a change of keys, and where it begins.
struct Line {
    start: u64,
    revision: i64,
    content: Value,
}

/// The file is searched like a book: the revisions in it are ascending.
fn find_in(file: &File, length: u64, revision: i64) -> io::Result<Option<Value>> {
    // The line begins in this part, if there is one.
    let mut low = 0;
    let mut high = length;
    while high - low > PART_BYTES {
        let middle = low + (high - low) / 2;
        match next_change(file, middle, high)? {
            Some(line) if line.revision <= revision => low = line.start,
            _ => high = middle,
        }
    }
    while let Some(line) = next_change(file, low, high)? {
        if line.revision >= revision {
            return Ok((line.revision == revision).then_some(line.content));
        }
        low = line.start + 1;
    }
    Ok(None)
}

/// The first line about a change of keys that begins at `from` or later, but before `end`.
fn next_change(mut file: &File, from: u64, end: u64) -> io::Result<Option<Line>> {
    // `from` may be in the middle of a line.
    let mut start = from.saturating_sub(1);
    file.seek(SeekFrom::Start(start))?;
    let mut lines = BufReader::new(file);
    if from > 0 {
        start += lines.skip_until(b'\n')? as u64;
    }
    let mut line = Vec::new();
    while start < end.min(from + SKIPPED_BYTES_MAX) {
        line.clear();
        let length = lines.read_until(b'\n', &mut line)? as u64;
        // The last line may be incomplete while it is written.
        let content: Value = serde_json::from_slice(&line).unwrap_or_default();
        if let Some(revision) = content["revision"].as_i64() {
            return Ok(Some(Line { start, revision, content }));
        }
        start += length.max(1);
    }
    Ok(None)
}

/// `None` if the line is about other keys: the file may have lines of an earlier cluster.
fn change_of(line: &Value, key: &[u8]) -> Option<Change> {
    let is_key = |change: &Value| match (change["key"].as_str(), change["key_base64"].as_str()) {
        (Some(start), _) if change["key_bytes"].is_u64() => key.starts_with(start.as_bytes()),
        (Some(text), _) => text.as_bytes() == key,
        (None, Some(encoded)) => STANDARD.decode(encoded).is_ok_and(|start| key.starts_with(&start)),
        (None, None) => false,
    };
    let is_incomplete = line["changes_total"].is_u64();
    if !is_incomplete && !line["changes"].as_array().is_some_and(|changes| changes.iter().any(is_key)) {
        return None;
    }
    let text = |name: &str| line[name].as_str().unwrap_or_default().to_owned();
    Some(Change { time: text("time"), method: text("method"), user: text("user"), client: text("client") })
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;
    use kvorum_testkit::Folder;

    #[test]
    fn changes_are_found_in_large_files_and_in_those_before() {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        let file = |revisions: std::ops::Range<i64>| {
            revisions.fold(String::new(), |mut lines, revision| {
                let _ = writeln!(lines, r#"{{"index":1,"method":"LeaseGrant"}}"#);
                let _ = writeln!(
                    lines,
                    r#"{{"revision":{revision},"method":"Put","user":"u{revision}","changes":[{{"key":"k{}"}}]}}"#,
                    revision % 10
                );
                lines
            })
        };
        std::fs::write(folder.join("audit-2026-01-02T03-04-05.678.log"), file(2..5_000)).expect("writable");
        std::fs::write(&path, file(5_000..9_000) + "{\"revision\":90").expect("writable");
        let user =
            |key: &str, revision| find(&path, key.as_bytes(), revision).expect("readable").map(|change| change.user);
        for revision in [2, 3, 1_234, 4_999, 5_000, 5_001, 7_777, 8_999] {
            assert_eq!(user(&format!("k{}", revision % 10), revision), Some(format!("u{revision}")));
        }
        assert_eq!([user("k1", 1), user("k0", 9_000), user("another", 5_000)], [None, None, None]);
    }
}

//! Checks after a round that all members have the same data and that their logs contain no unexpected errors.

use std::fs;
use std::path::Path;

use kvorum_api::etcdserverpb::HashKvResponse;

/// Lines with these levels are errors, unless they contain one of [`EXPECTED`].
const ERROR_LEVELS: [&str; 4] =
    [r#""level":"error""#, r#""level":"dpanic""#, r#""level":"panic""#, r#""level":"fatal""#];

/// Errors that the injected faults explain: a full disk, and a joining member whose peers do not know of its addition
/// yet.
const EXPECTED: [&str; 3] = ["No space left on device", "the disk has", "error validating peerURLs"];

/// Maximum number of characters shown of a log line.
const LINE_CHARACTERS_MAX: usize = 600;

/// Checks that all members have the same data.
pub fn hashes_agree(hashes: &[(String, HashKvResponse)]) -> Result<(), String> {
    let facts = |response: &HashKvResponse| (response.hash, response.compact_revision, response.hash_revision);
    let Some((_, first)) = hashes.first() else { return Ok(()) };
    if hashes.iter().all(|(_, hash)| facts(hash) == facts(first)) {
        return Ok(());
    }
    let found: Vec<String> = hashes.iter().map(|(name, hash)| format!("{name}: {:?}", facts(hash))).collect();
    Err(format!("members differ (hash, compact revision, hashed revision): {}", found.join(", ")))
}

/// Logged by a member that has applied a database snapshot from another member.
const SNAPSHOT_APPLIED: &str = r#""msg":"applied snapshot""#;

/// Checks that a log contains no panics and no unexpected errors. Returns how often the member received a database
/// snapshot.
pub fn log_is_clean(path: &Path) -> Result<usize, String> {
    let log = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    match log.lines().find(|line| is_bad(line)) {
        Some(line) => {
            let line: String = line.chars().take(LINE_CHARACTERS_MAX).collect();
            Err(format!("{}: {line}", path.display()))
        }
        None => Ok(log.lines().filter(|line| line.contains(SNAPSHOT_APPLIED)).count()),
    }
}

fn is_bad(line: &str) -> bool {
    if line.contains("panicked at") || line.contains("forgetful disk:") {
        return true;
    }
    ERROR_LEVELS.iter().any(|level| line.contains(level)) && !EXPECTED.iter().any(|expected| line.contains(expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_with_different_data_are_detected() {
        let hash = |hash| HashKvResponse { hash, compact_revision: 3, hash_revision: 9, ..HashKvResponse::default() };
        let hashes_of =
            |numbers: &[u32]| numbers.iter().map(|&number| ("m".to_owned(), hash(number))).collect::<Vec<_>>();
        hashes_agree(&hashes_of(&[7, 7, 7])).expect("they agree");
        hashes_agree(&hashes_of(&[7, 7, 8])).expect_err("one differs");
    }

    #[test]
    fn unexpected_log_lines_are_detected() {
        let lines = [
            (r#"{"level":"warn","msg":"slow"}"#, false),
            (
                r#"{"level":"error","msg":"stopping this member after a fatal error","error":"No space left on device"}"#,
                false,
            ),
            (r#"{"level":"error","msg":"stopping this member after a fatal error","error":"raft"}"#, true),
            ("thread 'log' panicked at crates/node/src/member.rs", true),
        ];
        for (line, bad) in lines {
            assert_eq!(is_bad(line), bad, "{line}");
        }
    }
}

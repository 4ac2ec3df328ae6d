//! Records from which entry on the write-ahead log can rebuild the database.
//!
//! A replay gives the original data only under the original rules. etcd's versions differ in what they permit, and some
//! flags change what an entry does. For example, a replay under a newer version may refuse a put that an older one has
//! acknowledged. So a file beside the log names the present rules, and the last entry that was applied under others.

use std::path::PathBuf;

use kvorum_api::LogIndex;
use kvorum_disk::{DiskError, Marker, MemberFiles};

use crate::settings::Settings;

/// The contents of the file, each field on a line of its own.
struct Record {
    /// The rules have held for all entries after this index.
    after: LogIndex,
    rules: String,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the database is missing or outdated, and the log cannot rebuild it, because another version or other flags may \
     have applied some of its entries. Run `kvorumctl member replace` for this member, and start it on an empty data \
     directory. If it is the only member, restore a snapshot, or remove {} to accept that the data may differ",
    .0.display()
)]
pub struct OtherRules(PathBuf);

/// Whether the present rules are known to have held since the log's first entry.
pub fn can_rebuild(files: &MemberFiles, settings: &Settings) -> bool {
    read(files).is_some_and(|record| record.after == LogIndex(0) && record.rules == settings.replay_rules)
}

/// Refuses a database that lacks entries which other rules may have applied. `is_lost` says that it is missing or
/// outdated, and not merely behind the log by what a crash leaves.
pub(crate) fn check(
    files: &MemberFiles,
    settings: &Settings,
    applied: LogIndex,
    is_lost: bool,
    has_peers: bool,
) -> Result<(), OtherRules> {
    let is_allowed = match read(files) {
        Some(record) if record.rules == settings.replay_rules => applied >= record.after,
        Some(record) => !is_lost && applied >= record.after,
        // The rules are unknown. etcd replays such a log, so do the same unless a repair gets the data from the peers.
        None => !(is_lost && has_peers && settings.flags.repairs_itself),
    };
    if is_allowed { Ok(()) } else { Err(OtherRules(files.path(Marker::Replay))) }
}

/// Records the rules of this start, unless they have held before. `applied` is the database's last entry.
pub fn record_rules(files: &MemberFiles, settings: &Settings, applied: LogIndex) -> Result<(), DiskError> {
    let rules = &settings.replay_rules;
    if read(files).is_some_and(|record| record.rules == *rules) {
        return Ok(());
    }

    // Removing needs no free space, so a full disk leaves no outdated record.
    files.remove(Marker::Replay)?;
    files.write(Marker::Replay, format!("{}\n{rules}\n", applied.0).as_bytes())
}

fn read(files: &MemberFiles) -> Option<Record> {
    let text = String::from_utf8(files.read(Marker::Replay).ok()?.intact()?).ok()?;
    let mut lines = text.lines();
    Some(Record { after: LogIndex(lines.next()?.parse().ok()?), rules: lines.next()?.to_owned() })
}

//! Records from which entry on the write-ahead log can rebuild the database.
//!
//! A replay gives the original data only under the original rules. etcd's versions differ in what they permit, and some
//! flags change what an entry does. For example, a replay under a newer version may refuse a put that an older one has
//! acknowledged. So a file beside the log names the present rules, and the last entry that was applied under others.

use std::path::PathBuf;

use kvorum_api::LogIndex;
use kvorum_base::KVORUM_VERSION;
use kvorum_config::Config;
use kvorum_disk::directory::REPLAY_FILE;
use kvorum_disk::{DiskError, RealFileSystem, note};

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

/// Everything outside the log on which the effect of an entry depends.
fn rules_of(config: &Config) -> String {
    format!(
        "version={KVORUM_VERSION} shortest-lease={} max-learners={} lease-checkpoint-persist={}",
        config.lease_ttl_seconds_min(),
        config.cluster.max_learners,
        config.feature_gates.lease_checkpoint_persist,
    )
}

/// Whether the present rules are known to have held since the log's first entry.
pub fn can_rebuild(config: &Config) -> bool {
    read(config).is_some_and(|record| record.after == LogIndex(0) && record.rules == rules_of(config))
}

/// Refuses a database that lacks entries which other rules may have applied. `is_lost` says that it is missing or
/// outdated, and not merely behind the log by what a crash leaves.
pub fn check(config: &Config, applied: LogIndex, is_lost: bool, has_peers: bool) -> Result<(), OtherRules> {
    let is_allowed = match read(config) {
        Some(record) if record.rules == rules_of(config) => applied >= record.after,
        Some(record) => !is_lost && applied >= record.after,
        // The rules are unknown. etcd replays such a log, so do the same unless a repair gets the data from the peers.
        None => !(is_lost && has_peers && config.cluster.auto_repair),
    };
    if is_allowed { Ok(()) } else { Err(OtherRules(path(config))) }
}

/// Records the rules of this start, unless they have held before. `applied` is the database's last entry.
pub fn record_rules(config: &Config, applied: LogIndex) -> Result<(), DiskError> {
    let rules = rules_of(config);
    if read(config).is_some_and(|record| record.rules == rules) {
        return Ok(());
    }

    // Removing needs no free space, so a full disk leaves no outdated record.
    forget(config)?;
    note::write(&RealFileSystem, &path(config), format!("{}\n{rules}\n", applied.0).as_bytes())
}

/// Removes the record, because the log is new, or etcd has run on it.
pub fn forget(config: &Config) -> Result<(), DiskError> {
    note::remove(&RealFileSystem, &path(config))
}

fn read(config: &Config) -> Option<Record> {
    let text = String::from_utf8(note::read(&RealFileSystem, &path(config)).ok()??).ok()?;
    let mut lines = text.lines();
    Some(Record { after: LogIndex(lines.next()?.parse().ok()?), rules: lines.next()?.to_owned() })
}

pub fn path(config: &Config) -> PathBuf {
    config.effective_wal_dir().join(REPLAY_FILE)
}

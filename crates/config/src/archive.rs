//! The flags of the archive. The location and the encryption keys are only stored here: the server parses them, because
//! parsing them reads files and environment variables.

use std::time::Duration;

use super::arguments::Values;
use super::flags;
use super::{ConfigError, error};

/// The shortest `--archive-retention`. Numbers in a configuration file are nanoseconds, so a shorter value most likely
/// was meant as hours or days.
const RETENTION_MIN: Duration = Duration::from_secs(1);

/// Where and how the changes of the cluster are archived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveConfig {
    /// A folder, or the URL of a bucket.
    pub location: String,
    /// How far back a restore can go; `None`: nothing is removed.
    pub retention: Option<Duration>,
    /// Public keys of the encryption tool `age`, or files with such keys. If the list is empty, the archive is not
    /// encrypted.
    pub recipients: Vec<String>,
    pub instance_credentials: bool,
    /// The value of `--abandon-timeline`: data in the archive's timelines up to this number does not prevent an empty
    /// cluster from being founded.
    pub abandoned_timeline: u32,
}

/// Reads the flags of the archive. Returns `None` if `--archive` is empty.
pub(super) fn config(values: &Values) -> Result<Option<ArchiveConfig>, ConfigError> {
    let location = values.get(&flags::ARCHIVE);
    if location.is_empty() {
        return Ok(None);
    }
    let retention = match values.get(&flags::ARCHIVE_RETENTION).non_negative() {
        Some(Duration::ZERO) => None,
        Some(retention) if retention >= RETENTION_MIN => Some(retention),
        _ => return error("--archive-retention must be at least 1s, such as 12h or 7d; 0 keeps everything"),
    };
    let recipients = values.get(&flags::ARCHIVE_RECIPIENT);
    // An empty value usually comes from a shell variable that was not set. That mistake must not cause data to leave
    // the machine unencrypted.
    if values.is_given(&flags::ARCHIVE_RECIPIENT) && recipients.is_empty() {
        return error("--archive-recipient is empty: give a public key, or remove the flag to archive unencrypted");
    }
    let instance_credentials = values.get(&flags::ARCHIVE_INSTANCE_CREDENTIALS);
    let abandoned_timeline = u32::try_from(values.get(&flags::ABANDON_TIMELINE)).unwrap_or(u32::MAX);
    Ok(Some(ArchiveConfig { location, retention, recipients, instance_credentials, abandoned_timeline }))
}

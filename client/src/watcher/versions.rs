//! Looks up a member's version, to learn whether it is free of certain watch bugs of older etcd.

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::connection::Connection;
use crate::maintenance::Maintenance;
use crate::response::Header as _;

/// Whether this member answers a progress request only after all earlier events.
pub(crate) async fn orders_progress(connection: &Connection, member_id: u64) -> bool {
    has_version(connection, member_id, version_orders_progress).await
}

/// Whether this member sends a deletion at exactly the compacted revision.
pub async fn keeps_compacted_deletions(connection: &Connection, member_id: u64) -> bool {
    has_version(connection, member_id, |version| numbers(version).as_slice() >= &[3, 5, 16]).await
}

/// Whether `is_corrected` accepts the version of this member. If no endpoint answers as that member, as behind a proxy,
/// at least one endpoint must answer, and all that answer must have an accepted version.
async fn has_version(connection: &Connection, member_id: u64, is_corrected: fn(&str) -> bool) -> bool {
    let status = |endpoint: String| async move { Maintenance::new(connection).at(&endpoint).status().await };
    let mut answers: FuturesUnordered<_> = connection.endpoints().into_iter().map(status).collect();
    let mut others = None;
    while let Some(answer) = answers.next().await {
        let Ok(status) = answer else { continue };
        if status.header().member_id == member_id {
            return is_corrected(&status.version);
        }
        others = Some(others.unwrap_or(true) && is_corrected(&status.version));
    }
    others == Some(true)
}

fn version_orders_progress(version: &str) -> bool {
    let numbers = numbers(version);
    let corrected: &[u64] = if numbers.starts_with(&[3, 4]) { &[3, 4, 31] } else { &[3, 5, 13] };
    numbers.as_slice() >= corrected
}

fn numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-']).map_while(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::version_orders_progress;

    #[test]
    fn progress_is_trusted_from_the_corrected_versions_on() {
        assert!(["3.4.31", "3.5.13", "3.6.0-rc.1", "3.10.0", "4.0.0"].into_iter().all(version_orders_progress));
        assert!(!["3.3.40", "3.4.30", "3.5.12", "3.5", ""].into_iter().any(version_orders_progress));
    }
}
